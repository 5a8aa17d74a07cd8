// Finds people (XEP-0055) and groups (XEP-0433) through the server's searches.

import { tidy } from "./people.js";
import { domainOf, nameOf } from "./util.js";
import { attr, child, children, form, text, xml } from "./xml.js";

const USERS = "jabber:iq:search";
const ROOMS = "urn:xmpp:channel-search:0:search";

/** @param {import("./context.js").Context} context @param {string} typed */
export async function findPeople({ stream, people }, typed) {
  const start = typed.replaceAll("*", "").trim();
  if (!start) return [];
  const query = xml`<query xmlns="${USERS}">${form(USERS, { search: `${start}*` })}</query>`;
  const table = child(await stream.request("set", query, domainOf(stream.user)), "x", "jabber:x:data");
  return children(table, "item").flatMap((row) => {
    const cells = children(row, "field").map((field) => [attr(field, "var"), text(child(field, "value"))]);
    const { jid, first = "", last = "", nick = "" } = Object.fromEntries(cells);
    if (!jid || jid === stream.user) return [];
    if (!people.isKnown(jid)) people.update(jid, { name: tidy(`${first} ${last}`) || nick });
    return people.peek(jid);
  });
}

/** Bookmarks come first. They include groups that are not public. @param {import("./list.js").List} list */
export async function findGroups(list, typed = "") {
  const { stream, roomService } = list.context;
  if (!roomService) return [];
  const words = typed.replaceAll('"', " ").trim().toLowerCase();
  const query = xml`<search xmlns="${ROOMS}">${form(`${ROOMS}-params`, words ? { q: words } : { all: 1 })}</search>`;
  const items = children(await stream.request("get", query, roomService), "item");
  const describe = (id = "", name = "", about = "") =>
    ({ id, title: tidy(name) || nameOf(id), description: tidy(about) });
  const open = items.filter((item) => child(item, "is-open"))
    .map((item) => describe(attr(item, "address"), text(child(item, "name")), text(child(item, "description"))));
  const saved = list.bookmarked.map(({ id, name }) => describe(id, name || list.find(id)?.title))
    .filter(({ title }) => title.toLowerCase().includes(words));
  return [...new Map([...saved, ...open].map((group) => [group.id, group])).values()];
}
