// Two users of Converse on two nodes of a cluster: they exchange a picture and encrypted messages (OMEMO), and one sees
// the avatar of the other. A second device on the third node has the bookmarks.
// Usage: node friends.mjs SCREENSHOTS (ADDRESS WEB_TLS_PORT SERVER.pem){3} (USER PASSWORD){2}

import { join } from "node:path";
import { Browser } from "./browser.mjs";
import { DOMAIN, until } from "./person.mjs";

const [screenshots, ...words] = process.argv.slice(2);
if (words.length !== 13) {
  console.error("usage: node friends.mjs SCREENSHOTS (ADDRESS WEB_TLS_PORT SERVER.pem){3} (USER PASSWORD){2}");
  process.exit(2);
}
const nodes = [0, 3, 6].map((at) => {
  const [address, webTls, certificate] = words.slice(at, at + 3);
  return { address, webTls, certificate };
});
const [alice, bob] = [9, 11].map((at) => ({ jid: `${words[at]}@${DOMAIN}`, user: words[at], password: words[at + 1] }));
const PICTURE = join(import.meta.dirname, "node_modules/converse.js/dist/images/logo/conversejs-filled-192.png");
// What Converse publishes for OMEMO last: the devices for the older version, devices and keys for the newer one.
const KEYS = ["eu.siacs.conversations.axolotl.devicelist", "urn:xmpp:omemo:2:devices", "urn:xmpp:omemo:2:bundles"];
const browsers = {};
let failed = false;

function fail(error) {
  failed = true;
  console.error(`friends: ${error.stack ?? error}`);
}

/** Waits until the server has an item in a pubsub node of the user; any item if no `id` is given. */
async function stored(page, node, id) {
  const isStored = async ({ node, id }) => {
    const request = window.converse.env.$iq({ type: "get" }).c("pubsub", { xmlns: "http://jabber.org/protocol/pubsub" });
    const answer = await window.api.sendIQ(request.c("items", { node })).catch(() => null);
    return Boolean(answer?.querySelector(id ? `item[id="${id}"]` : "item"));
  };
  // `waitForFunction` would take the promise itself for a yes.
  await until(`an item in ${node}`, () => page.evaluate(isStored, { node, id }));
}

/** Converse 14 publishes the one-time keys 0 to 99 and chooses one at random, but cannot decrypt a message that uses key 0. */
async function avoidKeyZero(jid) {
  const { devices } = await window.api.omemo.devicelists.get(jid);
  devices.model.prototype.getRandomPreKey = function () {
    return this.get("bundle").prekeys.find(({ id }) => id !== 0);
  };
}

/** Logs in, and waits for the keys: Converse looks for those of a contact only when it opens the chat. */
async function arrive(name, node, { jid, user, password }, settings) {
  browsers[name] = await Browser.start(node);
  const page = await browsers[name].login(user, password, settings);
  await page.evaluate(() => window.api.waitUntil("OMEMOInitialized").then(() => {}));
  for (const keys of KEYS) await stored(page, keys);
  await page.evaluate(avoidKeyZero, jid);
  return page;
}

const contact = (page, jid) => page.locator(`li.current-xmpp-contact.online a[data-jid="${jid}"]`).first();

/** Sends a picture, which the other page must show (XEP-0363). */
async function sendPicture(from, to, file) {
  await from.page.setInputFiles("input.fileupload", file);
  const picture = to.page.locator(".chat-msg img.chat-image");
  await picture.waitFor();
  await to.page.waitForFunction((image) => image.complete && image.naturalWidth > 0, await picture.elementHandle());
}

/** Turns encryption on. */
async function encrypt(page) {
  await page.locator('.toggle-omemo[data-disabled="false"]').click();
  await page.locator('.toggle-omemo[title="Messages are sent encrypted"]').waitFor();
}

/** Sends a text, which the other page must show as encrypted. */
async function say(from, to, text) {
  const box = from.page.locator("textarea.chat-textarea");
  await box.fill(text);
  await box.press("Enter");
  await to.page.locator('.chat-msg[data-encrypted="true"] .chat-msg__text', { hasText: text }).waitFor();
  if (from.sent.some((frame) => frame.includes(text))) throw new Error(`"${text}" was sent without encryption`);
}

/** Chooses a picture in the profile. Returns it as the page stores it. */
async function choosePicture(page, file) {
  await page.locator("a.show-profile").click();
  await page.setInputFiles("converse-profile-modal input[name=avatar_image]", file);
  await page.locator("converse-profile-modal button.save-form").click();
  await page.locator("converse-profile-modal").waitFor({ state: "hidden" });
  return page.locator("a.show-profile converse-avatar image").getAttribute("href");
}

/** Saves a bookmark. Converse itself does so only for a room that it has entered. */
async function bookmark(page, jid, name) {
  await page.evaluate((attributes) => window.api.bookmarks.set(attributes), { jid, name, autojoin: false });
  await stored(page, "urn:xmpp:bookmarks:1", jid);
}

try {
  const welcome = { auto_subscribe: true };
  const pages = await Promise.all([arrive("alice", nodes[0], alice), arrive("bob", nodes[1], bob, welcome)]);
  await pages[0].evaluate((jid) => window.api.contacts.add({ jid }).then(() => {}), bob.jid);
  await contact(pages[0], bob.jid).click();
  await contact(pages[1], alice.jid).click();
  await sendPicture(browsers.alice, browsers.bob, PICTURE);
  for (const page of pages) await encrypt(page);
  await say(browsers.alice, browsers.bob, "Meet me at the harbour");
  await say(browsers.bob, browsers.alice, "I bring the boat");

  const picture = await choosePicture(pages[0], PICTURE);
  await contact(pages[1], alice.jid).locator(`converse-avatar image[href="${picture}"]`).waitFor();

  await bookmark(pages[0], "reading@rooms.example.org", "Reading club");
  const device = await arrive("device", nodes[2], alice);
  await device.locator(`a.show-profile converse-avatar image[href="${picture}"]`).waitFor();
  await device.locator("converse-rooms-list converse-dropdown button").first().click();
  await device.locator(".show-bookmark-list-modal").click();
  await device.locator("converse-bookmarks .room-item", { hasText: "Reading club" }).waitFor();
} catch (error) {
  fail(error);
}
for (const [name, browser] of Object.entries(browsers)) {
  const said = await browser.report(join(screenshots, `friends-${name}.png`));
  if (failed) console.error(`${name}: ${said}`);
  await browser.end();
}
if (!failed) console.log("Converse on three nodes: picture, encryption, avatar and bookmarks are fine");
process.exit(failed ? 1 : 0);
