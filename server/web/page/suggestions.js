// A list above the input that completes what is being typed. The focus stays in the input.

import { fill, h } from "./dom.js";

/**
 * @typedef {object} Suggestion
 * @property {number} start The offset of the typed text that `text` replaces.
 * @property {string} text
 * @property {import("./dom.js").Child[]} content
 * @property {string} title
 * @property {boolean} [isComplete] Enter sends the message instead of adding a space.
 * @property {() => void} [onChoose]
 */

export class Suggestions {
  #input;
  /** @type {Suggestion[]} */
  #suggestions = [];
  #selected = 0;

  /** @param {HTMLTextAreaElement} input @param {string} id @param {string} label */
  constructor(input, id, label) {
    this.#input = input;
    this.element = h("ul", { id, class: "suggestions", role: "listbox", "aria-label": label, tabindex: "-1" });
    this.element.hidden = true;
    input.addEventListener("blur", () => this.close());
    input.addEventListener("click", () => this.close());
    // A click on the list must not take the focus from the input.
    this.element.addEventListener("mousedown", (event) => event.preventDefault());
  }

  /** @param {Suggestion[]} suggestions */
  show(suggestions) {
    this.#suggestions = suggestions;
    this.#select(0);
  }

  close() {
    this.show([]);
  }

  /** Returns whether the list has used the key. @param {KeyboardEvent} event */
  handleKey({ key, shiftKey }) {
    const { length } = this.#suggestions;
    const suggestion = this.#suggestions[this.#selected];
    if (!suggestion || shiftKey) return false;
    if (["ArrowLeft", "ArrowRight", "Home", "End"].includes(key)) this.close();
    if (key === "Tab" || (key === "Enter" && !suggestion.isComplete)) this.#choose(suggestion);
    else if (key === "ArrowDown") this.#select((this.#selected + 1) % length);
    else if (key === "ArrowUp") this.#select((this.#selected || length) - 1);
    else if (key === "Escape") this.close();
    else return false;
    return true;
  }

  /** @param {number} selected */
  #select(selected) {
    const { id } = this.element;
    const isOpen = this.#suggestions.length > 0;
    this.#selected = selected;
    this.element.hidden = !isOpen;
    fill(this.element, ...this.#suggestions.map((suggestion, index) => {
      const state = { id: `${id}-${index}`, role: "option", "aria-selected": String(index === selected) };
      const click = () => this.#choose(suggestion);
      return h("li", { ...state, class: "title", title: suggestion.title, click }, ...suggestion.content);
    }));
    this.element.children[selected]?.scrollIntoView({ block: "nearest" });
    // The input can have several lists.
    if (isOpen) this.#input.setAttribute("aria-controls", id);
    else if (this.#input.getAttribute("aria-controls") !== id) return;
    this.#input.setAttribute("aria-activedescendant", isOpen ? `${id}-${selected}` : "");
  }

  /** @param {Suggestion} suggestion */
  #choose({ start, text, onChoose }) {
    onChoose?.();
    this.#input.setRangeText(`${text} `, start, this.#input.selectionStart, "end");
    this.#input.dispatchEvent(new Event("input"));
    this.close();
  }
}
