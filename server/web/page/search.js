// Message search: the results below the conversation list.

import { arrange, button, fill, h, update, useArrowKeys } from "./dom.js";
import { t } from "./language.js";
import { excerpt, explain, shortTime } from "./text.js";

/** @import { Message } from "../althing.js" */
/** @import { App } from "./element.js" */

/** A busy conversation's results are checked no more often than this. */
const RECHECK_MS = 1_000;
/** A search pauses after this many new results. */
const BATCH_SIZE = 20;

export class Search {
  #app;
  #list = h("ul", { "aria-label": t("Messages found") });
  #status = h("div", { class: "note", role: "status" });
  element = h("div", { class: "results" }, this.#list, this.#status);
  /** Replaced for each query, so that late responses change nothing. */
  #query = { text: "", hits: /** @type {Message[]} */ ([]), isStarted: false };
  /** @type {WeakMap<Message, HTMLElement>} */
  #rows = new WeakMap();
  /** The conversations whose check is scheduled. @type {Set<string>} */
  #stale = new Set();

  /** @param {App} app */
  constructor(app) {
    this.#app = app;
    useArrowKeys(this.#list, "button");
  }

  /** Discards the results, and offers to search for this text. @param {string} text */
  prepare(text) {
    if (text === this.#query.text) return;
    this.#query = { text, hits: [], isStarted: false };
    fill(this.#status, text && button(t("Search in messages"), () => this.start()));
  }

  start() {
    if (!this.#query.text || this.#query.isStarted) return;
    this.#query.isStarted = true;
    void this.#load(null);
  }

  render() {
    arrange(this.#list, this.#query.hits.map((hit) => this.#renderHit(hit)));
  }

  /** Removes a conversation's hits that have been deleted or edited. @param {string} conversation */
  recheck(conversation) {
    if (this.#stale.has(conversation) || !this.#query.hits.some((hit) => hit.conversation === conversation)) return;
    this.#stale.add(conversation);
    setTimeout(() => {
      this.#stale.delete(conversation);
      // After a failure, the next change of the conversation causes another attempt.
      for (const hit of this.#query.hits) if (hit.conversation === conversation) this.#verify(hit).catch(() => {});
    }, RECHECK_MS);
  }

  /** @param {Message} hit */
  async #verify(hit) {
    if (await this.#app.chat.conversation(hit.conversation).recheck(hit)) return;
    this.#query.hits = this.#query.hits.filter((it) => it !== hit);
    this.#app.refresh();
  }

  /** @param {string | null} before */
  async #load(before) {
    const query = this.#query;
    const count = query.hits.length;
    const bar = h("progress", { "aria-label": t("Searching…") });
    // A screen reader would announce every date.
    const date = h("span", { "aria-hidden": "true" });
    fill(this.#status, t("Searching…"), bar, date);
    try {
      do {
        const { items, next, progress } = await this.#app.chat.search(query.text, { before });
        query.hits = [...query.hits, ...items].sort((a, b) => b.time.getTime() - a.time.getTime());
        if (progress.done) bar.setAttribute("value", String(progress.done / progress.total));
        fill(date, progress.reached && shortTime(progress.reached));
        for (const hit of items) this.recheck(hit.conversation);
        this.#app.refresh();
        before = next;
      } while (before && query.hits.length < count + BATCH_SIZE && query === this.#query);
      const more = before && button(t("More results"), () => this.#load(before));
      if (query === this.#query) fill(this.#status, more, query.hits.length === 0 && t("No messages found."));
    } catch (error) {
      if (query === this.#query) fill(this.#status, explain(error), button(t("Retry"), () => this.#load(before)));
    }
  }

  /** @param {Message} hit */
  #renderHit(hit) {
    const { chat } = this.#app;
    const item = this.#rows.get(hit) ?? h("li");
    this.#rows.set(hit, item);
    const conversation = chat.conversation(hit.conversation);
    const author = hit.isOwn ? t("You") : conversation.isGroup && chat.person(hit.from).name;
    update(item, [conversation.title, author], () => {
      const [start, match, end] = excerpt(hit.body, this.#query.text);
      return [h("button", { type: "button", class: "hit", click: () => this.#app.reveal(hit) },
        h("b", { class: "line" }, conversation.title),
        h("small", {}, shortTime(hit.time)),
        h("span", { class: "preview" }, author && h("bdi", {}, `${author}: `),
          h("bdi", {}, start, match && h("mark", {}, match), end)),
      )];
    });
    return item;
  }
}
