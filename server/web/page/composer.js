// The input of a conversation. It outlives the view, so a draft or upload survives switching conversations.

import { confirmAction } from "./dialogs.js";
import { fill, h, iconButton } from "./dom.js";
import { isEditable } from "./message.js";
import { authorOf, summary } from "./text.js";

/** @import { Conversation, Message } from "../althing.js" */
/** @import { App } from "./element.js" */

/** Safari ends an IME composition before it reports the Enter key that confirms it, but gives that event this code. */
const IME_KEY_CODE = 229;

export const hasTouchKeyboard = () => matchMedia("(pointer: coarse)").matches;

export class Composer {
  #app;
  #conversation;
  /** @type {{ message: Message, isEdit: boolean, draft: string } | null} The message being replied to or edited. */
  #target = null;
  #quote = h("div", { class: "pending" });
  #uploads = h("div", { role: "status" });
  #input = h("textarea", { rows: "1", dir: "auto", placeholder: "Message", "aria-label": "Message" });
  /** Called when the user sends something. */
  onSend = () => {};

  /**
   * @param {App} app
   * @param {Conversation} conversation
   */
  constructor(app, conversation) {
    this.#app = app;
    this.#conversation = conversation;
    const picker = h("input", { type: "file", multiple: true, hidden: true });
    picker.addEventListener("change", () => {
      for (const file of [...(picker.files ?? [])]) void this.#upload(file);
      picker.value = "";
    });
    this.#input.addEventListener("keydown", (event) => this.#onKey(event));
    this.#input.addEventListener("paste", (event) => {
      // Spreadsheets copy a picture of the cells along with their text.
      if (!event.clipboardData?.getData("text/plain")) this.offerFiles(event, event.clipboardData);
    });
    this.#input.addEventListener("input", () => {
      this.#resize();
      conversation.setTyping(this.#input.value !== "");
    });
    this.element = h("div", { class: "composer" },
      this.#uploads,
      this.#quote,
      h("div", { class: "entry" },
        app.chat.features.files && iconButton("attach", "Attach files", () => picker.click()),
        picker,
        this.#input,
        iconButton("send", "Send", () => this.#submit()),
      ),
    );
  }

  focus() {
    this.#input.focus();
  }

  /** @param {Message} message */
  reply(message) {
    this.#setTarget(message, false);
  }

  /** @param {Message} message */
  edit(message) {
    this.#setTarget(message, true);
    this.#setText(message.body);
  }

  /**
   * Asks before sending pasted or dropped files, because both happen by accident.
   * @param {Event} event
   * @param {DataTransfer | null} transfer
   */
  offerFiles(event, transfer) {
    const files = [...(transfer?.files ?? [])];
    if (files.length === 0) return;
    event.preventDefault();
    confirmAction(this.#app, `Send ${files.map(({ name }) => name).join(", ")}?`, "Send", () => {
      for (const file of files) void this.#upload(file);
    });
  }

  /**
   * @param {Message} message
   * @param {boolean} isEdit
   */
  #setTarget(message, isEdit) {
    this.#clearTarget();
    this.#target = { message, isEdit, draft: this.#input.value };
    const author = message.isOwn ? "yourself" : authorOf(this.#conversation, message);
    const title = h("b", { class: "line" }, isEdit ? "Editing" : `Replying to ${author}`);
    fill(this.#quote,
      h("blockquote", { class: "grow" }, title, h("bdi", { class: "line" }, summary(message))),
      iconButton("close", "Cancel", () => this.#clearTarget()),
    );
  }

  #clearTarget() {
    if (this.#target?.isEdit) this.#setText(this.#target.draft);
    this.#target = null;
    fill(this.#quote);
    this.focus();
  }

  /** @param {string} text */
  #setText(text) {
    this.#input.value = text;
    this.#resize();
  }

  #resize() {
    this.#input.style.height = "";
    if (this.#input.value) this.#input.style.height = `${this.#input.scrollHeight}px`;
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (event.isComposing || event.keyCode === IME_KEY_CODE) return;
    const last = event.key === "ArrowUp" && !this.#input.value && this.#conversation.messages.filter(isEditable).at(-1);
    if (last) this.edit(last);
    else if (event.key === "Enter" && !event.shiftKey && !hasTouchKeyboard()) this.#submit();
    else if (event.key === "Escape" && this.#target) this.#clearTarget();
    else return;
    event.preventDefault();
  }

  #submit() {
    const body = this.#input.value.trim();
    const target = this.#target;
    if (!body) return;
    this.#setText("");
    this.#clearTarget();
    if (!target?.isEdit) {
      this.#conversation.send(body, target ? { replyTo: target.message } : {}).catch(this.#app.report);
      this.onSend();
    } else if (body !== target.message.body) {
      this.#conversation.edit(target.message, body).catch((error) => {
        this.#app.report(error);
        // Unlike a failed message, a failed edit has no bubble that keeps its text.
        if (this.#target || this.#input.value !== target.draft) return;
        this.#setTarget(target.message, true);
        this.#setText(body);
      });
    }
  }

  /** @param {File} file */
  async #upload(file) {
    const upload = new AbortController();
    const row = h("div", { class: "pending" },
      h("span", { class: "line grow" }, `Uploading ${file.name}…`),
      iconButton("close", "Cancel upload", () => upload.abort()),
    );
    this.#uploads.append(row);
    this.onSend();
    try {
      await this.#conversation.sendFile(file, { signal: upload.signal });
    } catch (error) {
      if (!upload.signal.aborted) this.#app.report(error);
    }
    row.remove();
  }
}
