// One WebSocket connection (RFC 7395), read one element at a time.

import { parse } from "./parser.js";
import { ChatError, Deferred } from "./util.js";
import { NS, readError, xml } from "./xml.js";

export class Socket {
  #socket;
  #header;
  /** @type {string[]} */
  #frames = [];
  #changed = new Deferred();
  #isClosed = false;
  /** @type {{time: number, timer: ReturnType<typeof setTimeout>} | undefined} */
  #deadline;

  /** @param {string} url @param {string} domain */
  constructor(url, domain) {
    this.url = url;
    this.#header = xml`<open xmlns="${NS.framing}" to="${domain}" version="1.0"/>`;
    this.#socket = new WebSocket(url, "xmpp");
    this.#socket.onopen = () => {
      this.#clearDeadline();
      this.openStream();
    };
    this.#socket.onclose = this.#socket.onerror = () => this.drop();
    this.#socket.onmessage = ({ data }) => {
      this.#clearDeadline();
      this.#frames.push(data);
      this.#changed.resolve();
    };
  }

  /** Drops the connection unless anything arrives in time. An earlier deadline stays. @param {number} ms */
  expectWithin(ms) {
    const time = performance.now() + ms;
    if (this.#isClosed || (this.#deadline && this.#deadline.time <= time)) return;
    this.#clearDeadline();
    this.#deadline = { time, timer: setTimeout(() => this.drop(), ms) };
  }

  #clearDeadline() {
    clearTimeout(this.#deadline?.timer);
    this.#deadline = undefined;
  }

  openStream() {
    this.write(this.#header);
  }

  /** @param {import("./xml.js").Xml} element */
  write(element) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(element.text);
  }

  /** The next element. Throws when the stream ends. */
  async read() {
    for (;;) {
      const frame = this.#frames.shift();
      if (frame !== undefined) {
        const element = parse(frame);
        if (element.namespaceURI === NS.stream && element.localName === "error") throw readError(element);
        if (element.namespaceURI !== NS.framing) return element;
        if (element.localName === "close") this.drop();
      } else if (this.#isClosed) {
        // Browsers do not reveal the reason.
        const advice = "check the network, the certificate and the server's web.allowed_origins";
        throw new ChatError("disconnected", `no connection to ${this.url}: ${advice}`);
      } else {
        this.#changed = new Deferred();
        await this.#changed.promise;
      }
    }
  }

  /** Ends the connection, but not the session. It does not wait for `onclose`, which is late on a dead line. */
  drop() {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#clearDeadline();
    this.#socket.close();
    this.#changed.resolve();
  }

  /** Ends the session too. */
  close() {
    this.write(xml`<close xmlns="${NS.framing}"/>`);
    this.drop();
  }
}
