// The one rule for "seen": a message is in view, on a page that has had recent input.
// Read positions, notifications and presence all follow it, so that an unattended page never silences a phone.

/** @import { Chat, Conversation } from "../althing.js" */

/** Without input for this long, the user may have left. */
export const IDLE_MS = 60_000;
/** Contacts see the user as away only after this time, so that switching windows causes no presence updates. */
export const AWAY_MS = 5 * 60_000;
/** Dictation causes only `input`, and a screen reader only `click`. Scripts cause `scroll` too, so it is absent. */
const INPUTS = ["pointerdown", "pointermove", "wheel", "keydown", "input", "click"];

/** Emits `return` when the user is back at the page. */
export class Attention extends EventTarget {
  /** The conversations in which a new message would be in view. @type {WeakSet<Conversation>} */
  followed = new WeakSet();
  /** Opening the page counts as input. Unlike `performance.now()`, this clock runs while the device sleeps. */
  #inputAt = Date.now();
  #wasPresent = false;
  #pointer = "";
  #window;

  /** @param {Window} window */
  constructor(window) {
    super();
    this.#window = window;
    for (const name of INPUTS) {
      window.addEventListener(name, (event) => this.#onInput(event), { capture: true, passive: true });
    }
    // The page gets no input from switching windows or tabs, or from unlocking a phone.
    const onSwitch = () => {
      this.#wasPresent = false;
      this.#recordInput();
    };
    window.addEventListener("focus", onSwitch);
    window.document.addEventListener("visibilitychange", onSwitch);
  }

  get #isInFront() {
    const { document } = this.#window;
    return !document.hidden && document.hasFocus();
  }

  /** The time since the last input. */
  get idleMs() {
    return Math.abs(Date.now() - this.#inputAt);
  }

  /** Whether the user can be assumed to see what is in view. */
  get isPresent() {
    return this.#isInFront && this.idleMs < IDLE_MS;
  }

  /** Whether the user sees a message that arrives now. @param {Conversation} conversation */
  isWatching(conversation) {
    return this.isPresent && this.followed.has(conversation);
  }

  /** @param {Event} event */
  #onInput(event) {
    if (event.type === "pointermove") {
      // Some browsers report a move when the content scrolls under a resting pointer.
      const { screenX, screenY } = /** @type {PointerEvent} */ (event);
      const pointer = `${screenX} ${screenY}`;
      if (pointer === this.#pointer) return;
      this.#pointer = pointer;
    }
    this.#recordInput();
  }

  #recordInput() {
    if (!this.#isInFront) return;
    const isReturn = !this.#wasPresent || !this.isPresent;
    this.#inputAt = Date.now();
    this.#wasPresent = true;
    if (isReturn) this.dispatchEvent(new Event("return"));
  }
}

/** @type {Attention | undefined} */
let shared;

/** The attention to this page. It is created on first use, because a server imports the element without a DOM. */
export const attention = () => (shared ??= new Attention(window));

/**
 * Shows the user as away while the page is unattended. The element leaves presence to its application.
 * @param {Pick<Chat, "setPresence">} chat @param {Attention} user @param {AbortSignal} signal ends with the chat
 */
export function reportPresence(chat, user, signal) {
  let wasAway = false;
  let timer = 0;
  function check() {
    const remaining = AWAY_MS - user.idleMs;
    const isAway = remaining <= 0;
    if (isAway !== wasAway) chat.setPresence(isAway ? "away" : "online");
    wasAway = isAway;
    clearTimeout(timer);
    if (!isAway) timer = setTimeout(check, remaining);
  }
  user.addEventListener("return", check, { signal });
  signal.addEventListener("abort", () => clearTimeout(timer));
  check();
}
