// The object `plugin`, and the calls between it and Rust (engine.rs). docs/developers/plugins.md describes the interface.
// This script evaluates to a function, so that a plug-in cannot reach `host`.
(host, shared) => {
  const TEMPORARY = ["internal", "network", "outcome-unknown", "too-many-requests", "unavailable"];
  const isMissing = (value) => value === undefined || value === null;

  /** JSON that Rust accepts: cutting a string can leave half of a surrogate pair. */
  function encode(value) {
    const json = JSON.stringify(value);
    if (!json?.includes("\\ud")) return json;
    return JSON.stringify(value, (_, item) => (typeof item === "string" ? item.toWellFormed() : item));
  }

  const isElement = (value) => value instanceof shared.load("xml").Element;
  const xml = (...values) => shared.load("xml").xml(...values);

  /** The tree of a stanza is only built if a handler needs it. */
  class Stanza {
    #body;
    #tree;
    #element;
    #original;
    constructor({ body, ...fields }, tree) {
      this.#body = body ?? undefined;
      this.#tree = tree;
      Object.freeze(Object.assign(this, fields));
    }
    get element() {
      if (!this.#element) {
        this.#element = shared.load("xml").Element.from(JSON.parse(this.#tree));
        this.#original = this.#element.toString();
        Object.freeze(this.#element.attrs);
      }
      return this.#element;
    }
    get payload() {
      return this.element.child();
    }
    #bodyElement() {
      return this.element.all("body").find((body) => (body.namespace ?? "jabber:client") === "jabber:client");
    }
    get body() {
      return this.#element ? this.#bodyElement()?.text : this.#body;
    }
    set body(text) {
      if (text === this.body && (text ?? this.text).trim() === this.text) return;
      if (this.name !== "message" || typeof text !== "string") throw new TypeError("only the body of a message can be set, to a string");
      const body = this.#bodyElement();
      // Even if the text is the same: a filter that finds nothing in the body must not let other versions of it through.
      const isOtherVersion = (child) => child !== body && ["jabber:client body", "http://jabber.org/protocol/xhtml-im html"].includes(`${child.namespace} ${child.name}`);
      this.element.children = this.element.children.filter((child) => !isOtherVersion(child));
      if (body) body.text = text;
      else this.element.append(xml("body", {}, text));
    }
    toJSON() {
      return { ...this, body: this.body, xml: this.element.toString() };
    }
    static changes(stanza) {
      const current = stanza.#element?.toString();
      return current === stanza.#original ? undefined : current;
    }
  }

  class Verdict {
    constructor(verdict, reason, condition) {
      Object.assign(this, { verdict, reason: isMissing(reason) ? undefined : String(reason), condition });
    }
  }

  const NativePromise = Promise;
  const { then } = Promise.prototype;
  /** The call whose code is running. Its requests and timers count towards that call's limits, and end with it. */
  let current;
  /** The calls whose handlers have returned a promise that is pending, by id. */
  const running = new Map();
  const requests = new Map();
  let lastRequest = 0;

  /** Starts a request of the current call, and returns its id. */
  function send(kind, input, resolve, reject, bytes) {
    // Created here, so that its stack trace shows the caller.
    const error = new Error();
    const refusal = host.request(++lastRequest, kind, encode(input), bytes);
    if (refusal) throw Object.assign(error, { message: refusal });
    requests.set(lastRequest, { call: current, resolve, reject, error });
    return lastRequest;
  }

  function cancel(id) {
    if (requests.has(id)) host.cancel(requests.get(id).call.id, id);
    requests.delete(id);
  }

  /** Asks the node for something. `bytes` is a Uint8Array that accompanies the input. */
  function request(kind, input, signal, bytes) {
    return new NativePromise((resolve, reject) => {
      if (!signal) return send(kind, input, resolve, reject, bytes);
      if (signal.aborted) throw signal.reason;
      const abort = () => (cancel(id), reject(signal.reason));
      const after = (finish) => (value) => (signal.removeEventListener("abort", abort), finish(value));
      const id = send(kind, input, after(resolve), after(reject), bytes);
      signal.addEventListener("abort", abort);
    });
  }

  function settle(callId, id, json, type, bytes) {
    const { call, waker, resolve, reject, error } = requests.get(id);
    requests.delete(id);
    current = call.id === callId ? call : waker;
    if (type) reject(Object.assign(error, { message: json, type, temporary: TEMPORARY.includes(type) }));
    else resolve(bytes ? { ...JSON.parse(json), bytes } : JSON.parse(json));
  }

  /** Ends a call's requests and timers, and aborts its signal. */
  function end(callId, ids, message, name) {
    const [reason, ended] = [new DOMException(message, name), ids.map((id) => requests.get(id))];
    current = running.get(callId) ?? ended[0]?.call;
    if (running.delete(callId)) current.controller.abort(reason);
    ended.forEach((entry, index) => requests.delete(ids[index]) && entry.reject(reason));
  }

  /** Runs `work` as part of another call, right after the current one yields. If that call is over, the current one adopts the work. */
  function runAs(call, work) {
    const result = new NativePromise((resolve) => {
      requests.set(++lastRequest, { call, waker: current, resolve: () => resolve(NativePromise.try(work)) });
      host.wake(call.id, lastRequest);
    });
    return Object.assign(result, { then });
  }

  // A promise that several calls share, such as a mutex, must continue each of them as itself. The engine has no AsyncContext, and `await`
  // only uses then() if a promise's constructor is not the built-in one.
  const bind = (callback, call) => (call && typeof callback === "function" ? (value) => (call === current ? callback(value) : runAs(call, () => callback(value))) : callback);
  globalThis.Promise = NativePromise.prototype.constructor = new Proxy(NativePromise, {});
  NativePromise.prototype.then = function (onValue, onError) {
    return then.call(this, bind(onValue, current), bind(onError, current));
  };

  class Call {
    #controller;
    constructor(id) {
      this.id = id;
    }
    get controller() {
      return (this.#controller ??= new (shared.load("events").AbortController)());
    }
    get signal() {
      return this.controller.signal;
    }
    /** A request of this call, whichever call's code is running. */
    request(kind, input, signal) {
      const own = () => (this === current ? request(kind, input, signal) : NativePromise.reject(new Error("the handler that this belongs to has ended")));
      return this === current ? own() : NativePromise.resolve().then(() => runAs(this, own));
    }
  }

  const warnings = new Map();

  /** Logs a likely mistake, at most once a minute. */
  function warn(text) {
    if (Date.now() - warnings.get(text) < 60000) return;
    warnings.set(text, Date.now());
    host.log(true, text);
  }

  function verdict(method, ...fields) {
    if (current) current.unreturned = Object.assign(new Error(`the handler called plugin.${method}() but did not return it, so it had no effect`), { name: "" });
    if (current?.hasPassed) warn(host.describe(current.unreturned));
    return new Verdict(...fields);
  }

  /** The body and the headers of a request or a response. */
  function content({ json, text, html, body, headers = {} }) {
    const lower = Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), String(value)]));
    if (json !== undefined) return { body: encode(json), headers: { "content-type": "application/json", ...lower } };
    if ([text, html, body].some((part) => !isMissing(part) && typeof part !== "string")) throw new TypeError("a body must be a string: use json for other values");
    if (isMissing(html ?? text ?? body)) return { body: "", headers: lower };
    return { body: html ?? text ?? body, headers: { "content-type": `text/${isMissing(html) ? "plain" : "html"}; charset=utf-8`, ...lower } };
  }

  function checkKeys(object, what, known) {
    const other = Object.keys(object).find((key) => !known.includes(key));
    if (other) throw new TypeError(`unknown ${what} "${other}": use ${known.join(", ")}`);
  }

  async function fetch(url, options = {}) {
    checkKeys(options, "option of fetch()", ["method", "headers", "json", "body", "timeout", "signal"]);
    if (options.signal) return shared.load("fetch").fetchWithOptions(url, options);
    const { method = isMissing(options.json ?? options.body) ? "GET" : "POST", timeout } = options;
    const { status, headers, body } = await request("fetch", { url, method: method.toUpperCase(), timeout, ...content(options) });
    return {
      status,
      ok: status >= 200 && status < 300,
      headers: { get: (name) => headers[name.toLowerCase()] ?? null },
      text: async () => body,
      json: async () => JSON.parse(body),
    };
  }

  function signJwt(options) {
    checkKeys(options, "option of signJwt()", ["key", "header", "claims"]);
    const { key, header = {}, claims } = options;
    if (typeof key !== "string" || typeof claims !== "object") throw new TypeError("signJwt() needs a key in PEM, and an object of claims");
    return host.signJwt(key, encode(header), encode(claims));
  }

  // Most hooks end with this, so it is encoded only once.
  const PASS = Object.freeze({ verdict: "pass" });
  const PASS_JSON = encode(PASS);

  function hookResult(result) {
    if (result instanceof Verdict) return result;
    // `return false` would look like a refusal, and do nothing.
    if (result !== undefined && typeof result !== "object") throw new TypeError("a hook must return plugin.refuse(), plugin.drop() or nothing");
    return PASS;
  }

  // For each method of `plugin`: the argument of its handlers, and their result for Rust.
  const same = (input) => input;
  const ADAPTERS = {
    before: {
      argument: (input, tree) => (tree ? new Stanza(input, tree) : Object.freeze(input)),
      result(result, argument) {
        const xml = argument instanceof Stanza ? Stanza.changes(argument) : undefined;
        return xml ? { ...hookResult(result), xml } : hookResult(result);
      },
    },
    handle: {
      argument: (input, tree) => new Stanza(input, tree),
      result(result) {
        if (result instanceof Verdict) return result;
        if (isMissing(result) || isElement(result)) return { verdict: "pass", xml: result?.toString() };
        throw new TypeError("an IQ handler must return plugin.xml(), plugin.refuse() or nothing");
      },
    },
    on: { argument: same, result: () => ({}) },
    every: { argument: () => undefined, result: () => ({}) },
    pushService: {
      argument: same,
      result(result) {
        const { outcome, detail = "" } = typeof result === "string" ? { outcome: result } : (result ?? {});
        if (!["delivered", "gone"].includes(outcome)) throw new TypeError('a push service must return "delivered" or "gone", or throw for a retry');
        return { outcome, detail: String(detail) };
      },
      // A rate limit or a provider's outage is not a failure of the plug-in.
      recover(error) {
        const [outcome, seconds] = error?.retryAfter > 0 ? ["throttled", error.retryAfter] : ["failed", error?.backoff];
        return seconds > 0 ? { outcome, detail: String(error.message), seconds: Math.ceil(Math.min(seconds, 86400)) } : undefined;
      },
    },
    route: {
      argument: (input) => ({
        ...input,
        get json() {
          try {
            return JSON.parse(input.body);
          } catch {
            throw new Verdict("refuse", "the request body is not valid JSON", "bad-request");
          }
        },
      }),
      result(result) {
        if (isMissing(result)) return { status: 204, ...content({}) };
        if (result instanceof Verdict) return { status: result.condition === "bad-request" ? 400 : 403, ...content({ text: result.reason }) };
        if (typeof result !== "object") throw new TypeError("a route must return an object such as { json } or { status, text }");
        checkKeys(result, "field of a response", ["status", "headers", "json", "text", "html"]);
        return { status: result.status ?? 200, ...content(result) };
      },
    },
  };

  const handlers = [];
  let isSetUp = false;

  function register(method, name, options, handler, adapter = ADAPTERS[method]) {
    if (handler === undefined) [options, handler] = [{}, options];
    if (isSetUp) throw new Error(`${method}() must be called while the plug-in loads, not in a handler`);
    if (typeof handler !== "function") throw new TypeError(`the last argument of ${method}() must be a function`);
    const mistake = host.register(encode({ method, name, options }));
    if (mistake) throw new Error(mistake);
    handlers.push({ handler, adapter });
  }

  function invoke(id, index, json, tree) {
    isSetUp = true;
    const call = (current = new Call(id));
    const { handler, adapter } = handlers[index];
    const input = JSON.parse(json);
    const argument = adapter.argument(input, tree, call);
    const finish = (result) => {
      running.delete(id);
      call.hasPassed = !(result instanceof Verdict);
      if (call.hasPassed && call.unreturned) warn(host.describe(call.unreturned));
      const value = adapter.result(result, argument, call);
      host.finish(id, value === PASS ? PASS_JSON : encode(value));
    };
    const fail = (error) => {
      running.delete(id);
      const recovered = adapter.recover?.(error);
      if (recovered) host.finish(id, encode(recovered));
      else if (error instanceof Verdict && !adapter.recover) finish(error);
      else host.fail(id, error);
    };
    try {
      const result = adapter.second ? handler(argument, adapter.second(input, call)) : handler(argument);
      if (!(result instanceof NativePromise)) return finish(result);
      running.set(id, call);
      result.then(finish).catch(fail);
    } catch (error) {
      fail(error);
    }
  }

  function show(value) {
    if (value instanceof Error) return host.describe(value);
    if (typeof value !== "object" || isElement(value)) return String(value);
    try {
      return JSON.stringify(value);
    } catch {
      return String(value);
    }
  }

  const log = (isWarning) => (...values) => host.log(isWarning, values.map(show).join(" ").toWellFormed());
  globalThis.console = { debug: log(false), log: log(false), info: log(false), warn: log(true), error: log(true) };
  Object.assign(shared, { register, request, send, cancel, currentCall: () => current, warn, checkKeys, encode, hookResult, isMissing, NativePromise, Verdict });
  shared.define("fetch", "fetch", "Headers", "Request", "Response");
  shared.define("timers", "setTimeout", "setInterval", "clearTimeout", "clearInterval");

  const operation = (_, method) => (typeof method === "string" && !["then", "toJSON"].includes(method) ? (input = {}) => request("api", { method, input }) : undefined);

  function create(json) {
    const { name, settings, domains } = JSON.parse(json);
    return Object.freeze({
      name,
      settings: Object.freeze(settings),
      domains: Object.freeze(domains),
      before: (hook, options, handler) => register("before", hook, options, handler),
      handle: (stanza, options, handler) => register("handle", stanza, options, handler),
      on: (type, options, handler) => register("on", type, options, handler),
      every: (interval, options, handler) => register("every", interval, options, handler),
      route: (method, path, options, handler) => register("route", `${method} ${path}`, options, handler),
      pushService: (name, handler) => register("pushService", name, {}, handler),
      bot: (...values) => shared.load("bots")(...values),
      command: (...values) => shared.load("commands")(...values),
      signJwt,
      refuse: (reason, condition) => verdict("refuse", "refuse", reason, condition),
      drop: () => verdict("drop", "drop"),
      startDisabled: () => verdict("startDisabled", "disable"),
      api: new Proxy({}, { get: operation }),
      get store() {
        return shared.load("store");
      },
      locate: (address) => request("locate", String(address)),
      fetch,
      xml,
    });
  }

  return { create, invoke, settle, end };
};
