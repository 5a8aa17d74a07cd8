// Mentions in a group: finds the names in a text, and completes the one that is being typed.

import { avatar, h } from "./dom.js";
import { t } from "./language.js";
import { parseStyling } from "./styling.js";
import { Suggestions } from "./suggestions.js";
import { escapePattern } from "./text.js";

/** @import { Chat, Conversation, Person } from "../althing.js" */
/** @import { Part } from "./styling.js" */

/** The `@` of an email address starts no mention. Chinese and Japanese put no space before one. */
const AT = String.raw`(?<![\p{Script=Latin}\p{N}])@`;
const UNFINISHED = new RegExp(String.raw`${AT}(?!\s)([^@\n]*)$`, "u");
const MAX_NAME_LENGTH = 100;
const MAX_SUGGESTIONS = 6;
/** Each person costs a request for their profile, so only these are loaded in advance. Recent authors come first. */
const MAX_PRELOADED = 200;
/** Typing a name loads this many more. Any other member is found by their nickname or user name. */
const MAX_SEARCHED = 2_000;
/** Mentions are counted among this many unread messages. */
const MAX_COUNTED = 500;

const fold = (/** @type {string} */ text) => text.normalize("NFKD").replace(/\p{M}/gu, "").toLowerCase();
const firstName = (/** @type {string} */ name) => name.replace(/,? .*/s, "");

/** Whether a word starts with `typed`, ignoring case and accents. @param {string} text @param {string} typed */
export const hasWordStart = (text, typed) => ` ${fold(text)}`.includes(` ${fold(typed)}`);

/** @param {Conversation} conversation */
const unreadOf = ({ messages, unread }) =>
  unread > 0 ? messages.filter(({ isOwn, isRetracted }) => !isOwn && !isRetracted).slice(-unread) : [];

/** The number on a conversation's badge. @param {Chat} chat @param {Conversation} conversation */
export const countUnread = (chat, conversation) => conversation.notify === "on-mention"
  ? unreadOf(conversation).filter((it) => chat.alerts(it)).length
  : conversation.unread;

/** Loads the messages that `countUnread` needs: the server counts all alike. @param {Conversation} conversation */
export async function loadUnread(conversation) {
  if (conversation.notify !== "on-mention" || conversation.hasLeft) return;
  const missing = Math.min(conversation.unread, MAX_COUNTED) - unreadOf(conversation).length;
  if (missing > 0) await conversation.history({ limit: conversation.messages.length + missing });
}

/** A pattern that captures `@` and one of the names or first names, preferring the longest. @param {string[]} names */
export function mentionPattern(names) {
  const usable = new Set([...names, ...names.map(firstName)].filter((name) => name && name.length <= MAX_NAME_LENGTH));
  const choices = [...usable].sort((a, b) => b.length - a.length).map(escapePattern).join("|");
  return choices ? new RegExp(String.raw`(${AT}(?:${choices}))(?![\p{L}\p{N}])`, "iu") : undefined;
}

/**
 * The people whom a text mentions outside code and quotations. A first name means all who have it, unless it is
 * someone's whole name.
 * @param {string} body @param {Person[]} people
 */
export function findMentioned(body, people) {
  /** @type {(part: Part) => Part[]} */
  const collect = (part) => {
    if (typeof part === "string" || part.style === "blockquote") return [];
    return part.style === "mention" ? part.children : part.children.flatMap(collect);
  };
  const parts = parseStyling(body, mentionPattern(people.map(({ name }) => name))).flatMap(collect);
  const found = new Set(parts.map((part) => String(part).slice(1).toLowerCase()));
  const names = people.map(({ name }) => name.toLowerCase());
  const isMeant = (name = "") => found.has(name) || (found.has(firstName(name)) && !names.includes(firstName(name)));
  return people.filter(({ name }) => isMeant(name.toLowerCase()));
}

/**
 * The people who fit the mention at the end of `typed`, and the offset of its `@`. Whole words rank first.
 * @param {string} typed @param {Person[]} people
 */
export function suggest(typed, people) {
  const query = UNFINISHED.exec(typed.slice(-MAX_NAME_LENGTH))?.[1];
  if (query === undefined) return { start: 0, matches: [] };
  const rank = (/** @type {Person} */ { name }) => (hasWordStart(`${name} `, `${query} `) ? 0 : 1);
  const matches = people.filter(({ name }) => hasWordStart(name, query)).sort((a, b) => rank(a) - rank(b));
  return { start: typed.length - query.length - 1, matches: matches.slice(0, MAX_SUGGESTIONS) };
}

export class Mentions {
  #chat;
  #conversation;
  #input;
  /** The members with their last known names. @type {Map<string, Person>} */
  #members = new Map();
  /** Stops following the profiles that are loading. @type {(() => void) | undefined} */
  #unsubscribe;
  /** Tells apart people with the same name. @type {Map<string, string>} */
  #chosen = new Map();
  /** @type {{ key: string, pattern?: RegExp }} */
  #compiled = { key: "" };

  /** @param {Chat} chat @param {Conversation} conversation @param {HTMLTextAreaElement} input */
  constructor(chat, conversation, input) {
    this.#chat = chat;
    this.#conversation = conversation;
    this.#input = input;
    this.list = new Suggestions(input, "mentions", t("People to mention"));
    if (!conversation.isGroup) return;
    input.setAttribute("aria-autocomplete", "list");
    input.setAttribute("aria-controls", "mentions");
    input.addEventListener("input", (event) => {
      this.#suggest();
      if (event instanceof InputEvent && event.data === "@") void this.load();
    });
    input.addEventListener("blur", () => {
      this.#unsubscribe?.();
      this.#unsubscribe = undefined;
    });
  }

  /** Reads the members. A group can hide them, which leaves the authors of the loaded messages. */
  async load() {
    if (!this.#conversation.isGroup) return;
    const members = await this.#conversation.members().catch(() => []);
    if (members.map(({ id }) => id).join() === [...this.#members.keys()].join()) return;
    this.#members = new Map(members.map(({ id, name }) => [id, { id, name, picture: null }]));
    if (this.#input.matches(":focus")) this.#suggest();
  }

  /** Loads the names of a large group's other members, and suggests those that fit as they arrive. */
  #searchMembers() {
    const ids = [...this.#members.keys()].slice(0, MAX_PRELOADED + MAX_SEARCHED);
    for (const id of ids) this.#members.set(id, this.#chat.person(id));
    this.#unsubscribe = this.#chat.on("person", (person) => {
      if (!this.#members.has(person.id)) return;
      this.#members.set(person.id, person);
      if (suggest(this.#typed, [person]).matches.length > 0) this.#suggest();
    });
  }

  get #typed() {
    return this.#input.value.slice(0, this.#input.selectionStart);
  }

  get #people() {
    const { isGroup, messages } = this.#conversation;
    if (!isGroup) return [];
    const ids = [...new Set([this.#chat.user, ...messages.map(({ from }) => from).reverse(), ...this.#members.keys()])];
    return ids.flatMap((id, index) => (index < MAX_PRELOADED ? this.#chat.person(id) : this.#members.get(id) ?? []));
  }

  /** Matches the group's mentions. It stays the same object until the names change. */
  get pattern() {
    const names = this.#people.map(({ name }) => name).sort();
    const key = JSON.stringify(names);
    if (key !== this.#compiled.key) this.#compiled = { key, pattern: mentionPattern(names) };
    return this.#compiled.pattern;
  }

  /** The ids of the people whom a text mentions. @param {string} body */
  find(body) {
    const isMeant = (/** @type {Person} */ { id, name }) => (this.#chosen.get(name) ?? id) === id;
    return findMentioned(body, this.#people).filter(isMeant).map(({ id }) => id);
  }

  #suggest() {
    const isNaming = UNFINISHED.exec(this.#typed.slice(-MAX_NAME_LENGTH))?.[1];
    if (isNaming && this.#people.length > MAX_PRELOADED && !this.#unsubscribe) this.#searchMembers();
    const others = this.#people.filter(({ id }) => id !== this.#chat.user);
    const { start, matches } = suggest(this.#typed, others);
    this.list.show(matches.map((person) => ({
      start,
      text: `@${person.name}`,
      title: person.id,
      content: [
        avatar(person),
        h("bdi", { class: "line" }, person.name),
        matches.some((it) => it !== person && it.name === person.name) && h("small", { class: "line" }, person.id),
      ],
      onChoose: () => this.#chosen.set(person.name, person.id),
    })));
  }
}
