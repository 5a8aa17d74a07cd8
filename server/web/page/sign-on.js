// Logins that begin on another page: at a single sign-on provider, or in the form of an invitation.

import { saveDevice } from "../lib/login.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { INVITATION_COOKIE } from "./logout.js";
import { LoginStorage, device, tab } from "./storage.js";

/** Keeps the user's choices while the tab is at the provider. */
const CHOICES_KEY = "althing-chat-sign-on";
const COOKIE_PREFIX = `${INVITATION_COOKIE}=`;

/** @typedef {{ isRemembered?: boolean, conversation?: string | null, invitation?: string | null }} Choices */

/**
 * The link is visible if the domain in `user` has a provider. The page's `form-action` rules out a form.
 * @param {{ domain: string, singleSignOn?: boolean }} home the page's own domain
 * @param {HTMLInputElement} user
 * @param {() => Choices} readChoices
 */
export function renderSignOnLink(home, user, readChoices) {
  const click = () => tab?.setItem(CHOICES_KEY, JSON.stringify(readChoices()));
  const link = h("a", { class: "button primary", hidden: true, click }, t("Log in with single sign-on"));
  async function update() {
    const typed = user.value;
    const domain = typed.trim().split("@")[1]?.toLowerCase() || home.domain;
    const query = new URLSearchParams({ domain });
    const settings = domain === home.domain ? home : await (await fetch(`settings.json?${query}`)).json();
    if (typed !== user.value) return;
    link.hidden = !settings.singleSignOn;
    link.href = `/sso/login?${new URLSearchParams({ domain: settings.domain, to: "chat" })}`;
  }
  user.addEventListener("change", () => update().catch(console.error));
  update().catch(console.error);
  return link;
}

/**
 * Trades the cookie of a completed login for its single-use ticket.
 * @returns {Promise<Choices & { user: string, ticket: string }>}
 */
export async function takeTicket() {
  const choices = JSON.parse(tab?.getItem(CHOICES_KEY) ?? "{}");
  tab?.removeItem(CHOICES_KEY);
  // Under the page's own policy, some browsers send `Origin: null`.
  const response = await fetch("/sso/ticket", { method: "POST", referrerPolicy: "same-origin" });
  if (!response.ok) throw new Error(t("This login has expired. Log in again."));
  return { ...choices, ...(await response.json()) };
}

/**
 * Saves the login that an invitation or a password link has left in a cookie. Returns whether there was one.
 * The cookie lacks the device's id, which only the link on the page after the form has.
 * @param {URLSearchParams} link the parameters of this page
 */
export function takeInvitationLogin(link) {
  const id = link.get("device");
  const cookie = tab && document.cookie.split("; ").find((entry) => entry.startsWith(COOKIE_PREFIX));
  const { user, token, remember } = Object.fromEntries(new URLSearchParams(cookie?.slice(COOKIE_PREFIX.length)));
  if (!user || !id || !token || link.get("user") !== user) return false;

  document.cookie = `${COOKIE_PREFIX}; Max-Age=0; Path=/; Secure`;
  const storage = new LoginStorage(remember ? device : tab);
  saveDevice(storage, user, { id, token });
  storage.user = user;
  return true;
}
