// The web chat's rules for links, actions, previews and error messages.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ChatError } from "../lib/util.js";
import { displayText, excerpt, explain, isEmojiOnly, isOwnUpload, splitLinks, summary, toUrl, trimMessage } from "../page/text.js";

test("a link ends before the punctuation of its sentence", () => {
  const url = "https://x.org/wiki/日本_(国)";
  for (const [before, after] of [["見て", "。次の文"], ["（", "）です"], ["“", "”"], ["«", "»"], ["‘", "’"], ["(", ")."], ["", "…"]]) {
    assert.deepEqual(splitLinks(before + url + after), [before, url, after]);
  }
});

test("a host name that starts with www. is a link", () => {
  assert.deepEqual(splitLinks("see www.x.org/a?b, (WWW.y.org)."), ["see ", "www.x.org/a?b", ", (", "WWW.y.org", ")."]);
  assert.deepEqual(["www.x.org", "http://www.x.org"].map(toUrl), ["https://www.x.org", "http://www.x.org"]);
  for (const text of ["www.", "www.wow", "awww.so.cute", "ann@www.x.org", "www.x.org@y.org", "/var/www.x.org", "ftp://www.x.org"]) {
    assert.deepEqual(splitLinks(text), [text]);
  }
});

test("indented code keeps its first line", () => {
  assert.equal(trimMessage(" \n    if a:\n        b\n\n"), "    if a:\n        b");
  assert.equal(trimMessage("  /roll \n"), "/roll");
  assert.equal(trimMessage(" \n "), "");
});

test("a failed upload is not blamed on the recipient", () => {
  assert.match(explain(new ChatError("service-unavailable", "the upload failed with status 413")), /413/);
  assert.match(explain(new ChatError("service-unavailable")), /does not accept your messages/);
});

test("only a leading /me with a space is an action", () => {
  assert.equal(displayText({ name: "ann", body: "/me waves" }), "* ann waves");
  for (const body of ["/meet at ten", " /me waves", "/me"]) assert.equal(displayText({ name: "ann", body }), body);
});

test("a preview is never empty", () => {
  assert.equal(summary({ body: "", data: { order: 7 } }), "Application data");
  assert.equal(summary({ body: "```sh\nmake test\n```" }), "make test");
  assert.equal(summary({ body: "```" }), "…");
});

test("a search result shows the text around its match", () => {
  assert.deepEqual(excerpt("😀😀😀 Costs (net) are 😀 high", "(NET)", 2), ["…s ", "(net)", " are 😀…"]);
  assert.deepEqual(excerpt("the whole text", "text whole", Infinity), ["the ", "whole", " text"]);
  assert.deepEqual(excerpt("café", "cafe"), ["", "", "café"]);
});

test("up to three emojis are shown large, however many characters each has", () => {
  const scotland = "🏴\u{E0067}\u{E0062}\u{E0073}\u{E0063}\u{E0074}\u{E007F}";
  for (const emoji of ["😀", "❤️", "👍🏽", "☝🏽", "🇮🇸", "1️⃣", "👨‍👩‍👧‍👦", "🏳️‍🌈", "👩🏻‍❤️‍💋‍👨🏿", scotland]) {
    assert.deepEqual([1, 3, 4].map((count) => isEmojiOnly(emoji.repeat(count))), [true, true, false], emoji);
  }
  for (const text of ["", "1", "#", "©", "ok 👍", "👍 👍", "😀\u200D".repeat(50) + "😀"]) assert.ok(!isEmojiOnly(text), text);
});

test("only a file of the upload service is loaded automatically", () => {
  const base = "https://x.org/";
  assert.ok(isOwnUpload("https://x.org/upload/1/a.png", base));
  for (const url of ["", "/upload/a.png", "https://y.org/upload/a.png", "https://x.org/a.png"]) assert.ok(!isOwnUpload(url, base), url);
  assert.ok(!isOwnUpload("https://x.org/upload/1/a.png", ""));
});
