// The outcome of a call that other clients have made (XEP-0353 and XEP-0482).

import { attr, child } from "./xml.js";

/** @import { CallOutcome } from "../althing.js" */
/** @import { Element } from "./parser.js" */

const JINGLE_MESSAGE = "urn:xmpp:jingle-message:0";
const CALL_INVITES = "urn:xmpp:call-invites:0";
/** @type {Map<string, CallOutcome>} */
const OUTCOMES = new Map([
  ["proceed", "answered"], ["accept", "answered"], ["reject", "declined"], ["retract", "missed"],
]);

/** The element that starts a call. @param {Element} message */
export const findCall = (message) =>
  child(message, "propose", JINGLE_MESSAGE) ?? child(message, "invite", CALL_INVITES);

/** The step that ends the ringing of the call with this id. @param {Element} message */
export function readCallStep(message) {
  const step = child(message, "*", JINGLE_MESSAGE) ?? child(message, "*", CALL_INVITES);
  // A device that is in another call rejects without asking its user.
  const isBusy = step?.localName === "reject" && child(child(step, "reason", "*"), "busy");
  const outcome = isBusy ? "missed" : OUTCOMES.get(step?.localName ?? "");
  return outcome && { id: attr(step, "id"), outcome, isByCaller: step?.localName === "retract" };
}

/**
 * One device can answer after another has declined. Otherwise the first outcome stays.
 * @param {CallOutcome | undefined} before @param {CallOutcome} outcome
 */
export const mergeOutcomes = (before, outcome) => (outcome === "answered" ? outcome : before ?? outcome);
