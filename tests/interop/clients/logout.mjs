// Logging out on a shared computer, in Chromium: from the web chat and from the account page, with and without a network.
// A revocation erases a login too.
// Usage: node logout.mjs ALTHING NODE_AS_JSON

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { until } from "./person.mjs";
import { PASSWORD, Team, button, input, inspect, message, open, say } from "./webchat.mjs";

const [althing, json] = process.argv.slice(2);
const node = JSON.parse(json);
const team = await Team.start(althing, node);
const ACCOUNT_URL = new URL("/account", team.url).href;
const BEN = await team.addUser(1, "Ben");
let users = 1;

/** A browser profile, and a user who has a chat with Ben. */
async function arrive() {
  const user = await team.addUser((users += 1), "Ann");
  await team.send(BEN, user, "a private word");
  return { user, device: await team.newDevice() };
}

async function openChat({ user, device }, isRemembered = false) {
  const page = await device.newPage();
  await page.goto(team.url);
  await page.getByLabel("Stay logged in").setChecked(isRemembered);
  return team.logIn(page, user);
}

async function openAccount({ user, device }) {
  const page = await device.newPage();
  await page.goto(`${ACCOUNT_URL}?user=${user}`);
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Log in").click();
  await button(page, "Download my data").waitFor();
  return page;
}

/** As "Duplicate tab" does, this copies the tab's storage. */
async function duplicate(page) {
  const [copy] = await Promise.all([page.context().waitForEvent("page"), page.evaluate(() => void open(location.href))]);
  await copy.getByRole("navigation").waitFor();
  return copy;
}

/** Sends a message that never leaves the tab. */
async function sayInVain(page, text) {
  await open(page, "Ben");
  await page.evaluate(() => {
    const { send } = WebSocket.prototype;
    WebSocket.prototype.send = function (data) {
      if (!data.includes("<body>")) send.call(this, data);
    };
  });
  await say(page, text);
  await until("the other tabs can know", () => page.evaluate(async () =>
    (await navigator.locks.query()).held.some(({ name }) => name === "althing-chat-unsent")));
}

const storedKeys = (page) => page.evaluate(() => [...new Set([localStorage, sessionStorage].flatMap(Object.keys))]);

async function expectLoggedOut(...pages) {
  for (const page of pages) {
    await button(page, "Log in").waitFor();
    assert.equal(await page.getByLabel("User name").inputValue(), "");
    await until("an empty storage", async () => (await storedKeys(page)).join() === "althing-chat-logout");
  }
}

function countTokens(user) {
  const listed = execFileSync(althing, ["user", "devices", user, "--json", "--config", node.config], { encoding: "utf8" });
  return listed.match(/"expires":\s*"/g)?.length ?? 0;
}

const expectRevoked = ({ user }) => until("the tokens are revoked", () => countTokens(user) === 0);

async function fromTheChat() {
  const visit = await arrive();
  const first = await openChat(visit);
  const copy = await duplicate(first);
  const remembered = await openChat(visit, true);
  const account = await openAccount(visit);
  assert.equal(countTokens(visit.user), 2);
  await open(copy, "Ben");
  await input(copy).fill("a draft");

  await button(first, "Log out").click();
  await expectLoggedOut(first, copy, remembered, account);
  await expectRevoked(visit);
  await until("no cookie is left", async () => (await visit.device.cookies()).length === 0);

  // The next login lasts.
  await team.logIn(copy, BEN);
  await copy.reload();
  await copy.getByRole("navigation").waitFor();
  await visit.device.close();
}

/** A tab that was discarded, or that shows another page, misses the logout. */
async function absentTab() {
  const visit = await arrive();
  const absent = await openChat(visit);
  await absent.goto(`${team.url}settings.json`);
  const page = await openChat(visit);
  await button(page, "Log out").click();
  await team.logIn(page, BEN);

  await absent.goBack();
  await expectLoggedOut(absent);
  await expectRevoked(visit);
  await page.reload();
  await page.getByRole("navigation").waitFor();
  await visit.device.close();
}

async function unsentInAnotherTab() {
  const visit = await arrive();
  const writer = await openChat(visit);
  const page = await openChat(visit);
  await sayInVain(writer, "stuck");

  await button(page, "Log out").click();
  await page.getByRole("dialog", { name: "Unsent messages" }).waitFor();
  await inspect(page, "logout-unsent");
  await button(page, "Cancel").click();
  await message(writer, "stuck").waitFor();

  await button(page, "Log out").click();
  await button(page, "Log out anyway").click();
  await expectLoggedOut(page, writer);
  await visit.device.close();
}

async function fromTheAccountPage() {
  const visit = await arrive();
  const writer = await openChat(visit);
  await (await openChat(visit, true)).close();
  const account = await openAccount(visit);
  await sayInVain(writer, "stuck");
  // No push service is in reach, so the chat's worker gets a stand-in for its subscription.
  await writer.evaluate(() => navigator.serviceWorker.register("page/worker.js", { scope: "./" }).then(() => {}));
  await account.evaluate(() => {
    PushManager.prototype.getSubscription = async () => ({ unsubscribe: () => (window.name = "unsubscribed") });
  });

  await button(account, "Log out").click();
  await account.getByRole("dialog", { name: "Unsent messages" }).waitFor();
  await inspect(account, "logout-account");
  await button(account, "Cancel").click();
  assert.equal(countTokens(visit.user), 2);

  await button(account, "Log out").click();
  await button(account, "Log out anyway").click();
  await expectLoggedOut(account, writer);
  assert.equal(await account.evaluate(() => window.name), "unsubscribed");
  await expectRevoked(visit);
  await visit.device.close();
}

/** The user closes the tab before the network returns. */
async function withoutNetwork() {
  for (const where of ["chat", "account"]) {
    const visit = await arrive();
    const pages = { chat: await openChat(visit, true), account: await openAccount(visit) };
    await pages[where === "chat" ? "account" : "chat"].close();
    await visit.device.setOffline(true);
    await button(pages[where], "Log out").click();
    await button(pages[where], "Log out").waitFor({ state: "detached" });
    await pages[where].close();

    await visit.device.setOffline(false);
    const next = await visit.device.newPage();
    for (const url of [ACCOUNT_URL, team.url]) {
      await next.goto(url);
      await expectLoggedOut(next);
    }
    await visit.device.close();
  }
}

async function beforeTheChatConnects() {
  const visit = await arrive();
  await (await openChat(visit, true)).close();
  const page = await visit.device.newPage();
  let isDown = true;
  await page.routeWebSocket(/xmpp-websocket/, (socket) => (isDown ? socket.close() : socket.connectToServer()));
  await page.goto(team.url);
  await page.getByText("Retrying…").waitFor();
  await inspect(page, "logout-retrying");

  await button(page, "Log out").click();
  await expectLoggedOut(page);
  assert.equal(countTokens(visit.user), 1);
  isDown = false;
  await expectRevoked(visit);
  await expectLoggedOut(page);
}

const runUserCommand = (...words) => execFileSync(althing, ["user", ...words, "--config", node.config]);
const hasDraft = (page) => page.evaluate(() => JSON.stringify(localStorage).includes("a draft"));

async function openWithDraft(visit) {
  const page = await openChat(visit, true);
  await open(page, "Ben");
  await input(page).fill("a draft");
  assert.ok(await hasDraft(page));
  return page;
}

async function afterARevocation() {
  const visit = await arrive();
  const page = await openWithDraft(visit);
  runUserCommand("revoke", visit.user, "--all");

  await page.getByText("Your session has ended").waitFor();
  assert.equal(await page.getByLabel("User name").inputValue(), "");
  await until("an empty storage", async () => (await storedKeys(page)).length === 0);
  await visit.device.close();
}

async function notWhileDisabled() {
  const visit = await arrive();
  const page = await openWithDraft(visit);
  runUserCommand("disable", visit.user);
  await page.getByText("Your session has ended").waitFor();

  runUserCommand("enable", visit.user);
  await page.getByLabel("Stay logged in").check();
  await team.logIn(page, visit.user);
  assert.ok(await hasDraft(page));
  await visit.device.close();
}

/** The change revokes the token that both tabs share. */
async function notAfterAPasswordChangeInAnotherTab() {
  const visit = await arrive();
  const other = await openWithDraft(visit);
  const page = await visit.device.newPage();
  await page.goto(team.url);
  await page.getByTitle("Your profile").click();
  await button(page, "Change password").click();
  await page.getByLabel("Current password").fill(PASSWORD);
  for (const label of ["New password", "Repeat the password"]) await page.getByLabel(label).fill("a newer password");
  await page.getByLabel("Repeat the password").press("Enter");
  await page.getByText("Your password has been changed").waitFor();

  await other.reload();
  await other.getByRole("navigation").waitFor();
  assert.ok(await hasDraft(other));
  await visit.device.close();
}

await team.run("logout", [
  fromTheChat, absentTab, unsentInAnotherTab, fromTheAccountPage, withoutNetwork, beforeTheChatConnects,
  afterARevocation, notWhileDisabled, notAfterAPasswordChangeInAnotherTab,
]);
