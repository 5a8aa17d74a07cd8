// The rule for "seen", and the presence and read positions that follow it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child } from "../lib/xml.js";
import { AWAY_MS, Attention, IDLE_MS, reportPresence } from "../page/attention.js";
import { BEN, Server, numbers, until } from "./server.js";

function openPage(t) {
  t.mock.timers.enable({ apis: ["Date", "setTimeout"] });
  const document = Object.assign(new EventTarget(), { hidden: false, hasFocus: () => true });
  const window = Object.assign(new EventTarget(), { document });
  const fire = (name, details) => window.dispatchEvent(Object.assign(new Event(name), details));
  return { user: new Attention(window), document, fire, wait: (ms) => t.mock.timers.tick(ms) };
}

test("a focused page is unattended after a minute without input", (t) => {
  const { user, fire, wait } = openPage(t);
  const returned = t.mock.fn();
  fire("pointermove", { screenX: 1, screenY: 1 });
  user.addEventListener("return", returned);
  wait(IDLE_MS - 1);
  assert.ok(user.isPresent);
  wait(1);
  fire("scroll");
  fire("pointermove", { screenX: 1, screenY: 1 });
  assert.ok(!user.isPresent, "content that moves is no input");
  fire("keydown");
  fire("keydown");
  assert.ok(user.isPresent);
  assert.equal(returned.mock.callCount(), 1);
});

test("only a followed conversation on a page in front is watched", (t) => {
  const { user, document } = openPage(t);
  const conversation = {};
  assert.ok(!user.isWatching(conversation));
  user.followed.add(conversation);
  assert.ok(user.isWatching(conversation));
  document.hidden = true;
  assert.ok(!user.isWatching(conversation));
  Object.assign(document, { hidden: false, hasFocus: () => false });
  assert.ok(!user.isWatching(conversation));
});

test("the user is away after five minutes without input, and back with the next", (t) => {
  const { user, fire, wait } = openPage(t);
  const reported = [];
  const session = new AbortController();
  reportPresence({ setPresence: (presence) => reported.push(presence) }, user, session.signal);
  wait(AWAY_MS - 1);
  fire("focus");
  wait(AWAY_MS - 1);
  assert.deepEqual(reported, []);
  wait(1);
  assert.deepEqual(reported, ["away"]);
  fire("click");
  session.abort();
  wait(AWAY_MS);
  assert.deepEqual(reported, ["away", "online"]);
});

const positionsAt = (server) => server.received.map((it) => child(child(it, "pubsub", NS.pubsub), "publish"))
  .filter((publish) => attr(publish, "node") === NS.displayed)
  .map((publish) => attr(child(child(child(publish, "item"), "*", "*"), "*", "*"), "id"));

test("reading up to a message leaves later ones unread, and never moves back", async (t) => {
  const server = new Server();
  const ids = numbers(12).map((body) => server.say(BEN, body));
  server.listed.set(BEN, 8);
  const { chat, ben } = await server.connect(t);
  await chat.conversations();
  await ben.history();
  await ben.markReadUpTo(ids[3]);
  assert.equal(ben.unread, 8);
  await Promise.all([ben.markReadUpTo(ids[6]), ben.markReadUpTo(ids[5])]);
  assert.equal(ben.unread, 5);
  await ben.markRead();
  assert.equal(ben.unread, 0);
  assert.deepEqual(positionsAt(server), [ids[6], ids[11]]);
});

test("reading past an encrypted message leaves it unread for other devices", async (t) => {
  const server = new Server();
  const { ben } = await server.connect(t);
  const first = server.say(BEN, "plain");
  server.commit(BEN, `<body>?</body><encryption xmlns="urn:xmpp:eme:0"/>`);
  const third = server.say(BEN, "seen");
  server.say(BEN, "below");
  await until(() => ben.unread === 4);
  await ben.markReadUpTo(third);
  assert.equal(ben.unread, 1);
  assert.deepEqual(positionsAt(server), [first]);
});
