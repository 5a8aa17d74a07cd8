// The outcome of calls that other clients have made.

import assert from "node:assert/strict";
import { test } from "node:test";
import { summary } from "../page/text.js";
import { ANN, BEN, EVE, Server, TEAM, until } from "./server.js";

const step = (name, id, content = "") => `<${name} xmlns="urn:xmpp:jingle-message:0" id="${id}">${content}</${name}>`;
const BUSY = `<reason xmlns="urn:xmpp:jingle:1"><busy/></reason>`;

test("a call shows its outcome, live and after a reload", async (t) => {
  const server = new Server();
  const { chat, ben } = await server.connect(t);
  const calls = [
    ["Call", BEN],
    ["Missed call", BEN, [BEN, "retract"]],
    ["Answered call", BEN, [ANN, "proceed"], [BEN, "retract"]],
    ["Answered call", BEN, [ANN, "reject"], [ANN, "proceed"]],
    ["Declined call", BEN, [ANN, "reject"], [BEN, "retract"]],
    ["Missed call", BEN, [ANN, "reject", BUSY]],
    ["Call", BEN, [BEN, "proceed"], [EVE, "retract"]],
    ["Unanswered call", ANN, [ANN, "retract"]],
    ["Answered call", ANN, [BEN, "proceed"]],
  ];
  for (const [id, [, caller, ...steps]] of calls.entries()) {
    for (const [from, name, content] of [[caller, "propose"], ...steps]) {
      server.commit(`${from}/phone`, step(name, `c${id}`, content), { to: from === ANN ? BEN : ANN });
    }
  }
  await until(() => ben.messages[calls.length - 1]?.callOutcome);
  assert.deepEqual(ben.messages.map(summary), calls.map(([expected]) => expected));
  chat.close();
  const { items } = await (await server.connect(t)).ben.history();
  assert.deepEqual(items.map(summary), calls.map(([expected]) => expected));
});

test("a group's call is missed although someone else has answered it", async (t) => {
  const server = new Server();
  const invites = (name, id = "") => `<${name} xmlns="urn:xmpp:call-invites:0" id="${id}"/>`;
  const id = server.commit(`${TEAM}/ben`, invites("invite"));
  server.commit(`${TEAM}/eve`, invites("accept", id), { user: EVE });
  server.commit(`${TEAM}/ben`, invites("retract", id));
  const { team } = await server.connect(t);
  assert.deepEqual((await team.history()).items.map(summary), ["Missed call"]);
});
