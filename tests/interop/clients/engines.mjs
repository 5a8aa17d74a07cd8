// A newcomer's first ten minutes at a phone's width, and then a short tour of the console, in one browser engine.
// Usage: node engines.mjs chromium|firefox|webkit ALTHING NODE USER PASSWORD   (the user is in xmpp.admins)
// SCREENSHOTS names a folder that keeps the pictures. BROWSER_LOCALE replaces de-DE.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import axe from "axe-core";
import { Key } from "selenium-webdriver";
import { DOMAIN, XmppJs } from "./person.mjs";
import { API_PORT, MARKUP, PASSWORD, Site } from "./site.mjs";
import { Engine } from "./webdriver.mjs";

const [name, althing, described, admin, adminPassword] = process.argv.slice(2);
const node = JSON.parse(described);
const ORIGIN = `https://${node.address}:${node.webTls}`;
const PICTURE = join(import.meta.dirname, "../../../docs/images/console.png");
const WIDTHS = { wide: 1200, phone: 360 };
const LOCALE = process.env.BROWSER_LOCALE ?? "de-DE";
const LANGUAGE = new Intl.Locale(LOCALE).language;
const CATALOGUE = join(import.meta.dirname, `../../../server/web/page/languages/${LANGUAGE}.json`);
const ISOLATED = "isolated.test";
const NEWCOMER = `${name}@${DOMAIN}`;
const ROOM = `lunch@conference.${DOMAIN}`;
/** Breaks out of an attribute, a replacement pattern or a placeholder, unless it stays text. */
const HOSTILE = `">${MARKUP} $& {name}`;

const texts = LANGUAGE === "en" ? null : JSON.parse(readFileSync(CATALOGUE, "utf8"));
const t = (text) => (texts ? (texts[text] ?? assert.fail(`no translation of "${text}"`)) : text);

const problems = [];
const fail = (error) => problems.push(String(error.stack ?? error));
const site = new Site(althing, node);
const browser = new Engine();
const friend = new XmppJs(`xmpp://${node.address}:${node.c2s}`, admin, adminPassword, fail);
const evaluate = (script, ...values) => browser.driver.executeScript(script, ...values);
const screenshot = async (path) => writeFileSync(path, await browser.driver.takeScreenshot(), "base64");
const seePicture = (selector) => browser.find(selector, "", (image) => evaluate(({ naturalWidth }) => naturalWidth > 0, image));

/** Records the page's exceptions and policy violations from now on. WebDriver cannot do that while the page loads. */
const watch = () => evaluate(() => {
  window.problems = [];
  addEventListener("error", ({ message }) => message.includes("ResizeObserver") || window.problems.push(message));
  addEventListener("unhandledrejection", ({ reason }) => window.problems.push(String(reason)));
  addEventListener("securitypolicyviolation", ({ blockedURI }) => window.problems.push(`blocked: ${blockedURI}`));
});

/** The page must have its styles, fit these widths, and have recorded no problem. */
async function inspect(page, sizes = ["wide", "phone"]) {
  for (const size of sizes) {
    const width = WIDTHS[size];
    await browser.resize(width);
    await browser.until(`${page} fits ${width} px`, () => evaluate(() => {
      const parts = document.querySelector("althing-chat")?.shadowRoot.querySelectorAll(".panes, .messages, .chats, dialog") ?? [];
      return [document.documentElement, ...parts].every((box) => box.scrollWidth <= box.clientWidth);
    }));
    if (process.env.SCREENSHOTS) await screenshot(join(process.env.SCREENSHOTS, `${name}-${page}-${size}.png`));
  }
  const backgrounds = await evaluate(() => [document.documentElement, document.body].map((box) => getComputedStyle(box).backgroundColor));
  assert.ok(backgrounds.some((colour) => colour.startsWith("rgb(")), `${page} has no styles`);
  assert.deepEqual(await evaluate(() => window.problems?.splice(0) ?? []), [], page);
}

/** A newcomer's page must also be in their language, be accessible, and show nothing that it should not. */
async function audit(page, sizes = ["phone"]) {
  await inspect(page, sizes);
  const { language, hasMarkup, html, hasAxe } = await evaluate(() => {
    const root = document.querySelector("althing-chat")?.shadowRoot ?? document.body;
    const hasMarkup = root.querySelector(".markup") !== null;
    return { language: document.documentElement.lang, hasMarkup, html: root.innerHTML, hasAxe: "axe" in window };
  });
  assert.equal(language, LANGUAGE, page);
  assert.ok(!hasMarkup, `${page} has the markup of a user`);
  assert.ok(!html.includes(ISOLATED), `${page} shows the isolated domain`);
  if (!hasAxe) await evaluate(axe.source);
  const violations = await evaluate(async () => {
    const results = await window.axe.run({ resultTypes: ["violations"], preload: false });
    const serious = results.violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
    return serious.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
  });
  for (const violation of violations) fail(`${page}: ${violation}`);
}

/** Both domains get people and a room that match the same searches. Returns the address of Ann Berg. */
async function populate() {
  await site.api("PUT", `users/${friend.bare}/profile`, { full_name: `Rita ${HOSTILE}`, nickname: `Rita ${HOSTILE}` });
  await site.api("PUT", `domains/${ISOLATED}`, { isolated: true });
  const ann = await site.addUser(1, "Ann Berg");
  const anna = await site.addUser(2, `Anna ${HOSTILE}`);
  const outsider = await site.addUser(3, `Ann ${ISOLATED}`, ISOLATED);
  const addRoom = (room, title, ...users) => site.api("PUT", `rooms/${room}`, {
    members: users.map((user) => ({ user, affiliation: "owner" })),
    options: { name: title, description: title, public: true, members_only: false },
  });
  await addRoom(ROOM, `Lunch ${HOSTILE}`, ann, anna);
  await addRoom(`lunch@conference.${ISOLATED}`, `Lunch ${ISOLATED}`, outsider);
  await site.send(ann, ROOM, "The café in Köln opens at noon");
  await site.send(anna, ROOM, "See you there!\nנתראה שם!");
  return ann;
}

/** Returns the link. The newcomer never types the password after this form. */
async function acceptInvitation() {
  const words = ["invite", "--config", node.config, "--contact", friend.bare];
  const link = ORIGIN + new URL(execFileSync(althing, words, { encoding: "utf8" }).match(/https:\S+/)[0]).pathname;
  await browser.driver.get(link);
  await audit("invitation", ["wide", "phone"]);
  await browser.type("#name", `Jörg ${HOSTILE}`);
  await browser.type("#username", name);
  await browser.type("#password", PASSWORD);
  await browser.type("#repeated", PASSWORD);
  await browser.click("[name=remember]");
  await browser.click("button", t("Create account"));
  await browser.find("h1", t("Your account is ready"));
  await inspect("ready", ["phone"]);
  await browser.click("a", t("Chat in your browser"));
  await browser.find(".account", `Jörg ${HOSTILE}`);
  await browser.find("nav .row", "Rita");
  await watch();
  await audit("welcome");
  return link;
}

/** Returns the full JID of the page's session. */
async function talkToInviter() {
  await browser.click("nav .row", `Rita ${HOSTILE}`);
  await browser.type("textarea", `Hello from ${name}`, Key.ENTER);
  const { from, body } = await friend.message();
  assert.equal(body, `Hello from ${name}`);
  for (const text of ["👍🏽", "*Welcome*, see https://example.org/\n```\nmake run\n```"]) {
    await friend.send("message", { to: from, type: "chat", id: crypto.randomUUID() }, { body: text });
  }
  await browser.find(".text.large", "👍🏽");
  await browser.click(".text strong", "Welcome");
  await browser.click(".actions button", t("React"));
  await browser.click("dialog button", "🎉");
  await browser.find(".reactions button", "🎉 1");
  await browser.type(".composer [type=file]", PICTURE);
  await seePicture(".picture img");
  await audit("chat", ["wide", "phone"]);
  await browser.click("button", t("Back to chats"));
  return from;
}

async function findColleague(ann) {
  await browser.click("button", t("New chat"));
  await browser.type("dialog input:not([type=checkbox])", "ann");
  await browser.find("dialog .row", `Anna ${HOSTILE}`);
  await audit("people");
  await browser.click("dialog .row", "Ann Berg");
  await browser.type("textarea", "I am new in Köln", Key.ENTER);
  await browser.until("Ann has the message", async () =>
    JSON.stringify(await site.api("GET", `users/${ann}/conversations`)).includes("I am new in Köln"));
  await browser.click("button", t("Back to chats"));
}

async function joinRoomAndMention(ann) {
  await browser.click("button", t("New chat"));
  await browser.find("dialog .row", `Lunch ${HOSTILE}`);
  await audit("rooms");
  await browser.click("dialog .row", "Lunch");
  await browser.find(".author", "Ann Berg");
  await browser.type("textarea", "@Ann");
  await browser.find("[role=option]", `Anna ${HOSTILE}`);
  await audit("mention");
  await browser.click("[role=option][aria-selected=true]", "Ann Berg");
  await browser.type("textarea", "may I join?", Key.ENTER);
  await browser.find(".own .mention", "@Ann Berg");
  await site.send(ann, ROOM, "Of course");
  await browser.click("button", t("Back to chats"));
  await browser.find("nav .preview", "Ann Berg");
}

/** An app's user writes privately through the room, and calls. */
async function hearFromApp(session) {
  const { xml } = friend;
  const occupant = `${ROOM}/Rita`;
  await friend.xmpp.send(xml("presence", { to: occupant }, xml("x", "http://jabber.org/protocol/muc")));
  const { from } = await friend.next("the newcomer in the room", (it) => it.name === "presence" && it.from.startsWith(`${ROOM}/J`));
  await friend.send("message", { to: from, type: "chat", id: "aside" }, { body: "Only for you: www.example.org/menu" });
  await browser.click("nav .row", "Only for you");
  await browser.find("a[href='https://www.example.org/menu']");
  await browser.type("textarea", "  one", Key.chord(Key.SHIFT, Key.ENTER));
  await browser.type("textarea", "  two", Key.ENTER);
  const reply = await friend.next("the private reply", (it) => it.type === "chat" && it.from === from && it.body);
  assert.equal(reply.body, "  one\n  two");
  await audit("private");
  await browser.click("button", t("Back to chats"));

  for (const step of ["propose", "retract"]) {
    await friend.xmpp.send(xml("message", { to: NEWCOMER, type: "chat" }, xml(step, { xmlns: "urn:xmpp:jingle-message:0", id: "call" })));
  }
  await browser.click("nav .row", t("Missed call"));
  await browser.find(".messages li", t("Missed call"));
  await inspect("call", ["phone"]);

  // Ten minutes pass without input.
  await browser.until("the call is read", async () => (await unreadFrom(friend.bare)) === 0);
  await evaluate(() => {
    const { now } = Date;
    Date.now = () => now() + 600_000;
  });
  await friend.send("message", { to: session, type: "chat", id: "unseen" }, { body: "Are you there?" });
  await browser.find(".messages li", "Are you there?");
  await browser.until("the count in the title", async () => (await browser.driver.getTitle()).startsWith("(1)"));
  assert.equal(await unreadFrom(friend.bare), 1);
  await browser.click("textarea");
  await browser.until("input marks it as read", async () => (await unreadFrom(friend.bare)) === 0);
  await browser.click("button", t("Back to chats"));
}

async function unreadFrom(peer) {
  const { items } = await site.api("GET", `users/${NEWCOMER}/conversations`);
  return items.find((row) => row.with === peer).unread;
}

async function followQuotationAndName() {
  await browser.type("nav [type=search]", Key.BACK_SPACE.repeat("köln".length));
  await browser.click("nav .row", "Of course");
  await browser.click(".text", "The café in Köln");
  await browser.click(".actions button", t("Reply"));
  await browser.type("textarea", "Which one?", Key.ENTER);
  await browser.find(".own [role=img]", t("sent"));
  await browser.click(".bubble > blockquote button", "The café in Köln");
  await browser.find(".sought:not(.own)", "The café in Köln");
  await audit("quotation");
  await browser.click("button.author", "Ann Berg");
  await browser.find(".thread h2", "Ann Berg");
  await browser.click("button", t("Back to chats"));
}

/** One search covers the chats and the room, including the time before the newcomer joined. */
async function search() {
  await browser.type("nav [type=search]", "köln", Key.ENTER);
  await browser.find(".hit", "I am new in Köln");
  await browser.find(".hit", "The café in Köln");
  await audit("search");
  await browser.click(".hit", "The café in Köln");
  await browser.find(".sought", "The café in Köln");
  await browser.find(".messages li", "See you there!");
  await inspect("result", ["phone"]);
  await browser.click("button", t("Back to chats"));
}

/** The browser scales the picture down on a canvas. */
async function changePicture() {
  await browser.click(".account button.title");
  await browser.type("dialog [type=file]", PICTURE);
  await seePicture("dialog .avatar img");
  await inspect("profile", ["phone"]);
  const { height } = await (await browser.find("dialog")).getRect();
  assert.ok(height < 500, `the dialog is stretched to ${height} px`);
}

const storedText = () => evaluate(() => JSON.stringify([localStorage, sessionStorage]));

/** The page's messages and uploads get no further than the browser, as in a tunnel. An upload stops halfway. */
const loseOutput = () => evaluate(() => {
  const { send } = WebSocket.prototype;
  WebSocket.prototype.send = function (frame) {
    if (!frame.includes("<body>")) send.call(this, frame);
  };
  XMLHttpRequest.prototype.send = function ({ size }) {
    this.upload.dispatchEvent(new ProgressEvent("progress", { loaded: size / 2, total: size }));
  };
});

/** Nothing that the newcomer has written vanishes with the page, and the input warns in an encrypted chat. */
async function useOutbox(session) {
  await browser.click("dialog button", t("Close"));
  await browser.type("nav [type=search]", Key.chord(Key.CONTROL, "a"), Key.BACK_SPACE);
  await browser.click("nav .row", "Lunch");
  await browser.type("textarea", "half a thought");
  await browser.click("button", t("Back to chats"));
  await browser.click("nav .row", "Rita");
  const { xml } = friend;
  const encryption = xml("encryption", { xmlns: "urn:xmpp:eme:0", namespace: "urn:xmpp:omemo:2" });
  await friend.xmpp.send(xml("message", { to: session, type: "chat" }, xml("body", {}, "?"), encryption));
  await browser.find(".composer .warning", t("This conversation is encrypted in other apps. Anything you send here is not end-to-end encrypted."));
  await loseOutput();
  await browser.type(".composer [type=file]", PICTURE);
  await browser.find(".upload canvas");
  await browser.find(".upload progress[value='0.5']");
  await browser.type("textarea", "stuck in a tunnel", Key.ENTER);
  await browser.find(".own [role=img]", t("sending"));
  await audit("uploading");
  await browser.driver.navigate().refresh();
  const { from } = await friend.next("the stored message", ({ body }) => body === "stuck in a tunnel");
  await browser.find(".upload .failure", t("The upload was interrupted."));
  await watch();
  await browser.until("the sent message has left the outbox", async () => !(await storedText()).includes("tunnel"));
  await audit("not-sent", ["wide", "phone"]);
  await browser.click("button", t("Back to chats"));
  await browser.find("nav .preview", `${t("Not sent")} console.png`);
  await browser.find("nav .preview", `${t("Draft")} half a thought`);
  await audit("marks");
  await browser.click("nav .row", "Rita");
  await browser.click(".upload button", t("Discard"));
  await browser.type(".composer [type=file]", PICTURE);
  await friend.next("the picture", ({ body }) => body?.endsWith("console.png"));
  await browser.click("button", t("Back to chats"));
  return from;
}

/** Both addresses that the newcomer knows lead to the chat. The previous session must not look online. */
async function comeBack(session, invitation) {
  // As after closing the tab.
  await evaluate(() => sessionStorage.clear());
  await browser.driver.get(ORIGIN);
  await friend.presence(session, "unavailable");
  await browser.find("nav .row", "Are you there?");
  await browser.driver.get(invitation);
  await inspect("used", ["phone"]);
  await browser.click("a", t("Chat in your browser"));
  await browser.find("nav .row", "Lunch");
  await watch();
  await inspect("list", ["phone"]);
}

async function checkPolicy() {
  // Users' uploads have the page's origin.
  const url = `${ORIGIN}/upload/code.js`;
  await evaluate((src) => void document.head.append(Object.assign(document.createElement("script"), { src })), url);
  await browser.until("a script outside /chat/ is blocked", () => evaluate((src) => window.problems.includes(`blocked: ${src}`), url));
}

async function logOutAndIn() {
  await browser.click("button", t("Log out"));
  await browser.type(".login [type=password]", PASSWORD);
  assert.doesNotMatch(await storedText(), /half a thought/);
  await browser.find(".login [autocomplete=username]", "", (input) => input.clear().then(() => true));
  await watch();
  await inspect("login", ["phone"]);
  await browser.type(".login [autocomplete=username]", name, Key.ENTER);
  await browser.find(".account", "Jörg");
}

async function administer() {
  await browser.driver.get(`http://${node.address}:${API_PORT}/console`);
  await browser.type("[name=user]", friend.bare);
  await browser.type("[name=password]", adminPassword, Key.ENTER);
  await browser.find(".chart canvas");
  await watch();
  await inspect("console");
  await browser.click("button.menu");
  const background = () => evaluate(() => getComputedStyle(document.querySelector(".card")).backgroundColor);
  const before = await background();
  await browser.click("button.theme");
  await browser.until("the other theme", async () => (await background()) !== before);
  await browser.click("nav a", "Users");
  await browser.find("td", NEWCOMER);
  await browser.type("[name=name]", "colleague");
  await browser.type("[name=password]", PASSWORD);
  await browser.click("button", "Create user");
  await browser.find("main", "The user has never logged in.");
  await watch();
  await inspect("console-user");
  await browser.click("[aria-haspopup=dialog]", "Disable");
  await inspect("console-dialog");
  await browser.click("dialog[open] button", "Disable");
  await browser.find("button", "Enable");
}

try {
  const ann = await populate();
  await browser.start(name, LOCALE);
  await friend.arrive();
  const invitation = await acceptInvitation();
  const session = await talkToInviter();
  await findColleague(ann);
  await joinRoomAndMention(ann);
  await hearFromApp(session);
  await search();
  await followQuotationAndName();
  await changePicture();
  await comeBack(await useOutbox(session), invitation);
  await checkPolicy();
  await logOutAndIn();
  await administer();
  await friend.leave();
} catch (error) {
  fail(error);
  const path = join(import.meta.dirname, `${name}.png`);
  if (browser.driver) await screenshot(path).then(() => fail(`the screen is in ${path}`), fail);
}
await browser.end().catch(fail);
console.log(problems.join("\n") || `${name}: the invitation page, the web chat and the console are fine`);
process.exit(problems.length > 0 ? 1 : 0);
