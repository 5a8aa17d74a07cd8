// The web chat on a phone's network: Chromium reaches the node through a proxy that stalls, drops and throttles.
// Usage: node phone.mjs ALTHING NODE_AS_JSON PUSH_ORIGIN   (the node has PUSH_ORIGIN in `push.web_origins`)

import assert from "node:assert/strict";
import { createECDH, randomBytes } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as delay } from "node:timers/promises";
import { DOMAIN, until } from "./person.mjs";
import { Team, button, chatRow, confirm, message, open, say } from "./webchat.mjs";

const [althing, json, pushOrigin] = process.argv.slice(2);
const node = JSON.parse(json);
const SLOW_CHUNK = { bytes: 400, ms: 100 };

/** "up", "slow", "down" (resets connections) or "silent" (accepts them, but forwards nothing). */
let network = "up";
const links = [];
const proxy = createServer({ noDelay: true }, (near) => {
  if (network === "down") return near.destroy();
  const far = connect({ host: node.address, port: node.webTls, noDelay: true });
  const link = { near, isDead: network === "silent" };
  links.push(link);
  for (const [from, to] of [[near, far], [far, near]]) {
    forward(link, from.on("error", () => {}), to).catch(() => {}).then(() => link.isDead || to.end());
  }
});
await once(proxy.listen(0, node.address), "listening");

async function forward(link, from, to) {
  for await (let data of from) {
    for (; network === "slow" && data.length > 0; data = data.subarray(SLOW_CHUNK.bytes)) {
      to.write(data.subarray(0, SLOW_CHUNK.bytes));
      await delay(SLOW_CHUNK.ms);
    }
    if (!link.isDead) to.write(data);
  }
}

/** The existing connections stay open, but carry nothing. */
const stall = () => links.forEach((link) => (link.isDead = true));
const drop = () => links.splice(0).forEach(({ near }) => near.destroy());

/** Runs in each page. The subscription is lost when `window.subscription` is cleared. */
function stubPushManager({ origin, keys }) {
  if (!window.PushManager) return;
  PushManager.prototype.getSubscription = async () => window.subscription ?? null;
  PushManager.prototype.subscribe = async (options) => {
    if (window.failures?.length) throw new DOMException("failed", window.failures.pop());
    const endpoint = `${origin}/${crypto.randomUUID()}`;
    return (window.subscription = { endpoint, options, toJSON: () => ({ endpoint, keys }), unsubscribe() {} });
  };
}

const rules = [`MAP ${DOMAIN}:${node.webTls} ${node.address}:${proxy.address().port}`];
const team = await Team.start(althing, { ...node, rules });
const [ANN, BEN] = [await team.addUser(1, "Ann Lee"), await team.addUser(2, "Ben Ortiz")];
const device = await team.newDevice();
const keys = { p256dh: createECDH("prime256v1").generateKeys("base64url"), auth: randomBytes(16).toString("base64url") };
await device.addInitScript(stubPushManager, { origin: pushOrigin, keys });
const page = await device.newPage();
let sockets = 0;
page.on("websocket", () => (sockets += 1));
const banner = page.getByText("Offline. Reconnecting");
const wake = () => page.evaluate(() => {
  document.dispatchEvent(new Event("visibilitychange"));
  dispatchEvent(new Event("online"));
});
const worker = () => device.serviceWorkers().at(-1);
const changeSubscription = () =>
  worker().evaluate(() => dispatchEvent(Object.assign(new Event("pushsubscriptionchange"), { waitUntil() {} })));

async function failedFirstLoads() {
  await team.send(BEN, ANN, "hello");
  const refused = new Set(["jabber:iq:roster", "<inbox"]);
  const other = await (await team.newDevice()).newPage();
  await other.routeWebSocket(/xmpp-websocket/, (socket) => {
    const server = socket.connectToServer();
    const ids = new Set();
    const idOf = (frame) => /^<iq[^>]* id=["'](\w+)/.exec(frame)?.[1];
    socket.onMessage((frame) => {
      if (refused.delete([...refused].find((word) => frame.includes(word)))) ids.add(idOf(frame));
      server.send(frame);
    });
    const error = '<error type="wait"><internal-server-error xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>';
    server.onMessage((frame) => {
      socket.send(ids.has(idOf(frame)) ? `<iq xmlns="jabber:client" type="error" id="${idOf(frame)}">${error}</iq>` : frame);
    });
  });
  await team.logIn(other, await team.addUser(3, "Cleo Park"));
  await other.getByText("No chats yet.").waitFor();
  assert.equal(refused.size, 0);
  await other.close();
}

async function sleep() {
  await team.logIn(page, ANN);
  await open(page, "Ben Ortiz");
  await message(page, "hello").waitFor();
  stall();
  sockets = 0;
  await team.send(BEN, ANN, "while asleep");
  await wake();
  await message(page, "while asleep").waitFor();
  assert.equal(sockets, 1);
}

async function slowLine() {
  [network, sockets] = ["slow", 0];
  for (let count = 0; count < 20; count += 1) await team.send(BEN, ANN, `${"word ".repeat(400)}slow ${count}`);
  await wake();
  await message(page, "slow 19").waitFor();
  assert.equal(sockets, 0);
}

async function tunnel() {
  network = "up";
  await say(page, "before");
  await team.send(BEN, ANN, "drive safely");
  await message(page, "drive safely").waitFor();
  network = "silent";
  stall();
  const before = links.length;
  await say(page, "from the tunnel");
  // If the stall interrupts a refresh of the chat list, the page allows 50 s for a large response.
  await banner.waitFor({ timeout: 90_000 });
  await until("an attempt that hangs", () => links.length > before);
  network = "up";
  await banner.waitFor({ state: "hidden" });
  const readArchive = async () => (await team.api("GET", `users/${BEN}/messages`)).items;
  await until("one copy", async () => (await readArchive()).filter(({ body }) => body === "from the tunnel").length === 1);
  drop();
}

async function lostSubscription() {
  await device.grantPermissions(["notifications"]);
  await button(page, "Notifications").click();
  await button(page, "Turn on").click();
  await page.getByText("even when this page is closed").waitFor();
  await confirm(page, "Close");
  const count = async () => (await team.api("GET", `users/${ANN}/delivery`)).push.length;
  async function wakeAndTap() {
    await Promise.all([page.waitForEvent("console", (line) => line.text().includes("Web Push")), wake()]);
    await open(page, "Ben Ortiz");
  }
  for (const [failures, act] of [[[], changeSubscription], [["AbortError"], wake], [["NotAllowedError"], wakeAndTap]]) {
    const before = await count();
    await page.evaluate((names) => void Object.assign(window, { subscription: null, failures: names }), failures);
    await act();
    await until(`a new registration after ${act.name}`, async () => (await count()) > before);
  }
}

async function startWithoutNetwork() {
  await page.goto("about:blank");
  network = "down";
  drop();
  await page.goto(`${team.url}#with=${BEN}`);
  await page.getByRole("main").getByText("The server cannot be reached").waitFor();
  network = "up";
  await message(page, "from the tunnel").waitFor();
}

async function germanWorker() {
  await page.addInitScript(() => Object.defineProperty(navigator, "languages", { value: ["de"] }));
  await Promise.all([device.waitForEvent("serviceworker"), page.reload()]);
  await chatRow(page, "Ben Ortiz").waitFor();
  await page.goto("about:blank");
  await worker().evaluate(() => {
    self.shown = [];
    registration.showNotification = (title, { body }) => self.shown.push(`${title}|${body}`);
    for (const data of ["{", JSON.stringify({ conversation: "group", title: "File", body: "Ben: File" })]) {
      dispatchEvent(Object.assign(new PushEvent("push", { data }), { waitUntil() {} }));
    }
  });
  await changeSubscription();
  await until("three notifications", () => worker().evaluate(() => self.shown.length === 3));
  assert.match((await worker().evaluate(() => self.shown)).join(), /^Neue Nachricht\|,File\|Ben: Datei,.*Benachrichtigungen/);
}

await team.run("phone", [failedFirstLoads, sleep, slowLine, tunnel, lostSubscription, startWithoutNetwork, germanWorker]);
