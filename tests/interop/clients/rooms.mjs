// Converse and profanity in one chat room of a cluster: creation, configuration form, subject, history, occupants, a hat and
// moderation. Then the node of the room is killed, and they go on talking without entering again.
// Usage: node rooms.mjs SCREENSHOT.png ALTHING NODES_AS_JSON (USER PASSWORD){2}

import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { Browser } from "./browser.mjs";
import { DOMAIN } from "./person.mjs";

const [screenshot, althing, json, ...words] = process.argv.slice(2);
if (words.length !== 4) {
  console.error("usage: node rooms.mjs SCREENSHOT.png ALTHING NODES_AS_JSON (USER PASSWORD){2}");
  process.exit(2);
}
const nodes = JSON.parse(json);
const [owner, guest] = [0, 2].map((at) => ({ jid: `${words[at]}@${DOMAIN}`, user: words[at], password: words[at + 1] }));
const ROOM = `hall@conference.${DOMAIN}`;
const STEP_MS = 30_000;
const POLL_MS = 100;

/** Profanity in a tmux server of its own. */
class Profanity {
  #home = mkdtempSync(join(tmpdir(), "althing-profanity-"));

  constructor() {
    const variables = [`XDG_CONFIG_HOME=${this.#home}`, `XDG_DATA_HOME=${this.#home}`, "TERM=screen"];
    this.#tmux("new-session", "-d", "-x", "160", "-y", "50", "env", ...variables, "profanity");
  }

  #tmux(...command) {
    return execFileSync("tmux", ["-S", join(this.#home, "tmux"), "-f", "/dev/null", ...command], { encoding: "utf8" });
  }

  get screen() {
    return this.#tmux("capture-pane", "-p", "-J");
  }

  async waitFor(pattern) {
    const deadline = Date.now() + STEP_MS;
    while (!pattern.test(this.screen)) {
      if (Date.now() > deadline) throw new Error(`profanity does not show ${pattern} within ${STEP_MS} ms`);
      await delay(POLL_MS);
    }
  }

  type(line) {
    this.#tmux("send-keys", "-l", "--", line);
    this.#tmux("send-keys", "Enter");
  }

  async login({ address, c2s, authority }, { jid, password }) {
    // OpenSSL finds an authority in a folder by the hash of its name.
    const authorities = join(this.#home, "ca");
    mkdirSync(authorities);
    copyFileSync(authority, join(authorities, "ca.pem"));
    execFileSync("openssl", ["rehash", authorities]);
    await this.waitFor(/version \d/i);
    this.type(`/tls certpath set ${authorities}`);
    this.type(`/connect ${jid} server ${address} port ${c2s} tls force`);
    await this.waitFor(/Enter password:/);
    this.type(password);
    await this.waitFor(/logged in successfully/);
  }

  end() {
    this.#tmux("kill-server");
    rmSync(this.#home, { recursive: true, force: true, maxRetries: 3 });
  }
}

/** Runs `althing room` for the room. */
function administer(node, command, ...more) {
  return JSON.parse(execFileSync(althing, ["room", command, ROOM, ...more, "--json", "--config", node.config]));
}

/** The node that will run the room. It depends only on the address of the room. */
function findHost() {
  administer(nodes[0], "create", "--owner", owner.jid);
  const name = administer(nodes[0], "show").summary.node;
  // Ends the empty room without a tombstone, so that a client can create it.
  administer(nodes[0], "set", "persistentroom=false");
  return nodes.find((node) => node.name === name);
}

const message = (page, text) => page.locator(".chat-msg", { hasText: text });

async function type(page, line) {
  const box = page.locator("converse-muc textarea.chat-textarea");
  await box.fill(line);
  await box.press("Enter");
  await page.waitForFunction((box) => box.value === "", await box.elementHandle());
}

/** Chooses an item without opening its menu, which closes whenever Converse draws it again. */
const choose = (item) => item.dispatchEvent("click");

/** Names the room in the configuration form. */
async function configure(page) {
  await choose(page.locator(".configure-chatroom-button"));
  const form = page.locator("form.chatroom-form");
  await form.locator('[name="muc#roomconfig_roomname"]').fill("Great hall");
  await form.locator("[type=submit]").click();
  await page.locator("converse-muc-heading", { hasText: "Great hall" }).waitFor();
  await form.waitFor({ state: "hidden" });
}

/** Removes the message of another occupant (XEP-0425). */
async function moderate(page, text, reason) {
  await choose(message(page, text).locator(".chat-msg__action-retract"));
  await page.locator(".modal.show input[name=reason]").fill(reason);
  await page.locator(".modal.show [type=submit]").click();
  await page.locator(".chat-msg--retracted__reason", { hasText: reason }).waitFor();
}

const host = findHost();
const others = nodes.filter((node) => node !== host);
const browser = await Browser.start(others[0]);
const profanity = new Profanity();
let failed = false;
try {
  const page = await browser.login(owner.user, owner.password, { muc_domain: `conference.${DOMAIN}` });
  await page.evaluate((room) => window.api.rooms.open(room, { nick: "Owner" }, true).then(() => {}), ROOM);
  await page.locator(".occupant-nick", { hasText: "Owner" }).waitFor();
  await type(page, "We meet at dawn");
  await type(page, "/topic The law");
  await page.locator(".chat-head__desc", { hasText: "The law" }).waitFor();
  await configure(page);

  await profanity.login(others[1], guest);
  profanity.type("/presence room all");
  profanity.type(`/join ${ROOM} nick Guest`);
  for (const shown of [/Owner: We meet at dawn/, /subject: The law/, /Moderators[^]*Participants/]) await profanity.waitFor(shown);
  await page.locator(".occupant-nick", { hasText: "Guest" }).waitFor();
  administer(host, "affiliate", guest.jid, "member");
  administer(host, "hats", guest.jid, "urn:example:speaker=Speaker");
  profanity.type("Buy my sheep");
  await message(page, "Buy my sheep").locator(".badge", { hasText: "Speaker" }).waitFor();
  await moderate(page, "Buy my sheep", "No trade here");

  if (administer(host, "show").summary.node !== host.name) throw new Error("the room is on another node");
  const sentBefore = browser.sent.length;
  process.kill(host.pid, "SIGKILL");
  profanity.type("Is anybody there?");
  await type(page, "The room goes on");
  await profanity.waitFor(/Owner: The room goes on/);
  await message(page, "Is anybody there?").waitFor();
  const joins = browser.sent.slice(sentBefore).filter((frame) => frame.includes('"http://jabber.org/protocol/muc"'));
  if (joins.length > 0) throw new Error(`Converse has entered again: ${joins}`);
  if (/has left|error|goes on[^]*goes on/i.test(profanity.screen)) throw new Error("profanity has noticed the takeover");
  const errors = await page.locator("converse-muc :is(.chat-error, .chat-msg__error)").allInnerTexts();
  if (errors.length > 0) throw new Error(`Converse shows errors: ${errors}`);
} catch (error) {
  failed = true;
  console.error(`rooms: ${error.stack ?? error}`);
}
const said = await browser.report(screenshot);
await browser.end();
if (failed) console.error(`${said}\nprofanity shows:\n${profanity.screen}`);
profanity.end();
if (!failed) console.log("Converse and profanity in a room: form, subject, history, hat, moderation and takeover are fine");
process.exit(failed ? 1 : 0);
