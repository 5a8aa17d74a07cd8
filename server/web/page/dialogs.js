// Modal dialogs. The browser confines the focus to them, and restores it afterwards.

import { button, fill, h, iconButton, link } from "./dom.js";
import { addressField } from "./finder.js";
import { listOf, t } from "./language.js";
import { explain } from "./text.js";

/** @import { Conversation, Message } from "../althing.js" */
/** @import { Child } from "./dom.js" */
/** @import { App } from "./element.js" */

const REACTIONS = ["👍", "❤️", "😂", "😮", "😢", "🙏", "🎉", "👀", "🔥", "✅", "🤔", "👎"];

/** @param {Pick<App, "root">} app @param {string} title @param {Child[]} content */
export function show(app, title, ...content) {
  const dialog = h("dialog", { "aria-label": title });
  const close = iconButton("close", t("Close"), () => dialog.close());
  fill(dialog, h("div", { class: "title" }, h("h2", { class: "grow" }, title), close), ...content);
  dialog.addEventListener("close", () => dialog.remove());
  app.root.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Ends a subscription when the dialog closes. @param {HTMLDialogElement} dialog @param {() => void} unsubscribe */
export const whileOpen = (dialog, unsubscribe) => dialog.addEventListener("close", unsubscribe);

/**
 * A form that runs `submit` once at a time, and displays its error.
 * @param {string} label @param {Child[]} fields @param {() => unknown} submit
 */
export function form(label, fields, submit) {
  const problem = h("p", { class: "error", role: "alert" });
  const confirm = h("button", { class: "button primary", autofocus: fields.length === 0 }, label);
  const element = h("form", {}, ...fields, problem, confirm);
  element.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (confirm.disabled) return;
    confirm.disabled = true;
    fill(problem);
    try {
      await submit();
    } catch (error) {
      fill(problem, explain(error));
    }
    confirm.disabled = false;
  });
  return element;
}

/** @param {App} app @param {string} question @param {string} label @param {() => unknown} action */
export function confirmAction(app, question, label, action) {
  const dialog = show(app, question, form(label, [], async () => {
    await action();
    dialog.close();
  }));
}

/** @param {App} app @param {(emoji: string) => void} pick */
export function pickReaction(app, pick) {
  const buttons = REACTIONS.map((emoji) => button(emoji, () => {
    dialog.close();
    pick(emoji);
  }));
  const dialog = show(app, t("React"), h("div", { class: "emojis" }, ...buttons));
}

/**
 * Uses the file's own URL: a blob URL would have the page's origin, without the server's protective headers.
 * @param {App} app @param {Message} message @param {string} url @param {string} name
 */
export function showPicture(app, message, url, name) {
  const dialog = show(app, name, h("img", { src: url, alt: name }), link(url, t("Open the original")));
  dialog.classList.add("wide");
  whileOpen(dialog, app.chat.on("update", (it) => it.key === message.key && it.isRetracted && dialog.close()));
}

/** @param {App} app @param {string} [value] the text to search for */
export function startChat(app, value = "") {
  const { chat } = app;
  const address = addressField(app, t("Name or address"), { value, withGroups: true });
  const request = h("input", { type: "checkbox", checked: !app.isManaged });
  const option = !app.isManaged && h("label", { class: "check" }, request, t("Add to my contacts"));
  const dialog = show(app, t("New chat"), form(t("Start chat"), [address.element, option], async () => {
    const { id, isGroup } = chat.conversation(address.read());
    const isNew = id !== chat.user && !chat.contacts.some((contact) => contact.id === id);
    if (isGroup) await chat.joinGroup(id);
    else if (request.checked && isNew) await chat.addContact(id);
    dialog.close();
    app.open(id);
  }));
  address.input.focus();
}

/** @param {App} app */
export function startGroup(app) {
  const title = h("input", { required: true, maxlength: "100" });
  const boxes = app.chat.contacts.map(({ id, name }) => ({ id, name, box: h("input", { type: "checkbox" }) }));
  const choices = boxes.map(({ id, name, box }) => h("label", { class: "check", title: id }, box, name));
  const fields = [
    h("label", {}, t("Group name"), title),
    choices.length > 0 && h("fieldset", {}, h("legend", {}, t("Members")), ...choices),
    h("small", {}, t("You can add more people later, under Details.")),
  ];

  // If a member cannot be added, the form is sent again. That must neither create a second group nor invite twice.
  /** @type {Conversation | undefined} */
  let created;
  const added = new Set([app.chat.user]);
  const dialog = show(app, t("New group"), form(t("Create group"), fields, async () => {
    const name = title.value.trim();
    if (created && created.title !== name) await created.rename(name);
    const group = (created ??= await app.chat.createGroup({ title: name }));

    const missing = boxes.filter(({ id, box }) => box.checked && !added.has(id));
    const results = await Promise.allSettled(missing.map(({ id }) => group.addMember(id).then(() => added.add(id))));
    const failure = results.find((result) => result.status === "rejected");
    if (failure) {
      const names = listOf(missing.filter(({ id }) => !added.has(id)).map((contact) => contact.name));
      throw new Error(`${t("The group was created without {names}.", { names })} ${explain(failure.reason)}`);
    }
    dialog.close();
    app.open(group.id);
  }));
  title.focus();
}

/** @param {App} app @param {Conversation} conversation @param {Message} message */
export function reportMessage(app, conversation, message) {
  const reason = h("input", { maxlength: "500", dir: "auto" });
  const fields = [
    h("label", {}, t("Reason (optional)"), reason),
    h("small", {}, t("The server's operators get this message. Its author can no longer write to you directly.")),
  ];
  const question = t("Report {name}?", { name: message.name });
  const dialog = show(app, question, form(t("Report and block"), fields, async () => {
    await conversation.report(message, reason.value.trim());
    dialog.close();
    show(app, t("Your report has been sent"));
  }));
  reason.focus();
}
