// Single sign-on in Chromium with a real provider: the web chat, the account page and the console. It then prints a device
// password, and waits for a line that says that the person's access has ended. test_sso.py runs it.
// Usage: node sso.mjs ALTHING SETUP_AS_JSON

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { until } from "./person.mjs";
import { Team, button, message, open, say } from "./webchat.mjs";

/** The login form of each provider, and the button that follows it. Canaille asks for consent at most once. */
const FORMS = {
  OidcProvider: { user: "[name=login]", consent: "Continue" },
  Canaille: { user: "[name=login]", hasTwoPages: true, consent: "Accept" },
  Glewlwyd: { user: "#username", consent: "Continue" },
};
const [althing, json] = process.argv.slice(2);
const { node, site, origins, backends } = JSON.parse(json);
const form = FORMS[site.kind];

// A TCP load balancer, which sends all connections to the first backend.
const connections = [];
const rules = [`EXCLUDE ${new URL(site.issuer).hostname}`];
for (const [name, origin] of Object.entries(origins)) {
  const listener = net.createServer((client) => {
    const server = net.connect(backends[0][name], backends[0].address);
    client.on("error", () => server.destroy()).pipe(server).on("error", () => client.destroy()).pipe(client);
    connections.push(client, server);
  });
  await once(listener.listen(0, node.address), "listening");
  const { hostname, port } = new URL(origin);
  rules.push(`MAP ${hostname}:${port || 443} ${node.address}:${listener.address().port}`);
}

function switchBackend() {
  backends.push(backends.shift());
  for (const connection of connections.splice(0)) connection.destroy();
}

const team = await Team.start(althing, { ...node, rules });
const loginLink = (page) => page.getByRole("link", { name: "Log in with single sign-on" });

/** Logs in with a new browser profile, until `landmark` appears. The callback arrives at another node. */
async function logIn(url, landmark) {
  const page = await (await team.newDevice()).newPage();
  await page.goto(url);
  await loginLink(page).click();
  await page.waitForURL(({ origin }) => site.issuer.startsWith(origin));
  await page.fill(form.user, site.user);
  switchBackend();
  if (form.hasTwoPages) await page.press(form.user, "Enter");
  const password = page.locator("[type=password]:visible");
  await password.fill(site.password);
  await password.press("Enter");
  const consent = page.getByRole("button", { name: form.consent });
  await consent.or(landmark(page)).waitFor();
  if (await consent.isVisible()) await consent.click();
  await landmark(page).waitFor();
  return page;
}

const pages = {};
const BEN = await team.addUser(1, "Ben");
let password;

async function useConsole() {
  const link = (page, name) => page.getByRole("navigation").getByRole("link", { name, exact: true });
  const page = await logIn(`${origins.console}/console`, (page) => link(page, "Users"));
  await link(page, "Users").click();
  await page.getByRole("link", { name: BEN }).waitFor();
  assert.equal(await link(page, "API keys").count(), 0, "the help desk is offered API keys");
  pages.console = page;
}

async function createDevicePassword() {
  const page = await logIn(`${origins.web}/account`, (page) => page.getByLabel("Device name"));
  await page.getByLabel("Device name").fill("Work phone");
  await button(page, "Create password").click();
  const shape = /chat(-\w{4}){5}/;
  [password] = shape.exec(await page.getByText(shape).textContent());
  await page.goto(`${origins.web}/account`);
  await page.getByText("Work phone").first().waitFor();
  assert.ok(!(await page.content()).includes(password), "the password is shown twice");
  pages.account = page;
}

async function chat() {
  // The page still checks the invitation after the visit to the provider.
  const page = await logIn(`${origins.web}/chat/#invite=unknown`, (page) => page.getByText("This link is not valid"));
  page.on("request", (request) => assert.ok(!request.url().includes("/sso/login"), "a reload needs the provider"));
  await page.reload();
  await team.send(BEN, site.email, "Lunch?");
  await open(page, "Ben");
  await message(page, "Lunch?").waitFor();
  await say(page, "At noon");
  await until("the reply", async () => JSON.stringify(await team.api("GET", `users/${BEN}/conversations`)).includes("At noon"));
  assert.equal((await team.api("GET", `users/${site.email}/profile`)).full_name, site.name);
  pages.chat = page;
}

async function loseAccess() {
  console.log(password);
  await once(process.stdin, "data");
  await loginLink(pages.chat).waitFor();
  for (const page of Object.values(pages)) {
    switchBackend();
    await page.reload();
    await loginLink(page).waitFor();
  }
}

await team.run("sso", [useConsole, createDevicePassword, chat, loseAccess]);
