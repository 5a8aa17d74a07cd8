// xmpp.js 0.13 and 0.14, over TCP and WebSocket, with thousands of requests and chats. The library does not count the
// responses to its own requests (XEP-0198), so its acknowledgements fall further and further behind.
// Usage: node busy.mjs NODES (USER PASSWORD){5}   (NODES is JSON; NODE_EXTRA_CA_CERTS names the authorities)

import assert from "node:assert/strict";
import { once } from "node:events";
import * as current from "@xmpp/client";
import previous from "xmpp-client-0.13";
import { DOMAIN, XmppJs, domainIsAt, talk, within } from "./person.mjs";

const ROUNDS = 5;
const SERIAL_REQUESTS = 100;
const CONCURRENT_REQUESTS = 300;

const [described, ...words] = process.argv.slice(2);
if (words.length !== 10) {
  console.error("usage: node busy.mjs NODES (USER PASSWORD){5}");
  process.exit(2);
}

function fail(error) {
  console.error(`busy: ${error.stack ?? error}`);
  process.exit(1);
}

async function work(user, friend) {
  const { xml, xmpp } = user;
  const ping = () => xmpp.iqCaller.get(xml("ping", "urn:xmpp:ping"), DOMAIN);
  let chats = 0;
  for (let round = 0; round < ROUNDS; round += 1) {
    for (let number = 0; number < SERIAL_REQUESTS; number += 1) await ping();
    const requests = Array.from({ length: CONCURRENT_REQUESTS }, ping);
    chats += (await Promise.all([talk(friend, user), ...requests]))[0];
  }
  return `${ROUNDS * (SERIAL_REQUESTS + CONCURRENT_REQUESTS)} requests and ${chats} chats`;
}

/** Beyond the resend buffer, the server refuses a resumption, and the library has to start a new session. */
async function reconnect(user, friend) {
  const { xml, xmpp } = user;
  await xmpp.iqCaller.set(xml("vCard", "vcard-temp", xml("DESC", {}, "x".repeat(40_000))));
  for (let number = 0; number < 30; number += 1) await xmpp.iqCaller.get(xml("vCard", "vcard-temp"));
  const lost = once(xmpp, "disconnect");
  const { socket } = xmpp.socket;
  // Neither closes the XMPP stream, so the session stays resumable.
  if (socket instanceof WebSocket) socket.close();
  else socket.destroy();
  await within("the loss of the connection", lost);
  await friend.send("message", { to: user.bare, type: "chat" }, { body: "while absent" });
  const [[jid]] = await within("a new session", Promise.all([once(xmpp, "online"), xmpp.reconnect.reconnect()]));
  assert.equal(jid.bare().toString(), user.bare);
  await user.send("presence", {});
  await user.next("the pending chat", (stanza) => stanza.body === "while absent");
}

try {
  const nodes = JSON.parse(described);
  const tcp = (node) => `xmpp://${node.address}:${node.c2s}`;
  domainIsAt(nodes[0].address);
  const friend = new XmppJs(tcp(nodes.at(-1)), ...words.splice(0, 2), fail);
  await friend.arrive();
  const services = { TCP: tcp(nodes[0]), WebSocket: `wss://${DOMAIN}:${nodes[0].webTls}/xmpp-websocket` };
  for (const [version, library] of Object.entries({ "0.14": current, "0.13": previous })) {
    for (const [transport, service] of Object.entries(services)) {
      const user = new XmppJs(service, ...words.splice(0, 2), fail, { library });
      await user.arrive();
      const done = await work(user, friend);
      await reconnect(user, friend);
      console.log(`xmpp.js ${version} over ${transport}: ${done} are fine, and so is a reconnection`);
    }
  }
  process.exit(0);
} catch (error) {
  fail(error);
}
