// Where the page keeps a login and its outbox: in the tab, or on the device.

import { LOGIN_PREFIX, OUTBOX_PREFIX, device, entriesOf, lastLogout, tab } from "./logout.js";

export { device, tab };

const USER_KEY = "althing-chat-user";
const TOKEN_LOCK = "althing-chat-token";

/**
 * Runs `work` while no other tab is replacing or erasing the device's token.
 * @template T @param {() => Promise<T>} work @returns {Promise<T>}
 */
export async function withTokenLock(work) {
  return await (device && navigator.locks ? navigator.locks.request(TOKEN_LOCK, work) : work());
}

/** After a logout it is empty and ignores writes, so that nothing returns and the next user's data stays apart. */
export class LoginStorage {
  #storage;
  #logout = lastLogout();
  #isErased = false;

  /** @param {Storage | undefined} storage */
  constructor(storage) {
    this.#storage = storage;
  }

  /** The storage of the login that a reload continues. */
  static find() {
    return new LoginStorage([tab, device].find((storage) => storage?.getItem(USER_KEY)));
  }

  /** Whether this login was erased, or any tab has logged out since it began. */
  get hasEnded() {
    return this.#isErased || this.#logout !== lastLogout();
  }

  get #current() {
    return this.hasEnded ? undefined : this.#storage;
  }

  get isOnDevice() {
    return Boolean(device) && this.#storage === device;
  }

  /** The address of the user who is logged in. */
  get user() {
    return this.getItem(USER_KEY);
  }

  set user(user) {
    if (this.hasEnded) return;
    tab?.removeItem(USER_KEY);
    if (user) this.setItem(USER_KEY, user);
    else this.removeItem(USER_KEY);
  }

  /**
   * Erases a login that the server has revoked: its token, its address, and its drafts and unsent messages.
   * Resolves with whether it has done so.
   * @param {string} user
   */
  eraseRevoked(user) {
    const revoked = this.getItem(LOGIN_PREFIX + user);
    return withTokenLock(async () => {
      // A password change in another tab revokes the shared token too, but continues with a new one.
      if (this.getItem(LOGIN_PREFIX + user) !== revoked) return false;

      this.removeItem(LOGIN_PREFIX + user);
      this.removeItem(OUTBOX_PREFIX + user);
      if (this.user === user) this.removeItem(USER_KEY);
      // The closed chat may still report its unsent messages.
      this.#isErased = true;
      return true;
    });
  }

  /** Makes the login outlast its tab. */
  moveToDevice() {
    if (!tab || !device || this.isOnDevice || this.hasEnded) return;
    for (const [key, value] of entriesOf(tab)) {
      device.setItem(key, value);
      tab.removeItem(key);
    }
    this.#storage = device;
  }

  /** @param {string} key */
  getItem(key) {
    return this.#current?.getItem(key) ?? null;
  }

  /** @param {string} key @param {string} value */
  setItem(key, value) {
    this.#current?.setItem(key, value);
  }

  /** @param {string} key */
  removeItem(key) {
    this.#current?.removeItem(key);
  }
}
