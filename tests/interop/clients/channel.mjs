// A member and a moderator of channels, in one browser engine: the web chat shows what is true now.
// tour.mjs describes the arguments.

import assert from "node:assert/strict";
import { Key } from "selenium-webdriver";
import { DOMAIN, XmppJs } from "./person.mjs";
import { MARKUP, PASSWORD } from "./site.mjs";
import { ORIGIN, audit, browser, evaluate, fail, friend, inspect, node, runTour, site, t, watch } from "./tour.mjs";

const USER = `acct-1@${DOMAIN}`;
const ANN = `acct-2@${DOMAIN}`;
const SMALL = `lunch@conference.${DOMAIN}`;
/** It has more members than `rooms.signal_members`. */
const LARGE = `news@conference.${DOMAIN}`;
const MARKERS = "urn:xmpp:chat-markers:0";

const { xml } = friend;
const phone = new XmppJs(`xmpp://${node.address}:${node.c2s}`, "acct-1", PASSWORD, fail);
const send = (to, type, id, ...content) => friend.xmpp.send(xml("message", { to, type, id }, ...content));
const say = (body, id = crypto.randomUUID(), ...more) => send(USER, "chat", id, xml("body", {}, body), ...more);
const count = (selector) => evaluate((it) =>
  [...document.querySelector("althing-chat").shadowRoot.querySelectorAll(it)].filter((box) => box.checkVisibility()).length, selector);
const findDraft = (text) => browser.find("textarea", "", (input) => evaluate(({ value }, it) => value === it, input, text));

/** The stanzas that Rita's app has received. */
const received = [];
friend.xmpp.on("stanza", (stanza) => received.push(stanza));
const receive = (what, isWanted) => browser.until(what, async () => received.find(isWanted));

async function reload() {
  await browser.driver.navigate().refresh();
  await browser.find(".thread");
  await watch();
}

async function logIn(password) {
  await browser.find(".login [autocomplete=username]", "", (input) => input.clear().then(() => true));
  await browser.type(".login [autocomplete=username]", USER);
  await browser.type(".login [type=password]", password, Key.ENTER);
  await browser.find(".account", "Jörg");
  await watch();
}

async function populate() {
  await site.api("PUT", `users/${friend.bare}/profile`, { full_name: "Rita", nickname: "Rita" });
  await site.addUser(1, "Jörg");
  await site.addUser(2, "Ann Berg");
  const readers = await Promise.all([3, 4].map((number) => site.addUser(number, `Reader ${number}`)));
  await site.addGroup("Lunch", USER, ANN, friend.bare);
  await site.addGroup("News", ANN, USER, friend.bare, ...readers);
  await site.send(ANN, SMALL, "Buy my pills");
  await site.send(ANN, LARGE, "Welcome to the channel");
  for (const room of [SMALL, LARGE]) {
    await friend.xmpp.send(xml("presence", { to: `${room}/Rita` }, xml("x", "http://jabber.org/protocol/muc")));
    await friend.presence(`${room}/Rita`, undefined);
  }
}

/** Each gap is longer than the page of the archive that the library loads around a message. */
async function writeHistory() {
  async function talk(length) {
    for (let number = 0; number < length; number += 1) await say(`small talk ${number}`);
  }
  await phone.arrive();
  await say("The door code is 1111", "door");
  await talk(130);
  await say("The door code is 2222", "edit", xml("replace", { xmlns: "urn:xmpp:message-correct:0", id: "door" }));
  await talk(130);
  await say("The gate is open");
  await talk(230);
  await say("That is all");
  await phone.next("the last message", ({ body }) => body === "That is all");
  await phone.send("message", { to: friend.bare, type: "chat" }, { body: "I have read it" });
  await friend.message();
  await phone.leave();
}

async function jumpTo(word, text) {
  await browser.find("nav [type=search]", "", (input) => input.clear().then(() => true));
  await browser.type("nav [type=search]", word, Key.ENTER);
  await browser.click(".hit", text);
  await browser.find(".sought", text);
}

async function act(text, action) {
  await browser.click(".messages .text", text);
  await browser.click("li:focus-within .actions button", t(action));
}

async function replyToOldMessage() {
  await jumpTo("door", "2222");
  await browser.find(".sought .meta", t("edited"));
  assert.equal(await count(".hit"), 1);
  await audit("channel-search", ["wide"]);

  const findReply = async (text) => {
    const reply = await receive(text, (stanza) => stanza.getChildText("body")?.endsWith(text));
    assert.deepEqual([reply.getChild("reply")?.attrs.id, reply.getChildText("body")], ["door", `> The door code is 2222\n${text}`]);
  };
  await act("2222", "Reply");
  await browser.type("textarea", "After a jump");
  await jumpTo("gate", "The gate is open");
  await browser.type("textarea", Key.ENTER);
  await findReply("After a jump");

  await jumpTo("door code", "The door code is 2222");
  await act("The door code is 2222", "Reply");
  await browser.type("textarea", "After a reload");
  await reload();
  await browser.find(".composer blockquote", "2222");
  await browser.find(".own blockquote", "2222");
  await inspect("channel-reply", ["wide"]);
  await browser.type("textarea", Key.ENTER);
  await findReply("After a reload");
  await findDraft("");
}

async function keepTextThatCannotBeQueued() {
  await evaluate((id) => {
    const conversation = document.querySelector("althing-chat").chat.conversation(id);
    conversation.send = async () => {
      delete conversation.send;
      throw new Error("refused once");
    };
  }, friend.bare);
  await browser.type("textarea", "Not lost", Key.ENTER);
  await browser.click(".toast button");
  await findDraft("Not lost");
  await browser.type("textarea", Key.ENTER);
  await receive("the second attempt", (stanza) => stanza.getChildText("body") === "Not lost");
}

async function reactInTunnel() {
  await evaluate(() => void (WebSocket.prototype.send = () => {}));
  for (const emoji of ["👍", "🎉"]) {
    await act("That is all", "React");
    await browser.click("dialog button", emoji);
    await browser.find(".reactions button", `${emoji} 1`);
  }
  assert.equal(await count(".reactions button"), 2);
  await reload();
  await receive("both reactions", (stanza) => stanza.getChild("reactions")?.children.length === 2);
  for (const emoji of ["👍", "🎉"]) await browser.find(".reactions button", `${emoji} 1`);
}

async function renameUnopenedGroup() {
  await browser.find("nav .row", "News");
  await site.api("PUT", `rooms/${LARGE}`, { options: { name: `Bulletin ${MARKUP}` } });
  await browser.find("nav .row", `Bulletin ${MARKUP}`);
}

/** Rita types, and reads a message of the user. */
async function exchangeSignals(room, text) {
  await browser.type("textarea", text, Key.ENTER);
  const message = await receive(text, (stanza) => stanza.getChildText("body") === text);
  await send(room, "groupchat", "marker", xml("displayed", { xmlns: MARKERS, id: message.getChild("stanza-id").attrs.id }));
  await send(room, "groupchat", "state", xml("composing", "http://jabber.org/protocol/chatstates"));
}

const signalsOfUser = (room, name) =>
  received.filter((stanza) => stanza.attrs.from?.startsWith(room) && !stanza.attrs.from.endsWith("/Rita") && stanza.getChild(name));

async function talkInSmallGroup() {
  await browser.click("nav .row", "Lunch");
  await browser.until("Rita gets the user's marker", async () => signalsOfUser(SMALL, "displayed").length > 0);
  await exchangeSignals(SMALL, "Noon?");
  await browser.find(".own [role=img]", t("read"));
  await browser.find(".messages .typing");
  assert.ok(signalsOfUser(SMALL, "composing").length > 0);
}

async function moderate() {
  const mutes = async () => (await site.api("GET", `rooms/${SMALL}/mutes`)).items.map(({ user }) => user);
  await act("Buy my pills", "Mute author");
  await audit("channel-mute", ["wide"]);
  await browser.click("dialog .primary");
  await browser.until("the absent author is muted", async () => (await mutes()).includes(ANN));

  await browser.click(".thread .bar button", t("Details"));
  await browser.find(".muted-people", "Ann Berg");
  await audit("channel-details", ["phone", "wide"]);
  await browser.click(".muted-people button", t("Unmute"));
  await browser.click("dialog .primary", t("Unmute"));
  await browser.until("the list is empty", async () => (await count(".muted-people")) === 0);
  assert.deepEqual(await mutes(), []);
  await browser.click("dialog button", t("Close"));
}

const awaitRead = () => browser.until("the channel is read", async () => {
  const { items } = await site.api("GET", `users/${USER}/conversations`);
  return items.find((row) => row.with === LARGE).unread === 0 && (await count("nav .badge")) === 0;
});

async function readLargeChannel() {
  await browser.find(`nav .row[title="${LARGE}"] .badge`, "1");
  await browser.click("nav .row", "Bulletin");
  await awaitRead();

  await exchangeSignals(LARGE, "Hello everyone");
  await send(LARGE, "groupchat", "answer", xml("body", {}, "You are a fool"));
  await browser.find(".messages .text", "You are a fool");
  await browser.find(".own [role=img]", t("sent"));
  assert.deepEqual([...signalsOfUser(LARGE, "displayed"), ...signalsOfUser(LARGE, "composing")], []);

  await act("You are a fool", "Report");
  await browser.click("dialog .primary");
  await browser.find("dialog h2", t("Your report has been sent"));
  await browser.click("dialog button", t("Close"));
  await browser.until("the report has the message", async () =>
    (await site.api("GET", "reports")).items[0]?.messages[0]?.text === "You are a fool");
}

async function loseVoice() {
  await browser.type("textarea", "Half a thought");
  await site.api("PUT", `rooms/${LARGE}/mutes/${USER}`, { duration_s: 3600 });
  const [muted] = t("A moderator has muted you until {time}.").split("{");
  await browser.find(".thread > .note", muted);
  assert.equal(await count("textarea"), 0);
  await awaitRead();
  await reload();
  await browser.find(".thread > .note", muted);
  await audit("channel-muted", ["phone", "wide"]);
  assert.equal(await count(".divider.unread"), 0);

  await site.api("PUT", `rooms/${LARGE}`, { options: { read_only: true } });
  await site.api("DELETE", `rooms/${LARGE}/mutes/${USER}`);
  await browser.find(".thread > .note", t("This group is read-only. Only its moderators can write."));
  await audit("channel-read-only", ["wide"]);
  await site.api("PUT", `rooms/${LARGE}`, { options: { read_only: false } });
  await findDraft("Half a thought");
}

async function sendFormTwice() {
  await browser.click("button", t("New group"));
  await browser.type("dialog input", "Twice");
  await browser.find("dialog form", "", (form) => evaluate((it) => [it.requestSubmit(), it.requestSubmit()], form));
  await browser.find(".thread h2", "Twice");
  const { items } = await site.api("GET", "rooms");
  assert.equal(items.length, 3);
}

async function muteWithChatToken() {
  await browser.click("button", t("Log out"));
  await logIn((await site.api("POST", `users/${USER}/tokens`, { access: "chat" })).token);
  await browser.click("nav .row", "Bulletin");
  await browser.click(".thread .bar button", t("Mute group"));
  await browser.click("dialog label", t("Nothing"));
  await browser.click("dialog .primary");
  await browser.find("nav .row [role=img]", t("muted"));
  const { items } = await site.api("GET", `users/${USER}/bookmarks`);
  assert.deepEqual(items.flatMap(({ notify }) => notify ?? []), ["never"]);

  await site.api("PUT", `users/${USER}/bookmarks/${LARGE}`, { notify: "always" });
  await browser.until("the page follows the API", async () => (await count("nav .row [role=img]")) === 0);
}

await runTour("old messages, reactions, channels and moderation are fine", async () => {
  await populate();
  await writeHistory();
  await browser.resize(1200);
  await browser.driver.get(`${ORIGIN}/chat/`);
  await logIn(PASSWORD);

  await replyToOldMessage();
  await keepTextThatCannotBeQueued();
  await reactInTunnel();
  await renameUnopenedGroup();
  await talkInSmallGroup();
  await moderate();
  await readLargeChannel();
  await loseVoice();
  await sendFormTwice();
  await muteWithChatToken();
});
