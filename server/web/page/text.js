// Wording of times, previews and errors, and the rules for addresses and links.

import { isolate, language, locale, t } from "./language.js";

/** @import { Chat, Conversation, Message, Restriction } from "../althing.js" */

export const APPS_URL = "https://xmpp.org/software/";

/** Says which features need an app. In team mode, apps cannot encrypt either. */
export const describeLimits = (isTeamMode = false) => (isTeamMode
  ? t("For calls, use an XMPP app.")
  : t("This page cannot read encrypted messages or make calls. For both, use an XMPP app with the same account."));

/** Explanations by the library's message, or else by its code. */
const errors = () => new Map(Object.entries({
  "account-disabled": t("This account is disabled."),
  disconnected: t("The server cannot be reached. Check your connection and try again."),
  forbidden: t("You do not have permission to do this."),
  "item-not-found": t("This conversation or message no longer exists."),
  "jid-malformed": t("Enter a user name, or an address such as ben@example.org."),
  "registration-required": t("Only members can join this group."),
  "remote-server-not-found": t("The recipient's server cannot be reached."),
  "service-unavailable": t("This address does not exist or does not accept your messages."),
  timeout: t("The server did not respond. Try again."),
  "nobody has this nickname": t("This person is not in the group right now."),
  "the file is empty": t("The file is empty."),
  "the message has waited for more than a day": t("The message has waited for more than a day."),
  "the text is too long": t("The text is too long."),
  "the upload was interrupted": t("The upload was interrupted."),
  "this account does not exist": t("This account does not exist."),
  "this group has no archive, so it needs another client": t("This group has no archive, so it needs another client."),
  "too many messages are waiting to be sent": t("Too many messages are waiting to be sent."),
}));

/** The texts that the server puts into a push in place of a message, with their translations. */
export const pushTexts = () => ({
  "Encrypted message": t("Encrypted message"),
  File: t("File"),
  "Incoming call": t("Incoming call"),
  "Invitation to a group": t("Invitation to a group"),
  "New message": t("New message"),
  "Notifications work on this device.": t("Notifications work on this device."),
  "Test notification": t("Test notification"),
});

/** The characters that a search result shows before its match. It shows three times as many after it. */
const EXCERPT_LEAD = 24;

// UTS #51 §1.4.9, without characters that appear as text. `\p{RGI_Emoji}` needs the flag `v`, which iOS 16 lacks.
const PICTURE = /\p{EBase}\p{EMod}|\p{Emoji}\uFE0F\u20E3?|\p{EPres}(?:[\u{E0020}-\u{E007E}]{1,6}\u{E007F})?/u.source;
const EMOJIS = new RegExp(String.raw`^(?:\p{RI}{2}|(?:${PICTURE})(?:\u200D(?:${PICTURE})){0,3}){1,3}$`, "u");

/** A host name that starts with `www.`, unless it is part of a longer name, a path or an email address. */
const WWW = /(?<![\p{Script=Latin}\p{N}@./-])www\.(?=[\p{L}\p{N}-]+\.[\p{L}\p{N}])(?![^\s/]{0,255}@)/u.source;
const LINK_REST = /(?:[^\s<>"()“”«»、。，！？（）「」『』【】\p{C}]|\([^\s<>"()\p{C}]*\))+(?<![.,;:!?'’…\]])/u.source;
const LINK = new RegExp(`((?:https?://|${WWW})${LINK_REST})`, "iu");

/** Creating a format is slow. @type {Record<string, Intl.DateTimeFormat>} */
const formats = {};
/** @type {(time: Date, options: Intl.DateTimeFormatOptions) => string} */
const format = (time, options) =>
  (formats[JSON.stringify([locale, options])] ??= new Intl.DateTimeFormat(locale, options)).format(time);

const megabytes = (/** @type {number} */ bytes) =>
  (bytes / 1e6).toLocaleString(locale, { style: "unit", unit: "megabyte", maximumSignificantDigits: 4 });

/** @param {unknown} error */
export const codeOf = (error) => String(error instanceof Error && "code" in error ? error.code : error);

/** @param {unknown} error */
export function explain(error) {
  const [known, code, reason] = [errors(), codeOf(error), error instanceof Error ? error.message : String(error)];
  const [, limit] = /^File too large\D*(\d+) bytes/.exec(reason) ?? [];
  if (limit) return t("File too large. The maximum is {size}.", { size: megabytes(Number(limit)) });
  // This condition has many causes, such as a failed upload. The general wording is only for errors without a text.
  const explanation = known.get(reason) ?? (code === "service-unavailable" ? undefined : known.get(code));
  // The page's own errors have no code, and are already translated.
  const isTranslated = language === "en" || code === String(error);
  return explanation ?? (isTranslated ? reason : t("That did not work: {reason}", { reason }));
}

/**
 * Completes a bare user name with the domain of `home`, which is an address or a domain.
 * @param {string} typed
 * @param {string} home
 */
export const toAddress = (typed, home) => typed.trim() + (typed.includes("@") ? "" : `@${home.split("@").pop()}`);

/**
 * The conversation with an address from a link or another client, or null if the address is malformed.
 * @param {Chat} chat
 * @param {string} address
 */
export function toConversation(chat, address) {
  try {
    return chat.conversation(address);
  } catch {
    return null;
  }
}

/**
 * Whose avatar a conversation has: the group's own, or the other user's.
 * @param {Chat} chat
 * @param {Conversation} conversation
 */
export const faceOf = (chat, conversation) => (conversation.isGroup ? conversation : chat.person(conversation.id));

/** @param {Date} time */
export const clock = (time) => format(time, { timeStyle: "short" });

/** @param {Date} time @param {"full" | "short"} dateStyle */
export function day(time, dateStyle = "full") {
  const date = new Date();
  if (time.toDateString() === date.toDateString()) return t("Today");
  date.setDate(date.getDate() - 1);
  return time.toDateString() === date.toDateString() ? t("Yesterday") : format(time, { dateStyle });
}

/** @param {Date} time */
export const shortTime = (time) =>
  time.toDateString() === new Date().toDateString() ? clock(time) : day(time, "short");

/** Says why the user cannot write in a group. @param {Restriction} restriction */
export function describeRestriction({ reason, until }) {
  if (reason === "read-only") return t("This group is read-only. Only its moderators can write.");
  if (reason === "moderated") return t("You need a moderator's permission to write in this group.");
  if (!until) return t("A moderator has muted you in this group.");
  const time = format(until, { dateStyle: "medium", timeStyle: "short" });
  return t("A moderator has muted you until {time}.", { time });
}

/**
 * Removes direction overrides, which can disguise the extension of a file.
 * @param {string} name
 */
export const fileName = (name) => name.replace(/\p{Bidi_Control}/gu, "");

/**
 * The author's name as the list and the header show it.
 * @param {Conversation} conversation
 * @param {Message} message
 */
export const authorOf = ({ isGroup, title }, { isOwn, name }) => (isOwn ? t("You") : isGroup ? name : title);

/** Whether a text consists of up to three emojis. @param {string} text */
export const isEmojiOnly = (text) => EMOJIS.test(text);

/**
 * The text to show. After "/me ", it describes what the author does (XEP-0245 §2).
 * @param {Pick<Message, "name" | "body">} message
 */
export const displayText = ({ name, body }) => (body.startsWith("/me ") ? `* ${isolate(name)} ${body.slice(4)}` : body);

/** @param {Pick<Message, "isOwn" | "callOutcome">} call */
function describeCall({ isOwn, callOutcome }) {
  if (callOutcome === "missed") return isOwn ? t("Unanswered call") : t("Missed call");
  if (callOutcome === "declined") return t("Declined call");
  return callOutcome ? t("Answered call") : t("Call");
}

/**
 * A one-line description of a message.
 * @param {Message} message
 */
export function summary(message) {
  const { isRetracted, unsupported, invitation, file, name, body } = message;
  if (isRetracted) return t("Message deleted");
  if (unsupported) return unsupported === "call" ? describeCall(message) : t("Encrypted message");
  if (invitation) return t("Group invitation");
  if (file) return file.isImage ? t("Picture") : fileName(file.name);
  if (!body) return t("Application data");
  return displayText({ name, body }).replace(/^```\w*$/gm, "").trim().slice(0, 200) || "…";
}

/**
 * Escapes a text for use in a regular expression.
 * @param {string} text
 */
export const escapePattern = (text) => text.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&");

/**
 * Cuts a search result down to three parts: before, at and after the first word of `query` that it has.
 * @param {string} body
 * @param {string} query
 */
export function excerpt(body, query, lead = EXCERPT_LEAD) {
  const words = new RegExp(query.trim().split(/\s+/).map(escapePattern).join("|"), "iu");
  const { index = 0, 0: match = "" } = words.exec(body) ?? {};
  const [before, after] = [[...body.slice(0, index)], [...body.slice(index + match.length)]];
  return [
    (before.length > lead ? "…" : "") + before.slice(-lead).join(""),
    match,
    after.slice(0, 3 * lead).join("") + (after.length > 3 * lead ? "…" : ""),
  ];
}

/**
 * Splits text into plain parts (even indexes) and URLs (odd indexes). A URL includes balanced parentheses, but no final
 * punctuation or invisible characters. It also ends at Chinese and Japanese punctuation, which no space follows.
 * @param {string} text
 */
export const splitLinks = (text) => text.split(LINK);

/** The target of a link that `splitLinks` has found. @param {string} text */
export const toUrl = (text) => text.replace(/^(?=www\.)/i, "https://");

/**
 * Removes the space around a typed message. The first of several lines keeps its indentation, as code needs.
 * @param {string} typed
 */
export function trimMessage(typed) {
  const text = typed.trim();
  if (!text.includes("\n")) return text;
  const space = typed.slice(0, typed.length - typed.trimStart().length);
  return space.slice(space.lastIndexOf("\n") + 1) + text;
}

/** `URL.parse` and `URL.canParse` are missing on iOS 16. @param {string} text */
function parseUrl(text) {
  try {
    return new URL(text);
  } catch {
    return null;
  }
}

/**
 * Whether `url` is a file of the upload service at `base`. Loading any other URL could reveal the reader to the sender.
 * @param {string} url
 * @param {string} base
 */
export function isOwnUpload(url, base) {
  const file = parseUrl(url);
  if (!file || file.origin !== parseUrl(base)?.origin) return false;
  // A reverse proxy may resolve an encoded slash, and so leave the folder.
  return /^\/(upload|file_share)\//.test(file.pathname) && !/%2f|%5c/i.test(file.pathname);
}
