// Modal dialogs. The browser confines the focus to them, and restores it afterwards.

import { avatar, button, fill, h, iconButton, link } from "./dom.js";
import { APPS_URL, explain, toAddress } from "./text.js";

/** @import { Conversation } from "../althing.js" */
/** @import { Child } from "./dom.js" */
/** @import { App } from "./element.js" */

const REACTIONS = ["👍", "❤️", "😂", "😮", "😢", "🙏", "🎉", "👀", "🔥", "✅", "🤔", "👎"];

/**
 * @param {App} app
 * @param {string} title
 * @param {Child[]} content
 */
function show(app, title, ...content) {
  const dialog = h("dialog", { "aria-label": title });
  const heading = h("div", { class: "title" }, h("h2", { class: "grow" }, title), iconButton("close", "Close", () => dialog.close()));
  fill(dialog, heading, ...content);
  dialog.addEventListener("close", () => dialog.remove());
  app.root.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * A form that runs `submit` once at a time, and displays its error.
 * @param {string} label
 * @param {Child[]} fields
 * @param {() => unknown} submit
 */
export function form(label, fields, submit) {
  const problem = h("p", { class: "error", role: "alert" });
  const confirm = h("button", { class: "button primary", autofocus: fields.length === 0 }, label);
  const element = h("form", {}, ...fields, problem, confirm);
  element.addEventListener("submit", async (event) => {
    event.preventDefault();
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

/**
 * An input for an address, which suggests contacts.
 * @param {App} app
 * @param {string} label
 */
function addressField({ chat }, label) {
  const input = h("input", { required: true, list: "contacts", autocapitalize: "none", autocomplete: "off", spellcheck: "false" });
  const options = h("datalist", { id: "contacts" }, ...chat.contacts.map(({ id, name }) => h("option", { value: id }, name)));
  return { input, fields: [h("label", {}, label, input), options], read: () => toAddress(input.value, chat.user) };
}

/**
 * @param {App} app
 * @param {string} question
 * @param {string} label
 * @param {() => unknown} action
 */
export function confirmAction(app, question, label, action) {
  const dialog = show(app, question, form(label, [], async () => {
    await action();
    dialog.close();
  }));
}

/**
 * @param {App} app
 * @param {(emoji: string) => void} pick
 */
export function pickReaction(app, pick) {
  const buttons = REACTIONS.map((emoji) => button(emoji, () => {
    dialog.close();
    pick(emoji);
  }));
  const dialog = show(app, "React", h("div", { class: "emojis" }, ...buttons));
}

/**
 * Uses the file's own URL: a blob URL would have the page's origin, without the server's protective headers.
 * @param {App} app
 * @param {string} url
 * @param {string} name
 */
export function showPicture(app, url, name) {
  show(app, name, h("img", { src: url, alt: name }), link(url, "Open the original")).classList.add("wide");
}

/** @param {App} app */
export function startChat(app) {
  const { chat } = app;
  const address = addressField(app, "User name, or address of a user or group");
  const request = h("input", { type: "checkbox", checked: !app.isManaged });
  const option = !app.isManaged && h("label", { class: "check" }, request, "Add to my contacts");
  const dialog = show(app, "New chat", form("Start chat", [...address.fields, option], async () => {
    const { id, isGroup } = chat.conversation(address.read());
    if (isGroup) await chat.joinGroup(id);
    else if (request.checked && id !== chat.user && !chat.contacts.some((contact) => contact.id === id)) await chat.addContact(id);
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
    h("label", {}, "Group name", title),
    choices.length > 0 && h("fieldset", {}, h("legend", {}, "Members"), ...choices),
    h("small", {}, "You can add more people later, under Details."),
  ];
  const dialog = show(app, "New group", form("Create group", fields, async () => {
    const members = boxes.filter(({ box }) => box.checked).map(({ id }) => id);
    const group = await app.chat.createGroup({ title: title.value.trim(), members });
    dialog.close();
    app.open(group.id);
  }));
  title.focus();
}

/**
 * @param {App} app
 * @param {Conversation} conversation
 */
export function showDetails(app, conversation) {
  const { chat, isManaged } = app;
  const { id, title, isGroup, hasLeft } = conversation;
  const contact = chat.contacts.find((known) => known.id === id);
  /** @type {(label: string, question: string, action: () => Promise<void>, style?: string) => HTMLElement} */
  const offer = (label, question, action, style = "danger") => button(label, () => {
    dialog.close();
    confirmAction(app, question, label, action);
  }, style);
  const members = h("div", { class: "members" });
  const dialog = show(app, title,
    h("small", {}, id),
    contact?.status && h("p", {}, contact.status),
    members,
    h("small", {}, "For calls and end-to-end encryption (OMEMO), use ", link(APPS_URL, "an XMPP app"), " with the same account."),
    !isManaged && isGroup && !hasLeft && offer("Leave group", `Leave ${title}?`, () => conversation.leave()),
    !isManaged && !isGroup && !contact && offer("Add contact", `Share your online status with ${id}?`, () => chat.addContact(id), "primary"),
    !isManaged && contact && offer("Remove contact", `Remove ${id} from your contacts?`, () => chat.removeContact(id)),
    !isGroup && !chat.blocked.includes(id) && offer("Block", `Block all messages from ${id}?`, () => chat.block(id)),
  );
  if (isGroup && !hasLeft) listMembers(app, conversation, members).catch((error) => fill(members, explain(error)));
}

/**
 * @param {App} app
 * @param {Conversation} group
 * @param {HTMLElement} parent
 */
async function listMembers(app, group, parent) {
  const members = await group.members();
  const ownRole = !app.isManaged && members.find(({ id }) => id === app.chat.user)?.role;
  const isOwner = ownRole === "owner";
  const canManage = isOwner || ownRole === "admin";
  /** @type {() => Promise<void>} */
  const reload = () => listMembers(app, group, parent);
  const rows = members.map(({ id, name, role }) => {
    const remove = () => confirmAction(app, `Remove ${id} from the group?`, "Remove", () => group.removeMember(id).then(reload));
    const promote = () => confirmAction(app, `Make ${id} an owner?`, "Make owner", () => group.makeOwner(id).then(reload));
    return h("li", { class: "title" },
      avatar({ id, title: name }),
      h("div", { class: "grow" }, h("b", { class: "line" }, name), h("small", { class: "line" }, id)),
      isOwner && role !== "owner" && iconButton("owner", "Make owner", promote),
      role === "member" ? canManage && iconButton("close", `Remove ${id}`, remove) : h("small", {}, role),
    );
  });
  const address = canManage && addressField(app, "User name or address");
  const destroy = () => {
    parent.closest("dialog")?.close();
    confirmAction(app, `Delete ${group.title} and its messages for everyone?`, "Delete group", () => group.destroy());
  };
  fill(parent,
    h("ul", { "aria-label": "Members" }, ...rows),
    address && form("Add member", address.fields, () => group.addMember(address.read()).then(reload)),
    isOwner && button("Delete group", destroy, "danger"),
  );
}
