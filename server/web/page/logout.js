// A logout ends every login in this browser: those of the web chat in all tabs, and that of the account page.
//
// No step depends on the network or on another tab, which may be frozen, discarded, or closed and reopened later. Each
// logout gets an id on the device, and a tab's own storage is valid only until that id changes.
//
// The account page loads this file too, as /account/logout.js, so it has no imports.

/** The id of the last logout: on the device, and in each tab as far as its storage is up to date. */
const LOGOUT_KEY = "althing-chat-logout";
/** The keys of the page and the library. */
const OWN_KEY = /^althing(:|-chat-)/;
/** The library saves a device's id and token under this prefix and the user's address. */
export const LOGIN_PREFIX = "althing:";
/** See outbox.js. */
export const OUTBOX_PREFIX = "althing-chat-drafts:";
/** A Web Lock that each tab shares while it has unsent messages, because no other tab can read its storage. */
export const UNSENT_LOCK = "althing-chat-unsent";

/** Set by server/modules/src/invitations/chat_login.rs. */
export const INVITATION_COOKIE = "__Host-althing-login";
/** Makes the server ignore and delete its own cookies, which scripts cannot do. See portal/cookies.rs. */
const PENDING_COOKIE = "althing-pending-logout";
/** Outlasts all cookies of the server. */
const PENDING_SECONDS = 24 * 3_600;
const REQUEST_TIMEOUT_MS = 5_000;

/** @typedef {{ user: string, id: string, token: string }} SavedLogin */

/** Browsers that block site data throw on access. A login then lasts until the page is closed. */
function openStorages() {
  try {
    return { tab: sessionStorage, device: localStorage };
  } catch {
    return {};
  }
}

export const { tab, device } = openStorages();

/** The id of this browser's last logout. */
export const lastLogout = () => device?.getItem(LOGOUT_KEY) ?? null;
/** The last logout that this page has acted on. */
let knownLogout = lastLogout();

/** The web chat's data in a storage. @param {Storage | undefined} storage @returns {[string, string][]} */
export const entriesOf = (storage) =>
  Object.entries(storage ?? {}).filter(([key]) => OWN_KEY.test(key) && key !== LOGOUT_KEY);

/** Removes all data of the web chat, and returns the logins in it. @param {Storage | undefined} storage */
function erase(storage) {
  /** @type {SavedLogin[]} */
  const logins = [];
  for (const [key, value] of entriesOf(storage)) {
    storage?.removeItem(key);
    const [id, token] = value.split(" ");
    if (key.startsWith(LOGIN_PREFIX) && id && token) logins.push({ user: key.slice(LOGIN_PREFIX.length), id, token });
  }
  return logins;
}

/** Erases this tab's storage if there has been a logout since its last use. Returns the logins to revoke. */
export function eraseOutdatedTab() {
  const logout = lastLogout();
  if (!logout || tab?.getItem(LOGOUT_KEY) === logout) return [];
  const logins = erase(tab);
  tab?.setItem(LOGOUT_KEY, logout);
  return logins;
}

/** Whether a stored outbox has more than drafts. @param {string} text */
function hasUnsentEntry(text) {
  try {
    return [...new Map(JSON.parse(text)).values()].some((entry) => entry?.owner);
  } catch {
    // The outbox cannot read it either.
    return false;
  }
}

/** Whether a logout would delete a message or an upload, in any tab. */
export async function hasUnsentMessages() {
  const stored = [...entriesOf(tab), ...entriesOf(device)];
  if (stored.some(([key, text]) => key.startsWith(OUTBOX_PREFIX) && hasUnsentEntry(text))) return true;

  // Pages without TLS have no locks, and a browser that blocks site data refuses them.
  const locks = await navigator.locks?.query().catch(() => undefined);
  return locks?.held?.some(({ name }) => name === UNSENT_LOCK) ?? false;
}

const isSecure = () => location.protocol === "https:";
const pendingCookie = () => (isSecure() ? `__Host-${PENDING_COOKIE}` : PENDING_COOKIE);

/**
 * Ends all logins immediately, since the user can close the tab at any moment. Returns those to revoke.
 * The caller continues with `finishLogout` and `endNotifications`.
 */
export function logOutOfBrowser() {
  // First, because the account page reloads in other tabs as soon as they notice.
  const attributes = `Max-Age=${PENDING_SECONDS}; Path=/; SameSite=Lax${isSecure() ? "; Secure" : ""}`;
  document.cookie = `${pendingCookie()}=1; ${attributes}`;
  document.cookie = `${INVITATION_COOKIE}=; Max-Age=0; Path=/; Secure`;

  const logins = [...erase(device), ...erase(tab)];
  const logout = crypto.getRandomValues(new Uint32Array(2)).join("-");
  for (const storage of [device, tab]) storage?.setItem(LOGOUT_KEY, logout);
  knownLogout = lastLogout();
  return logins;
}

/**
 * Lets the server delete its cookies, if that is still due. It never rejects, and can be repeated.
 * @param {URLSearchParams} [fields] the account page's form
 */
export async function finishLogout(fields) {
  if (!fields && !document.cookie.split("; ").includes(`${pendingCookie()}=1`)) return;
  await fetch("/account/logout", {
    method: "POST",
    body: fields,
    redirect: "manual",
    // Under the chat's own policy, some browsers send `Origin: null`.
    referrerPolicy: "same-origin",
    signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
  }).catch(console.warn);
}

/** Closes the chat's notifications, and ends its push subscription. The push service then tells the server. */
export async function endNotifications() {
  const scope = new URL("/chat/", location.origin).href;
  const registration = device && (await navigator.serviceWorker?.getRegistration(scope));
  // A web site on the same origin can have a worker with a wider scope.
  if (registration?.scope !== scope) return;

  for (const notification of (await registration.getNotifications?.()) ?? []) notification.close();
  await (await registration.pushManager?.getSubscription())?.unsubscribe();
}

/** Calls `listener` after each logout on another page. A page has one listener. @param {() => void} listener */
export function onLogoutElsewhere(listener) {
  function check() {
    if (lastLogout() === knownLogout) return;
    knownLogout = lastLogout();
    listener();
  }
  addEventListener("storage", check);
  // A page in the browser's back-forward cache gets no storage events.
  addEventListener("pageshow", check);
}
