// Reads a message stanza as an entry of a conversation: a new message, or a follow-up to an earlier one.

import { findCall, readCallStep } from "./calls.js";
import { readMentions } from "./mentions.js";
import { bareOf, isAddress, randomId, resourceOf } from "./util.js";
import { NS, attr, child, children, text } from "./xml.js";

/** @import { Element } from "./parser.js" */
/** @typedef {ReturnType<typeof readEntry>} Entry */
/** @typedef {NonNullable<ReturnType<typeof readContent>>} Content */

/** Records a bounce in the sender's archive, which keeps the message but not the error. */
export const BOUNCE = "urn:althing:bounce:0";
const MAX_REACTIONS = 20;
const MAX_EMOJI_LENGTH = 32;

/** @param {string} address */
function readFile(address) {
  try {
    const url = new URL(address);
    if (!/^https?:$/.test(url.protocol)) return null;
    const name = decodeURIComponent(url.pathname.replace(/.*\//, "")) || url.host;
    return { url: url.href, name, isImage: /\.(avif|gif|jpe?g|png|webp)$/i.test(name) };
  } catch {
    return null;
  }
}

/** @param {Element | undefined} element @returns {unknown} */
function readData(element) {
  try {
    return element && JSON.parse(text(element));
  } catch {
    return undefined;
  }
}

/** Separates the quotation from a reply. The offsets count code points (XEP-0426). @param {Element} message */
function readBody(message) {
  const body = text(child(message, "body"));
  const range = child(children(message, "fallback", NS.fallback).find((it) => attr(it, "for") === NS.reply), "body");
  if (!range || !child(message, "reply", NS.reply)) return { body, quotation: "" };
  const characters = [...body];
  const start = Number(attr(range, "start"));
  const quotation = characters.splice(start, Number(attr(range, "end")) - start).join("");
  return { body: characters.join(""), quotation: quotation.replace(/^> ?/gm, "").trim() };
}

/** This follows `is_content` in the server's inbox module, so that unread counts agree. @param {Element} message */
function readContent(message) {
  const omemo = child(message, "encrypted", "eu.siacs.conversations.axolotl")
    ?? child(message, "encrypted", "urn:xmpp:omemo:2");
  if ((omemo && !child(omemo, "payload")) || child(message, "apply-to", "urn:xmpp:fasten:0")) return null;
  /** @type {import("../althing.js").Message["unsupported"]} */
  let unsupported = null;
  const body = text(child(message, "body"));
  const pgp = child(message, "x", "jabber:x:encrypted") ?? child(message, "openpgp", "urn:xmpp:openpgp:0");
  const isPgpOrOtr = body && (pgp || body.startsWith("?OTR:"));
  if (omemo || isPgpOrOtr || child(message, "encryption", "urn:xmpp:eme:0")) unsupported = "encrypted";
  if (findCall(message)) unsupported = "call";
  const json = child(message, "json", NS.json);
  const invitation = attr(child(message, "x", NS.invitation), "jid");
  if (!body && !json && !invitation && !unsupported) return null;
  return {
    ...readBody(message),
    repliesTo: attr(child(message, "reply", NS.reply), "id"),
    repliedAuthor: attr(child(message, "reply", NS.reply), "to"),
    mentions: readMentions(message),
    isUnstyled: Boolean(child(message, "unstyled", NS.styling)),
    data: readData(json),
    file: readFile(text(child(child(message, "x", NS.oob), "url"))),
    invitation: isAddress(invitation) ? invitation : null,
    unsupported,
  };
}

/**
 * Absent ids are empty strings.
 * @param {Element} message @param {string} user @param {number} time @param {string} [archiveId]
 */
export function readEntry(message, user, time, archiveId) {
  const sender = attr(message, "from") || user;
  const bare = bareOf(sender);
  const isGroup = attr(message, "type") === "groupchat";
  // XEP-0359 §6: ids by anyone but the archive can be forged.
  const assigned = children(message, "stanza-id", NS.ids).find((it) => attr(it, "by") === (isGroup ? bare : user));
  const id = archiveId ?? attr(assigned, "id");
  const room = child(message, "x", NS.mucUser);
  const tombstone = child(message, "retracted", NS.retraction);
  const reactions = child(message, "reactions", NS.reactions);
  const fastening = child(message, "apply-to", "urn:xmpp:fasten:0");
  const retraction = child(message, "retract", NS.retraction) ?? (child(fastening, "retract", "*") && fastening);
  const emojis = children(reactions, "reaction").map(text).filter((it) => it && it.length <= MAX_EMOJI_LENGTH);
  const peer = bare === user ? attr(message, "to") || user : sender;
  const isAside = !isGroup && Boolean(room) && !child(room, "invite");
  // XEP-0045 §7.5: in a private message, only the nickname tells the occupants apart.
  const isWithOccupant = isAside && Boolean(resourceOf(peer));
  const party = isWithOccupant && bare !== user ? sender : bare;
  const occupantId = isGroup || isWithOccupant ? attr(child(message, "occupant-id", NS.occupant), "id") : "";
  return {
    id,
    key: id || randomId(),
    clientId: attr(message, "id"),
    originId: attr(child(message, "origin-id", NS.ids), "id"),
    conversation: isWithOccupant ? peer : bareOf(peer),
    isGroup,
    /** A room's notice. */
    isAside: isAside && !isWithOccupant,
    /** A command, or a reply to it that only the user gets. The archive has neither. */
    isPrivate: isGroup && !id && Boolean(child(message, "private", NS.commands)),
    /** The user on whose behalf a room sends this invitation (XEP-0045 §7.8.2). */
    inviter: !isGroup && sender === bare ? bareOf(attr(child(room, "invite"), "from")) : "",
    sender,
    /** Nicknames change hands, so the occupant id identifies an author in a group (XEP-0421). */
    author: isGroup ? occupantId || sender : party,
    occupantId,
    /** The author's real address, if the stanza has it. */
    address: isGroup ? bareOf(attr(child(room, "item"), "jid")) : party,
    nickname: isGroup ? resourceOf(sender) : "",
    time,
    isDelayed: Boolean(child(message, "delay", NS.delay)),
    content: retraction || reactions ? null : readContent(message),
    isEdited: false,
    /** Identifies the retraction that has erased this entry in the archive. */
    tombstone: tombstone && archiveId ? `retracted ${attr(tombstone, "id")} ${attr(tombstone, "stamp")}` : "",
    replaces: attr(child(message, "replace", NS.correction), "id"),
    retracts: attr(retraction, "id"),
    bounces: attr(child(message, "bounced", BOUNCE), "id"),
    bounceCondition: attr(child(message, "bounced", BOUNCE), "condition"),
    callId: attr(findCall(message), "id"),
    callStep: readCallStep(message),
    reactsTo: attr(reactions, "id"),
    emojis: [...new Set(emojis)].slice(0, MAX_REACTIONS),
    marks: attr(child(message, "displayed", NS.markers) ?? child(message, "acknowledged", NS.markers), "id"),
    topic: isGroup && !child(message, "body") && !child(message, "thread")
      ? child(message, "subject")?.textContent : undefined,
    state: child(message, "*", NS.states)?.localName,
  };
}

/** Reads a result (XEP-0313 §4.2) from a verified sender. @param {Element} wrapper @param {string} user */
export function readResult(wrapper, user) {
  const result = child(wrapper, "result", NS.mam);
  const forwarded = child(result, "forwarded", NS.forward);
  const message = child(forwarded, "message", NS.client);
  const time = Date.parse(attr(child(forwarded, "delay", NS.delay), "stamp"));
  return message && readEntry(message, user, time, attr(result, "id"));
}
