// The dialogs about one conversation: its details and members, a group's name and topic, and muting.

import { resourceOf } from "../lib/util.js";
import { confirmAction, form, show, whileOpen } from "./dialogs.js";
import { avatar, button, fill, h, iconButton, link, update } from "./dom.js";
import { addressField } from "./finder.js";
import { t } from "./language.js";
import { APPS_URL, describeLimits, explain } from "./text.js";

/** @import { Conversation, Member, Notify } from "../althing.js" */
/** @import { App } from "./element.js" */

/** @param {App} app @param {Conversation} conversation */
export const canModerate = ({ isManaged }, { role, hasLeft }) =>
  !isManaged && !hasLeft && (role === "owner" || role === "admin");

/**
 * A button that opens the chat with a person, if the user can go there.
 * @param {App} app @param {string} id @param {HTMLElement} label
 */
export const linkToChat = (app, id, label) => app.hasList() && id !== app.chat.user
  && h("button", { type: "button", class: "name", click: () => app.open(id) }, label);

/** @param {App} app @param {Conversation} conversation */
export function showDetails(app, conversation) {
  const { chat, isManaged } = app;
  const { id, title: name, topic, isGroup, hasLeft } = conversation;
  const contact = chat.contacts.find((known) => known.id === id);
  /** @type {(label: string, question: string, action: () => Promise<void>, style?: string) => HTMLElement} */
  const offer = (label, question, action, style = "danger") => button(label, () => {
    dialog.close();
    confirmAction(app, question, label, action);
  }, style);
  const members = h("div", { class: "members" });
  const dialog = show(app, name,
    // Anyone can choose any name, so the address must be available somewhere.
    !isManaged && h("small", {}, id),
    h("p", { class: "topic", dir: "auto" }, topic || contact?.status),
    members,
    h("small", {}, link(APPS_URL, describeLimits(app.isTeamMode))),
    !isManaged && isGroup && !hasLeft
      && offer(t("Leave group"), t("Leave {name}?", { name }), () => conversation.leave()),
    !isManaged && !isGroup && !contact && !resourceOf(id) && offer(t("Add contact"),
      t("Share your online status with {name}?", { name }), () => chat.addContact(id), "primary"),
    !isManaged && contact
      && offer(t("Remove contact"), t("Remove {name} from your contacts?", { name }), () => chat.removeContact(id)),
    !isGroup && !chat.blocked.includes(id)
      && offer(t("Block"), t("Block all messages from {name}?", { name }), () => chat.block(id)),
  );
  if (isGroup && !hasLeft) manageGroup(app, conversation, dialog, members);
}

/** @param {App} app @param {Conversation} group @param {HTMLDialogElement} dialog @param {HTMLElement} parent */
function manageGroup(app, group, dialog, parent) {
  const list = h("ul", { "aria-label": t("Members"), tabindex: "-1" });
  /** @type {Member[]} */
  let members = [];
  const mutedList = h("ul", { "aria-label": t("Muted people"), tabindex: "-1" });
  /** @type {string[]} */
  let muted = [];
  const isOwner = () => canModerate(app, group) && group.role === "owner";

  /** @param {Member} member */
  function renderMember({ id, role }) {
    const person = app.chat.person(id);
    const { name } = person;
    const remove = () => confirmAction(app, t("Remove {name} from the group?", { name }), t("Remove"),
      () => group.removeMember(id).then(load));
    const promote = () =>
      confirmAction(app, t("Make {name} an owner?", { name }), t("Make owner"), () => group.makeOwner(id).then(load));
    const label = h("b", { class: "line", title: id }, name);
    return h("li", { class: "title" },
      avatar(person),
      h("div", { class: "grow" }, linkToChat(app, id, label) || label),
      isOwner() && role !== "owner" && iconButton("owner", t("Make owner"), promote),
      role === "member" && canModerate(app, group) && iconButton("close", t("Remove {name}", { name }), remove),
      role !== "member" && h("small", {}, role === "owner" ? t("owner") : t("admin")),
    );
  }

  /** @param {string} id */
  function renderMuted(id) {
    const person = app.chat.person(id);
    const unmute = () => confirmAction(app, t("Let {name} write again?", { name: person.name }), t("Unmute"),
      () => group.unmute(id).then(load));
    return h("li", { class: "title" },
      avatar(person),
      h("b", { class: "line grow", title: id }, person.name),
      button(t("Unmute"), unmute),
    );
  }

  function renderList() {
    update(list, [members, ...members.map(({ id }) => app.chat.person(id))], () => members.map(renderMember));
    update(mutedList, muted.map((id) => app.chat.person(id)), () => muted.map(renderMuted));
  }

  async function load() {
    members = await group.members();
    muted = canModerate(app, group) ? await group.mutedUsers() : [];
    const address = canModerate(app, group) && addressField(app, t("User name or address"));
    const edit = () => {
      dialog.close();
      editGroup(app, group);
    };
    const destroy = () => confirmAction(app, t("Delete {name} and its messages for everyone?", { name: group.title }),
      t("Delete group"), () => group.destroy().then(() => dialog.close()));
    renderList();
    fill(parent,
      canModerate(app, group) && button(isOwner() ? t("Edit name and topic") : t("Edit topic"), edit),
      muted.length > 0 && h("div", { class: "muted-people" }, h("small", {}, t("Muted people")), mutedList),
      list,
      address && form(t("Add member"), [address.element], () => group.addMember(address.read()).then(load)),
      isOwner() && button(t("Delete group"), destroy, "danger"),
    );
  }

  whileOpen(dialog, app.chat.on("person", renderList));
  load().catch((error) => fill(parent, explain(error)));
}

/** @param {App} app @param {Conversation} group @param {string} id */
export function confirmMute(app, group, id) {
  const hint = h("small", {}, t("They can still read this group. You can undo this under Details."));
  const dialog = show(app, t("Mute {name}?", { name: app.chat.person(id).name }), form(t("Mute"), [hint], async () => {
    await group.mute(id);
    dialog.close();
  }));
}

/** @param {App} app @param {Conversation} group */
function editGroup(app, group) {
  const title = h("input", { value: group.title, required: true, maxlength: "100", dir: "auto" });
  title.disabled = group.role !== "owner";
  const topic = h("textarea", { rows: "3", maxlength: "1000", dir: "auto" }, group.topic);
  const fields = [h("label", {}, t("Group name"), title), h("label", {}, t("Topic"), topic)];
  const dialog = show(app, t("Edit group"), form(t("Save"), fields, async () => {
    if (title.value !== title.defaultValue) await group.rename(title.value.trim());
    if (topic.value !== topic.defaultValue) await group.setTopic(topic.value.trim());
    dialog.close();
  }));
  (title.disabled ? topic : title).focus();
}

/** @param {App} app @param {Conversation} group */
export function chooseNotify(app, group) {
  let chosen = group.notify;
  /** @type {[Notify, string][]} */
  const all = [["always", t("All messages")], ["on-mention", t("Only mentions and replies")], ["never", t("Nothing")]];
  const labels = all.map(([value, label]) => {
    const state = { checked: value === chosen, autofocus: value === chosen, change: () => (chosen = value) };
    return h("label", { class: "check" }, h("input", { type: "radio", name: "notify", ...state }), label);
  });
  const hint = h("small", {}, t("This applies to all your devices."));
  const fields = [h("fieldset", {}, h("legend", {}, t("Notify me of")), ...labels), hint];
  const dialog = show(app, t("Mute group"), form(t("Save"), fields, async () => {
    await group.setNotify(chosen);
    dialog.close();
  }));
}
