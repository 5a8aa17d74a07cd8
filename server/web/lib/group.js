// The session's presence in a group, and the group's members (XEP-0045).

import { ChatError, Deferred, bareOf, coalesce, hasCode, nameOf, resourceOf, retry, sleep, tolerate } from "./util.js";
import { NS, attr, child, children, form, privateItem, stanza, xml } from "./xml.js";

/** Well below the default of `rooms.joined_per_session`. */
const MAX_ENTERED = 50;
const MAX_NICK_ATTEMPTS = 20;
const REENTRY_DELAY_MS = 1_000;
const ROLES = /** @type {const} */ (["owner", "admin", "member"]);
/** The errors of a group that the user can no longer read. */
const EXCLUDED = ["forbidden", "registration-required", "item-not-found", "gone"];

/** The status codes in a room's stanza. @param {Element} element */
export const codesOf = (element) => children(child(element, "x", NS.mucUser), "status").map((it) => attr(it, "code"));

export class Group {
  /** Set while the session is an occupant. @type {{address: string, isAnonymous: boolean, isMember: boolean} | undefined} */
  visit;
  hasLeft = false;
  #welcomed = new Deferred();
  #id;
  #context;
  #feed;
  #timeline;
  #wanted;

  /**
   * @param {string} id @param {import("./context.js").Context} context @param {import("./feed.js").Feed} feed
   * @param {import("./timeline.js").Timeline} timeline @param {Set<Group>} wanted the groups to be present in, least recently used first
   */
  constructor(id, context, feed, timeline, wanted) {
    this.#id = id;
    this.#context = context;
    this.#feed = feed;
    this.#timeline = timeline;
    this.#wanted = wanted;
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
    const info = await this.#request("get", xml`<query xmlns="${NS.info}" node="x-roomuser-item"/>`);
    await this.#occupy(attr(child(info, "identity"), "name"));
  });

  /** @param {string} reserved the user's reserved nickname, if any */
  async #occupy(reserved) {
    const { stream } = this.#context;
    const request = xml`<x xmlns="${NS.muc}"><history maxstanzas="0"/></x>`;
    // If the session is resumed meanwhile, the room can welcome it without the request's id.
    const welcomed = (this.#welcomed = new Deferred()).promise;
    const tryNicks = async () => {
      for (let attempt = 1; ; attempt += 1) {
        const to = `${this.#id}/${reserved || nameOf(stream.user)}${attempt > 1 ? ` (${attempt})` : ""}`;
        try {
          return void (await stream.exchange(this.#id, (id) => stanza("presence", { id, to }, request)));
        } catch (error) {
          if (!hasCode(error, "conflict") || attempt === MAX_NICK_ATTEMPTS) throw error;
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

  /** Catches up after the session has lost its place in the group. */
  async recover() {
    try {
      if (this.#wanted.has(this)) await retry(this.#enter);
      else if (this.#timeline.oldestId && !this.hasLeft) await this.#feed.sync();
    } catch (error) {
      if (!hasCode(error, ...EXCLUDED)) throw error;
      this.#wanted.delete(this);
      this.hasLeft = true;
    }
  }

  /** @param {Element} presence */
  async receivePresence(presence) {
    const details = child(presence, "x", NS.mucUser);
    const item = child(details, "item");
    const codes = codesOf(presence);
    const has = (/** @type {string[]} */ ...wanted) => wanted.some((code) => codes.includes(code));
    const address = has("110") ? this.#context.stream.user : bareOf(attr(item, "jid"));
    this.#timeline.learn(attr(child(presence, "occupant-id", NS.occupant), "id"), address);
    if (!has("110")) return;
    if (!attr(presence, "type")) {
      // Only the first one has the room's status codes.
      this.visit ??= { address: attr(presence, "from"), isAnonymous: !has("100"), isMember: attr(item, "affiliation") !== "none" };
      this.hasLeft = false;
      return this.#welcomed.resolve();
    }
    this.visit = undefined;
    // Status codes 301, 321 and 322 end the access. 307 is a kick, unless 333 says that the cause was a failure.
    this.hasLeft ||= has("301", "321", "322") || Boolean(child(details, "destroy"));
    if (this.hasLeft || (has("307") && !has("333"))) this.#wanted.delete(this);
    if (this.hasLeft) return;
    await sleep(REENTRY_DELAY_MS);
    await this.recover();
  }

  /** @param {string} title */
  async create(title) {
    await this.#occupy("");
    const options = { roomname: title, persistentroom: 1, publicroom: 0, membersonly: 1, whois: "anyone" };
    const fields = Object.fromEntries(Object.entries(options).map(([name, value]) => [`muc#roomconfig_${name}`, value]));
    try {
      await this.#request("set", xml`<query xmlns="${NS.muc}#owner">${form(`${NS.muc}#roomconfig`, fields)}</query>`);
    } catch (error) {
      // Otherwise the room would open to everyone after a few minutes.
      this.exit();
      throw error;
    }
    if (this.visit) this.visit.isAnonymous = false;
  }

  /** Enters, and makes the group last in the list and on the user's other devices, as far as the login may. */
  async join() {
    await this.enter();
    const { stream } = this.#context;
    const remember = async () => {
      if (this.visit && !this.visit.isMember) {
        const nick = form(`${NS.muc}#register`, { "muc#register_roomnick": resourceOf(this.visit.address) });
        await this.#request("set", xml`<query xmlns="${NS.register}">${nick}</query>`);
      }
      // An existing bookmark (XEP-0402) can hold other clients' settings.
      const query = xml`<pubsub xmlns="${NS.pubsub}"><items node="${NS.bookmarks}"><item id="${this.#id}"/></items></pubsub>`;
      if (child(child(await stream.request("get", query).catch(tolerate("item-not-found")), "items"), "item")) return;
      await stream.request("set", privateItem(NS.bookmarks, this.#id, xml`<conference xmlns="${NS.bookmarks}" autojoin="true"/>`));
    };
    await remember().catch(tolerate("forbidden")).catch((error) => this.#context.report(error));
  }

  async leave() {
    await this.#request("set", xml`<query xmlns="${NS.register}"><remove/></query>`);
    await this.#forget();
  }

  async destroy() {
    await this.#request("set", xml`<query xmlns="${NS.muc}#owner"><destroy/></query>`);
    await this.#forget();
  }

  async #forget() {
    this.hasLeft = true;
    this.exit();
    const removal = xml`<pubsub xmlns="${NS.pubsub}">
      <retract node="${NS.bookmarks}" notify="true"><item id="${this.#id}"/></retract></pubsub>`;
    await this.#context.stream.request("set", removal).catch(tolerate("item-not-found"));
  }

  async readName() {
    return attr(child(await this.#request("get", xml`<query xmlns="${NS.info}"/>`), "identity"), "name");
  }

  async members() {
    const wanted = ROLES.map((role) => xml`<item affiliation="${role}"/>`);
    const items = children(await this.#request("get", xml`<query xmlns="${NS.muc}#admin">${wanted}</query>`), "item");
    return ROLES.flatMap((role) =>
      items
        .filter((item) => attr(item, "affiliation") === role)
        .map((item) => ({ id: attr(item, "jid"), name: attr(item, "nick") || nameOf(attr(item, "jid")), role })),
    );
  }

  /** @param {string} user @param {"owner" | "member" | "none"} affiliation */
  async affiliate(user, affiliation) {
    await this.#request("set", xml`<query xmlns="${NS.muc}#admin"><item jid="${user}" affiliation="${affiliation}"/></query>`);
  }
}
