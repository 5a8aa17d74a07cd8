// The open conversation: its header, and its messages with endless scrolling.

import { bareOf, resourceOf, retry } from "../lib/util.js";
import { attention } from "./attention.js";
import { hasTouchKeyboard } from "./composer.js";
import { canModerate, chooseNotify, showDetails } from "./details.js";
import { arrange, avatar, button, fill, h, icon, iconButton, update, useArrowKeys } from "./dom.js";
import { listOf, t } from "./language.js";
import { renderMessage } from "./message.js";
import { day, describeRestriction, explain, faceOf } from "./text.js";
import { Uploads } from "./uploads.js";

/** @import { Context } from "./message.js" */

/** The number of messages that stay rendered while the view follows the newest. */
const WINDOW = 100;
/** A conversation with more unread messages opens at the newest one. */
const MAX_REVEALED = 500;
/** More messages are loaded within this distance of either end. */
const PRELOAD_PX = 400;
/** The view follows new messages within this distance of the bottom. */
const FOLLOW_PX = 40;
/** An author's messages are grouped unless they are further apart than this. */
const GROUP_MS = 5 * 60_000;
/** Above the bottom, the read position is published no more often than this. */
const READ_INTERVAL_MS = 1_000;

export class Thread {
  #context;
  #title = h("div", { class: "title" });
  #mute = iconButton("bell", t("Mute group"), () => chooseNotify(this.#context.app, this.#context.conversation));
  #top = h("div", { class: "note" });
  #list = h("ol");
  #typing = h("div", { class: "typing", "aria-hidden": "true" }, h("i"), h("i"), h("i"));
  #scroller = h("div", { class: "messages", tabindex: "0", role: "group", "aria-label": t("Messages") },
    this.#top, this.#list, this.#typing);
  #jump = iconButton("down", t("Go to the newest message"), () => this.#follow());
  #notice = h("div", { class: "note", role: "status" });
  #resizes = new ResizeObserver(() => this.render());
  #dialogs = new MutationObserver(() => this.#markSeen());
  /** @type {Map<string, HTMLElement>} The rendered messages by key, oldest first. */
  #rows = new Map();
  /** @type {string | undefined} The key of the first message that was unread on opening. */
  #firstUnread;
  /** @type {string | undefined} The key of the conversation's very first message, once it is loaded. */
  #oldest;
  /** @type {"idle" | "loading" | "failed"} */
  #loading = "idle";
  #hasLoaded = false;
  #isFollowing = true;
  #isSeeking = false;
  #scrollTop = 0;
  #readTimer = 0;
  #closed = new AbortController();
  /** @type {string | undefined} The id of the search result that is highlighted. */
  #sought;
  /** @type {import("../althing.js").Excerpt | undefined} Replaces the newest messages, for an old search result. */
  #excerpt;
  #firstLoad;
  #uploads;

  /** @param {Context} context */
  constructor(context) {
    const { app, conversation, composer } = context;
    this.#context = context;
    this.conversation = conversation;
    this.#uploads = new Uploads(context, this.#scroller);
    this.element = h("div", { class: conversation.isGroup ? "thread in-group" : "thread" },
      h("div", { class: "bar" },
        iconButton("back", t("Back to chats"), () => app.open(null)),
        this.#title,
        this.#mute,
        iconButton("info", t("Details"), () => showDetails(app, conversation)),
      ),
      h("div", { class: "viewport" }, this.#scroller, this.#jump),
      this.#uploads.element,
      this.#notice,
      composer.element,
    );
    composer.onSend = () => this.#follow();
    useArrowKeys(this.#scroller, "li");
    this.#scroller.addEventListener("scroll", () => this.#onScroll());
    // An application's page can scroll the element into view.
    addEventListener("scroll", () => this.#markSeen(), { capture: true, signal: this.#closed.signal });
    this.element.addEventListener("dragover", (event) => event.preventDefault());
    this.element.addEventListener("drop", (event) => composer.offerFiles(event, event.dataTransfer));
    this.#resizes.observe(this.#scroller);
    this.#dialogs.observe(app.root, { childList: true });
    if (!conversation.hasLeft) conversation.enter().catch(app.report);
    if (!conversation.hasLeft) void composer.mentions.load().then(app.refresh);
    this.#firstLoad = this.#load(null);
  }

  get #messages() {
    return (this.#excerpt ?? this.conversation).messages;
  }

  /** Scrolls to a message, however old. @param {string} id */
  async reveal(id) {
    const isSought = (/** @type {{id: string}} */ message) => message.id === id;
    this.#sought = id;
    this.#isSeeking = true;
    try {
      await this.#firstLoad;
      const excerpt = this.conversation.messages.some(isSought) ? undefined : await this.conversation.around(id);
      if (this.#sought !== id) return;
      this.#excerpt = excerpt;
      const row = this.#renderBackTo(this.#messages.findIndex(isSought));
      row?.focus({ preventScroll: true });
      if (row) this.#scroller.scrollTop = row.offsetTop - this.#scroller.clientHeight / 3;
    } finally {
      if (this.#sought === id) this.#isSeeking = false;
      this.render();
    }
  }

  /** Stops following, and returns the row of a loaded message. @param {number} index */
  #renderBackTo(index) {
    const messages = this.#messages;
    const message = messages[index];
    if (!message) return undefined;
    this.render();
    this.#isFollowing = false;
    this.#renderMessages(Math.max(0, messages.length - this.#rows.size - index));
    return this.#rows.get(message.key);
  }

  close() {
    this.#closed.abort();
    clearTimeout(this.#readTimer);
    attention().followed.delete(this.conversation);
    this.#resizes.disconnect();
    this.#dialogs.disconnect();
    this.element.remove();
  }

  /** Moves the focus here, without opening an on-screen keyboard. */
  focus() {
    const { composer } = this.#context;
    (hasTouchKeyboard() || composer.element.hidden ? this.#scroller : composer).focus();
  }

  /** @param {number} older the number of loaded messages to add at the top */
  render(older = 0) {
    if (!this.element.isConnected) return;
    this.#renderFrame();
    this.#trackScrolling();
    const scroller = this.#scroller;
    // Not all browsers anchor scrolling. The bottom edge is stable even if the row loses its date heading.
    const bottomOf = (/** @type {HTMLElement} */ row) => row.offsetTop + row.offsetHeight;
    const anchor = [...this.#rows.values()].find((row) => bottomOf(row) > scroller.scrollTop);
    const before = anchor ? bottomOf(anchor) : 0;
    this.#renderMessages(older);
    if (this.#excerpt?.isJoined) this.#excerpt = undefined;
    this.#uploads.render();
    this.#typing.hidden = this.conversation.typing.length === 0;
    if (this.#isFollowing) scroller.scrollTop = scroller.scrollHeight;
    else if (anchor?.isConnected && bottomOf(anchor) !== before) scroller.scrollTop += bottomOf(anchor) - before;
    this.#onScroll();
  }

  #renderFrame() {
    const { app, conversation, composer } = this.#context;
    const { id, title, topic, notify, typing, isGroup, hasLeft, restriction } = conversation;
    const face = faceOf(app.chat, conversation);
    // Users of a remote server can choose the names of local users.
    const [domain, ownDomain] = [id, app.chat.user].map((address) => address.split("@").pop());
    const contact = app.chat.contacts.find((known) => known.id === id);
    const presences = { online: t("online"), away: t("away"), busy: t("busy"), offline: t("offline") };
    const presence = contact?.isPending ? t("request sent") : contact && presences[contact.presence];
    let subtitle = isGroup ? topic || t("Group")
      : [domain !== ownDomain && domain, presence].filter(Boolean).join(" · ");
    if (resourceOf(id)) subtitle = t("Private chat in {name}", { name: app.chat.conversation(bareOf(id)).title });
    const names = listOf(typing);
    if (names) subtitle = isGroup ? t("{names} typing…", { names, count: typing.length }) : t("typing…");
    update(this.#title, [title, subtitle, face, presence], () => [
      avatar(face, contact?.presence),
      h("div", { class: "grow" }, h("h2", { class: "line" }, title), h("small", { class: "line" }, subtitle)),
    ]);
    this.#mute.hidden = !isGroup || hasLeft;
    update(this.#mute, [notify], () => [icon(notify === "always" ? "bell" : "muted")]);
    composer.render();
    const isBlocked = app.chat.blocked.includes(id);
    const isClosed = isBlocked || hasLeft || restriction !== null;
    if (isClosed && composer.element.matches(":focus-within")) this.#scroller.focus({ preventScroll: true });
    composer.element.hidden = isClosed;
    update(this.#notice, [isBlocked, hasLeft, restriction], () =>
      isBlocked
        ? [t("You have blocked this user."), button(t("Unblock"), () => app.chat.unblock(id).catch(app.report))]
        : [hasLeft ? t("You are no longer in this group.") : restriction && describeRestriction(restriction)],
    );
  }

  /** @param {number} older */
  #renderMessages(older) {
    const { app, conversation, composer } = this.#context;
    const messages = this.#messages;
    const { pattern } = composer.mentions;
    const first = messages.findIndex(({ key }) => this.#rows.has(key));
    const start = this.#isFollowing ? messages.length - WINDOW : first - older;
    const shown = messages.slice(Math.max(0, start));
    this.#rows = new Map(shown.map((message, index) => {
      const previous = shown[index - 1];
      const date = previous?.time.toDateString() !== message.time.toDateString() && day(message.time);
      const isFirstUnread = message.key === this.#firstUnread;
      const isClose = previous?.from === message.from && message.time.getTime() - previous.time.getTime() < GROUP_MS;
      const row = this.#rows.get(message.key) ?? h("li", { tabindex: "-1" });
      row.classList.toggle("own", message.isOwn);
      row.classList.toggle("continued", isClose && !date && !isFirstUnread);
      row.classList.toggle("sought", message.id === this.#sought);
      const author = conversation.isGroup && app.chat.person(message.from);
      const mentions = message.body.includes("@") ? pattern : undefined;
      const permissions = [canModerate(app, conversation), conversation.restriction];
      update(row, [message, date, isFirstUnread, author, mentions, ...permissions], () => [
        date && h("div", { class: "divider" }, date),
        isFirstUnread && h("div", { class: "divider unread" }, t("Unread messages")),
        ...renderMessage(this.#context, message, mentions),
      ]);
      return [message.key, row];
    }));
    arrange(this.#list, [...this.#rows.values()]);
  }

  #follow() {
    this.#sought = this.#excerpt = undefined;
    this.#isSeeking = false;
    this.#isFollowing = true;
    this.#scrollTop = 0;
    this.render();
  }

  /** Only scrolling up stops following: growing content and a shrinking window do not. */
  #trackScrolling() {
    const { scrollTop, scrollHeight, clientHeight } = this.#scroller;
    if (this.#excerpt) this.#isFollowing = false;
    else if (scrollHeight - scrollTop - clientHeight < FOLLOW_PX) this.#isFollowing = true;
    else if (scrollTop < this.#scrollTop) this.#isFollowing = false;
    this.#scrollTop = scrollTop;
    this.#jump.hidden = this.#isFollowing;
  }

  /** The lower edge of the messages in view, if there are any. The window can cut off an embedded element. */
  get #view() {
    if (this.#context.app.root.querySelector("dialog[open]")) return undefined;
    const box = this.#scroller.getBoundingClientRect();
    const bottom = Math.min(box.bottom, innerHeight);
    return Math.max(box.top, 0) < bottom ? { bottom, isCut: box.bottom - bottom > FOLLOW_PX } : undefined;
  }

  get #canMarkSeen() {
    const { app, conversation } = this.#context;
    const isSettled = this.#hasLoaded && !this.#isSeeking && !this.#excerpt;
    return isSettled && conversation.unread > 0 && attention().isPresent && app.chat.state === "online";
  }

  /** Moves the read position to the last message that the user sees. */
  #markSeen() {
    const { app, conversation } = this.#context;
    const isAtEnd = this.#isFollowing && this.#view?.isCut === false;
    if (isAtEnd) attention().followed.add(conversation);
    else attention().followed.delete(conversation);
    if (!this.#canMarkSeen) return;
    if (isAtEnd) conversation.markRead().catch(app.report);
    else this.#readTimer ||= setTimeout(() => this.#markSeenAboveEnd(), READ_INTERVAL_MS);
  }

  /** A message counts once its end is in view. */
  #markSeenAboveEnd() {
    this.#readTimer = 0;
    const view = this.#view;
    if (!view || !this.#canMarkSeen) return;
    const last = this.conversation.messages.findLast(({ key, isOwn }) =>
      !isOwn && (this.#rows.get(key)?.getBoundingClientRect().bottom ?? Infinity) <= view.bottom);
    if (last) this.conversation.markReadUpTo(last).catch(this.#context.app.report);
  }

  #onScroll() {
    this.#trackScrolling();
    this.#markSeen();
    if (!this.#hasLoaded || this.#isSeeking || this.#scroller.clientHeight === 0) return;
    if (this.#loading !== "idle") return;
    const below = this.#scroller.scrollHeight - this.#scrollTop - this.#scroller.clientHeight;
    if (this.#excerpt && below < PRELOAD_PX) void this.#extend("newer");
    else if (this.#scrollTop < PRELOAD_PX) this.#showOlder();
  }

  /** @param {"older" | "newer"} side */
  async #extend(side) {
    this.#loading = "loading";
    const isLoaded = await this.#excerpt?.extend(side).then(() => true, this.#context.app.report);
    this.#loading = "idle";
    // After a failure, scrolling causes another attempt.
    if (isLoaded) this.render();
  }

  #showOlder() {
    const [first] = this.#messages;
    if (!first) return;
    if (!this.#rows.has(first.key)) {
      if (!this.#isFollowing) this.render(WINDOW);
    } else if (this.#excerpt) {
      if (this.#excerpt.hasOlder) void this.#extend("older");
    } else if (first.key !== this.#oldest) {
      void this.#load(first.id);
    }
  }

  /** @param {string | null} before */
  async #load(before) {
    this.#loading = "loading";
    fill(this.#top, t("Loading…"));
    try {
      let { next } = await retry(() => this.conversation.history({ before }));
      while (next && this.#lacksUnread) ({ next } = await this.conversation.history({ before: next }));
      if (!next) this.#oldest = this.conversation.messages[0]?.key;
      fill(this.#top, !next && t("Messages that you send here are not end-to-end encrypted."));
    } catch (error) {
      this.#loading = "failed";
      fill(this.#top, explain(error), button(t("Retry"), () => this.#load(before)));
      return;
    }
    if (!this.#hasLoaded) this.#revealUnread();
    this.#hasLoaded = true;
    this.#loading = "idle";
    this.render();
  }

  /** The loaded messages that can count as unread. */
  get #incoming() {
    return this.conversation.messages.filter(({ isOwn, isRetracted }) => !isOwn && !isRetracted);
  }

  /** Whether opening needs older messages to reach the first unread one. */
  get #lacksUnread() {
    const { unread } = this.conversation;
    return !this.#hasLoaded && unread <= MAX_REVEALED && unread > this.#incoming.length;
  }

  #revealUnread() {
    const { messages, unread } = this.conversation;
    const first = unread > 0 && unread <= MAX_REVEALED && this.#incoming.at(-unread);
    if (!first) return;
    this.#firstUnread = first.key;
    const row = this.#renderBackTo(messages.indexOf(first));
    this.#scroller.scrollTop = row?.offsetTop ?? 0;
  }
}
