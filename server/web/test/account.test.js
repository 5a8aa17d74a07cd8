// Web Push and password changes, against the model in server.js and a model of the browser's PushManager.

import assert from "node:assert/strict";
import { test } from "node:test";
import { describeDevice } from "../lib/login.js";
import { NS, attr, child, text } from "../lib/xml.js";
import { ANN, Server, error, fieldsOf, memoryStorage, until } from "./server.js";

class PushManager {
  subscription = null;
  host = "push.example";
  /** `subscribe` waits for this. */
  permission;
  #count = 0;

  async getSubscription() {
    return this.subscription;
  }

  async subscribe({ applicationServerKey }) {
    assert.equal(this.subscription, null, "a browser refuses a second subscription");
    await this.permission?.();
    const endpoint = `https://${this.host}/${(this.#count += 1)}`;
    return (this.subscription = {
      endpoint,
      options: { applicationServerKey: applicationServerKey.buffer },
      toJSON: () => ({ endpoint, keys: { p256dh: "public", auth: "shared" } }),
      unsubscribe: async () => void (this.subscription = null),
    });
  }
}

function setUp(t) {
  const server = new Server();
  server.features[ANN].push(NS.webPush);
  const registration = { pushManager: new PushManager() };
  Object.defineProperty(globalThis, "navigator", { configurable: true, value: { serviceWorker: { getRegistrations: async () => [registration] } } });
  t.after(() => delete globalThis.navigator);
  return { server, registration, browser: registration.pushManager, endpoints: () => [...server.pushes.values()] };
}

test("each session registers the subscription, and a new server key replaces it", async (t) => {
  const { server, registration, browser, endpoints } = setUp(t);
  const { chat } = await server.connect(t);
  assert.equal(chat.features.push, true);
  await chat.enablePush(registration);
  const requests = () => server.received.flatMap((it) => child(it, "enable", NS.push) ?? []);
  const fields = { FORM_TYPE: `${NS.pubsub}#publish-options`, service: "webpush", endpoint: "https://push.example/1", p256dh: "public", auth: "shared" };
  assert.deepEqual([attr(requests()[0], "jid"), fieldsOf(requests()[0])], ["x.org", fields]);
  server.crash();
  await until(() => requests().length === 2);
  assert.deepEqual(endpoints(), ["https://push.example/1"]);
  server.pushKey = "BAED";
  server.crash();
  await until(() => endpoints().join() === "https://push.example/2");
  await chat.disablePush();
  assert.deepEqual([endpoints(), browser.subscription], [[], null]);
});

for (const isOnline of [true, false]) {
  test(`a logout ends the subscription of an earlier visit, ${isOnline ? "online" : "offline"}`, async (t) => {
    const { server, registration, browser, endpoints } = setUp(t);
    const earlier = (await server.connect(t)).chat;
    await earlier.enablePush(registration);
    earlier.close();
    const { chat } = await server.connect(t, { url: ["ws://up"], token: () => (server.socket.isOffline ? new Promise(() => {}) : "secret") });
    if (!isOnline) {
      globalThis.WebSocket.prototype.isOffline = true;
      server.crash();
      await until(() => chat.state === "reconnecting");
    }
    await chat.logout();
    assert.deepEqual([browser.subscription, chat.state, endpoints().length], [null, "closed", isOnline ? 0 : 1]);
  });
}

test("a logout ends a subscription that is still being made, but not the application's own", async (t) => {
  const { server, registration, browser, endpoints } = setUp(t);
  const { chat } = await server.connect(t);
  browser.permission = () => chat.logout();
  await chat.enablePush(registration);
  assert.deepEqual([browser.subscription, endpoints()], [null, []]);
  const own = await browser.subscribe({ applicationServerKey: new Uint8Array([4, 4]) });
  await (await server.connect(t)).chat.logout();
  assert.equal(browser.subscription, own);
});

test("a refused permission or push service leaves no subscription", async (t) => {
  const { server, registration, browser } = setUp(t);
  const { chat } = await server.connect(t);
  browser.host = "elsewhere.example";
  await assert.rejects(chat.enablePush(registration), { code: "not-allowed" });
  assert.equal(browser.subscription, null);
  browser.permission = () => Promise.reject(new DOMException("denied", "NotAllowedError"));
  await assert.rejects(chat.enablePush(registration), { code: "not-allowed" });
});

for (const outcome of ["confirmed", "unconfirmed", "refused"]) {
  test(`the device stays logged in after a password change that is ${outcome}`, async (t) => {
    const server = new Server();
    const storage = memoryStorage();
    const { chat } = await server.connect(t, { password: "secret", storage });
    server.intercept = (stanza) => {
      const password = text(child(child(stanza, "query", NS.register), "password"));
      if (!password || password === server.secret) return false;
      if (outcome === "refused") return !server.push(`<iq id="${attr(stanza, "id")}" type="error">${error("not-acceptable")}</iq>`);
      Object.assign(server, { secret: password, deviceToken: "next-token" });
      return outcome === "unconfirmed" && !server.crash();
    };
    assert.equal(await chat.changePassword("new secret").catch(({ code }) => code), outcome === "refused" ? "not-acceptable" : undefined);
    assert.doesNotMatch([...storage.saved].join(), /secret/);
    chat.close();
    assert.equal((await server.connect(t, { storage })).chat.state, "online");
  });
}

test("a wrong or empty current password changes nothing, even with a saved token", async (t) => {
  const server = new Server();
  const { chat } = await server.connect(t, { password: "secret", storage: memoryStorage() });
  for (const current of ["a guess", ""]) await assert.rejects(chat.changePassword("new secret", current), { code: "not-authorized" });
  assert.ok(!server.received.some((stanza) => child(stanza, "query", NS.register)));
});

for (const [reason, expected] of [["your access is suspended: log in", "closed"], ["too many stanzas", "reconnecting"]]) {
  test(`after the stream error "${reason}", the chat is ${expected} and keeps its token`, async (t) => {
    const [server, storage, states] = [new Server(), memoryStorage(), []];
    const { chat } = await server.connect(t, { password: "secret", storage });
    chat.on("state", (state) => states.push(state));
    server.socket.onmessage({ data: `<error xmlns="${NS.stream}"><policy-violation/><text>${reason}</text></error>` });
    await until(() => states.length > 0);
    assert.deepEqual([states[0], storage.saved.size], [expected, 1]);
  });
}

test("devices are named after their browser and system", () => {
  const agents = {
    "Firefox on Linux": "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0",
    "Edge on Windows": "Mozilla/5.0 (Windows NT 10.0) AppleWebKit/537.36 Chrome/126.0.0.0 Safari/537.36 Edg/126.0.0.0",
    "Chrome on Android": "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 Chrome/126.0.0.0 Mobile Safari/537.36",
    "Safari on iPhone": "Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X) Version/17.5 Mobile/15E148 Safari/604.1",
    "": "Node.js/22",
  };
  for (const [name, agent] of Object.entries(agents)) assert.equal(describeDevice(agent), name);
});
