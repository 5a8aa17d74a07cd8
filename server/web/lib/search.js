// Finds messages that need not be loaded: by their words (XEP-0431), or as the original of a reply.
//
// The server matches single entries, which can be outdated versions, or replies that only quote the words.

import { EXCLUDED } from "./group.js";
import { ChatError, limitConcurrency, tolerate } from "./util.js";
import { findEarlierVersions, findLaterVersions } from "./versions.js";
import { xml } from "./xml.js";

/** @import { Message } from "../althing.js" */
/** @import { Conversation } from "./conversation.js" */
/** @import { Entry } from "./entry.js" */
/** @typedef {Record<string, string | null>} Cursor The id at which each archive continues, or null at its end. */
/** @typedef {{earlier?: Entry[], later?: Entry[]}} Versions Those of an entry's message, before and after it. */

const FULL_TEXT = "{urn:xmpp:fulltext:0}fulltext";
const LIST_PAGE_SIZE = 100;
/** A bookmarked group can be closed to the user, or have no archive. */
const UNREADABLE = [...EXCLUDED, "service-unavailable", "feature-not-implemented"];
/** A search that has found nothing continues for this many rounds. */
const MAX_ROUNDS = 3;
/** The number of entries after a match that are checked for edits and retractions. */
const FOLLOW_UP_ENTRIES = 25;
const MAX_WORD_LENGTH = 100;
const CONCURRENT_QUERIES = 4;

/** Like the server, a search ignores case and accents. @param {string} text */
const fold = (text) => text.normalize("NFKD").replace(/[\u0300-\u036f]/g, "").toUpperCase().normalize("NFC");
/** @param {Cursor} cursor */
const unfinished = (cursor) => Object.keys(cursor).filter((id) => cursor[id] !== null);

export class Search {
  #enqueue = limitConcurrency(CONCURRENT_QUERIES);
  /**
   * The matching version of each result, and the versions before it.
   * @type {WeakMap<Message, {id: string, revision: number, earlier: Entry[]}>}
   */
  #sources = new WeakMap();
  #list;

  /** @param {import("./list.js").List} list */
  constructor(list) {
    this.#list = list;
  }

  /**
   * The current state of a message, unless retracted.
   * @param {Conversation} conversation @param {Entry} entry @param {Versions} versions
   */
  async #resolve(conversation, entry, { earlier = [], later = [] } = {}) {
    const { revision } = conversation;
    let { timeline } = conversation;
    if (!timeline.find(entry.id)?.item) {
      // An edit can arrive after the retraction, so it counts only together with its original.
      const [before, after] = await this.#enqueue(() => Promise.all([
        entry.replaces && !earlier.length ? conversation.query({}, xml`<before>${entry.id}</before>`) : undefined,
        conversation.query({}, xml`<after>${entry.id}</after>`, FOLLOW_UP_ENTRIES),
      ]));
      const distant = later.filter(({ id }) => !after.entries.some((it) => it.id === id));
      const entries = [...(before?.entries ?? earlier), entry, ...after.entries, ...distant];
      if (!timeline.find(entry.id)?.item) timeline = timeline.excerpt(entries);
    }
    const item = timeline.find(entry.id)?.item;
    if (!item?.content) return undefined;
    this.#sources.set(timeline.view(item), { id: entry.id, revision, earlier });
    return timeline.view(item);
  }

  /** @param {Conversation} conversation @param {Message} result */
  async recheck(conversation, result) {
    const loaded = conversation.timeline.find(result.id)?.item;
    if (loaded) return loaded.content?.body === result.body;
    const { revision } = conversation;
    const source = this.#sources.get(result) ?? { id: result.id, revision: -1, earlier: [] };
    if (source.revision === revision) return true;
    // The timeline has all edits since the search.
    const current = await this.#lookUp(conversation, source.id, source.earlier).catch(tolerate(...EXCLUDED));
    if (current?.body === result.body) this.#sources.set(result, { ...source, revision });
    return current?.body === result.body;
  }

  /** @param {Conversation} conversation @param {string} id an archive id @param {Entry[]} earlier */
  async #lookUp(conversation, id, earlier = []) {
    const [entry] = (await this.#enqueue(() => conversation.query({ ids: id }, "", 1))).entries;
    return entry && this.#resolve(conversation, entry, { earlier });
  }

  /**
   * The message to which an entry replies. Its sender's quotation can be forged, or retracted by now.
   * Later edits are not scanned for: one reply would make every reader of a large group scan its archive.
   * @param {Conversation} conversation @param {Entry} reply @param {string} [archiveId] the original's, if known
   */
  async findOriginal(conversation, { id, content }, archiveId) {
    const { repliesTo = "", quotation = "" } = content ?? {};
    // In a chat, a reply names a client's id. The archive has no filter for that, but the quotation leads to it.
    const [word] = quotation.replace(/.*\n/s, "").split(/\s+/).sort((a, b) => b.length - a.length);
    if (archiveId || conversation.isGroup || !word) return this.#lookUp(conversation, archiveId ?? repliesTo);
    const filter = { [FULL_TEXT]: [...word].slice(0, MAX_WORD_LENGTH).join("") };
    const { entries } = await this.#enqueue(() => conversation.query(filter, xml`<before>${id}</before>`));
    const original = entries.findLast((it) => [it.id, it.clientId, it.originId, it.replaces].includes(repliesTo));
    if (!original) return undefined;
    const earlier = await this.#enqueue(() => findEarlierVersions(conversation, original));
    return this.#resolve(conversation, original, { earlier });
  }

  /** @param {Conversation | undefined} only @param {string | null | undefined} before @returns {Promise<Cursor>} */
  async #start(only, before) {
    try {
      if (before) return JSON.parse(before);
    } catch {
      throw new ChatError("bad-request", "`before` must be the `next` of an earlier search");
    }
    if (only) return { [only.id]: "" };
    const list = this.#list;
    // Listing a group adds it to `groups`.
    for (let page; page?.next !== null; ) page = await list.page(page?.next, LIST_PAGE_SIZE);
    const ids = [list.context.stream.user, ...list.groups.keys(), ...list.bookmarked.map(({ id }) => id)];
    return Object.fromEntries(ids.map((id) => [id, ""]));
  }

  /** The user's address stands for all chats. @param {string} id */
  #archiveOf(id) {
    return id === this.#list.context.stream.user ? this.#list.feed : this.#list.get(id);
  }

  /**
   * The newest matching entries of all archives. It advances the cursor past them.
   * @param {string} text @param {Conversation | undefined} only @param {Cursor} cursor @param {number} limit
   */
  async #match(text, only, cursor, limit) {
    const pages = await Promise.all(unfinished(cursor).map(async (id) => {
      const position = xml`<before>${cursor[id]}</before>`;
      const query = this.#enqueue(() => (only ?? this.#archiveOf(id)).query({ [FULL_TEXT]: text }, position, limit));
      const isOptional = !only && id !== this.#list.context.stream.user;
      return { id, page: await query.catch(tolerate("item-not-found", ...(isOptional ? UNREADABLE : []))) };
    }));
    const entries = pages.flatMap(({ page }) => page?.entries.toReversed() ?? []);
    const matches = entries.sort((a, b) => b.time - a.time).slice(0, limit);
    for (const { id, page } of pages) {
      const taken = page?.entries.filter((entry) => matches.includes(entry)) ?? [];
      if (page && taken.length < page.entries.length) cursor[id] = taken[0]?.id ?? cursor[id] ?? "";
      else if (page && !page.isComplete) cursor[id] = page.first;
      else cursor[id] = null;
    }
    return matches;
  }

  /**
   * The messages whose current text is that of a matching entry. One scan finds the later edits of all of them.
   * @param {Conversation} conversation @param {Entry[]} matches newest first
   */
  async #keepCurrent(conversation, matches) {
    const unloaded = matches.filter(({ id }) => !conversation.timeline.find(id)?.item);
    const after = unloaded.at(-1)?.id ?? "";
    const versions = await this.#enqueue(() => findLaterVersions(conversation, unloaded, after));

    return Promise.all(matches.map(async (entry) => {
      const earlier = unloaded.includes(entry) && entry.replaces
        ? await this.#enqueue(() => findEarlierVersions(conversation, entry)) : [];
      const later = versions.slice(versions.findIndex(({ id }) => id === entry.id) + 1);
      const message = await this.#resolve(conversation, entry, { earlier, later }).catch(tolerate("item-not-found"));
      return message?.body === entry.content?.body ? message : undefined;
    }));
  }

  /**
   * The results for the entries that the server has matched, in the same order.
   * @param {Entry[]} entries @param {string[]} words
   */
  async #toResults(entries, words) {
    /** @type {Map<Conversation, Entry[]>} */
    const byConversation = new Map();
    for (const entry of entries) {
      const body = fold(entry.content?.body ?? "");
      const conversation = !entry.inviter && words.every((word) => body.includes(word)) && this.#list.route(entry);
      if (conversation) byConversation.set(conversation, [...(byConversation.get(conversation) ?? []), entry]);
    }

    /** @type {Map<Entry, Message | undefined>} */
    const results = new Map();
    await Promise.all(Array.from(byConversation, async ([conversation, matches]) => {
      const messages = await this.#keepCurrent(conversation, matches).catch(tolerate("item-not-found"));
      for (const [index, entry] of matches.entries()) results.set(entry, messages?.[index]);
    }));
    return entries.flatMap((entry) => results.get(entry) ?? []);
  }

  /** @param {string} text @param {Conversation} [only] @param {string | null} [before] */
  async find(text, only, before, limit = 20) {
    const words = fold(text).split(/\s+/).filter(Boolean);
    const cursor = words.length ? await this.#start(only, before) : {};
    /** @type {Map<string, Message>} */
    const found = new Map();
    for (let round = 0; round < MAX_ROUNDS && !found.size && unfinished(cursor).length; round += 1) {
      const messages = await this.#toResults(await this.#match(text, only, cursor, limit), words);
      for (const message of messages) found.set(`${message.conversation} ${message.id}`, message);
    }
    const [open, total] = [unfinished(cursor), Object.keys(cursor).length];
    const id = open.find((it) => cursor[it]) ?? "";
    const query = id ? this.#archiveOf(id).query({ ids: cursor[id] ?? "" }, "", 1) : undefined;
    const time = (await query?.catch(tolerate(...EXCLUDED)))?.entries[0]?.time;
    const progress = { done: total - open.length, total, reached: time ? new Date(time) : null };
    return { items: [...found.values()], next: open.length ? JSON.stringify(cursor) : null, progress };
  }
}
