// One message: its bubble, reactions and actions.

import { confirmAction, pickReaction, showPicture } from "./dialogs.js";
import { avatar, button, h, icon, iconButton, link, spoken, tinted } from "./dom.js";
import { APPS_URL, authorOf, clock, displayText, fileName, isEmojiOnly, isOwnUpload, splitLinks, summary } from "./text.js";

/** @import { Attachment, Conversation, Message } from "../althing.js" */
/** @import { Composer } from "./composer.js" */
/** @import { App } from "./element.js" */
/** @typedef {{ app: App, conversation: Conversation, composer: Composer }} Context */

/**
 * @param {Context} context
 * @param {Message} message
 */
export function renderMessage(context, message) {
  const { replyTo, status, time, isOwn } = message;
  const { conversation } = context;
  const showsAuthor = conversation.isGroup && !isOwn;
  const author = showsAuthor
    ? tinted(h("bdi", { class: "author", title: message.from }, message.name), message.from)
    : spoken(`${authorOf(conversation, message)}:`);
  const meta = h("bdi", { class: "meta" },
    message.isEdited && !message.isRetracted && "edited ",
    h("time", { datetime: time.toISOString(), title: time.toLocaleString() }, clock(time)),
    isOwn && status !== "failed" && h("span", { role: "img", "aria-label": status, title: status }, icon(status)),
  );
  return [
    h("div", { class: "bubble" },
      showsAuthor && avatar({ id: message.from, title: message.name }),
      author,
      replyTo && quotation(conversation, replyTo),
      h("div", { class: "body", dir: "auto" }, ...content(context.app, message), meta),
      (status === "sent" || status === "read") && !message.isRetracted && actions(context, message),
    ),
    message.reactions.length > 0 && reactions(context, message),
    status === "failed" && failure(context, message),
  ];
}

/**
 * @param {Conversation} conversation
 * @param {NonNullable<Message["replyTo"]>} replyTo
 */
function quotation(conversation, { id, name, body }) {
  const original = conversation.messages.findLast((message) => message.id === id);
  return h("blockquote", {},
    h("b", { class: "line" }, original ? authorOf(conversation, original) : name),
    h("bdi", { class: "line" }, original ? summary(original) : body),
  );
}

/** @param {Message} message */
export const isEditable = ({ isOwn, status, isRetracted, file, invitation, unsupported }) =>
  isOwn && (status === "sent" || status === "read") && !isRetracted && !file && !invitation && !unsupported;

/**
 * @param {App} app
 * @param {Message} message
 */
function content(app, message) {
  const { body, file, invitation } = message;
  if (message.isRetracted) return [h("i", {}, summary(message))];
  if (message.unsupported) {
    const need = message.unsupported === "call" ? "To make and answer calls" : "To read it";
    return [h("i", {}, `${summary(message)}. ${need}, use `, link(APPS_URL, "an XMPP app"), ".")];
  }
  if (invitation) {
    const join = () => app.chat.joinGroup(invitation).then(({ id }) => app.open(id), app.report);
    // The button replaces the link that the text has for other clients.
    const text = body.replace(`: xmpp:${invitation}?join`, "") || `Invitation to ${invitation}`;
    return [h("p", { class: "text", title: invitation }, text), !message.isOwn && button("Join group", join, "primary")];
  }
  const parts = splitLinks(displayText(message)).map((part, index) => (index % 2 ? link(part, part) : part));
  return [file && attachment(app, file), body !== file?.url && h("span", { class: isEmojiOnly(body) ? "text large" : "text" }, ...parts)];
}

/**
 * @param {App} app
 * @param {Attachment} file
 */
function attachment(app, file) {
  const { name, isImage } = file;
  const url = app.chat.fileUrl(file);
  const isLocal = isOwnUpload(file.url, app.uploadUrl) || isOwnUpload(url, app.uploadUrl);
  const source = h("small", {}, isLocal ? "Download" : `Open on ${new URL(url).host}`);
  const download = link(url, icon("file"), h("span", {}, h("bdi", {}, fileName(name)), source));
  download.className = "attachment";
  if (!isLocal || !isImage) return download;
  const picture = h("button", { type: "button", class: "picture", click: () => showPicture(app, url, fileName(name)) });
  picture.append(h("img", { loading: "lazy", src: url, alt: fileName(name), error: () => picture.replaceWith(download) }));
  return picture;
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function actions(context, message) {
  const { app, conversation, composer } = context;
  const retract = () => confirmAction(app, "Delete this message for everyone?", "Delete", () => conversation.retract(message));
  return h("div", { class: "actions" },
    iconButton("react", "React", () => pickReaction(app, (emoji) => toggleReaction(context, message, emoji))),
    iconButton("reply", "Reply", () => composer.reply(message)),
    isEditable(message) && iconButton("edit", "Edit", () => composer.edit(message)),
    message.isOwn && iconButton("delete", "Delete", retract),
  );
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function reactions(context, message) {
  const buttons = message.reactions.map(({ emoji, names, isOwn }) => {
    const click = () => toggleReaction(context, message, emoji);
    return h("button", { type: "button", "aria-pressed": String(isOwn), title: names.join(", "), click }, `${emoji} ${names.length}`);
  });
  return h("div", { class: "reactions" }, ...buttons);
}

/**
 * @param {Context} context
 * @param {Message} message
 * @param {string} emoji
 */
function toggleReaction({ app, conversation }, message, emoji) {
  const own = new Set(message.reactions.filter(({ isOwn }) => isOwn).map((reaction) => reaction.emoji));
  if (!own.delete(emoji)) own.add(emoji);
  conversation.react(message, [...own]).catch(app.report);
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function failure({ app, conversation }, message) {
  const discard = () => conversation.retract(message).catch(app.report);
  const replyTo = message.replyTo?.id;
  const retry = () => Promise.all([discard(), conversation.send(message.body, replyTo ? { replyTo } : {})]).catch(app.report);
  return h("div", { class: "failure" },
    h("span", { class: "error" }, `Not delivered: ${message.error ?? ""}`),
    !message.file && button("Retry", retry),
    button("Discard", discard),
  );
}
