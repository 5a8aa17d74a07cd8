// Finds the other versions of archived messages (XEP-0308), which can be any distance away. The server scans for them.
//
// The results can include unrelated messages that reuse an id. Folding them into a timeline tells these apart.

import { tolerate, utf8 } from "./util.js";
import { xml } from "./xml.js";

/** @import { Conversation } from "./conversation.js" */
/** @import { Entry } from "./entry.js" */

const FIELD = "{urn:althing:versions:0}ids";
/** The server's limit. */
const MAX_IDS = 1_000;
/** Senders choose the ids, and must not be able to make the query too large. */
const MAX_ID_BYTES = 128;
const MAX_EARLIER_VERSIONS = 50;

/** Escaping can make an id five times as long. @param {string} id */
const fits = (id) => utf8(xml`${id}`.text).length <= MAX_ID_BYTES;

/** Adds the ids by which an edit can name this entry's message. @param {Set<string>} ids @param {Entry} entry */
function addIds(ids, { id, clientId, originId, replaces }) {
  for (const name of [id, clientId, originId, replaces]) {
    if (name && fits(name) && ids.size < MAX_IDS) ids.add(name);
  }
}

/**
 * Returns nothing if the server is older than the filter.
 * @param {Conversation} conversation @param {Set<string>} ids @param {import("./xml.js").Xml} position
 * @param {number} [size]
 */
const query = (conversation, ids, position, size) =>
  conversation.query({ [FIELD]: [...ids] }, position, size).catch(tolerate("feature-not-implemented"));

/**
 * The versions of `entries` that follow the archive id `after`, oldest first.
 * @param {Conversation} conversation @param {Entry[]} entries @param {string} after
 */
export async function findLaterVersions(conversation, entries, after) {
  /** @type {Set<string>} */
  const ids = new Set();
  for (const entry of entries) if (entry.content) addIds(ids, entry);

  /** @type {Entry[]} */
  const found = [];
  while (ids.size) {
    const page = await query(conversation, ids, xml`<after>${after}</after>`);
    if (!page) break;

    // Some clients name the previous edit, so the scan resumes at the first edit whose ids it did not know.
    const edits = page.entries.filter((entry) => entry.replaces && !ids.has(entry.id));
    const first = ids.size < MAX_IDS ? edits[0] : undefined;
    for (const edit of edits) addIds(ids, edit);
    found.push(...page.entries.slice(0, first ? page.entries.indexOf(first) + 1 : Infinity));
    if (!first && page.isComplete) break;
    after = first?.id ?? page.last;
  }
  return found;
}

/**
 * The versions before an edit, back to its original, oldest first.
 * @param {Conversation} conversation @param {Entry} edit
 */
export async function findEarlierVersions(conversation, edit) {
  /** @type {Entry[]} */
  const found = [];
  let wanted = edit.replaces;
  let before = edit.id;
  while (wanted && fits(wanted) && found.length < MAX_EARLIER_VERSIONS) {
    // With a larger page, the server would scan past the original.
    const page = await query(conversation, new Set([wanted]), xml`<before>${before}</before>`, 1);
    if (!page) break;

    const [entry] = page.entries;
    if (entry) found.unshift(entry);
    const isWanted = entry?.author === edit.author && [entry.id, entry.clientId, entry.originId].includes(wanted);
    if (isWanted) wanted = entry.replaces;
    else if (page.isComplete) break;
    // The page can begin further back, at the last entry that the server has examined.
    before = entry?.id ?? page.first;
  }
  return found;
}
