// The session's presence in a group, and the group's settings and members (XEP-0045).

import { ChatError, Deferred, bareOf, coalesce, hasCode, nameOf, resourceOf, retry, sleep, tolerate } from "./util.js";
import { NS, attr, child, children, form, stanza, xml } from "./xml.js";

/** @import { Member, Restriction } from "../althing.js" */
/** @import { Element } from "./parser.js" */

/** Well below the default of `rooms.joined_per_session`. */
export const MAX_ENTERED = 50;
const MAX_NICK_ATTEMPTS = 20;
const REENTRY_DELAY_MS = 1_000;
const ROLES = /** @type {const} */ (["owner", "admin", "member"]);
/** The server's definition of a private room, `Options::into_private_group`. An integration test compares the two. */
const PRIVATE_ROOM = { persistentroom: 1, publicroom: 0, membersonly: 1, whois: "anyone" };
/** The errors of a group that the user can no longer read. */
export const EXCLUDED = ["forbidden", "registration-required", "item-not-found", "gone"];

/** The status codes in a room's stanza. @param {Element} element */
const codesOf = (element) => children(child(element, "x", NS.mucUser), "status").map((it) => attr(it, "code"));

/** Drops symbols, which an address may not allow. @param {string} name */
const toNickname = (name) => name.normalize("NFKC").match(/[\p{L}\p{N}][\p{L}\p{M}\p{N}'.-]*/gu)?.join(" ") ?? "";

export class Group {
  /** Set while the session is an occupant. @type {{address: string, isAnonymous: boolean} | undefined} */
  visit;
  hasLeft = false;
  /** @type {Member["role"] | null} */
  role = null;
  topic = "";
  isMembersOnly = true;
  /** @type {Restriction | null} */
  restriction = null;
  #isReadOnly = false;
  /** The user's last presence, while that has the role visitor. @type {Element | undefined} */
  #visitorPresence;
  /** The nickname that the user has, or would enter with. */
  nickname;
  /** @type {Promise<void> | undefined} */
  #described;
  #welcomed = new Deferred();
  #id;
  #context;
  #feed;
  #timeline;
  #wanted;
  #bookmarks;
  #onChange;

  /**
   * @param {string} id @param {import("./list.js").List} list @param {import("./feed.js").Feed} feed
   * @param {import("./timeline.js").Timeline} timeline @param {() => void} onChange
   */
  constructor(id, list, feed, timeline, onChange) {
    this.#id = id;
    this.#context = list.context;
    this.#feed = feed;
    this.#timeline = timeline;
    this.#wanted = list.entered;
    this.#bookmarks = list.bookmarks;
    this.#onChange = onChange;
    this.nickname = nameOf(list.context.stream.user);
    list.groups.set(id, this);
  }

  /** Whether the user takes part without a membership. */
  get isGuest() {
    return !this.role && this.#wanted.has(this);
  }

  /**
   * @param {Partial<Pick<Group, "hasLeft" | "role" | "topic" | "isMembersOnly" | "nickname" | "restriction">>} changes
   */
  update(changes) {
    const { nickname } = this;
    if (Object.entries(changes).every(([name, value]) => Reflect.get(this, name) === value)) return;
    Object.assign(this, changes);
    if (this.nickname !== nickname) this.#timeline.refreshAll();
    this.#onChange();
  }

  /** @param {string} affiliation */
  #setRole(affiliation) {
    this.update({ role: ROLES.find((role) => role === affiliation) ?? null });
  }

  /** The role decides whether the user may write. The rest only explains it. */
  #updateRestriction() {
    if (!this.#visitorPresence) return this.update({ restriction: null });
    const mute = child(this.#visitorPresence, "muted", NS.voice);
    const reason = mute ? "muted" : this.#isReadOnly ? "read-only" : "moderated";
    const until = attr(mute, "until") ? new Date(attr(mute, "until")) : null;
    const before = this.restriction;
    if (before?.reason === reason && before.until?.getTime() === until?.getTime()) return;
    this.update({ restriction: { reason, until } });
  }

  /** @param {"get" | "set"} type @param {import("./xml.js").Xml} payload */
  #request(type, payload) {
    return this.#context.stream.request(type, payload, this.#id);
  }

  enter() {
    this.#wanted.delete(this);
    this.#wanted.add(this);
    for (const group of [...this.#wanted].slice(0, -MAX_ENTERED)) group.exit();
    return this.#enter();
  }

  #enter = coalesce(async () => {
    if (this.visit) return;
    // This fails if the group does not exist, so entering never creates one.
    const [reserved, features] = await Promise.all([this.#readReservedNick(), this.#readSettings()]);
    const { people, stream } = this.#context;
    // Without the address, the others cannot read the profile, and would see only an account id.
    const name = !this.isMembersOnly && features.includes("muc_semianonymous") ? people.peek(stream.user).name : "";
    await this.#occupy(reserved || this.#bookmarks.all.get(this.#id)?.nickname || toNickname(name));
  });

  async #readReservedNick() {
    const info = await this.#request("get", xml`<query xmlns="${NS.info}" node="x-roomuser-item"/>`);
    const reserved = attr(child(info, "identity"), "name");
    if (reserved && !this.visit) this.update({ nickname: reserved });
    return reserved;
  }

  async #readSettings() {
    const info = await this.#request("get", xml`<query xmlns="${NS.info}"/>`);
    this.#context.people.update(this.#id, { name: attr(child(info, "identity"), "name") });
    const features = children(info, "feature").map((feature) => attr(feature, "var"));
    this.update({ isMembersOnly: !features.includes("muc_open") });
    this.#isReadOnly = features.includes(`${NS.voice}#read-only`);
    this.#updateRestriction();
    return features;
  }

  /** Loads, once, what decides whether a message notifies the user. */
  describe() {
    return (this.#described ??= Promise.all([this.#readReservedNick(), this.#readSettings()])
      .then(() => {}, () => void (this.#described = undefined)));
  }

  /** @param {string} nickname the preferred one, if any */
  async #occupy(nickname) {
    const { stream } = this.#context;
    const request = xml`<x xmlns="${NS.muc}"><history maxstanzas="0"/></x>`;
    // If the session is resumed meanwhile, the room can welcome it without the request's id.
    const welcomed = (this.#welcomed = new Deferred()).promise;
    const tryNicks = async () => {
      for (let attempt = 1; ; attempt += 1) {
        const to = `${this.#id}/${nickname || nameOf(stream.user)}${attempt > 1 ? ` (${attempt})` : ""}`;
        try {
          return void (await stream.exchange(this.#id, (id) => stanza("presence", { id, to }, request)));
        } catch (error) {
          if (nickname && hasCode(error, "jid-malformed", "not-acceptable")) [nickname, attempt] = ["", 0];
          else if (!hasCode(error, "conflict") || attempt === MAX_NICK_ATTEMPTS) throw error;
        }
      }
    };
    await this.#feed.sync(Promise.race([tryNicks(), welcomed])).catch((error) => {
      if (!this.visit || !hasCode(error, "service-unavailable")) throw error;
      this.exit();
      throw new ChatError("feature-not-implemented", "this group has no archive, so it needs another client");
    });
  }

  /** Stops being present. Room activity takes over. */
  exit() {
    this.#wanted.delete(this);
    if (this.visit) this.#context.stream.post(stanza("presence", { to: this.visit.address, type: "unavailable" }));
    this.visit = undefined;
  }

  /** Catches up after an absence. @param {boolean} isOutdated whether a listed message may be gone */
  async recover(isOutdated = false) {
    try {
      if (this.#wanted.has(this)) await retry(this.#enter);
      else if ((isOutdated || this.#timeline.oldestId) && !this.hasLeft) await this.#feed.sync();
    } catch (error) {
      if (!hasCode(error, ...EXCLUDED)) throw error;
      this.#wanted.delete(this);
      this.update({ hasLeft: true, role: null });
    }
  }

  /** Status code 104 reports new settings, and 101 the new affiliation of an absent user. @param {Element} message */
  async receiveNotice(message) {
    const codes = codesOf(message);
    if (codes.includes("101")) {
      this.#setRole(attr(child(child(message, "x", NS.mucUser), "item"), "affiliation"));
      if (!this.role) this.update({ hasLeft: true });
    }
    if (codes.includes("104")) await this.#readSettings().catch(tolerate(...EXCLUDED));
  }

  /** @param {Element} presence */
  async receivePresence(presence) {
    const details = child(presence, "x", NS.mucUser);
    const item = child(details, "item");
    const codes = codesOf(presence);
    const has = (/** @type {string[]} */ ...wanted) => wanted.some((code) => codes.includes(code));
    const address = has("110") ? this.#context.stream.user : bareOf(attr(item, "jid"));
    this.#timeline.learn(attr(child(presence, "occupant-id", NS.occupant), "id"), address);
    this.#context.people.noticePresence(address, presence);
    if (!has("110")) return;
    this.#setRole(attr(item, "affiliation"));
    this.#visitorPresence = attr(item, "role") === "visitor" ? presence : undefined;
    this.#updateRestriction();
    if (!attr(presence, "type")) {
      // Only the first one has the room's status codes.
      this.visit ??= { address: attr(presence, "from"), isAnonymous: !has("100") };
      this.update({ hasLeft: false, nickname: resourceOf(attr(presence, "from")) });
      return this.#welcomed.resolve();
    }
    this.visit = undefined;
    // Status codes 301, 321 and 322 end the access. 307 is a kick, unless 333 says that the cause was a failure.
    if (has("301", "321", "322") || child(details, "destroy")) this.update({ hasLeft: true, role: null });
    if (this.hasLeft || (has("307") && !has("333"))) this.#wanted.delete(this);
    if (this.hasLeft) return;
    await sleep(REENTRY_DELAY_MS);
    await this.recover();
  }

  /** @param {string} title */
  async create(title) {
    await this.#occupy("");
    try {
      await this.configure({ roomname: title, ...PRIVATE_ROOM });
    } catch (error) {
      // Otherwise the room would open to everyone after a few minutes.
      this.exit();
      throw error;
    }
    if (this.visit) this.visit.isAnonymous = false;
  }

  /** Omitted options are unchanged. @param {Record<string, string | number>} options */
  async configure(options) {
    const fields = Object.fromEntries(Object.entries(options).map(([key, value]) => [`muc#roomconfig_${key}`, value]));
    await this.#request("set", xml`<query xmlns="${NS.muc}#owner">${form(`${NS.muc}#roomconfig`, fields)}</query>`);
    await this.#readSettings();
  }

  /** XEP-0425. @param {string} id */
  async moderate(id) {
    const request = xml`<moderate xmlns="${NS.moderation}" id="${id}"><retract xmlns="${NS.retraction}"/></moderate>`;
    await this.#feed.sync(this.#request("set", request).then(() => {}));
  }

  /** Enters, and makes the group last in the list and on the user's other devices, as far as the login may. */
  async join() {
    await this.enter();
    // A moderated group may have nobody present to approve a membership. The bookmark then keeps the user as a guest.
    const attempt = (/** @type {Promise<unknown>} */ step) =>
      step.catch(tolerate("forbidden", "recipient-unavailable")).catch((error) => this.#context.report(error));
    if (this.visit && !this.role) {
      const nick = form(`${NS.muc}#register`, { "muc#register_roomnick": resourceOf(this.visit.address) });
      await attempt(this.#request("set", xml`<query xmlns="${NS.register}">${nick}</query>`));
    }
    await attempt(this.#bookmarks.save(this.#id));
  }

  async leave() {
    await this.#request("set", xml`<query xmlns="${NS.register}"><remove/></query>`);
    this.quit();
    await this.#bookmarks.remove(this.#id);
  }

  async destroy() {
    // The response to an earlier attempt may have been lost.
    const request = xml`<query xmlns="${NS.muc}#owner"><destroy/></query>`;
    await this.#request("set", request).catch(tolerate("item-not-found", "gone"));
    this.quit();
    await this.#bookmarks.remove(this.#id);
  }

  quit() {
    this.update({ hasLeft: true, role: null });
    this.exit();
  }

  /** A server without slash commands does not know the node. */
  async readCommands() {
    const list = await this.#request("get", xml`<query xmlns="${NS.items}" node="${NS.commands}"/>`)
      .catch(tolerate("item-not-found"));
    return children(list, "item").map((item) => ({ name: attr(item, "node"), description: attr(item, "name") }));
  }

  /** The members' addresses, roles and reserved nicknames. */
  async readMembers() {
    const wanted = ROLES.map((role) => xml`<item affiliation="${role}"/>`);
    const items = children(await this.#request("get", xml`<query xmlns="${NS.muc}#admin">${wanted}</query>`), "item");
    const members = ROLES.flatMap((role) =>
      items.filter((item) => attr(item, "affiliation") === role)
        .map((item) => ({ id: attr(item, "jid"), nickname: attr(item, "nick"), role })),
    );
    this.#setRole(members.find(({ id }) => id === this.#context.stream.user)?.role ?? "");
    return members;
  }

  /** The addresses of the muted users. A server without this request has none. */
  async readMuted() {
    const list = await this.#request("get", xml`<mutes xmlns="${NS.voice}"/>`).catch(tolerate("service-unavailable"));
    return children(list, "muted").map((item) => attr(item, "jid"));
  }

  /** Unlike §8.4, this also works for a user who has left. @param {string} user @param {boolean} isMuted */
  async setMuted(user, isMuted) {
    await this.#request("set", xml`<${isMuted ? "mute" : "unmute"} xmlns="${NS.voice}" jid="${user}"/>`);
  }

  /** @param {string} user @param {"owner" | "member" | "none"} affiliation */
  async affiliate(user, affiliation) {
    // Otherwise a mistyped name would be a member, and so would whoever gets that name later.
    const condition = affiliation !== "none" && xml`<existing-accounts xmlns="${NS.members}"/>`;
    await this.#request("set", xml`<query xmlns="${NS.muc}#admin">
      <item jid="${user}" affiliation="${affiliation}"/>${condition}</query>`);
  }
}
