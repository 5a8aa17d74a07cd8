// Follows one archive, the account's or a group's, and delivers each new entry once and in the archive's order.
//
// A live stanza is only a shortcut. Whenever something could be missing before it, the feed reads the archive instead.

import { readResult } from "./entry.js";
import { coalesce, evict, hasCode, retry } from "./util.js";
import { NS, attr, child, form, stanza, text, xml } from "./xml.js";

/** @import { Entry } from "./entry.js" */

const PAGE_SIZE = 100;
const REMEMBERED_IDS = 10_000;

export class Feed {
  /** The archive id of the last delivered entry. */
  #cursor = "";
  /** The time from which to read while there is no cursor. */
  #since;
  /** @type {Set<string>} */
  #seen = new Set();
  /** The number of reads and sends in progress. */
  #busy = 0;
  #isCurrent = false;
  /** The last id that a running `#readNoticed` has to cover. */
  #noticed = "";
  /** The unarchived entries that must not overtake the noticed ones. @type {Entry[]} */
  #waiting = [];
  #context;
  #archive;
  #deliver;

  /** @param {import("./context.js").Context} context @param {string} archive @param {(entry: Entry) => void} deliver */
  constructor(context, archive, deliver) {
    this.#context = context;
    this.#archive = archive;
    this.#deliver = deliver;
    this.#since = context.startTime;
  }

  /** Continues after this entry, or from the beginning if `id` is empty. @param {string} id */
  startAfter(id) {
    this.#cursor = id;
    if (id) this.#seen.add(id);
    else this.#since = 0;
  }

  /**
   * Reads a page (XEP-0313), and the names of its authors.
   * @param {Record<string, string | string[] | undefined>} filter @param {import("./xml.js").Value} position
   */
  async query(filter, position, size = PAGE_SIZE) {
    const { stream, people } = this.#context;
    const to = this.#archive;
    const page = xml`${form(NS.mam, filter)}<set xmlns="${NS.rsm}"><max>${size}</max>${position}</set>`;
    const { payload, results } = await stream.exchange(to, (id) =>
      stanza("iq", { type: "set", id, to }, xml`<query xmlns="${NS.mam}" queryid="${id}">${page}</query>`),
    );
    const ends = child(payload, "set", NS.rsm);
    const [first, last] = [text(child(ends, "first")), text(child(ends, "last"))];
    const entries = results.flatMap((result) => readResult(result, stream.user) ?? []);
    const authored = entries.filter((it) => it.address && (it.content || it.tombstone || it.reactsTo)).reverse();
    for (const { address, nickname } of authored) if (nickname) people.meet(address, nickname);
    await people.load(authored.map((entry) => entry.address));
    return { entries, first, last, isComplete: attr(payload, "complete") === "true" || !last };
  }

  #readToEnd = coalesce(async () => {
    this.#isCurrent = false;
    while (!this.#isCurrent) {
      const cursor = this.#cursor;
      const start = cursor ? undefined : new Date(this.#since).toISOString();
      try {
        const page = await retry(() => this.query({ start }, cursor && xml`<after>${cursor}</after>`));
        for (const entry of page.entries) this.#accept(entry);
        this.#since = page.entries.at(-1)?.time ?? this.#since;
        this.#cursor = page.last || this.#cursor;
        this.#isCurrent = page.isComplete;
      } catch (error) {
        // The cursor's entry has expired, or a backup was restored.
        if (!cursor || !hasCode(error, "item-not-found")) throw error;
        this.#cursor = "";
      }
    }
  });

  /**
   * Delivers everything that is in the archive now, or once `sending` has finished. The server does not echo chat
   * messages, so only the archive has their ids and their places among the incoming ones.
   * @param {Promise<void>} [sending]
   */
  async sync(sending) {
    this.#busy += 1;
    try {
      await sending;
      await this.#readToEnd();
    } finally {
      this.#busy -= 1;
    }
  }

  /** Delivers this archived entry, unless it is older than the feed's start. @param {Entry} entry */
  async reach({ id, time }) {
    if (!this.#cursor && time < this.#since) this.startAfter(id);
    if (!this.#seen.has(id)) await this.sync();
  }

  /** Handles the news that the archive has this entry. @param {string} id */
  notice(id) {
    if (this.#seen.has(id)) return;
    const isFirst = !this.#noticed;
    this.#noticed = id;
    if (isFirst) this.#context.run(this.#readNoticed());
  }

  // Another read follows only if this one has missed a live entry. Otherwise steady traffic would cause polling.
  async #readNoticed() {
    try {
      for (let covered = ""; covered !== this.#noticed && !this.#seen.has(this.#noticed); ) {
        covered = this.#noticed;
        await this.sync();
      }
    } finally {
      this.#noticed = "";
      for (const entry of this.#waiting.splice(0)) this.#deliver(entry);
    }
  }

  /** Handles a live stanza. A delayed one (offline or redelivered) has no known place. @param {Entry} entry */
  receive(entry) {
    if (!entry.id && this.#noticed) this.#waiting.push(entry);
    else if (!entry.id) this.#deliver(entry);
    else if (this.#isCurrent && !this.#busy && !this.#noticed && !entry.isDelayed) this.#accept(entry);
    else this.notice(entry.id);
  }

  /** @param {Entry} entry */
  #accept(entry) {
    if (this.#seen.has(entry.id)) return;
    this.startAfter(entry.id);
    evict(this.#seen, REMEMBERED_IDS);
    this.#deliver(entry);
  }
}
