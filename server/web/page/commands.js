// Suggests a group's commands while a message begins with a slash.

import { h } from "./dom.js";
import { t } from "./language.js";
import { Suggestions } from "./suggestions.js";

/** @import { Command, Conversation } from "../althing.js" */

/** The unfinished name, if `typed` is nothing else. @param {string} typed */
export const typedCommand = (typed) => /^\s*\/([^\s/]*)$/.exec(typed)?.[1]?.toLowerCase();

/**
 * @param {Conversation} conversation @param {HTMLTextAreaElement} input
 * @param {() => boolean} isNewMessage Replies and edits cannot run commands.
 */
export function suggestCommands(conversation, input, isNewMessage) {
  const list = new Suggestions(input, "commands", t("Commands"));
  /** @type {Command[]} */
  let commands = [];
  let wasTyping = false;
  const typed = () => (isNewMessage() ? typedCommand(input.value.slice(0, input.selectionStart)) : undefined);

  function show() {
    const start = typed();
    const matches = commands.filter(({ name }) => start !== undefined && name.startsWith(start));
    list.show(matches.map(({ name, description }) => ({
      start: 0,
      text: `/${name}`,
      isComplete: name === start,
      title: description,
      content: [h("b", { dir: "ltr" }, `/${name}`), " ", h("small", { class: "line", dir: "auto" }, description)],
    })));
  }

  // The list is read for each command, because plug-ins change while the page is open.
  async function load() {
    const current = await conversation.commands().catch(() => commands);
    if (JSON.stringify(current) === JSON.stringify(commands)) return;
    commands = current;
    if (input.matches(":focus")) show();
  }

  if (conversation.isGroup) {
    input.addEventListener("input", () => {
      const name = typed();
      if (name === "" || (name !== undefined && !wasTyping)) void load();
      wasTyping = name !== undefined;
      show();
    });
  }
  return list;
}
