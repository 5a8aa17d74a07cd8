// The roster with presence and subscription requests (RFC 6121), and the block list (XEP-0191).

import { bareOf, coalesce, domainOf, evict, keep, retry, sleep, tolerate } from "./util.js";
import { NS, attr, child, children, stanza, text, xml } from "./xml.js";

/** @import { Contact, Presence } from "../althing.js" */
/** @import { Element } from "./parser.js" */

/** A contact with several devices has the first of these that any device reports. @type {Presence[]} */
const PRECEDENCE = ["busy", "online", "away"];
const OFFLINE = /** @type {const} */ ({ presence: "offline", status: "" });
const MAX_DEVICES = 100;
const MAX_ADDRESSES = 50_000;
const ANNOUNCE_DELAY_MS = 50;

export class Contacts {
  /** @type {Set<string>} */
  requests = new Set();
  /** @type {Set<string>} */
  blocked = new Set();
  /** @type {Map<string, {name: string, groups: string[], isPending: boolean, isApproved: boolean}>} */
  #roster = new Map();
  /** By bare and full address. @type {Map<string, Map<string, {presence: Presence, status: string}>>} */
  #devices = new Map();
  /** @type {{all: Contact[], requests: string[], blocked: string[]}} */
  #snapshots = { all: [], requests: [], blocked: [] };
  #isStale = false;
  /** Resolves once the current session has the lists. @type {Promise<unknown>} */
  loaded = Promise.resolve();
  #context;

  /** @param {import("./context.js").Context} context */
  constructor(context) {
    this.#context = context;
    context.on("person", ({ id }) => this.#roster.has(id) && this.#changed());
  }

  get snapshots() {
    if (!this.#isStale) return this.#snapshots;
    this.#isStale = false;
    const old = this.#snapshots;
    const known = new Map(old.all.map((contact) => [contact.id, contact]));
    const all = Array.from(this.#roster, ([id, { isPending }]) => {
      const devices = [...(this.#devices.get(id)?.values() ?? [])];
      const [best] = PRECEDENCE.flatMap((presence) => devices.filter((device) => device.presence === presence));
      const { name } = this.#context.people.peek(id);
      return keep(known.get(id), { id, name, isPending, ...(best ?? OFFLINE) });
    });
    const [requests, blocked] = [keep(old.requests, [...this.requests]), keep(old.blocked, [...this.blocked])];
    return (this.#snapshots = { all: keep(old.all, all), requests, blocked });
  }

  /** The name that the user has given a contact, which can be empty. Undefined for anyone else. @param {string} id */
  nameOf(id) {
    return this.#roster.get(id)?.name;
  }

  /** Whether this is a user of the same domain, or a contact who may see the user's presence. @param {string} id */
  isFamiliar(id) {
    return domainOf(id) === domainOf(this.#context.stream.user) || Boolean(this.#roster.get(id)?.isApproved);
  }

  #announce = coalesce(async () => {
    // A login brings one stanza per contact.
    await sleep(ANNOUNCE_DELAY_MS);
    this.#context.emit("contacts", this.snapshots.all);
  });

  #changed() {
    this.#isStale = true;
    this.#announce();
  }

  /** Loads the lists for a new session. The server resends presence and requests after the initial presence. */
  load() {
    const { stream } = this.#context;
    this.#devices.clear();
    this.requests.clear();
    return (this.loaded = Promise.all([
      retry(() => stream.request("get", xml`<query xmlns="${NS.roster}"/>`)).then((roster) => {
        const old = [...this.#roster.keys()];
        this.#roster.clear();
        this.receivePush(roster);
        for (const id of old) this.#context.people.update(id);
      }),
      retry(() => stream.request("get", xml`<blocklist xmlns="${NS.blocking}"/>`)).then((list) => {
        this.blocked.clear();
        this.receivePush(list);
      }),
    ]));
  }

  /** Applies the account's list or change, and returns whether it is one. @param {Element | undefined} payload */
  receivePush(payload) {
    const isRoster = payload?.namespaceURI === NS.roster;
    if (!payload || !(isRoster || payload.namespaceURI === NS.blocking)) return false;
    const items = children(payload, "item");
    if (payload.localName === "unblock" && !items.length) this.blocked.clear();
    for (const item of items) {
      if (isRoster) this.#setItem(item);
      else this.#setBlocked(attr(item, "jid"), payload.localName !== "unblock");
    }
    const ids = isRoster ? items.map((item) => attr(item, "jid")) : [];
    for (const id of ids) this.#context.people.update(id);
    this.#context.people.load(ids.filter((id) => this.nameOf(id) === ""));
    this.#changed();
    return true;
  }

  /** @param {Element} item */
  #setItem(item) {
    const id = attr(item, "jid");
    const subscription = attr(item, "subscription");
    const isApproved = subscription === "from" || subscription === "both";
    const groups = children(item, "group").map(text);
    this.#roster.set(id, { name: attr(item, "name"), groups, isPending: Boolean(attr(item, "ask")), isApproved });
    if (isApproved) this.requests.delete(id);
    if (subscription === "remove") {
      this.#roster.delete(id);
      this.#devices.delete(id);
    }
  }

  /** @param {string} id @param {boolean} isBlocked */
  #setBlocked(id, isBlocked) {
    if (!isBlocked) return void this.blocked.delete(id);
    this.blocked.add(id);
    this.requests.delete(id);
    this.#devices.delete(id);
  }

  /** @param {Element} presence */
  receivePresence(presence) {
    const from = attr(presence, "from");
    const id = bareOf(from);
    const type = attr(presence, "type");
    this.#context.people.noticePresence(id, presence);
    if (type === "subscribe") this.requests.add(id);
    else if (type === "unsubscribe") this.requests.delete(id);
    else if (type === "unavailable" && from === id) this.#devices.delete(id);
    else if (type === "unavailable") this.#devices.get(id)?.delete(from);
    else if (!type) {
      // Presence can arrive before the roster item.
      const devices = this.#devices.get(id) ?? new Map();
      const show = text(child(presence, "show"));
      const availability = show === "dnd" ? "busy" : show === "away" || show === "xa" ? "away" : "online";
      evict(devices.set(from, { presence: availability, status: text(child(presence, "status")) }), MAX_DEVICES);
      evict(this.#devices.set(id, devices), MAX_ADDRESSES);
    }
    this.#changed();
  }

  /** @param {string} to @param {string[]} types */
  async #sendSubscriptions(to, ...types) {
    await retry(() => this.#context.stream.send(types.map((type) => stanza("presence", { to, type }))));
    this.requests.delete(to);
    this.#changed();
  }

  /** @param {string} id @param {string} [name] */
  async add(id, name) {
    const known = this.#roster.get(id);
    const label = name ?? known?.name;
    const groups = known?.groups.map((group) => xml`<group>${group}</group>`);
    const item = xml`<item jid="${id}"${label && xml` name="${label}"`}>${groups}</item>`;
    // Unlike presence, the request reports a full roster or missing rights.
    await this.#context.stream.request("set", xml`<query xmlns="${NS.roster}">${item}</query>`);
    // §3.4: without a pending request, `subscribed` approves the contact's future one.
    await this.#sendSubscriptions(id, "subscribed", "subscribe");
  }

  /** @param {string} id */
  async remove(id) {
    const removal = xml`<query xmlns="${NS.roster}"><item jid="${id}" subscription="remove"/></query>`;
    await this.#context.stream.request("set", removal).catch(tolerate("item-not-found"));
    if (this.requests.has(id)) await this.#sendSubscriptions(id, "unsubscribed");
  }

  /** @param {string} id @param {boolean} isBlocked @param {import("./xml.js").Xml} [report] */
  async block(id, isBlocked, report) {
    const name = isBlocked ? "block" : "unblock";
    await this.#context.stream.request("set", xml`<${name} xmlns="${NS.blocking}">
      <item jid="${id}">${report}</item></${name}>`);
    this.#setBlocked(id, isBlocked);
    this.#changed();
  }
}
