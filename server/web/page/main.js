// The page at /chat/: login, the window title and the browser's history.

import { connect } from "../althing.js";
import { form } from "./dialogs.js";
import { button, fill, h, link } from "./dom.js";
import { AlthingChat } from "./element.js";
import { settings } from "./settings.js";
import { APPS_URL, codeOf, explain, toAddress, toConversation } from "./text.js";

/** @import { Chat } from "../althing.js" */

const USER_KEY = "althing-chat-user";
const TITLE = `Chat · ${settings.domain}`;
const url = settings.websocketUrl ?? `${location.origin.replace("http", "ws")}/xmpp-websocket`;
const parameters = new URLSearchParams(location.hash.slice(1));

/** Browsers that block site data throw on access. The login then lasts until the page is closed. */
function openStorages() {
  try {
    return { tab: sessionStorage, device: localStorage };
  } catch {
    return {};
  }
}

const storages = openStorages();

function showLogin(address = "", notice = "") {
  const user = h("input", { value: address, required: true, autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const password = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const remember = h("input", { type: "checkbox" });
  const fields = [
    h("label", {}, "User name", user),
    h("label", {}, "Password", password),
    storages.device && h("label", { class: "check" }, remember, "Stay logged in on this device"),
  ];
  async function logIn() {
    const storage = remember.checked ? storages.device : storages.tab;
    const options = { url, user: toAddress(user.value, settings.domain), password: password.value, ...(storage && { storage }) };
    const chat = await connect(options).catch((error) => {
      throw codeOf(error) === "not-authorized" ? new Error("Wrong user name or password.") : error;
    });
    storages.tab?.removeItem(USER_KEY);
    storage?.setItem(USER_KEY, chat.user);
    showChat(chat, storage);
  }
  document.title = TITLE;
  fill(document.body, h("main", { class: "login" },
    h("img", { src: "page/icon.svg", alt: "" }),
    h("h1", {}, `Chat on ${settings.domain}`),
    notice && h("p", { class: "error", role: "alert" }, notice),
    form("Log in", fields, logIn),
    h("small", {}, "For calls and end-to-end encryption, use ", link(APPS_URL, "an XMPP app"), "."),
  ));
  (address ? password : user).focus();
}

/**
 * @param {Chat} chat
 * @param {Storage | undefined} storage
 */
function showChat(chat, storage) {
  const element = new AlthingChat();
  const session = new AbortController();
  const { signal } = session;
  const detailOf = (/** @type {Event} */ event) => /** @type {CustomEvent} */ (event).detail;
  function logOut() {
    storage?.removeItem(USER_KEY);
    return chat.logout();
  }
  element.setAttribute("upload-url", settings.uploadUrl ?? "");
  element.append(button("Log out", logOut));
  element.chat = chat;
  element.addEventListener("unread", (event) => (document.title = detailOf(event) ? `(${detailOf(event)}) ${TITLE}` : TITLE));
  element.addEventListener("navigate", (event) => history.pushState({ user: chat.user, id: detailOf(event) }, ""));
  document.title = TITLE;
  fill(document.body, h("main", { class: "full" }, h("h1", { class: "spoken" }, TITLE), element));

  const restore = () => element.open(history.state?.user === chat.user ? history.state.id : null);
  addEventListener("popstate", restore, { signal });
  // Logging out in another tab must not leave this one open.
  addEventListener("storage", () => storage?.getItem(USER_KEY) === chat.user || chat.close(), { signal });
  warnOfUnsentMessages(chat, signal);
  chat.on("state", (state) => {
    if (state !== "closed") return;
    session.abort();
    if (chat.error) showLogin(chat.user, "Your session has ended. Log in again.");
    else showLogin();
  });

  const linked = toConversation(chat, parameters.get("with") ?? "");
  parameters.delete("with");
  // Opening a group would reveal the visitor to it.
  const id = linked && !linked.isGroup && linked.id;
  history.replaceState(id ? { user: chat.user, id } : history.state, "", location.pathname);
  restore();
}

/**
 * Queued messages exist only in memory.
 * @param {Chat} chat
 * @param {AbortSignal} signal
 */
function warnOfUnsentMessages(chat, signal) {
  const unsent = new Set();
  chat.on("conversation", ({ id, messages }) => {
    if (messages.some(({ status }) => status === "sending")) unsent.add(id);
    else unsent.delete(id);
  });
  addEventListener("beforeunload", (event) => unsent.size > 0 && event.preventDefault(), { signal });
}

const saved = [storages.tab, storages.device].find((storage) => storage?.getItem(USER_KEY));
const savedUser = saved?.getItem(USER_KEY);
const wantedUser = parameters.get("user") ?? savedUser ?? "";
if (saved && wantedUser === savedUser) {
  connect({ url, user: wantedUser, storage: saved }).then(
    (chat) => showChat(chat, saved),
    (error) => showLogin(wantedUser, ["not-authorized", "credentials-expired"].includes(codeOf(error)) ? "" : explain(error)),
  );
} else {
  showLogin(wantedUser);
}
