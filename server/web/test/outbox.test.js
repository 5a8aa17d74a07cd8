// The web chat's stored outbox: drafts, messages and uploads across reloads, tabs and logouts.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { NS, attr, child, text } from "../lib/xml.js";
import { isEncrypted } from "../page/encryption.js";
import { Outbox } from "../page/outbox.js";
import { explain } from "../page/text.js";
import { ANN, BEN, EVE, Server, TEAM, bodies, error, memoryStorage, numbers, until } from "./server.js";

const KEY = `althing-chat-drafts:${ANN}`;
const DAY_MS = 24 * 3_600_000;

/** Exclusive Web Locks, granted in the order of the requests. */
class Locks {
  #queues = new Map();

  request(name, { signal }, task) {
    const turn = (this.#queues.get(name) ?? Promise.resolve()).then(() => {
      signal.throwIfAborted();
      return task();
    });
    this.#queues.set(name, turn.catch(() => {}));
    return turn;
  }
}

const setLocks = (locks) => Object.defineProperty(globalThis, "navigator", { value: { locks }, configurable: true });
beforeEach(() => setLocks(new Locks()));

async function openPage(t, server, storage) {
  const page = await server.connect(t);
  return { ...page, outbox: Outbox.of(page.chat, storage) };
}

const hasBody = (stanza) => stanza.localName === "message" && Boolean(child(stanza, "body"));
const sent = (server) => server.received.filter(hasBody);
const archived = (server, archive = ANN) => server.archives[archive].map(({ xml }) => /<body[^>]*>(.*)<\/body>/s.exec(xml)[1]);

/** Sends texts, and closes the page before it learns whether the server has them. */
async function sendAndClose(server, page, conversation, texts, { isCommitted = false } = {}) {
  const before = sent(server).length;
  await conversation.enter();
  server.intercept = (stanza) => {
    if (!hasBody(stanza)) return true;
    const options = { id: attr(stanza, "id"), to: attr(stanza, "to"), user: ANN, isSilent: true };
    if (isCommitted) server.say(conversation.isGroup ? `${TEAM}/ann` : `${ANN}/web`, text(child(stanza, "body")), options);
    return true;
  };
  const results = Promise.allSettled(texts.map((body) => page.outbox.send(conversation, body)));
  await until(() => sent(server).length === before + texts.length);
  page.chat.close();
  await results;
  server.intercept = () => false;
}

for (const name of ["ben", "team"]) {
  const archive = name === "team" ? TEAM : ANN;

  test(`the next page sends the unchanged stanzas to ${name}, before its own`, async (t) => {
    const [server, storage] = [new Server(), memoryStorage()];
    const first = await openPage(t, server, storage);
    await sendAndClose(server, first, first[name], ["one", "two"]);
    const second = await openPage(t, server, storage);
    await until(() => second[name].messages.length === 2);
    await second.outbox.send(second[name], "three");
    assert.deepEqual(archived(server, archive), ["one", "two", "three"]);
    assert.deepEqual(sent(server).slice(2, 4).map(String), sent(server).slice(0, 2).map(String));
    await until(() => storage.saved.size === 0);
  });

  test(`a message to ${name} that the archive has is not sent again, even after many others`, async (t) => {
    const [server, storage] = [new Server(), memoryStorage()];
    const first = await openPage(t, server, storage);
    const chatter = (prefix) => numbers(20, prefix).map((body) => server.say(name === "team" ? `${TEAM}/ben` : BEN, body, { isSilent: true }));
    chatter("before ");
    await sendAndClose(server, first, first[name], ["once"], { isCommitted: true });
    chatter("after ");
    assert.equal(storage.saved.size, 1);
    const second = await openPage(t, server, storage);
    await until(() => storage.saved.size === 0);
    await second[name].history();
    assert.equal(sent(server).length, 1);
    assert.deepEqual(bodies(second[name].messages).filter((body) => body === "once"), ["once"]);
  });
}

test("a tab's message waits while that tab is open, and then only one other tab sends it", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  const resumed = [];
  const openTab = () => {
    const conversation = { isGroup: false, resume: async (message) => void resumed.push(message) };
    Outbox.of({ user: ANN, state: "online", on: () => {}, conversation: () => conversation }, storage);
  };
  const first = await openPage(t, server, storage);
  server.intercept = () => true;
  const closed = assert.rejects(first.outbox.send(first.ben, "mine"), { code: "closed" });
  openTab();
  openTab();
  await until(() => sent(server).length === 1);
  assert.equal(resumed.length, 0);
  first.chat.close();
  await closed;
  await new Promise(setImmediate);
  assert.deepEqual(resumed.map(({ key }) => key), [attr(sent(server)[0], "id")]);
});

test("a page without Web Locks continues too", async (t) => {
  setLocks(undefined);
  const [server, storage] = [new Server(), memoryStorage()];
  const first = await openPage(t, server, storage);
  await sendAndClose(server, first, first.ben, ["one"]);
  await openPage(t, server, storage);
  await until(() => storage.saved.size === 0);
  assert.deepEqual(archived(server), ["one"]);
});

test("refused messages stay failed after a reload, until they are discarded", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  const first = await openPage(t, server, storage);
  server.intercept = (stanza) => {
    if (hasBody(stanza)) server.push(`<message from="${BEN}" id="${attr(stanza, "id")}" type="error">${error("forbidden")}</message>`);
    return hasBody(stanza);
  };
  for (const body of ["one", "two"]) await assert.rejects(first.outbox.send(first.ben, body), { code: "forbidden" });
  first.chat.close();
  const { ben, chat, outbox } = await openPage(t, server, storage);
  await until(() => ben.messages.length === 2);
  assert.deepEqual(ben.messages.map((it) => `${it.body} ${it.status} ${it.error}`), ["one failed forbidden", "two failed forbidden"]);
  assert.deepEqual([outbox.hasFailure(ben), outbox.hasFailure(chat.conversation(EVE))], [true, false]);
  for (const message of ben.messages) await ben.retract(message);
  await until(() => storage.saved.size === 0);
  assert.equal(outbox.hasFailure(ben), false);
  assert.equal(sent(server).length, 2);
});

test("a message that has waited for a day needs the user's decision", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  const first = await openPage(t, server, storage);
  await sendAndClose(server, first, first.ben, ["see you in ten minutes"]);
  storage.setItem(KEY, storage.getItem(KEY).replace(/"time":(\d+)/, (_, time) => `"time":${time - DAY_MS - 60_000}`));
  const { ben, outbox } = await openPage(t, server, storage);
  await until(() => outbox.hasFailure(ben));
  assert.equal(explain(ben.messages[0].error), "The message has waited for more than a day.");
  assert.equal(sent(server).length, 1);
});

test("nothing returns to the storage after a logout", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  const { ben, chat, outbox } = await openPage(t, server, storage);
  server.intercept = hasBody;
  const tooLong = outbox.send(ben, "x".repeat(100_000));
  outbox.saveDraft(ben, { text: "secret" });
  Outbox.clear(storage, ANN);
  await assert.rejects(tooLong);
  const queued = outbox.send(ben, "secret");
  Outbox.clear(storage, ANN);
  chat.close();
  await assert.rejects(queued);
  outbox.saveDraft(ben, { text: "secret" });
  assert.equal(storage.saved.size, 0);
});

/** Gives the model an upload service, whose HTTP requests go to `put`. */
function offerUploads(t, server, put) {
  t.mock.method(globalThis, "fetch", (_, options) => put(options));
  server.intercept = (stanza) => {
    const query = child(stanza, "*", "*");
    const to = attr(stanza, "to");
    const respond = (content) => server.push(`<iq from="${to}" id="${attr(stanza, "id")}" type="result">${content}</iq>`);
    if (query?.namespaceURI === NS.items) respond(`<query xmlns="${NS.items}"><item jid="files.x.org"/></query>`);
    else if (to !== "files.x.org") return false;
    else if (query.namespaceURI === NS.info) respond(`<query xmlns="${NS.info}"><identity category="store" type="file"/></query>`);
    else respond(`<slot xmlns="${NS.upload}"><put url="https://x.org/a.txt"/><get url="https://x.org/a.txt"/></slot>`);
    return true;
  };
}

const hang = ({ signal }) => new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
const describeUploads = (outbox, conversation) => outbox.uploadsOf(conversation).map((it) => `${it.name}: ${explain(it.error)}`);

test("a finished or cancelled upload leaves nothing behind", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  offerUploads(t, server, (options) => (options.body.name === "slow.txt" ? hang(options) : Promise.resolve({ status: 201 })));
  const { ben, outbox } = await openPage(t, server, storage);
  const uploads = ["slow.txt", "a.txt"].map((name) => outbox.sendFile(ben, new File(["a"], name)));
  await until(() => fetch.mock.callCount() === 2);
  outbox.discard(outbox.uploadsOf(ben)[0]);
  await Promise.all(uploads);
  await until(() => storage.saved.size === 0);
  assert.deepEqual([outbox.uploadsOf(ben), archived(server)], [[], ["https://x.org/a.txt"]]);
});

test("uploads that break, or end with their page, are still not sent after a reload", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  offerUploads(t, server, (options) => (options.body.name === "slow.txt" ? hang(options) : Promise.resolve({ status: 507 })));
  const first = await openPage(t, server, storage);
  await first.outbox.sendFile(first.ben, new File(["a"], "refused.txt"));
  assert.ok(first.outbox.hasFailure(first.ben));
  const slow = first.outbox.sendFile(first.ben, new File(["a"], "slow.txt"));
  await until(() => fetch.mock.callCount() === 2);
  first.chat.close();
  await slow;
  const { ben, outbox } = await openPage(t, server, storage);
  await until(() => outbox.hasFailure(ben));
  assert.deepEqual(describeUploads(outbox, ben), ["refused.txt: the upload failed with status 507", "slow.txt: The upload was interrupted."]);
  assert.ok(outbox.conversations.includes(ben));
  for (const upload of outbox.uploadsOf(ben)) outbox.discard(upload);
  assert.equal(storage.saved.size, 0);
});

test("drafts are kept per user and conversation, also those of an older release", async (t) => {
  const [server, storage] = [new Server(), memoryStorage()];
  storage.setItem(KEY, JSON.stringify([[BEN, { text: "one", replyTo: "a1" }]]));
  const { ben, team, chat, outbox } = await openPage(t, server, storage);
  const openTab = (user) => Outbox.of({ user, state: "online", on: () => {} }, storage);
  openTab(ANN).saveDraft(team, { text: "two" });
  assert.deepEqual([outbox.draftOf(ben), outbox.draftOf(team)], [{ text: "one", replyTo: "a1" }, { text: "two" }]);
  assert.equal(openTab(EVE).draftOf(ben), undefined);
  assert.deepEqual(outbox.conversations, [ben]);
  assert.equal(Outbox.of(chat, storage), outbox);
  for (const conversation of [ben, team]) outbox.saveDraft(conversation, { text: " " });
  assert.equal(storage.saved.size, 0);
});

test("a damaged or full storage does not stop the user from writing", async (t) => {
  const foreign = { owner: "o", conversation: BEN, isGroup: false, message: { key: "k", time: 1, stanza: "<presence/>" } };
  for (const content of ["{", "1", '[[1, 2], ["a", null], ["/b", {"owner": 1}]]', JSON.stringify([["/k", foreign]])]) {
    const server = new Server();
    const storage = { getItem: () => content, setItem: () => assert.fail("full"), removeItem: () => {} };
    const { ben, chat, outbox } = await openPage(t, server, storage);
    outbox.saveDraft(ben, { text: "one" });
    await outbox.send(ben, "one");
    assert.deepEqual([archived(server), bodies(ben.messages), outbox.draftOf(ben)], [["one"], ["one"], undefined], content);
    chat.close();
  }
});

test("a conversation is encrypted while anyone's latest message is", () => {
  const read = (word) => ({ from: word[0], unsupported: { "*": "encrypted", c: "call" }[word[1]] ?? null, isRetracted: word[1] === "x" });
  for (const [words, expected] of [
    ["a b", false],
    ["b* a a", true],
    ["a*", true],
    ["a* b* b a", false],
    ["b* bc bx", true],
    ["b* e a", true],
    [`b*${" a".repeat(50)}`, false],
  ]) {
    assert.equal(isEncrypted(words.split(" ").map(read)), expected, words);
  }
});
