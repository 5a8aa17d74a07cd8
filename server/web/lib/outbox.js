// Sends the messages of one conversation once and in order, across lost sessions.

import { ChatError, Deferred, coalesce, hasCode, retry } from "./util.js";
import { xml } from "./xml.js";

/** @import { Entry } from "./entry.js" */
/**
 * @typedef {object} Outgoing
 * @property {import("./xml.js").Xml} element
 * @property {Entry} entry
 * @property {Deferred} done
 * @property {boolean} isResumed An earlier page may have sent it, and the archive has not been checked yet.
 * @property {ChatError} [error]
 */

const BATCH_SIZE = 50;
const MAX_QUEUED = 10_000;
/** A message's time is an estimate of the server's clock. */
const CLOCK_SLACK_MS = 5 * 60_000;
/** An older message would surprise its sender, and its first copy may have expired from the archive. */
const MAX_RESUMED_AGE_MS = 24 * 3_600_000;

export class Outbox {
  /** By the `id` attribute. @type {Map<string, Outgoing>} */
  #queue = new Map();
  /** Whether some queued messages may have been committed. */
  #isInDoubt = false;
  #context;
  #stream;
  #feed;
  #group;
  #deliver;
  #query;

  /**
   * @param {import("./context.js").Context} context @param {import("./feed.js").Feed} feed
   * @param {import("./group.js").Group | undefined} group @param {(entry: Entry) => void} deliver
   * @param {import("./feed.js").Feed["query"]} query reads the conversation's archive
   */
  constructor(context, feed, group, deliver, query) {
    this.#context = context;
    this.#stream = context.stream;
    this.#query = query;
    this.#feed = feed;
    this.#group = group;
    this.#deliver = deliver;
  }

  /** Resolves once the conversation has it. @param {Outgoing["element"]} element @param {Entry} entry */
  async send(element, entry, isResumed = false) {
    this.#stream.check(element);
    if (this.#queue.size >= MAX_QUEUED) {
      throw new ChatError("resource-constraint", "too many messages are waiting to be sent");
    }
    const done = new Deferred();
    this.#queue.set(entry.clientId, { element, entry, done, isResumed });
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

  get #resumed() {
    return [...this.#queue.values()].filter(({ isResumed }) => isResumed);
  }

  /** Finishes the resumed messages that the archive has. The feed would miss those from before `connect()`. */
  async #checkResumed() {
    const missing = new Map(this.#resumed.map((outgoing) => [outgoing.entry.clientId, outgoing]));
    const times = Array.from(missing.values(), ({ entry }) => entry.time);
    const start = new Date(Math.min(...times) - CLOCK_SLACK_MS).toISOString();
    for (let after = ""; missing.size; ) {
      const page = await this.#query({ start }, after && xml`<after>${after}</after>`);
      for (const { clientId } of page.entries) if (missing.delete(clientId)) this.confirm(clientId);
      if (page.isComplete) break;
      after = page.last;
    }
    for (const [id, outgoing] of missing) {
      outgoing.isResumed = false;
      if (this.#context.now() - outgoing.entry.time < MAX_RESUMED_AGE_MS) continue;
      this.#queue.delete(id);
      outgoing.done.reject(new ChatError("timeout", "the message has waited for more than a day"));
    }
  }

  async #sendBatch() {
    const group = this.#group;
    if (this.#isInDoubt) await this.#feed.sync();
    await group?.enter();
    while (this.#resumed.length) await this.#checkResumed();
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
