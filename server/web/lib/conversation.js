// A chat or group: the operations that applications call, and the entries that arrive for it.

import { readEntry } from "./entry.js";
import { Feed } from "./feed.js";
import { Group, codesOf } from "./group.js";
import { Outbox } from "./outbox.js";
import { Timeline } from "./timeline.js";
import { ChatError, coalesce, nameOf, parseAddress, randomId, toChatError, tolerate } from "./util.js";
import { NS, attr, child, parse, privateItem, stanza, xml } from "./xml.js";

/** @import { Conversation as Api, Message, MessageRef } from "../althing.js" */
/** @import { Entry } from "./entry.js" */
/** @import { Xml } from "./xml.js" */

const TYPING_PAUSE_MS = 5_000;
const TYPING_REPEAT_MS = 20_000;
/** A typist's connection can break before it reports the end. */
const TYPING_EXPIRY_MS = 30_000;
const QUOTATION_LENGTH = 200;

/** @param {unknown} data */
const json = (data) => data !== undefined && xml`<json xmlns="${NS.json}">${JSON.stringify(data)}</json>`;

/** XEP-0461, with a quotation for clients that lack the original. @param {string} body @param {string} [repliesTo] */
function writeBody(body, repliesTo, quotation = "", author = "") {
  if (!repliesTo) return body && xml`<body>${body}</body>`;
  const quoted = `${[...quotation].slice(0, QUOTATION_LENGTH).join("").replace(/^/gm, "> ")}\n`;
  return xml`<body>${quoted}${body}</body><reply xmlns="${NS.reply}" id="${repliesTo}"${author && xml` to="${author}"`}/>
    <fallback xmlns="${NS.fallback}" for="${NS.reply}"><body start="0" end="${[...quoted].length}"/></fallback>`;
}

/** @implements {Api} */
export class Conversation {
  #list;
  #context;
  #feed;
  #timeline;
  #group;
  #outbox;
  #name = "";
  #hasAskedList = false;
  /** The messages that are being sent or have failed, by key. @type {Map<string, Message>} */
  #unsent = new Map();
  /** @type {Message[] | undefined} */
  #messages;
  /** @type {Map<string, {name: string, timer: number}>} */
  #typists = new Map();
  #ownTyping = { reportedAt: 0, timer: 0 };

  /** @param {string} id @param {boolean} isGroup @param {import("./list.js").List} list */
  constructor(id, isGroup, list) {
    const { context } = list;
    this.id = id;
    this.isGroup = isGroup;
    this.#list = list;
    this.#context = context;
    this.#feed = isGroup ? new Feed(context, id, (entry) => this.add(entry)) : list.feed;
    this.#timeline = new Timeline(context.stream.user, (message) => {
      this.changed();
      context.emit("update", message);
    });
    this.#group = isGroup ? new Group(id, context, this.#feed, this.#timeline, list.entered) : undefined;
    this.#outbox = new Outbox(context.stream, this.#feed, this.#group, (entry) => this.add(entry));
  }

  get title() {
    return this.#list.contacts.nameOf(this.id) || this.#name || nameOf(this.id);
  }

  get unread() {
    return this.#timeline.unread;
  }

  get messages() {
    return (this.#messages ??= [...this.#timeline.items.map((item) => this.#timeline.view(item)), ...this.#unsent.values()]);
  }

  get lastMessage() {
    return this.messages.findLast((message) => !message.isRetracted && message.status !== "failed") ?? this.messages.at(-1) ?? null;
  }

  get typing() {
    return Array.from(this.#typists.values(), ({ name }) => name);
  }

  get hasLeft() {
    return this.#group?.hasLeft ?? false;
  }

  /** @type {Api["history"]} */
  async history({ before, limit = 50 } = {}) {
    const timeline = this.#timeline;
    const findEnd = () => (before ? timeline.items.findIndex(({ entry }) => entry.id === before || entry.key === before) : timeline.items.length);
    if (before && this.#unsent.has(before)) return this.history({ limit });
    while (!timeline.start.isComplete && (timeline.preview || findEnd() < limit)) await this.#loadOlder();
    const end = findEnd();
    if (end < 0) throw new ChatError("item-not-found", "the conversation has no such message");
    const items = timeline.items.slice(Math.max(end - limit, 0), end).map((item) => timeline.view(item));
    this.#askListOnce();
    return { items, next: end > limit || !timeline.start.isComplete ? (items[0]?.id ?? null) : null };
  }

  #loadOlder = coalesce(async () => {
    const { start, oldestId } = this.#timeline;
    if (start.isComplete) return;
    const query = this.#feed.query(this.isGroup ? {} : { with: this.id }, xml`<before>${oldestId}</before>`);
    // If the oldest loaded entry has expired, so have all before it.
    const page = await (oldestId ? query.catch(tolerate("item-not-found")) : query);
    const entries = page?.entries.filter((entry) => entry.conversation === this.id && !entry.isAside && !entry.inviter) ?? [];
    const newest = entries.at(-1);
    if (newest && !oldestId) await this.#feed.reach(newest);
    if (this.#timeline.start !== start) return;
    this.#timeline.prepend(entries, { id: page?.first ?? "", isComplete: page?.isComplete ?? true });
    this.changed();
  });

  /** @param {MessageRef} message */
  #find(message) {
    const item = this.#timeline.find(typeof message === "string" ? message : message.id)?.item;
    if (!item) throw new ChatError("item-not-found", "the message is not loaded, or not sent yet");
    return item;
  }

  /** @param {MessageRef} message */
  #findOwn(message) {
    const item = this.#find(message);
    if (!this.#timeline.isOwn(item.entry)) throw new ChatError("forbidden", "only its author can change a message");
    return item;
  }

  /** The id by which others know a message. The XEPs differ in which one they prefer. @param {Entry} entry @param {string} preferred */
  #referTo(entry, preferred) {
    return this.isGroup ? entry.id : this.#timeline.unambiguousId(entry, preferred, entry.clientId, entry.originId);
  }

  /** @param {Xml} content @param {string} [id] */
  #write(content, id) {
    return stanza("message", { to: this.id, type: this.isGroup ? "groupchat" : "chat", id }, content);
  }

  /** @param {Xml} content */
  #compose(content) {
    const key = randomId();
    const { user } = this.#context.stream;
    const element = this.#write(xml`${content}<origin-id xmlns="${NS.ids}" id="${key}"/><store xmlns="${NS.hints}"/>`, key);
    return { element, entry: { ...readEntry(parse(element.text), user, this.#context.now()), key, address: user } };
  }

  /** @param {Xml} content */
  #sendFollowUp(content) {
    const { element, entry } = this.#compose(content);
    return this.#outbox.send(element, entry);
  }

  /** @param {Xml} content */
  async #sendMessage(content) {
    const { element, entry } = this.#compose(xml`${content}<markable xmlns="${NS.markers}"/><active xmlns="${NS.states}"/>`);
    if (!entry.content) throw new ChatError("bad-request", "the message is empty");
    const draft = this.#timeline.view(this.#timeline.draft(entry));
    this.#ownTyping.reportedAt = 0;
    this.#unsent.set(entry.key, { ...draft, status: "sending" });
    this.changed();
    try {
      await this.#outbox.send(element, entry);
    } catch (error) {
      if (this.#unsent.has(entry.key)) this.#unsent.set(entry.key, { ...draft, status: "failed", error: toChatError(error).message });
      this.changed();
      throw error;
    }
    return this.#timeline.view(this.#find(entry.key));
  }

  /** @type {Api["send"]} */
  async send(body, { replyTo, data } = {}) {
    const parent = replyTo ? this.#find(replyTo) : undefined;
    const repliesTo = parent && this.#referTo(parent.entry, parent.entry.originId);
    return this.#sendMessage(xml`${writeBody(body, repliesTo, parent?.content?.body, parent?.entry.sender)}${json(data)}`);
  }

  /** @type {Api["sendFile"]} */
  async sendFile(file, { signal } = {}) {
    const url = await this.#context.upload(file, signal);
    return this.#sendMessage(xml`<body>${url}</body><x xmlns="${NS.oob}"><url>${url}</url></x>`);
  }

  /** @type {Api["edit"]} */
  async edit(message, body) {
    const { entry, content, parent } = this.#findOwn(message);
    if (!body || !content || content.unsupported) throw new ChatError("bad-request", "an edit replaces a text with another text");
    // XEP-0308 §4: a correction replaces the whole content, and names the `id` attribute even in a group.
    const quotation = parent ? parent.content?.body : content.quotation;
    const file = content.file && xml`<x xmlns="${NS.oob}"><url>${content.file.url}</url></x>`;
    const id = this.#timeline.unambiguousId(entry, entry.clientId, entry.originId);
    await this.#sendFollowUp(xml`${writeBody(body, content.repliesTo, quotation, parent?.entry.sender)}${json(content.data)}${file}
      <replace xmlns="${NS.correction}" id="${id}"/>`);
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

  /** @type {Api["react"]} */
  async react(message, emojis) {
    const { entry } = this.#find(message);
    const reactions = emojis.map((emoji) => xml`<reaction>${emoji}</reaction>`);
    await this.#sendFollowUp(xml`<reactions xmlns="${NS.reactions}" id="${this.#referTo(entry, entry.originId)}">${reactions}</reactions>`);
  }

  markRead = coalesce(async () => {
    const { stream } = this.#context;
    const timeline = this.#timeline;
    if (!timeline.summary && !timeline.items.length) await this.history({ limit: 1 });
    const last = timeline.items.at(-1)?.entry;
    if (!last || !this.unread) return;
    const archived = timeline.items.findLast(({ entry }) => entry.id)?.entry;
    if (archived) {
      const position = xml`<displayed xmlns="${NS.displayed}">
        <stanza-id xmlns="${NS.ids}" by="${this.isGroup ? this.id : stream.user}" id="${archived.id}"/></displayed>`;
      await stream.request("set", privateItem(NS.displayed, this.id, position));
    }
    this.readUpTo(last.key);
    // XEP-0333 §8: markers reveal presence, so public rooms and remote strangers get none.
    if (this.#group ? this.#group.visit?.isAnonymous === false : this.#list.contacts.isFamiliar(this.id)) {
      stream.post(this.#write(xml`<displayed xmlns="${NS.markers}" id="${this.#referTo(last, last.clientId)}"/>`, randomId()));
    }
  });

  setTyping(isTyping = true) {
    const { stream } = this.#context;
    const own = this.#ownTyping;
    clearTimeout(own.timer);
    if (isTyping) own.timer = setTimeout(() => this.setTyping(false), TYPING_PAUSE_MS);
    const isNews = isTyping ? Date.now() - own.reportedAt > TYPING_REPEAT_MS : own.reportedAt > 0;
    if (!isNews || stream.state !== "online" || (this.#group && !this.#group.visit)) return;
    own.reportedAt = isTyping ? Date.now() : 0;
    stream.post(this.#write(xml`<${isTyping ? "composing" : "paused"} xmlns="${NS.states}"/>`));
  }

  #requireGroup() {
    if (!this.#group) throw new ChatError("feature-not-implemented", `${this.id} is not a group on this server`);
    return this.#group;
  }

  async enter() {
    await this.#group?.enter();
  }

  async members() {
    return this.#requireGroup().members();
  }

  /** @param {string} id */
  async addMember(id) {
    const user = parseAddress(id);
    // Making an admin a member would be a demotion.
    if (!(await this.members()).some((member) => member.id === user)) await this.#requireGroup().affiliate(user, "member");
    // Unlike an invitation through the room, this one (XEP-0249) is archived in the chat, so it survives a reload.
    const invitation = xml`<body>Join the group "${this.title}": xmpp:${this.id}?join</body><x xmlns="${NS.invitation}" jid="${this.id}"/>`;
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
    this.changed();
  }

  async leave() {
    await this.#requireGroup().leave();
    this.changed();
  }

  // The remaining methods are internal to the library.

  /** @param {string} [title] creates the group first */
  async join(title) {
    const group = this.#requireGroup();
    if (title !== undefined) await group.create(title);
    await group.join();
    this.#name = await group.readName();
    this.changed();
  }

  /** Whether the last message is one that the server's list cannot know, such as an invitation through a room. */
  get endsUnarchived() {
    return !this.isGroup && this.#timeline.items.at(-1)?.entry.id === "";
  }

  #announce = coalesce(() => this.#context.emit("conversation", this));

  changed() {
    this.#messages = undefined;
    this.#announce();
  }

  /** Only the server knows the title, and how many of the messages that are not loaded are unread. */
  #askList() {
    this.#list.refresh(this, this.#timeline.items.at(-1)?.entry.time ?? 0);
  }

  #askListOnce() {
    if (this.#hasAskedList || this.#timeline.summary || !(this.isGroup || this.#timeline.items.length)) return;
    this.#hasAskedList = true;
    this.#askList();
  }

  /** Handles a live stanza. @param {Entry} entry */
  receive(entry) {
    if ((entry.state || entry.content) && !entry.isDelayed && !this.#timeline.isOwn(entry)) {
      this.#setTypist(entry, entry.state === "composing");
    }
    // An application can post for a member who is absent. Only the archive then has the author's address.
    const isUnknown = this.#group?.visit?.isAnonymous === false && entry.sender !== this.id && !this.#timeline.addressOf(entry);
    if (entry.id && isUnknown) this.#feed.notice(entry.id);
    else if (entry.id || entry.content || entry.retracts || entry.reactsTo || entry.marks) this.#feed.receive(entry);
  }

  /** @param {Entry} entry @param {boolean} isTyping */
  #setTypist(entry, isTyping) {
    const { author, name } = entry;
    clearTimeout(this.#typists.get(author)?.timer);
    if (isTyping) this.#typists.set(author, { name, timer: setTimeout(() => this.#setTypist(entry, false), TYPING_EXPIRY_MS) });
    if (isTyping || this.#typists.delete(author)) this.#announce();
  }

  /** Takes the next entry from the feed. @param {Entry} entry */
  add(entry) {
    const timeline = this.#timeline;
    const outgoing = this.#outbox.confirm(entry.clientId);
    // A message that has failed with a timeout can still be committed.
    if (this.#unsent.delete(entry.clientId)) entry.key = entry.clientId;
    // Outside an anonymous group, only the server knows which markers are the user's.
    const isUnattributed = !timeline.addressOf(entry) && !this.#group?.visit;
    const isUnplaced = entry.marks && (isUnattributed || (timeline.isOwn(entry) && !timeline.resolve(entry, entry.marks)));
    if ((entry.retracts || isUnplaced) && this.unread) this.#askList();
    const message = timeline.append(entry);
    // After a reconnection, the message that ends the typing can come from the archive.
    if (message) this.#setTypist(entry, false);
    this.changed();
    // A group's feed can start at the list's last message, which skips retracted ones.
    const isOld = entry.tombstone && entry.time < this.#context.startTime;
    if (message && !isOld) this.#context.emit("message", message);
    if (outgoing?.error) timeline.fail(entry.clientId, outgoing.error.message);
    this.#askListOnce();
  }

  /** @param {string} id @param {ChatError} error */
  bounce(id, error) {
    this.#outbox.bounce(id, error);
    this.#timeline.fail(id, error.message);
  }

  /** Takes a read position from any of the user's devices. @param {string} id */
  readUpTo(id) {
    this.#timeline.readUpTo(id);
    if (!this.#timeline.find(id) && this.unread) this.#askList();
    this.#announce();
  }

  /** Takes a row of the conversation list. @param {{name: string, unread: number, last?: Entry}} row */
  async summarize({ name, unread, last }) {
    if (last) await this.#feed.reach(last).catch((error) => this.#context.report(error));
    this.#name = name;
    this.#timeline.summarize(last, unread);
    this.changed();
  }

  /** Handles room activity, which also reports a new or renewed membership. @param {string} id */
  noticeActivity(id) {
    if (!this.#timeline.summary || this.hasLeft) this.#list.refresh(this, 0);
    this.#hasAskedList = true;
    if (this.#group) this.#group.hasLeft = false;
    if (id) this.#feed.notice(id);
  }

  /** Handles a message from the room itself. @param {Element} message */
  receiveNotice(message) {
    if (!this.#group) return;
    // XEP-0045: 104 reports a new configuration, and 101 the new affiliation of an absent user.
    const codes = codesOf(message);
    const affiliation = attr(child(child(message, "x", NS.mucUser), "item"), "affiliation");
    if (codes.includes("104")) this.#askList();
    if (codes.includes("101") && (affiliation === "none" || affiliation === "outcast")) {
      this.#group.hasLeft = true;
      this.#announce();
    }
  }

  /** @param {Element} presence */
  receivePresence(presence) {
    this.#watchGroup((group) => group.receivePresence(presence));
  }

  /** Catches up in a new session. */
  recover() {
    if (this.unread) this.#askList();
    if (this.#group) this.#group.visit = undefined;
    this.#watchGroup((group) => group.recover());
  }

  /** @param {(group: Group) => Promise<void>} work */
  #watchGroup(work) {
    const { hasLeft } = this;
    if (this.#group) this.#context.run(work(this.#group).finally(() => hasLeft !== this.hasLeft && this.#announce()));
  }
}
