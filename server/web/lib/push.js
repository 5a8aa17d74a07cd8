// Subscribes the browser to Web Push, and registers the subscription with the server (XEP-0357).

import { ChatError, base64, coalesce, domainOf, hasCode, retry, tolerate, utf8, within } from "./util.js";
import { NS, attr, children, form, text, xml } from "./xml.js";

/** @import { Xml } from "./xml.js" */

/** A logout waits this long for the server, which otherwise learns of it from the push service. */
const DISABLE_WAIT_MS = 3_000;

/** @param {ArrayBuffer | null} bytes */
const base64Url = (bytes) =>
  base64(new Uint8Array(bytes ?? [])).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
/** @param {string} text */
const fromBase64Url = (text) =>
  Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (byte) => byte.charCodeAt(0));

export class Push {
  isOffered = false;
  /** The server's VAPID key. */
  #key = "";
  /** Set while push is enabled. @type {ServiceWorkerRegistration | undefined} */
  #registration;
  #context;

  /** @param {import("./context.js").Context} context */
  constructor(context) {
    this.#context = context;
  }

  async discover() {
    const info = await this.#context.stream.request("get", xml`<query xmlns="${NS.info}"/>`);
    this.isOffered = children(info, "feature").some((feature) => attr(feature, "var") === NS.webPush);
    // An offline logout needs the key to recognize the subscription of an earlier visit.
    if (this.isOffered && globalThis.navigator?.serviceWorker) await this.#readKey().catch(() => {});
  }

  async #readKey() {
    this.#key = text(await this.#context.stream.request("get", xml`<key xmlns="${NS.webPush}"/>`)).trim();
  }

  /** @param {PushSubscription} subscription */
  #hasServerKey(subscription) {
    return base64Url(subscription.options.applicationServerKey) === this.#key;
  }

  /** @param {"enable" | "disable"} name @param {PushSubscription} subscription @param {Xml} [options] */
  async #request(name, { endpoint }, options) {
    const { stream } = this.#context;
    const node = base64Url(await crypto.subtle.digest("SHA-256", utf8(endpoint)));
    const jid = domainOf(stream.user);
    await stream.request("set", xml`<${name} xmlns="${NS.push}" jid="${jid}" node="${node}">${options}</${name}>`);
  }

  /** @param {ServiceWorkerRegistration} registration */
  async enable(registration) {
    if (!this.isOffered || !registration.pushManager) {
      throw new ChatError("service-unavailable", "the server or browser has no Web Push");
    }
    this.#registration = registration;
    try {
      await this.#register();
    } catch (error) {
      if (hasCode(error, "not-allowed", "forbidden")) await this.disable();
      throw error;
    }
  }

  #register = coalesce(async () => {
    const manager = this.#registration?.pushManager;
    if (!manager) return;
    await this.#readKey();
    let subscription = await manager.getSubscription();
    const hasExpired = (subscription?.expirationTime ?? Infinity) <= this.#context.now();
    if (!subscription || hasExpired || !this.#hasServerKey(subscription)) {
      // A browser refuses a second key.
      if (subscription) await this.#remove(subscription);
      const applicationServerKey = fromBase64Url(this.#key);
      subscription = await manager.subscribe({ userVisibleOnly: true, applicationServerKey }).catch((cause) => {
        const code = cause.name === "NotAllowedError" ? "not-allowed" : "service-unavailable";
        throw new ChatError(code, cause.message, { cause });
      });
    }
    // The user has logged out in the meantime.
    if (!this.#registration) return this.#remove(subscription);
    const { endpoint, keys } = subscription.toJSON();
    const fields = { service: "webpush", endpoint, p256dh: keys?.p256dh, auth: keys?.auth };
    await this.#request("enable", subscription, form(`${NS.pubsub}#publish-options`, fields));
  });

  /** The server holds pushes back only for the session that has registered last. */
  startSession() {
    return retry(this.#register);
  }

  /** @param {PushSubscription} subscription */
  async #remove(subscription) {
    const disabled = this.#request("disable", subscription).catch(() => {});
    await subscription.unsubscribe();
    if (this.#context.stream.state === "online") await within(DISABLE_WAIT_MS, disabled).catch(tolerate("timeout"));
  }

  async disable() {
    const own = this.#registration;
    this.#registration = undefined;
    const registrations = own ? [own] : this.#key ? await globalThis.navigator?.serviceWorker?.getRegistrations() : [];
    for (const registration of registrations ?? []) {
      const subscription = await registration.pushManager?.getSubscription();
      // The application can have its own subscriptions.
      if (subscription && this.#hasServerKey(subscription)) await this.#remove(subscription);
    }
  }
}
