// Everything that the user has written or attached, and that the server does not have yet: drafts, messages, uploads.
//
// All of it is stored under one key, beside the login. Each message and upload names its owner, a Web Lock that the
// sending tab holds. When that tab closes, the lock passes to one other tab or to the next page, which continues.

import { ChatError, Deferred, randomId } from "../lib/util.js";
import { explain, toConversation } from "./text.js";

/** @import { Chat, Conversation, Message, QueuedMessage } from "../althing.js" */
/** @typedef {Pick<Storage, "getItem" | "setItem" | "removeItem">} OutboxStorage */
/** @typedef {{ text: string, replyTo?: string }} Draft A reply is an id, so a draft never holds another's text. */
/**
 * @typedef {object} Unsent A stored message, reaction or upload.
 * @property {string} owner
 * @property {string} conversation
 * @property {boolean} isGroup
 * @property {QueuedMessage} [message]
 * @property {boolean} [isReaction]
 * @property {string} [name] The file name of an upload. The file itself is not stored.
 * @property {string} [error]
 */
/**
 * @typedef {object} Upload
 * @property {string} key
 * @property {Conversation} conversation
 * @property {string} name
 * @property {File | null} file Null if an earlier page has begun the upload.
 * @property {number} progress From 0 to 1.
 * @property {unknown} error Null until the upload fails.
 * @property {AbortController} attempt
 */

/** A draft is stored under its conversation's address, and no address begins with this. */
const UNSENT_PREFIX = "/";

/** logout.js reads this key too. Pages of older releases keep their drafts under it. @param {string} user */
const storageKey = (user) => `althing-chat-drafts:${user}`;

/** @returns {OutboxStorage} */
function createMemoryStorage() {
  const items = new Map();
  return {
    getItem: (key) => items.get(key) ?? null,
    setItem: (key, value) => void items.set(key, value),
    removeItem: (key) => void items.delete(key),
  };
}

/** @type {WeakMap<Chat, Map<OutboxStorage | null, Outbox>>} */
const outboxes = new WeakMap();

export class Outbox {
  #chat;
  #storage;
  #owner = "";
  /** The locks that this tab holds or waits for. @type {Set<string>} */
  #claimed = new Set();
  #claims = new AbortController();
  /** This tab's messages, by key. @type {Map<string, { conversation: Conversation, isFailed: boolean }>} */
  #messages = new Map();
  /** The keys of this tab's reactions. @type {Set<string>} */
  #reactions = new Set();
  /** Like the draft of an edit, a queued one is not stored. */
  #editCount = 0;
  /** @type {Set<Upload>} */
  #uploads = new Set();
  /** A group on another domain is known as a group only once the list has loaded. @type {[string, Unsent][]} */
  #postponed = [];
  /** @type {{ text: string | null, entries: Map<string, Draft | Unsent> }} */
  #cache = { text: null, entries: new Map() };
  /** @type {Set<() => void>} */
  #listeners = new Set();

  /**
   * The outbox lasts as long as the chat, which keeps sending while its element is detached.
   * @param {Chat} chat @param {OutboxStorage | null} storage
   */
  static of(chat, storage) {
    const known = outboxes.get(chat) ?? new Map();
    outboxes.set(chat, known);
    if (!known.has(storage)) known.set(storage, new Outbox(chat, storage ?? createMemoryStorage()));
    return /** @type {Outbox} */ (known.get(storage));
  }

  /** @param {OutboxStorage | undefined} storage @param {string} user */
  static clear(storage, user) {
    storage?.removeItem(storageKey(user));
  }

  /** @param {Chat} chat @param {OutboxStorage} storage */
  constructor(chat, storage) {
    this.#chat = chat;
    this.#storage = storage;
    if (chat.state === "closed") return;
    const session = new AbortController();
    chat.on("conversation", (conversation) => this.#review(conversation));
    chat.on("state", (state) => {
      if (state !== "closed") return;
      session.abort();
      this.#claims.abort();
      for (const { attempt } of this.#uploads) attempt.abort();
    });
    if (globalThis.document) this.#watchPage(session.signal);
    this.#start();
  }

  /** @param {AbortSignal} signal */
  #watchPage(signal) {
    window.addEventListener("storage", ({ key }) => {
      if (key !== storageKey(this.#chat.user)) return;
      // Without locks, nothing tells whether the other tab is still sending.
      if (navigator.locks) this.#claimStored();
      this.#notify();
    }, { signal });
    // A page in the browser's back-forward cache cannot send.
    window.addEventListener("pagehide", () => this.#claims.abort(), { signal });
    window.addEventListener("pageshow", ({ persisted }) => persisted && this.#start(), { signal });
  }

  /** Adds a listener, and returns a function that removes it. @param {() => void} listener */
  onChange(listener) {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** The conversations that the list must show, although the server may not list them. */
  get conversations() {
    const addresses = [...this.#read().keys()].filter((key) => !key.startsWith(UNSENT_PREFIX));
    const drafted = addresses.flatMap((id) => toConversation(this.#chat, id) ?? []);
    const unsent = [...this.#messages.values(), ...this.#uploads].map(({ conversation }) => conversation);
    // A draft must not bring back a group that the user has left.
    return [...unsent, ...drafted.filter(({ isGroup }) => !isGroup)];
  }

  /** @param {Conversation} conversation */
  draftOf({ id }) {
    const draft = this.#read().get(id);
    return draft && "text" in draft && typeof draft.text === "string" ? draft : undefined;
  }

  /** @param {Conversation} conversation @param {Draft} draft */
  saveDraft({ id }, draft) {
    this.#write(id, draft.text.trim() ? draft : undefined);
  }

  /** @param {Conversation} conversation */
  uploadsOf(conversation) {
    return [...this.#uploads].filter((upload) => upload.conversation === conversation);
  }

  /** Whether closing the page would lose an upload or an edit. */
  get needsPage() {
    return this.#editCount > 0 || [...this.#uploads].some(({ error }) => !error);
  }

  /** Whether this tab has anything that is queued or has failed. */
  get hasUnsent() {
    return this.#messages.size + this.#reactions.size + this.#editCount + this.#uploads.size
      + this.#postponed.length > 0;
  }

  /** An archived message that has bounced counts only while it is the last. @param {Conversation} conversation */
  hasFailure(conversation) {
    return conversation.messages.at(-1)?.status === "failed"
      || [...this.#messages.values()].some((known) => known.conversation === conversation && known.isFailed)
      || this.uploadsOf(conversation).some(({ error }) => error);
  }

  /** @param {Conversation} conversation @param {string} body @param {Parameters<Conversation["send"]>[1]} [options] */
  send(conversation, body, options) {
    return conversation.send(body, {
      ...options,
      onQueue: (message) => {
        this.#addMessage(conversation, message);
        options?.onQueue?.(message);
      },
    });
  }

  /** @param {Conversation} conversation @param {Message} message @param {string} body */
  async edit(conversation, message, body) {
    this.#editCount += 1;
    this.#notify();
    try {
      await conversation.edit(message, body);
    } finally {
      this.#editCount -= 1;
      this.#notify();
    }
  }

  /** @param {Conversation} conversation @param {Message} message @param {string[]} emojis */
  async react(conversation, message, emojis) {
    let key = "";
    const onQueue = (/** @type {QueuedMessage} */ queued) => {
      key = queued.key;
      this.#reactions.add(key);
      this.#store(key, conversation, { message: queued, isReaction: true });
    };
    await conversation.react(message, emojis, { onQueue }).finally(() => this.#removeReaction(key));
  }

  /** @param {string} key */
  #removeReaction(key) {
    this.#reactions.delete(key);
    this.#write(UNSENT_PREFIX + key, undefined);
  }

  /**
   * A failed upload stays in `uploadsOf`. This rejects only if the file's message is refused afterwards.
   * @param {Conversation} conversation @param {File} file
   */
  async sendFile(conversation, file) {
    const key = randomId();
    const attempt = new AbortController();
    /** @type {Upload} */
    const upload = { key, conversation, name: file.name, file, progress: 0, error: null, attempt };
    this.#uploads.add(upload);
    this.#store(key, conversation, { name: file.name });
    try {
      await conversation.sendFile(file, {
        signal: attempt.signal,
        onProgress: (progress) => {
          upload.progress = progress;
          this.#notify();
        },
        onQueue: (message) => {
          this.#addMessage(conversation, message);
          this.#removeUpload(upload);
        },
      });
    } catch (error) {
      if (attempt.signal.aborted) return;
      if (!this.#uploads.has(upload)) throw error;
      upload.error = error;
      this.#storeError(key, explain(error));
    }
  }

  /** Cancels a running upload, or forgets a failed one. @param {Upload} upload */
  discard(upload) {
    upload.attempt.abort();
    this.#removeUpload(upload);
  }

  /** @param {Upload} upload */
  #removeUpload(upload) {
    this.#uploads.delete(upload);
    this.#write(UNSENT_PREFIX + upload.key, undefined);
  }

  /** @param {Conversation} conversation @param {QueuedMessage} message */
  #addMessage(conversation, message) {
    this.#messages.set(message.key, { conversation, isFailed: false });
    this.#store(message.key, conversation, { message });
  }

  /** Follows this tab's messages until they are committed or discarded. @param {Conversation} conversation */
  #review(conversation) {
    // Closing fails all messages, but the next page can still send them.
    if (this.#chat.state === "closed") return;
    for (const [key, unsent] of this.#postponed.splice(0)) this.#resume(key, unsent);
    for (const [key, known] of this.#messages) {
      if (known.conversation !== conversation) continue;
      // An archived message has another id, even if it has bounced.
      const message = conversation.messages.findLast(({ id }) => id === key);
      if (message?.status === "failed") {
        if (!known.isFailed) this.#storeError(key, message.error ?? "");
        known.isFailed = true;
      } else if (message?.status !== "sending") {
        this.#messages.delete(key);
        this.#write(UNSENT_PREFIX + key, undefined);
      }
    }
  }

  #start() {
    this.#claims = new AbortController();
    this.#claimed.clear();
    this.#owner = randomId();
    this.#claim(this.#owner);
    this.#claimStored();
  }

  #claimStored() {
    for (const [, { owner }] of this.#readUnsent()) this.#claim(owner);
  }

  /** Waits for a lock, and keeps it until the page or the chat closes. @param {string} owner */
  #claim(owner) {
    if (this.#claimed.has(owner)) return;
    this.#claimed.add(owner);
    const { signal } = this.#claims;
    const released = new Deferred();
    signal.addEventListener("abort", () => released.resolve());
    const takeOver = () => {
      if (signal.aborted) return undefined;
      for (const [key, unsent] of this.#readUnsent()) if (unsent.owner === owner) this.#resume(key, unsent);
      return released.promise;
    };
    // Pages without TLS have no locks, and a browser that blocks site data refuses them.
    const locks = globalThis.navigator?.locks;
    if (locks) locks.request(`althing-outbox:${owner}`, { signal }, takeOver).catch(takeOver);
    else void takeOver();
  }

  /** @param {string} key @param {Unsent} unsent */
  #resume(key, unsent) {
    const isUpload = [...this.#uploads].some((upload) => upload.key === key);
    if (this.#messages.has(key) || this.#reactions.has(key) || isUpload) return;
    const conversation = toConversation(this.#chat, unsent.conversation);
    if (conversation?.isGroup !== unsent.isGroup) {
      this.#postponed.push([key, unsent]);
    } else if (unsent.message && unsent.isReaction) {
      this.#reactions.add(key);
      // A refused reaction disappears from its message.
      void conversation.resume(unsent.message).catch(console.warn).finally(() => this.#removeReaction(key));
    } else if (unsent.message) {
      this.#messages.set(key, { conversation, isFailed: Boolean(unsent.error) });
      // A refusal shows at the message. A damaged entry yields no message, so the review removes it.
      conversation.resume(unsent.message, { error: unsent.error }).catch(() => this.#review(conversation));
    } else {
      const error = unsent.error ?? new ChatError("disconnected", "the upload was interrupted");
      const name = String(unsent.name);
      this.#uploads.add({ key, conversation, name, file: null, progress: 0, error, attempt: new AbortController() });
      this.#notify();
    }
  }

  /**
   * @param {string} key @param {Conversation} conversation
   * @param {Pick<Unsent, "message" | "isReaction" | "name">} content
   */
  #store(key, { id, isGroup }, content) {
    this.#write(UNSENT_PREFIX + key, { owner: this.#owner, conversation: id, isGroup, ...content });
  }

  /** An entry that a logout in another tab has removed must not return. @param {string} key @param {string} error */
  #storeError(key, error) {
    const unsent = this.#read().get(UNSENT_PREFIX + key);
    this.#write(UNSENT_PREFIX + key, unsent && { ...unsent, error });
  }

  /** The stored messages and uploads with their keys, oldest first. @returns {[string, Unsent][]} */
  #readUnsent() {
    return [...this.#read()].flatMap(([key, entry]) =>
      ("owner" in entry ? [[key.slice(UNSENT_PREFIX.length), entry]] : []));
  }

  /** Reads the storage each time, because other tabs write to it too. @returns {Map<string, Draft | Unsent>} */
  #read() {
    try {
      const text = this.#storage.getItem(storageKey(this.#chat.user));
      if (text === this.#cache.text) return this.#cache.entries;
      const pairs = [...new Map(JSON.parse(text ?? "[]"))];
      const intact = pairs.filter(([key, entry]) => typeof key === "string" && entry instanceof Object);
      this.#cache = { text, entries: new Map(intact) };
      return this.#cache.entries;
    } catch {
      return new Map();
    }
  }

  /** @param {string} key @param {Draft | Unsent | undefined} entry */
  #write(key, entry) {
    // The user may have logged out, and the storage must then stay empty.
    if (this.#chat.state === "closed") return;
    const entries = new Map(this.#read());
    if (entry) entries.set(key, entry);
    else entries.delete(key);
    try {
      if (entries.size > 0) this.#storage.setItem(storageKey(this.#chat.user), JSON.stringify([...entries]));
      else Outbox.clear(this.#storage, this.#chat.user);
    } catch {
      // The storage is full. A draft is still in its input, and this page still sends its messages.
    }
    this.#notify();
  }

  #notify() {
    for (const listener of this.#listeners) listener();
  }
}
