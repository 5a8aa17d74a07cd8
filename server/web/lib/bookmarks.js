// The user's bookmarks of groups (XEP-0402), and the notification settings in them (XEP-0492).
//
// Bookmarks can hold passwords, so a chat token may not read them. It has a request for only the settings instead.

import { parse } from "./parser.js";
import { ChatError, hasCode, keep, retry, takeTurns, tolerate } from "./util.js";
import { NS, attr, child, children, copy, privateItem, text, xml } from "./xml.js";

/** @import { Notify } from "../althing.js" */
/** @import { Element } from "./parser.js" */

const VERSIONS = ["urn:xmpp:notification-settings:1", "urn:xmpp:notification-settings:0"];
const VALUES = /** @type {const} */ (["always", "on-mention", "never"]);
/** The category, type and older client type of the settings that apply to this client, most specific first (§3). */
const SCOPES = ["client/web/", "//web", "client//", "//"];
const CLOSED = ["forbidden", "service-unavailable"];

/** @param {Element | undefined} bookmark */
const findNotify = (bookmark) =>
  VERSIONS.map((version) => child(child(bookmark, "extensions"), "notify", version)).find(Boolean);

/** The settings that apply to this client, most specific first. @param {Element | undefined} notify */
function findSettings(notify) {
  const settings = VALUES.flatMap((value) => children(notify, value));
  const scopeOf = (/** @type {Element} */ it) =>
    ["identity-category", "identity-type", "client-type"].map((name) => attr(it, name)).join("/");
  return SCOPES.flatMap((scope) => settings.filter((setting) => scopeOf(setting) === scope));
}

/** Changes the general setting, and keeps other clients' data. @param {Element} bookmark @param {Notify} value */
function withSetting(bookmark, value) {
  /** @param {Element | undefined} parent @param {(Element | undefined)[]} omitted */
  const others = (parent, ...omitted) =>
    children(parent, "*", "*").filter((it) => !omitted.includes(it)).map((it) => copy(it));
  const [extensions, notify] = [child(bookmark, "extensions"), findNotify(bookmark)];
  const replaced = findSettings(notify);
  return copy(bookmark, xml`${others(bookmark, extensions)}<extensions>${others(extensions, notify)}
    <notify xmlns="${notify?.namespaceURI ?? VERSIONS[0]}">
      <${value}>${others(replaced[0])}</${value}>${others(notify, ...replaced)}</notify></extensions>`);
}

/** @param {string} id @param {Element} bookmark */
function readBookmark(id, bookmark) {
  const notify = VALUES.find((value) => value === findSettings(findNotify(bookmark))[0]?.localName);
  const isJoined = ["true", "1"].includes(attr(bookmark, "autojoin"));
  return { id, notify, isJoined, name: attr(bookmark, "name"), nickname: text(child(bookmark, "nick")) };
}

export class Bookmarks {
  /** @type {Map<string, ReturnType<typeof readBookmark>>} */
  all = new Map();
  /** The settings by group, if the bookmarks are closed to this login. @type {Map<string, Notify> | undefined} */
  #settings;
  #inTurn = takeTurns();
  #stream;
  #onChange;

  /** @param {import("./stream.js").Stream} stream @param {(id: string) => void} onChange */
  constructor(stream, onChange) {
    this.#stream = stream;
    this.#onChange = onChange;
  }

  /** @param {string} id */
  settingOf(id) {
    return this.#settings ? this.#settings.get(id) : this.all.get(id)?.notify;
  }

  /** @param {string} id @param {Element} [bookmark] */
  #set(id, bookmark) {
    const before = this.all.get(id);
    if (bookmark) this.all.set(id, keep(before, readBookmark(id, bookmark)));
    else this.all.delete(id);
    if (this.all.get(id) !== before) this.#onChange(id);
  }

  /** @param {string} [id] only this group's */
  async #read(id) {
    const query = xml`<pubsub xmlns="${NS.pubsub}">
      <items node="${NS.bookmarks}">${id && xml`<item id="${id}"/>`}</items></pubsub>`;
    return child(await this.#stream.request("get", query).catch(tolerate("item-not-found")), "items");
  }

  /** Loads the bookmarks for a new session, or else the settings. */
  async load() {
    try {
      this.#replace(await retry(() => this.#read()));
      this.#settings = undefined;
    } catch (error) {
      if (!hasCode(error, ...CLOSED)) throw error;
      this.#settings ??= new Map();
      this.#replace(undefined);
      const read = () => this.#stream.request("get", xml`<notify xmlns="${NS.notify}"/>`);
      this.receiveSettings(await retry(read).catch(tolerate(...CLOSED)));
    }
  }

  /** @param {Element | undefined} items */
  #replace(items) {
    const ids = new Set(children(items, "item").map((item) => attr(item, "id")));
    for (const id of this.all.keys()) if (!ids.has(id)) this.#set(id);
    this.receive(items);
  }

  /** Applies a list or change from the user's own account. @param {Element | undefined} items */
  receive(items) {
    for (const item of children(items, "*")) this.#set(attr(item, "id"), child(item, "conference", NS.bookmarks));
  }

  /** Takes the list of all settings from the user's own account. @param {Element | undefined} list */
  receiveSettings(list) {
    const before = this.#settings;
    if (!before) return;
    const after = new Map(children(list, "room").flatMap((room) =>
      VALUES.filter((value) => value === attr(room, "value")).map((value) => [attr(room, "jid"), value])));
    this.#settings = after;
    for (const id of new Set([...before.keys(), ...after.keys()])) {
      if (before.get(id) !== after.get(id)) this.#onChange(id);
    }
  }

  /** @param {string} id @param {Notify} value */
  async #saveSetting(id, value) {
    await this.#stream.request("set", xml`<notify xmlns="${NS.notify}"><room jid="${id}" value="${value}"/></notify>`);
    this.#settings?.set(id, value);
    this.#onChange(id);
  }

  /** Stores a new setting or, without one, that the user has joined. @param {string} id @param {Notify} [value] */
  save = (id, value) => this.#inTurn(async () => {
    if (value !== undefined && !VALUES.includes(value)) {
      throw new ChatError("bad-request", `notify must be one of ${VALUES.join(", ")}`);
    }
    if (value && this.#settings) return this.#saveSetting(id, value);

    const stored = child(child(await this.#read(id), "item"), "conference", NS.bookmarks);
    if (stored && !value && readBookmark(id, stored).isJoined) return;
    const bookmark = stored ?? parse(`<conference xmlns="${NS.bookmarks}" autojoin="true"/>`);
    if (!value) bookmark.attributes.set("autojoin", "true");
    const changed = value ? withSetting(bookmark, value) : copy(bookmark);
    await this.#stream.request("set", privateItem(NS.bookmarks, id, changed));
    this.#set(id, parse(changed.text));
  });

  /** @param {string} id */
  async remove(id) {
    const removal = xml`<pubsub xmlns="${NS.pubsub}">
      <retract node="${NS.bookmarks}" notify="true"><item id="${id}"/></retract></pubsub>`;
    await this.#stream.request("set", removal).catch(tolerate("item-not-found"));
    this.#set(id);
  }
}
