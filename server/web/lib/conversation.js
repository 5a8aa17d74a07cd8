// A chat or group: the operations that applications call, and the entries that arrive for it.

import { BOUNCE, readEntry } from "./entry.js";
import { Excerpt } from "./excerpt.js";
import { Feed } from "./feed.js";
import { EXCLUDED, Group } from "./group.js";
import { writeMention } from "./mentions.js";
import { Outbox } from "./outbox.js";
import { parse } from "./parser.js";
import { Timeline } from "./timeline.js";
import { upload } from "./upload.js";
import {
  ChatError, Deferred, bareOf, coalesce, evict, keep, later, limitConcurrency, parseAddress, parsePerson, randomId,
  takeTurns, toChatError, tolerate, unlessAborted, within,
} from "./util.js";
import { NS, Xml, privateItem, stanza, xml } from "./xml.js";

/** @import { Conversation as Api, Message, MessageRef, Notify, QueuedMessage } from "../althing.js" */
/** @import { Entry } from "./entry.js" */
/** @import { Element } from "./parser.js" */

const TYPING_PAUSE_MS = 5_000;
const TYPING_REPEAT_MS = 20_000;
/** A typist's connection can break before it reports the end. */
const TYPING_EXPIRY_MS = 30_000;
/** A lost connection restarts the running uploads, so few of them share the line. */
const CONCURRENT_UPLOADS = 2;
const QUOTATION_LENGTH = 200;
/** A page of history waits this long for the older messages that it quotes. */
const ORIGINALS_WAIT_MS = 2_000;
const KEPT_RECALLED = 10;

/** @param {unknown} data */
const json = (data) => data !== undefined && xml`<json xmlns="${NS.json}">${JSON.stringify(data)}</json>`;

/**
 * A reply (XEP-0461) has a quotation for clients that lack the original.
 * @param {string} body @param {{id: string, name: string}[]} mentioned @param {string} [repliesTo]
 */
function writeBody(body, mentioned, repliesTo, quotation = "", author = "") {
  const quoted = repliesTo ? `${[...quotation].slice(0, QUOTATION_LENGTH).join("").replace(/^/gm, "> ")}\n` : "";
  const reply = repliesTo && xml`<reply xmlns="${NS.reply}" id="${repliesTo}"${author && xml` to="${author}"`}/>
    <fallback xmlns="${NS.fallback}" for="${NS.reply}"><body start="0" end="${[...quoted].length}"/></fallback>`;
  return (quoted || body) && xml`<body>${quoted}${body}</body>${reply}
    ${mentioned.map((person) => writeMention(quoted, body, person))}`;
}

/** @implements {Api} */
export class Conversation {
  #list;
  #context;
  #feed;
  #group;
  /** In a private chat with an occupant, the group through which it runs. @type {Conversation | undefined} */
  #host;
  #hasSoughtPrivateChats = false;
  #readInTurn = takeTurns();
  #outbox;
  /** The latest one. @type {Excerpt | undefined} */
  #excerpt;
  /** The excerpts of the messages that were recalled last, by id. @type {Map<string, Excerpt>} */
  #recalled = new Map();
  /** Increases whenever a message that is not loaded may have been edited or retracted. */
  revision = 0;
  #hasAskedList = false;
  /** The messages that are being sent or have failed, by key. @type {Map<string, Message>} */
  #unsent = new Map();
  /** @type {Set<Entry>} */
  #unsentReactions = new Set();
  /** @type {Message[]} */
  #messages = [];
  #areMessagesStale = false;
  /** @type {Map<string, {id: string, timer: number}>} */
  #typists = new Map();
  /** @type {string[]} */
  #typing = [];
  /** Resolves once all files so far are queued for sending, or have failed. @type {Promise<unknown>} */
  #files = Promise.resolve();
  #uploadInTurn = limitConcurrency(CONCURRENT_UPLOADS, "oldest");
  #ownTyping = { reportedAt: 0, timer: 0 };

  /** @param {string} id @param {boolean} isGroup @param {import("./list.js").List} list */
  constructor(id, isGroup, list) {
    const { context } = list;
    this.id = id;
    this.isGroup = isGroup;
    this.#list = list;
    this.#context = context;
    this.#feed = isGroup ? new Feed(context, id, (entry) => this.add(entry)) : list.feed;
    const nameOf = (id = "") => context.people.peek(id).name;
    const nickname = () => this.#group?.nickname ?? "";
    const reader = { user: context.stream.user, nickname, nameOf, unsentReactions: this.#unsentReactions };
    this.timeline = new Timeline(reader, (message) => this.#update(message));
    this.#group = isGroup ? new Group(id, list, this.#feed, this.timeline, () => this.#announce()) : undefined;
    this.#host = list.isOccupant(id) ? list.get(bareOf(id)) : undefined;
    if (isGroup) context.people.update(id, { isReadable: false });
    this.#outbox = new Outbox(context, this.#feed, this.#room, (entry) => this.add(entry), this.query.bind(this));
  }

  /** The group in which the session has to be present to send. @returns {Group | undefined} */
  get #room() {
    return this.#host ? this.#host.#group : this.#group;
  }

  /** @returns {string} */
  get title() {
    const { name } = this.#context.people.peek(this.id);
    // An occupant can choose the name of one of the user's contacts.
    return this.#host ? `${name} (${this.#host.title})` : name;
  }

  get topic() {
    return this.#group?.topic ?? "";
  }

  get role() {
    return this.#group?.role ?? null;
  }

  get restriction() {
    return this.#group?.restriction ?? null;
  }

  /** @returns {Notify} */
  get notify() {
    if (!this.#group) return "always";
    return this.#list.bookmarks.settingOf(this.id) ?? (this.#group.isMembersOnly ? "always" : "on-mention");
  }

  get unread() {
    return this.timeline.unread;
  }

  get messages() {
    if (!this.#areMessagesStale) return this.#messages;
    this.#areMessagesStale = false;
    return (this.#messages = keep(this.#messages, [...this.timeline.messages, ...this.#unsent.values()]));
  }

  get lastMessage() {
    return this.messages.findLast((it) => !it.isRetracted && it.status !== "failed") ?? this.messages.at(-1) ?? null;
  }

  get typing() {
    const names = Array.from(this.#typists.values(), ({ id }) => this.#context.people.peek(id).name);
    return (this.#typing = keep(this.#typing, names));
  }

  get hasLeft() {
    return this.#group?.hasLeft ?? false;
  }

  /** @type {Api["history"]} */
  async history({ before, limit = 50 } = {}) {
    const { timeline } = this;
    const findEnd = () =>
      before ? timeline.items.findIndex(({ entry }) => [entry.id, entry.key].includes(before)) : timeline.items.length;
    if (before && this.#unsent.has(before)) return this.history({ limit });
    while (!timeline.start.isComplete && (timeline.preview || findEnd() < limit)) await this.#loadOlder();
    await Promise.allSettled([within(ORIGINALS_WAIT_MS, this.#findOriginals()), this.#context.people.load([this.id])]);
    const end = findEnd();
    if (end < 0) throw new ChatError("item-not-found", "the conversation has no such message");
    const items = timeline.items.slice(Math.max(end - limit, 0), end).map((item) => timeline.view(item));
    this.#askListOnce();
    return { items, next: end > limit || !timeline.start.isComplete ? (items[0]?.id ?? null) : null };
  }

  /** An excerpt of one message. @param {string} id */
  async #fetchExcerpt(id) {
    const [{ entries }] = await Promise.all([this.query({ ids: id }, "", 1), this.history({ limit: 1 })]);
    if (!entries.length) throw new ChatError("item-not-found", "the conversation has no such message");
    const excerpt = new Excerpt(this, entries, (message) => this.#update(message));
    excerpt.isJoined = Boolean(this.timeline.find(id));
    return excerpt;
  }

  /** @type {Api["around"]} */
  async around(id) {
    const excerpt = (this.#excerpt = await this.#fetchExcerpt(id));
    await Promise.all([excerpt.loadPage("older"), excerpt.loadPage("newer")]);
    await excerpt.findEdits();
    return excerpt;
  }

  /** @type {Api["recall"]} */
  async recall(id) {
    if (!this.timeline.find(id)) {
      const known = this.#excerpts.find(({ timeline }) => timeline.find(id));
      const excerpt = known ?? (await this.#fetchExcerpt(id));
      if (!known) await excerpt.findEdits();
      this.#recalled.delete(id);
      evict(this.#recalled.set(id, excerpt), KEPT_RECALLED);
    }
    return this.#timelineOf(id).view(this.#find(id));
  }

  /** The excerpts that are kept up to date. @returns {Excerpt[]} */
  get #excerpts() {
    return [...new Set([this.#excerpt ?? [], ...this.#recalled.values()].flat())];
  }

  get #timelines() {
    return [this.timeline, ...this.#excerpts.map(({ timeline }) => timeline)];
  }

  /** The original of a reply, if any timeline has it. @param {Entry} reply */
  #findParent(reply) {
    return this.#timelines.map((it) => it.resolve(reply, reply.content?.repliesTo ?? "")?.item).find(Boolean);
  }

  /** @type {Api["recheck"]} */
  recheck(result) {
    return this.#list.search.recheck(this, result);
  }

  #loadOlder = coalesce(async () => {
    const { start, oldestId } = this.timeline;
    if (start.isComplete) return;
    // A large group archives no markers, so its read messages would count as unread until the list has loaded.
    const needsPosition = this.#host || (this.isGroup && !oldestId && !this.timeline.summary);
    if (needsPosition) this.timeline.readUpTo(await this.#list.fetchPosition(this.id));
    const query = this.query({}, xml`<before>${oldestId}</before>`);
    // If the oldest loaded entry has expired, so have all before it.
    const page = await (oldestId ? query.catch(tolerate("item-not-found")) : query);
    const entries = page?.entries.filter((entry) => this.includes(entry)) ?? [];
    const newest = entries.at(-1);
    if (newest && !oldestId) await this.#feed.reach(newest);
    if (this.timeline.start !== start) return;
    this.timeline.prepend(entries, { id: page?.first ?? "", isComplete: page?.isComplete ?? true });
    this.changed();
  });

  /** Looks up the originals of replies that are not loaded. A failure is retried with the next message or page. */
  #findOriginals = coalesce(async () => {
    const { timeline } = this;
    await Promise.allSettled(timeline.items.filter((item) => timeline.lacksOriginal(item)).map(async ({ entry }) => {
      const known = this.#findParent(entry)?.entry.id;
      const original = await this.#list.search.findOriginal(this, entry, known).catch(tolerate("item-not-found"));
      // The archive confirms that it still exists, but only an excerpt has its distant edits.
      const parent = original && this.#findParent(entry);
      timeline.setOriginal(entry, parent ? this.#timelineOf(parent.entry.key).view(parent) : (original ?? null));
    }));
  });

  /** The timeline that has this message. @param {string} id */
  #timelineOf(id) {
    return this.#timelines.find((timeline) => timeline.find(id)) ?? this.timeline;
  }

  /** @param {MessageRef} message */
  #find(message) {
    const id = typeof message === "string" ? message : message.id;
    const item = this.#timelineOf(id).find(id)?.item;
    if (!item) throw new ChatError("item-not-found", "the message is not loaded, or not sent yet");
    return item;
  }

  /** @param {MessageRef} message */
  #findOwn(message) {
    const item = this.#find(message);
    if (!this.timeline.isOwn(item.entry)) throw new ChatError("forbidden", "only its author can change a message");
    return item;
  }

  /** The id by which others know a message. @param {Entry} entry @param {string} preferred differs between XEPs */
  #referTo(entry, preferred) {
    if (this.isGroup) return entry.id;
    return this.#timelineOf(entry.key).unambiguousId(entry, preferred, entry.clientId, entry.originId);
  }

  /** @param {Entry} entry */
  #writeStanzaId({ id }) {
    return xml`<stanza-id xmlns="${NS.ids}" by="${this.isGroup ? this.id : this.#context.stream.user}" id="${id}"/>`;
  }

  /** @param {Xml} content @param {string} [id] */
  #write(content, id) {
    // XEP-0045 §7.5: the mark tells the user's other clients that this is a private message.
    const mark = this.#host && xml`<x xmlns="${NS.mucUser}"/>`;
    return stanza("message", { to: this.id, type: this.isGroup ? "groupchat" : "chat", id }, [content, mark]);
  }

  /** @param {Xml} content */
  #compose(content) {
    const key = randomId();
    const { user } = this.#context.stream;
    const element = this.#write(xml`${content}<origin-id xmlns="${NS.ids}" id="${key}"/>
      <store xmlns="${NS.hints}"/>`, key);
    return { element, entry: { ...readEntry(parse(element.text), user, this.#context.now()), key, address: user } };
  }

  /** @param {Xml} content */
  #sendFollowUp(content) {
    const { element, entry } = this.#compose(content);
    return this.#outbox.send(element, entry);
  }

  /** @param {Xml} content @param {(message: QueuedMessage) => void} [onQueue] */
  async #sendMessage(content, onQueue) {
    const { element, entry } = this.#compose(xml`${content}<markable xmlns="${NS.markers}"/>
      <active xmlns="${NS.states}"/>`);
    if (!entry.content) throw new ChatError("bad-request", "the message is empty");
    onQueue?.({ key: entry.key, time: entry.time, stanza: element.text });
    this.#ownTyping.reportedAt = 0;
    await this.#enqueue(element, entry);
    return this.timeline.view(this.#find(entry.key));
  }

  /** @param {Entry} entry @param {string | null} error */
  #showUnsent(entry, error) {
    const item = { ...this.timeline.draft(entry), parent: this.#findParent(entry) };
    this.#unsent.set(entry.key, { ...this.timeline.view(item), status: error ? "failed" : "sending", error });
    if (this.timeline.lacksOriginal(item)) this.#context.run(this.#findOriginalOfUnsent(entry));
    this.changed();
  }

  /** A resumed reply needs its original too, or sending it again would make it a plain message. @param {Entry} reply */
  async #findOriginalOfUnsent(reply) {
    const original = await this.#list.search.findOriginal(this, reply).catch(tolerate(...EXCLUDED));
    const unsent = this.#unsent.get(reply.key);
    if (!original || !unsent) return;
    const { id, name, body } = original;
    this.#unsent.set(reply.key, { ...unsent, originalId: id, replyTo: { id: null, name, body } });
    this.changed();
  }

  /** @param {Xml} element @param {Entry} entry */
  async #enqueue(element, entry, isResumed = false) {
    this.#showUnsent(entry, null);
    try {
      await this.#outbox.send(element, entry, isResumed);
    } catch (error) {
      const unsent = this.#unsent.get(entry.key);
      if (unsent) this.#unsent.set(entry.key, { ...unsent, status: "failed", error: toChatError(error).message });
      this.changed();
      throw error;
    }
  }

  /** @type {Api["resume"]} */
  async resume({ key, time, stanza: text }, { error } = {}) {
    const { user } = this.#context.stream;
    const message = parse(text);
    const entry = { ...readEntry(message, user, time), key, address: user };
    const isIntact = entry.clientId === key && (entry.content || entry.reactsTo) && Number.isFinite(time);
    if (message.getAttribute("to") !== this.id || !isIntact) {
      throw new ChatError("bad-request", "this is not a queued message of this conversation");
    }
    const isQueued = this.#unsent.has(key) || [...this.#unsentReactions].some((reaction) => reaction.key === key);
    if (isQueued || this.timeline.find(key)) return this.changed();
    if (entry.reactsTo) return this.#sendReaction(new Xml(text), entry, true);
    if (error) return this.#showUnsent(entry, error);
    await this.#enqueue(new Xml(text), entry, true);
    // The archive had it already, so it is part of the history.
    if (this.#unsent.delete(key)) this.changed();
  }

  /** An anonymous group gets the occupant's address, if the user has written there. @param {readonly string[]} ids */
  #toMentioned(ids) {
    return Array.from(new Set(ids), (id) => {
      const latest = this.#group?.visit?.isAnonymous
        ? this.timeline.items.findLast(({ entry }) => this.timeline.addressOf(entry) === id) : undefined;
      return { id: latest?.entry.sender ?? id, name: this.#context.people.peek(id).name };
    });
  }

  /** @type {Api["send"]} */
  async send(body, { replyTo, data, mentions = [], onQueue } = {}) {
    const mentioned = this.#toMentioned(mentions.map(parsePerson));
    const parent = replyTo ? this.#find(replyTo) : undefined;
    const repliesTo = parent && this.#referTo(parent.entry, parent.entry.originId);
    const text = writeBody(body, mentioned, repliesTo, parent?.content?.body, parent?.entry.sender);
    return this.#sendMessage(xml`${text}${json(data)}`, onQueue);
  }

  /** @type {Api["sendFile"]} */
  async sendFile(file, { signal, onProgress, onQueue } = {}) {
    if (!file.size) throw new ChatError("bad-request", "the file is empty");
    const [earlier, queued] = [this.#files, new Deferred()];
    this.#files = earlier.then(() => queued.promise);
    try {
      const uploading = this.#uploadInTurn(() => upload(this.#context, file, { signal, onProgress }));
      // A small file can overtake a large one, but its message must not.
      const [url] = await unlessAborted(signal, Promise.all([uploading, earlier]));
      signal?.throwIfAborted();
      return this.#sendMessage(xml`<body>${url}</body><x xmlns="${NS.oob}"><url>${url}</url></x>`, onQueue);
    } finally {
      queued.resolve();
    }
  }

  /** @type {Api["edit"]} */
  async edit(message, body) {
    const item = this.#findOwn(message);
    const { entry, content } = item;
    if (!body || !content || content.unsupported) throw new ChatError("bad-request", "an edit replaces text with text");
    // XEP-0308 §4: a correction replaces the whole content, and names the `id` attribute even in a group.
    const quotation = this.#timelineOf(entry.key).view(item).replyTo?.body;
    const mentioned = this.#toMentioned(content.mentions)
      .filter(({ name }) => body.includes(`@${name}`) || !content.body.includes(`@${name}`));
    const file = content.file && xml`<x xmlns="${NS.oob}"><url>${content.file.url}</url></x>`;
    const id = this.#timelineOf(entry.key).unambiguousId(entry, entry.clientId, entry.originId);
    await this.#sendFollowUp(xml`${writeBody(body, mentioned, content.repliesTo, quotation, content.repliedAuthor)}
      ${json(content.data)}${file}<replace xmlns="${NS.correction}" id="${id}"/>`);
  }

  /** @type {Api["retract"]} */
  async retract(message) {
    const key = typeof message === "string" ? message : message.key;
    if (this.#unsent.get(key)?.status === "failed") {
      this.#unsent.delete(key);
      return this.changed();
    }
    const { entry } = this.#findOwn(message);
    await this.#sendFollowUp(xml`<retract xmlns="${NS.retraction}" id="${this.#referTo(entry, entry.clientId)}"/>
      <fallback xmlns="${NS.fallback}" for="${NS.retraction}"/><body>A previous message was retracted.</body>`);
  }

  /** XEP-0377. @type {Api["report"]} */
  async report(message, reason) {
    const { entry } = this.#find(message);
    const isReportable = !this.timeline.isOwn(entry) && (!this.isGroup || entry.nickname);
    if (!isReportable) throw new ChatError("bad-request", "only another user's message can be reported");
    const details = xml`${entry.id && this.#writeStanzaId(entry)}${reason && xml`<text>${reason}</text>`}`;
    const report = xml`<report xmlns="${NS.reporting}" reason="urn:xmpp:reporting:abuse">${details}</report>`;
    await this.#context.contacts.block(this.timeline.personOf(entry), true, report);
  }

  /** @type {Api["react"]} */
  async react(message, emojis, { onQueue } = {}) {
    const target = this.#find(message).entry;
    const id = this.#referTo(target, target.originId);
    const { element, entry } = this.#compose(xml`<reactions xmlns="${NS.reactions}" id="${id}">
      ${emojis.map((emoji) => xml`<reaction>${emoji}</reaction>`)}</reactions>`);
    onQueue?.({ key: entry.key, time: entry.time, stanza: element.text });
    await this.#sendReaction(element, entry);
  }

  /** Shows it while it is queued, so that the next one builds on it. @param {Xml} element @param {Entry} entry */
  async #sendReaction(element, entry, isResumed = false) {
    const refresh = () => this.#timelines.forEach((timeline) => timeline.refreshTarget(entry));
    this.#unsentReactions.add(entry);
    try {
      // An application that reacts in a listener for `update` must not overtake this reaction.
      const sending = this.#outbox.send(element, entry, isResumed);
      refresh();
      await sending;
    } finally {
      this.#unsentReactions.delete(entry);
      refresh();
    }
  }

  markRead = coalesce(async () => {
    const { timeline } = this;
    if (!timeline.summary && !timeline.items.length) await this.history({ limit: 1 });
    await this.#readInTurn(() => this.#publishPosition(timeline.items.at(-1)));
  });

  /** @type {Api["markReadUpTo"]} */
  async markReadUpTo(message) {
    const { key } = this.#find(message).entry;
    await this.#readInTurn(() => this.#publishPosition(this.timeline.find(key)?.item));
  }

  /** Moves the read position forward to a message. @param {import("./timeline.js").Item | undefined} item */
  async #publishPosition(item) {
    const { stream } = this.#context;
    const { timeline } = this;
    if (!item || !timeline.hasUnreadUpTo(item)) return;
    const seen = item.entry;
    const reportable = timeline.reportable.filter(({ position }) => position <= item.position);
    const last = reportable.at(-1)?.entry;
    const archived = reportable.findLast(({ entry }) => entry.id)?.entry;
    const position = archived && xml`<displayed xmlns="${NS.displayed}">${this.#writeStanzaId(archived)}</displayed>`;
    if (position) await stream.request("set", privateItem(NS.displayed, this.id, position));
    timeline.seenKey = seen.key;
    if (!last) return this.changed();
    this.readUpTo(last.key);
    // XEP-0333 §8: markers reveal presence, so public rooms and remote strangers get none.
    if (this.#group ? this.#group.visit?.isAnonymous === false : this.#context.contacts.isFamiliar(this.id)) {
      const id = this.#referTo(last, last.clientId);
      stream.post(this.#write(xml`<displayed xmlns="${NS.markers}" id="${id}"/>`, randomId()));
    }
  }

  setTyping(isTyping = true) {
    const { stream } = this.#context;
    const own = this.#ownTyping;
    clearTimeout(own.timer);
    if (isTyping) own.timer = later(TYPING_PAUSE_MS, () => this.setTyping(false));
    const isNews = isTyping ? Date.now() - own.reportedAt > TYPING_REPEAT_MS : own.reportedAt > 0;
    if (!isNews || stream.state !== "online" || (this.#room && !this.#room.visit)) return;
    own.reportedAt = isTyping ? Date.now() : 0;
    stream.post(this.#write(xml`<${isTyping ? "composing" : "paused"} xmlns="${NS.states}"/>`));
  }

  #requireGroup() {
    if (!this.#group) throw new ChatError("feature-not-implemented", `${this.id} is not a group on this server`);
    return this.#group;
  }

  async enter() {
    await this.#group?.enter();
    if (!this.#group || this.#hasSoughtPrivateChats) return;
    this.#hasSoughtPrivateChats = true;
    this.#context.run(this.#list.findPrivateChats(this.id));
  }

  async members() {
    const { people } = this.#context;
    const members = await this.#requireGroup().readMembers();
    for (const { id, nickname } of members) people.meet(id, nickname);
    await people.load(members.map(({ id }) => id));
    return members.map(({ id, role }) => ({ id, name: people.peek(id).name, role }));
  }

  async commands() {
    return (await this.#group?.readCommands()) ?? [];
  }

  /** @param {Notify} value */
  async setNotify(value) {
    this.#requireGroup();
    await this.#list.bookmarks.save(this.id, value);
  }

  /** @param {string} title */
  async rename(title) {
    await this.#requireGroup().configure({ roomname: title });
  }

  /** @param {string} text */
  async setTopic(text) {
    this.#requireGroup();
    await this.#sendFollowUp(xml`<subject>${text}</subject>`);
  }

  /** @param {MessageRef} message */
  async moderate(message) {
    await this.#requireGroup().moderate(this.#find(message).entry.id);
  }

  /** @param {string} id */
  async mute(id) {
    await this.#requireGroup().setMuted(parseAddress(id), true);
  }

  /** @param {string} id */
  async unmute(id) {
    await this.#requireGroup().setMuted(parseAddress(id), false);
  }

  async mutedUsers() {
    const users = await this.#requireGroup().readMuted();
    for (const id of users) this.#context.people.meet(id, "");
    return users;
  }

  /** @param {string} id */
  async addMember(id) {
    const user = parseAddress(id);
    const group = this.#requireGroup();
    // Making an admin a member would be a demotion.
    if (!(await group.readMembers()).some((member) => member.id === user)) await group.affiliate(user, "member");
    // Unlike an invitation through the room, this one (XEP-0249) is archived in the chat, so it survives a reload.
    const invitation = xml`<body>Join the group "${this.title}": xmpp:${this.id}?join</body>
      <x xmlns="${NS.invitation}" jid="${this.id}"/>`;
    await this.#list.get(user).#sendMessage(invitation);
  }

  /** @param {string} id */
  async removeMember(id) {
    await this.#requireGroup().affiliate(parseAddress(id), "none");
  }

  /** @param {string} id */
  async makeOwner(id) {
    await this.#requireGroup().affiliate(parseAddress(id), "owner");
  }

  async destroy() {
    await this.#requireGroup().destroy();
  }

  async leave() {
    await this.#requireGroup().leave();
  }

  // The remaining methods are internal to the library.

  /** @param {string} [title] creates the group first */
  async join(title) {
    const group = this.#requireGroup();
    if (title !== undefined) await group.create(title);
    await group.join();
    this.changed();
  }

  /** Joins if the user is a member, and the server does not list the group yet. Returns whether it has joined. */
  async joinIfAdded() {
    const group = this.#requireGroup();
    if (group.visit || (this.timeline.summary && !this.hasLeft)) return false;
    await group.readMembers();
    if (!group.role) return false;
    await this.join();
    this.#list.refresh(this, 0);
    return true;
  }

  /** Whether an entry from `query` belongs in the timeline. @param {Entry} entry */
  includes(entry) {
    return entry.conversation === this.id && !entry.isAside && !entry.inviter;
  }

  /** Reads a page of this conversation's archive. @type {Feed["query"]} */
  query(filter, position, size) {
    return this.#feed.query(this.isGroup ? filter : { ...filter, with: this.id }, position, size);
  }

  /** Whether the last message is one that the server's list cannot know, such as an invitation through a room. */
  get endsUnarchived() {
    if (this.#host) return this.timeline.items.length > 0;
    return !this.isGroup && this.timeline.items.at(-1)?.entry.id === "";
  }

  #announce = coalesce(() => this.#context.emit("conversation", this));

  changed() {
    this.#areMessagesStale = true;
    this.#announce();
  }

  /** @param {Message} message a loaded one that has changed */
  #update(message) {
    const { id, name, body } = message;
    for (const [key, unsent] of this.#unsent) {
      if (unsent.replyTo?.id !== id) continue;
      this.#unsent.set(key, keep(unsent, { ...unsent, replyTo: keep(unsent.replyTo, { id, name, body }) }));
    }
    this.changed();
    this.#context.emit("update", message);
  }

  /** Shows a person's new name. @param {string} id */
  showName(id) {
    for (const timeline of this.#timelines) timeline.rename(id);
    const isInTitle = id === this.id || id === this.#host?.id;
    if (isInTitle || [...this.#typists.values()].some((typist) => typist.id === id)) this.#announce();
  }

  /** Only the server knows how many of the messages that are not loaded are unread. */
  #askList() {
    if (this.#host) return;
    this.#list.refresh(this, this.timeline.items.at(-1)?.entry.time ?? 0);
  }

  #askListOnce() {
    if (this.#hasAskedList || this.timeline.summary || !(this.isGroup || this.timeline.items.length)) return;
    this.#hasAskedList = true;
    this.#askList();
  }

  /** Handles a live stanza. @param {Entry} entry */
  receive(entry) {
    if ((entry.state || entry.content) && !entry.isDelayed && !this.timeline.isOwn(entry)) {
      this.#setTypist(entry, entry.state === "composing");
    }
    if (entry.topic !== undefined) this.#group?.update({ topic: entry.topic });
    // An offline message is older than all that the feed delivers.
    if (entry.isDelayed) this.#list.acceptInvitation(entry);
    if (entry.isDelayed && this.#host) this.#context.run(this.history({ limit: 1 }));
    const address = this.timeline.addressOf(entry);
    if (address && entry.nickname) this.#context.people.meet(address, entry.nickname, true);
    // An application can post for an absent member. Only the archive then has the author's address and name.
    const isUnknown = address ? entry.content && !this.#context.people.isKnown(address)
      : this.#group?.visit?.isAnonymous === false && entry.sender !== this.id;
    const isFollowUp = entry.retracts || entry.reactsTo || entry.marks || entry.callStep;
    // The outbox cannot find a command in the archive, so its reflection must not wait for the feed.
    if (entry.isPrivate && this.timeline.isOwn(entry)) this.add(entry);
    else if (entry.id && isUnknown) this.#feed.notice(entry.id);
    else if (entry.id || entry.content || isFollowUp) this.#feed.receive(entry);
  }

  /** @param {Entry} entry @param {boolean} isTyping */
  #setTypist(entry, isTyping) {
    const { author } = entry;
    clearTimeout(this.#typists.get(author)?.timer);
    if (isTyping) {
      const { id } = this.#context.people.get(this.timeline.personOf(entry));
      this.#typists.set(author, { id, timer: later(TYPING_EXPIRY_MS, () => this.#setTypist(entry, false)) });
    }
    if (isTyping || this.#typists.delete(author)) this.#announce();
  }

  /** Takes the next entry from the feed. @param {Entry} entry */
  add(entry) {
    const { timeline } = this;
    const outgoing = this.#outbox.confirm(entry.clientId);
    // A message that has failed with a timeout can still be committed.
    if (this.#unsent.delete(entry.clientId)) entry.key = entry.clientId;
    // Outside an anonymous group, only the server knows which markers are the user's.
    const isUnattributed = !timeline.addressOf(entry) && !this.#group?.visit;
    const isUnplaced = entry.marks
      && (isUnattributed || (timeline.isOwn(entry) && !timeline.resolve(entry, entry.marks)));
    if ((entry.retracts || isUnplaced) && this.unread) this.#askList();
    const message = timeline.append(entry);
    if (timeline.strays.has(entry)) this.#excerpts.forEach((excerpt) => excerpt.timeline.append(entry));
    if (timeline.strays.has(entry) && !entry.reactsTo) this.revision += 1;
    // After a reconnection, the message that ends the typing can come from the archive.
    if (message) this.#setTypist(entry, false);
    if (message || entry.reactsTo) this.#context.people.get(timeline.personOf(entry));
    if (entry.retracts || message?.replyTo?.id === null) this.#findOriginals();
    this.#list.acceptInvitation(entry);
    this.changed();
    // A group's feed can start at the list's last message, which skips retracted ones.
    const isOld = entry.tombstone && entry.time < this.#context.startTime;
    if (message && !isOld) this.#context.emit("message", message);
    if (outgoing?.error) this.bounce(entry.clientId, outgoing.error);
    this.#askListOnce();
  }

  /** @param {string} id @param {ChatError} error */
  bounce(id, error) {
    this.#outbox.bounce(id, error);
    if (!this.timeline.fail(id, error.message) || this.isGroup) return;
    // Without this record, the message would look sent after a reload. The record is expected to bounce too.
    this.#sendFollowUp(xml`<bounced xmlns="${BOUNCE}" id="${id}" condition="${error.code}"/>`).catch(() => {});
  }

  /** Takes a read position from any of the user's devices. @param {string} id */
  readUpTo(id) {
    this.timeline.readUpTo(id);
    if (!this.timeline.find(id) && this.unread) this.#askList();
    this.#announce();
  }

  /** Takes a row of the conversation list. @param {{unread: number, last?: Entry}} row */
  async summarize({ unread, last }) {
    if (last && last.time >= this.#context.startTime) await this.#group?.describe();
    if (last) await this.#feed.reach(last).catch((error) => this.#context.report(error));
    else this.checkPreview();
    this.timeline.summarize(last, unread);
    this.changed();
  }

  /** Catches up with a group whose last message has left the list, as after a retraction during a lost session. */
  checkPreview() {
    if (this.#group && this.timeline.preview) this.#context.run(this.#group.recover(true));
  }

  /** Handles room activity, which also reports a new or renewed membership. @param {string} id */
  noticeActivity(id) {
    if (!this.timeline.summary || this.hasLeft) this.#list.refresh(this, 0);
    this.#hasAskedList = true;
    this.#group?.update({ hasLeft: false });
    if (id) this.#group?.describe().then(() => this.#feed.notice(id));
  }

  /** Handles a message from the room itself. @param {Element} message */
  receiveNotice(message) {
    if (this.#group) this.#context.run(this.#group.receiveNotice(message));
  }

  /** @param {Element} presence */
  receivePresence(presence) {
    if (this.#group) this.#context.run(this.#group.receivePresence(presence));
  }

  /** Catches up in a new session. */
  recover() {
    this.revision += 1;
    // The list also has the name of a group, which may have changed meanwhile.
    const { preview, summary } = this.timeline;
    if (this.unread || (this.isGroup && (preview || (summary && !this.hasLeft)))) this.#askList();
    if (!this.#group) return;
    this.#group.visit = undefined;
    this.#context.run(this.#group.recover());
  }
}
