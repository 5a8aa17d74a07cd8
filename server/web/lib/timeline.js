// Folds the entries of a conversation into messages and an unread count. No I/O.
//
// The log is a gapless end of the archive. A follow-up to a message that is not loaded takes effect when older entries
// are added, because the whole log is then folded again.

import { mergeOutcomes } from "./calls.js";
import { isMention } from "./mentions.js";
import { evict } from "./util.js";

/** @import { Message } from "../althing.js" */
/** @import { Content, Entry } from "./entry.js" */
/**
 * @typedef {object} Item A message with its follow-ups applied.
 * @property {Entry} entry
 * @property {number} position
 * @property {Content | null} content Null after a retraction.
 * @property {boolean} isEdited
 * @property {Map<string, Entry>} reactions Each author's latest.
 * @property {Item} [parent] The message to which it replies.
 * @property {import("../althing.js").CallOutcome} [callOutcome]
 */
/**
 * @typedef {object} Reader The user, as the reader of one conversation.
 * @property {string} user
 * @property {() => string} nickname Empty in a chat.
 * @property {(id: string) => string} nameOf
 * @property {Set<Entry>} unsentReactions Oldest first.
 */
/** @typedef {{position: number, item?: Item}} Place */

/** An open page keeps this many entries per conversation, in addition to the history that it has loaded. */
const KEPT_ENTRIES = 5_000;
const TRIMMED_ENTRIES = 1_000;
const KEPT_READ_IDS = 20;

export class Timeline {
  /** @type {Item[]} */
  items = [];
  /** The start of the log. Replaced whenever it moves. */
  start = { id: "", isComplete: false };
  /** The last message from the conversation list, while the log does not reach back to it. @type {Entry | undefined} */
  preview;
  /** The server's unread count up to one message. @type {{key: string, unread: number} | undefined} */
  summary;
  /** @type {Entry[]} */
  #log = [];
  #capacity = KEPT_ENTRIES;
  #length = 0;
  /** By archive id or key, and by author and client id. A reused id means the latest. @type {Map<string, Place>} */
  #places = new Map();
  /** The real addresses of authors. @type {Map<string, string>} */
  #addresses = new Map();
  /** The user's published read positions, which can arrive early or out of order. @type {Set<string>} */
  #readIds = new Set();
  /** The key of the last message that was on this screen, even if only as a placeholder. */
  seenKey = "";
  #readByUser = -1;
  #readByOthers = -1;
  /** @type {WeakMap<Entry, string>} */
  #errors = new WeakMap();
  /** @type {WeakMap<Entry, Message>} */
  #views = new WeakMap();
  /** For replies whose originals are not loaded: the archived original. @type {Map<Entry, Message | null>} */
  #originals = new Map();
  /** The follow-ups to messages that are not loaded. @type {Set<Entry>} */
  strays = new Set();
  #reader;
  #user;
  #onUpdate;

  /** @param {Reader} reader @param {(message: Message) => void} onUpdate */
  constructor(reader, onUpdate) {
    this.#reader = reader;
    this.#user = reader.user;
    this.#onUpdate = onUpdate;
  }

  get messages() {
    return this.items.map((item) => this.view(item));
  }

  /** The archive id before which older entries are found. */
  get oldestId() {
    return this.start.id || (this.#log.find((entry) => entry.id)?.id ?? "");
  }

  /** @param {Entry} entry */
  addressOf(entry) {
    return entry.address || this.#addresses.get(entry.author);
  }

  /** The id of the author's `Person`. @param {Entry} entry */
  personOf(entry) {
    return this.addressOf(entry) ?? entry.sender;
  }

  /** @param {Entry} entry */
  isOwn(entry) {
    return this.addressOf(entry) === this.#user;
  }

  /** @param {string} id an archive id or key */
  find(id) {
    return this.#places.get(id);
  }

  /** The first of an entry's ids that does not mean a later entry by now. @param {Entry} entry @param {string[]} ids */
  unambiguousId(entry, ...ids) {
    return ids.find((id) => this.#places.get(`${entry.author} ${id}`)?.item?.entry === entry) ?? entry.id;
  }

  /** The target of a reply, reaction or marker. Groups use archive ids. @param {Entry} entry @param {string} id */
  resolve(entry, id) {
    const other = this.isOwn(entry) ? entry.conversation : this.#user;
    const names = entry.isGroup ? [id] : [id, `${other} ${id}`, `${entry.author} ${id}`];
    return names.map((name) => this.#places.get(name)).find(Boolean);
  }

  /** The author's own message with this id (XEP-0308 §4, XEP-0424 §5). @param {Entry} entry @param {string} id */
  #findOwn({ author, occupantId }, id) {
    const item = (this.#places.get(id) ?? this.#places.get(`${author} ${id}`))?.item;
    // In a private chat, someone else can have taken the author's nickname. A tombstone may lack the occupant id.
    const isSameOccupant = !item?.content || item.entry.occupantId === occupantId;
    return item?.entry.author === author && isSameOccupant ? item : undefined;
  }

  /** Records the outcome of a call, and returns the call if the entry concerns the user. @param {Entry} entry */
  #endCall(entry) {
    const step = entry.callStep;
    const call = step && this.resolve(entry, step.id)?.item;
    if (!step || call?.content?.unsupported !== "call") return undefined;
    if (step.isByCaller !== (entry.author === call.entry.author)) return undefined;
    // In a group, the responses of others matter only to the caller, and only if they answer.
    const isAnswerToUser = this.isOwn(call.entry) && step.outcome === "answered";
    if (entry.isGroup && !step.isByCaller && !this.isOwn(entry) && !isAnswerToUser) return undefined;
    call.callOutcome = mergeOutcomes(call.callOutcome, step.outcome);
    return call;
  }

  /** Applies the next entry, and returns the earlier message that it changes. @param {Entry} entry */
  #fold(entry) {
    const position = this.#length++;
    const { author, content } = entry;
    /** @type {Item | undefined} */
    let item;
    /** @type {Item | undefined} */
    let target;
    if (entry.retracts) {
      // XEP-0425 §5: only the room itself announces a moderation.
      const isModeration = entry.isGroup && entry.sender === entry.conversation;
      target = isModeration ? this.find(entry.retracts)?.item : this.#findOwn(entry, entry.retracts);
      if (target) target.content = null;
    } else if (entry.bounces && this.isOwn(entry)) {
      target = this.#findOwn(entry, entry.bounces);
      if (target && !this.#errors.has(target.entry)) this.#errors.set(target.entry, entry.bounceCondition);
    } else if (entry.reactsTo) {
      target = this.resolve(entry, entry.reactsTo)?.item;
      target?.reactions.set(author, entry);
    } else if (entry.replaces) {
      item = target = this.#findOwn(entry, entry.replaces);
      if (item?.content && content) Object.assign(item, { content, isEdited: true });
    } else if (content || entry.tombstone) {
      // A resend has the same origin-id. In a group, the corrections of a retracted message have the same tombstone.
      const twin = this.#findOwn(entry, entry.tombstone || entry.originId);
      if (twin?.entry.originId === entry.originId && twin.entry.content?.body === content?.body) {
        item = target = twin;
        twin.entry.id ||= entry.id;
      } else {
        item = this.draft(entry, position);
        this.items.push(item);
      }
      if (this.isOwn(entry)) this.#readByUser = position;
    }
    target ??= this.#endCall(entry);
    if (!target && (entry.retracts || entry.replaces || entry.reactsTo)) this.strays.add(entry);
    const marked = this.resolve(entry, entry.marks)?.position ?? -1;
    const names = [entry.clientId, entry.originId, entry.tombstone, entry.callId]
      .map((id) => item && id && `${author} ${id}`);
    for (const name of [entry.id, entry.key, ...names]) {
      if (name) this.#places.set(name, { position, item });
    }
    if (this.isOwn(entry)) this.#readByUser = Math.max(this.#readByUser, marked);
    else this.#readByOthers = Math.max(this.#readByOthers, marked);
    return target;
  }

  #refold() {
    this.items = [];
    this.#places.clear();
    this.strays.clear();
    this.#length = 0;
    this.#readByUser = this.#readByOthers = -1;
    if (this.#log.some((entry) => entry.id === this.preview?.id)) this.preview = undefined;
    if (this.preview) this.#fold(this.preview);
    for (const entry of this.#log) this.#fold(entry);
    this.#refresh(this.items);
  }

  /** Adds the newest entry, and returns the message if it is a new one. @param {Entry} entry */
  append(entry) {
    if (this.find(entry.id)) return undefined;
    if (this.#log.length >= this.#capacity + TRIMMED_ENTRIES) this.#trim();
    this.learn(entry.author, entry.address);
    const { summary } = this;
    const counted = entry.retracts && summary?.unread
      ? this.#unreadIn(-1, this.#summaryPosition).slice(-summary.unread) : [];
    const wasRead = this.#readByOthers;
    this.#log.push(entry);
    const target = this.#fold(entry);
    if (summary && counted.some((item) => !item.content)) summary.unread -= 1;
    if (target) this.#refresh(this.items.filter((item) => item === target || item.parent === target));
    // The retraction can name any version of a quoted message, so the archive has to confirm each quotation again.
    if (entry.retracts && !target) this.#forgetOriginals();
    if (wasRead < this.#readByOthers) this.#refresh(this.items.filter((item) => item.position > wasRead));
    const last = this.items.at(-1);
    return last?.entry === entry ? this.view(last) : undefined;
  }

  /** Adds older entries. @param {Entry[]} entries @param {Timeline["start"]} start */
  prepend(entries, start) {
    const known = new Set(this.#log.map((entry) => entry.id));
    this.#log.unshift(...entries.filter((entry) => !known.has(entry.id)));
    this.#capacity += entries.length;
    this.start = start;
    for (const { author, address } of entries) {
      if (address) this.#addresses.set(author, address);
    }
    this.#refold();
  }

  /** A separate timeline for older entries. @param {Entry[]} entries @param {(message: Message) => void} onUpdate */
  excerpt(entries, onUpdate = () => {}) {
    return new Timeline(this.#reader, onUpdate).replace(entries, this);
  }

  /** Sets an excerpt's entries, and applies the loaded follow-ups. @param {Entry[]} entries @param {Timeline} loaded */
  replace(entries, loaded) {
    const ids = new Set(entries.map((entry) => entry.id));
    this.#addresses = new Map(loaded.#addresses);
    this.#log = [...loaded.strays].filter((entry) => !ids.has(entry.id));
    this.prepend(entries, this.start);
    return this;
  }

  /** Whether this is a reply whose original has to be looked up in the archive. @param {Item} item */
  lacksOriginal({ entry, content, parent }) {
    return Boolean(content && entry.content?.repliesTo) && !parent && entry !== this.preview
      && !this.#originals.has(entry);
  }

  /** @param {Entry} reply @param {Message | null} original */
  setOriginal(reply, original) {
    this.#originals.set(reply, original);
    this.#refresh(this.items.filter((item) => item.entry === reply));
  }

  #forgetOriginals() {
    const replies = this.items.filter((item) => this.#originals.get(item.entry));
    for (const { entry } of replies) this.#originals.delete(entry);
    this.#refresh(replies);
  }

  /** Updates the messages that show this person's name. @param {string} id */
  rename(id) {
    const isShown = (/** @type {Entry | undefined} */ entry) => entry && this.personOf(entry) === id;
    this.#refresh(this.items.filter(({ entry, parent, reactions }) =>
      isShown(entry) || isShown(parent?.entry) || this.#originals.get(entry)?.from === id
        || [...reactions.values()].some(isShown)));
  }

  /** Updates the target of a reaction that has joined or left the unsent ones. @param {Entry} reaction */
  refreshTarget(reaction) {
    const item = this.resolve(reaction, reaction.reactsTo)?.item;
    if (item) this.#refresh([item]);
  }

  /** Updates the mentions after the user's nickname has changed. */
  refreshAll() {
    this.#refresh(this.items);
  }

  #trim() {
    const last = this.items.at(-1);
    this.summary = { key: last?.entry.key ?? "", unread: this.unread };
    this.preview = last?.content ? { ...last.entry, content: last.content, isEdited: last.isEdited } : undefined;
    for (const entry of this.#log.splice(0, TRIMMED_ENTRIES)) this.#originals.delete(entry);
    this.start = { id: "", isComplete: false };
    this.#refold();
  }

  /** Takes a list row that the feed has reached. @param {Entry | undefined} last @param {number} unread */
  summarize(last, unread) {
    this.summary = { key: last?.key ?? "", unread };
    if (!last) return;
    this.learn(last.author, last.address);
    if (this.find(last.id)) return;
    this.preview = last;
    this.#refold();
  }

  /** Records an author's real address. @param {string} author @param {string} address */
  learn(author, address) {
    if (!address || this.#addresses.has(author)) return;
    this.#addresses.set(author, address);
    if (address === this.#user) this.#refold();
    else this.rename(address);
  }

  /** @param {string} id */
  readUpTo(id) {
    evict(this.#readIds.add(id), KEPT_READ_IDS);
  }

  /** Records a bounce, and returns whether it is news. @param {string} clientId @param {string} error */
  fail(clientId, error) {
    const item = this.#places.get(`${this.#user} ${clientId}`)?.item;
    if (!item || this.#errors.has(item.entry)) return false;
    this.#errors.set(item.entry, error);
    this.#refresh([item]);
    return true;
  }

  get #summaryPosition() {
    return this.find(this.summary?.key ?? "")?.position ?? -1;
  }

  /** The messages that can count as unread. @param {number} after a position @param {number} until inclusive */
  #unreadIn(after, until) {
    const newer = this.items.slice(this.items.findLastIndex((item) => item.position <= after) + 1);
    return newer.filter((item) => item.position <= until && item.content && !this.isOwn(item.entry));
  }

  get unread() {
    return this.#countUnread([...this.#readIds, this.seenKey]);
  }

  /** Whether this message or an earlier one is unread. @param {Item} item */
  hasUnreadUpTo({ position }) {
    return this.unread > this.#unreadIn(position, Infinity).length;
  }

  /** The messages that a new read position may cover. An encrypted one stays unread for a device that can show it. */
  get reportable() {
    const count = this.#countUnread([...this.#readIds]);
    const unread = count ? this.#unreadIn(-1, Infinity).slice(-count) : [];
    const hidden = unread.find((item) => item.content?.unsupported === "encrypted");
    if (!hidden) return this.items;
    return hidden === unread[0] ? [] : this.items.slice(0, this.items.indexOf(hidden));
  }

  /** @param {string[]} readIds */
  #countUnread(readIds) {
    const read = Math.max(this.#readByUser, ...readIds.map((id) => this.find(id)?.position ?? -1));
    const summarized = this.#summaryPosition;
    const older = Math.min(this.summary?.unread ?? 0, read < 0 ? Infinity : this.#unreadIn(read, summarized).length);
    return older + this.#unreadIn(Math.max(read, summarized), Infinity).length;
  }

  /** An item that is not among `items` yet. @param {Entry} entry @returns {Item} */
  draft(entry, position = Infinity) {
    const { content, isEdited } = entry;
    const parent = this.resolve(entry, content?.repliesTo ?? "")?.item;
    return { entry, position, content, isEdited, reactions: new Map(), parent };
  }

  /** @param {Item} item */
  view(item) {
    const message = this.#views.get(item.entry) ?? this.#describe(item);
    this.#views.set(item.entry, message);
    return message;
  }

  /** Replaces only the snapshots that differ, so that a page can compare by identity. @param {Item[]} items */
  #refresh(items) {
    for (const item of items) {
      const [before, after] = [this.#views.get(item.entry), this.#describe(item)];
      // `data` is compared by identity, because a deeply nested one would overflow the stack.
      const [old, current] = [before, after].map((view) => JSON.stringify({ ...view, data: 0 }));
      if (before?.data === after.data && old === current) continue;
      this.#views.set(item.entry, after);
      if (before) this.#onUpdate(after);
    }
  }

  /** Each author's latest reactions. The user's count before they are sent. @param {Item} item */
  #votesOf({ entry, reactions }) {
    const votes = [...reactions.values()];
    const isForItem = (/** @type {Entry} */ it) => this.resolve(it, it.reactsTo)?.item?.entry === entry;
    const unsent = [...this.#reader.unsentReactions].findLast(isForItem);
    const index = votes.findIndex((vote) => this.isOwn(vote));
    if (unsent) votes[index < 0 ? votes.length : index] = unsent;
    return votes;
  }

  /** @param {Item} item @returns {Message} */
  #describe(item) {
    const { entry, position, content, isEdited, parent, callOutcome } = item;
    const isOwn = this.isOwn(entry);
    const error = content && (this.#errors.get(entry) ?? null);
    const votes = content ? this.#votesOf(item) : [];
    const nameOf = (/** @type {Entry} */ authored) => this.#reader.nameOf(this.personOf(authored));
    const original = this.#originals.get(entry);
    const replyTo = parent
      ? { id: parent.entry.id || parent.entry.key, name: nameOf(parent.entry), body: parent.content?.body ?? "" }
      : { id: null, name: original ? this.#reader.nameOf(original.from) : "", body: original?.body ?? "" };
    return {
      id: entry.id || entry.key,
      key: entry.key,
      conversation: entry.conversation,
      from: this.personOf(entry),
      name: nameOf(entry),
      isOwn,
      isPrivate: entry.isPrivate,
      mentionsMe: !isOwn && !!content && isMention(content, this.#user, entry.conversation, this.#reader.nickname()),
      time: new Date(entry.time),
      body: content?.body ?? "",
      isUnstyled: content?.isUnstyled ?? false,
      data: content?.data,
      file: content?.file ?? null,
      replyTo: content && entry.content?.repliesTo ? replyTo : null,
      originalId: (content && (replyTo.id ?? original?.id)) ?? null,
      invitation: content?.invitation ?? null,
      reactions: [...new Set(votes.flatMap((vote) => vote.emojis))].map((emoji) => {
        const voters = votes.filter((vote) => vote.emojis.includes(emoji));
        return { emoji, names: voters.map(nameOf), isOwn: voters.some((vote) => this.isOwn(vote)) };
      }),
      status: error ? "failed" : isOwn && !entry.isPrivate && position <= this.#readByOthers ? "read" : "sent",
      error,
      isEdited: isEdited && Boolean(content),
      isRetracted: !content,
      unsupported: content?.unsupported ?? null,
      callOutcome: (content && callOutcome) ?? null,
    };
  }
}
