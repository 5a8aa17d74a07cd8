// The state that the parts of a chat share: its stream, listeners, clock, people and the server's services.

import { Contacts } from "./contacts.js";
import { People } from "./people.js";
import { ChatError, Deferred, domainOf, hasCode, toChatError, within } from "./util.js";
import { NS, attr, child, children, text, xml } from "./xml.js";

/** @import { Events } from "../althing.js" */

const DISCOVERY_TIMEOUT_MS = 10_000;

/**
 * Sends a file, and returns the HTTP status. Only `XMLHttpRequest` reports the progress, and Node lacks it.
 * @param {string} url @param {{headers: Headers, body: File, signal?: AbortSignal}} options
 * @param {(fraction: number) => void} [onProgress]
 * @returns {Promise<number>}
 */
async function putFile(url, options, onProgress) {
  if (!onProgress || !globalThis.XMLHttpRequest) return (await fetch(url, { method: "PUT", ...options })).status;
  const { headers, body, signal } = options;
  signal?.throwIfAborted();
  const request = new XMLHttpRequest();
  const abort = () => request.abort();
  request.open("PUT", url);
  for (const [name, value] of headers) request.setRequestHeader(name, value);
  request.upload.onprogress = ({ loaded }) => onProgress(loaded / body.size);
  signal?.addEventListener("abort", abort);
  await new Promise((resolve) => {
    request.onloadend = resolve;
    request.send(body);
  });
  signal?.removeEventListener("abort", abort);
  signal?.throwIfAborted();
  if (!request.status) throw new TypeError("network error");
  return request.status;
}

export class Context {
  /** The server's time at the first login. */
  startTime = 0;
  roomService = "";
  uploadService = "";
  #clockOffset = 0;
  #events = new EventTarget();
  #errorListeners = 0;

  /** @param {import("./stream.js").Stream} stream */
  constructor(stream) {
    this.stream = stream;
    /** @type {People} */
    this.people = new People(this);
    /** @type {Contacts} */
    this.contacts = new Contacts(this);
  }

  /** The server's time. The device's clock can be wrong. */
  now() {
    return Date.now() + this.#clockOffset;
  }

  async setClock() {
    const time = await this.stream.request("get", xml`<time xmlns="urn:xmpp:time"/>`, domainOf(this.stream.user));
    this.startTime = Date.parse(text(child(time, "utc")));
    this.#clockOffset = this.startTime - Date.now();
  }

  /** Finds the services (XEP-0030). A broken gateway among them must not hold up the login. */
  async discover() {
    const { stream } = this;
    const list = () => stream.request("get", xml`<query xmlns="${NS.items}"/>`, domainOf(stream.user));
    const found = new Deferred();
    const checks = children(await list(), "item").map(async (item) => {
      const address = attr(item, "jid");
      const info = await stream.request("get", xml`<query xmlns="${NS.info}"/>`, address);
      const kinds = children(info, "identity").map((it) => `${attr(it, "category")}/${attr(it, "type")}`);
      if (kinds.some((kind) => kind.startsWith("gateway/"))) return;
      if (kinds.includes("conference/text")) this.roomService ||= address;
      if (kinds.includes("store/file")) this.uploadService ||= address;
      if (this.roomService && this.uploadService) found.resolve();
    });
    // The delay can also be the connection's. Another round trip then waits for the late responses.
    await within(DISCOVERY_TIMEOUT_MS, Promise.race([found.promise, Promise.allSettled(checks)])).catch(list);
  }

  /** Avoids a development server's untrusted certificate by using its port without TLS. @param {string} address */
  fileUrl(address) {
    const node = /^ws:\/\/((?:127(?:\.\d+){3}|localhost):\d+)\//.exec(this.stream.url)?.[1];
    const [, host, path] = /^https:\/\/([^/:]+)(?::\d+)?(\/upload\/.*)/.exec(address) ?? [];
    return node && host === domainOf(this.stream.user) ? `http://${node}${path}` : address;
  }

  /**
   * Uploads a file (XEP-0363), and returns its URL.
   * @param {File} file @param {AbortSignal} [signal] @param {(fraction: number) => void} [onProgress]
   */
  async upload(file, signal, onProgress) {
    if (!file.size) throw new ChatError("bad-request", "the file is empty");
    if (!this.uploadService) await this.discover();
    if (!this.uploadService) throw new ChatError("service-unavailable", "this server does not accept files");
    const type = file.type || "application/octet-stream";
    const request =
      xml`<request xmlns="${NS.upload}" filename="${file.name}" size="${file.size}" content-type="${type}"/>`;
    const slot = await this.stream.request("get", request, this.uploadService);
    const put = child(slot, "put");
    const headers = new Headers({ "Content-Type": type });
    for (const header of children(put, "header")) {
      if (/^(authorization|expires)$/i.test(attr(header, "name"))) headers.set(attr(header, "name"), text(header));
    }
    const url = this.fileUrl(attr(put, "url"));
    const status = await putFile(url, { headers, body: file, signal }, onProgress).catch((cause) => {
      throw signal?.aborted ? cause : new ChatError("disconnected", "the upload was interrupted", { cause });
    });
    if (status >= 300) throw new ChatError("service-unavailable", `the upload failed with status ${status}`);
    return attr(child(slot, "get"), "url");
  }

  /** @type {import("../althing.js").Chat["on"]} */
  on(name, listener) {
    const added = new AbortController();
    const { signal } = added;
    this.#events.addEventListener(name, (event) => listener(/** @type {CustomEvent} */ (event).detail), { signal });
    if (name === "error") {
      this.#errorListeners += 1;
      signal.onabort = () => (this.#errorListeners -= 1);
    }
    return () => added.abort();
  }

  /** Never throws. @template {keyof Events} Name @param {Name} name @param {Events[Name]} detail */
  emit(name, detail) {
    this.#events.dispatchEvent(new CustomEvent(name, { detail }));
  }

  /** @param {unknown} error */
  report(error) {
    if (hasCode(error, "closed")) return;
    if (this.#errorListeners) this.emit("error", toChatError(error));
    else console.error(error);
  }

  /** Reports the failure of background work. @param {Promise<unknown>} work */
  run(work) {
    work.catch((error) => this.report(error));
  }
}
