// The page at /chat/: login, logout, the window title and the browser's history.

import { connect } from "../althing.js";
import { LoginRefused, isRevocation, isSuspension, revokeDevice } from "../lib/login.js";
import { ChatError, Deferred, backOff } from "../lib/util.js";
import { attention, reportPresence } from "./attention.js";
import { renderBell } from "./bell.js";
import { form, show } from "./dialogs.js";
import { button, fill, h, link } from "./dom.js";
import { AlthingChat } from "./element.js";
import { offerInvitation } from "./invitations.js";
import { t } from "./language.js";
import {
  UNSENT_LOCK, endNotifications, eraseOutdatedTab, finishLogout, hasUnsentMessages, logOutOfBrowser, onLogoutElsewhere,
} from "./logout.js";
import { Notifier, dismissOtherUser } from "./notifications.js";
import { Outbox } from "./outbox.js";
import { settings } from "./settings.js";
import { renderSignOnLink, takeInvitationLogin, takeTicket } from "./sign-on.js";
import { LoginStorage, device, tab } from "./storage.js";
import { APPS_URL, codeOf, describeLimits, explain, toAddress, toConversation } from "./text.js";

/** @import { Chat, ConnectOptions, Conversation } from "../althing.js" */
/** @import { SavedLogin } from "./logout.js" */

/** Limits the pause between attempts to about 6 seconds, because the user is watching. */
const MAX_BACKOFF_STEP = 5;
const title = () => `${t("Chat")} · ${settings.domain}`;
const sessionEnded = () => t("Your session has ended. Log in again.");
const url = settings.websocketUrl ?? `${location.origin.replace("http", "ws")}/xmpp-websocket`;
const parameters = new URLSearchParams(location.hash.slice(1));

/** Opens the conversation that a link or a notification has asked for. */
let followLink = () => {};

/** The login that the page shows. @type {{ chat: Chat, outbox: Outbox, session: AbortController } | null} */
let current = null;

/**
 * Only a refusal ends the attempts, so an outage never asks for the password. Returns null after a logout.
 * @param {ConnectOptions} options @param {LoginStorage} storage
 */
async function connectWithRetries(options, storage) {
  const status = h("p", { role: "status" }, t("Connecting…"));
  const leave = button(t("Log out"), askToLogOut);
  leave.hidden = true;
  fill(document.body, h("main", { class: "note full" }, h("div", { class: "stack" }, status, leave)));

  for (let failures = 0; !storage.hasEnded; failures += 1) {
    try {
      return await connect(options);
    } catch (error) {
      if (storage.hasEnded) break;
      if (!(error instanceof ChatError) || error instanceof LoginRefused || isSuspension(error)) throw error;
      console.warn(error);
    }
    const text = navigator.onLine ? t("The server cannot be reached. Retrying…") : t("You are offline. Retrying…");
    // Screen readers announce each change.
    if (status.textContent !== text) fill(status, text);
    leave.hidden = false;
    await backOff(Math.min(failures, MAX_BACKOFF_STEP));
  }
  return null;
}

/**
 * @param {string} user @param {string} password or a ticket
 * @param {typeof connectWithRetries} openChat
 */
async function logIn(user, password, isRemembered = false, openChat = connect) {
  const storage = new LoginStorage(isRemembered ? device : tab);
  const chat = await openChat({ url, user, password, ...(tab && { storage }) }, storage);
  if (!chat) return;

  storage.user = chat.user;
  if (storage.isOnDevice) await dismissOtherUser(chat.user).catch(console.error);
  showChat(chat, storage);
}

async function askToLogOut() {
  if (!current?.outbox.hasUnsent && !(await hasUnsentMessages())) return logOut();
  const dialog = show({ root: document.body }, t("Unsent messages"),
    h("p", {}, t("Some messages have not been sent. Logging out deletes them.")),
    h("div", { class: "stack" },
      button(t("Cancel"), () => dialog.close(), "primary"),
      button(t("Log out anyway"), logOut, "danger"),
    ),
  );
}

async function logOut() {
  const chat = current?.chat;
  const logins = logOutOfBrowser();
  leaveChat(logins);
  void finishLogout();

  // The library goes first, because it also tells the server about the subscription.
  await chat?.logout();
  await endNotifications().catch(console.error);
}

/** Shows the login form after a logout. @param {SavedLogin[]} logins the erased logins */
function leaveChat(logins) {
  current?.session.abort();
  history.replaceState(null, "", location.pathname);
  showLogin();
  for (const login of logins) void revoke(login);
}

/**
 * The device may be lost, so it keeps nothing of the login.
 * After an expiry, a suspension or a restore, the drafts wait for their user.
 * @param {string} user @param {LoginStorage} storage
 */
async function leaveRevoked(user, storage) {
  history.replaceState(null, "", location.pathname);
  showLogin("", sessionEnded());
  const hasNotifications = storage.isOnDevice && storage.user === user;
  if ((await storage.eraseRevoked(user)) && hasNotifications) await endNotifications();
}

/** Retries while the page is open. The token is only in memory by now. @param {SavedLogin} login */
async function revoke(login) {
  for (let failures = 0; ; failures += 1) {
    try {
      return await revokeDevice(url, login.user, login);
    } catch (error) {
      // A duplicate of this tab has the same token, and may have been faster.
      if (error instanceof LoginRefused) return;
      console.warn(error);
    }
    await backOff(failures);
  }
}

async function finishSignOn() {
  history.replaceState(null, "", location.pathname);
  const { user, ticket, isRemembered, conversation, invitation } = await takeTicket();
  if (conversation) parameters.set("with", conversation);
  if (invitation) parameters.set("invite", invitation);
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
  const readChoices = () => ({
    isRemembered: remember.checked, conversation: parameters.get("with"), invitation: parameters.get("invite"),
  });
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
  if (storage.hasEnded) return chat.close();

  const element = new AlthingChat();
  const session = new AbortController();
  const { signal } = session;
  const detailOf = (/** @type {Event} */ event) => /** @type {CustomEvent} */ (event).detail;
  /** @type {() => string | null} */
  const findOpen = () => (history.state?.user === chat.user ? history.state.id : null);
  const notifier = new Notifier(chat, storage, signal);
  const outbox = Outbox.of(chat, storage);
  current = { chat, outbox, session };
  signal.addEventListener("abort", () => {
    current = null;
    followLink = () => {};
  });
  reportPresence(chat, attention(), signal);

  element.setAttribute("upload-url", settings.uploadUrl ?? "");
  element.toggleAttribute("team-mode", settings.teamMode === true);
  element.setAttribute("account-url", `${location.origin}/account?${new URLSearchParams({ user: chat.user })}`);
  element.append(...renderBell(notifier, storage), button(t("Log out"), askToLogOut));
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
  // Another user has logged in on this device, or the site's data was cleared.
  addEventListener("storage", () => storage.user === chat.user || chat.close(), { signal });
  warnOfUnsentMessages(chat, outbox, signal);
  announceUnsentMessages(outbox, signal);
  chat.on("state", (state) => {
    if (state !== "closed" || signal.aborted) return;
    session.abort();
    if (isRevocation(chat.error)) leaveRevoked(chat.user, storage).catch(console.error);
    else if (chat.error) showLogin(chat.user, sessionEnded());
    else showLogin();
  });

  /** @param {string} id */
  function openLinked(id) {
    history.replaceState({ user: chat.user, id }, "");
    restore();
  }
  followLink = async () => {
    const isForUser = toConversation(chat, parameters.get("user") || chat.user)?.id === chat.user;
    const linked = isForUser && toConversation(chat, parameters.get("with") ?? "");
    parameters.delete("with");
    // Opening a group that is not in the list would reveal the visitor to it.
    if (!linked || (linked.isGroup && !(await isListed(chat, linked))) || signal.aborted) return;
    openLinked(linked.id);
  };
  history.replaceState({ ...history.state, failedLoads: 0 }, "", location.pathname);
  restore();
  followLink();

  const token = parameters.get("invite");
  parameters.delete("invite");
  if (token) void offerInvitation({ chat, root: document.body, open: openLinked, signal }, token);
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
  const isSending = () => unsent.size > 0 || outbox.needsPage;
  addEventListener("beforeunload", (event) => isSending() && event.preventDefault(), { signal });
}

/** Lets a logout in another tab ask about this tab's messages. @param {Outbox} outbox @param {AbortSignal} signal */
function announceUnsentMessages(outbox, signal) {
  /** Resolving it releases the lock. @type {Deferred | null} */
  let hold = null;
  function update() {
    if (signal.aborted || !outbox.hasUnsent) {
      hold?.resolve();
      hold = null;
    } else if (!hold) {
      const { promise } = (hold = new Deferred());
      navigator.locks?.request(UNSENT_LOCK, { mode: "shared" }, () => promise).catch(console.warn);
    }
  }
  outbox.onChange(update);
  signal.addEventListener("abort", update);
  update();
}

onLogoutElsewhere(() => {
  const chat = current?.chat;
  leaveChat(eraseOutdatedTab());
  // This tab may have been frozen for long, and `logout` would then end the next user's subscription.
  chat?.close();
});
addEventListener("online", () => finishLogout());

navigator.serviceWorker?.addEventListener("message", ({ data }) => {
  parameters.set("user", data.user);
  parameters.set("with", data.conversation);
  followLink();
});

async function start() {
  for (const login of eraseOutdatedTab()) void revoke(login);
  void finishLogout();

  if (parameters.has("sso")) return finishSignOn();
  const isInvited = takeInvitationLogin(parameters);
  const storage = LoginStorage.find();
  const user = parameters.get("user") ?? storage.user ?? "";
  if (user !== storage.user) return showLogin(user);
  if (isInvited && storage.isOnDevice) await dismissOtherUser(user).catch(console.error);
  try {
    const chat = await connectWithRetries({ url, user, storage }, storage);
    if (chat) showChat(chat, storage);
  } catch (error) {
    const needsLogin = isSuspension(error) || ["not-authorized", "credentials-expired"].includes(codeOf(error));
    showLogin(user, needsLogin ? "" : explain(error));
  }
}

start().catch((error) => showLogin("", codeOf(error) === "not-authorized" ? sessionEnded() : explain(error)));
