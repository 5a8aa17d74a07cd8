// The page at /chat/: login, the window title and the browser's history.

import { connect } from "../althing.js";
import { isSuspension } from "../lib/login.js";
import { renderBell } from "./bell.js";
import { form } from "./dialogs.js";
import { button, fill, h, link } from "./dom.js";
import { Drafts } from "./drafts.js";
import { AlthingChat } from "./element.js";
import { Notifier, dismissOtherUser } from "./notifications.js";
import { settings } from "./settings.js";
import { renderSignOnLink, takeTicket } from "./sign-on.js";
import { LoginStorage, device, tab } from "./storage.js";
import { APPS_URL, codeOf, explain, toAddress, toConversation } from "./text.js";

/** @import { Chat, Conversation } from "../althing.js" */

const TITLE = `Chat · ${settings.domain}`;
const SESSION_ENDED = "Your session has ended. Log in again.";
const url = settings.websocketUrl ?? `${location.origin.replace("http", "ws")}/xmpp-websocket`;
const parameters = new URLSearchParams(location.hash.slice(1));

/** Opens the conversation that a link or a notification has asked for. */
let followLink = () => {};

/** @param {string} user @param {string} password or a ticket */
async function logIn(user, password, isRemembered = false) {
  const storage = new LoginStorage(isRemembered ? device : tab);
  const chat = await connect({ url, user, password, ...(tab && { storage }) });
  storage.user = chat.user;
  if (storage.isOnDevice) await dismissOtherUser(chat.user).catch(console.error);
  showChat(chat, storage);
}

async function finishSignOn() {
  history.replaceState(null, "", location.pathname);
  const { user, ticket, isRemembered, conversation } = await takeTicket();
  if (conversation) parameters.set("with", conversation);
  await logIn(user, ticket, isRemembered);
}

function showLogin(address = "", notice = "") {
  const user = h("input", { value: address, required: true, autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const password = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const remember = h("input", { type: "checkbox", checked: matchMedia("(display-mode: standalone)").matches });
  const fields = [
    h("label", {}, "User name", user),
    h("label", {}, "Password", password),
    device && h("label", { class: "check" }, remember, "Stay logged in on this device"),
  ];
  const submit = () => logIn(toAddress(user.value, settings.domain), password.value, remember.checked).catch((error) => {
    throw codeOf(error) === "not-authorized" ? new Error("Wrong user name or password.") : error;
  });
  const signOn = renderSignOnLink(settings, user, () => ({ isRemembered: remember.checked, conversation: parameters.get("with") }));
  document.title = TITLE;
  fill(document.body, h("main", { class: "login" },
    h("img", { src: "page/icon.svg", alt: "" }),
    h("h1", {}, `Chat on ${settings.domain}`),
    notice && h("p", { class: "error", role: "alert" }, notice),
    form("Log in", fields, submit),
    signOn,
    h("small", {}, "For calls and end-to-end encryption, use ", link(APPS_URL, "an XMPP app"), "."),
  ));
  if (signOn.hidden) (address ? password : user).focus();
  else signOn.focus();
}

/**
 * @param {Chat} chat
 * @param {LoginStorage} storage
 */
function showChat(chat, storage) {
  const element = new AlthingChat();
  const session = new AbortController();
  const { signal } = session;
  const detailOf = (/** @type {Event} */ event) => /** @type {CustomEvent} */ (event).detail;
  /** @type {() => string | null} */
  const findOpen = () => (history.state?.user === chat.user ? history.state.id : null);
  const notifier = new Notifier(chat, storage, findOpen, signal);
  function logOut() {
    notifier.forget();
    for (const place of [tab, device]) new Drafts(place, chat.user).clear();
    storage.user = null;
    return chat.logout();
  }
  element.setAttribute("upload-url", settings.uploadUrl ?? "");
  element.setAttribute("account-url", `${location.origin}/account?${new URLSearchParams({ user: chat.user })}`);
  element.append(...renderBell(notifier, storage), button("Log out", logOut));
  element.storage = storage;
  element.chat = chat;
  element.addEventListener("unread", (event) => (document.title = detailOf(event) ? `(${detailOf(event)}) ${TITLE}` : TITLE));
  element.addEventListener("navigate", (event) => history.pushState({ user: chat.user, id: detailOf(event) }, ""));
  document.title = TITLE;
  fill(document.body, h("main", { class: "full" }, h("h1", { class: "spoken" }, TITLE), element));

  const restore = () => element.open(findOpen());
  addEventListener("popstate", restore, { signal });
  // Logging out in another tab must not leave this one open.
  addEventListener("storage", () => storage.user === chat.user || chat.close(), { signal });
  warnOfUnsentMessages(chat, signal);
  chat.on("state", (state) => {
    if (state !== "closed") return;
    session.abort();
    followLink = () => {};
    if (chat.error) showLogin(chat.user, SESSION_ENDED);
    else showLogin();
  });

  followLink = async () => {
    const isForUser = toConversation(chat, parameters.get("user") || chat.user)?.id === chat.user;
    const linked = isForUser && toConversation(chat, parameters.get("with") ?? "");
    parameters.delete("with");
    // Opening a group that is not in the list would reveal the visitor to it.
    if (!linked || (linked.isGroup && !(await isListed(chat, linked))) || signal.aborted) return;
    history.replaceState({ user: chat.user, id: linked.id }, "");
    restore();
  };
  history.replaceState(history.state, "", location.pathname);
  restore();
  followLink();
}

/**
 * A conversation that has notified the user is on the first page.
 * @param {Chat} chat
 * @param {Conversation} conversation
 */
const isListed = (chat, conversation) => chat.conversations().then(({ items }) => items.includes(conversation), () => false);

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

navigator.serviceWorker?.addEventListener("message", ({ data }) => {
  parameters.set("user", data.user);
  parameters.set("with", data.conversation);
  followLink();
});

const saved = LoginStorage.find();
const wantedUser = parameters.get("user") ?? saved.user ?? "";
if (parameters.has("sso")) {
  finishSignOn().catch((error) => showLogin("", codeOf(error) === "not-authorized" ? SESSION_ENDED : explain(error)));
} else if (wantedUser === saved.user) {
  connect({ url, user: wantedUser, storage: saved }).then(
    (chat) => showChat(chat, saved),
    (error) => {
      const needsLogin = isSuspension(error) || ["not-authorized", "credentials-expired"].includes(codeOf(error));
      showLogin(wantedUser, needsLogin ? "" : explain(error));
    },
  );
} else {
  showLogin(wantedUser);
}
