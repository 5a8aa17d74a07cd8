// The user's conversations: lists them (XEP-0430), and routes messages to them.

import { Bookmarks } from "./bookmarks.js";
import { Conversation } from "./conversation.js";
import { readEntry, readResult } from "./entry.js";
import { Feed } from "./feed.js";
import { EXCLUDED, MAX_ENTERED } from "./group.js";
import { Search } from "./search.js";
import {
  bareOf, coalesce, domainOf, evict, limitConcurrency, resourceOf, retry, sleep, takeTurns, tolerate, within,
} from "./util.js";
import { NS, attr, child, children, readError, stanza, text, xml } from "./xml.js";

/** @import { Entry } from "./entry.js" */
/** @import { Element } from "./parser.js" */

const REFRESH_PAGE_SIZE = 50;
const REFRESH_INTERVAL_MS = 500;
/** The time of a live message is an estimate. */
const CLOCK_SLACK_MS = 60_000;
const REMEMBERED_INVITATIONS = 1_000;
const CONCURRENT_LOOKUPS = 4;
/** A page waits this long for the details of its groups. Events report the rest. */
const DETAILS_WAIT_MS = 1_500;
const MAX_GUEST_UNREAD = 500;
/** A bookmark can outlast its group, or name one that is full, has a password or has no archive. */
const UNAVAILABLE = [...EXCLUDED, "not-authorized", "service-unavailable", "feature-not-implemented"];

/** The archive id in an item of XEP-0490. @param {Element | undefined} item */
const readPosition = (item) => attr(child(child(item, "displayed", NS.displayed), "stanza-id", NS.ids), "id");

export class List {
  /** The groups to be present in, least recently used first. @type {Set<import("./group.js").Group>} */
  entered = new Set();
  /** @type {Map<string, import("./group.js").Group>} */
  groups = new Map();
  /** The bookmarks that were followed, once the application has asked for the list. @type {Set<string> | undefined} */
  #followed;
  #lookUp = limitConcurrency(CONCURRENT_LOOKUPS);
  /** @type {Map<string, Conversation>} */
  #conversations = new Map();
  /** This server's room services. Occupant and archive ids from any other are not trusted. @type {Set<string>} */
  #services = new Set();
  /** How far back to look for each conversation, or for all (null). @type {Map<Conversation | null, number>} */
  #stale = new Map();
  /** The keys of invitations from rooms. Each can arrive both live and from the archive. @type {Set<string>} */
  #invitations = new Set();
  /** The rows of the running request. @type {Element[]} */
  #rows = [];
  #inTurn = takeTurns();
  /** The keys of the invitations that were checked for a membership. @type {Set<string>} */
  #checkedInvitations = new Set();
  #acceptInTurn = takeTurns();
  #acceptedCount = 0;

  /** @param {import("./context.js").Context} context */
  constructor(context) {
    this.context = context;
    /** @type {Search} */
    this.search = new Search(this);
    /** @type {Bookmarks} */
    this.bookmarks = new Bookmarks(context.stream, (id) => {
      this.find(id)?.changed();
      context.run(this.#followBookmarks());
    });
    context.on("person", ({ id }) => this.#conversations.forEach((conversation) => conversation.showName(id)));
    this.feed = new Feed(context, context.stream.user, (entry) =>
      (entry.inviter ? this.#addInvitation(entry) : this.route(entry)?.add(entry)));
    if (context.roomService) this.#services.add(context.roomService);
  }

  get unarchived() {
    return [...this.#conversations.values()].filter((conversation) => conversation.endsUnarchived);
  }

  /** The bookmarks of this server's groups. */
  get bookmarked() {
    return [...this.bookmarks.all.values()].filter(({ id }) => id.includes("@") && this.#services.has(domainOf(id)));
  }

  /** @param {string} id */
  find(id) {
    return this.#conversations.get(id);
  }

  /** Whether this is the `group/nickname` of someone in a group on this server. @param {string} id */
  isOccupant(id) {
    return Boolean(resourceOf(id)) && this.#services.has(domainOf(id));
  }

  /** @param {string} id */
  #isGroup(id) {
    return !resourceOf(id) && this.#services.has(domainOf(id));
  }

  /** @param {string} id */
  get(id) {
    const isGroup = this.#isGroup(id);
    let conversation = this.find(id);
    if (conversation?.isGroup !== isGroup) {
      this.#conversations.set(id, (conversation = new Conversation(id, isGroup, this)));
    }
    return conversation;
  }

  /** @param {Entry} entry @returns {Conversation | undefined} */
  route(entry) {
    if (entry.isAside || entry.isGroup !== this.#isGroup(entry.conversation)) return undefined;
    // Only a client that is in a remote group can answer its occupants.
    if (resourceOf(entry.conversation) && !this.isOccupant(entry.conversation)) return undefined;
    // A stranger's typing does not start a conversation.
    return entry.id || entry.content ? this.get(entry.conversation) : this.find(entry.conversation);
  }

  /**
   * An invitation through a local room appears in the chat with the inviter. The server archives it under the
   * room's address and does not list it, so the conversation treats it as unarchived.
   * @param {Entry} entry
   */
  #addInvitation(entry) {
    const { key, inviter } = entry;
    if (this.#invitations.has(key)) return;
    evict(this.#invitations.add(key), REMEMBERED_INVITATIONS);
    const invitation = { ...entry, id: "" };
    if (this.#services.has(domainOf(entry.sender))) {
      Object.assign(invitation, { conversation: inviter, author: inviter, address: inviter });
    }
    this.route(invitation)?.add(invitation);
  }

  /**
   * The server lists a group only after the first visit if another user has added the member, because anyone can do
   * that. If that user is familiar, the library makes the visit.
   * @param {Entry} entry
   */
  acceptInvitation({ key, address, content }) {
    const { contacts, stream } = this.context;
    const id = content?.invitation;
    if (!id || !this.#services.has(domainOf(id)) || address === stream.user) return;
    if (this.#checkedInvitations.has(key)) return;
    evict(this.#checkedInvitations.add(key), REMEMBERED_INVITATIONS);
    this.context.run(this.#acceptInTurn(async () => {
      await contacts.loaded;
      if (!contacts.isFamiliar(address)) return;
      if (await this.get(id).joinIfAdded().catch(tolerate(...EXCLUDED))) this.#acceptedCount += 1;
    }));
  }

  /** Includes new and bookmarked groups. @param {string | null | undefined} after @param {number} limit */
  async completePage(after, limit) {
    const count = this.#acceptedCount;
    const page = await this.page(after, limit);
    await this.#acceptInTurn(async () => {});
    const { items, next } = count === this.#acceptedCount ? page : await this.page(after, limit);
    if (after) return { items, next };
    this.#followed ??= new Set();
    await this.#waitBriefly(this.#followBookmarks());
    const guests = [...this.#followed].filter((id) => this.groups.get(id)?.isGuest).map((id) => this.get(id));
    return { items: [...new Set([...items, ...guests])], next };
  }

  /** @param {Promise<unknown>} work */
  #waitBriefly(work) {
    return within(DETAILS_WAIT_MS, work.catch((error) => this.context.report(error))).catch(tolerate("timeout"));
  }

  /** XEP-0402 §3: joins and leaves with the user's other clients. The server lists a group only for its members. */
  async #followBookmarks() {
    const followed = this.#followed;
    if (!followed) return;
    for (const id of followed) {
      if (this.bookmarks.all.get(id)?.isJoined) continue;
      followed.delete(id);
      if (this.groups.get(id)?.isGuest) this.groups.get(id)?.quit();
    }
    const added = this.bookmarked.filter(({ id, isJoined }) => isJoined && !followed.has(id));
    for (const { id } of added) followed.add(id);
    await Promise.all(added.map(({ id }) => retry(() => this.#lookUp(() => this.#visit(this.get(id))))));
  }

  /** Enters as a guest: a bookmark is no reason to register the user. @param {Conversation} conversation */
  async #visit(conversation) {
    const { id, timeline } = conversation;
    const group = this.groups.get(id);
    if (!group || group.role || (timeline.summary && !group.hasLeft) || this.entered.size >= MAX_ENTERED) return;
    await group.readMembers().catch(tolerate(...UNAVAILABLE));
    if (group.role || !this.#followed?.has(id)) return;
    await group.enter().catch(tolerate(...UNAVAILABLE));
    if (!group.visit || !this.#followed.has(id)) return group.quit();
    const position = await this.fetchPosition(id);
    timeline.readUpTo(position);
    await conversation.history({ limit: 1 });
    if (position && !timeline.find(position)) await conversation.history({ limit: MAX_GUEST_UNREAD });
  }

  /** The published read position (XEP-0490), for a conversation that the server does not list. @param {string} id */
  async fetchPosition(id) {
    const query = xml`<pubsub xmlns="${NS.pubsub}"><items node="${NS.displayed}"><item id="${id}"/></items></pubsub>`;
    const request = this.context.stream.request("get", query);
    const stored = await request.catch(tolerate("item-not-found", "service-unavailable"));
    return readPosition(child(child(stored, "items"), "item"));
  }

  /** Loads the recent private chats with a group's occupants, which the server does not list. @param {string} id */
  async findPrivateChats(id) {
    const { entries } = await retry(() => this.feed.query({ with: id }, xml`<before/>`));
    // Some apps send their read markers as private messages to their own nickname.
    const messages = entries.filter((entry) => entry.content && this.isOccupant(entry.conversation));
    for (const occupant of new Set(messages.map((entry) => entry.conversation))) {
      await retry(() => this.get(occupant).history({ limit: 1 }));
    }
  }

  /**
   * Loads the details that a group's row lacks. Only the room reveals an author's address, and with it the name.
   * @param {{conversation: Conversation, unread: number, last?: Entry}} row
   */
  async #completeRow({ conversation, unread, last }) {
    const { id, timeline } = conversation;
    const isNameless = last?.nickname && !timeline.addressOf(last) && !timeline.find(last.id);
    if (unread && conversation.isGroup) await this.#lookUp(async () => this.groups.get(id)?.describe());
    if (!isNameless) return;
    const page = await this.#lookUp(() => conversation.query({ ids: last.id }, "", 1)).catch(tolerate(...UNAVAILABLE));
    timeline.learn(last.author, page?.entries[0]?.address ?? "");
  }

  /** @param {string} service */
  #subscribe(service) {
    this.#services.add(service);
    this.context.stream.post(stanza("presence", { to: service }, xml`<rai xmlns="${NS.rai}"/>`));
  }

  /** Follows the initial presence of each session. */
  startSession() {
    for (const service of this.#services) this.#subscribe(service);
    for (const conversation of this.#conversations.values()) conversation.recover();
    return this.feed.sync();
  }

  /** @param {Element} message */
  receive(message) {
    const { user } = this.context.stream;
    const from = attr(message, "from") || user;
    // Only the account itself sends rows, read positions, bookmarks and carbon copies (XEP-0280 §11).
    const own = from === user ? message : undefined;
    const items = child(child(message, "event", `${NS.pubsub}#event`), "items");
    const node = attr(items, "node");
    const carbon = child(child(child(own, "*", NS.carbons), "forwarded", NS.forward), "message", NS.client);
    if (attr(carbon ?? message, "type") === "error") {
      const error = carbon ?? message;
      const sender = attr(error, "from");
      (this.find(sender) ?? this.find(bareOf(sender)))?.bounce(attr(error, "id"), readError(child(error, "error")));
    } else if (child(own, "entry", NS.inbox)) {
      this.#rows.push(message);
    } else if (node === NS.nick) {
      this.context.people.noticeChange(from, "publishedNick", text(child(child(items, "item"), "nick", NS.nick)));
    } else if (own && node === NS.bookmarks) {
      this.bookmarks.receive(items);
    } else if (own && node === NS.notify) {
      this.bookmarks.receiveSettings(child(child(items, "item"), "notify", NS.notify));
    } else if (own && node === NS.displayed) {
      for (const item of children(items, "item")) this.find(attr(item, "id"))?.readUpTo(readPosition(item));
    } else if (this.#services.has(from)) {
      const rooms = children(child(message, "rai", NS.rai), "activity");
      for (const room of rooms) {
        const name = room.getAttribute("name");
        if (name !== undefined) this.context.people.update(text(room), { name });
        this.get(text(room)).noticeActivity(attr(room, "id"));
      }
    } else {
      this.find(from)?.receiveNotice(message);
      const entry = readEntry(carbon ?? message, user, this.context.now());
      if (entry.inviter) this.feed.receive({ ...entry, id: "" });
      else this.route(entry)?.receive(entry);
    }
  }

  /** Takes turns, as rows do not name their request. @param {string | null | undefined} after @param {number} limit */
  page = (after, limit) => this.#inTurn(async () => {
    const { stream, people, contacts } = this.context;
    const query = xml`<inbox xmlns="${NS.inbox}">
      <set xmlns="${NS.rsm}"><max>${limit}</max>${after && xml`<after>${after}</after>`}</set></inbox>`;
    const { payload } = await stream.exchange(stream.user, (id) => {
      this.#rows = [];
      return stanza("iq", { type: "get", id }, query);
    });
    const rows = this.#rows.splice(0).map((message) => {
      const row = child(message, "entry", NS.inbox);
      const id = attr(row, "jid");
      const last = readResult(message, stream.user);
      // The user can be a member of groups in the server's other domains.
      if (child(row, "room", NS.details) && !this.#services.has(domainOf(id))) this.#subscribe(domainOf(id));
      if (last && child(row, "own", NS.details)) last.address = stream.user;
      if (last && child(row, "edited", NS.details)) last.isEdited = true;
      if (last?.address && last.nickname) people.meet(last.address, last.nickname);
      // The row has the profile's name unless the roster has one, which saves a request per chat.
      const name = text(child(row, "name", NS.details));
      if (child(row, "room", NS.details) || (name && !contacts.nameOf(id))) people.update(id, { name });
      return { conversation: this.get(id), unread: Number(attr(row, "unread")), last };
    });
    await this.#waitBriefly(Promise.all(rows.map((row) => this.#completeRow(row))));
    await people.load(rows.map((row) => (row.last?.isGroup ? row.conversation.timeline.personOf(row.last) : "")));
    await Promise.all(rows.map((row) => row.conversation.summarize(row)));
    for (const { last } of rows) if (last) this.acceptInvitation(last);
    return {
      items: rows.map((row) => row.conversation),
      next: child(payload, "more", NS.details) ? text(child(child(payload, "set", NS.rsm), "last")) : null,
      oldestTime: Math.min(...rows.map((row) => row.last?.time ?? Infinity)),
    };
  });

  /** Rereads down to this conversation or time. @param {Conversation | null} conversation @param {number} time */
  refresh(conversation, time) {
    if (!this.#stale.size) this.context.run(this.#refresh());
    this.#stale.set(conversation, Math.min(time, this.#stale.get(conversation) ?? time));
  }

  #refresh = coalesce(async () => {
    const stale = this.#stale;
    this.#stale = new Map();
    /** @type {string | null} */
    let after = "";
    while (stale.size && after !== null) {
      const { items, next, oldestTime } = await retry(() => this.page(after, REFRESH_PAGE_SIZE));
      for (const [conversation, time] of stale) {
        const isListed = conversation !== null && items.includes(conversation);
        if (!isListed && oldestTime >= time - CLOCK_SLACK_MS && next !== null) continue;
        stale.delete(conversation);
        if (!isListed) conversation?.checkPreview();
      }
      after = next;
    }
    await sleep(REFRESH_INTERVAL_MS);
  });
}
