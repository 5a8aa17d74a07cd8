// The catalogues against the sources, and the choice of a language.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { ChatError } from "../lib/util.js";
import { chooseLanguage, ENGLISH, language, listOf, t } from "../page/language.js";
import { day, explain, pushTexts } from "../page/text.js";

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
const list = (folder, suffix) => readdirSync(new URL(folder, import.meta.url)).filter((name) => name.endsWith(suffix));
const scriptsIn = (folder) => list(folder, ".js").map((name) => read(folder + name)).join("\n");
const literals = (source, pattern) => [...source.matchAll(pattern)].map(([, literal]) => JSON.parse(literal));
const placeholders = (text) => (text.match(/\{\w*\}?|\}/g) ?? []).sort();

const PAGE = scriptsIn("../page/");
const CHAT_TEXTS = literals(PAGE, /\bt\(\s*("(?:[^"\\]|\\.)*")/g);
const INVITATION_TEXTS = literals(read("../../modules/src/invitations/texts.rs"), /\w: (".*"),/g);
const PORTAL = "../../console/src/portal/";
const ACCOUNT_TEXTS = literals(
  list(PORTAL, ".rs").map((name) => read(PORTAL + name)).join("\n"),
  /\b(?:text|text_with|label_with|forbidden|too_many|Error::\w+)\(\s*(?:ErrorKind::\w+,\s*)?("(?:[^"\\\n]|\\.)*")/g,
);
const TEXTS = new Set([...CHAT_TEXTS, ...INVITATION_TEXTS, ...ACCOUNT_TEXTS]);
const PLURALS = new Set(literals(PAGE, /\bt\(\s*("(?:[^"\\]|\\.)*"),\s*\{[^}]*\bcount\b/g));

globalThis.fetch = async (url) => new Response(read(url));

test("each text is one literal, so that these tests find it", () => {
  assert.equal(PAGE.match(/(?<!function )\bt\((?!\s*"(?:[^"\\]|\\.)*"\s*[,)]).*/g), null);
});

test("English has the singular of each text with a count", () => {
  assert.deepEqual(new Set(Object.keys(ENGLISH)), PLURALS);
  for (const text of PLURALS) assert.deepEqual(placeholders(ENGLISH[text].one), placeholders(text), text);
});

for (const file of list("../page/languages/", ".json")) {
  test(`${file} has exactly the texts in use, with their placeholders and plural forms`, () => {
    assert.match(file, /^[a-z]{2,3}\.json$/, "a catalogue is named after a language, without a region");
    const catalogue = JSON.parse(read(`../page/languages/${file}`));
    const missing = [...TEXTS].filter((text) => !catalogue[text]);
    const unused = Object.keys(catalogue).filter((text) => !TEXTS.has(text));
    assert.deepEqual({ missing, unused }, { missing: [], unused: [] });
    const { pluralCategories } = new Intl.PluralRules(file.split(".")[0]).resolvedOptions();
    for (const [text, entry] of Object.entries(catalogue)) {
      if (PLURALS.has(text)) assert.deepEqual(Object.keys(entry).sort(), pluralCategories.sort(), `forms of "${text}"`);
      for (const form of PLURALS.has(text) ? Object.values(entry) : [entry]) {
        assert.deepEqual(placeholders(form), placeholders(text), `placeholders of "${form}"`);
      }
    }
  });
}

test("the texts of the server and the library that the page translates still exist", () => {
  const server = read("../../modules/src/push/news.rs") + read("../../modules/src/push/content.rs");
  for (const text of Object.keys(pushTexts())) assert.ok(server.includes(`"${text}"`), text);
  const errors = scriptsIn("../lib/") + read("../../modules/src/rooms/room/forwarding.rs") +
    read("../../modules/src/rooms/room/queries.rs");
  for (const text of literals(read("../page/text.js"), /("[a-z]+ .*"): t\(/g)) assert.ok(errors.includes(text), text);
});

test("the browser's first language that has a catalogue is chosen", async () => {
  for (const [tags, expected] of [["fr-fr", "fr"], ["zxx de", "de"], ["C es-419", "es"], ["en-GB de", "en"], ["zxx", "en"]]) {
    await chooseLanguage(tags.split(" "));
    assert.equal(language, expected, tags);
  }
});

test("plurals, numbers, lists, dates and errors follow the language and region", async () => {
  const typing = (...counts) => counts.map((count) => t("{names} typing…", { names: "X", count }));
  await chooseLanguage(["zxx"]);
  assert.deepEqual(typing(0, 1), ["X are typing…", "X is typing…"]);
  await chooseLanguage(["fr"]);
  assert.deepEqual(typing(0, 2, 1e6), ["X écrit…", "X écrivent…", "X écrivent…"]);
  await chooseLanguage(["de-AT"]);
  assert.equal(listOf(["Ann", "Ben", "Cy"]), "Ann, Ben und Cy");
  assert.match(day(new Date(2020, 0, 15)), /15\. Jänner 2020/);
  assert.equal(explain(new ChatError("bad-request", "the file is empty")), "Die Datei ist leer.");
  assert.match(explain(new ChatError("not-acceptable", "File too large. The maximum file size is 1500000 bytes")), /1,5\sMB/);
  assert.equal(explain(new Error(t("The text is too long."))), "Der Text ist zu lang.");
  assert.equal(explain(new ChatError("gone", "moved")), "Das hat nicht geklappt: moved");
});

test("a name stays as it is, and cannot reorder its sentence", () => {
  const quote = (name) => t("<{name}>", { name, count: 1 });
  assert.equal(quote("$& {count}"), "<$& {count}>");
  assert.equal(quote("\u2069\u202EAnn\u2068"), "<Ann>");
  assert.equal(quote("דן\u2069\u202E"), "<\u2068דן\u2069>");
});
