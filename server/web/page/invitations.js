// The dialogs that create invitations and password reset links, and the one that accepts an invitation.
// They run the server's ad-hoc commands, so the server decides who may do what.

import { retry } from "../lib/util.js";
import { form, show } from "./dialogs.js";
import { button, fill, h, iconButton } from "./dom.js";
import { addressField } from "./finder.js";
import { listOf, locale, t } from "./language.js";
import { codeOf, explain } from "./text.js";

/** @import { Chat, CommandResult } from "../althing.js" */
/** @import { App } from "./element.js" */

const INVITE_PERSON = "urn:xmpp:invite#invite";
const INVITE_TEAM = "urn:althing:commands:invite-team";
const ACCEPT = "urn:althing:commands:invite-accept";
const RESET_PASSWORD = "urn:althing:commands:reset-link";

const DEFAULT_TEAM_SIZE = 20;
/** As in server/admin/src/operations/invitations/create.rs. */
const MAX_TEAM_SIZE = 1_000;

/** @param {CommandResult} result @param {string} name */
const valuesOf = ({ fields }, name) => fields[name]?.values ?? [];
/** @param {CommandResult} result @param {string} name */
const valueOf = (result, name) => valuesOf(result, name)[0] ?? "";

/** A rejection handler that gives one error code its own text. @param {string} code @param {string} text */
const rephrase = (code, text) => (/** @type {unknown} */ error) => {
  throw codeOf(error) === code ? new Error(text) : error;
};

/** The button appears once the server has listed a command for it. @param {App} app */
export function renderInviteButton(app) {
  const place = h("div");
  retry(() => app.chat.serverCommands()).then((commands) => {
    if (commands.includes(INVITE_PERSON)) {
      fill(place, iconButton("invite", t("Invite people"), () => chooseLink(app, commands)));
    } else if (commands.includes(RESET_PASSWORD)) {
      fill(place, iconButton("invite", t("Password reset link"), () => resetPassword(app)));
    }
  }, app.report);
  return place;
}

/**
 * Each step closes this dialog just before it opens the next, so that the focus later returns to the page's button.
 * @param {App} app @param {string[]} commands
 */
function chooseLink(app, commands) {
  /** @param {string} label @param {string} hint @param {(app: App, leave: () => void) => unknown} next */
  const choice = (label, hint, next) => h("div", { class: "choice" },
    form(label, [], () => next(app, () => dialog.close())),
    h("small", {}, hint),
  );
  const dialog = show(app, t("Invite people"),
    choice(t("Invite a person"), t("A link that makes one person your contact."), invitePerson),
    commands.includes(INVITE_TEAM)
      && choice(t("Invite a team"), t("One link that brings several people into your groups."), inviteTeam),
    commands.includes(RESET_PASSWORD)
      && choice(t("Password reset link"), t("For a user who has forgotten their password."), resetPassword),
  );
}

/** @param {App} app @param {() => void} leave */
async function invitePerson(app, leave) {
  const result = await app.chat.runServerCommand(INVITE_PERSON)
    .catch(rephrase("resource-constraint", t("You have created too many invitations. Wait until older ones expire.")));
  leave();

  // XEP-0401 §5.1: the URI says whether the invitee can register.
  const createsAccount = valueOf(result, "uri").includes(";ibr=y");
  showLink(app, t("Invite a person"), result, createsAccount
    ? t("Send this link to one person. They can create an account with it, or use their own.")
    : t("Send this link to one person who has an account. It cannot create one."));
}

/** @param {App} app @param {() => void} leave */
async function inviteTeam(app, leave) {
  const { fields } = await app.chat.runServerCommand(INVITE_TEAM);
  leave();

  const range = { min: "1", max: String(MAX_TEAM_SIZE), value: String(DEFAULT_TEAM_SIZE) };
  const size = h("input", { type: "number", required: true, ...range });
  const name = h("input", { maxlength: "60", autocomplete: "off", dir: "auto" });
  const rooms = (fields.rooms?.options ?? []).map((room) => ({ ...room, box: h("input", { type: "checkbox" }) }));
  const choices = rooms.map(({ label, value, box }) =>
    h("label", { class: "check", title: value }, box, h("bdi", {}, label)));
  const content = [
    h("label", {}, t("Number of people"), size),
    h("label", {}, t("Team name (optional)"), name),
    h("small", {}, t("People who join a team become each other's contacts.")),
    choices.length > 0
      ? h("fieldset", {}, h("legend", {}, t("Groups")), ...choices)
      : h("small", {}, t("To bring them into a group chat, create the group first.")),
  ];

  const dialog = show(app, t("Invite a team"), form(t("Create link"), content, async () => {
    const result = await app.chat.runServerCommand(INVITE_TEAM, {
      max_uses: [String(size.valueAsNumber)],
      group: [name.value],
      rooms: rooms.filter(({ box }) => box.checked).map(({ value }) => value),
    });
    dialog.close();
    showLink(app, t("Invite a team"), result, t("Send this link only to your team. Anyone who has it can join."));
  }));
  size.focus();
}

/** @param {App} app */
function resetPassword(app, leave = () => {}) {
  leave();
  const address = addressField(app, t("User name or address"));
  const dialog = show(app, t("Password reset link"), form(t("Create link"), [address.element], async () => {
    const user = address.read();
    const result = await app.chat.runServerCommand(RESET_PASSWORD, { accountjid: [user] })
      .catch(rephrase("item-not-found", t("There is no account with this address.")));
    dialog.close();
    showLink(app, t("Password reset link"), result,
      t("Send this link only to {address}. Anyone who has it can take over the account.", { address: user }));
  }));
  address.input.focus();
}

/** @param {App} app @param {string} title @param {CommandResult} result @param {string} advice */
function showLink(app, title, result, advice) {
  const url = valueOf(result, "landing-url") || valueOf(result, "uri");
  const time = new Date(valueOf(result, "expire")).toLocaleString(locale, { dateStyle: "long", timeStyle: "short" });
  const link = h("p", { class: "shared-link" }, url);
  const status = h("small", { role: "status" });

  async function copy() {
    try {
      await navigator.clipboard.writeText(url);
      fill(status, t("Copied"));
    } catch {
      // Pages without TLS have no clipboard, and browsers can refuse it.
      fill(status, t("Select the link, and copy it."));
    }
  }
  const copyButton = button(t("Copy"), copy, "primary");
  show(app, title,
    h("p", {}, advice),
    link,
    h("small", {}, t("The link is shown only now. It works until {time}.", { time })),
    h("div", { class: "choice" }, h("div", { class: "stack" }, copyButton), status),
  );
  copyButton.focus();
}

/** @param {unknown} error */
function explainRefusal(error) {
  const reason = error instanceof Error ? error.message : "";
  if (reason === "the invitation has expired") return t("This link has expired");
  if (reason === "the invitation was already used") return t("This link was already used");
  if (codeOf(error) === "item-not-found") return t("This link is not valid");
  return codeOf(error) === "not-acceptable" ? t("This invitation is not for your account.") : explain(error);
}

/**
 * Asks before it accepts, because any web page can link here, and accepting reveals the user's presence.
 * @param {{ chat: Chat, root: HTMLElement, open: (id: string) => void, signal: AbortSignal }} page
 * @param {string} token
 */
export async function offerInvitation(page, token) {
  const { chat, signal } = page;
  const link = { link: [token] };
  /** @param {string} text */
  const tell = (text) => signal.aborted || show(page, t("Invitation"), h("p", { class: "error", role: "alert" }, text));
  const offer = await retry(() => chat.runServerCommand(ACCEPT, link))
    .catch((error) => void tell(explainRefusal(error)));
  if (!offer || signal.aborted) return;

  const contact = valueOf(offer, "contact");
  const groups = valuesOf(offer, "groups");
  const rooms = valuesOf(offer, "rooms");
  const content = [
    contact && h("p", {}, t("Contact: {address}", { address: contact })),
    groups.length > 0 && h("p", {}, t("Team: {names}", { names: listOf(groups) })),
    rooms.length > 0 && h("p", {}, t("Group chats: {names}", { names: listOf(rooms) })),
    h("small", {}, t("You accept as {address}. These people will see when you are online.", { address: chat.user })),
  ];

  const dialog = show(page, t("Invitation"), form(t("Accept"), content, async () => {
    const result = await chat.runServerCommand(ACCEPT, link, {}).catch((error) => {
      throw new Error(explainRefusal(error));
    });
    const joined = valuesOf(result, "rooms");
    const entries = await Promise.allSettled(joined.map((id) => chat.joinGroup(id)));
    dialog.close();

    const first = joined[0] ?? contact;
    if (first && !signal.aborted) page.open(first);
    if (result.warnings.length > 0 || entries.some(({ status }) => status === "rejected")) {
      tell(t("Not everything could be added. Ask the person who invited you."));
    }
  }));
}
