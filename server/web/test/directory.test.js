// Finding people and groups, following bookmarks, and the rows of groups, against the model in server.js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child } from "../lib/xml.js";
import { countUnread, findMentioned, loadUnread, suggest } from "../page/mentions.js";
import { ANN, BEN, EVE, ROOMS, Server, TEAM, error, fieldsOf, numbers, parse, until } from "./server.js";

const [USERS, GROUPS] = ["jabber:iq:search", "urn:xmpp:channel-search:0:search"];
const bookmark = (isJoined, content = "") =>
  `<conference xmlns="${NS.bookmarks}" name="Team" autojoin="${isJoined}">${content}</conference>`;
const event = (from, content) =>
  `<message from="${from}"><event xmlns="${NS.pubsub}#event"><items node="${NS.bookmarks}">${content}</items></event></message>`;

/** Responds to the requests for which `respond` returns a payload or an error. */
function serve(server, respond) {
  server.intercept = (iq) => {
    const payload = iq.localName === "iq" && respond(child(iq, "*", "*"));
    if (!payload) return false;
    const type = payload.startsWith("<error") ? "error" : "result";
    server.push(`<iq from="${attr(iq, "to") || ANN}" id="${attr(iq, "id")}" type="${type}">${payload}</iq>`);
    return true;
  };
}

/** A server on which Ann is not a member of the group. */
function openServer() {
  const server = new Server();
  const push = server.push.bind(server);
  server.push = (stanza) => push(stanza.replace('<item affiliation="member"/>', '<item affiliation="none"/>'));
  server.features[TEAM].push("muc_open", "muc_semianonymous");
  return server;
}

test("a search for people is one request, and reports a refusal", async (t) => {
  const server = new Server();
  const { chat } = await server.connect(t);
  const row = (cells) => `<item>${Object.entries(cells).map(([key, it]) => `<field var="${key}"><value>${it}</value></field>`).join("")}</item>`;
  const rows = [{ jid: ANN }, { jid: BEN, first: "Ben", last: "Berg" }, { jid: EVE, nick: "\u202e&lt;b>\nEve" }].map(row);
  let response = `<query xmlns="${USERS}"><x xmlns="jabber:x:data">${rows.join("")}</x></query>`;
  const asked = [];
  serve(server, (query) => query.namespaceURI === USERS && asked.push(fieldsOf(query).search) && response);
  assert.deepEqual(await chat.findPeople(" * "), []);
  assert.deepEqual((await chat.findPeople("<b ")).map(({ id, name }) => [id, name]), [[BEN, "Ben Berg"], [EVE, "<b> Eve"]]);
  for (const code of ["service-unavailable", "resource-constraint"]) {
    response = error(code);
    await assert.rejects(chat.findPeople("b"), { code });
  }
  assert.deepEqual(asked, ["<b*", "b*", "b*"]);
});

test("open and bookmarked groups are found, and joined with the user's name", async (t) => {
  const server = openServer();
  server.cards.set(ANN, "<FN>Ann 🌻 Berg</FN>");
  server.bookmarks.set(TEAM, bookmark(false)).set("far@rooms.y.org", bookmark(true));
  serve(server, (query) => query.namespaceURI === GROUPS && `<result xmlns="${GROUPS}"><item address="closed@${ROOMS}"/>
    <item address="tea@${ROOMS}"><description>At five</description><is-open/></item></result>`);
  const { chat } = await server.connect(t);
  assert.deepEqual((await chat.conversations()).items, []);
  assert.deepEqual((await chat.findGroups("TEA")).map((it) => [it.title, it.description]), [["Team", ""], ["tea", "At five"]]);
  await until(() => chat.person(ANN).name !== "ann");
  // The group is moderated, and nobody can approve a membership.
  serve(server, (query) => query.namespaceURI === NS.register && error("recipient-unavailable"));
  await chat.joinGroup(TEAM);
  assert.equal(server.session.nick, `${TEAM}/Ann Berg`);
  assert.equal(attr(parse(server.bookmarks.get(TEAM)), "autojoin"), "true");
});

test("another client's bookmark lists the group without a membership, and is followed live", async (t) => {
  const server = openServer();
  server.bookmarks.set(TEAM, bookmark(true, "<nick>owl</nick>"));
  const ids = numbers(12).map((body) => server.say(`${TEAM}/ben`, body));
  serve(server, (query) => attr(child(query, "items"), "node") === NS.displayed && `<pubsub xmlns="${NS.pubsub}"><items><item>
    <displayed xmlns="${NS.displayed}"><stanza-id xmlns="${NS.ids}" id="${ids[1]}"/></displayed></item></items></pubsub>`);
  const { chat, team } = await server.connect(t);
  await chat.conversations();
  await until(() => team.unread === 10);
  assert.equal(server.session.nick, `${TEAM}/owl`);
  server.push(event(EVE, `<retract id="${TEAM}"/>`));
  assert.deepEqual((await chat.conversations()).items, [team]);
  server.push(event(ANN, `<retract id="${TEAM}"/>`));
  await until(() => team.hasLeft);
  assert.deepEqual((await chat.conversations()).items, []);
  server.push(event(ANN, `<item id="${TEAM}">${bookmark(true)}</item>`));
  await until(() => !team.hasLeft);
  assert.ok(!server.received.some((it) => child(it, "query", NS.register)));
});

test("the bookmark of a deleted group does not create it", async (t) => {
  const server = openServer();
  server.bookmarks.set(TEAM, bookmark(true));
  const { chat, team } = await server.connect(t);
  serve(server, (query) => query.namespaceURI === NS.info && error("item-not-found"));
  assert.deepEqual((await chat.conversations()).items, []);
  await until(() => team.hasLeft);
  assert.equal(server.session.nick, undefined);
});

test("after a reload, an open group names its last author and counts only unread mentions", async (t) => {
  const server = openServer();
  const push = server.push;
  // The real list has no addresses.
  server.push = (stanza) => push(stanza.includes("<entry") ? stanza.replace(/<x .*<\/x>/, "") : stanza);
  server.cards.set(BEN, "<FN>Ben Berg</FN>");
  for (const body of ["ann has read this", "ann?", ...numbers(20)]) server.say(`${TEAM}/u17`, body);
  server.listed.set(TEAM, 21);
  const { chat, team } = await server.connect(t);
  await chat.conversations();
  await until(() => team.lastMessage.name === "Ben Berg" && team.notify === "on-mention");
  await loadUnread(team);
  assert.deepEqual([countUnread(chat, team), team.unread], [1, 21]);
  await team.markRead();
  assert.equal(countUnread(chat, team), 0);
});

test("a first name is a mention", () => {
  const people = ["Ann Berg", "Ann Bergmann", "Ben Ortiz"].map((name) => ({ id: name, name }));
  assert.equal(suggest("@Ann", [{ name: "Anna" }, ...people]).matches[0].name, "Ann Berg");
  for (const [body, expected] of [
    ["@ben, hello", ["Ben Ortiz"]],
    ["@Ann Berg", ["Ann Berg"]],
    ["@Ann?", ["Ann Berg", "Ann Bergmann"]],
    ["@Annual x@ben.org", []],
  ]) {
    assert.deepEqual(findMentioned(body, people).map(({ id }) => id), expected, body);
  }
});
