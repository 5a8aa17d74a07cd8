// The controls for notifications: a bell with its dialog, and an offer above the conversation list.

import { show } from "./dialogs.js";
import { button, fill, h, icon, iconButton, update } from "./dom.js";
import { t } from "./language.js";
import { explain } from "./text.js";

/** @import { Notifier } from "./notifications.js" */
/** @import { LoginStorage } from "./storage.js" */

const DISMISSED_KEY = "althing-chat-offer-dismissed";

const sentences = () => ({
  unsupported: [
    t("This browser cannot show notifications here."),
    t("On an iPhone or iPad, choose Share, then Add to Home Screen, and open the chat from there."),
  ],
  blocked: [
    t("Your browser blocks notifications from this site."),
    t("Allow them in the site settings, next to the address bar, and then come back."),
  ],
  off: [t("Notifications are off on this device.")],
  pending: [t("Notifications are on while this page is open.")],
  active: [t("Notifications are on, even when this page is closed.")],
  failed: [
    t("Notifications are on, but only while this page is open."),
    t("Push messages are unavailable in this browser or on this server."),
  ],
});

/** Returns the content for the element's slots. @param {Notifier} notifier @param {LoginStorage} storage */
export function renderBell(notifier, storage) {
  const bell = iconButton("bell", t("Notifications"), openDialog);
  const offer = h("div", { slot: "notice", class: "offer" });
  const status = h("p", { role: "status" });
  const controls = h("div", { class: "stack", tabindex: "-1" });

  function openDialog() {
    render();
    show({ root: document.body }, t("Notifications"), status, controls);
  }

  /** @param {Promise<unknown>} change */
  const watch = (change) => change.catch((error) => fill(status, explain(error)));

  function dismiss() {
    storage.setItem(DISMISSED_KEY, "yes");
    render();
  }

  function render() {
    const { state, push } = notifier;
    const { isOnDevice } = storage;
    fill(bell, icon(state === "on" ? "bell" : "muted"));
    update(status, [state, push], () => [sentences()[state === "on" ? push : state].join(" ")]);
    update(controls, [state, isOnDevice], () => [
      state === "off" && !isOnDevice &&
        h("small", {}, t("Turning them on keeps you logged in on this device until you log out.")),
      state === "off" && button(t("Turn on"), () => watch(notifier.turnOn()), "primary"),
      state === "on" && button(t("Turn off"), () => watch(notifier.turnOff())),
    ]);
    if (state === "on") storage.setItem(DISMISSED_KEY, "yes");
    offer.hidden = state !== "off" || Boolean(storage.getItem(DISMISSED_KEY));
  }

  fill(offer, button(t("Get notified of new messages"), openDialog, "grow"),
    iconButton("close", t("Not now"), dismiss));
  notifier.addEventListener("change", render);
  render();
  return [offer, bell];
}
