// Slash commands, against the model in server.js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NS, attr, child, text } from "../lib/xml.js";
import { typedCommand } from "../page/commands.js";
import { ANN, Server, TEAM, error, until } from "./server.js";

const PRIVATE = `<private xmlns="${NS.commands}"/>`;

test("only a name at the start of a message is completed", () => {
  const typed = ["/", "/Ro", " /roll", "/roll ", "/roll\n", "and/or", "see /roll", "//", "/usr/bin", ""];
  assert.deepEqual(typed.map(typedCommand), ["", "ro", "roll", ...Array(7).fill(undefined)]);
});

test("a group lists its commands, and an older server has none", async (t) => {
  const server = new Server();
  const { team, ben } = await server.connect(t);
  let [type, payload] = ["result", `<query xmlns="${NS.items}"><item jid="${TEAM}" node="roll" name="Roll &lt;b>"/></query>`];
  server.intercept = (iq) => {
    if (attr(child(iq, "query", NS.items), "node") !== NS.commands) return false;
    server.push(`<iq from="${TEAM}" id="${attr(iq, "id")}" type="${type}">${payload}</iq>`);
    return true;
  };
  assert.deepEqual(await team.commands(), [{ name: "roll", description: "Roll <b>" }]);
  assert.deepEqual(await ben.commands(), []);
  [type, payload] = ["error", error("item-not-found")];
  assert.deepEqual(await team.commands(), []);
});

test("a command and its private reply appear once, although the archive has neither", async (t) => {
  const server = new Server();
  const { team } = await server.connect(t);
  await team.send("Hello");
  const author = `<occupant-id xmlns="${NS.occupant}" id="of-${ANN}"/>`;
  server.intercept = (message) => {
    if (text(child(message, "body")) !== "/vote 2") return false;
    server.push(`<message from="${TEAM}/ann" type="groupchat" id="${attr(message, "id")}"><body>/vote 2</body>${author}${PRIVATE}</message>`);
    server.push(`<message from="${TEAM}" type="groupchat" id="reply"><body>Counted</body>${PRIVATE}</message>`);
    return true;
  };
  assert.equal((await team.send("/vote 2")).status, "sent");
  await until(() => team.messages.length === 3);
  server.commit(`${TEAM}/ben`, `<body>Forged</body>${PRIVATE}`);
  await until(() => team.messages.length === 4);
  const shown = team.messages.map(({ body, isOwn, isPrivate }) => [body, isOwn, isPrivate]);
  assert.deepEqual(shown, [["Hello", true, false], ["/vote 2", true, true], ["Counted", false, true], ["Forged", false, false]]);
});
