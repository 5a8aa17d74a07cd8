// The objects `test` and `t` of a plug-in's test file (testing.rs). Calls of `host` block until the server has responded.
// Most methods throw at once instead of rejecting their promise, so that a forgotten `await` cannot hide a failure.
(host) => {
  const WAIT_MS = 5000;
  const escape = (text) => String(text).replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
  const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
  const sorted = (_, value) => (isObject(value) ? Object.fromEntries(Object.keys(value).sort().map((key) => [key, value[key]])) : value);
  const show = (value) => String(JSON.stringify(value, sorted));

  function request(kind, input) {
    const { value, error } = JSON.parse(host(JSON.stringify({ [kind]: input })));
    if (error !== undefined) throw new Error(error);
    return value;
  }

  function user(name) {
    const { client, jid } = request("user", { name });
    const unread = [];
    let lastId = 0;

    function send(xml) {
      request("send", { client, xml });
      return Promise.resolve();
    }

    function next(match) {
      const matches = typeof match === "function" ? match : (stanza) => stanza.xml.includes(match);
      const deadline = Date.now() + WAIT_MS;
      for (let index = 0; ; index++) {
        if (index === unread.length) {
          const stanza = Date.now() < deadline && request("receive", { client, milliseconds: Math.max(0, deadline - Date.now()) });
          if (!stanza) break;
          unread.push(stanza);
        }
        if (matches(unread[index])) return Promise.resolve(unread.splice(index, 1)[0]);
      }
      const wanted = typeof match === "function" ? "matching stanza" : `stanza with ${show(match)}`;
      const arrived = unread.map((stanza) => `\n  ${stanza.xml}`).join("") || " nothing";
      throw new Error(`${name} received no ${wanted} within ${WAIT_MS / 1000} s. Unread:${arrived}`);
    }

    function iq(type, payload, to) {
      const id = `test-${++lastId}`;
      send(`<iq type="${escape(type)}" id="${id}"${to ? ` to="${escape(to)}"` : ""}>${payload}</iq>`);
      return next((stanza) => stanza.name === "iq" && stanza.id === id && ["result", "error"].includes(stanza.type));
    }

    const message = (to, body) => send(`<message type="chat" id="test-${++lastId}" to="${escape(to)}"><body>${escape(body)}</body></message>`);
    send("<presence/>");
    // The response shows that the server has processed the presence.
    iq("get", '<ping xmlns="urn:xmpp:ping"/>', "localhost");
    return Promise.resolve({ address: jid.split("/")[0], jid, send, message, iq, next });
  }

  function fetch(path, { json, body = json === undefined ? "" : JSON.stringify(json), method = body ? "POST" : "GET", headers } = {}) {
    if (!/^\/\S*$/.test(path)) throw new TypeError(`${show(path)} is not the path of a route, such as "/count"`);
    const fields = Object.entries({ ...(json !== undefined && { "content-type": "application/json" }), ...headers });
    const lines = fields.map(([name, value]) => `${name}: ${value}\r\n`).join("");
    const response = request("fetch", { method: method.toUpperCase(), path, headers: lines, body });
    const end = response.indexOf("\r\n\r\n");
    if (end < 0) throw new Error("the server sent no HTTP response");
    const [first, ...head] = response.slice(0, end).split("\r\n");
    const [status, text] = [Number(first.split(" ")[1]), response.slice(end + 4)];
    const get = (name) => head.find((line) => line.toLowerCase().startsWith(`${name.toLowerCase()}:`))?.slice(name.length + 1).trim() ?? null;
    return Promise.resolve({ status, ok: status >= 200 && status < 300, headers: { get }, text: async () => text, json: async () => JSON.parse(text) });
  }

  const operation = (_, method) => (typeof method === "string" && !["then", "toJSON"].includes(method) ? async (input = {}) => request("api", { method, input }) : undefined);

  const t = Object.freeze({
    user,
    register: (name) => Promise.resolve(request("register", { name })),
    sleep: (milliseconds) => Promise.resolve(request("sleep", { milliseconds })),
    fetch,
    api: new Proxy({}, { get: operation }),
    equal(actual, expected) {
      if (show(actual) !== show(expected)) throw new Error(`expected ${show(expected)}, but got ${show(actual)}`);
    },
    ok(value, message) {
      if (value instanceof Promise) throw new TypeError("ok() got a promise: add await");
      if (!value) throw new Error(message ?? `expected a true value, but got ${show(value)}`);
    },
  });

  const log = (...values) => void request("print", { text: values.map((value) => (typeof value === "string" || value instanceof Error ? String(value) : show(value))).join(" ") });
  globalThis.console = { debug: log, log, info: log, warn: log, error: log };

  const tests = [];
  return {
    async collect(setup) {
      if (typeof setup !== "function") throw new TypeError("a test file must have `export default function (test) { ... }`");
      await setup((name, run) => {
        if (typeof name !== "string" || typeof run !== "function") throw new TypeError("test() needs a name and a function");
        tests.push({ name, run });
      });
      return tests.map((test) => test.name);
    },
    run: (index) => tests[index].run(t),
  };
};
