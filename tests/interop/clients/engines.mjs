// A short tour of the invitation page, the web chat and the console in one browser engine, wide and at a phone's width.
// Usage: node engines.mjs chromium|firefox|webkit ALTHING NODE USER PASSWORD   (the user is in xmpp.admins)
// SCREENSHOTS names a folder that keeps the pictures.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Key } from "selenium-webdriver";
import { DOMAIN, XmppJs } from "./person.mjs";
import { Engine } from "./webdriver.mjs";

const [name, althing, described, admin, adminPassword] = process.argv.slice(2);
const node = JSON.parse(described);
const ORIGIN = `https://${node.address}:${node.webTls}`;
const API_PORT = 5285;
const PASSWORD = "a long password";
const PICTURE = join(import.meta.dirname, "../../../docs/images/console.png");
const WIDTHS = { wide: 1200, phone: 360 };

const problems = [];
const fail = (error) => problems.push(String(error.stack ?? error));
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

/** The page must have its styles, fit both widths, and have recorded no problem. */
async function inspect(page) {
  for (const [size, width] of Object.entries(WIDTHS)) {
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

async function acceptInvitation() {
  const printed = execFileSync(althing, ["invite", "--config", node.config, "--contact", friend.bare], { encoding: "utf8" });
  await browser.driver.get(ORIGIN + new URL(printed.match(/https:\S+/)[0]).pathname);
  await inspect("invitation");
  await browser.type("#username", name);
  await browser.type("#password", PASSWORD);
  await browser.type("#repeated", PASSWORD);
  await browser.click("button", "Create account");
  await browser.find("h1", "Your account is ready");
  await browser.click("a", "Chat in your browser");
}

/** Returns the full JID of the page's session. */
async function chat() {
  await browser.type(".login [type=password]", PASSWORD);
  await watch();
  await inspect("login");
  await browser.click("button", "Log in");
  await browser.click(`.row[title="${friend.bare}"]`);
  await browser.type("textarea", `Hello from ${name}`, Key.ENTER);
  const { from, body } = await friend.message();
  assert.equal(body, `Hello from ${name}`);
  for (const text of ["👍🏽", "*Welcome*, see https://example.org/\n```\nmake run\n```"]) {
    await friend.send("message", { to: from, type: "chat", id: crypto.randomUUID() }, { body: text });
  }
  await browser.find(".text.large", "👍🏽");
  await browser.click(".text strong", "Welcome");
  await browser.click(".actions button", "React");
  await browser.click("dialog button", "🎉");
  await browser.find(".reactions button", "🎉 1");
  await browser.type(".composer [type=file]", PICTURE);
  await seePicture(".picture img");
  await inspect("chat");
  return from;
}

/** The browser scales the picture down on a canvas. */
async function changePicture() {
  await browser.click("button", "Back to chats");
  await browser.click("[title='Your profile']");
  await browser.type("dialog [type=file]", PICTURE);
  await seePicture("dialog .avatar img");
  await inspect("profile");
  const { height } = await (await browser.find("dialog")).getRect();
  assert.ok(height < 500, `the dialog is stretched to ${height} px`);
}

/** The login survives a reload, but the previous session must not look online. */
async function reloadAndLogOut(session) {
  await browser.driver.navigate().refresh();
  await friend.presence(session, "unavailable");
  await browser.find(".row", "Picture");
  await watch();
  await inspect("list");
  // Users' uploads have the page's origin.
  const url = `${ORIGIN}/upload/code.js`;
  await evaluate((src) => void document.head.append(Object.assign(document.createElement("script"), { src })), url);
  await browser.until("a script outside /chat/ is blocked", () => evaluate((src) => window.problems.includes(`blocked: ${src}`), url));
  await browser.click("button", "Log out");
  await browser.find("button", "Log in");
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
  await browser.find("td", `${name}@${DOMAIN}`);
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
  await browser.start(name);
  await friend.arrive();
  await acceptInvitation();
  const session = await chat();
  await changePicture();
  await reloadAndLogOut(session);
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
