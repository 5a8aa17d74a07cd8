// Old search results, and honest message states, against the model in server.js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child } from "../lib/xml.js";
import { ANN, BEN, EVE, Server, TEAM, bodies, edit, error, numbers, retract, until } from "./server.js";

/** Collects the children with this name of all stanzas that the server receives from now on. */
function watch(server, name, namespace) {
  const seen = [];
  server.intercept = (stanza) => {
    if (child(stanza, name, namespace)) seen.push(child(stanza, name, namespace));
    return false;
  };
  return seen;
}

for (const [id, peer] of [[BEN, BEN], [TEAM, `${TEAM}/ben`]]) {
  const texts = [...numbers(20, "before "), "pin", ...numbers(60, "after ")];
  async function findOldMessage(t) {
    const server = new Server();
    for (const body of texts) server.say(peer, body, { id: body });
    const { chat } = await server.connect(t);
    const conversation = chat.conversation(id);
    await conversation.enter();
    const { items: [hit], progress } = await chat.search("pin", { conversation: id });
    assert.deepEqual(progress, { done: 1, total: 1, reached: null });
    return { server, conversation, hit };
  }

  test(`an old result in ${id} opens with its surroundings, which grow without a gap`, async (t) => {
    const { server, conversation, hit } = await findOldMessage(t);
    const excerpt = await conversation.around(hit.id);
    await conversation.send("new", { replyTo: hit });
    await until(() => conversation.lastMessage.replyTo.body === "pin");
    assert.deepEqual(bodies(excerpt.messages), texts.slice(13, 28));
    server.commit(peer, edit("pin", "edited"));
    await until(() => bodies(excerpt.messages).includes("edited"));
    while (excerpt.hasOlder) await excerpt.extend("older");
    while (!excerpt.isJoined) await excerpt.extend("newer");
    assert.deepEqual(bodies(excerpt.messages), [...texts.with(20, "edited"), "new"]);
  });

  test(`a result in ${id} and its surroundings have their latest text, however late the edits`, async (t) => {
    const server = new Server();
    const talk = (prefix) => numbers(40, prefix).forEach((body) => server.say(peer, body));
    server.say(peer, "the gate is open", { id: "gate" });
    server.say(peer, "the door code is 1111", { id: "door" });
    talk("a");
    server.commit(peer, edit("door", "the door code is 2222"), { id: "first-edit" });
    talk("b");
    // Some clients name the previous edit, and some use an id again.
    server.commit(peer, edit("first-edit", "the door code is 3333"));
    server.commit(peer, edit("gate", "the gate is shut"));
    server.say(peer, "unrelated", { id: "gate" });
    server.commit(peer, edit("gate", "still unrelated"));
    server.commit(id === TEAM ? `${TEAM}/eve` : `${ANN}/phone`, edit("door", "forged"), { user: EVE, to: id === TEAM ? ANN : BEN });
    talk("c");
    const { chat } = await server.connect(t);
    const conversation = chat.conversation(id);
    const search = async (text) => (await chat.search(text, { conversation: id })).items;

    assert.deepEqual([await search("1111"), await search("2222")], [[], []]);
    const [hit, ...others] = await search("door");
    assert.deepEqual([hit.body, hit.isEdited, others], ["the door code is 3333", true, []]);
    assert.equal(await conversation.recheck(hit), true);

    const excerpt = await conversation.around(hit.id);
    assert.deepEqual(bodies(excerpt.messages), ["the gate is shut", "the door code is 3333", ...numbers(7, "a")]);
    assert.equal((await conversation.recall(hit.id)).body, hit.body);

    await conversation.send("thanks", { replyTo: hit });
    await until(() => conversation.lastMessage.replyTo.body);
    assert.equal(conversation.lastMessage.replyTo.body, hit.body);
  });

  test(`a search in ${id} works on a server that cannot find versions`, async (t) => {
    const { server, conversation, hit } = await findOldMessage(t);
    server.intercept = (stanza) => {
      if (!String(stanza).includes("urn:althing:versions")) return false;
      server.push(`<iq from="${attr(stanza, "to")}" id="${attr(stanza, "id")}" type="error">${error("feature-not-implemented")}</iq>`);
      return true;
    };
    assert.ok(bodies((await conversation.around(hit.id)).messages).includes("pin"));
  });

  test(`a recalled message in ${id} can be answered after a jump elsewhere, and follows edits`, async (t) => {
    const { server, conversation, hit } = await findOldMessage(t);
    await conversation.around(hit.id);
    await conversation.recall(hit.id);
    await conversation.around(server.archives[id === TEAM ? TEAM : ANN][50].id);
    server.commit(peer, edit("pin", "edited"));
    await conversation.send("in between");

    const sending = conversation.send("answer", { replyTo: hit.id });
    assert.deepEqual([conversation.lastMessage.originalId, conversation.lastMessage.replyTo.body], [hit.id, "edited"]);
    await sending;
    await until(() => conversation.lastMessage.originalId === hit.id);
    await assert.rejects(conversation.recall("unknown"), { code: "item-not-found" });
  });

  test(`a result in ${id} is looked up after a retraction, but not after a new message`, async (t) => {
    const { server, conversation, hit } = await findOldMessage(t);
    await conversation.send("new");
    const queries = watch(server, "query", NS.mam);
    assert.deepEqual([await conversation.recheck(hit), queries.length], [true, 0]);
    server.commit(peer, retract(id === TEAM ? hit.id : "pin"));
    await conversation.send("newer");
    assert.equal(await conversation.recheck(hit), false);
  });
}

test("the read position stops before an encrypted message", async (t) => {
  const server = new Server();
  const { ben } = await server.connect(t);
  const requests = watch(server, "pubsub", NS.pubsub);
  const plain = server.say(BEN, "plain");
  server.commit(BEN, `<body>?</body><encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted>`);
  for (const body of ["later", "last"]) {
    server.say(BEN, body);
    await until(() => ben.lastMessage?.body === body);
    await ben.markRead();
    assert.equal(ben.unread, 0);
  }
  const positions = requests.flatMap((it) => child(child(child(it, "publish"), "item"), "*", NS.displayed) ?? []);
  assert.deepEqual(positions.map((it) => attr(child(it, "stanza-id", NS.ids), "id")), [plain]);
});

test("a bounced message is still failed after a reload", async (t) => {
  const server = new Server();
  const { chat, ben } = await server.connect(t);
  const { key } = await ben.send("lost");
  server.push(`<message from="${BEN}" id="${key}" type="error">${error("service-unavailable")}</message>`);
  await until(() => ben.lastMessage.status === "failed");
  await ben.send("fine");
  await chat.close();
  const { items } = await (await server.connect(t)).ben.history();
  assert.deepEqual(items.map((it) => [it.status, it.error]), [["failed", "service-unavailable"], ["sent", null]]);
});
