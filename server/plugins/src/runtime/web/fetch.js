// The streaming fetch() and its classes (Fetch Standard §5), over the requests "open", "read" and "close" of host/fetch.rs.
({ load, request, currentCall, isMissing }) => {
  const { TextDecoder, encode, view, concat } = load("encoding");
  const { AbortController, AbortSignal } = load("events");
  const { disturbed } = load("streams");
  const { URL, URLSearchParams, FormData, makeIterable, fill } = load("url");
  const METHODS = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];
  const EMPTY_STATUSES = [204, 205, 304];

  // A plug-in may replace the global class with web-streams-polyfill, whose pipes accept only its own streams.
  const createStream = (source) => new globalThis.ReadableStream(source, { highWaterMark: 0 });
  const isStream = (value) => typeof value?.getReader === "function";
  // The standard offers no way to ask for this. `_disturbed` is the polyfill's field.
  const isDisturbed = (stream) => disturbed.has(stream) || stream?._disturbed === true;

  function streamOf(chunks) {
    return createStream({
      start(controller) {
        for (const chunk of chunks) controller.enqueue(chunk);
        controller.close();
      },
    });
  }

  function headerName(name) {
    if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name)) throw new TypeError(`${JSON.stringify(name)} is not a header name`);
    return `${name}`.toLowerCase();
  }

  function headerValue(name, value) {
    const text = `${value}`.trim();
    if (/[\0\r\n]/.test(text)) throw new TypeError(`the value of the header ${name} contains a line break or a null character`);
    return text;
  }

  class Headers {
    #values = new Map();
    constructor(init) {
      if (!isMissing(init)) fill(this, init);
    }
    append(name, value) {
      name = headerName(name);
      this.#values.set(name, [...(this.#values.get(name) ?? []), headerValue(name, value)]);
    }
    set(name, value) {
      this.#values.set(headerName(name), [headerValue(name, value)]);
    }
    delete(name) {
      this.#values.delete(headerName(name));
    }
    get(name) {
      return this.#values.get(headerName(name))?.join(", ") ?? null;
    }
    has(name) {
      return this.#values.has(headerName(name));
    }
    getSetCookie() {
      return [...(this.#values.get("set-cookie") ?? [])];
    }
    entries() {
      const pairs = (name) => (name === "set-cookie" ? this.getSetCookie() : [this.#values.get(name).join(", ")]).map((value) => [name, value]);
      return [...this.#values.keys()].sort().flatMap(pairs).values();
    }
  }
  makeIterable(Headers);

  /** The content of a body, as bytes or a stream, and its media type (§5.2). */
  function extract(body) {
    if (isMissing(body) || isStream(body)) return [body ?? null];
    if (body instanceof ArrayBuffer || ArrayBuffer.isView(body)) return [view(body).slice()];
    if (body instanceof URLSearchParams) return [encode(body), "application/x-www-form-urlencoded;charset=UTF-8"];
    if (!(body instanceof FormData)) return [encode(body), "text/plain;charset=UTF-8"];
    // RFC 7578.
    const boundary = load("native").random(16).toHex();
    const part = ([name, value]) => `--${boundary}\r\nContent-Disposition: form-data; name="${name.replace(/["\r\n]/g, encodeURIComponent)}"\r\n\r\n${value}\r\n`;
    return [encode(`${[...body].map(part).join("")}--${boundary}--\r\n`), `multipart/form-data; boundary=${boundary}`];
  }

  let split;
  let consume;

  class Body {
    /** Bytes become a stream only if someone asks for one. */
    #content;
    #isUsed = false;
    constructor(body, headers) {
      const [content, type] = extract(body);
      this.#content = content;
      this.headers = new Headers(headers);
      if (type && !this.headers.has("content-type")) this.headers.set("content-type", type);
    }
    static {
      /** The content for a clone. */
      split = (body) => {
        body.#checkUnused();
        if (!isStream(body.#content)) return body.#content;
        const [own, other] = body.#content.tee();
        body.#content = own;
        return other;
      };
      /** The whole content. Clones may share these bytes. */
      consume = async (body) => {
        body.#checkUnused();
        body.#isUsed = body.#content !== null;
        return isStream(body.#content) ? concat((await Array.fromAsync(body.#content)).map(view)) : (body.#content ?? new Uint8Array());
      };
    }
    #checkUnused() {
      if (this.bodyUsed) throw new TypeError("the body has been read already");
    }
    get body() {
      if (this.#content instanceof Uint8Array) this.#content = streamOf(this.#isUsed || !this.#content.length ? [] : [this.#content]);
      return this.#content;
    }
    get bodyUsed() {
      return this.#isUsed || isDisturbed(this.#content);
    }
    async bytes() {
      const isShared = !isStream(this.#content);
      const bytes = await consume(this);
      return isShared ? bytes.slice() : bytes;
    }
    async arrayBuffer() {
      return (await this.bytes()).buffer;
    }
    async text() {
      return new TextDecoder().decode(await consume(this));
    }
    async json() {
      return JSON.parse(await this.text());
    }
  }

  class Request extends Body {
    constructor(input, init) {
      const base = input instanceof Request ? input : undefined;
      super(init?.body ?? (base && split(base)), init?.headers ?? base?.headers);
      const method = `${init?.method ?? base?.method ?? "GET"}`;
      this.url = new URL(base?.url ?? input).href;
      this.method = METHODS.find((own) => own === method.toUpperCase()) ?? method;
      this.redirect = init?.redirect ?? base?.redirect ?? "follow";
      this.signal = init?.signal ?? base?.signal ?? new AbortSignal();
      if (["GET", "HEAD"].includes(this.method) && this.body) throw new TypeError(`a ${this.method} request cannot have a body`);
    }
    clone() {
      return new Request(this);
    }
  }

  class Response extends Body {
    url = "";
    redirected = false;
    constructor(body, init) {
      super(body, init?.headers);
      this.status = init?.status ?? 200;
      this.statusText = init?.statusText ?? "";
    }
    static json(value, init) {
      const headers = new Headers(init?.headers);
      if (!headers.has("content-type")) headers.set("content-type", "application/json");
      return new Response(JSON.stringify(value), { ...init, headers });
    }
    get ok() {
      return this.status >= 200 && this.status < 300;
    }
    clone() {
      return Object.assign(new Response(split(this), this), { url: this.url, redirected: this.redirected });
    }
  }

  /** Callers tell a network error from an abort by its class. */
  function networkError(error) {
    throw error?.type ? Object.setPrototypeOf(error, TypeError.prototype) : error;
  }

  /** A body that the node holds for `call`. */
  function openBody(call, id, signal) {
    let abort;
    const forget = () => signal.removeEventListener("abort", abort);
    const reading = new AbortController();
    function close() {
      forget();
      reading.abort();
      // This fails only if the call has ended, which has closed the body too.
      call.request("close", id).catch(() => {});
    }
    function start(controller) {
      abort = () => {
        controller.error(signal.reason);
        close();
      };
      if (signal.aborted) abort();
      else signal.addEventListener("abort", abort);
    }
    async function pull(controller) {
      const chunk = await call.request("read", id, reading.signal).catch(networkError);
      if (chunk !== null) return controller.enqueue(chunk.bytes);
      forget();
      controller.close();
    }
    return createStream({ start, pull, cancel: close });
  }

  async function fetch(input, init) {
    const own = new Request(input, init);
    const { url, method, redirect, signal } = own;
    // This stays in the heap until the response arrives, so the memory limit also bounds the node's copies. Clones need bytes of their own.
    const content = await (input instanceof Request ? own.bytes() : consume(own));
    const call = currentCall();
    const opening = request("open", { url, method, redirect, headers: Object.fromEntries(own.headers) }, signal, content);
    const { bytes, stream, redirected, url: last, ...head } = await opening.catch(networkError);
    const isEmpty = method === "HEAD" || EMPTY_STATUSES.includes(head.status);
    const response = new Response(isEmpty ? null : stream ? openBody(call, stream, signal) : bytes, head);
    return Object.assign(response, { url: last, redirected });
  }

  /** `plugin.fetch` with a signal. */
  function fetchWithOptions(url, { json, timeout, ...init }) {
    const headers = new Headers(init.headers);
    if (json !== undefined && !headers.has("content-type")) headers.set("content-type", "application/json");
    const body = json === undefined ? init.body : JSON.stringify(json);
    const signal = isMissing(timeout) ? init.signal : AbortSignal.any([init.signal, AbortSignal.timeout(timeout)]);
    return fetch(url, { ...init, method: init.method ?? (isMissing(body) ? "GET" : "POST"), headers, body, signal });
  }

  return { fetch, fetchWithOptions, Headers, Request, Response };
};
