// The objects `test` and `t` of a plug-in's test file (testing.rs). Calls of `host` block until the server has responded.
// Most methods throw at once instead of rejecting their promise, so that a forgotten `await` cannot hide a failure.
(host, shiftDate) => {
  const WAIT_MS = 5000;
  // Enough for a bot's retries.
  const ANSWER_WAIT_MS = 15000;
  const MUC = "http://jabber.org/protocol/muc";
  // The ids of a bot's replies (bots/question.rs), and the notices of bots/conversations.rs and commands.rs.
  const REPLY_ID = /\.\d+\.[\da-f]{8}$/;
  const FAILURE_NOTICE = /^(?:Sorry, I could not answer that\. Please try again later|(\/\S+) (?:failed|did not finish in time))\.$/;
  const now = Date.now;
  /** The addresses of the test's own clients in rooms. */
  const occupants = new Set();
  /** For each client that has sent something since the last jump of the time, its `ping`. */
  const senders = new Set();
  let offset = 0;
  shiftDate(() => offset);
  const escape = (text) => String(text).replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
  const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
  const sorted = (_, value) => (isObject(value) ? Object.fromEntries(Object.keys(value).sort().map((key) => [key, value[key]])) : value);
  const show = (value) => String(JSON.stringify(value, sorted));

  function request(kind, input) {
    const { value, error } = JSON.parse(host(JSON.stringify({ [kind]: input })));
    if (error !== undefined) throw new Error(error);
    return value;
  }

  const api = (method, input) => request("api", { method, input });
  const isDraft = ({ active, id, xml }) => !active && (REPLY_ID.test(id) || (xml.includes("<replace ") && xml.includes("<no-store ")));

  /** Throws the handler's error if an answer is the server's notice of it. */
  function checkAnswer({ body, type, from }) {
    const [notice, command] = FAILURE_NOTICE.exec(body) ?? [];
    if (!notice) return;
    const lines = api("listPlugins", {}).items.flatMap(({ name }) => api("getPluginLog", { name }).lines);
    // A room hides which bot has answered.
    const handler = command ? `command ${command} ` : `bot ${type === "groupchat" ? "" : `${from.split("/")[0]} `}`;
    const failure = lines.findLast(({ text }) => text.startsWith(handler) && text.includes(" failed: "));
    if (failure) throw new Error(`the answer is "${notice}", because ${failure.text}`);
  }

  function user(name) {
    const { client, jid } = request("user", { name });
    const [unread, rooms] = [[], new Set()];
    let lastId = 0;

    function send(xml) {
      request("send", { client, xml });
      senders.add(ping);
      return Promise.resolve();
    }

    function take(wanted, matches, { skip = 0, wait = WAIT_MS } = {}) {
      const deadline = now() + wait;
      for (let index = skip; ; index++) {
        if (index === unread.length) {
          const stanza = now() < deadline && request("receive", { client, milliseconds: Math.max(0, deadline - now()) });
          if (!stanza) break;
          unread.push(stanza);
        }
        if (matches(unread[index])) return unread.splice(index, 1)[0];
      }
      const arrived = unread.map((stanza) => `\n  ${stanza.xml}`).join("") || " nothing";
      throw new Error(`${name} received no ${wanted} within ${wait / 1000} s. Unread:${arrived}`);
    }

    const next = (match) => Promise.resolve(typeof match === "function" ? take("matching stanza", match) : take(`stanza with ${show(match)}`, (stanza) => stanza.xml.includes(match)));

    function iq(type, payload, to) {
      const id = `test-${++lastId}`;
      send(`<iq type="${escape(type)}" id="${id}"${to ? ` to="${escape(to)}"` : ""}>${payload}</iq>`);
      return next((stanza) => stanza.name === "iq" && stanza.id === id && ["result", "error"].includes(stanza.type));
    }

    const message = (to, body) => send(`<message type="${rooms.has(to) ? "groupchat" : "chat"}" id="test-${++lastId}" to="${escape(to)}"><body>${escape(body)}</body></message>`);
    // The response shows that the server has processed the earlier stanzas.
    const ping = () => iq("get", '<ping xmlns="urn:xmpp:ping"/>', "localhost");
    const isFrom = (stanza, address) => stanza.from?.split("/")[0] === address;

    function expect(wanted, from, matches, options) {
      const stanza = take(`${wanted} from ${from}`, (it) => isFrom(it, from) && (it.type === "error" || matches(it)), options);
      if (stanza.type === "error") throw new Error(`${name} received an error: ${stanza.xml}`);
      return stanza;
    }

    function enter(room) {
      send(`<presence to="${escape(`${room}/${name}`)}"><x xmlns="${MUC}"><history maxstanzas="0"/></x></presence>`);
      return expect("presence", room, (stanza) => stanza.name === "presence" && stanza.from === `${room}/${name}` && !stanza.type);
    }

    function join(room) {
      let own;
      try {
        own = enter(room);
      } catch (error) {
        // Only the operator can create a room that a setting names. A plug-in's veto has another text, and stands.
        if (!error.message.includes("the room does not exist, and you cannot create it")) throw error;
        api("putRoom", { room, only_create: true, options: { members_only: false }, members: [{ user: jid.split("/")[0], affiliation: "owner" }] });
        own = enter(room);
      }
      occupants.add(own.from);
      // XEP-0045 §10.1.2: a new room is locked until its owner accepts the defaults.
      if (/code=.201./.test(own.xml)) iq("set", `<query xmlns="${MUC}#owner"><x xmlns="jabber:x:data" type="submit"/></query>`, room);
      rooms.add(room);
      return Promise.resolve(room);
    }

    function invite(room, bot) {
      ping();
      const skip = unread.length;
      send(`<message to="${escape(room)}"><x xmlns="${MUC}#user"><invite to="${escape(bot)}"/></x></message>`);
      expect(`presence of ${bot}`, room, (stanza) => stanza.name === "presence" && !stanza.type, { skip, wait: ANSWER_WAIT_MS });
      return Promise.resolve();
    }

    function answer(from, skip) {
      const isAnswer = (stanza) => stanza.body !== null && !isDraft(stanza) && !occupants.has(stanza.from);
      const stanza = expect("answer", from, isAnswer, { skip, wait: ANSWER_WAIT_MS });
      checkAnswer(stanza);
      return Promise.resolve(stanza);
    }

    function ask(to, body) {
      ping();
      message(to, body);
      return answer(to, unread.length);
    }

    send("<presence/>");
    ping();
    return Promise.resolve({ address: jid.split("/")[0], jid, send, message, iq, next, join, invite, ask, answer: (from) => answer(from, 0) });
  }

  function stubResponse({ status = 200, headers, delay = 0, error, json, text = JSON.stringify(json) ?? "", stream = [text], ...others }) {
    const [other] = Object.keys(others);
    if (other) throw new TypeError(`unknown field of a response "${other}": use status, headers, delay, json, text, stream, error`);
    const fields = Object.entries({ ...(json !== undefined && { "content-type": "application/json" }), ...headers });
    return { status, headers: Object.fromEntries(fields.map(([name, value]) => [name.toLowerCase(), String(value)])), delay, error, stream };
  }

  function stub(prefix, first = {}, ...later) {
    const number = request("stub", { prefix, responses: [first, ...later].map(stubResponse) });
    let position = 0;
    function next() {
      for (const deadline = now() + WAIT_MS; now() < deadline; request("sleep", { milliseconds: 10 })) {
        const received = request("stubbed", { stub: number, position });
        if (!received) continue;
        position++;
        return Promise.resolve(Object.defineProperty(received, "json", { get: () => JSON.parse(received.body) }));
      }
      throw new Error(`the plug-in did not request ${prefix} within ${WAIT_MS / 1000} s`);
    }
    return { next };
  }

  function advance(milliseconds) {
    if (!Number.isSafeInteger(milliseconds) || milliseconds < 0) throw new TypeError("advance() needs a whole number of milliseconds");
    for (const ping of senders) {
      try {
        ping();
      } catch {
        // The plug-in may have ended this session. The client's next use reports that.
      }
    }
    senders.clear();
    request("advance", { milliseconds });
    offset += milliseconds;
    return Promise.resolve();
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

  const operation = (_, method) => (typeof method === "string" && !["then", "toJSON"].includes(method) ? async (input = {}) => api(method, input) : undefined);

  const t = Object.freeze({
    user,
    register: (name) => Promise.resolve(request("register", { name })),
    sleep: (milliseconds) => Promise.resolve(request("sleep", { milliseconds })),
    advance,
    stub,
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
    run(index) {
      offset = 0;
      occupants.clear();
      return tests[index].run(t);
    },
  };
};
