// The page at /chat/: login, the window title and the browser's history.

import { connect } from "../althing.js";
import { LoginRefused, isSuspension } from "../lib/login.js";
import { ChatError, backOff } from "../lib/util.js";
import { attention, reportPresence } from "./attention.js";
import { renderBell } from "./bell.js";
import { form } from "./dialogs.js";
import { button, fill, h, link } from "./dom.js";
import { AlthingChat } from "./element.js";
import { t } from "./language.js";
import { Notifier, dismissOtherUser } from "./notifications.js";
import { Outbox } from "./outbox.js";
import { settings } from "./settings.js";
import { renderSignOnLink, takeInvitationLogin, takeTicket } from "./sign-on.js";
import { LoginStorage, device, tab } from "./storage.js";
import { APPS_URL, codeOf, describeLimits, explain, toAddress, toConversation } from "./text.js";

/** @import { Chat, ConnectOptions, Conversation } from "../althing.js" */

/** Limits the pause between attempts to about 6 seconds, because the user is watching. */
const MAX_BACKOFF_STEP = 5;
const title = () => `${t("Chat")} · ${settings.domain}`;
const sessionEnded = () => t("Your session has ended. Log in again.");
const url = settings.websocketUrl ?? `${location.origin.replace("http", "ws")}/xmpp-websocket`;
const parameters = new URLSearchParams(location.hash.slice(1));

/** Opens the conversation that a link or a notification has asked for. */
let followLink = () => {};

/** Only a refusal ends the attempts, so an outage never asks for the password. @param {ConnectOptions} options */
async function connectWithRetries(options) {
  const status = h("p", { role: "status" }, t("Connecting…"));
  fill(document.body, h("main", { class: "note full" }, status));
  for (let failures = 0; ; failures += 1) {
    try {
      return await connect(options);
    } catch (error) {
      if (!(error instanceof ChatError) || error instanceof LoginRefused || isSuspension(error)) throw error;
      console.warn(error);
    }
    const text = navigator.onLine ? t("The server cannot be reached. Retrying…") : t("You are offline. Retrying…");
    // Screen readers announce each change.
    if (status.textContent !== text) fill(status, text);
    await backOff(Math.min(failures, MAX_BACKOFF_STEP));
  }
}

/** @param {string} user @param {string} password or a ticket */
async function logIn(user, password, isRemembered = false, openChat = connect) {
  const storage = new LoginStorage(isRemembered ? device : tab);
  const chat = await openChat({ url, user, password, ...(tab && { storage }) });
  storage.user = chat.user;
  if (storage.isOnDevice) await dismissOtherUser(chat.user).catch(console.error);
  showChat(chat, storage);
}

async function finishSignOn() {
  history.replaceState(null, "", location.pathname);
  const { user, ticket, isRemembered, conversation } = await takeTicket();
  if (conversation) parameters.set("with", conversation);
  await logIn(user, ticket, isRemembered, connectWithRetries);
}

function showLogin(address = "", notice = "") {
  const user = h("input", {
    value: address, required: true, autocomplete: "username", autocapitalize: "none", spellcheck: "false",
  });
  const password = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const remember = h("input", { type: "checkbox", checked: matchMedia("(display-mode: standalone)").matches });
  const fields = [
    h("label", {}, t("User name"), user),
    h("label", {}, t("Password"), password),
    device && h("label", { class: "check" }, remember, t("Stay logged in on this device")),
  ];
  const { domain } = settings;
  const submit = () => logIn(toAddress(user.value, domain), password.value, remember.checked).catch((error) => {
    throw codeOf(error) === "not-authorized" ? new Error(t("Wrong user name or password.")) : error;
  });
  const readChoices = () => ({ isRemembered: remember.checked, conversation: parameters.get("with") });
  const signOn = renderSignOnLink(settings, user, readChoices);
  document.title = title();
  fill(document.body, h("main", { class: "login" },
    h("img", { src: "page/icon.svg", alt: "" }),
    h("h1", {}, t("Chat on {domain}", { domain })),
    notice && h("p", { class: "error", role: "alert" }, notice),
    form(t("Log in"), fields, submit),
    signOn,
    h("small", {}, link(APPS_URL, describeLimits(settings.teamMode))),
  ));
  if (signOn.hidden) (address ? password : user).focus();
  else signOn.focus();
}

/** @param {Chat} chat @param {LoginStorage} storage */
function showChat(chat, storage) {
  const element = new AlthingChat();
  const session = new AbortController();
  const { signal } = session;
  const detailOf = (/** @type {Event} */ event) => /** @type {CustomEvent} */ (event).detail;
  /** @type {() => string | null} */
  const findOpen = () => (history.state?.user === chat.user ? history.state.id : null);
  const notifier = new Notifier(chat, storage, signal);
  reportPresence(chat, attention(), signal);
  function logOut() {
    notifier.forget();
    const clearOutbox = () => [tab, device].forEach((place) => Outbox.clear(place, chat.user));
    clearOutbox();
    // An upload can finish before the chat has closed.
    signal.addEventListener("abort", clearOutbox);
    storage.user = null;
    return chat.logout();
  }
  element.setAttribute("upload-url", settings.uploadUrl ?? "");
  element.toggleAttribute("team-mode", settings.teamMode === true);
  element.setAttribute("account-url", `${location.origin}/account?${new URLSearchParams({ user: chat.user })}`);
  element.append(...renderBell(notifier, storage), button(t("Log out"), logOut));
  element.storage = storage;
  element.chat = chat;
  element.addEventListener("unread", (event) => {
    document.title = detailOf(event) ? `(${detailOf(event)}) ${title()}` : title();
  });
  element.addEventListener("navigate", (event) => history.pushState({ user: chat.user, id: detailOf(event) }, ""));
  document.title = title();
  fill(document.body, h("main", { class: "full" }, h("h1", { class: "spoken" }, title()), element));

  const restore = () => element.open(toConversation(chat, findOpen() ?? "")?.id ?? null);
  addEventListener("popstate", restore, { signal });
  // Logging out in another tab must not leave this one open.
  addEventListener("storage", () => storage.user === chat.user || chat.close(), { signal });
  warnOfUnsentMessages(chat, Outbox.of(chat, storage), signal);
  chat.on("state", (state) => {
    if (state !== "closed") return;
    session.abort();
    followLink = () => {};
    if (chat.error) showLogin(chat.user, sessionEnded());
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
  history.replaceState({ ...history.state, failedLoads: 0 }, "", location.pathname);
  restore();
  followLink();
}

/**
 * A conversation that has notified the user is on the first page.
 * @param {Chat} chat @param {Conversation} conversation
 */
const isListed = (chat, conversation) =>
  chat.conversations().then(({ items }) => items.includes(conversation), () => false);

/**
 * A closed page sends nothing, even if its outbox is stored.
 * @param {Chat} chat @param {Outbox} outbox @param {AbortSignal} signal
 */
function warnOfUnsentMessages(chat, outbox, signal) {
  const unsent = new Set();
  chat.on("conversation", ({ id, messages }) => {
    if (messages.some(({ status }) => status === "sending")) unsent.add(id);
    else unsent.delete(id);
  });
  const isSending = () => unsent.size > 0 || outbox.isUploading;
  addEventListener("beforeunload", (event) => isSending() && event.preventDefault(), { signal });
}

navigator.serviceWorker?.addEventListener("message", ({ data }) => {
  parameters.set("user", data.user);
  parameters.set("with", data.conversation);
  followLink();
});

async function start() {
  if (parameters.has("sso")) return finishSignOn();
  const isInvited = takeInvitationLogin(parameters.get("user") ?? LoginStorage.find().user);
  const storage = LoginStorage.find();
  const user = parameters.get("user") ?? storage.user ?? "";
  if (user !== storage.user) return showLogin(user);
  if (isInvited && storage.isOnDevice) await dismissOtherUser(user).catch(console.error);
  try {
    showChat(await connectWithRetries({ url, user, storage }), storage);
  } catch (error) {
    const needsLogin = isSuspension(error) || ["not-authorized", "credentials-expired"].includes(codeOf(error));
    showLogin(user, needsLogin ? "" : explain(error));
  }
}

start().catch((error) => showLogin("", codeOf(error) === "not-authorized" ? sessionEnded() : explain(error)));
