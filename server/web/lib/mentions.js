// Mentions (XEP-0372). The server's push/room_texts.rs has the same rule, so that pages and notifications agree.

import { bareOf } from "./util.js";
import { NS, attr, children, xml } from "./xml.js";

/** The addresses that a message mentions. @param {import("./parser.js").Element} message */
export function readMentions(message) {
  return children(message, "reference", NS.reference).flatMap((reference) => {
    const address = attr(reference, "type") === "mention" && /^xmpp:([^?]+)/.exec(attr(reference, "uri"))?.[1];
    try {
      return address ? [decodeURIComponent(address)] : [];
    } catch {
      return [];
    }
  });
}

/** Finds a word that is not part of a longer one. @param {string} text @param {string} word */
function findWord(text, word) {
  const escaped = word.replace(/[$()*+./?[\\\]^{|}]/g, "\\$&");
  return word ? text.search(new RegExp(`(?<![\\p{Alphabetic}\\p{N}])${escaped}(?![\\p{Alphabetic}\\p{N}])`, "u")) : -1;
}

/**
 * The offsets count code points (XEP-0426), and include the quotation.
 * @param {string} quoted @param {string} body @param {{id: string, name: string}} person
 */
export function writeMention(quoted, body, { id, name }) {
  const written = findWord(body, `@${name}`) >= 0 ? `@${name}` : `@${name.split(" ")[0]}`;
  const index = findWord(body, written);
  const begin = [...quoted, ...body.slice(0, index)].length;
  const range = index >= 0 && xml` begin="${begin}" end="${begin + [...written].length}"`;
  const address = encodeURI(id).replace(/[?#]/g, encodeURIComponent);
  return xml`<reference xmlns="${NS.reference}" type="mention" uri="xmpp:${address}"${range}/>`;
}

/**
 * @param {import("./entry.js").Content} content @param {string} user
 * @param {string} group @param {string} nickname the user's in that group, or empty in a chat
 */
export function isMention({ body, quotation, mentions, repliedAuthor }, user, group, nickname) {
  const isUser = (address = "") => bareOf(address).toLowerCase() === user || address === `${group}/${nickname}`;
  return [repliedAuthor, ...mentions].some(isUser)
    || findWord(`${quotation}\n${body}`.toLowerCase(), nickname.toLowerCase()) >= 0;
}
