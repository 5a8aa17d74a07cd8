// A gapless part of a conversation's archive around one message. It grows until it meets the loaded messages.

import { coalesce, takeTurns, tolerate, within } from "./util.js";
import { findLaterVersions } from "./versions.js";
import { xml } from "./xml.js";

/** @import { Excerpt as Api, Message } from "../althing.js" */
/** @import { Conversation } from "./conversation.js" */
/** @import { Entry } from "./entry.js" */

/** A further page waits this long for the later edits of its messages. An event reports the rest. */
const EDITS_WAIT_MS = 2_000;

/** @implements {Api} */
export class Excerpt {
  hasOlder = true;
  isJoined = false;
  #inTurn = takeTurns();
  #conversation;
  #entries;
  /** The edits of these entries that come after them, by archive id. @type {Map<string, Entry>} */
  #edits = new Map();
  /** The entries whose edits have been looked up. @type {WeakSet<Entry>} */
  #checked = new WeakSet();

  /** @param {Conversation} conversation @param {Entry[]} entries @param {(message: Message) => void} onUpdate */
  constructor(conversation, entries, onUpdate) {
    this.#conversation = conversation;
    this.#entries = entries;
    this.timeline = conversation.timeline.excerpt(entries, onUpdate);
  }

  get messages() {
    return (this.isJoined ? this.#conversation : this.timeline).messages;
  }

  /** @type {Api["extend"]} */
  async extend(side) {
    await this.loadPage(side);
    await within(EDITS_WAIT_MS, this.findEdits()).catch(tolerate("timeout"));
  }

  // The remaining methods are internal to the library.

  /** @param {"older" | "newer"} side */
  loadPage(side) {
    return this.#inTurn(async () => {
      if (this.isJoined) return;
      const [conversation, entries] = [this.#conversation, this.#entries];
      const isOlder = side === "older";
      const { id = "" } = entries.at(isOlder ? 0 : -1) ?? {};
      const page = await conversation.query({}, isOlder ? xml`<before>${id}</before>` : xml`<after>${id}</after>`);
      entries.splice(isOlder ? 0 : entries.length, 0, ...page.entries);
      if (isOlder) this.hasOlder = !page.isComplete;

      const loaded = conversation.timeline;
      const joint = entries.findIndex((entry) => entry.id === loaded.oldestId);
      this.isJoined = joint >= 0 || (!isOlder && page.isComplete);
      if (joint > 0) {
        const older = entries.slice(0, joint).filter((entry) => conversation.includes(entry));
        loaded.prepend(older, { id: entries[0]?.id ?? "", isComplete: !this.hasOlder });
      }
      this.#fold();
    });
  }

  /** Applies the edits from the gap between this excerpt and the loaded messages. */
  findEdits = coalesce(async () => {
    if (this.isJoined) return;
    const conversation = this.#conversation;
    const entries = [...this.#entries];
    const unchecked = entries.filter((entry) => !this.#checked.has(entry));
    const later = await findLaterVersions(conversation, unchecked, entries.at(-1)?.id ?? "");

    const combined = conversation.timeline.excerpt([...entries, ...later]);
    for (const edit of later) {
      const original = combined.find(edit.id)?.item?.entry;
      if (edit.replaces && original && entries.includes(original)) this.#edits.set(edit.id, edit);
    }
    for (const entry of unchecked) this.#checked.add(entry);
    this.#fold();
  });

  #fold() {
    const conversation = this.#conversation;
    for (const { id } of this.#entries) this.#edits.delete(id);
    const entries = [...this.#entries, ...this.#edits.values()].filter((entry) => conversation.includes(entry));
    this.timeline.replace(this.isJoined ? [] : entries, conversation.timeline);
    conversation.changed();
  }
}
