// A gapless part of a conversation's archive around one message. It grows until it meets the loaded messages.

import { takeTurns } from "./util.js";
import { xml } from "./xml.js";

/** @import { Excerpt as Api, Message } from "../althing.js" */
/** @import { Conversation } from "./conversation.js" */
/** @import { Entry } from "./entry.js" */

/** @implements {Api} */
export class Excerpt {
  hasOlder = true;
  isJoined = false;
  #inTurn = takeTurns();
  #conversation;
  #entries;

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
  extend(side) {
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
      const older = entries.slice(0, joint < 0 ? Infinity : joint).filter((entry) => conversation.includes(entry));
      this.isJoined = joint >= 0 || (!isOlder && page.isComplete);
      if (joint > 0) loaded.prepend(older, { id: entries[0]?.id ?? "", isComplete: !this.hasOlder });
      this.timeline.replace(this.isJoined ? [] : older, loaded);
      conversation.changed();
    });
  }
}
