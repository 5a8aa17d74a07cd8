// Wording of times, previews and errors, and the rules for addresses and links.

/** @import { Chat, Conversation, Message } from "../althing.js" */

export const APPS_URL = "https://xmpp.org/software/";

/** @type {Record<string, string>} */
const ERRORS = {
  "account-disabled": "This account is disabled.",
  disconnected: "The server cannot be reached. Check your connection and try again.",
  forbidden: "You do not have permission to do this.",
  "item-not-found": "This conversation or message no longer exists.",
  "jid-malformed": "Enter a user name, or an address such as ben@example.org.",
  "registration-required": "Only members can join this group.",
  "remote-server-not-found": "The recipient's server cannot be reached.",
  "service-unavailable": "This address does not exist or does not accept your messages.",
  timeout: "The server did not respond. Try again.",
};

/** The characters that a search result shows before its match. It shows three times as many after it. */
const EXCERPT_LEAD = 24;

// UTS #51 §1.4.9, without characters that appear as text. `\p{RGI_Emoji}` needs the flag `v`, which iOS 16 lacks.
const PICTURE = /\p{EBase}\p{EMod}|\p{Emoji}\uFE0F\u20E3?|\p{EPres}(?:[\u{E0020}-\u{E007E}]{1,6}\u{E007F})?/u.source;
const EMOJIS = new RegExp(String.raw`^(?:\p{RI}{2}|(?:${PICTURE})(?:\u200D(?:${PICTURE})){0,3}){1,3}$`, "u");
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const SHORT_DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "short" });
const LONG_DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "full" });

/** @param {unknown} error */
export const codeOf = (error) => String(error instanceof Error && "code" in error ? error.code : error);

/** @param {unknown} error */
export function explain(error) {
  const code = codeOf(error);
  // This condition has many causes, such as a failed upload. The general wording is only for errors without a text.
  if (code === "service-unavailable" && error instanceof Error && error.message !== code) return error.message;
  return (Object.hasOwn(ERRORS, code) && ERRORS[code]) || (error instanceof Error ? error.message : code);
}

/**
 * Completes a bare user name with the domain of `home`, which is an address or a domain.
 * @param {string} typed
 * @param {string} home
 */
export const toAddress = (typed, home) => (typed.includes("@") ? typed.trim() : `${typed.trim()}@${home.split("@").pop()}`);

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
export const clock = (time) => CLOCK.format(time);

/** @param {Date} time */
export function day(time, format = LONG_DATE) {
  const date = new Date();
  if (time.toDateString() === date.toDateString()) return "Today";
  date.setDate(date.getDate() - 1);
  return time.toDateString() === date.toDateString() ? "Yesterday" : format.format(time);
}

/** @param {Date} time */
export const shortTime = (time) => (time.toDateString() === new Date().toDateString() ? clock(time) : day(time, SHORT_DATE));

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
export const authorOf = ({ isGroup, title }, { isOwn, name }) => (isOwn ? "You" : isGroup ? name : title);

/** Whether a text consists of up to three emojis. @param {string} text */
export const isEmojiOnly = (text) => EMOJIS.test(text);

/**
 * The text to show. After "/me ", it describes what the author does (XEP-0245 §2).
 * @param {Pick<Message, "name" | "body">} message
 */
export const displayText = ({ name, body }) => (body.startsWith("/me ") ? `* ${name} ${body.slice(4)}` : body);

/**
 * A one-line description of a message.
 * @param {Message} message
 */
export function summary({ isRetracted, unsupported, invitation, file, name, body }) {
  if (isRetracted) return "Message deleted";
  if (unsupported) return unsupported === "call" ? "Call" : "Encrypted message";
  if (invitation) return "Group invitation";
  if (file) return file.isImage ? "Picture" : fileName(file.name);
  return displayText({ name, body }).replace(/^```\w*$/gm, "").trim().slice(0, 200) || (body ? "…" : "Application data");
}

/**
 * Escapes a text for use in a regular expression.
 * @param {string} text
 */
export const escapePattern = (text) => text.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&");

/**
 * Cuts a search result down to the text before the first word of `query` that it has, that word, and the text after it.
 * @param {string} body
 * @param {string} query
 */
export function excerpt(body, query, lead = EXCERPT_LEAD) {
  const { index = 0, 0: match = "" } = new RegExp(query.trim().split(/\s+/).map(escapePattern).join("|"), "iu").exec(body) ?? {};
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
export const splitLinks = (text) =>
  text.split(/(https?:\/\/(?:[^\s<>"()“”«»、。，！？（）「」『』【】\p{C}]|\([^\s<>"()\p{C}]*\))+(?<![.,;:!?'’…\]]))/iu);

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
