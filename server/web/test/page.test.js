// The parts of the web chat that need no browser: mentions, colours, and importing the element on a server.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { findMentioned, suggest } from "../page/mentions.js";

const PEOPLE = ["Ann", "Ann Lee", "José Núñez", "张三", "C++ (bot)", ".*"].map((name, index) => ({ id: `u${index}@example.org`, name }));
const namesOf = (people) => people.map(({ name }) => name);

test("the element can be imported without a DOM", async () => {
  assert.equal(typeof (await import("../page/element.js")).AlthingChat, "function");
});

test("typing @ suggests people by any word of their name", () => {
  for (const [typed, expected] of [
    ["@an", ["Ann", "Ann Lee"]],
    ["hi @Ann L", ["Ann Lee"]],
    ["(@lee", ["Ann Lee"]],
    ["@Ann and @nun", ["José Núñez"]],
    ["你好@张", ["张三"]],
    ["@u0", []],
    ["mail ben@an", []],
    ["meet @ ", []],
    ["@Ann Lee ", []],
    ["@Ann\n", []],
  ]) {
    const { start, matches } = suggest(typed, PEOPLE);
    assert.deepEqual(namesOf(matches), expected, typed);
    if (expected.length > 0) assert.equal(start, typed.lastIndexOf("@"), typed);
  }
});

test("a text mentions the longest name that fits, except in code and quotations", () => {
  for (const [body, expected] of [
    ["@Ann Lee? ", ["Ann Lee"]],
    ["@Ann Leeds is far", ["Ann"]],
    ["*@Ann*, @C++ (bot)", ["Ann", "C++ (bot)"]],
    ["@Anna ben@Ann.org @anyone", []],
    ["`@Ann`\n> @Ann\n```\n@Ann", []],
  ]) {
    assert.deepEqual(namesOf(findMentioned(body, PEOPLE)), expected, body);
  }
});

test("browsers without light-dark() get the same colours", () => {
  const sheet = readFileSync(new URL("../page/chat.css", import.meta.url), "utf8");
  const pairs = (pattern) => [...sheet.matchAll(pattern)].map((match) => match.slice(1));
  const current = pairs(/(--[\w-]+): light-dark\((.+?), (.+)\);/g);
  assert.ok(current.length > 0);
  assert.deepEqual(pairs(/(--[\w-]+): var\(--if-light, (.+)\) var\(--if-dark, (.+)\);/g), current);
});
