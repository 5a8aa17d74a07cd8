// The library in Node, without polyfills: profiles, groups, search, deleted text, files and passwords. library.mjs starts it.
// Usage: node bot.mjs ADDRESS TLS_PORT API_URL API_KEY

import assert from "node:assert/strict";
import { connect } from "../../../server/web/althing.js";
import { DOMAIN, domainIsAt, until } from "./person.mjs";

const [address, port, apiUrl, key] = process.argv.slice(2);
const [OLA, PIA, RAY] = ["u-1", "u-2", "u-3"].map((name) => `${name}@${DOMAIN}`);
const PASSWORD = "a long password";
const PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==";
const chats = [];
const see = (isTrue) => until(String(isTrue), isTrue);
const bodies = ({ items }) => items.map((message) => message.body);

async function api(method, path, body) {
  const headers = { Authorization: `Bearer ${key}`, "Content-Type": "application/json" };
  const response = await fetch(`${apiUrl}/v1${path}`, { method, headers, body: JSON.stringify(body) });
  assert.ok(response.ok, `${path}: ${await response.clone().text()}`);
  return response.json();
}

async function logIn(user, credentials = { password: PASSWORD }) {
  const chat = Object.assign(await connect({ url: `wss://${DOMAIN}:${port}/xmpp-websocket`, user, ...credentials }), { heard: [] });
  chat.on("message", (message) => chat.heard.push(message));
  chat.on("error", (error) => assert.fail(error));
  chats.push(chat);
  return chat;
}

const withToken = (user) => logIn(user, { token: async () => (await api("POST", `/users/${user}/tokens`, { access: "chat" })).token });

async function changeProfiles(ola, pia) {
  // A picture from another client can be much larger than a message.
  const large = Buffer.concat([Buffer.from(PNG, "base64"), Buffer.alloc(120_000)]).toString("base64");
  await api("PUT", `/users/${OLA}/avatar`, { media_type: "image/png", data: large });
  await see(() => pia.person(OLA).picture?.endsWith(large));
  await ola.setProfile({ name: "Ola <b>" });
  await see(() => pia.contacts[0].name === "Ola <b>");
  assert.ok(ola.person(OLA).picture.endsWith(large));
  await ola.setProfile({ picture: new Blob([Buffer.from(PNG, "base64")]) });
  await see(() => pia.person(OLA).picture === `data:image/png;base64,${PNG}`);
  await assert.rejects(ola.setProfile({ picture: new Blob(["<svg/>"], { type: "image/png" }) }), { code: "not-acceptable" });
  await ola.setProfile({ picture: null });
  await see(() => pia.person(OLA).picture === null);
  assert.equal((await api("GET", `/users/${OLA}/profile`)).full_name, "Ola <b>");
}

/** Pia is online when she is added. Ray is not, is nobody's contact, and has a chat token. */
async function workInGroup(ola, pia) {
  const group = await ola.createGroup({ title: "Trip", members: [PIA, RAY] });
  const { id } = group;
  await group.send("Welcome, @Ray", { mentions: [RAY] });
  await see(() => pia.heard.some((it) => it.body === "Welcome, @Ray") && pia.conversation(id).unread === 1);
  const ray = await withToken(RAY);
  const listed = (await ray.conversations()).items.find((it) => it.id === id);
  assert.deepEqual([listed.title, listed.unread, listed.lastMessage.name, listed.lastMessage.mentionsMe], ["Trip", 1, "Ola <b>", true]);
  assert.deepEqual((await listed.members()).map((it) => it.name), ["Ola <b>", "Pia", "Ray"]);
  assert.deepEqual([group.role, listed.role], ["owner", "member"]);

  await group.rename("Summer trip");
  await group.setTopic("Pack light");
  assert.deepEqual([group.title, group.topic], ["Summer trip", "Pack light"]);
  await see(() => listed.title === "Summer trip" && listed.topic === "Pack light");
  await assert.rejects(pia.conversation(id).rename("Mine"), { code: "forbidden" });
  const phone = await logIn(PIA);
  await phone.conversation(id).enter();
  assert.deepEqual([phone.conversation(id).topic, phone.conversation(id).notify], ["Pack light", "always"]);
  await phone.conversation(id).setNotify("never");
  await see(() => pia.conversation(id).notify === "never");

  const rude = await listed.send("rude words");
  await see(() => pia.conversation(id).lastMessage.id === rude.id && group.lastMessage.id === rude.id);
  assert.deepEqual([pia.alerts(pia.heard.at(-1)), ola.alerts(ola.heard.at(-1))], [false, true]);
  await pia.conversation(id).send("Stop that", { replyTo: rude.id });
  await pia.conversation(id).report(rude.id, "insults");
  assert.deepEqual(pia.blocked, [RAY]);
  await see(async () => (await api("GET", "/reports")).items.some((it) => it.text === "insults"));
  await assert.rejects(pia.conversation(id).moderate(rude.id), { code: "forbidden" });
  await group.moderate(rude.id);
  assert.ok(group.messages.find((it) => it.id === rude.id).isRetracted);
  await see(() => [listed, pia.conversation(id)].every((it) => !JSON.stringify(it.messages).includes("rude")));
  return group;
}

async function forgetDeletedText(ola, pia, group) {
  for (const conversation of [ola.conversation(PIA), group]) {
    const [kept, deleted] = [await conversation.send("Zürich at nine"), await conversation.send("the door code")];
    await conversation.edit(await conversation.send("Zürich typo"), "Zürich at ten");
    // The originals must be beyond the first page of history.
    const sender = conversation.isGroup ? group.id : OLA;
    for (let count = 0; count < 101; count += 1) await api("POST", "/messages", { from: sender, to: conversation.id, body: "filler" });
    for (const replyTo of [kept, deleted]) await conversation.send("noted", { replyTo });
    await conversation.retract(deleted);
  }
  const reloaded = await withToken(PIA);
  assert.deepEqual(bodies(await reloaded.search("ZURICH")), ["Zürich at ten", "Zürich at nine", "Zürich at ten", "Zürich at nine"]);
  for (const words of ["door", "typo", "rude"]) assert.deepEqual(bodies(await reloaded.search(words)), []);
  for (const id of [OLA, group.id]) {
    const conversation = reloaded.conversation(id);
    await conversation.history({ limit: 2 });
    await see(() => conversation.messages.at(-2).replyTo.body === "Zürich at nine");
    assert.deepEqual([conversation.messages.at(-2).replyTo.name, conversation.lastMessage.replyTo.body], ["Ola <b>", ""]);
    assert.equal((await reloaded.search("zurich", { conversation: id })).items.length, 2);
  }
}

/** The first upload ends last, and the second fails. */
async function sendFiles(ola, pia) {
  const { fetch } = globalThis;
  let release;
  const lastUpload = new Promise((resolve) => (release = resolve));
  globalThis.fetch = async (url, options) => {
    if (url.endsWith("1.txt")) await lastUpload;
    return fetch(url, options).finally(() => url.endsWith("3.txt") && release());
  };
  const files = ["a", "", "c"].map((content, index) => new File([content], `${index + 1}.txt`));
  const results = await Promise.allSettled(files.map((file) => ola.conversation(PIA).sendFile(file)));
  globalThis.fetch = fetch;
  assert.deepEqual(results.map((it) => it.status), ["fulfilled", "rejected", "fulfilled"]);
  await see(() => pia.heard.flatMap((it) => it.file?.name ?? []).join() === "1.txt,3.txt");
}

async function changePassword(otherDevice) {
  const saved = new Map();
  const storage = { getItem: (name) => saved.get(name), setItem: (name, value) => saved.set(name, value), removeItem: (name) => saved.delete(name) };
  (await logIn(OLA, { password: PASSWORD, storage })).close();
  const chat = await logIn(OLA, { storage });
  await chat.changePassword("another long password");
  await see(() => otherDevice.state === "closed");
  await chat.conversation(PIA).send("still here");
  await api("DELETE", `/users/${OLA}/sessions`);
  await chat.conversation(PIA).send("and after a new login");
  await (await logIn(OLA, { storage })).logout();
}

domainIsAt(address);
for (const user of [OLA, PIA, RAY]) await api("PUT", `/users/${user}`, { password: PASSWORD });
await api("PUT", `/users/${PIA}/profile`, { nickname: "Pia" });
await api("PUT", `/users/${RAY}/profile`, { full_name: "Ray" });
await api("PUT", `/users/${OLA}/contacts/${PIA}`, {});
const [ola, pia] = [await logIn(OLA), await logIn(PIA)];
await changeProfiles(ola, pia);
await forgetDeletedText(ola, pia, await workInGroup(ola, pia));
await sendFiles(ola, pia);
await changePassword(ola);
// The process must end without `process.exit`.
for (const chat of chats) chat.close();
