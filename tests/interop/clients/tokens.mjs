// xmpp.js and go-sendxmpp log in by SASL2 and Bind 2, get a token (FAST), and use it on the other nodes. After the token is
// revoked, they log in with the password. What they did is read from what they sent and received.
// Usage: node tokens.mjs ALTHING GO-SENDXMPP NODES_AS_JSON (USER PASSWORD){3}   (NODE_EXTRA_CA_CERTS names the authorities)

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DOMAIN, XmppJs, within } from "./person.mjs";

const [althing, sendxmpp, json, ...words] = process.argv.slice(2);
if (words.length !== 6) {
  console.error("usage: node tokens.mjs ALTHING GO-SENDXMPP NODES_AS_JSON (USER PASSWORD){3}");
  process.exit(2);
}
const nodes = JSON.parse(json);
const [phone, sender, receiver] = [0, 2, 4].map((at) => ({ user: words[at], password: words[at + 1] }));
const PROGRAM_MS = 60_000;
const home = mkdtempSync(join(tmpdir(), "althing-sendxmpp-"));
process.on("exit", () => rmSync(home, { recursive: true, force: true }));

function fail(error) {
  console.error(`tokens: ${error.stack ?? error}`);
  process.exit(1);
}

const service = (node) => `xmpp://${node.address}:${node.c2s}`;

/** The steps of the logins in this XML: each attempt with its mechanism, and the answers. Those of the older login too. */
function steps(wire) {
  const names = "authenticate|auth|challenge|failure|success|bound|resumed|token|jid";
  return [...wire.matchAll(new RegExp(`<(${names})(?=[ />])([^>]*)`, "g"))]
    .map(([, name, attributes]) => (name === "authenticate" ? attributes.match(/mechanism=.([\w-]+)/)[1] : name));
}

/** The order of the elements within `<success/>` is free. */
function expectSteps(wire, expected) {
  assert.deepEqual(steps(wire).sort(), expected.split(" ").sort(), `expected ${expected}, but the client saw:\n${wire}`);
}

/** Revokes the token of the only device of a user. */
function revoke(node, user) {
  const run = (...more) => execFileSync(althing, ["user", ...more, "--config", node.config], { encoding: "utf8", stdio: "pipe" });
  const devices = run("devices", `${user}@${DOMAIN}`, "--json").trim().split("\n").map((line) => JSON.parse(line));
  assert.equal(devices.length, 1, JSON.stringify(devices));
  run("revoke", `${user}@${DOMAIN}`, devices[0].id);
}

async function withXmppJs(friend) {
  const device = randomUUID();
  let wire = "";
  const expectLogin = (expected) => {
    expectSteps(wire, expected);
    wire = "";
  };
  const start = async (node, password, token) => {
    const person = new XmppJs(service(node), phone.user, password, fail, { device });
    for (const event of ["send", "element"]) person.xmpp.on(event, (element) => (wire += `${element}\n`));
    await person.xmpp.fast.saveToken(token);
    await person.arrive({ asks: false });
    return person;
  };
  const write = (person, body) => friend.send("message", { to: person.jid, type: "chat" }, { body });
  /** Gets a message and leaves. Returns its token. */
  const finish = async (person) => {
    await write(person, "are you there?");
    assert.equal((await person.message()).body, "are you there?");
    await person.leave();
    return person.xmpp.fast.fetchToken();
  };

  const first = await start(nodes[0], phone.password);
  expectLogin("PLAIN success bound token");
  const { xmpp } = first;
  const disconnected = once(xmpp, "disconnect");
  xmpp.socket.socket.destroy();
  await within("the connection ends", disconnected);
  await write(first, "in the tunnel");
  const resumed = once(xmpp.streamManagement, "resumed");
  xmpp.options.service = service(nodes[1]);
  await xmpp.reconnect.reconnect();
  await within("the stream is resumed", resumed);
  expectLogin("HT-SHA-256-NONE success resumed");
  assert.equal((await first.message()).body, "in the tunnel");
  const token = await finish(first);

  await finish(await start(nodes[2], "a wrong password", token));
  expectLogin("HT-SHA-256-NONE success bound");

  revoke(nodes[0], phone.user);
  const next = await finish(await start(nodes[1], phone.password, token));
  expectLogin("HT-SHA-256-NONE failure PLAIN success bound token");
  assert.notEqual(next.token, token.token);
}

async function withSendxmpp(friend) {
  const config = join(home, "config");
  writeFileSync(config, `username: ${sender.user}@${DOMAIN}\npassword: ${sender.password}\n`, { mode: 0o600 });
  let count = 0;
  /** Sends a message, which must arrive if the login succeeds. With the flags for tokens, the program only logs in. */
  const send = async (node, expected, ...flags) => {
    const input = `number ${(count += 1)}`;
    const options = ["--debug", "--timeout", "30", "--file", config, "--jserver", `${node.address}:${node.c2s}`];
    const env = { HOME: home, XDG_DATA_HOME: home, XDG_CACHE_HOME: home, SSL_CERT_FILE: node.authority };
    const done = spawnSync(sendxmpp, [...options, ...flags, friend.bare], { input, env, encoding: "utf8", timeout: PROGRAM_MS });
    if (done.error) throw done.error;
    expectSteps(done.stdout + done.stderr, expected);
    if (expected.includes("failure")) return assert.notEqual(done.status, 0);
    assert.equal(done.status, 0, done.stderr);
    if (flags.length === 0) await friend.next(`"${input}" of go-sendxmpp`, (stanza) => stanza.body === input);
  };
  const byPassword = "SCRAM-SHA-512-PLUS challenge success bound";
  await send(nodes[0], `${byPassword} token`);
  await send(nodes[1], "HT-SHA-256-EXPR success bound");
  revoke(nodes[2], sender.user);
  await send(nodes[1], "HT-SHA-256-EXPR failure");
  // It keeps a token that is refused, until these flags delete it.
  await send(nodes[0], byPassword, "--fast-off", "--fast-invalidate");
  await send(nodes[2], `${byPassword} token`);
}

try {
  const friend = new XmppJs(service(nodes[2]), receiver.user, receiver.password, fail);
  await friend.arrive();
  await withXmppJs(friend);
  await withSendxmpp(friend);
  await friend.leave();
  console.log("xmpp.js and go-sendxmpp: SASL2, Bind 2, tokens on other nodes and revoked tokens are fine");
  process.exit(0);
} catch (error) {
  fail(error);
}
