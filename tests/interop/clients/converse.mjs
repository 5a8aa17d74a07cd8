// Converse in Chromium: finds the WebSocket by host-meta, logs in by its form, shows the contact, and chats with
// somebody on xmpp.js.
// Usage: node converse.mjs ADDRESS WEB_TLS_PORT C2S_PORT SERVER.pem SCREENSHOT.png USER PASSWORD USER PASSWORD

import { Browser } from "./browser.mjs";
import { DOMAIN, XmppJs, befriend } from "./person.mjs";

const [address, webTls, c2s, certificate, screenshot, ...words] = process.argv.slice(2);
if (words.length !== 4) {
  console.error("usage: node converse.mjs ADDRESS WEB_TLS_PORT C2S_PORT SERVER.pem SCREENSHOT.png (USER PASSWORD){2}");
  process.exit(2);
}
const browser = await Browser.start({ address, webTls, certificate });
let failed = false;

function fail(error) {
  failed = true;
  console.error(`converse: ${error.stack ?? error}`);
}

try {
  const friend = new XmppJs(`xmpp://${address}:${c2s}`, words[2], words[3], fail);
  await friend.arrive();
  await befriend(new XmppJs(`xmpp://${address}:${c2s}`, words[0], words[1], fail), friend);
  const page = await browser.login(words[0], words[1], { clear_cache_on_logout: true });
  const { answered, sockets } = browser;
  const hostMeta = answered.filter((line) => line.startsWith("200 ") && line.includes("/.well-known/host-meta"));
  if (hostMeta.length === 0) throw new Error(`no host-meta: ${answered.join("\n")}`);
  if (!sockets.includes(`wss://${DOMAIN}:${webTls}/xmpp-websocket`)) throw new Error(`sockets: ${sockets}`);

  const jid = await browser.chat(friend);
  await page.screenshot({ path: screenshot });

  await browser.logout();
  await friend.presence(jid, "unavailable");
  await page.close();
  await friend.leave();
} catch (error) {
  fail(error);
  console.error(await browser.report(screenshot));
}
await browser.end();
if (!failed) console.log("Converse in Chromium: host-meta, login, contact and messages are fine");
process.exit(failed ? 1 : 0);
