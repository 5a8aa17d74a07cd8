// Builds DOM nodes. Strings always become text nodes: the page never parses HTML.

import { withoutOverrides } from "./language.js";

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | boolean | (() => unknown)>} Attributes */

const ICONS = {
  attach: "M20 11l-8 8a5 5 0 0 1-7-7l8-8a3.5 3.5 0 0 1 5 5l-8 8a1.5 1.5 0 0 1-2.5-2.5L15 7",
  back: "M15 5l-7 7 7 7",
  bell: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 20.5h4",
  close: "M6 6l12 12M18 6L6 18",
  delete: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  down: "M5 9l7 7 7-7",
  edit: "M4 20l1-5L16 4l4 4L9 19zM14 6l4 4",
  file: "M6 3h8l5 5v13H6zM13 3v6h6",
  flag: "M6 21V4h12l-3 4.5 3 4.5H6",
  group: "M9 5a3 3 0 1 0 .01 0M3 19a6 5 0 0 1 12 0M16 5a3 3 0 0 1 0 6M18 14.5a5 5 0 0 1 3 4.5",
  info: "M12 3a9 9 0 1 0 .01 0M12 11v5M12 8v.01",
  invite: "M4 6h16v12H4zM4 7l8 6 8-6",
  muted: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 20.5h4M4 3l16 18",
  owner: "M5 19L3 7l5.5 4L12 5l3.5 6L21 7l-2 12z",
  plus: "M12 5v14M5 12h14",
  react: "M12 3a9 9 0 1 0 .01 0M8.5 14.5a4.5 4.5 0 0 0 7 0M9 9.5v.5M15 9.5v.5",
  read: "M2 13l4 4L16 7M12 17L22 7",
  reply: "M9 6l-5 5 5 5M4 11h10a6 6 0 0 1 6 6v1",
  send: "M12 19V5M6 11l6-6 6 6",
  sending: "M12 4a8 8 0 1 0 .01 0M12 8v4l3 2",
  sent: "M5 13l4 4L19 7",
  silence: "M4 5h16v11h-9l-4 4v-4H4zM9.5 8l5 5M14.5 8l-5 5",
};

/**
 * Creates an element. A function among the attributes listens for the event of that name.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, () => value());
    else if (value !== false) element.setAttribute(name, value === true ? "" : value);
  }
  fill(element, ...children);
  return element;
}

/**
 * Replaces the content of an element, skipping absent children.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const isIsolated = parent.localName === "bdi";
  const present = children.flatMap((child) => child || []);
  parent.replaceChildren(...present.map((it) => (isIsolated && typeof it === "string" ? withoutOverrides(it) : it)));
}

/** @type {WeakMap<Element, unknown[]>} */
const rendered = new WeakMap();

/**
 * Rebuilds the content of `parent` only if one of `inputs` has changed, which preserves focus and selected text.
 * @param {HTMLElement} parent
 * @param {unknown[]} inputs
 * @param {() => Child[]} build
 */
export function update(parent, inputs, build) {
  const before = rendered.get(parent);
  if (before?.length === inputs.length && before.every((input, index) => input === inputs[index])) return;
  rendered.set(parent, inputs);
  const hadFocus = parent.matches(":focus-within");
  fill(parent, ...build());
  if (hadFocus) parent.focus({ preventScroll: true });
}

/**
 * Makes `rows` the children of `list`, without touching those that are already in place.
 * @param {Element} list
 * @param {Element[]} rows
 */
export function arrange(list, rows) {
  const focused = list.querySelector(":focus");
  const wanted = new Set(rows);
  for (const child of [...list.children]) if (!wanted.has(child)) child.remove();
  let next = list.firstElementChild;
  for (const row of rows) {
    if (row === next) next = row.nextElementSibling;
    else list.insertBefore(row, next);
  }
  if (focused instanceof HTMLElement) focused.focus({ preventScroll: true });
}

/**
 * Moves the focus among the elements that match `selector` with the arrow keys, beginning at the last one.
 * @param {HTMLElement} parent
 * @param {string} selector
 */
export function useArrowKeys(parent, selector) {
  parent.addEventListener("keydown", (event) => {
    if (event.key !== "ArrowUp" && event.key !== "ArrowDown") return;
    const items = [...parent.querySelectorAll(selector)];
    const index = items.findIndex((item) => item.matches(":focus-within"));
    const next = index < 0 ? items.at(-1) : items[index + (event.key === "ArrowUp" ? -1 : 1)];
    if (next instanceof HTMLElement) next.focus();
    event.preventDefault();
  });
}

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", "0 0 24 24");
  svg.setAttribute("aria-hidden", "true");
  svg.appendChild(document.createElementNS(svg.namespaceURI, "path")).setAttribute("d", ICONS[name]);
  return svg;
}

/**
 * @param {string} label
 * @param {() => unknown} click
 */
export const button = (label, click, style = "") =>
  h("button", { type: "button", class: `button ${style}`, click }, label);

/**
 * @param {keyof typeof ICONS} name
 * @param {string} label
 * @param {() => unknown} click
 */
export const iconButton = (name, label, click) =>
  h("button", { type: "button", class: `icon ${name}`, title: label, "aria-label": label, click }, icon(name));

/**
 * A link that opens in a new tab. Any scheme but HTTP yields plain content.
 * @param {string} url
 * @param {Child[]} children
 */
export const link = (url, ...children) =>
  h("a", { href: /^https?:\/\//i.test(url) && url, target: "_blank", rel: "noopener noreferrer" }, ...children);

/**
 * Text for screen readers only.
 * @param {string} text
 */
export const spoken = (text) => h("span", { class: "spoken" }, text);

/**
 * Gives an element the colour that belongs to an address.
 * @param {HTMLElement} element
 * @param {string} id
 */
export function tinted(element, id) {
  const hue = [...id].reduce((hash, character) => (hash * 31 + character.charCodeAt(0)) % 359, 0);
  element.style.setProperty("--hue", String(hue));
  return element;
}

/** @param {import("../althing.js").Person | import("../althing.js").Conversation} owner a person or a group */
export function avatar(owner, presence = "offline") {
  const element = tinted(h("span", { class: `avatar ${presence}`, "aria-hidden": "true" }), owner.id);
  const fallback = "name" in owner ? /[\p{L}\p{N}]/u.exec(owner.name)?.[0].toUpperCase() : icon("group");
  const picture = "name" in owner && owner.picture;
  fill(element, picture ? h("img", { src: picture, alt: "", error: () => fill(element, fallback) }) : fallback);
  return element;
}
