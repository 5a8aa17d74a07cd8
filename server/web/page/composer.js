// The input of a conversation. It outlives the view, so a reply or edit survives switching conversations.

import { EXCLUDED } from "../lib/group.js";
import { cleanPhoto } from "../lib/picture.js";
import { retry, tolerate } from "../lib/util.js";
import { suggestCommands } from "./commands.js";
import { form, show } from "./dialogs.js";
import { h, iconButton, update } from "./dom.js";
import { isEncrypted } from "./encryption.js";
import { listOf, t } from "./language.js";
import { Mentions } from "./mentions.js";
import { isEditable } from "./message.js";
import { authorOf, summary, trimMessage } from "./text.js";
import { isPicture, renderPreviews } from "./uploads.js";

/** @import { Conversation, Message } from "../althing.js" */
/** @import { App } from "./element.js" */

/** Safari ends an IME composition before it reports the Enter key that confirms it, but gives that event this code. */
const IME_KEY_CODE = 229;

export const hasTouchKeyboard = () => matchMedia("(pointer: coarse)").matches;

export class Composer {
  #app;
  #conversation;
  /** The suggestions for mentions and for commands. */
  #lists;
  /** @type {{ message: Message, isEdit: boolean, draft: string } | null} The message being replied to or edited. */
  #target = null;
  /** @type {string | undefined} The id of the message that the saved draft replies to, until it is loaded. */
  #savedReply;
  /** The user has asked to send that draft before its original was loaded. */
  #isSubmitWaiting = false;
  /** The stored draft's text, as this composer has last read or written it. */
  #savedText = "";
  #quote = h("div", { class: "pending" });
  #status = h("div", { role: "status" });
  #warning = h("p", { id: "unencrypted", class: "warning", role: "status" });
  #input = h("textarea", { rows: "1", dir: "auto", placeholder: t("Message"), "aria-label": t("Message") });
  /** Called when the user sends something. */
  onSend = () => {};

  /**
   * @param {App} app
   * @param {Conversation} conversation
   */
  constructor(app, conversation) {
    this.#app = app;
    this.#conversation = conversation;
    this.mentions = new Mentions(app.chat, conversation, this.#input);
    this.#lists = [this.mentions.list, suggestCommands(conversation, this.#input, () => !this.#target)];
    this.#input.setAttribute("aria-describedby", this.#warning.id);
    const picker = h("input", { type: "file", multiple: true, hidden: true });
    picker.addEventListener("change", () => {
      this.#attach([...(picker.files ?? [])], true).catch(app.report);
      picker.value = "";
    });
    this.#input.addEventListener("keydown", (event) => this.#onKey(event));
    this.#input.addEventListener("paste", (event) => {
      // Spreadsheets copy a picture of the cells along with their text.
      if (!event.clipboardData?.getData("text/plain")) this.offerFiles(event, event.clipboardData);
    });
    this.#input.addEventListener("input", () => {
      this.#resize();
      this.#saveDraft();
      conversation.setTyping(this.#input.value !== "");
    });
    this.element = h("div", { class: "composer" },
      ...this.#lists.map(({ element }) => element),
      this.#status,
      this.#warning,
      this.#quote,
      h("div", { class: "entry" },
        app.chat.features.files && iconButton("attach", t("Attach files"), () => picker.click()),
        picker,
        this.#input,
        iconButton("send", t("Send"), () => this.#submit()),
      ),
    );
  }

  focus() {
    this.#input.focus();
  }

  /** Shows the stored draft if it is news: an earlier page or another tab has written it, or has sent it. */
  loadDraft() {
    const { text = "", replyTo } = this.#app.outbox.draftOf(this.#conversation) ?? {};
    if (text === this.#savedText || this.#target?.isEdit) return;
    this.#target = null;
    this.#savedReply = replyTo;
    this.#savedText = text;
    this.#setText(text);
    if (replyTo) void this.#restoreReply(replyTo);
  }

  /** Loads the original of a saved reply, which can be of any age. @param {string} id */
  async #restoreReply(id) {
    const original = await retry(() => this.#conversation.recall(id))
      .catch(tolerate(...EXCLUDED)).catch(this.#app.report);
    if (this.#savedReply !== id) return;

    const isSubmitWaiting = this.#isSubmitWaiting;
    if (original) this.#setTarget(original, false);
    else this.#clearTarget();
    this.render();
    // Without its original, the text may mean something else, so the user decides again.
    if (isSubmitWaiting && this.#target) this.#submit();
  }

  /** Takes a change of any message, including one that is too old for `messages`. @param {Message} message */
  follow(message) {
    const target = this.#target;
    if (target?.message.key === message.key && message.conversation === this.#conversation.id) target.message = message;
  }

  /** Follows the message that is being replied to or edited, which can change or be deleted at any time. */
  render() {
    const { messages } = this.#conversation;
    const target = this.#target;
    if (target) target.message = messages.findLast(({ key }) => key === target.message.key) ?? target.message;
    if (target?.message.isRetracted) this.#clearTarget();
    if (!this.#input.style.height) this.#resize();
    this.#renderTarget();
    const needsWarning = isEncrypted(messages);
    update(this.#warning, [needsWarning], () => [
      needsWarning &&
        t("This conversation is encrypted in other apps. Anything you send here is not end-to-end encrypted."),
    ]);
  }

  /**
   * @param {string} body
   * @param {string | undefined} replyTo
   * @param {() => void} onQueue called once the outbox has the text. Until then, the caller must keep it.
   */
  send(body, replyTo, onQueue) {
    const options = { mentions: this.mentions.find(body), onQueue, ...(replyTo && { replyTo }) };
    return this.#app.outbox.send(this.#conversation, body, options);
  }

  /** @param {Message} message */
  reply(message) {
    this.#setTarget(message, false);
    this.focus();
  }

  /** @param {Message} message */
  edit(message) {
    this.#setTarget(message, true);
    this.#setText(message.body);
    this.focus();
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
    this.#attach(files, false).catch(this.#app.report);
  }

  /**
   * Sends files. Pictures get a preview first, because a picker often shows only their names.
   * @param {File[]} files
   * @param {boolean} isConfirmed
   */
  async #attach(files, isConfirmed) {
    /** @type {(File | null)[]} */
    const cleaned = [];
    const row = this.#status.appendChild(h("div", { class: "pending" }, t("Loading…")));
    try {
      // One at a time, because a decoded photo can take 200 MB.
      for (const file of files) cleaned.push(await cleanPhoto(file));
    } finally {
      row.remove();
    }
    const isChanged = cleaned.some((file) => file && !files.includes(file));
    const risky = files.filter((_, index) => !cleaned[index]).map(({ name }) => name);
    const original = h("input", { type: "checkbox" });
    const send = () => {
      for (const [index, file] of files.entries()) this.#upload(original.checked ? file : cleaned[index] ?? file);
    };
    if (isConfirmed && !files.some(isPicture) && !isChanged && risky.length === 0) return send();

    const warning = t("The location cannot be removed from {names}.", { names: listOf(risky) });
    const fields = [
      renderPreviews(files.map((file, index) => cleaned[index] ?? file)),
      isChanged && h("label", { class: "check" }, original, t("Send the original, in full size and with its location")),
      risky.length > 0 && h("p", { class: "error", role: "alert" }, warning),
    ];
    const question = form(risky.length > 0 ? t("Send anyway") : t("Send"), fields, () => {
      dialog.close();
      send();
    });
    const dialog = show(this.#app, files.length === 1 ? t("Send this file?") : t("Send these files?"), question);
    if (risky.length === 0) question.querySelector("button")?.focus();
  }

  /**
   * @param {Message} message
   * @param {boolean} isEdit
   */
  #setTarget(message, isEdit) {
    this.#clearTarget();
    this.#target = { message, isEdit, draft: this.#input.value };
    // A jump to another old message would unload this one.
    this.#conversation.recall(message.id).catch(this.#app.report);
    this.#saveDraft();
    this.#renderTarget();
  }

  #renderTarget() {
    const { message, isEdit } = this.#target ?? {};
    update(this.#quote, [message, isEdit, this.#savedReply], () => {
      const cancel = iconButton("close", t("Cancel"), () => {
        this.#clearTarget();
        this.focus();
      });
      if (!message) return this.#savedReply ? [h("blockquote", { class: "grow" }, t("Loading…")), cancel] : [];

      const name = authorOf(this.#conversation, message);
      const replying = message.isOwn ? t("Replying to yourself") : t("Replying to {name}", { name });
      const title = h("b", { class: "line" }, isEdit ? t("Editing") : replying);
      return [h("blockquote", { class: "grow" }, title, h("bdi", { class: "line" }, summary(message))), cancel];
    });
  }

  #clearTarget() {
    if (this.#target?.isEdit) this.#setText(this.#target.draft);
    this.#target = null;
    this.#savedReply = undefined;
    this.#isSubmitWaiting = false;
    this.#saveDraft();
    this.#renderTarget();
  }

  /** An edit is not saved, because its message could be deleted while the page is closed. */
  #saveDraft() {
    const target = this.#target;
    const replyTo = target?.message.id ?? this.#savedReply;
    const draft = target?.isEdit ? { text: target.draft } : { text: this.#input.value, replyTo };
    const { outbox } = this.#app;
    outbox.saveDraft(this.#conversation, draft);
    // A full storage keeps the earlier text.
    this.#savedText = outbox.draftOf(this.#conversation)?.text ?? "";
  }

  /** @param {string} text */
  #setText(text) {
    this.#input.value = text;
    for (const list of this.#lists) list.close();
    this.#resize();
  }

  #resize() {
    this.#input.style.height = "";
    // The height is zero until the element is displayed.
    if (this.#input.value && this.#input.scrollHeight > 0) this.#input.style.height = `${this.#input.scrollHeight}px`;
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (event.isComposing || event.keyCode === IME_KEY_CODE) return;
    if (this.#lists.some((list) => list.handleKey(event))) return event.preventDefault();
    const last = event.key === "ArrowUp" && !this.#input.value && this.#conversation.messages.filter(isEditable).at(-1);
    if (last) this.edit(last);
    else if (event.key === "Enter" && !event.shiftKey && !hasTouchKeyboard()) this.#submit();
    else if (event.key === "Escape" && (this.#target || this.#savedReply)) this.#clearTarget();
    else return;
    event.preventDefault();
  }

  #submit() {
    const body = trimMessage(this.#input.value);
    const target = this.#target;
    if (!body) return;
    this.focus();

    if (this.#savedReply) {
      this.#isSubmitWaiting = true;
    } else if (target?.isEdit) {
      this.#clearTarget();
      if (body === target.message.body) return;
      this.#app.outbox.edit(this.#conversation, target.message, body).catch((error) => {
        this.#app.report(error);
        this.#restoreEdit(target.message, body, target.draft);
      });
    } else {
      this.send(body, target?.message.id, () => {
        this.#setText("");
        this.#clearTarget();
        this.onSend();
      }).catch(this.#app.report);
    }
  }

  /**
   * Unlike a failed message, a failed edit has no bubble that keeps its text. If the user has moved on, the text joins
   * the draft.
   * @param {Message} message @param {string} body @param {string} draft the one at the time of the edit
   */
  #restoreEdit(message, body, draft) {
    const target = this.#target;
    if (!target && this.#input.value === draft) {
      this.#setTarget(message, true);
      this.#setText(body);
    } else if (target?.isEdit) {
      target.draft = `${body}\n${target.draft}`;
    } else {
      this.#setText(`${body}\n${this.#input.value}`);
    }
    this.#saveDraft();
    this.render();
  }

  /** @param {File} file */
  #upload(file) {
    this.#app.outbox.sendFile(this.#conversation, file).catch(this.#app.report);
    this.onSend();
  }
}
