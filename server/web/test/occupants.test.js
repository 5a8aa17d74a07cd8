// Private chats with the occupants of a group (XEP-0045 §7.5).

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child } from "../lib/xml.js";
import { ANN, BEN, Server, TEAM, bodies, edit, error, until } from "./server.js";

const OCCUPANT = `${TEAM}/Ben O`;
const MARK = `<x xmlns="${NS.mucUser}"/>`;
const whisper = (server, content, id, occupant = "ben") => server.push(
  `<message from="${OCCUPANT}" to="${ANN}" type="chat" id="${id}">${content}${MARK}<occupant-id xmlns="${NS.occupant}" id="${occupant}"/></message>`);

test("a private message has its own conversation, so that a reply never reaches the group", async (t) => {
  const server = new Server();
  const { chat, team, messages } = await server.connect(t);
  whisper(server, "<body>only for you</body>", "m1");
  await until(() => messages.length === 1);
  const conversation = chat.conversation(messages[0].conversation);
  await conversation.send("thanks");
  const sent = server.received.findLast((it) => child(it, "body"));
  assert.deepEqual([attr(sent, "to"), attr(sent, "type")], [OCCUPANT, "chat"]);
  assert.ok(child(sent, "x", NS.mucUser));
  assert.ok(server.session.nick, "only an occupant can send a private message");
  assert.deepEqual(bodies(conversation.messages), ["only for you", "thanks"]);
  assert.deepEqual(team.messages, []);
  assert.equal(conversation.title, `Ben O (Name of ${TEAM})`);
  assert.ok((await chat.conversations()).items.includes(conversation));
  assert.throws(() => chat.conversation(`${BEN}/phone`), { code: "jid-malformed" });
});

test("a private message to someone who has left fails", async (t) => {
  const server = new Server();
  const { chat } = await server.connect(t);
  server.intercept = (stanza) => {
    if (!child(stanza, "body")) return false;
    server.push(`<message from="${OCCUPANT}" id="${attr(stanza, "id")}" type="error">${error("item-not-found")}</message>`);
    return true;
  };
  await assert.rejects(chat.conversation(OCCUPANT).send("still there?"), { code: "item-not-found" });
});

test("the next owner of a nickname cannot edit its private messages", async (t) => {
  const server = new Server();
  const { chat, messages } = await server.connect(t);
  whisper(server, "<body>one</body>", "m1");
  whisper(server, edit("m1", "two"), "m2");
  whisper(server, edit("m1", "forged"), "m3", "eve");
  whisper(server, "<body>end</body>", "m4");
  await until(() => messages.length === 2);
  assert.deepEqual(bodies(chat.conversation(OCCUPANT).messages), ["two", "end"]);
});
