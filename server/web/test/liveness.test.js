// Dead and slow connections, in simulated time. tests/interop/clients/phone.mjs uses a browser and a real server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { BEN, Server, bodies } from "./server.js";

async function setUp(t, visibilityState = "visible") {
  const [server, states] = [new Server(), []];
  const document = Object.assign(new EventTarget(), { visibilityState });
  const connection = Object.assign(new EventTarget(), { type: "wifi" });
  globalThis.document = document;
  Object.defineProperty(globalThis, "navigator", { configurable: true, value: { connection } });
  let now = 0;
  t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
  t.mock.method(performance, "now", () => now);
  async function pass(seconds) {
    for (const end = now + seconds * 1000; now < end; ) {
      for (let count = 0; count < 40; count += 1) await turn();
      now += 500;
      t.mock.timers.tick(500);
    }
  }
  const client = await server.connect(t);
  client.chat.on("state", (state) => states.push(state));
  await pass(1);
  return { ...client, server, states, document, connection, pass };
}

/** Holds back the server's frames, as one large frame does on a slow line. Returns a function that delivers them. */
function hold(socket) {
  const [deliver, held] = [socket.onmessage, []];
  socket.onmessage = (event) => held.push(event);
  return () => held.forEach((socket.onmessage = deliver));
}

const wake = ({ document }) =>
  Object.assign(document, { visibilityState: "visible" }).dispatchEvent(new Event("visibilitychange"));
const move = ({ connection }) => Object.assign(connection, { type: "cellular" }).dispatchEvent(new Event("change"));

for (const [when, visibility, seconds, act] of [
  ["after sleep", "hidden", 7, wake],
  ["on another network", "hidden", 7, move],
  ["when the user writes", "visible", 7, ({ ben }) => ben.send("hello")],
  ["on an idle page", "visible", 17, () => {}],
  ["in the background", "hidden", 62, () => {}],
]) {
  test(`a dead connection is replaced within ${seconds} s ${when}`, async (t) => {
    const phone = await setUp(t, visibility);
    phone.server.socket.isCut = true;
    phone.server.say(BEN, "missed");
    act(phone);
    await phone.pass(seconds);
    assert.deepEqual(phone.states, ["reconnecting", "online"]);
    assert.deepEqual(bodies(phone.messages.filter(({ isOwn }) => !isOwn)), ["missed"]);
  });
}

for (const [transfer, start] of [
  ["download", ({ chat }) => chat.canChangePassword()],
  ["upload", ({ ben }) => ben.send("long ".repeat(5000))],
]) {
  test(`a slow ${transfer} keeps its connection`, async (t) => {
    const phone = await setUp(t);
    const { server, states, connection, pass } = phone;
    let release;
    // The response to the probe that went first still arrives.
    server.intercept = () => void setImmediate(() => (release ??= hold(server.socket)));
    const done = start(phone);
    await pass(1);
    connection.dispatchEvent(new Event("change"));
    await pass(45);
    release();
    await pass(20);
    assert.deepEqual(states, []);
    await done;
  });
}
