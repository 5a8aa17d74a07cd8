// Single sign-on: the link to the provider, and the ticket with which the browser returns.

import { h } from "./dom.js";
import { tab } from "./storage.js";

/** Keeps the user's choices while the tab is at the provider. */
const CHOICES_KEY = "althing-chat-sign-on";

/** @typedef {{ isRemembered?: boolean, conversation?: string | null }} Choices */

/**
 * The link is visible if the domain in `user` has a provider. A form could not lead there, because of the page's `form-action`.
 * @param {{ domain: string, singleSignOn?: boolean }} home the page's own domain
 * @param {HTMLInputElement} user
 * @param {() => Choices} readChoices
 */
export function renderSignOnLink(home, user, readChoices) {
  const click = () => tab?.setItem(CHOICES_KEY, JSON.stringify(readChoices()));
  const link = h("a", { class: "button primary", hidden: true, click }, "Log in with single sign-on");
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
  if (!response.ok) throw new Error("This login has expired. Log in again.");
  return { ...choices, ...(await response.json()) };
}
