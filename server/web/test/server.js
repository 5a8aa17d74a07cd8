// A model of the server behind a fake WebSocket, for the races and forgeries that a real one cannot be made to produce.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { DOMParser } from "@xmldom/xmldom";
import { connect } from "../althing.js";
import { NS, attr, child, children, text } from "../lib/xml.js";

// The model reads with a strict parser, independent of the library's. By default, xmldom repairs malformed XML, and logs a
// warning for each replacement character.
const parser = new DOMParser({ onError: (_, message) => assert.match(message, /replacement character/) });
export const parse = (frame) => parser.parseFromString(frame, "text/xml").documentElement;

export const [ANN, BEN, EVE, ROOMS, TEAM] = ["ann@x.org", "ben@x.org", "eve@x.org", "rooms.x.org", "team@rooms.x.org"];
export const bodies = (messages) => messages.map((message) => message.body);
export const error = (name) => `<error type="cancel"><${name} xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`;

export const numbers = (count, prefix = "") => Array.from({ length: count }, (_, number) => `${prefix}${number}`);
export const edit = (id, body) => `<body>${body}</body><replace xmlns="${NS.correction}" id="${id}"/>`;
export const retract = (id) => `<retract xmlns="${NS.retraction}" id="${id}"/><body>fallback</body>`;
export const react = (id, emoji) => `<reactions xmlns="${NS.reactions}" id="${id}"><reaction>${emoji}</reaction></reactions>`;
export const fieldsOf = (parent) => Object.fromEntries(children(child(parent, "x", "*"), "field").map((field) => [attr(field, "var"), text(field)]));

export function memoryStorage() {
  const saved = new Map();
  return { saved, getItem: (key) => saved.get(key), setItem: (key, value) => saved.set(key, value), removeItem: (key) => saved.delete(key) };
}

export async function until(isTrue) {
  for (const deadline = Date.now() + 30_000; !isTrue(); await delay(2)) assert.ok(Date.now() < deadline, `never true: ${isTrue}`);
}

export class Server {
  archives = { [ANN]: [], [TEAM]: [] };
  /** The unread counts of the listed conversations. */
  listed = new Map();
  /** Everything that the client has sent. */
  received = [];
  /** Returns true to handle a stanza in place of the model. */
  intercept = () => false;
  /** The content of vCards, by address. */
  cards = new Map();
  /** The `<conference/>` of each bookmarked group. */
  bookmarks = new Map();
  features = { [ANN]: [], [TEAM]: [] };
  /** The addresses of the group's members. */
  members = [];
  pushKey = "BAEC-_8";
  /** The endpoints that are registered for Web Push, by node. */
  pushes = new Map();
  secret = "secret";
  deviceToken = "device-token";
  #count = 0;
  #clock = Date.now() - 3_600_000;

  constructor() {
    const server = this;
    globalThis.WebSocket = class {
      static OPEN = 1;
      readyState = 1;
      constructor(url) {
        server.socket = this;
        setImmediate(() => (url === "ws://down" ? this.onclose() : this.onopen()));
      }
      send(frame) {
        setImmediate(() => this.isCut || server.socket !== this || server.#handle(parse(frame)));
      }
      close() {
        this.readyState = 3;
      }
    };
  }

  /** Connects Ann. The test fails if the chat reports an error. */
  async connect(test, options = { password: "secret" }) {
    const chat = await connect({ url: "ws://up", user: ANN, ...options });
    const [messages, errors] = [[], []];
    chat.on("message", (message) => messages.push(message));
    chat.on("error", (error) => errors.push(error));
    test.after(() => {
      chat.close();
      assert.deepEqual(errors, []);
    });
    return { chat, messages, ben: chat.conversation(BEN), team: chat.conversation(TEAM) };
  }

  /** Breaks the connection, which loses the frames in transit. */
  cut() {
    this.socket.isCut = true;
    this.socket.onclose();
  }

  crash() {
    this.session = undefined;
    this.cut();
  }

  #write(data, socket = this.socket) {
    setImmediate(() => socket.isCut || socket.readyState !== 1 || socket.onmessage({ data }));
  }

  push(stanza) {
    const frame = stanza.replace(/^<\w+/, `$& xmlns="${NS.client}"`);
    this.session?.sent.push(frame);
    if (this.session) this.#write(frame, this.session.socket);
  }

  /** Commits a message, tells the client as the server would, and returns its archive id. */
  commit(from, content, { id = "", to = ANN, user = BEN, isSilent = false } = {}) {
    const isGroup = from.startsWith(TEAM);
    const [archive, archiveId] = [isGroup ? TEAM : ANN, `a${(this.#count += 1)}`];
    const occupant = isGroup ? `<occupant-id xmlns="${NS.occupant}" id="of-${user}"/>` : "";
    const start = `from="${from}" to="${to}" id="${id}" type="${isGroup ? "groupchat" : "chat"}">${content}${occupant}`;
    const author = isGroup && user ? `<x xmlns="${NS.mucUser}"><item jid="${user}/phone"/></x>` : "";
    const peer = from.startsWith(ANN) ? to : from.split("/")[0];
    this.archives[archive].push({ id: archiveId, peer, time: this.#tick(), xml: `<message xmlns="${NS.client}" ${start}${author}</message>` });
    const rest = `${start}<stanza-id xmlns="${NS.ids}" by="${archive}" id="${archiveId}"/></message>`;
    if (isSilent || !this.session?.isAvailable) return archiveId;
    if (isGroup && !this.session.nick) {
      this.push(`<message from="${ROOMS}" type="headline"><rai xmlns="${NS.rai}"><activity id="${archiveId}">${TEAM}</activity></rai></message>`);
    } else if (from.startsWith(ANN)) {
      this.push(`<message from="${ANN}"><sent xmlns="${NS.carbons}">${forwarded(`<message xmlns="${NS.client}" ${rest}`)}</sent></message>`);
    } else {
      this.push(`<message ${rest}`);
    }
    return archiveId;
  }

  say(from, body, options) {
    return this.commit(from, `<body>${body}</body>`, options);
  }

  /** Replaces a message with a tombstone, as the server does for its own users. */
  erase(id) {
    const row = Object.values(this.archives).flat().find((row) => row.id === id);
    row.xml = row.xml.replace(/<body>.*<\/body>/s, `<retracted xmlns="${NS.retraction}" id="r"/>`);
  }

  #tick() {
    return new Date((this.#clock += 1)).toISOString();
  }

  #handle(element) {
    this.received.push(element);
    const { session, socket } = this;
    const name = element.localName;
    const features = `<features xmlns="${NS.stream}"><mechanisms xmlns="${NS.sasl}"><mechanism>PLAIN</mechanism></mechanisms>
      <authentication xmlns="${NS.sasl2}"><inline><fast xmlns="${NS.fast}"><mechanism>HT-SHA-256-NONE</mechanism></fast></inline></authentication></features>`;
    if (name === "open") {
      this.#write(`<open xmlns="${NS.framing}"/>`);
      this.#write(features);
    } else if (name.startsWith("auth")) {
      const data = atob(text(child(element, "initial-response") ?? element));
      const proof = createHmac("sha256", this.deviceToken).update("Initiator").digest("latin1");
      if (![`\0ann\0${this.secret}`, `ann\0${proof}`].includes(data)) {
        return this.#write(`<failure xmlns="${NS.sasl}"><${data.endsWith("expired") ? "credentials-expired" : "not-authorized"}/></failure>`);
      }
      if (attr(child(element, "fast", NS.fast), "invalidate") === "1") this.deviceToken = "revoked";
      const token = child(element, "request-token", NS.fast) ? `<token xmlns="${NS.fast}" token="${this.deviceToken}"/>` : "";
      this.#write(`<success xmlns="${element.namespaceURI}">${token}</success>`);
      if (name === "authenticate") this.#write(features);
    } else if (child(element, "bind", NS.bind)) {
      this.#write(`<iq xmlns="${NS.client}" type="result"><bind xmlns="${NS.bind}"><jid>${ANN}/web</jid></bind></iq>`);
    } else if (name === "enable") {
      this.session = { id: `s${(this.#count += 1)}`, socket, sent: [], handled: 0 };
      this.#write(`<enabled xmlns="${NS.sm}" id="${this.session.id}"/>`);
    } else if (name === "resume") {
      if (session?.id !== attr(element, "previd")) return this.#write(`<failed xmlns="${NS.sm}"/>`);
      session.socket = socket;
      this.#write(`<resumed xmlns="${NS.sm}" h="${session.handled}"/>`);
      for (const frame of session.sent.slice(Number(attr(element, "h")))) this.#write(frame);
    } else if (name === "r") {
      this.#write(`<a xmlns="${NS.sm}" h="${session.handled}"/>`);
    } else if (element.namespaceURI === NS.client) {
      session.handled += 1;
      if (!this.intercept(element)) this.route(element);
    }
  }

  route(stanza) {
    const [id, to, type] = ["id", "to", "type"].map((name) => attr(stanza, name));
    const { session } = this;
    if (type === "get" || type === "set") {
      const result = this.#respond(child(stanza, "*", "*"), to || ANN, id);
      this.push(`<iq from="${to || ANN}" id="${id}" type="${result.startsWith("<error") ? "error" : "result"}">${result}</iq>`);
    } else if (stanza.localName === "presence") {
      session.isAvailable = true;
      if (!child(stanza, "x", NS.muc)) return;
      session.nick = to;
      this.push(`<presence from="${to}" id="${id}"><occupant-id xmlns="${NS.occupant}" id="of-${ANN}"/>
        <x xmlns="${NS.mucUser}"><item affiliation="member"/><status code="100"/><status code="110"/></x></presence>`);
    } else if (stanza.localName === "message" && id) {
      const content = children(stanza, "*", "*").join("");
      if (to !== TEAM) this.commit(`${ANN}/web`, content, { id, to, isSilent: true });
      else if (session.nick) this.commit(session.nick, content, { id, user: ANN });
      else this.push(`<message from="${to}" id="${id}" type="error">${error("not-acceptable")}</message>`);
    }
  }

  #respond(query, to, id) {
    const wrap = (content) => `<${query.localName} xmlns="${query.namespaceURI}">${content}</${query.localName}>`;
    const result = (row) => `<result xmlns="${NS.mam}" queryid="${id}" id="${row.id}">${forwarded(row.xml, row.time)}</result>`;
    if (query.localName === "time") return wrap(`<utc>${this.#tick()}</utc>`);
    if (query.localName === "metadata") return wrap(`<end id="${this.archives[ANN].at(-1)?.id ?? ""}"/>`);
    if (query.namespaceURI === NS.items) return wrap(`<item jid="${ROOMS}"/>`);
    if (to === ROOMS) return wrap(`<identity category="conference" type="text"/>`);
    if (query.namespaceURI === NS.info) {
      const identity = to === TEAM && !attr(query, "node") ? `<identity name="Name of ${TEAM}"/>` : "";
      return wrap(identity + this.features[to].map((name) => `<feature var="${name}"/>`).join(""));
    }
    if (query.namespaceURI === NS.vcard) return this.cards.has(to) ? wrap(this.cards.get(to)) : error("service-unavailable");
    if (query.namespaceURI === `${NS.muc}#admin`) return wrap(this.members.map((jid) => `<item jid="${jid}" affiliation="member"/>`).join(""));
    if (query.namespaceURI === NS.webPush) return wrap(this.pushKey);
    if (query.namespaceURI === NS.push) {
      const { endpoint } = fieldsOf(query);
      if (endpoint?.startsWith("https://elsewhere")) return error("not-allowed");
      if (endpoint) this.pushes.set(attr(query, "node"), endpoint);
      else this.pushes.delete(attr(query, "node"));
    }
    if (attr(child(query, "*"), "node") === NS.bookmarks) {
      const item = child(child(query, "*"), "item");
      if (child(query, "publish")) this.bookmarks.set(attr(item, "id"), String(child(item, "*", "*")));
      const found = [...this.bookmarks].filter(([id]) => !item || id === attr(item, "id"));
      return wrap(`<items>${found.map(([id, bookmark]) => `<item id="${id}">${bookmark}</item>`).join("")}</items>`);
    }
    if (query.namespaceURI === NS.inbox) {
      for (const [peer, unread] of this.listed) {
        const last = Object.values(this.archives).flat().findLast((row) => row.peer === peer && /<body/.test(row.xml) && !/<re(place|tract)/.test(row.xml));
        this.push(`<message from="${ANN}"><entry xmlns="${NS.inbox}" jid="${peer}" unread="${unread}">
          <name xmlns="${NS.details}">Name of ${peer}</name></entry>${last ? result(last) : ""}</message>`);
      }
    }
    if (query.namespaceURI !== NS.mam) return wrap("");
    const filter = fieldsOf(query);
    const [after, before] = ["after", "before"].map((name) => child(child(query, "set", NS.rsm), name));
    let rows = this.archives[to];
    if (text(after ?? before)) {
      const index = rows.findIndex((row) => row.id === text(after ?? before));
      if (index < 0) return error("item-not-found");
      rows = after ? rows.slice(index + 1) : rows.slice(0, index);
    }
    rows = rows.filter((row) => row.peer === (filter.with ?? row.peer) && row.time >= (filter.start ?? ""));
    const words = filter["{urn:xmpp:fulltext:0}fulltext"]?.split(" ") ?? [];
    rows = rows.filter((row) => row.id === (filter.ids ?? row.id) && words.every((word) => text(child(parse(row.xml), "body")).includes(word)));
    const versions = children(child(query, "x", "*"), "field").find((field) => attr(field, "var") === "{urn:althing:versions:0}ids");
    const named = children(versions, "value").map(text);
    const idsOf = (message) => [message, child(message, "origin-id", NS.ids), child(message, "replace", NS.correction)].map((it) => attr(it, "id"));
    if (versions) rows = rows.filter((row) => [row.id, ...idsOf(parse(row.xml))].some((id) => named.includes(id)));
    // Short pages exercise the paging.
    const size = Math.min(7, Number(text(child(child(query, "set", NS.rsm), "max"))));
    const page = before ? rows.slice(-size) : rows.slice(0, size);
    for (const row of page) this.push(`<message from="${to}">${result(row)}</message>`);
    return `<fin xmlns="${NS.mam}" complete="${page.length === rows.length}"><set xmlns="${NS.rsm}">
      <first>${page[0]?.id ?? ""}</first><last>${page.at(-1)?.id ?? ""}</last></set></fin>`;
  }
}

export const forwarded = (message, time = "") =>
  `<forwarded xmlns="${NS.forward}"><delay xmlns="${NS.delay}" stamp="${time}"/>${message}</forwarded>`;
