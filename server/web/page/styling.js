// Parses a message body into a tree: XEP-0393 styling, links and mentions. Takes linear time, and needs no DOM.

import { splitLinks } from "./text.js";

/**
 * A `directive` holds characters that mark up their parent. They stay visible, as XEP-0393 recommends.
 * @typedef {"strong" | "em" | "s" | "code" | "pre" | "blockquote" | "directive" | "link" | "mention"} Style
 * @typedef {string | { style: Style, children: Part[] }} Part
 */

/** @type {Record<string, Style>} */
const SPANS = { "*": "strong", _: "em", "~": "s", "`": "code" };
const FENCE = "```";
const WHITESPACE = /[\p{White_Space}\p{Z}]/u;
/** Deeper quotations remain text. */
const MAX_QUOTE_DEPTH = 5;
/** A message with more parts remains text, so that nobody can freeze the reader's page. */
const MAX_PARTS = 2_000;

/** @type {(style: Style, ...children: Part[]) => Part} */
const part = (style, ...children) => ({ style, children });

/**
 * @param {string} body
 * @param {RegExp} [mentions] captures a mention, including its `@`
 * @returns {Part[]}
 */
export function parseStyling(body, mentions, isUnstyled = false) {
  const parts = isUnstyled ? parsePlain(body, mentions) : parseBlocks(body.split(/\r?\n/), 0, mentions);
  return count(parts) > MAX_PARTS ? [body] : parts;
}

/** @type {(parts: Part[]) => number} */
const count = (parts) => parts.reduce((sum, it) => sum + (typeof it === "string" ? 0 : 1 + count(it.children)), 0);

/**
 * @param {string[]} lines
 * @param {number} depth
 * @param {RegExp} [mentions]
 * @returns {Part[]}
 */
function parseBlocks(lines, depth, mentions) {
  /** @type {Part[][]} */
  const blocks = [];
  let followsPlainLine = false;
  for (let start = 0, end = 1; start < lines.length; start = end, end += 1) {
    const line = lines[start] ?? "";
    const isQuote = line.startsWith(">") && depth < MAX_QUOTE_DEPTH;
    const isCode = line.startsWith(FENCE);
    if (isQuote) {
      while (lines[end]?.startsWith(">")) end += 1;
      const quoted = lines.slice(start, end).map((it) => it.slice(WHITESPACE.test(it.charAt(1)) ? 2 : 1));
      blocks.push([{ style: "blockquote", children: parseBlocks(quoted, depth + 1, mentions) }]);
    } else if (isCode) {
      while (end < lines.length && lines[end] !== FENCE) end += 1;
      // The rest of the first line is usually a language, but some people start their code there.
      const label = line === FENCE ? [] : [part("directive", line.slice(FENCE.length))];
      blocks.push([part("pre", ...label, lines.slice(start + 1, end).join("\n"))]);
      end += 1;
    } else {
      blocks.push(followsPlainLine ? ["\n"] : [], parseSpans(line, mask(line, mentions), mentions));
    }
    followsPlainLine = !isQuote && !isCode;
  }
  return blocks.flat();
}

/**
 * Blanks out the directives inside links and names. Those at the end of a link can still close a span.
 * @param {string} line
 * @param {RegExp} [mentions]
 */
function mask(line, mentions) {
  const blank = (/** @type {string} */ text) => "x".repeat(text.length);
  return splitLinks(line).map((text, index) => {
    if (index % 2) return text.replace(/[*_~]+/g, (run, at) => (at + run.length < text.length ? blank(run) : run));
    return mentions ? text.split(mentions).map((it, place) => (place % 2 ? blank(it) : it)).join("") : text;
  }).join("");
}

/**
 * A span never contains another of its own type, so the recursion is at most four levels deep.
 * @param {string} text
 * @param {string} masked
 * @param {RegExp} [mentions]
 * @returns {Part[]}
 */
function parseSpans(text, masked, mentions) {
  /** @type {Part[][]} */
  const spans = [];
  const isSpace = (/** @type {number} */ index) => WHITESPACE.test(masked.charAt(index));
  /** Searching for these again would take quadratic time. */
  const unclosed = new Set();
  let plainStart = 0;
  for (let open = 0; open < masked.length; open += 1) {
    const directive = masked.charAt(open);
    const style = SPANS[directive];
    if (!style || unclosed.has(directive) || (open > 0 && !isSpace(open - 1)) || isSpace(open + 1)) continue;
    let close = masked.indexOf(directive, open + 1);
    while (close > 0 && isSpace(close - 1)) close = masked.indexOf(directive, close + 1);
    if (close < 0) unclosed.add(directive);
    if (close <= open + 1) continue;
    const inner = text.slice(open + 1, close);
    const content = style === "code" ? [inner] : parseSpans(inner, masked.slice(open + 1, close), mentions);
    const mark = part("directive", directive);
    spans.push(parsePlain(text.slice(plainStart, open), mentions), [{ style, children: [mark, ...content, mark] }]);
    plainStart = close + 1;
    open = close;
  }
  return [...spans.flat(), ...parsePlain(text.slice(plainStart), mentions)];
}

/**
 * Finds only links and mentions.
 * @param {string} plain
 * @param {RegExp} [mentions]
 */
function parsePlain(plain, mentions) {
  return splitLinks(plain).flatMap((text, index) => {
    if (index % 2) return part("link", text);
    return mentions ? text.split(mentions).map((it, place) => (place % 2 ? part("mention", it) : it)) : text;
  }).filter(Boolean);
}
