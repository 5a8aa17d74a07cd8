// <althing-chat>: the whole messenger as a custom element. docs/reference/web-library.md describes its interface.

import { attention } from "./attention.js";
import { Composer } from "./composer.js";
import { fill, h, iconButton, update } from "./dom.js";
import { language, ready, t } from "./language.js";
import { Outbox } from "./outbox.js";
import { Sidebar } from "./sidebar.js";
import { codeOf, explain, summary, toConversation } from "./text.js";
import { Thread } from "./thread.js";

/** @import { Chat, Conversation, Message } from "../althing.js" */

/**
 * @typedef {object} App The services that the element offers to its parts.
 * @property {Chat} chat
 * @property {HTMLElement} root
 * @property {Outbox} outbox
 * @property {string} uploadUrl Pictures are loaded only from this origin.
 * @property {string | null} accountUrl The page on which users manage their devices.
 * @property {boolean} isTeamMode The server refuses end-to-end encryption.
 * @property {boolean} isManaged The application manages contacts and groups, so the user cannot.
 * @property {() => boolean} hasList Without the list, the user cannot return from another conversation.
 * @property {(id: string | null) => void} open Opens a conversation or the list, and moves the focus there.
 * @property {(message: Message) => Promise<void>} reveal Opens a message's conversation at it.
 * @property {(error: unknown) => void} report
 * @property {() => void} refresh
 */

const STYLE_RETRY_MS = 5_000;

/** Frameworks that render on a server import this module without a DOM. */
const Base = globalThis.HTMLElement ?? Object;

export class AlthingChat extends Base {
  static observedAttributes = ["conversation"];

  #root = h("div", { class: "app", hidden: true });
  #banner = h("div", { class: "banner", role: "status" });
  #problem = h("div", { class: "toast", role: "alert" });
  /** Announces only new messages. A live message list would also read out the history. */
  #announcer = h("div", { class: "spoken", "aria-live": "polite" });
  #panes = h("div", { class: "panes" });
  /** @type {Chat | null} */
  #chat = null;
  /** @type {import("./outbox.js").OutboxStorage | null} */
  #storage = null;
  /** @type {App | null} */
  #app = null;
  /** @type {Sidebar | null} */
  #sidebar = null;
  /** @type {Thread | null} */
  #thread = null;
  /** @type {Map<Conversation, Composer>} */
  #composers = new Map();
  /** @type {(() => void)[]} */
  #subscriptions = [];
  #isRenderQueued = false;
  #unread = 0;

  constructor() {
    super();
    const load = () => {
      this.#root.hidden = false;
      this.#render();
    };
    // Vite's development server moves a package's scripts to its cache, but not the other files.
    const href = new URL("./chat.css", import.meta.url).href.replace("/.vite/deps/", "/althing/page/");
    const style = h("link", { rel: "stylesheet", href, load, error: load });
    this.attachShadow({ mode: "open" }).append(style, this.#root);
    // Inserting the link again repeats its request.
    const reload = () => this.isConnected && this.#root.before(style);
    style.addEventListener("error", () => setTimeout(reload, STYLE_RETRY_MS));
    // An application can call `open()` before the catalogue has arrived, so the element starts in English.
    void ready.then(() => {
      if (!this.#app || this.#root.lang === language) return;
      const id = this.#thread?.conversation.id ?? null;
      this.chat = this.#chat;
      this.open(id);
    });
    // Properties that were set before the element was defined would hide the accessors.
    for (const name of ["storage", "chat"].filter((it) => Object.hasOwn(this, it))) {
      const value = Reflect.get(this, name);
      Reflect.deleteProperty(this, name);
      Reflect.set(this, name, value);
    }
  }

  /** Keeps drafts and unsent messages across reloads. Set it before `chat`. */
  get storage() {
    return this.#storage;
  }

  set storage(storage) {
    this.#storage = storage;
  }

  /** The result of `connect()`. The element never closes it. */
  get chat() {
    return this.#chat;
  }

  set chat(chat) {
    this.disconnectedCallback();
    this.#chat = chat;
    if (this.isConnected) this.connectedCallback();
  }

  connectedCallback() {
    const chat = this.#chat;
    if (!chat || this.#app) return;
    const refresh = () => this.#queueRender();
    this.#app = {
      chat,
      root: this.#root,
      outbox: Outbox.of(chat, this.#storage),
      isTeamMode: this.hasAttribute("team-mode"),
      uploadUrl: this.getAttribute("upload-url") ?? import.meta.url,
      accountUrl: this.getAttribute("account-url"),
      isManaged: this.hasAttribute("managed"),
      hasList: () => this.#sidebar !== null,
      open: (id) => this.#navigate(id),
      reveal: (message) => this.#reveal(message),
      report: (error) => this.#report(error),
      refresh,
    };
    this.#root.lang = language;
    fill(this.#root, this.#banner, this.#panes, this.#problem, this.#announcer);
    attention().addEventListener("return", refresh);
    this.#subscriptions = [
      () => attention().removeEventListener("return", refresh),
      this.#app.outbox.onChange(refresh),
      chat.on("state", refresh),
      chat.on("contacts", refresh),
      chat.on("person", refresh),
      chat.on("update", ({ isRetracted, isEdited }) => (isRetracted || isEdited) && fill(this.#announcer)),
      chat.on("update", (message) => this.#composers.forEach((composer) => composer.follow(message))),
      chat.on("conversation", (conversation) => {
        this.#sidebar?.track(conversation);
        refresh();
      }),
      chat.on("message", (message) => {
        const isRelevant = message.conversation === this.#thread?.conversation.id;
        if (isRelevant && !message.isOwn) fill(this.#announcer, `${message.name}: ${summary(message)}`);
      }),
    ];
    this.#layOut(this.#app);
  }

  /** @param {string} _name @param {string | null} before @param {string | null} after */
  attributeChangedCallback(_name, before, after) {
    if (this.#app && before !== after) this.#layOut(this.#app);
  }

  /** Shows the list, or only the conversation that the attribute names. @param {App} app */
  #layOut(app) {
    const only = this.getAttribute("conversation");
    this.#sidebar = null;
    this.open(null);
    if (!only) this.#sidebar = new Sidebar(app);
    const hint = only ? t("This conversation does not exist.") : t("Select a chat, or start a new one.");
    fill(this.#panes, this.#sidebar?.element, h("p", { class: "note welcome" }, hint));
    this.open(toConversation(app.chat, only ?? "")?.id ?? null);
  }

  #closeDialogs() {
    for (const dialog of this.#root.querySelectorAll("dialog")) dialog.close();
  }

  disconnectedCallback() {
    for (const unsubscribe of this.#subscriptions.splice(0)) unsubscribe();
    this.#closeDialogs();
    this.#thread?.close();
    this.#app = this.#sidebar = this.#thread = null;
    this.#composers.clear();
    fill(this.#announcer);
    fill(this.#root);
  }

  /** Shows the conversation with this address, or only the list. @param {string | null} id */
  open(id) {
    const app = this.#app;
    if (!app) throw new Error("Set the element's chat property and add it to the document before calling open().");
    const conversation = id ? app.chat.conversation(id) : null;
    if (conversation === this.#thread?.conversation) return;
    // A dialog would still act on the previous conversation.
    this.#closeDialogs();
    this.#thread?.close();
    this.#thread = null;
    fill(this.#problem);
    if (conversation) {
      const composer = this.#composers.get(conversation) ?? new Composer(app, conversation);
      this.#composers.set(conversation, composer);
      composer.loadDraft();
      this.#thread = new Thread({ app, conversation, composer });
      this.#panes.append(this.#thread.element);
      this.#sidebar?.track(conversation);
    }
    if (this.#sidebar) this.#sidebar.current = conversation;
    this.#panes.classList.toggle("has-thread", conversation !== null);
    this.#render();
  }

  /** @param {string | null} id */
  #navigate(id) {
    const previous = this.#thread?.conversation;
    this.open(id);
    if (this.#thread) this.#thread.focus();
    else this.#sidebar?.focus(previous);
    if (id !== previous?.id) this.dispatchEvent(new CustomEvent("navigate", { detail: id }));
  }

  /** @param {Message} message */
  async #reveal({ id, conversation }) {
    this.#navigate(conversation);
    await this.#thread?.reveal(id).catch((error) => this.#report(error));
  }

  /** @param {unknown} error */
  #report(error) {
    // The banner already says so.
    if (codeOf(error) === "closed") return;
    fill(this.#problem, explain(error), iconButton("close", t("Dismiss"), () => fill(this.#problem)));
  }

  /** Uses a timer, because a hidden tab gets no animation frames but must update its unread count. */
  #queueRender() {
    if (this.#isRenderQueued) return;
    this.#isRenderQueued = true;
    setTimeout(() => {
      this.#isRenderQueued = false;
      this.#render();
    }, 16);
  }

  #render() {
    if (!this.#app) return;
    const { state } = this.#app.chat;
    update(this.#banner, [state, language], () => [
      state === "reconnecting" && t("Offline. Reconnecting… Keep this page open to send queued messages."),
      state === "closed" && t("Disconnected. Reload the page to log in again."),
    ]);
    this.#thread?.render();
    this.#sidebar?.render();
    const unread = this.#sidebar?.unread ?? this.#thread?.conversation.unread ?? 0;
    if (unread === this.#unread) return;
    this.#unread = unread;
    this.dispatchEvent(new CustomEvent("unread", { detail: unread }));
  }
}

if (globalThis.customElements && !customElements.get("althing-chat")) {
  customElements.define("althing-chat", AlthingChat);
}
