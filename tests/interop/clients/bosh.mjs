// Converse in Chromium by BOSH, through a proxy that sends every request to the next node of a cluster: it logs in at the
// URL that host-meta names, shows the contact, and chats with somebody on xmpp.js.
// Usage: node bosh.mjs SCREENSHOT.png PROXY_ADDRESS NODES_AS_JSON (USER PASSWORD){2}   (NODE_EXTRA_CA_CERTS names the authorities)

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import https from "node:https";
import { buffer } from "node:stream/consumers";
import { Browser } from "./browser.mjs";
import { DOMAIN, XmppJs, befriend, domainIsAt } from "./person.mjs";

const [screenshot, address, json, ...words] = process.argv.slice(2);
if (words.length !== 4) {
  console.error("usage: node bosh.mjs SCREENSHOT.png PROXY_ADDRESS NODES_AS_JSON (USER PASSWORD){2}");
  process.exit(2);
}
const nodes = JSON.parse(json);
const { webTls, certificate, key } = nodes[0];
const MESSAGES = 10;
/** The node, the status, the `rid` and the text of each answer to a POST. */
const answers = [];
let failed = false;

function fail(error) {
  failed = true;
  console.error(`bosh: ${error.stack ?? error}`);
}

// Each method has its own turns, so that preflight requests cannot keep the others from a node.
const turns = {};
const proxy = https.createServer({ cert: readFileSync(certificate), key: readFileSync(key) }, (request, response) => {
  const { method, url: path, headers } = request;
  turns[method] = (turns[method] ?? 0) + 1;
  const node = nodes[turns[method] % nodes.length];
  const target = { host: node.address, port: node.webTls, servername: DOMAIN, method, path, headers };
  let sent = "";
  request.on("data", (chunk) => (sent += chunk));
  const forwarded = https.request(target, async (answer) => {
    const body = await buffer(answer);
    const rid = Number(sent.match(/ rid=.(\d+)/)?.[1]);
    if (method === "POST") answers.push({ node: node.name, status: answer.statusCode, rid, text: String(body) });
    response.writeHead(answer.statusCode, answer.headers).end(body);
  });
  forwarded.on("error", fail);
  request.pipe(forwarded);
});
await once(proxy.listen(webTls, address), "listening");
domainIsAt(address);

const browser = await Browser.start({ address, webTls, certificate });
try {
  const { links } = await (await fetch(`https://${DOMAIN}:${webTls}/.well-known/host-meta.json`)).json();
  const url = links.find((link) => link.rel === "urn:xmpp:alt-connections:xbosh")?.href;
  assert.equal(url, `https://${DOMAIN}:${webTls}/http-bind`);

  const service = `xmpp://${nodes[0].address}:${nodes[0].c2s}`;
  const friend = new XmppJs(service, words[2], words[3], fail);
  await friend.arrive();
  await befriend(new XmppJs(service, words[0], words[1], fail), friend);
  // Converse would prefer the WebSocket that host-meta also names.
  const page = await browser.login(words[0], words[1], { discover_connection_methods: false, bosh_service_url: url });
  const jid = await browser.chat(friend);
  const texts = Array.from({ length: MESSAGES }, (_, number) => `number ${number}`);
  for (const body of texts) await friend.send("message", { to: jid, type: "chat" }, { body });
  const shown = page.locator(".chat-msg__text", { hasText: "number" });
  await shown.nth(MESSAGES - 1).waitFor();
  // An answer can overtake one that goes through another node. XEP-0124 §14.2 has the client restore the order of the requests,
  // but Strophe.js takes answers as they arrive. So the order is checked on the wire. A repeated request counts once.
  const byRid = new Map([...answers].sort((one, other) => one.rid - other.rid).map(({ rid, text }) => [rid, text]));
  assert.deepEqual([...byRid.values()].join("").match(/number \d/g), texts);
  assert.deepEqual((await shown.allInnerTexts()).sort(), texts);
  await page.screenshot({ path: screenshot });

  assert.deepEqual(browser.sockets, []);
  assert.deepEqual(answers.filter(({ status }) => status !== 200), []);
  assert.equal(new Set(answers.map(({ node }) => node)).size, nodes.length);
  await browser.logout();
  await friend.presence(jid, "unavailable");
  await friend.leave();
} catch (error) {
  console.error(await browser.report(screenshot));
  fail(error);
}
await browser.end();
if (!failed) console.log(`Converse by BOSH: login, contact and messages are fine, in ${answers.length} requests to the nodes in turn`);
process.exit(failed ? 1 : 0);
