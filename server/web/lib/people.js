// The names and pictures of users and groups, and the user's own profile (XEP-0054).

import { readPicture, writePicture } from "./picture.js";
import { evict, hasCode, keep, limitConcurrency, nameOf, resourceOf, takeTurns, tolerate, within } from "./util.js";
import { NS, child, children, copy, text, xml } from "./xml.js";

/** @import { Chat, Person } from "../althing.js" */
/**
 * @typedef {object} Profile
 * @property {Person} [person] The snapshot, once something has shown it.
 * @property {string} [name]
 * @property {string} [nickname] From a group.
 * @property {string | null} [picture]
 * @property {boolean} [isReadable] Overrides the rule for requesting the vCard.
 * @property {Promise<void>} [firstLoad]
 * @property {boolean} [isLoaded]
 * @property {number} [expiry] Infinity while a request is queued.
 * @property {string} [photoHash] The last one announced (XEP-0153).
 * @property {string} [publishedNick] The last one announced (XEP-0172).
 */

const CONCURRENT_LOADS = 4;
/** A longer list loads the remaining profiles only as the application asks for them. */
const MAX_LOADS_PER_LIST = 200;
/** Messages and lists wait this long for their names. */
const NAME_WAIT_MS = 1_500;
/** After this time, a slow remote server stops holding up other requests. */
const SLOW_LOAD_MS = 3_000;
/** Only contacts announce their changes, so a profile is reloaded when it is used after this time. */
const PROFILE_LIFETIME_MS = 300_000;
const RETRY_DELAY_MS = 30_000;
const MAX_PROFILES = 50_000;
const MAX_NAME_LENGTH = 256;
const NO_PROFILE = ["item-not-found", "service-unavailable"];

/** One line without direction overrides, or nothing if no character is visible. @param {string} name */
export function tidy(name) {
  const line = name.replace(/[\u202a-\u202e\u2066-\u2069]/g, "").replace(/[\s\p{Cc}]+/gu, " ").trim();
  return /[^\s\p{Default_Ignorable_Code_Point}]/u.test(line) ? [...line].slice(0, MAX_NAME_LENGTH).join("") : "";
}

export class People {
  /** @type {Map<string, Profile>} */
  #profiles = new Map();
  #enqueue = limitConcurrency(CONCURRENT_LOADS);
  #inTurn = takeTurns();
  #context;

  /** @param {import("./context.js").Context} context */
  constructor(context) {
    this.#context = context;
  }

  /** @param {string} id */
  #profile(id) {
    let profile = this.#profiles.get(id);
    if (!profile) evict(this.#profiles.set(id, (profile = {})), MAX_PROFILES);
    return profile;
  }

  /** @param {string} id @returns {Person} */
  #describe(id) {
    const { name = "", nickname = "", picture = null } = this.#profile(id);
    const chosen = tidy(name) || tidy(nickname || resourceOf(id));
    return { id, name: this.#context.contacts.nameOf(id) || chosen || nameOf(id), picture };
  }

  /** @param {string} id */
  has(id) {
    return this.#profiles.has(id);
  }

  /** What is known now, without a request. @param {string} id */
  peek(id) {
    return (this.#profile(id).person ??= this.#describe(id));
  }

  /** @param {string} id */
  get(id) {
    this.#load(id);
    return this.peek(id);
  }

  /** @param {string} id @param {Profile} [changes] */
  update(id, changes) {
    const profile = Object.assign(this.#profile(id), changes);
    const after = profile.person && keep(profile.person, this.#describe(id));
    if (after && after !== profile.person) this.#context.emit("person", (profile.person = after));
  }

  /** Records someone who shares a group with the user. @param {string} id @param {string} nickname */
  meet(id, nickname, isCurrent = false) {
    const profile = this.#profile(id);
    profile.isReadable ??= true;
    if (nickname && nickname !== nameOf(id) && (isCurrent || !profile.nickname)) this.update(id, { nickname });
  }

  /** Reloads a used profile. @param {string} id @param {"photoHash" | "publishedNick"} field @param {string} value */
  noticeChange(id, field, value) {
    const profile = this.#profile(id);
    if ((profile[field] ?? "") === value) return;
    profile[field] = value;
    if (profile.expiry !== Infinity) profile.expiry = 0;
    if (profile.firstLoad) this.#load(id);
    else if (field === "publishedNick" && !profile.name) this.update(id, { name: value });
  }

  /** @param {string} id @param {import("./parser.js").Element} presence */
  noticePresence(id, presence) {
    const photo = child(child(presence, "x", `${NS.vcard}:x:update`), "photo");
    if (id && photo) this.noticeChange(id, "photoHash", text(photo));
  }

  /** A request reveals that the user is online, so remote strangers get none. @param {string} id */
  #isReadable(id) {
    const { contacts } = this.#context;
    const isTrusted = contacts.isFamiliar(id) || contacts.nameOf(id) !== undefined;
    return !resourceOf(id) && (this.#profile(id).isReadable ?? isTrusted);
  }

  /** Whether waiting would not improve the name. @param {string} id */
  isKnown(id) {
    return this.#profile(id).isLoaded || !this.#isReadable(id);
  }

  /** Loads profiles, and waits briefly for those that are new. It never rejects. @param {string[]} ids */
  async load(ids) {
    // The queue starts with its newest task.
    const wanted = [...new Set(ids)].filter(Boolean).slice(0, MAX_LOADS_PER_LIST).reverse();
    const loads = wanted.map((id) => this.#load(id));
    if (wanted.length) await within(NAME_WAIT_MS, Promise.all(loads)).catch(tolerate("timeout"));
  }

  /** @param {string} id */
  #load(id) {
    const profile = this.#profile(id);
    if ((profile.expiry ?? 0) < Date.now() && this.#isReadable(id)) {
      profile.expiry = Infinity;
      const loading = this.#enqueue(() => within(SLOW_LOAD_MS, this.#fetch(id)).catch(tolerate("timeout")));
      profile.firstLoad ??= loading.then(() => void (profile.isLoaded = true));
    }
    return profile.firstLoad;
  }

  /** @param {string} id */
  #readCard(id) {
    return this.#context.stream.request("get", xml`<vCard xmlns="${NS.vcard}"/>`, id).catch(tolerate(...NO_PROFILE));
  }

  /** @param {string} id */
  async #fetch(id) {
    const profile = this.#profile(id);
    profile.expiry = Date.now() + PROFILE_LIFETIME_MS;
    try {
      const card = await this.#readCard(id);
      // The server's conversation list has the same order.
      const name = tidy(text(child(card, "FN"))) || text(child(card, "NICKNAME"));
      this.update(id, { name, picture: readPicture(text(child(child(card, "PHOTO"), "BINVAL"))) });
    } catch (error) {
      if (!hasCode(error, "forbidden", "not-acceptable")) profile.expiry = Date.now() + RETRY_DELAY_MS;
    }
  }

  /** Each change rewrites the whole vCard, so changes take turns. @type {Chat["setProfile"]} */
  save = ({ name, picture }) => this.#inTurn(async () => {
    const { stream } = this.#context;
    const photo = picture && (await writePicture(picture));
    const replaced = [...(name === undefined ? [] : ["FN", "NICKNAME"]), ...(picture === undefined ? [] : ["PHOTO"])];
    const card = await this.#readCard(stream.user);
    const kept = children(card, "*", "*").filter((field) => !replaced.includes(field.localName));
    const line = tidy(name ?? "");
    await stream.request("set", xml`<vCard xmlns="${NS.vcard}">${kept.map((field) => copy(field))}
      ${line && xml`<FN>${line}</FN><NICKNAME>${line}</NICKNAME>`}
      ${photo && xml`<PHOTO><TYPE>${photo.type}</TYPE><BINVAL>${photo.data}</BINVAL></PHOTO>`}</vCard>`);
    await this.#fetch(stream.user);
    if (name === undefined) return;
    // This notifies contacts. The server announces the picture itself (XEP-0398).
    await stream.request("set", xml`<pubsub xmlns="${NS.pubsub}">
      <publish node="${NS.nick}"><item id="current"><nick xmlns="${NS.nick}">${line}</nick></item></publish></pubsub>`);
  });
}
