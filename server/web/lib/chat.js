// The chat that `connect` returns: starts each session, and dispatches its stanzas.

import { listCommands, runCommand } from "./ad-hoc.js";
import { Context } from "./context.js";
import { findGroups, findPeople } from "./directory.js";
import { List } from "./list.js";
import { Push } from "./push.js";
import { Stream } from "./stream.js";
import { ChatError, bareOf, hasCode, keep, parseAddress, parsePerson, randomId, retry, tolerate } from "./util.js";
import { NS, attr, child, stanza, xml } from "./xml.js";

/** @import { Chat as Api } from "../althing.js" */
/** @import { Element } from "./parser.js" */

const FEATURES = [
  `${NS.bookmarks}+notify`, NS.caps, NS.correction, `${NS.displayed}+notify`, NS.info, NS.invitation, NS.markers,
  NS.moderation, `${NS.nick}+notify`, `${NS.notify}+notify`, NS.oob, NS.reactions, NS.reference, NS.reply,
  NS.retraction, NS.states, NS.styling,
];
/** The hash of the identity and `FEATURES` (XEP-0115). A unit test checks it. */
const CAPS = xml`<c xmlns="${NS.caps}" hash="sha-1" node="urn:althing:web" ver="jMP+VIiGaShnjKvHmTTEYBQ2SBk="/>`;
const SHOW = { online: "", away: "away", busy: "dnd" };

/** @param {string} node */
const describe = (node) => xml`<query xmlns="${NS.info}"${node && xml` node="${node}"`}>
  <identity category="client" type="web" name="Althing"/>${FEATURES.map((it) => xml`<feature var="${it}"/>`)}</query>`;

/** The id of the account's last archived entry. @param {Stream} stream */
async function readArchiveEnd(stream) {
  try {
    return attr(child(await stream.request("get", xml`<metadata xmlns="${NS.mam}"/>`), "end"), "id");
  } catch (error) {
    if (!hasCode(error, "service-unavailable")) throw error;
    throw new ChatError("service-unavailable", "the server has no message archive: set archive.enabled = true");
  }
}

/** @type {typeof import("../althing.js").connect} */
export async function connect(options) {
  /** @type {Chat | undefined} */
  let chat;
  const stream = new Stream(options, {
    onSession: () => chat?.recover(),
    onStanza: (element) => chat?.receive(element),
    onState: () => context.emit("state", stream.state),
    onError: (error) => context.report(error),
  });
  /** @type {Context} */
  const context = new Context(stream);
  const push = new Push(context);
  try {
    await stream.start();
    // The session receives no messages before its presence, so everything after this id is new.
    const [lastId] =
      await Promise.all([readArchiveEnd(stream), context.setClock(), context.discover(), push.discover()]);
    chat = new Chat(context, push, lastId);
    await chat.startSession();
    return chat;
  } catch (error) {
    stream.close();
    throw error;
  }
}

/** @implements {Api} */
class Chat {
  #context;
  #stream;
  #contacts;
  /** @type {List} */
  #list;
  #push;
  /** @type {Api["features"] | undefined} */
  #features;
  #presence = stanza("presence", {}, CAPS);

  /** @param {Context} context @param {Push} push @param {string} lastId */
  constructor(context, push, lastId) {
    this.user = context.stream.user;
    this.#context = context;
    this.#stream = context.stream;
    this.#contacts = context.contacts;
    this.#push = push;
    this.#list = new List(context);
    this.#list.feed.startAfter(lastId);
  }

  get state() {
    return this.#stream.state;
  }

  get url() {
    return this.#stream.url;
  }

  get error() {
    return this.#stream.error;
  }

  get features() {
    const { roomService, uploadService } = this.#context;
    const features = { groups: Boolean(roomService), files: Boolean(uploadService), push: this.#push.isOffered };
    return (this.#features = keep(this.#features, features));
  }

  get contacts() {
    return this.#contacts.snapshots.all;
  }

  get requests() {
    return this.#contacts.snapshots.requests;
  }

  get blocked() {
    return this.#contacts.snapshots.blocked;
  }

  /** @type {Api["on"]} */
  on(name, listener) {
    return this.#context.on(name, listener);
  }

  /** @type {Api["conversations"]} */
  async conversations({ after, limit = 50 } = {}) {
    const { items, next } = await this.#list.completePage(after, limit);
    // Offline messages arrive before the application can listen, so only the list has the unarchived ones.
    const archived = items.filter((conversation) => !conversation.endsUnarchived);
    return { items: after ? archived : [...this.#list.unarchived, ...archived], next };
  }

  /** @param {string} id */
  conversation(id) {
    return this.#list.find(id) ?? this.#list.get(this.#parsePeer(id));
  }

  /** An address, or the `group/nickname` of an occupant. @param {string} id */
  #parsePeer(id) {
    const person = parsePerson(id);
    return this.#list.isOccupant(person) ? person : parseAddress(id);
  }

  /** @param {string} id */
  person(id) {
    return this.#context.people.get(this.#context.people.has(id) ? id : parsePerson(id));
  }

  /** @type {Api["search"]} */
  async search(text, { conversation, before, limit = 20 } = {}) {
    return this.#list.search.find(text, conversation ? this.conversation(conversation) : undefined, before, limit);
  }

  /** @type {Api["findPeople"]} */
  findPeople(text) {
    return findPeople(this.#context, text);
  }

  /** @type {Api["findGroups"]} */
  findGroups(text = "") {
    return findGroups(this.#list, text);
  }

  /** @type {Api["alerts"]} */
  alerts({ conversation, from, isOwn, isRetracted, mentionsMe, unsupported }) {
    if (isOwn || isRetracted || this.#contacts.blocked.has(from)) return false;
    const { notify } = this.conversation(conversation);
    // An encrypted message can hide a mention.
    return notify === "always" || (notify === "on-mention" && (mentionsMe || unsupported === "encrypted"));
  }

  /** @type {Api["createGroup"]} */
  async createGroup({ title, members = [] }) {
    if (!this.features.groups) throw new ChatError("service-unavailable", "this server has no groups");
    const invited = new Set(members.map(parseAddress).filter((id) => id !== this.user));
    const group = this.conversation(`${randomId()}@${this.#context.roomService}`);
    await group.join(title);
    await Promise.all(Array.from(invited, (id) => group.addMember(id)));
    return group;
  }

  /** @param {string} id */
  async joinGroup(id) {
    const group = this.conversation(id);
    await group.join();
    return group;
  }

  /** @type {Api["fileUrl"]} */
  fileUrl({ url }) {
    return this.#context.fileUrl(url);
  }

  /** @type {Api["deleteFile"]} */
  async deleteFile({ url }) {
    const request = xml`<delete xmlns="${NS.uploadDeletion}" url="${url}"/>`;
    await retry(() => this.#context.askUploadService("set", request)).catch(tolerate("item-not-found"));
  }

  /** @type {Api["addContact"]} */
  async addContact(id, name) {
    await this.#contacts.add(parseAddress(id), name);
  }

  /** @param {string} id */
  async removeContact(id) {
    await this.#contacts.remove(parseAddress(id));
  }

  /** @param {string} id */
  async block(id) {
    await this.#contacts.block(this.#parsePeer(id), true);
  }

  /** @param {string} id */
  async unblock(id) {
    // Another client can have blocked a single device.
    await this.#contacts.block(this.#contacts.blocked.has(id) ? id : this.#parsePeer(id), false);
  }

  /** @type {Api["setPresence"]} */
  setPresence(presence, status) {
    const show = SHOW[presence] && xml`<show>${SHOW[presence]}</show>`;
    const element = stanza("presence", {}, [show, status && xml`<status>${status}</status>`, CAPS]);
    this.#stream.post(element);
    this.#presence = element;
  }

  /** @type {Api["setProfile"]} */
  async setProfile(profile) {
    await this.#context.people.save(profile);
  }

  async canChangePassword() {
    try {
      return Boolean(child(await this.#stream.request("get", xml`<query xmlns="${NS.register}"/>`), "password"));
    } catch (error) {
      if (hasCode(error, "service-unavailable", "not-allowed", "forbidden")) return false;
      throw error;
    }
  }

  /** @type {Api["changePassword"]} */
  async changePassword(newPassword, currentPassword) {
    if (currentPassword !== undefined) await this.#stream.verifyPassword(currentPassword);
    await this.#stream.changePassword(newPassword);
  }

  serverCommands() {
    return listCommands(this.#stream);
  }

  /** @type {Api["runServerCommand"]} */
  runServerCommand(node, ...forms) {
    return runCommand(this.#stream, node, forms);
  }

  /** @type {Api["enablePush"]} */
  async enablePush(registration) {
    await this.#push.enable(registration);
  }

  async disablePush() {
    await this.#push.disable();
  }

  close() {
    this.#stream.close();
  }

  async logout() {
    await this.#stream.logOut(this.#push.disable());
  }

  // The remaining methods are internal to the library.

  async startSession() {
    const carbons = retry(() => this.#stream.request("set", xml`<enable xmlns="${NS.carbons}"/>`));
    const lists = [this.#contacts.load(), this.#list.bookmarks.load(), this.#context.people.load([this.user])];
    this.#stream.post(this.#presence);
    await Promise.all([carbons, ...lists, this.#list.startSession()]);
  }

  recover() {
    this.#context.run(this.startSession());
    this.#context.run(this.#push.startSession());
    // Room activity is not stored, so the list has to show which groups have news.
    this.#list.refresh(null, this.#context.startTime);
  }

  /** @param {Element} element */
  receive(element) {
    try {
      if (element.localName === "message") this.#list.receive(element);
      if (element.localName === "iq") this.#respond(element);
      if (element.localName === "presence") {
        const conversation = this.#list.find(bareOf(attr(element, "from")));
        (conversation?.isGroup ? conversation : this.#contacts).receivePresence(element);
      }
    } catch (error) {
      this.#context.report(error);
    }
  }

  /** @param {Element} iq */
  #respond(iq) {
    const [type, to, id] = ["type", "from", "id"].map((name) => attr(iq, name));
    if (type !== "get" && type !== "set") return;
    const info = child(iq, "query", NS.info);
    // RFC 6121 §2.1.6: only the account itself sends pushes.
    const isPush = type === "set" && (!to || to === this.user) && this.#contacts.receivePush(child(iq, "*", "*"));
    const error = xml`<error type="cancel"><service-unavailable xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`;
    this.#stream.post(
      isPush || info || child(iq, "ping", "urn:xmpp:ping")
        ? stanza("iq", { type: "result", to, id }, info && describe(attr(info, "node")))
        : stanza("iq", { type: "error", to, id }, error),
    );
  }
}
