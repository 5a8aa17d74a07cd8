// One message: its bubble, reactions and actions.

import { resourceOf, tolerate } from "../lib/util.js";
import { confirmDeletionWithFile, isLocalFile, renderAttachment } from "./attachment.js";
import { canModerate, confirmMute, linkToChat } from "./details.js";
import { confirmAction, pickReaction, reportMessage } from "./dialogs.js";
import { avatar, button, h, icon, iconButton, link, spoken, tinted } from "./dom.js";
import { listOf, locale, t } from "./language.js";
import { parseStyling } from "./styling.js";
import { APPS_URL, authorOf, clock, displayText, explain, isEmojiOnly, summary, toUrl } from "./text.js";

/** @import { Conversation, Message } from "../althing.js" */
/** @import { Composer } from "./composer.js" */
/** @import { App } from "./element.js" */
/** @import { Part } from "./styling.js" */
/** @typedef {{ app: App, conversation: Conversation, composer: Composer }} Context */

/**
 * @param {Context} context
 * @param {Message} message
 * @param {RegExp | undefined} mentions
 */
export function renderMessage(context, message, mentions) {
  const { replyTo, status, time, isOwn } = message;
  const { app, conversation } = context;
  const showsAuthor = conversation.isGroup && !isOwn;
  const isMention = showsAuthor && message.mentionsMe;
  const hasActions = (status === "sent" || status === "read") && !message.isRetracted && !message.isPrivate;
  const author = showsAuthor
    ? renderAuthor(context, message)
    : spoken(`${authorOf(conversation, message)}:`);
  const meta = h("bdi", { class: "meta" },
    message.isPrivate && `${t("only visible to you")} · `,
    message.isEdited && !message.isRetracted && `${t("edited")} `,
    h("time", { datetime: time.toISOString(), title: time.toLocaleString(locale) }, clock(time)),
    isOwn && status !== "failed" && statusIcon(status),
  );
  return [
    h("div", { class: isMention ? "bubble mentions-me" : "bubble" },
      showsAuthor && avatar(app.chat.person(message.from)),
      author,
      isMention && spoken(t("mentions you:")),
      replyTo && quotation(context, message, replyTo),
      h("div", { class: "body", dir: "auto" }, ...content(app, message, mentions), meta),
      hasActions && actions(context, message),
    ),
    message.reactions.length > 0 && reactions(context, message),
    status === "failed" && failure(context, message),
  ];
}

/** @param {Context} context @param {Message} message */
function renderAuthor({ app, conversation }, { from, name }) {
  const label = h("bdi", {}, name);
  const author = (from !== conversation.id && linkToChat(app, from, label)) || label;
  author.classList.add("author");
  author.title = from;
  // Tab would otherwise stop at each message. The keyboard reaches the same chats through the list of members.
  if (author !== label) author.tabIndex = -1;
  return tinted(author, from);
}

/** @param {"sending" | "sent" | "read"} status */
function statusIcon(status) {
  const title = { sending: t("sending"), sent: t("sent"), read: t("read") }[status];
  return h("span", { role: "img", "aria-label": title, title }, icon(status));
}

/**
 * @param {Context} context
 * @param {Message} reply
 * @param {NonNullable<Message["replyTo"]>} replyTo
 */
function quotation({ app, conversation }, reply, { id, name, body }) {
  const original = conversation.messages.findLast((message) => message.id === id);
  const missing = id ? t("Message deleted") : t("Earlier message");
  const lines = [
    h("b", { class: "line" }, original ? authorOf(conversation, original) : name),
    h("bdi", { class: "line" }, original ? summary(original) : body || missing),
  ];
  const { originalId } = reply;
  if (!originalId) return h("blockquote", {}, ...lines);
  const click = () => app.reveal({ ...reply, id: originalId });
  return h("blockquote", {}, h("button", { type: "button", title: t("Go to this message"), click }, ...lines));
}

/** @param {Message} message */
export const isEditable = ({ isOwn, isPrivate, status, body, file, invitation, unsupported }) =>
  isOwn && !isPrivate && (status === "sent" || status === "read")
    && body !== "" && !file && !invitation && !unsupported;

/**
 * @param {App} app
 * @param {Message} message
 * @param {RegExp | undefined} mentions
 */
function content(app, message, mentions) {
  const { body, file, invitation } = message;
  if (message.isRetracted) return [h("i", {}, summary(message))];
  if (message.callOutcome === "missed" && !message.isOwn) {
    const advice = t("Missed call. To make and answer calls, use an XMPP app.");
    return [h("i", {}, advice, " ", link(APPS_URL, t("XMPP apps")))];
  }
  if (message.callOutcome) return [h("i", {}, summary(message))];
  if (message.unsupported) {
    const advice = message.unsupported === "call"
      ? t("Call. To make and answer calls, use an XMPP app.")
      : t("Encrypted message. This page cannot show it. Read it in your XMPP app, or ask for it without encryption.");
    return [h("i", {}, advice, " ", link(APPS_URL, t("XMPP apps")))];
  }
  if (invitation) {
    const join = () => app.chat.joinGroup(invitation).then(({ id }) => app.open(id), app.report);
    // The button replaces the link that the text has for other clients.
    const text = body.replace(`: xmpp:${invitation}?join`, "") || summary(message);
    const accept = !message.isOwn && button(t("Join group"), join, "primary");
    return [h("p", { class: "text", title: invitation }, text), accept];
  }
  if (!body && !file) return [h("i", {}, summary(message))];
  const text = h("span", { class: isEmojiOnly(body) ? "text large" : "text" });
  const parts = parseStyling(displayText(message), mentions, message.isUnstyled);
  return [file && renderAttachment(app, message, file), body !== file?.url && appendParts(text, parts)];
}

/**
 * @param {HTMLElement} parent
 * @param {Part[]} parts
 */
function appendParts(parent, parts) {
  for (const part of parts) {
    if (typeof part !== "string") parent.append(appendParts(createStyled(part), part.children));
    else if (parent.lastChild instanceof Text) parent.lastChild.appendData(part);
    else parent.append(part);
  }
  return parent;
}

/** @param {Exclude<Part, string>} part */
function createStyled({ style, children }) {
  if (style === "link") return link(toUrl(String(children[0])));
  if (style === "mention") return h("bdi", { class: "mention" });
  if (style === "directive") return h("span", { class: "directive" });
  // Code can scroll sideways, which needs the focus.
  return h(style, style === "pre" ? { dir: "ltr", tabindex: "0" } : {});
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function actions(context, message) {
  const { app, conversation, composer } = context;
  const remove = () => (message.isOwn ? conversation.retract(message) : conversation.moderate(message));
  const confirmRemoval = () => {
    const { isOwn, file } = message;
    if (isOwn && file && isLocalFile(app, file)) confirmDeletionWithFile(context, message, file);
    else confirmAction(app, t("Delete this message for everyone?"), t("Delete"), remove);
  };
  const react = () => pickReaction(app, (emoji) => toggleReaction(context, message, emoji));

  const { isOwn, from } = message;
  const report = !isOwn && iconButton("flag", t("Report"), () => reportMessage(app, conversation, message));
  if (conversation.restriction) return report && h("div", { class: "actions" }, report);

  const isModerator = canModerate(app, conversation);
  // A nickname may belong to someone else by now.
  const hasAddress = from !== conversation.id && !resourceOf(from);
  return h("div", { class: "actions" },
    iconButton("react", t("React"), react),
    iconButton("reply", t("Reply"), () => composer.reply(message)),
    isEditable(message) && iconButton("edit", t("Edit"), () => composer.edit(message)),
    (isOwn || isModerator) && iconButton("delete", t("Delete"), confirmRemoval),
    isModerator && !isOwn && hasAddress
      && iconButton("silence", t("Mute author"), () => confirmMute(app, conversation, from)),
    report,
  );
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function reactions(context, message) {
  const buttons = message.reactions.map(({ emoji, names, isOwn }) => {
    const click = () => toggleReaction(context, message, emoji);
    const disabled = context.conversation.restriction !== null;
    const attributes = { type: "button", "aria-pressed": String(isOwn), title: listOf(names), disabled, click };
    return h("button", attributes, `${emoji} ${names.length}`);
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
  app.outbox.react(conversation, message, [...own]).catch(app.report);
}

/**
 * @param {Context} context
 * @param {Message} message
 */
function failure({ app, conversation, composer }, message) {
  const discard = () => conversation.retract(message).catch(app.report);
  const retry = button(t("Retry"), async () => {
    retry.disabled = true;
    try {
      const { originalId } = message;
      const original = originalId ? await conversation.recall(originalId).catch(tolerate("item-not-found")) : undefined;
      await composer.send(message.body, original?.id, discard);
    } catch (error) {
      app.report(error);
    }
    retry.disabled = false;
  });
  return h("div", { class: "failure" },
    h("span", { class: "error" }, t("Not delivered: {reason}", { reason: explain(message.error ?? "") })),
    !message.file && !conversation.restriction && retry,
    button(t("Discard"), discard),
  );
}
