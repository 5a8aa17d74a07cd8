// The browser library in Chromium, with the default rate limits. On one node: the tutorial's code, agreement with xmpp.js, and bot.mjs.
// On three nodes also contacts, groups, delivery across faults, and revoked access.
// Usage: node library.mjs ALTHING NODES_AS_JSON (USER PASSWORD){2}   (kills the second node)

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { X509Certificate, createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";
import { DOMAIN, XmppJs, until, within } from "./person.mjs";

const [althing, json, annName, annPassword, benName, benPassword] = process.argv.slice(2);
const nodes = JSON.parse(json);
const [ANN, BEN, DAN] = [annName, benName, "dan"].map((name) => `${name}@${DOMAIN}`);
const TEAM = `team@conference.${DOMAIN}`;
const API = `http://${nodes[0].address}:5285`;
const PAGE = `http://${DOMAIN}/`;
/** Covers a leader election on a busy machine. */
const STEP_MS = 90_000;
const GROUPS = 500;
const web = (node) => `${node.address}:${node.webTls}`;
const numbered = (prefix, count, first = 0) => Array.from({ length: count }, (_, index) => `${prefix} ${first + index}`);
const summarize = ({ body, file, replyTo, reactions }) => [file?.name ?? body, replyTo?.body, reactions[0]?.emoji].join("");
const createKey = (name, scope) =>
  execFileSync(althing, ["api-key", "create", name, "--scope", scope, "--config", nodes[0].config], { encoding: "utf8", stdio: "pipe" }).trim();
const key = createKey("tests", "all");
/** The WebSocket frames of all tabs, for the report of a failure. */
const trace = [];
const TRACED_FRAMES = 40;

function fail(error) {
  for (const line of trace.slice(-TRACED_FRAMES)) console.error(line.slice(0, 500));
  console.error(`library: ${error.stack ?? error}`);
  process.exit(1);
}

async function api(method, path, body) {
  const headers = { Authorization: `Bearer ${key}`, "Content-Type": "application/json" };
  const response = await fetch(`${API}/v1${path}`, { method, headers, body: JSON.stringify(body) });
  assert.ok(response.ok, `${path}: ${await response.clone().text()}`);
  return response.json();
}

const issueToken = async (user, options) => (await api("POST", `/users/${user}/tokens`, { access: "chat", ...options })).token;

const pins = nodes.map(({ certificate }) => {
  const publicKey = new X509Certificate(readFileSync(certificate)).publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(publicKey).digest("base64");
});
// Unlike the one in browser.mjs, this browser reaches all nodes.
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: [
    "--no-sandbox", "--disable-gpu", "--no-proxy-server", "--disable-features=LocalNetworkAccessChecks",
    `--ignore-certificate-errors-spki-list=${pins}`,
    `--host-resolver-rules=MAP ${DOMAIN}:${nodes[0].webTls} ${web(nodes[0])},MAP ${DOMAIN} 127.0.0.1,MAP * ~NOTFOUND,EXCLUDE 127.*`,
  ],
});

async function newPage() {
  const page = await browser.newPage();
  page.setDefaultTimeout(STEP_MS);
  page.on("pageerror", fail);
  return page;
}

/** A tab's network. Chromium's own offline mode fires no events on a machine that has only loopback. */
class Network {
  latencyMs = 0;
  #isOffline = false;
  #sockets = [];

  /** Returns the address of a relay to the node. */
  async relay(node) {
    const server = createServer({ noDelay: true }, (near) => {
      if (this.#isOffline) return near.destroy();
      const far = connect({ host: node.address, port: node.webTls, noDelay: true });
      this.#sockets.push(near, far);
      for (const [from, to] of [[near, far], [far, near]]) {
        from.on("data", (data) => setTimeout(() => to.write(data), this.latencyMs));
        from.on("error", () => {}).on("close", () => setTimeout(() => to.end(), this.latencyMs));
      }
    });
    await once(server.listen(0, node.address), "listening");
    return `${node.address}:${server.address().port}`;
  }

  /** Going offline loses the data in transit. */
  setOffline(isOffline) {
    this.#isOffline = isOffline;
    for (const socket of this.#sockets.splice(0)) socket.destroy();
  }
}

/** A page with the globals `chat`, `peer`, `team` and `heard`. It uses chat tokens unless there is a password. */
async function openTab(user, order, password) {
  const page = Object.assign(await newPage(), { network: new Network(), sentFrames: [], staleTokens: [], refusals: 0 });
  page.on("websocket", (socket) => {
    for (const event of ["framesent", "framereceived"]) socket.on(event, ({ payload }) => trace.push(`${user} ${order} ${event} ${payload}`));
    socket.on("framesent", ({ payload }) => page.sentFrames.push(payload));
    socket.on("framereceived", ({ payload }) => (page.refusals += payload.includes("credentials-expired")));
  });
  await page.route(PAGE, (route) => route.fulfill({ body: "<!doctype html>", contentType: "text/html" }));
  await page.exposeFunction("fetchToken", () => page.staleTokens.shift() ?? issueToken(user));
  await page.goto(PAGE);
  const url = await Promise.all(order.map(async (index) => `wss://${await page.network.relay(nodes[index % nodes.length])}/xmpp-websocket`));
  await page.evaluate(async ({ library, ids, password, ...address }) => {
    const { connect } = await import(library);
    window.logIn = (credentials) => connect({ ...address, ...credentials });
    window.chat = await logIn(password ? { password, storage: localStorage } : { token: fetchToken });
    [window.peer, window.team] = ids.map((id) => chat.conversation(id));
    window.heard = [];
    window.codeOf = (operation) => operation.then(() => "ok", (error) => error.code);
    chat.on("message", (message) => heard.push(message));
    chat.on("error", (error) => reportError(error));
  }, { library: `https://${web(nodes[0])}/chat/althing.js`, ids: [user === ANN ? BEN : ANN, TEAM], url, user, password });
  return page;
}

async function see(pages, isTrue, argument) {
  const late = new Error(`never true: ${isTrue} for ${JSON.stringify(argument)}`);
  const waits = [pages].flat().map((page) => page.waitForFunction(isTrue, argument, { polling: 50 }));
  await Promise.all(waits).catch((error) => Promise.reject(error.name === "TimeoutError" ? late : error));
}

/** A tab of a new user with full access. */
async function openNewUser(name, order) {
  const [user, password] = [`${name}@${DOMAIN}`, randomUUID()];
  await api("PUT", `/users/${user}`, { password });
  return openTab(user, order, password);
}

async function openClient(name, password) {
  const client = new XmppJs(`xmpp://${nodes[0].address}:${nodes[0].c2s}`, name, password, fail);
  await client.arrive({ asks: false });
  return client;
}

async function followTutorial() {
  const manual = readFileSync(join(import.meta.dirname, "../../../docs/developers/web-chat-tutorial.md"), "utf8")
    .replaceAll("http://127.0.0.1:5285", API)
    .replaceAll("://127.0.0.1:5282", `s://${web(nodes[0])}`);
  const cwd = mkdtempSync(join(tmpdir(), "althing-tutorial-"));
  for (const [, name, code] of manual.matchAll(/Save this as `(.+?)`.*?```\w+\n(.*?)```/gs)) writeFileSync(join(cwd, name), code);
  const env = { PORT: "0", KEY: createKey("app", manual.match(/--scope ([\w:,]+)/)[1]) };
  const app = spawn(process.execPath, ["app.mjs"], { cwd, env, stdio: ["ignore", "pipe", "inherit"] });
  process.on("exit", () => {
    app.kill();
    rmSync(cwd, { recursive: true });
  });
  const url = String(await within("the back end starts", once(app.stdout, "data"))).trim();
  const [kim, lou] = [await newPage(), await newPage()];
  await kim.goto(`${url}?me=kim&to=lou`);
  await kim.getByLabel("Message").fill("Hello <b>Lou</b>");
  await kim.getByRole("button").click();
  const isShown = () => document.querySelector("ul").textContent === "kim: Hello <b>Lou</b>";
  await see(kim, isShown);
  // Lou has never visited before.
  await lou.goto(`${url}?me=lou&to=kim`);
  await see(lou, isShown);
  await lou.getByLabel("Message").fill("Hello");
  await lou.getByRole("button").click();
  await see(kim, () => document.querySelector("li:last-child").textContent === "lou: Hello");
  await Promise.all([kim.close(), lou.close()]);
}

async function runBot() {
  const words = [join(import.meta.dirname, "bot.mjs"), nodes[0].address, nodes[0].webTls, API, key];
  const [code] = await once(spawn(process.execPath, words, { stdio: "inherit", timeout: 2 * STEP_MS }), "exit");
  assert.equal(code, 0);
}

async function agreeWithOtherClients(tabs, ben, benTab) {
  const phone = await openClient(annName, annPassword);
  const { xml, xmpp } = phone;
  const expectUnread = async (count) => {
    await see(tabs, (count) => peer.unread === count, count);
    await until(`${count} unread by XEP-0430`, async () => {
      const result = await xmpp.iqCaller.request(xml("iq", { type: "get" }, xml("inbox", "urn:xmpp:inbox:1")));
      return result.getChild("fin").attrs["all-unread"] === String(count);
    });
  };
  for (const body of ["one", "two", "three"]) await ben.send("message", { to: ANN, type: "chat", id: body }, { body });
  await expectUnread(3);
  await xmpp.send(xml("message", { to: BEN, type: "chat" }, xml("displayed", { xmlns: "urn:xmpp:chat-markers:0", id: "one" })));
  await expectUnread(2);
  await api("POST", `/users/${ANN}/conversations/${BEN}/read`, { id: await tabs[0].evaluate(() => heard[1].id) });
  await expectUnread(1);
  await tabs[0].evaluate(() => peer.markRead());
  await expectUnread(0);
  await see(benTab, () => peer.lastMessage?.status === "read" && chat.contacts[0].presence === "online");
  await phone.leave();

  await tabs[0].evaluate(() => peer.setTyping());
  await see(benTab, () => peer.typing.length === 1);
  const content = await tabs[0].evaluate(async () => {
    await peer.edit(await peer.send("typo", { replyTo: heard[0] }), "fixed");
    await peer.retract(await peer.send("oops"));
    await peer.react(heard[1], ["👍"]);
    const { file } = await peer.sendFile(new File(["notes"], "my notes.txt", { type: "text/plain" }));
    return (await fetch(file.url)).text();
  });
  assert.equal(content, "notes");
  assert.equal((await ben.message()).body, "> one\ntypo");
  await see([...tabs, benTab], () => peer.lastMessage.file);
  const reloaded = await openTab(ANN, [0]);
  for (const tab of [...tabs, benTab, reloaded]) {
    const { items } = await tab.evaluate(() => peer.history());
    assert.deepEqual(items.map(summarize), ["one", "two👍", "three", "fixedone", "", "my notes.txt"]);
  }
  await reloaded.close();
}

async function manageContacts(tabs, benTab, dan) {
  const seeContact = (tab, id, expected) =>
    see(tab, ([id, expected]) => chat.contacts.some((it) => it.id === id && Object.keys(expected).every((key) => it[key] === expected[key])), [id, expected]);
  await dan.evaluate((id) => chat.addContact(id), BEN);
  await seeContact(dan, BEN, { isPending: true, presence: "offline" });
  await see(benTab, (id) => chat.requests.includes(id), DAN);
  await benTab.evaluate((id) => chat.removeContact(id), DAN);
  await seeContact(dan, BEN, { isPending: false, presence: "offline" });
  await dan.evaluate((id) => chat.addContact(id), BEN);
  await see(benTab, (id) => chat.requests.includes(id), DAN);
  await benTab.evaluate((id) => chat.addContact(id, "Daniel"), DAN);
  await seeContact(dan, BEN, { isPending: false, presence: "online" });
  await dan.evaluate(() => chat.setPresence("busy", "At work"));
  await seeContact(benTab, DAN, { name: "Daniel", presence: "busy", status: "At work" });
  await dan.evaluate((id) => chat.removeContact(id), BEN);
  await seeContact(benTab, DAN, { presence: "offline" });

  await tabs[0].evaluate((id) => chat.block(id), DAN);
  await see(tabs, (id) => chat.blocked.includes(id), DAN);
  // The server does not reveal the block to the sender.
  await dan.evaluate(() => peer.send("blocked"));
  assert.equal(await tabs[0].evaluate((id) => codeOf(chat.conversation(id).send("blocking")), DAN), "not-acceptable");
  await tabs[1].evaluate((id) => chat.unblock(id), DAN);
  await see(tabs, () => chat.blocked.length === 0);
  await dan.evaluate(() => peer.send("unblocked", { data: { order: 7 } }));
  await see(tabs, (id) => chat.conversation(id).lastMessage?.data?.order === 7 && chat.conversation(id).unread === 1, DAN);
  assert.equal(await tabs[0].evaluate(() => heard.some((message) => message.body === "blocked")), false);

  assert.equal(await dan.evaluate(() => codeOf(team.send("not a member"))), "registration-required");
  assert.equal(await dan.evaluate(() => codeOf(peer.send("x".repeat(59_000)))), "ok");
  assert.equal(await dan.evaluate(() => codeOf(peer.send("x".repeat(300_000)))), "not-acceptable");
}

/** The second tab never enters the group. */
async function chatInGroup([first, second], benTab) {
  await Promise.all([first, benTab].map((tab) => tab.evaluate(() => team.enter())));
  await benTab.evaluate(() => team.setTyping());
  await see(first, () => team.typing.length === 1);
  await benTab.evaluate(() => team.send("Lunch?"));
  await see([first, second], () => team.unread === 1 && team.typing.length === 0);
  await first.evaluate(() => team.markRead());
  await see(benTab, () => team.lastMessage.status === "read");
  await first.evaluate(async () => {
    const question = team.lastMessage;
    await team.edit(await team.send("No", { replyTo: question }), "Yes");
    await team.retract(await team.send("oops"));
    await team.react(question, ["🍕"]);
    await team.sendFile(new File(["soup"], "menu.txt"));
  });
  await see([second, benTab], () => team.lastMessage.file);
  await see(benTab, () => team.unread === 2);
  const reloaded = await openTab(ANN, [0]);
  for (const tab of [first, second, benTab, reloaded]) {
    const { items } = await tab.evaluate(() => team.history());
    assert.deepEqual(items.map(summarize), ["Lunch?🍕", "YesLunch?", "", "menu.txt"]);
    assert.deepEqual(items.map((message) => message.from), [BEN, ANN, ANN, ANN]);
  }
  await reloaded.close();
}

async function manageGroup([first, second], benTab, dan) {
  const id = await benTab.evaluate(async () => (await chat.createGroup({ title: "Trip", members: [peer.id] })).id);
  await see(first, (id) => peer.lastMessage.invitation === id, id);
  assert.ok(await first.evaluate(async (id) => (await chat.conversations()).items.some((it) => it.id === id), id));
  const members = await first.evaluate((id) => chat.conversation(id).members(), id);
  assert.deepEqual(members.map((member) => [member.id, member.role]), [[BEN, "owner"], [ANN, "member"]]);
  await benTab.evaluate((id) => chat.conversation(id).send("welcome"), id);
  await see([first, second], (id) => chat.conversation(id).unread === 1 && chat.conversation(id).title === "Trip", id);
  await second.evaluate((id) => chat.conversation(id).markRead(), id);
  await see(first, (id) => chat.conversation(id).unread === 0, id);
  await benTab.evaluate((id) => chat.conversation(id).removeMember(peer.id), id);
  await see(first, (id) => chat.conversation(id).hasLeft, id);
  assert.equal(await first.evaluate(() => chat.addContact("kim@localhost").catch((error) => error.code)), "forbidden");
  assert.equal(await first.evaluate(() => chat.addContact(peer.id).catch((error) => error.code)), "forbidden");
  assert.equal(await first.evaluate(() => chat.createGroup({ title: "No" }).catch((error) => error.code)), "not-allowed");

  assert.equal(await benTab.evaluate((id) => codeOf(chat.conversation(id).leave()), id), "conflict");
  await benTab.evaluate(([id, user]) => chat.conversation(id).addMember(user), [id, DAN]);
  await dan.evaluate(async (id) => void (await chat.joinGroup(id)), id);
  await benTab.evaluate(([id, user]) => chat.conversation(id).makeOwner(user), [id, DAN]);
  const isListed = (tab) => tab.evaluate(async (id) => (await chat.conversations()).items.some((it) => it.id === id), id);
  await benTab.evaluate((id) => chat.conversation(id).leave(), id);
  assert.deepEqual(await Promise.all([first, benTab, dan].map(isListed)), [false, false, true]);
  await dan.evaluate((id) => chat.conversation(id).destroy(), id);
  assert.equal(await isListed(dan), false);
}

async function listManyGroups() {
  const user = `cleo@${DOMAIN}`;
  await api("PUT", `/users/${user}`, {});
  const ids = Array.from({ length: GROUPS }, (_, index) => `group${index}@conference.${DOMAIN}`);
  for (let start = 0; start < GROUPS; start += 8) {
    await Promise.all(ids.slice(start, start + 8).map((id) => api("PUT", `/rooms/${id}`, { members: [{ user }] })));
  }
  const tab = await openTab(user, [2]);
  const listed = await tab.evaluate(async () => {
    const all = [];
    for (let page; page?.next !== null; all.push(...page.items)) page = await chat.conversations({ after: page?.next, limit: 250 });
    return all.map((conversation) => conversation.id);
  });
  assert.deepEqual(listed.sort(), ids.toSorted());
  await api("POST", "/messages", { from: ids[0], to: ids[0], body: "news" });
  await see(tab, (id) => heard[0]?.body === "news" && chat.conversation(id).unread === 1, ids[0]);
  for (const [id, body] of [[ids[1], "resumed session"], [ids[2], "new session"]]) {
    tab.network.setOffline(true);
    await see(tab, () => chat.state === "reconnecting");
    if (body === "new session") await api("DELETE", `/users/${user}/sessions`);
    await api("POST", "/messages", { from: id, to: id, body });
    tab.network.setOffline(false);
    await see(tab, ([id, body]) => heard.at(-1).body === body && chat.conversation(id).unread === 1, [id, body]);
  }
  assert.deepEqual(tab.sentFrames.filter((frame) => /^<presence[^>]* to="[^"]*@/.test(frame)), []);
  await tab.close();
}

/** Four rounds of 250 messages. The first tab suffers the faults, and the second never enters the group. */
async function deliverAcrossFaults(tabs, ben, benTab, expiredToken) {
  const [first] = tabs;
  first.network.latencyMs = 150;
  await Promise.all(tabs.map((tab) => tab.evaluate(() => (heard.length = 0))));
  const send = (tab, name, bodies) => tab.evaluate(([name, bodies]) => bodies.forEach((body) => window[name].send(body)), [name, bodies]);
  for (const [round, fault] of ["none", "killed node", "offline", "expired token"].entries()) {
    const isOffline = fault === "offline" || fault === "expired token";
    await send(first, "peer", numbered("out", 100, round * 100));
    // The fault must strike while some of these are committed, and others are not.
    await see(benTab, (body) => heard.some((message) => message.body === body), `out ${round * 100}`);
    if (isOffline) first.network.setOffline(true);
    await send(first, "team", numbered("post", 25, round * 25));
    await send(benTab, "team", numbered("comment", 25, round * 25));
    for (const body of numbered("in", 100, round * 100)) await ben.send("message", { to: ANN, type: "chat" }, { body });
    if (fault === "killed node") process.kill(nodes[1].pid, "SIGKILL");
    if (fault === "expired token") first.staleTokens.push(expiredToken);
    if (isOffline) {
      await see(first, () => chat.state === "reconnecting");
      await see(tabs[1], (body) => heard.some((message) => message.body === body), `in ${round * 100 + 99}`);
      // After a long time offline, the session cannot be resumed.
      if (fault === "expired token") await api("DELETE", `/users/${ANN}/sessions`);
      first.network.setOffline(false);
    }
    await see(tabs, (count) => heard.length >= count, (round + 1) * 250);
  }
  assert.equal(first.refusals, 1);

  const expected = { out: 400, in: 400, post: 100, comment: 100 };
  const listed = (await api("GET", `/users/${ANN}/conversations`)).items;
  for (const [id, path] of [[BEN, `/users/${ANN}`], [TEAM, `/rooms/${TEAM}`]]) {
    const archived = [];
    for (let page; page?.next !== null; archived.push(...page.items)) page = await api("GET", `${path}/messages${page ? `?after=${page.next}` : ""}`);
    const ids = archived.filter(({ body }) => /^\w+ \d+$/.test(body)).map((message) => message.id);
    for (const tab of tabs) {
      assert.deepEqual(await tab.evaluate((id) => heard.filter((it) => it.conversation === id).map((it) => it.id), id), ids);
    }
    await see(tabs, (row) => chat.conversation(row.with).unread === row.unread, listed.find((row) => row.with === id));
  }
  const bodies = await first.evaluate(() => heard.map((message) => message.body));
  for (const [prefix, count] of Object.entries(expected)) {
    assert.deepEqual(bodies.filter((body) => body.startsWith(prefix)), numbered(prefix, count));
  }
  for (const body of numbered("out", expected.out)) assert.equal((await ben.next(body, (it) => it.body?.startsWith("out "))).body, body);
}

async function pageThroughHistory([first]) {
  const reloaded = await openTab(ANN, [0]);
  const ids = await reloaded.evaluate(async () => {
    const all = [];
    for (let page; page?.next !== null; all.unshift(...page.items)) page = await peer.history({ before: page?.next });
    return all.map((message) => message.id);
  });
  assert.deepEqual(ids, await first.evaluate(() => peer.messages.map((message) => message.id)));
  await reloaded.close();
}

/** The burst exceeds the default of `rooms.message_burst`. */
async function exceedRateLimit(tabs, benTab) {
  const bodies = numbered("burst", 130);
  await benTab.evaluate((bodies) => Promise.all(bodies.map((body) => team.send(body))), bodies);
  await see(tabs, (body) => team.lastMessage.body === body, bodies.at(-1));
  for (const tab of tabs) assert.deepEqual(await tab.evaluate(() => heard.map((it) => it.body).filter((it) => it.startsWith("burst"))), bodies);
}

async function removeAccounts(tabs, dan) {
  const kim = await openTab(`kim@${DOMAIN}`, [2]);
  await api("DELETE", `/users/kim@${DOMAIN}`);
  await see(kim, () => chat.state === "closed" && chat.error.code === "not-authorized");
  for (const user of [DAN, ANN]) await api("PUT", `/users/${user}`, { disabled: true });
  for (const tab of [dan, ...tabs]) {
    await see(tab, () => chat.state === "closed");
    assert.match(await tab.evaluate(() => chat.error.message), /disabled/);
    assert.equal(await tab.evaluate(() => codeOf(peer.send("hello"))), "closed");
  }
}

async function revokeDevice(benTab) {
  const code = await benTab.evaluate(async () => {
    chat.close();
    Object.assign(sessionStorage, localStorage);
    await (await logIn({ storage: localStorage })).logout();
    return logIn({ storage: sessionStorage }).catch((error) => error.code);
  });
  assert.match(code, /^(credentials-expired|not-authorized)$/);
}

async function step(check, ...values) {
  const start = performance.now();
  await check(...values);
  console.log(`library: ${check.name} (${Math.round((performance.now() - start) / 1000)} s)`);
}

try {
  const expiredToken = await issueToken(ANN, { lifetime_s: 1 });
  await api("PUT", `/users/${ANN}/contacts/${BEN}`, {});
  await api("PUT", `/rooms/${TEAM}`, { members: [{ user: ANN }, { user: BEN }] });
  await step(followTutorial);
  await step(runBot);
  const tabs = [await openTab(ANN, [1, 2, 0]), await openTab(ANN, [2])];
  const [ben, benTab] = [await openClient(benName, benPassword), await openTab(BEN, [0], benPassword)];
  await step(agreeWithOtherClients, tabs, ben, benTab);
  if (nodes.length > 1) {
    const dan = await openNewUser("dan", [2]);
    await step(manageContacts, tabs, benTab, dan);
    await step(chatInGroup, tabs, benTab);
    await step(manageGroup, tabs, benTab, dan);
    await step(deliverAcrossFaults, tabs, ben, benTab, expiredToken);
    await step(pageThroughHistory, tabs);
    await step(exceedRateLimit, tabs, benTab);
    await step(listManyGroups);
    await step(revokeDevice, benTab);
    await step(removeAccounts, tabs, dan);
  }
  await browser.close();
  process.exit(0);
} catch (error) {
  fail(error);
}
