// Authentication with a login token, a password or a saved device token (XEP-0388, XEP-0484).

import { Socket } from "./socket.js";
import { ChatError, base64, domainOf, nameOf, randomId, utf8, within } from "./util.js";
import { NS, attr, child, children, readError, text, xml } from "./xml.js";

/** @import { ConnectOptions } from "../althing.js" */
/** @import { Element } from "./parser.js" */

const DEVICE_MECHANISM = "HT-SHA-256-NONE";
export const LOGIN_TIMEOUT_MS = 30_000;

/** A failure that a retry cannot fix. */
export class LoginRefused extends ChatError {}

/**
 * Whether the user must log in at the provider again. Only the text distinguishes this from a throttled login.
 * @param {unknown} error
 */
export const isSuspension = (error) => error instanceof ChatError &&
  error.code === "policy-violation" && error.message.startsWith("your access is suspended");

/**
 * Whether the server has ended a session because its login was revoked. Only the text distinguishes this from a
 * disabled account. A refused login never says so, because a token is also unknown after a restore.
 * @param {unknown} error
 */
export const isRevocation = (error) => error instanceof ChatError &&
  error.code === "not-authorized" && error.message === "the login of this device was revoked";

// The first match counts, because browsers also name their ancestors.
const BROWSERS = {
  Edge: /Edg\w*\//, Opera: /OPR\//, Firefox: /Firefox|FxiOS/, Chrome: /Chrome|CriOS/, Safari: /Safari/,
};
const SYSTEMS = {
  Android: /Android/, iPad: /iPad/, iPhone: /iPhone/, ChromeOS: /CrOS/, Windows: /Windows/,
  macOS: /Mac OS/, Linux: /Linux/,
};

/** A name for the user's list of devices, such as "Firefox on Linux". It is empty outside browsers. */
export function describeDevice(agent = globalThis.navigator?.userAgent ?? "") {
  return [BROWSERS, SYSTEMS]
    .flatMap((names) => Object.entries(names).find(([, pattern]) => pattern.test(agent))?.[0] ?? [])
    .join(" on ");
}

/** @param {string} token */
async function prove(token) {
  const key = await crypto.subtle.importKey("raw", utf8(token), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  return new Uint8Array(await crypto.subtle.sign("HMAC", key, utf8("Initiator")));
}

/** @param {Element | undefined} list @param {string} mechanism */
const offers = (list, mechanism) => children(list, "mechanism").map(text).includes(mechanism);

/** @param {string} user */
const keyOf = (user) => `althing:${user}`;

/** @param {ConnectOptions["storage"]} storage @param {string} user @param {{id: string, token: string}} device */
export const saveDevice = (storage, user, { id, token }) => storage?.setItem(keyOf(user), `${id} ${token}`);

export class Login {
  /** The password of an unconfirmed change. It is tried if the old credentials fail. @type {string | undefined} */
  nextPassword;
  #name;
  #token;
  #password;
  #storage;
  #user;

  /** @param {string} user @param {ConnectOptions} options */
  constructor(user, { token, password, storage }) {
    this.#name = nameOf(user);
    this.#token = token;
    this.#password = password;
    // Pages without TLS have no `crypto.subtle`.
    this.#storage = crypto.subtle && !token ? storage : undefined;
    this.#user = user;
  }

  /** The device's id and token. They are read for each login, since another tab can rotate the token. */
  #load() {
    const [id, token] = this.#storage?.getItem(keyOf(this.#user))?.split(" ") ?? [];
    return id && token ? { id, token } : undefined;
  }

  /** Uses `nextPassword` from now on. Returns whether there is a device token, which the change has revoked. */
  switchPassword() {
    if (this.nextPassword) this.#password = this.nextPassword;
    this.nextPassword = undefined;
    return Boolean(this.#load());
  }

  /** Removes the device token from the storage, and returns it. */
  forget() {
    const device = this.#load();
    this.#storage?.removeItem(keyOf(this.#user));
    return device;
  }

  /**
   * Authenticates a new connection, and returns the stream features that follow.
   * @param {Socket} socket @param {{id: string, token: string}} [revoked] a token to invalidate
   */
  async authenticate(socket, revoked) {
    const features = await socket.read();
    const sasl2 = child(features, "authentication", NS.sasl2);
    const hasDevices = this.#storage && offers(child(child(sasl2, "inline"), "fast", NS.fast), DEVICE_MECHANISM);
    const secret = this.#token ? await this.#token() : this.#password;
    const device = revoked ?? this.#load();
    const id = device?.id ?? randomId();
    /** @param {string} mechanism @param {string} data @param {import("./xml.js").Xml} request */
    const asDevice = (mechanism, data, request) =>
      xml`<authenticate xmlns="${NS.sasl2}" mechanism="${mechanism}"><initial-response>${data}</initial-response>
        <user-agent id="${id}"><software>Web chat</software><device>${describeDevice()}</device></user-agent>
        ${request}</authenticate>`;

    if (secret && !revoked) {
      if (!offers(child(features, "mechanisms", NS.sasl), "PLAIN")) {
        const reason = "the server offers no PLAIN login: use wss://, and check auth.mechanisms";
        throw new LoginRefused("invalid-mechanism", reason);
      }
      const data = base64(utf8(`\0${this.#name}\0${secret}`));
      const request = xml`<request-token xmlns="${NS.fast}" mechanism="${DEVICE_MECHANISM}"/>`;
      if (hasDevices) socket.write(asDevice("PLAIN", data, request));
      else socket.write(xml`<auth xmlns="${NS.sasl}" mechanism="PLAIN">${data}</auth>`);
    } else if (device && hasDevices) {
      const data = base64([...utf8(`${this.#name}\0`), ...(await prove(device.token))]);
      socket.write(asDevice(DEVICE_MECHANISM, data, xml`<fast xmlns="${NS.fast}" invalidate="${revoked ? 1 : 0}"/>`));
    } else {
      throw new LoginRefused("not-authorized", "a password or token is needed");
    }

    const response = await socket.read();
    if (response.localName !== "success") {
      const error = readError(response);
      if (error.code === "temporary-auth-failure") throw error;
      const hasNewer = this.#token
        ? error.code === "credentials-expired"
        : this.nextPassword || this.#load()?.token !== device?.token;
      this.switchPassword();
      throw hasNewer ? error : new LoginRefused(error.code, error.message);
    }
    const issued = attr(child(response, "token", NS.fast), "token");
    if (issued && !revoked) {
      saveDevice(this.#storage, this.#user, { id, token: issued });
      // Otherwise a revoked device would simply log in again.
      this.#password = undefined;
    }
    if (!hasDevices) socket.openStream();
    return socket.read();
  }
}

/**
 * Invalidates a device token that is no longer stored, by a last login (XEP-0484 §3.6).
 * Rejects with `LoginRefused` if the token is already invalid.
 * @param {string} url @param {string} user @param {{id: string, token: string}} device
 */
export async function revokeDevice(url, user, device) {
  const storage = { getItem: () => `${device.id} ${device.token}`, setItem() {}, removeItem() {} };
  const socket = new Socket(url, domainOf(user));
  const login = new Login(user, { url, user, storage });
  await within(LOGIN_TIMEOUT_MS, login.authenticate(socket, device)).finally(() => socket.close());
}
