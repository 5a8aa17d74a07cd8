// <althing-chat>: the whole messenger as a custom element. docs/operators/web-chat.md describes its interface.

import { Composer } from "./composer.js";
import { fill, h, iconButton, update } from "./dom.js";
import { Sidebar } from "./sidebar.js";
import { codeOf, explain, summary } from "./text.js";
import { Thread } from "./thread.js";

/** @import { Chat, Conversation } from "../althing.js" */

/**
 * @typedef {object} App The services that the element offers to its parts.
 * @property {Chat} chat
 * @property {HTMLElement} root
 * @property {string} uploadUrl Pictures are loaded only from this origin.
 * @property {boolean} isManaged The application manages contacts and groups, so the user cannot.
 * @property {(id: string | null) => void} open Opens a conversation or the list, and moves the focus there.
 * @property {(error: unknown) => void} report
 * @property {() => void} refresh
 */

const BANNERS = {
  online: "",
  reconnecting: "Offline. Reconnecting… Keep this page open to send queued messages.",
  closed: "Disconnected. Reload the page to log in again.",
};

export class AlthingChat extends HTMLElement {
  #root = h("div", { class: "app", hidden: true });
  #banner = h("div", { class: "banner", role: "status" });
  #problem = h("div", { class: "toast", role: "alert" });
  /** Announces only new messages. A live message list would also read out the history. */
  #announcer = h("div", { class: "spoken", "aria-live": "polite" });
  #panes = h("div", { class: "panes" });
  /** @type {Chat | null} */
  #chat = null;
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
    if (!chat) return;
    const refresh = () => this.#queueRender();
    this.#app = {
      chat,
      root: this.#root,
      uploadUrl: this.getAttribute("upload-url") ?? import.meta.url,
      isManaged: this.hasAttribute("managed"),
      open: (id) => this.#navigate(id),
      report: (error) => this.#report(error),
      refresh,
    };
    const only = this.getAttribute("conversation");
    this.#sidebar = only ? null : new Sidebar(this.#app);
    fill(this.#panes, this.#sidebar?.element, h("p", { class: "note welcome" }, "Select a chat, or start a new one."));
    fill(this.#root, this.#banner, this.#panes, this.#problem, this.#announcer);
    document.addEventListener("visibilitychange", refresh);
    this.#subscriptions = [
      () => document.removeEventListener("visibilitychange", refresh),
      chat.on("state", refresh),
      chat.on("contacts", refresh),
      chat.on("conversation", (conversation) => {
        this.#sidebar?.track(conversation);
        refresh();
      }),
      chat.on("message", (message) => {
        const isRelevant = message.conversation === this.#thread?.conversation.id;
        if (isRelevant && !message.isOwn) fill(this.#announcer, `${message.name}: ${summary(message)}`);
      }),
    ];
    this.open(only);
  }

  disconnectedCallback() {
    for (const unsubscribe of this.#subscriptions.splice(0)) unsubscribe();
    this.#thread?.close();
    this.#app = this.#sidebar = this.#thread = null;
    this.#composers.clear();
    fill(this.#announcer);
    fill(this.#root);
  }

  /**
   * Shows the conversation with this address, or only the list.
   * @param {string | null} id
   */
  open(id) {
    const app = this.#app;
    if (!app) throw new Error("Set the element's chat property and add it to the document before calling open().");
    const conversation = id ? app.chat.conversation(id) : null;
    if (conversation === this.#thread?.conversation) return;
    this.#thread?.close();
    this.#thread = null;
    fill(this.#problem);
    if (conversation) {
      const composer = this.#composers.get(conversation) ?? new Composer(app, conversation);
      this.#composers.set(conversation, composer);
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

  /** @param {unknown} error */
  #report(error) {
    // The banner already says so.
    if (codeOf(error) === "closed") return;
    fill(this.#problem, explain(error), iconButton("close", "Dismiss", () => fill(this.#problem)));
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
    update(this.#banner, [state], () => [BANNERS[state]]);
    this.#thread?.render();
    this.#sidebar?.render();
    const unread = this.#sidebar?.unread ?? this.#thread?.conversation.unread ?? 0;
    if (unread === this.#unread) return;
    this.#unread = unread;
    this.dispatchEvent(new CustomEvent("unread", { detail: unread }));
  }
}

if (!customElements.get("althing-chat")) customElements.define("althing-chat", AlthingChat);
