// Reactions without a connection, renamed groups, restrictions and muting with a chat token, against the model in server.js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child } from "../lib/xml.js";
import { Outbox } from "../page/outbox.js";
import { ANN, BEN, ROOMS, Server, TEAM, error, memoryStorage, until } from "./server.js";

const emojisOf = ({ lastMessage }) => lastMessage.reactions.map(({ emoji }) => emoji);

for (const [id, peer] of [[BEN, BEN], [TEAM, `${TEAM}/ben`]]) {
  async function open(t, server) {
    const { chat } = await server.connect(t);
    const conversation = chat.conversation(id);
    await Promise.all([conversation.enter(), conversation.history()]);
    return { chat, conversation };
  }

  test(`offline reactions in ${id} show immediately, and all arrive`, async (t) => {
    const server = new Server();
    server.say(peer, "hello", { id: "hello" });
    const { conversation } = await open(t, server);
    const add = (emoji) => conversation.react(conversation.lastMessage, [...emojisOf(conversation), emoji]);

    server.crash();
    const sending = [add("👍"), add("🎉")];
    assert.deepEqual(conversation.lastMessage.reactions, ["👍", "🎉"].map((emoji) => ({ emoji, names: ["ann"], isOwn: true })));
    await Promise.all(sending);
    assert.deepEqual(emojisOf(conversation), ["👍", "🎉"]);
  });

  test(`a refused reaction in ${id} is undone`, async (t) => {
    const server = new Server();
    server.say(peer, "hello", { id: "hello" });
    const { conversation } = await open(t, server);
    await conversation.react(conversation.lastMessage, ["👍"]);
    server.intercept = (stanza) => {
      if (!child(stanza, "reactions", NS.reactions)) return false;
      server.push(`<message from="${id}" id="${attr(stanza, "id")}" type="error">${error("forbidden")}</message>`);
      return true;
    };
    await assert.rejects(conversation.react(conversation.lastMessage, ["🎉"]), { code: "forbidden" });
    assert.deepEqual(emojisOf(conversation), ["👍"]);
  });

  test(`the next page sends a queued reaction in ${id}`, async (t) => {
    const server = new Server();
    const storage = memoryStorage();
    server.say(peer, "hello", { id: "hello" });
    const first = await open(t, server);
    server.crash();
    const sending = Outbox.of(first.chat, storage).react(first.conversation, first.conversation.lastMessage, ["👍"]);
    first.chat.close();
    await assert.rejects(sending, { code: "closed" });

    const { chat, conversation } = await open(t, server);
    Outbox.of(chat, storage);
    await until(() => storage.saved.size === 0);
    assert.deepEqual(emojisOf(conversation), ["👍"]);
  });
}

test("room activity renames a group that was not entered", async (t) => {
  const server = new Server();
  server.listed.set(TEAM, 0);
  const { chat, team } = await server.connect(t);
  await chat.conversations();
  server.push(`<message from="${BEN}"><rai xmlns="${NS.rai}"><activity name="Forged">${TEAM}</activity></rai></message>`);
  await chat.conversations();
  assert.equal(team.title, `Name of ${TEAM}`);
  server.listed.clear();
  server.push(`<message from="${ROOMS}"><rai xmlns="${NS.rai}"><activity name="Crew">${TEAM}</activity></rai></message>`);
  await until(() => team.title === "Crew");

  // The name changes again while the session is lost.
  server.crash();
  server.listed.set(TEAM, 0);
  await until(() => team.title === `Name of ${TEAM}`);
});

test("a group that archives no markers has its unread count as soon as its history", async (t) => {
  const server = new Server();
  const [, read] = ["a", "b", "c"].map((body) => server.say(`${TEAM}/ben`, body));
  server.intercept = (stanza) => {
    if (attr(child(child(stanza, "pubsub", NS.pubsub), "items"), "node") !== NS.displayed) return false;
    server.push(`<iq from="${ANN}" id="${attr(stanza, "id")}" type="result"><pubsub xmlns="${NS.pubsub}"><items><item id="${TEAM}">
      <displayed xmlns="${NS.displayed}"><stanza-id xmlns="${NS.ids}" id="${read}"/></displayed></item></items></pubsub></iq>`);
    return true;
  };
  const { team } = await server.connect(t);
  await team.history();
  assert.equal(team.unread, 1);
});

test("the user's role in a group says whether and why writing is restricted", async (t) => {
  const server = new Server();
  const { team } = await server.connect(t);
  await team.enter();
  const setRole = (role, extra = "", status = 110) => server.push(`<presence from="${server.session.nick}">${extra}
    <x xmlns="${NS.mucUser}"><item affiliation="member" role="${role}"/><status code="${status}"/></x></presence>`);

  setRole("visitor", "", 100);
  await team.history();
  assert.equal(team.restriction, null, "another occupant's role does not count");
  setRole("visitor", `<muted xmlns="${NS.voice}" until="2030-01-02T03:04:05Z"/>`);
  await until(() => team.restriction);
  assert.deepEqual(team.restriction, { reason: "muted", until: new Date("2030-01-02T03:04:05Z") });
  setRole("visitor");
  await until(() => team.restriction.reason === "moderated");
  server.features[TEAM] = [`${NS.voice}#read-only`];
  server.push(`<message from="${TEAM}" type="groupchat"><x xmlns="${NS.mucUser}"><status code="104"/></x></message>`);
  await until(() => team.restriction.reason === "read-only");
  setRole("participant");
  await until(() => team.restriction === null);
});

test("a login without access to bookmarks reads, sets and follows the notification setting", async (t) => {
  const server = new Server();
  const list = (value) => `<notify xmlns="${NS.notify}"><room jid="${TEAM}" value="${value}"/></notify>`;
  const saved = [];
  server.intercept = (stanza) => {
    const respond = (type, content) => server.push(`<iq from="${ANN}" id="${attr(stanza, "id")}" type="${type}">${content}</iq>`);
    const request = child(stanza, "notify", NS.notify);
    if (child(request, "room")) saved.push(attr(child(request, "room"), "value"));
    if (request) respond("result", child(request, "room") ? "" : list("on-mention"));
    else if (attr(child(child(stanza, "pubsub", NS.pubsub), "*"), "node") === NS.bookmarks) respond("error", error("forbidden"));
    else return false;
    return true;
  };
  const { team } = await server.connect(t);
  assert.equal(team.notify, "on-mention");
  await team.setNotify("never");
  assert.deepEqual([team.notify, saved], ["never", ["never"]]);

  const announce = (from, content) => server.push(`<message from="${from}"><event xmlns="${NS.pubsub}#event">
    <items node="${NS.notify}"><item id="current">${content}</item></items></event></message>`);
  announce(BEN, list("always"));
  await team.history();
  assert.equal(team.notify, "never");
  announce(ANN, `<notify xmlns="${NS.notify}"/>`);
  await until(() => team.notify === "always");
});
