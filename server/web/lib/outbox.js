// Sends the messages of one conversation once and in order, across lost sessions.

import { ChatError, Deferred, coalesce, hasCode, retry } from "./util.js";

/** @import { Entry } from "./entry.js" */
/** @typedef {{element: import("./xml.js").Xml, entry: Entry, done: Deferred, error?: ChatError}} Outgoing */

const BATCH_SIZE = 50;
const MAX_QUEUED = 10_000;

export class Outbox {
  /** By the `id` attribute. @type {Map<string, Outgoing>} */
  #queue = new Map();
  /** Whether some queued messages may have been committed. */
  #isInDoubt = false;
  #stream;
  #feed;
  #group;
  #deliver;

  /**
   * @param {import("./stream.js").Stream} stream @param {import("./feed.js").Feed} feed
   * @param {import("./group.js").Group | undefined} group @param {(entry: Entry) => void} deliver
   */
  constructor(stream, feed, group, deliver) {
    this.#stream = stream;
    this.#feed = feed;
    this.#group = group;
    this.#deliver = deliver;
  }

  /** Resolves once the conversation has it. @param {Outgoing["element"]} element @param {Entry} entry */
  async send(element, entry) {
    this.#stream.check(element);
    if (this.#queue.size >= MAX_QUEUED) {
      throw new ChatError("resource-constraint", "too many messages are waiting to be sent");
    }
    const done = new Deferred();
    this.#queue.set(entry.clientId, { element, entry, done });
    this.#flush();
    await done.promise;
  }

  /** Finishes and returns a message that has appeared. Some bounced messages are archived too. @param {string} id */
  confirm(id) {
    const outgoing = this.#queue.get(id);
    this.#queue.delete(id);
    if (outgoing?.error) outgoing.done.reject(outgoing.error);
    else outgoing?.done.resolve();
    return outgoing;
  }

  /** @param {string} id @param {ChatError} error */
  bounce(id, error) {
    const outgoing = this.#queue.get(id);
    if (outgoing) outgoing.error = error;
  }

  #flush = coalesce(async () => {
    try {
      while (this.#queue.size) await retry(() => this.#sendBatch());
    } catch (error) {
      for (const { done } of this.#queue.values()) done.reject(error);
      this.#queue.clear();
    }
  });

  async #sendBatch() {
    const group = this.#group;
    if (this.#isInDoubt) await this.#feed.sync();
    await group?.enter();
    const batch = [...this.#queue.values()].slice(0, BATCH_SIZE);
    const unconfirmed = () => batch.filter(({ entry }) => this.#queue.has(entry.clientId));
    const visit = group?.visit;
    for (const outgoing of batch) outgoing.error = undefined;
    this.#isInDoubt = true;
    const sending = this.#stream.send(batch.map(({ element }) => element));
    // A group echoes messages, which usually saves the query.
    if (group) await sending;
    if (unconfirmed().length) await this.#feed.sync(sending);
    this.#isInDoubt = false;
    for (const { entry, done, error } of unconfirmed()) {
      // The room had dropped this session. The next batch enters again.
      if (hasCode(error, "not-acceptable") && visit !== group?.visit) continue;
      // Without an error, the message was accepted but not archived, for example because of the user's preferences.
      if (error) done.reject(error);
      else this.#deliver(entry);
      this.#queue.delete(entry.clientId);
    }
  }
}
