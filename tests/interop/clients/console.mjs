// The web console in Chromium, through a proxy that sends every request to the next node of a cluster: the everyday tasks,
// and each page wide and on a phone, light and dark. Texts with markup stay text, and axe-core finds nothing serious.
// Usage: node console.mjs ALTHING PROXY_ADDRESS NODES_AS_JSON (USER PASSWORD){2}   (the first user is in xmpp.admins)
// SCREENSHOTS names a folder that keeps the pictures.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { xml } from "@xmpp/client";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { DOMAIN, XmppJs, befriend, until } from "./person.mjs";

const [althing, address, json, admin, adminPassword, friendName, friendPassword] = process.argv.slice(2);
const nodes = JSON.parse(json);
const API_PORT = 5285;
const STEP_MS = 30_000;
const ORIGIN = `http://${address}:${API_PORT}`;
const MARKUP = `<b class="markup">"it's" &amp;</b>`;
const [ANN, ROOM] = [`ann@${DOMAIN}`, `team@conference.${DOMAIN}`];
const [WIDE, PHONE] = [{ width: 1280, height: 800 }, { width: 360, height: 740 }];
const temporary = mkdtempSync(join(tmpdir(), "althing-console-"));
const picture = (name) => join(process.env.SCREENSHOTS ?? temporary, `${name}.png`);
const run = (program, ...words) => execFileSync(program, words, { encoding: "utf8" });
let hasFailed = false;

/** Prints at once, so that a run that hits its time limit still shows its problems. */
function fail(error) {
  console.log(String(error.stack ?? error));
  hasFailed = true;
}

// Each method has its own turns, so that forms reach all nodes.
const turns = {};
/** The status with which the endpoint of the webhook answers, and the events that it has accepted. */
const hook = { status: 500, events: [] };
const proxy = http.createServer((request, response) => {
  const { method, url: path, headers } = request;
  if (path === "/hook") {
    let body = "";
    request.on("data", (chunk) => (body += chunk));
    return request.on("end", () => {
      if (hook.status < 300) hook.events.push(...JSON.parse(body));
      response.writeHead(hook.status).end();
    });
  }
  turns[method] = (turns[method] ?? 0) + 1;
  const target = { host: nodes[turns[method] % nodes.length].address, port: API_PORT, method, path, headers, agent: false };
  const forwarded = http.request(target, (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
  request.pipe(forwarded.on("error", fail));
});
await once(proxy.listen(API_PORT, address), "listening");

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update"],
});
const page = await browser.newPage({ viewport: WIDE, reducedMotion: "reduce" });
page.setDefaultTimeout(STEP_MS);
page.on("pageerror", fail);
page.on("request", (request) => /^(data:|blob:)/.test(request.url()) || request.url().startsWith(ORIGIN) || fail(request.url()));
page.on("response", (response) => response.status() >= 500 && fail(`${response.status()} ${response.url()}`));
page.on("console", (message) => message.text().includes("Content Security") && fail(message.text()));

const main = page.locator("main");
const open = (path) => page.goto(`${ORIGIN}/console${path}`);
const see = (text) => main.getByText(text).filter({ visible: true }).first().waitFor();
const row = (text) => main.getByRole("row").filter({ hasText: text });
/** Reloads until the page has the text: a node may learn of a change later than another. */
const eventually = (text) =>
  until(text, async () => (await page.reload(), (await main.textContent()).includes(text)));

/** Checks the present page in both sizes and both themes. */
async function inspect(name) {
  assert.equal(await page.locator(".markup").count(), 0, `${name} has the markup of a user`);
  const unguarded = await main.locator("button.danger[type=submit]:visible").allTextContents();
  if (name !== "confirmation") assert.deepEqual(unguarded, [], `${name} has a destructive action that does not ask first`);
  await page.evaluate(axe.source);
  const looks = [["wide", WIDE, "light"], ["phone", PHONE, "dark"]];
  const others = process.env.SCREENSHOTS ? [["wide", WIDE, "dark"], ["phone", PHONE, "light"]] : [];
  for (const look of [...looks, ...others]) {
    const [size, viewport, colorScheme] = look;
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    const where = `${name}-${size}-${colorScheme}`;
    const fits = () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);
    await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))));
    if (!(await fits())) fail(`${where} is wider than the screen`);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: picture(where), fullPage: true });
    if (!looks.includes(look)) continue;
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
    for (const { id, nodes: found } of violations.filter(({ impact }) => ["serious", "critical"].includes(impact))) {
      fail(`${where}: ${id}: ${found[0].html.slice(0, 200)}`);
    }
  }
  await page.setViewportSize(WIDE);
  await page.emulateMedia({ colorScheme: "light" });
}

/** Fills the fields of the form with this button, and sends it. The button may open a dialog with the form. */
async function submit(button, fields = {}, scope = main) {
  const name = { name: button, exact: true };
  const first = scope.getByRole("button", name).first();
  const hasDialog = (await first.getAttribute("aria-haspopup")) === "dialog";
  if (hasDialog) await first.click();
  const form = hasDialog ? page.locator("dialog[open] form") : first.locator("xpath=ancestor::form");
  for (const [field, value] of Object.entries(fields)) {
    const input = form.locator(`[name="${field}"], [type=checkbox][value="${field}"]`);
    await (typeof value === "boolean" ? input.setChecked(value) : value.index ? input.selectOption(value) : input.fill(value));
  }
  await form.getByRole("button", name).click();
}

async function go(link) {
  await page.getByRole("navigation").getByRole("link", { name: link, exact: true }).click();
  await page.getByRole("heading", { level: 1, name: link }).waitFor();
}

const secret = () => main.locator(".secret code, code.secret").textContent();
const client = (node, user, password) => new XmppJs(`xmpp://${node.address}:${node.c2s}`, user, password, () => {});

async function logIn() {
  await open("");
  await inspect("login");
  await page.locator("input[name=user]").fill(`${admin}@${DOMAIN}`);
  await page.locator("input[name=password]").fill(adminPassword);
  await page.keyboard.press("Enter");
  await go("Audit log");
  await submit("Turn on");
  await see("The audit log is on.");
}

async function integrations() {
  await go("API keys");
  await submit("Create key", { name: "shop", "users:read": true });
  const headers = { Authorization: `Bearer ${await secret()}` };
  const status = async () => (await fetch(`${ORIGIN}/v1/users`, { headers })).status;
  assert.equal(await status(), 200);
  await go("API keys");
  await inspect("keys");
  await submit("Revoke", {}, row("shop"));
  await see("Key revoked.");
  assert.equal(await status(), 401);

  await go("Webhooks");
  await submit("Add webhook", { url: `${ORIGIN}/hook`, events: "account", name: "crm" });
  assert.match(await secret(), /^whsec_/);
}

async function users(friend) {
  await go("Users");
  await submit("Create user", { name: "ann", password: "the password of ann" });
  await see("The user has never logged in.");
  await friend.send("message", { to: ANN, type: "chat" }, { body: "a private matter" });
  await eventually("Waiting messages: 1");
  await row(friend.bare).waitFor();
  assert.doesNotMatch(await page.content(), /a private matter/);

  const ann = client(nodes[2], "ann", "the password of ann");
  await befriend(client(nodes[0], "ann", "the password of ann"), friend);
  await ann.arrive();
  await ann.send("presence", {}, { status: MARKUP });
  await ann.xmpp.iqCaller.set(xml("query", "jabber:iq:roster", xml("item", { jid: friend.bare, name: MARKUP })));
  await ann.xmpp.iqCaller.set(xml("enable", { xmlns: "urn:xmpp:push:0", jid: `gateway.${DOMAIN}`, node: "token" }));
  await go("Users");
  await inspect("users");
  await main.getByRole("searchbox").fill("AN");
  await page.keyboard.press("Enter");
  await row(friend.bare).waitFor({ state: "detached" });
  await main.getByRole("link", { name: ANN }).click();
  await row(friend.bare).filter({ hasText: MARKUP }).waitFor();
  await row(ann.jid.split("/")[1]).filter({ hasText: MARKUP }).waitFor();
  await inspect("user");
  await submit("Create a password reset link");
  assert.match(await secret(), /^https:/);
  return ann;
}

async function webhooks() {
  await go("Webhooks");
  await eventually("failing");
  await see("500");
  await inspect("webhooks");
  hook.status = 204;
  await submit("Skip");
  await see("Events skipped.");
  await submit("Replay");
  await until("the replayed event", () => hook.events.some(({ subject }) => subject === ANN));
}

async function rooms(ann, friend) {
  await go("Rooms");
  await submit("Create room", { room: ROOM, name: MARKUP, owner: ANN, kind: { index: 1 } });
  await see("Room created.");
  for (const [person, nick] of [[ann, "Ann"], [friend, MARKUP]]) {
    await person.xmpp.send(xml("presence", { to: `${ROOM}/${nick}` }, xml("x", "http://jabber.org/protocol/muc")));
    await person.presence(`${ROOM}/${nick}`, undefined);
  }
  await friend.send("message", { to: ROOM, type: "groupchat" }, { body: "spam" });
  await ann.next("the post", (stanza) => stanza.body === "spam");
  await ann.send("message", { to: ROOM, type: "groupchat" }, { subject: `Subject ${MARKUP}` });
  await eventually(`Subject ${MARKUP}`);
  await inspect("room");
  await submit("Kick", {}, row(MARKUP));
  await friend.presence(`${ROOM}/${MARKUP}`, "unavailable");
  await see("Occupant kicked.");
  await submit("Remove a user's messages", { user: friend.bare });
  await see("Messages removed.");
  await submit("Remove a user's messages", { user: friend.bare });
  await see("Nothing was changed.");
  await submit("Save options", { description: MARKUP, moderated: true });
  await see("Options saved.");
  assert.equal(await main.locator("[name=description]").inputValue(), MARKUP);
  assert.ok(await main.locator("[name=moderated]").isChecked());
  await submit("Save options", { archived: false });
  await see("The archive will be permanently deleted.");
  await inspect("confirmation");
  await submit("Apply the change");
  await see("Options saved.");
  assert.ok(!(await main.locator("[name=archived]").isChecked()));
  await go("Rooms");
  await see(MARKUP);
  await inspect("rooms");
}

async function invitations() {
  await go("Groups");
  await submit("Create group", { group: MARKUP });
  await see("Group created.");
  await submit("Add member", { user: ANN });
  await row(ANN).waitFor();
  await inspect("group");
  await go("Invitations");
  await submit("Create invitation", { group: MARKUP });
  await main.locator(".qr").screenshot({ path: picture("qr") });
  const decoded = run("zbarimg", "--quiet", "--raw", "--nodbus", "-Sdisable", "-Sqrcode.enable", picture("qr"));
  assert.equal(decoded.trim(), await secret());
  await inspect("invitation");
  await go("Invitations");
  await inspect("invitations");
  await submit("Revoke", {}, row(MARKUP));
  await see("Invitation revoked.");
}

async function moderation(friend) {
  await friend.send("message", { to: ANN, type: "chat" }, { body: `casino ${MARKUP}` });
  await go("Moderation");
  await submit("Ban a network", { network: "192.0.2.0/24", reason: MARKUP });
  await see("Network banned.");
  await eventually(`casino ${MARKUP}`);
  await see("report: 1");
  await inspect("moderation");
  await page.getByRole("link", { name: "Review" }).click();
  await see("Reported by");
  await see(`casino ${MARKUP}`);
  await inspect("report");
  await submit("Close report");
  await see("There are no open reports.");
  await submit("Lift ban");
  await see("No networks are banned.");
}

async function backups() {
  await go("Backups");
  await submit("Back up now");
  await see("Backup requested.");
  await row("complete").first().waitFor();
  await inspect("backups");
}

/** A problem appears and clears without a reload of the page. */
async function overview() {
  await go("Overview");
  await main.getByRole("link", { name: "24 hours" }).click();
  await page.waitForURL(/range=24h/);
  const { config } = nodes[2];
  const [valid, reload] = [readFileSync(config, "utf8"), () => spawnSync(althing, ["reload", "--config", config])];
  writeFileSync(config, `${valid}[no_such_section]\n`);
  reload();
  writeFileSync(config, valid);
  const problem = main.locator(".condition.warning").filter({ hasText: "reload" });
  await problem.waitFor();
  await inspect("overview-problem");
  reload();
  await problem.waitFor({ state: "detached" });
}

async function farewell(ann) {
  await open(`/user?user=${ANN}`);
  const ended = [];
  ann.xmpp.on("error", (error) => ended.push(error.condition));
  await submit("Kick");
  await until("the kicked session", () => ended.includes("policy-violation"));
  await see("Session ended.");
  await submit("Disable");
  await see("The account is disabled");
  await submit("Delete");
  await see("is the only owner");
  await submit("Delete user");
  await see("User deleted.");
  assert.doesNotMatch(run(althing, "user", "list", "--config", nodes[0].config), /^ann@/m);
  await go("Audit log");
  await eventually("delete_user");
  await row("end_sessions").filter({ hasText: admin }).waitFor();
  await inspect("audit");
}

try {
  const friend = client(nodes[1], friendName, friendPassword);
  await friend.arrive();
  await logIn();
  await integrations();
  const ann = await users(friend);
  await webhooks();
  await rooms(ann, friend);
  await invitations();
  await moderation(friend);
  for (const name of ["Overview", "Domains", "Cluster", "Federation", "Check", "Configuration", "API reference"]) {
    await go(name);
    await inspect(name.toLowerCase().replace(" ", "-"));
  }
  await backups();
  await overview();
  await farewell(ann);
  await friend.leave();
} catch (error) {
  fail(error);
  const screenshot = join(import.meta.dirname, "console.png");
  await page.screenshot({ path: screenshot, fullPage: true }).then(() => fail(`the screen is in ${screenshot}`), fail);
}
await browser.close();
rmSync(temporary, { recursive: true });
if (!hasFailed) console.log("console: the tasks and the pages are fine");
process.exit(hasFailed ? 1 : 0);
