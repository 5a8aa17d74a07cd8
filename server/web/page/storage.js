// Where the page keeps a login and its outbox: in the tab, or on the device.

const USER_KEY = "althing-chat-user";
/** The prefix of all keys of the page and the library. */
const PREFIX = "althing";

/** Browsers that block site data throw on access. The login then lasts until the page is closed. */
function openStorages() {
  try {
    return { tab: sessionStorage, device: localStorage };
  } catch {
    return {};
  }
}

export const { tab, device } = openStorages();

export class LoginStorage {
  #storage;

  /** @param {Storage | undefined} storage */
  constructor(storage) {
    this.#storage = storage;
  }

  /** The storage of the login that a reload continues. */
  static find() {
    return new LoginStorage([tab, device].find((storage) => storage?.getItem(USER_KEY)));
  }

  get isOnDevice() {
    return Boolean(device) && this.#storage === device;
  }

  /** The address of the user who is logged in. */
  get user() {
    return this.getItem(USER_KEY);
  }

  set user(user) {
    tab?.removeItem(USER_KEY);
    if (user) this.setItem(USER_KEY, user);
    else this.removeItem(USER_KEY);
  }

  /** Makes the login outlast its tab. */
  moveToDevice() {
    if (!tab || !device || this.isOnDevice) return;
    for (const [key, value] of Object.entries(tab).filter(([name]) => name.startsWith(PREFIX))) {
      device.setItem(key, value);
      tab.removeItem(key);
    }
    this.#storage = device;
  }

  /** @param {string} key */
  getItem(key) {
    return this.#storage?.getItem(key) ?? null;
  }

  /** @param {string} key @param {string} value */
  setItem(key, value) {
    this.#storage?.setItem(key, value);
  }

  /** @param {string} key */
  removeItem(key) {
    this.#storage?.removeItem(key);
  }
}
