// The browser library in Chromium on three nodes: the tutorial's code, agreement with xmpp.js, groups, and delivery across faults.
// Usage: node library.mjs ALTHING NODES_AS_JSON (USER PASSWORD){2}   (kills the second node)

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { X509Certificate, createHash } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";
import { DOMAIN, XmppJs, until, within } from "./person.mjs";

const [althing, json, annName, annPassword, benName, benPassword] = process.argv.slice(2);
const nodes = JSON.parse(json);
const [ANN, BEN, TEAM] = [`${annName}@${DOMAIN}`, `${benName}@${DOMAIN}`, `team@conference.${DOMAIN}`];
const API = `http://${nodes[0].address}:5285`;
const PAGE = `http://${DOMAIN}/`;
/** Covers a leader election on a busy machine. */
const STEP_MS = 90_000;
const GROUPS = 500;
const web = (node) => `${node.address}:${node.webTls}`;
const numbered = (prefix, count, first = 0) => Array.from({ length: count }, (_, index) => `${prefix} ${first + index}`);
const createKey = (name, scope) =>
  execFileSync(althing, ["api-key", "create", name, "--scope", scope, "--config", nodes[0].config], { encoding: "utf8", stdio: "pipe" }).trim();
const key = createKey("tests", "all");

function fail(error) {
  console.error(`library: ${error.stack ?? error}`);
  process.exit(1);
}

async function api(method, path, body) {
  const headers = { Authorization: `Bearer ${key}`, "Content-Type": "application/json" };
  const response = await fetch(`${API}/v1${path}`, { method, headers, body: JSON.stringify(body) });
  assert.equal(response.status, 200, `${path}: ${await response.clone().text()}`);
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

/** A page with the globals `chat`, `peer`, `team` and `heard`. It uses chat tokens unless there is a password. */
async function openTab(user, order, password) {
  const page = Object.assign(await newPage(), { sentFrames: [], staleTokens: [], refusals: 0 });
  page.on("websocket", (socket) => {
    socket.on("framesent", ({ payload }) => page.sentFrames.push(payload));
    socket.on("framereceived", ({ payload }) => (page.refusals += payload.includes("credentials-expired")));
  });
  await page.route(PAGE, (route) => route.fulfill({ body: "<!doctype html>", contentType: "text/html" }));
  await page.exposeFunction("fetchToken", () => page.staleTokens.shift() ?? issueToken(user));
  await page.goto(PAGE);
  const url = order.map((index) => `wss://${web(nodes[index])}/xmpp-websocket`);
  await page.evaluate(async ({ library, ids, password, ...address }) => {
    const { connect } = await import(library);
    const token = () => (navigator.onLine ? fetchToken() : Promise.reject(new Error("offline")));
    window.logIn = (credentials) => connect({ ...address, ...credentials });
    window.chat = await logIn(password ? { password, storage: localStorage } : { token });
    [window.peer, window.team] = ids.map((id) => chat.conversation(id));
    window.heard = [];
    chat.on("message", (message) => heard.push(message));
    chat.on("error", (error) => error.cause?.message === "offline" || reportError(error));
  }, { library: `https://${web(nodes[0])}/chat/althing.js`, ids: [user === ANN ? BEN : ANN, TEAM], url, user, password });
  return page;
}

const see = (pages, isTrue, argument) => Promise.all([pages].flat().map((page) => page.waitForFunction(isTrue, argument, { polling: 50 })));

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
  await Promise.all([kim.goto(`${url}?me=kim&to=lou`), lou.goto(`${url}?me=lou&to=kim`)]);
  await lou.getByLabel("Message").waitFor();
  await kim.getByLabel("Message").fill("Hello <b>Lou</b>");
  await kim.getByRole("button").click();
  const isShown = () => document.querySelector("ul").textContent === "kim: Hello <b>Lou</b>";
  await see([kim, lou], isShown);
  await lou.reload();
  await see(lou, isShown);
  await Promise.all([kim.close(), lou.close()]);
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
    const shown = items.map(({ body, file, replyTo, reactions }) => [file?.name ?? body, replyTo?.body, reactions[0]?.emoji].join(""));
    assert.deepEqual(shown, ["one", "two👍", "three", "fixedone", "", "my notes.txt"]);
  }
  await reloaded.evaluate(() => chat.close());
  await tabs[0].evaluate(() => chat.block("spam@localhost"));
  await see(tabs, () => chat.blocked.includes("spam@localhost"));
}

async function manageGroup([first, second], benTab) {
  const id = await benTab.evaluate(async () => (await chat.createGroup({ title: "Trip", members: [peer.id] })).id);
  await see(first, (id) => peer.lastMessage.invitation === id, id);
  const members = await first.evaluate(async (id) => (await chat.joinGroup(id)).members(), id);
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
  assert.deepEqual(tab.sentFrames.filter((frame) => /^<presence[^>]* to="[^"]*@/.test(frame)), []);
  await tab.evaluate(() => chat.close());
}

/** Four rounds of 250 messages. The first tab suffers the faults, and the second never enters the group. */
async function deliverAcrossFaults(tabs, ben, benTab, expiredToken) {
  const [first] = tabs;
  await Promise.all(tabs.map((tab) => tab.evaluate(() => (heard.length = 0))));
  const send = (tab, name, bodies) => tab.evaluate(([name, bodies]) => bodies.forEach((body) => window[name].send(body)), [name, bodies]);
  for (const [round, fault] of ["none", "killed node", "offline", "expired token"].entries()) {
    const isOffline = fault === "offline" || fault === "expired token";
    await send(first, "peer", numbered("out", 100, round * 100));
    if (isOffline) await first.context().setOffline(true);
    await send(first, "team", numbered("post", 25, round * 25));
    await send(benTab, "team", numbered("comment", 25, round * 25));
    for (const body of numbered("in", 100, round * 100)) await ben.send("message", { to: ANN, type: "chat" }, { body });
    if (fault === "killed node") process.kill(nodes[1].pid, "SIGKILL");
    if (fault === "expired token") first.staleTokens.push(expiredToken);
    if (isOffline) {
      await see(first, () => chat.state === "reconnecting");
      await see(tabs[1], (body) => heard.some((message) => message.body === body), `in ${round * 100 + 99}`);
      await first.context().setOffline(false);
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

async function revokeDevice(benTab) {
  const code = await benTab.evaluate(async () => {
    chat.close();
    Object.assign(sessionStorage, localStorage);
    await (await logIn({ storage: localStorage })).logout();
    return logIn({ storage: sessionStorage }).catch((error) => error.code);
  });
  assert.match(code, /^(credentials-expired|not-authorized)$/);
}

try {
  const expiredToken = await issueToken(ANN, { lifetime_s: 1 });
  await api("PUT", `/users/${ANN}/contacts/${BEN}`, {});
  await api("PUT", `/rooms/${TEAM}`, { members: [{ user: ANN }, { user: BEN }] });
  await followTutorial();
  const tabs = [await openTab(ANN, [1, 2, 0]), await openTab(ANN, [2])];
  const [ben, benTab] = [await openClient(benName, benPassword), await openTab(BEN, [0], benPassword)];
  await agreeWithOtherClients(tabs, ben, benTab);
  await manageGroup(tabs, benTab);
  await deliverAcrossFaults(tabs, ben, benTab, expiredToken);
  await listManyGroups();
  await revokeDevice(benTab);
  await browser.close();
  console.log("the browser library: the tutorial, unread counts, groups and 1,000 messages across faults are fine");
  process.exit(0);
} catch (error) {
  fail(error);
}
