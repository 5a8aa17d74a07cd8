// The stream across connections: failover, resumption and acknowledgements (XEP-0198), and requests.

import { LOGIN_TIMEOUT_MS, Login, LoginRefused, isRevocation, isSuspension } from "./login.js";
import { Socket } from "./socket.js";
import {
  ChatError, Deferred, backOff, bareOf, domainOf, hasCode, nameOf, parseAddress, randomId, toChatError, utf8, within,
} from "./util.js";
import { NS, attr, child, readError, stanza, text, xml } from "./xml.js";

/** @import { Element } from "./parser.js" */
/** @import { Xml } from "./xml.js" */
/** @typedef {{to: string, results: Element[], response: Deferred<Element>}} Request */
/**
 * @typedef {object} Handler
 * @property {() => void} onSession A new session has begun. Stanzas that are posted now go first.
 * @property {(stanza: Element) => void} onStanza
 * @property {() => void} onState
 * @property {(error: unknown) => void} onError Background work has failed, such as the `token` function.
 */

const REQUEST_TIMEOUT_MS = 60_000;
/** A healthy connection opens, or responds to a probe, within this time. */
const PROMPT_MS = 5_000;
/** A silence of `idleMs` causes a probe. `busyMs` outlasts a leader election, in which the server may not read. */
const VISIBLE = { idleMs: 5_000, busyMs: 50_000, maxBackoffStep: 5 };
const BACKGROUND = { idleMs: 25_000, busyMs: 30_000, maxBackoffStep: Infinity };
/** A slow line needs seconds to send this many characters. */
const BULK_LENGTH = 8_000;
/** A connection that lasts this long resets the backoff. */
const STABLE_MS = 5_000;
/** For a server that announces no limit (XEP-0478). */
const DEFAULT_MAX_BYTES = 60_000;
const ACK_REQUEST = xml`<r xmlns="${NS.sm}"/>`;

const isVisible = () => globalThis.document?.visibilityState === "visible";
const pace = () => (isVisible() ? VISIBLE : BACKGROUND);

export class Stream {
  /** @type {import("../althing.js").State} */
  state = "reconnecting";
  /** @type {ChatError | null} */
  error = null;
  #urls;
  #login;
  #handler;
  /** @type {Socket | undefined} */
  #socket;
  #online = new Deferred();
  #wake = new Deferred();
  #listeners = new AbortController();
  #maxBytes = DEFAULT_MAX_BYTES;
  /** The time that an idle connection has to respond to a probe. */
  #patienceMs = PROMPT_MS;
  #isProbing = false;
  /** The number of pending requests whose response can be one large stanza, such as the roster or a picture. */
  #downloads = 0;
  #session = { id: "", received: 0, acknowledged: 0 };
  /** @type {{element: Xml, handled: Deferred}[]} */
  #unacknowledged = [];
  /** @type {Map<string, Request>} */
  #requests = new Map();

  /** @param {import("../althing.js").ConnectOptions} options @param {Handler} handler */
  constructor(options, handler) {
    this.user = parseAddress(options.user);
    this.#urls = [options.url].flat();
    this.#login = new Login(this.user, options);
    this.#handler = handler;
  }

  get url() {
    return this.#urls[0] ?? "";
  }

  get #isClosed() {
    return this.state === "closed";
  }

  /** Resolves after the first login. */
  start() {
    const { signal } = this.#listeners;
    globalThis.addEventListener?.("online", () => this.#wakeUp(), { signal });
    globalThis.document?.addEventListener("visibilitychange", () => isVisible() && this.#wakeUp(), { signal });
    // Only Chromium reports a switch between Wi-Fi and mobile data. It fires the same event for a change of speed.
    const network = Object(globalThis.navigator).connection;
    let type = network?.type;
    network?.addEventListener("change", () => {
      if (network.type !== type) this.#wakeUp();
      type = network.type;
    }, { signal });
    globalThis.addEventListener?.("offline", () => this.#socket?.drop(), { signal });
    // A closed tab must not look online. A page that returns from the browser's cache starts a new session.
    globalThis.addEventListener?.("pagehide", () => this.#endSession(), { signal });
    // Firefox cuts the connection as soon as a navigation begins. If the page stays, it starts a new session.
    if (globalThis.navigator?.userAgent?.includes("Firefox/")) {
      globalThis.addEventListener?.("beforeunload", () => this.#endSession(), { signal });
    }
    this.#run();
    return this.#online.promise.catch((closed) => Promise.reject(this.error ?? closed));
  }

  /** After sleep or a change of network, a connection or login that looks open is probably dead. */
  #wakeUp() {
    this.#wake.resolve();
    if (this.state === "online") this.#probe();
    this.#socket?.expectWithin(this.#patienceMs);
  }

  /** Browsers show no progress within a frame, so silence proves little while a large one may be in transit. */
  #probe() {
    const length = this.#unacknowledged.reduce((sum, { element }) => sum + element.text.length, 0);
    const isBusy = this.#isProbing || this.#downloads > 0 || length > BULK_LENGTH;
    this.#isProbing = true;
    this.#socket?.write(ACK_REQUEST);
    this.#socket?.expectWithin(isVisible() && !isBusy ? this.#patienceMs : pace().busyMs);
  }

  async #run() {
    let hasConnected = false;
    /** The reason why the last established connection has ended. @type {unknown} */
    let ending;
    let hasRenewed = false;
    for (let failures = 0; !this.#isClosed; failures += 1) {
      let connectedAt = Infinity;
      try {
        const socket = (this.#socket = new Socket(this.url, domainOf(this.user)));
        const startedAt = performance.now();
        // Some attempts get the whole timeout, so that a very slow line connects too.
        if (isVisible() && (hasConnected ? failures % 4 < 3 : failures === 0)) socket.expectWithin(PROMPT_MS);
        const isResumed = await within(LOGIN_TIMEOUT_MS, this.#negotiate(socket));
        if (this.#isClosed) return;
        hasConnected = true;
        hasRenewed = false;
        connectedAt = performance.now();
        // A login takes several round trips, so it measures the line.
        this.#patienceMs = Math.max(PROMPT_MS, connectedAt - startedAt);
        await this.#serve(socket, isResumed);
      } catch (error) {
        // A cached token expires during a long outage. The server is back, so a fresh one skips the backoff.
        if (!hasRenewed && hasCode(error, "credentials-expired") && !(error instanceof LoginRefused)) {
          hasRenewed = true;
          this.#socket?.drop();
          continue;
        }
        if (this.state === "online") ending = error;
        const hasNoToken = hasConnected && !(error instanceof ChatError);
        const needsUser = error instanceof LoginRefused || isSuspension(error);
        const isRevoked = isRevocation(ending) && error instanceof LoginRefused && !isSuspension(error);
        if (isRevoked) this.close(toChatError(ending));
        // The first login tries each URL, and has a spare attempt for an expired token.
        else if (needsUser || (!hasConnected && failures >= this.#urls.length)) this.close(toChatError(error));
        // A back end gets no token for a disabled or deleted account, so the server never has a login to refuse.
        else if (hasNoToken && hasCode(ending, "not-authorized")) this.close(toChatError(ending));
        else if (hasNoToken) this.#handler.onError(error);
      }
      this.#socket?.drop();
      if (this.#isClosed) return;
      if (this.state === "online") {
        this.state = "reconnecting";
        this.#online = new Deferred();
        this.#handler.onState();
      } else {
        this.#urls.push(...this.#urls.splice(0, 1));
      }
      if (performance.now() - connectedAt > STABLE_MS) failures = 0;
      this.#wake = new Deferred();
      const pause = backOff(Math.min(failures, pace().maxBackoffStep));
      // The first attempt on a new network often fails, and must not be followed by the longest pause.
      if (await Promise.race([pause, this.#wake.promise.then(() => true)])) failures = 0;
    }
  }

  /** Logs in, and returns whether the session was resumed. @param {Socket} socket */
  async #negotiate(socket) {
    const features = await this.#login.authenticate(socket);
    const limit = Number(text(child(child(features, "limits", "urn:xmpp:stream-limits:0"), "max-bytes")));
    this.#maxBytes = limit || DEFAULT_MAX_BYTES;
    if (this.#session.id) {
      socket.write(xml`<resume xmlns="${NS.sm}" previd="${this.#session.id}" h="${this.#session.received}"/>`);
      const response = await socket.read();
      // The count in <failed/> includes rejected messages, whose errors are lost, so senders check the archive.
      if (response.localName === "resumed") {
        this.#acknowledge(response);
        return true;
      }
    }
    socket.write(stanza("iq", { type: "set", id: "bind" }, xml`<bind xmlns="${NS.bind}"/>`));
    let response = await socket.read();
    if (attr(response, "type") !== "result") throw readError(child(response, "error"));
    this.user = bareOf(text(child(child(response, "bind", NS.bind), "jid")));
    socket.write(xml`<enable xmlns="${NS.sm}" resume="true"/>`);
    while (response.namespaceURI !== NS.sm) response = await socket.read();
    if (response.localName !== "enabled") throw readError(response);
    this.#session = { id: attr(response, "id"), received: 0, acknowledged: 0 };
    return false;
  }

  /** Reads until the connection fails. @param {Socket} socket @param {boolean} isResumed */
  async #serve(socket, isResumed) {
    this.state = "online";
    // The response to the request below follows the backlog, which can be large.
    this.#isProbing = isResumed;
    if (isResumed) {
      for (const { element } of this.#unacknowledged) socket.write(element);
      socket.write(ACK_REQUEST);
    } else {
      this.#abandon(new ChatError("disconnected", "the session was lost"));
      this.#handler.onSession();
    }
    this.#online.resolve();
    this.#handler.onState();
    let heardAt = performance.now();
    const probe = setInterval(() => performance.now() - heardAt >= pace().idleMs && this.#probe(), VISIBLE.idleMs);
    try {
      for (; !this.#isClosed; heardAt = performance.now()) this.#receive(await socket.read());
    } finally {
      clearInterval(probe);
    }
  }

  /** @param {Element} element */
  #receive(element) {
    if (element.namespaceURI === NS.sm) return element.localName === "a" ? this.#acknowledge(element) : this.#confirm();
    this.#session.received = (this.#session.received + 1) >>> 0;
    const { localName } = element;
    const type = attr(element, "type");
    const from = attr(element, "from") || this.user;
    if (localName === "message") {
      // XEP-0313 §8: only the queried archive can send results. An occupant's address is not the room's.
      const request = this.#requests.get(attr(child(element, "result", NS.mam), "queryid"));
      if (request?.to === from) request.results.push(element);
    } else if (type !== "get" && type !== "set") {
      const request = this.#requests.get(attr(element, "id"));
      if (request?.to === (localName === "presence" ? bareOf(from) : from)) request.response.resolve(element);
    }
    this.#handler.onStanza(element);
  }

  #confirm() {
    this.#socket?.write(xml`<a xmlns="${NS.sm}" h="${this.#session.received}"/>`);
  }

  /** @param {Element} element */
  #acknowledge(element) {
    this.#isProbing = false;
    const count = Number(attr(element, "h"));
    const added = (count - this.#session.acknowledged) | 0;
    if (added <= 0) return;
    this.#session.acknowledged = count;
    for (const { handled } of this.#unacknowledged.splice(0, added)) handled.resolve();
  }

  /** @param {ChatError} error */
  #abandon(error) {
    for (const { handled } of this.#unacknowledged.splice(0)) handled.reject(error);
    for (const { response } of this.#requests.values()) response.reject(error);
  }

  /** Throws if the stanza cannot be sent. An oversized one would end the stream. @param {Xml} element */
  check(element) {
    if (this.#isClosed) throw new ChatError("closed", "the chat is closed");
    if (utf8(element.text).length > this.#maxBytes) throw new ChatError("not-acceptable", "the text is too long");
  }

  /** Sends a stanza in the current session. Rejects with `disconnected` if that is lost. @param {Xml} element */
  post(element) {
    this.check(element);
    // The probe goes first, so that neither this stanza nor its response can delay it.
    if (this.state === "online" && isVisible() && !this.#isProbing) this.#probe();
    const handled = new Deferred();
    this.#unacknowledged.push({ element, handled });
    if (this.state === "online") this.#socket?.write(element);
    return handled.promise;
  }

  /** Posts stanzas, and waits for their acknowledgement. @param {Xml[]} elements */
  async send(elements) {
    const handled = elements.map((element) => this.post(element));
    if (this.state === "online") this.#socket?.write(ACK_REQUEST);
    await Promise.all(handled);
  }

  /**
   * Sends an idempotent IQ or room presence, again if the session is lost. Returns the response and archive results.
   * @param {string} to a bare address @param {(id: string) => Xml} write
   */
  async exchange(to, write) {
    for (;;) {
      if (this.state === "reconnecting") await within(REQUEST_TIMEOUT_MS, this.#online.promise);
      const id = randomId();
      /** @type {Request} */
      const request = { to, results: [], response: new Deferred() };
      this.#requests.set(id, request);
      try {
        this.post(write(id));
        const response = await within(REQUEST_TIMEOUT_MS, request.response.promise);
        if (attr(response, "type") === "error") throw readError(child(response, "error"));
        return { payload: child(response, "*", "*"), response, results: request.results };
      } catch (error) {
        if (!hasCode(error, "disconnected")) throw error;
      } finally {
        this.#requests.delete(id);
      }
    }
  }

  /** Returns the payload of the IQ's result. @param {"get" | "set"} type @param {Xml} payload */
  async request(type, payload, to = this.user) {
    const exchange = this.exchange(to, (id) => stanza("iq", { type, id, to: to !== this.user && to }, payload));
    if (type === "set") return (await exchange).payload;
    this.#downloads += 1;
    return (await exchange.finally(() => (this.#downloads -= 1))).payload;
  }

  #endSession() {
    if (this.state === "online") this.#confirm();
    this.#socket?.close();
  }

  /** @param {ChatError | null} error */
  close(error = null) {
    if (this.#isClosed) return;
    this.#endSession();
    this.#listeners.abort();
    this.state = "closed";
    this.error = error;
    const closed = new ChatError("closed", "the chat is closed", { cause: error });
    this.#online.reject(closed);
    this.#abandon(closed);
    this.#handler.onState();
  }

  /** Authenticates on a second connection, without a session. @param {{id: string, token: string}} [revoked] */
  async #logInAside(revoked, login = this.#login) {
    const socket = new Socket(this.url, domainOf(this.user));
    await within(LOGIN_TIMEOUT_MS, login.authenticate(socket, revoked)).finally(() => socket.close());
  }

  /** @param {string} password */
  async verifyPassword(password) {
    await this.#logInAside(undefined, new Login(this.user, { url: this.url, user: this.user, password }));
  }

  /** XEP-0077 §3.3. The change revokes all device tokens, so a login fetches a new one. @param {string} password */
  async changePassword(password) {
    this.#login.nextPassword = password;
    const change = xml`<query xmlns="${NS.register}">
      <username>${nameOf(this.user)}</username><password>${password}</password></query>`;
    await this.request("set", change).catch((error) => {
      if (!hasCode(error, "timeout")) this.#login.nextPassword = undefined;
      throw error;
    });
    if (this.#login.switchPassword()) await this.#logInAside().catch(this.#handler.onError);
  }

  /** Closes after `work`. A last login invalidates the token (XEP-0484 §3.6). @param {Promise<void>} work */
  async logOut(work) {
    // The user can close the tab at any moment.
    const device = this.#login.forget();
    await work.catch(this.#handler.onError);
    this.close();
    if (device) await this.#logInAside(device).catch(this.#handler.onError);
  }
}
