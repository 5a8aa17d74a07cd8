// Message styling in the web chat: the examples of XEP-0393, links, and properties of random texts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { mentionPattern } from "../page/mentions.js";
import { parseStyling } from "../page/styling.js";

const NAMES = mentionPattern(["Ann", "a_b"]);

/** Writes each styled part as `style[content]`. */
const outline = (parts) =>
  parts.map((part) => (typeof part === "string" ? part : part.style === "directive" ? part.children[0] : `${part.style}[${outline(part.children)}]`)).join("");
const textOf = (parts) => parts.map((part) => (typeof part === "string" ? part : textOf(part.children))).join("");

function check(cases) {
  for (const [body, expected = body] of cases) assert.equal(outline(parseStyling(body, NAMES)), expected, body);
}

test("the spans of XEP-0393 are styled", () => {
  check([
    ["*strong span*", "strong[*strong span*]"],
    ["plain _emphasis_ plain", "plain em[_emphasis_] plain"],
    ["`pre` plain *strong*", "code[`pre`] plain strong[*strong*]"],
    ["*strong*plain*", "strong[*strong*]plain*"],
    ["* plain *strong*", "* plain strong[*strong*]"],
    ["Everyone ~dis~likes cake.", "Everyone s[~dis~]likes cake."],
    ["This is `*monospace*`", "This is code[`*monospace*`]"],
    ["This is *`monospace and bold`*", "This is strong[*code[`monospace and bold`]*]"],
    ["\u3000*wide space*", "\u3000strong[*wide space*]"],
  ]);
});

test("invalid directives remain text", () => {
  const bodies = ["plain span", "not strong*", "*not strong", "*not \n strong*", "*not *strong", "**", "***", "****"];
  check([...bodies, "MAX_QUEUE_SIZE", "__init__", "2 * 3 * 4", "a*b*", "~/src and ~/bin"].map((body) => [body]));
});

test("the blocks of XEP-0393 are styled", () => {
  check([
    ['```\n(println "*Hi*")\n```\n\nafter', 'pre[(println "*Hi*")]\nafter'],
    ["> ```\n> (println)\n\nplain", "blockquote[pre[(println)]]\nplain"],
    ["> That that is, is.\nSaid the hermit.", "blockquote[That that is, is.]Said the hermit."],
    [">> That that is, is.\n> Said the hermit.\nWho?", "blockquote[blockquote[That that is, is.]Said the hermit.]Who?"],
    [">  *indented*", "blockquote[ strong[*indented*]]"],
    ["```\n> a\n``` b\n  c", "pre[> a\n``` b\n  c]"],
    ["a\r\n```\r\nb\r\n```\r\nc", "apre[b]c"],
    ["```make test```", "pre[make test```]"],
  ]);
});

test("styling never breaks a link or a name, and code has neither", () => {
  check([
    ["https://x.org/_AB_/status", "link[https://x.org/_AB_/status]"],
    ["https://x.org/_a_", "link[https://x.org/_a_]"],
    ["_see https://x.org/html_node/a.html now_", "em[_see link[https://x.org/html_node/a.html] now_]"],
    ["~ ~old https://x.org/~ann", "~ ~old link[https://x.org/~ann]"],
    ["*https://x.org*.", "strong[*link[https://x.org]*]."],
    ["https://x.org/@Ann", "link[https://x.org/@Ann]"],
    ["_ask @a_b today_", "em[_ask mention[@a_b] today_]"],
    ["`https://x.org/a_b @Ann`", "code[`https://x.org/a_b @Ann`]"],
    ["javascript:alert(1) <b>", "javascript:alert(1) <b>"],
  ]);
});

test("a message that its sender marks as unstyled keeps only its links", () => {
  assert.equal(outline(parseStyling("> _ < *a* https://x.org", NAMES, true)), "> _ < *a* link[https://x.org]");
});

test("random texts lose only block markers, and their spans are well formed", () => {
  const tokens = ["*", "_", "~", "`", "```", ">", " ", " ", "\n", "a", "é", "😀", "https://x.org/", "@Ann", "@a_b", "(", ")"];
  const directives = { strong: "*", em: "_", s: "~", code: "`" };
  let seed = 393;
  const random = (bound) => (seed = (seed * 48_271) % 2_147_483_647) % bound;
  const seen = new Set();
  function visit(part, body) {
    if (typeof part === "string") return;
    const text = textOf(part.children);
    const mark = directives[part.style];
    seen.add(part.style);
    if (mark) assert.match(text, new RegExp(`^[${mark}]\\S(.*\\S)?[${mark}]$`, "u"), body);
    if (part.style === "link") assert.match(text, /^https:\/\/\S+$/, body);
    for (const child of part.children) visit(child, body);
  }
  for (let round = 0; round < 10_000; round += 1) {
    const body = Array.from({ length: random(25) }, () => tokens[random(tokens.length)]).join("");
    const parts = parseStyling(body, NAMES);
    const essence = (text) => (/^(>|```)/m.test(body) ? text.replace(/[>`\s]/g, "") : text);
    assert.equal(essence(textOf(parts)), essence(body), JSON.stringify(body));
    for (const part of parts) visit(part, JSON.stringify(body));
  }
  assert.equal(seen.size, 9, "the texts do not cover all styles");
});

test("hostile texts take linear time, and yield few elements", () => {
  // Quadratic time would take minutes.
  const MAX_CPU_MS = 5_000;
  for (const unit of ["*a ", " *", "*_~`", "*a* ", ">", "> a\n", "\n", "```\n", "http://(", "http://a_", "www.a.b,", "www.a-", "_", "@", "@Ann "]) {
    const body = unit.repeat(250_000 / unit.length);
    const before = process.cpuUsage();
    const parts = parseStyling(body, NAMES);
    assert.ok(process.cpuUsage(before).user < MAX_CPU_MS * 1000, unit);
    assert.ok(JSON.stringify(parts).split('"style"').length <= 2_001, unit);
  }
});
