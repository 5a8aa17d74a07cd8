// An invitation in Chromium, as a phone and as a desktop. zbarimg reads the QR codes of the terminal and of the page.
// Usage: node invitation.mjs ALTHING NODE USER PASSWORD   (NODE is JSON, see `describe` in `run`)
// SCREENSHOTS names a folder that keeps the pictures.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Browser } from "./browser.mjs";
import { DOMAIN, XmppJs } from "./person.mjs";

const [althing, described, user, password] = process.argv.slice(2);
const node = JSON.parse(described);
const temporary = mkdtempSync(join(tmpdir(), "althing-invitation-"));
const picture = (name) => join(process.env.SCREENSHOTS ?? temporary, `${name}.png`);
const run = (program, ...words) => execFileSync(program, words, { encoding: "utf8" });
// Only QR codes: the decoders of bar codes have weak checksums, and the picture is random.
const decode = (name) => run("zbarimg", "--quiet", "--raw", "--nodbus", "-Sdisable", "-Sqrcode.enable", picture(name)).trim();
const phone = (userAgent, width) => ({ userAgent, viewport: { width, height: 780 }, deviceScaleFactor: 2, isMobile: true });
const browser = await Browser.start(node);

function fail(error) {
  console.error(`invitation: ${error.stack ?? error}`);
  process.exit(1);
}

/** Opens `url` on a device and calls `visit`. The page must load nothing else, keep its CSP, and fit the screen. */
async function open(url, device, visit) {
  const page = await browser.newPage(device);
  try {
    const problems = [];
    // The form's result is at the same address, with a query.
    page.on("request", (request) => request.url().split("?result=")[0] === url || problems.push(request.url()));
    page.on("console", (message) => message.text().includes("Content Security") && problems.push(message.text()));
    await page.goto(url);
    await visit(page, async (name) => {
      await page.screenshot({ path: picture(name), fullPage: true });
      assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= page.viewportSize().width, name);
    });
    assert.deepEqual(problems, []);
  } finally {
    await page.close();
  }
}

try {
  const printed = run(althing, "invite", "--config", node.config, "--contact", `${user}@${DOMAIN}`);
  const [url] = printed.match(/https:\S+/);

  await open(url, {}, async (page, shoot) => {
    await shoot("desktop");
    assert.equal(decode("desktop"), url);
    await page.emulateMedia({ colorScheme: "dark" });
    await shoot("desktop-dark");
    assert.equal(decode("desktop-dark"), url);
    // A terminal with light text: each character is two squares.
    await page.goto("about:blank");
    await page.evaluate((text) => {
      const canvas = Object.assign(document.createElement("canvas"), { width: 800, height: 700 });
      const pen = document.body.appendChild(canvas).getContext("2d");
      pen.fillRect(0, 0, 800, 700);
      pen.fillStyle = "white";
      text.split("\n").forEach((line, y) =>
        [...line].forEach((character, x) => {
          if ("█▀".includes(character)) pen.fillRect(x * 8, y * 16, 8, 8);
          if ("█▄".includes(character)) pen.fillRect(x * 8, y * 16 + 8, 8, 8);
        }),
      );
    }, printed);
    await shoot("terminal");
    assert.equal(decode("terminal"), url);
  });

  await open(url, { ...phone("Mozilla/5.0 (iPhone)", 320), colorScheme: "dark" }, async (page, shoot) => {
    await shoot("iphone-dark");
    assert.ok(await page.getByRole("link", { name: "App Store" }).isVisible());
  });

  let chatUrl, storageState;
  await open(url, phone("Mozilla/5.0 (Linux; Android 15)", 390), async (page, shoot) => {
    await shoot("android");
    assert.ok(await page.getByRole("link", { name: "F-Droid" }).isVisible());
    const link = await page.getByRole("link", { name: "Open in the app" }).getAttribute("href");
    assert.equal(link, `xmpp:${DOMAIN}?register;preauth=${url.split("/").pop()}`);
    await page.getByText("Sign up here").click();
    await page.getByLabel("Your name").fill("Ida Berg");
    await shoot("form");
    for (const [name, title, shot] of [[user, "Please try again", "taken"], ["invitee", "Your account is ready", "ready"]]) {
      await page.getByLabel("User name").fill(name);
      await page.getByLabel("Password", { exact: true }).fill("a long password");
      await page.getByLabel("Repeat the password").fill("a long password");
      await page.getByRole("button", { name: "Create account" }).click();
      await page.getByRole("heading", { name: title }).waitFor();
      await shoot(shot);
    }
    chatUrl = await page.getByRole("link", { name: "Chat in your browser" }).evaluate(({ href }) => href);
    await page.goto(url);
    await page.getByRole("heading", { name: "already used" }).waitFor();
    await shoot("used");
    storageState = { cookies: await page.context().cookies(), origins: [] };
  });

  // Gajim and Dino cannot open an invitation, so the form must be in view.
  const [second] = run(althing, "invite", "--config", node.config).match(/https:\S+/);
  await open(second, { userAgent: "Mozilla/5.0 (Windows NT 10.0; Win64; x64)" }, async (page, shoot) => {
    const field = page.getByLabel("Password", { exact: true });
    await page.getByLabel("User name").fill("desk");
    await field.pressSequentially("1");
    assert.ok(await field.evaluate((input) => input.validity.tooShort));
    await field.fill("a long password");
    await page.getByLabel("Repeat the password").fill("a long password");
    await page.getByRole("button", { name: "Create account" }).click();
    await page.getByText(`desk@${DOMAIN}`).waitFor();
    await shoot("desktop-ready");
    assert.ok(await page.getByText("Gajim").first().isVisible());
  });

  const service = `xmpp://${node.address}:${node.c2s}`;
  const inviter = new XmppJs(service, user, password, fail);
  const invitee = new XmppJs(service, "invitee", "a long password", fail);
  await inviter.arrive();
  await invitee.arrive();
  await inviter.presence(invitee.jid, undefined);
  await invitee.leave();

  // The next person at the same browser has the cookie, but not the link.
  for (const fragment of ["", `#user=${invitee.bare}`]) {
    const visitor = await browser.newPage({ storageState });
    await visitor.goto(chatUrl.split("#")[0] + fragment);
    await visitor.getByLabel("Password").waitFor();
    assert.equal(await visitor.evaluate(() => localStorage.length + sessionStorage.length), 0);
    await visitor.close();
  }

  const chat = await browser.newPage({ ...phone("Mozilla/5.0 (Linux; Android 15)", 390), hasTouch: true, storageState });
  // The first start fails twice: while loading, and while logging in.
  await chat.route("**/settings.json", (route) => route.fulfill({ status: 502 }), { times: 1 });
  let isDown = true;
  await chat.routeWebSocket(/xmpp-websocket/, (socket) => (isDown ? socket.close() : socket.connectToServer()));
  await chat.goto(chatUrl, { waitUntil: "commit" });
  await chat.getByText("Retrying…").waitFor();
  isDown = false;
  await chat.getByTitle("Your profile").getByText("Ida Berg").waitFor();
  assert.deepEqual(await chat.context().cookies(), []);
  const saved = await chat.evaluate((key) => localStorage.getItem(key), `althing:${invitee.bare}`);
  const first = new URLSearchParams(storageState.cookies[0].value).get("token");
  assert.ok(saved && !saved.includes(first), "a phone stays logged in, with a rotated token");
  await chat.getByTitle(inviter.bare).tap();
  await chat.getByRole("textbox", { name: "Message" }).fill("Thanks for inviting me");
  await chat.getByRole("button", { name: "Send" }).tap();
  assert.equal((await inviter.message()).body, "Thanks for inviting me");
  await browser.end();
  await inviter.leave();
  rmSync(temporary, { recursive: true });
  console.log("invitation: the QR codes, the page, its form and the link to the web chat are fine");
  process.exit(0);
} catch (error) {
  fail(error);
}
