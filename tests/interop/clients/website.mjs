// The operator's own files, set up by the blocks of docs/operators/websites.md, in Chromium: no script in them reads the web chat's
// token, and Converse exchanges OMEMO messages with Profanity.
// Usage: node website.mjs ALTHING NODE_AS_JSON DIRECTORY USER PASSWORD USER PASSWORD

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Browser } from "./browser.mjs";
import { DOMAIN, XmppJs, befriend, until } from "./person.mjs";
import { Profanity } from "./profanity.mjs";

const [althing, json, srv, ann, annsPassword, ben, bensPassword] = process.argv.slice(2);
const node = JSON.parse(json);
const MANUAL = readFileSync(join(import.meta.dirname, "../../../docs/operators/websites.md"), "utf8");
const HOME = `https://${DOMAIN}:${node.webTls}`;
const CONVERSE = `https://converse.${DOMAIN}:${node.webTls}`;
const SCREENSHOT = join(process.env.SCREENSHOTS ?? import.meta.dirname, "website.png");
const STEP_MS = 30_000;
const PUBSUB = "http://jabber.org/protocol/pubsub";
const OMEMO = "eu.siacs.conversations.axolotl";

/** A page that reports all that it can read from its own storage, and from that of the web chat in a frame and in a window. */
const READER = `<!doctype html><title>no script</title><a href="${HOME}/chat/">Chat</a><script>
  document.title = "script";
  const attempt = async (read) => {
    try { return JSON.stringify(await read()); } catch (error) { return error.name; }
  };
  const storageOf = (target) => ({ ...target.localStorage, ...target.sessionStorage, cookie: target.document.cookie });
  const inFrame = (src) => new Promise((resolve) => {
    const frame = Object.assign(document.createElement("iframe"), { src, onload: () => resolve(frame.contentWindow) });
    document.body.append(frame);
  });
  window.readAll = async () => ({
    own: await attempt(() => storageOf(window)),
    frame: await attempt(async () => storageOf(await inFrame("${HOME}/chat/"))),
    fileInFrame: await attempt(async () => storageOf(await inFrame("${HOME}/reader.html"))),
    chatHere: await attempt(async () => (await fetch("/chat/")).status),
  });
  window.readWindow = () => attempt(() => storageOf(window.opened));
</script>`;

const LINKS = `<!doctype html><title>Links</title>
  <a href="statutes.zip">Statutes</a>
  <a target="_blank" rel="opener" href="javascript:void (document.title = 'read ' + localStorage.length)">Script</a>
  <a target="_blank" href="reader.html">Reader</a>
  <a target="_blank" href="/chat/">Chat</a>`;

/** The manual's example that contains `text`, with the domain and directory of this test. */
function example(text) {
  const block = MANUAL.match(/(^ {4}.*\n)+/gm).find((found) => found.includes(text));
  return block.replace(/^ {4}/gm, "").replaceAll("example.org", DOMAIN).replaceAll("/srv", srv);
}

function save(name, content) {
  mkdirSync(dirname(join(srv, name)), { recursive: true });
  writeFileSync(join(srv, name), content);
}

function followManual() {
  execFileSync("sh", ["-ec", example("npm pack")], { stdio: "pipe", env: { ...process.env, npm_config_prefer_offline: "true" } });
  save("converse/index.html", example("<!doctype html>"));
  save("www/.well-known/xmpp-provider-v2.json", example("busFactor"));
  appendFileSync(node.config, `\n${example('directory = "/srv/www"')}${example("scripts = true")}`);
  execFileSync(althing, ["reload", "--config", node.config], { stdio: "pipe" });
}

async function checkProviderFile(page) {
  const response = await page.goto(`${HOME}/.well-known/xmpp-provider-v2.json`);
  assert.equal((await response.json()).busFactor, 2);
}

async function checkToken(page) {
  for (const site of ["www", "converse"]) {
    save(`${site}/reader.html`, READER);
    save(`${site}/worker.js`, "");
  }
  await page.goto(`${HOME}/chat/`);
  await page.getByLabel("Stay logged in").check();
  await page.getByLabel("User name").fill(ann);
  await page.getByLabel("Password").fill(annsPassword);
  await page.keyboard.press("Enter");
  await page.getByRole("navigation").waitFor();
  const stored = await page.evaluate(() => Object.values(localStorage));
  assert.ok(stored.some((value) => /^\S+ \S{16,}$/.test(value)), "the chat has stored its device and token");

  // On the chat's host, the page runs no script, and its link still leads to the user's chat.
  await page.goto(`${HOME}/reader.html`);
  assert.equal(await page.title(), "no script");
  await page.getByRole("link").click();
  await page.getByRole("navigation").waitFor();

  // A document without a policy cannot register a file of the directory as a service worker either.
  await page.goto(`${HOME}/chat/settings.json`);
  const register = () => navigator.serviceWorker.register("/worker.js").then(() => "registered", String);
  assert.match(await page.evaluate(register), /403/);

  // On its own host, the script runs and finds nothing.
  await page.goto(`${CONVERSE}/reader.html`);
  assert.equal(await page.title(), "script");
  const found = { own: '{"cookie":""}', frame: "SecurityError", fileInFrame: "SecurityError", chatHere: "404" };
  assert.deepEqual(await page.evaluate("readAll()"), found);
  const [opened] = await Promise.all([page.context().waitForEvent("page"), page.evaluate(`void (window.opened = open("${HOME}/chat/"))`)]);
  await opened.getByRole("navigation").waitFor();
  assert.equal(await page.evaluate("readWindow()"), "SecurityError");
  await opened.close();
  assert.equal(await page.evaluate(register), "registered");
}

/** On the chat's host, downloads and new tabs work, and a new tab runs no script of the directory either. */
async function checkLinks(page) {
  save("www/links.html", LINKS);
  save("www/statutes.zip", "laws");
  await page.goto(`${HOME}/links.html`);
  const click = (name) => page.getByRole("link", { name }).click();
  const [download] = await Promise.all([page.waitForEvent("download"), click("Statutes")]);
  assert.equal(readFileSync(await download.path(), "utf8"), "laws");

  const context = page.context();
  async function openTab(name, path) {
    await click(name);
    const find = () => context.pages().find((tab) => tab.url() === `${HOME}${path}`);
    await until(`a tab with ${path}`, find);
    await find().waitForLoadState();
    return find();
  }
  await click("Script");
  assert.equal(await (await openTab("Reader", "/reader.html")).title(), "no script");
  await (await openTab("Chat", "/chat/")).getByRole("navigation").waitFor();
  for (const tab of context.pages()) {
    assert.doesNotMatch(await tab.title(), /^read /);
    if (tab !== page) await tab.close();
  }
}

/** The manual's redirect page leads to its target, although the host runs no scripts. */
async function checkRedirect(page) {
  save("www/help/index.html", /`(<meta http-equiv[^`]*)`/.exec(MANUAL)[1]);
  save("www/legal.html", "<h1>Legal notice</h1>");
  await page.goto(`${HOME}/help/`, { waitUntil: "commit" });
  await page.getByText("Legal notice").waitFor();
}

/** Profanity 0.13 adds itself to an existing device list, but gives up on the error `item-not-found`. */
function createDeviceList({ xml, xmpp }) {
  const field = (name, value) => xml("field", { var: name }, xml("value", {}, value));
  const fields = [field("FORM_TYPE", `${PUBSUB}#publish-options`), field("pubsub#access_model", "open")];
  const options = xml("publish-options", {}, xml("x", { xmlns: "jabber:x:data", type: "submit" }, fields));
  const publish = xml("publish", { node: `${OMEMO}.devicelist` }, xml("item", { id: "current" }, xml("list", OMEMO)));
  return xmpp.iqCaller.set(xml("pubsub", PUBSUB, publish, options));
}

async function checkOmemo(page, profanity) {
  const client = (user, password) => new XmppJs(`xmpp://${node.address}:${node.c2s}`, user, password, assert.ifError);
  const friend = client(ben, bensPassword);
  await friend.arrive();
  await befriend(client(ann, annsPassword), friend);
  await createDeviceList(friend);
  await friend.leave();

  await profanity.logIn(node, ben, bensPassword);
  await profanity.enter("/omemo trustmode blind", /ALL OMEMO fingerprints will be trusted/);
  await profanity.enter("/omemo gen", /OMEMO crytographic materials generated/);

  const frames = [];
  const hosts = new Set();
  page.on("request", (request) => request.resourceType() === "script" && hosts.add(new URL(request.url()).origin));
  page.on("websocket", (socket) => {
    for (const event of ["framesent", "framereceived"]) socket.on(event, ({ payload }) => frames.push(String(payload)));
  });
  await page.goto(CONVERSE);
  await page.fill("input[name=jid]", ann);
  await page.fill("input[name=password]", annsPassword);
  await page.click("input[type=submit], button[type=submit]");
  await until("Converse publishes its keys", () => frames.some((frame) => frame.includes("signedPreKeyPublic")));

  await page.locator(`li.current-xmpp-contact.online a[data-jid="${ben}@${DOMAIN}"]`).click();
  await page.locator(".toggle-omemo .fa-lock").waitFor();
  await page.locator("textarea.chat-textarea").fill("the thing meets at dawn");
  await page.keyboard.press("Enter");
  await profanity.untilShown(/chat message: .*\(win 2\)/);
  // Profanity marks a decrypted message with a tilde.
  await profanity.enter("/win 2", /~ .*the thing meets at dawn/);

  await profanity.enter("/omemo start", /\[OMEMO\]/);
  await profanity.enter("all will come", /~ .*all will come/);
  await page.locator('.chat-msg[data-encrypted="true"]', { hasText: "all will come" }).waitFor();
  assert.deepEqual(frames.filter((frame) => /meets at dawn|will come/.test(frame)), [], "the server has seen no text");
  assert.deepEqual([...hosts], [CONVERSE], "all code comes from the directory");

  const upload = page.waitForResponse((response) => response.request().method() === "PUT");
  await page.locator("input.fileupload").setInputFiles({ name: "agenda.txt", mimeType: "text/plain", buffer: Buffer.from("laws") });
  assert.equal((await upload).status(), 201);
  await profanity.untilShown(/aesgcm:/);
}

followManual();
const browser = await Browser.start({ ...node, rules: [`MAP converse.${DOMAIN} ${node.address}`] });
const profanity = new Profanity();
const page = await (await browser.newContext({ viewport: { width: 1200, height: 800 } })).newPage();
page.setDefaultTimeout(STEP_MS);
try {
  await checkProviderFile(page);
  await checkToken(page);
  await checkLinks(page);
  await checkRedirect(page);
  await checkOmemo(page, profanity);
  console.log("website: the token is out of reach, and Converse and Profanity exchange OMEMO messages");
} finally {
  profanity.end();
  await page.screenshot({ path: SCREENSHOT });
  await browser.end();
}
process.exit(0);
