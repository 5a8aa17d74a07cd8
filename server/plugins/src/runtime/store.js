// `plugin.store`, over the requests of host/store.rs.
({ request, encode, warn, NativePromise }) => {
  const parseValue = (json) => (json === null ? undefined : JSON.parse(json));

  // These mistakes only warn, because existing plug-ins may have them.
  const checkExtra = (method, extra) => extra === undefined || warn(`store.${method}() has no options, and ignores its extra argument`);

  function checkItem(_, item) {
    const lost = [Set, Map, Promise].find((type) => item instanceof type);
    if (lost) warn(`the store holds JSON, so a ${lost.name} was stored as {}: ${lost === Promise ? "add await" : "convert it to an array"}`);
    return item;
  }

  function encodeValue(value) {
    const json = encode(value);
    if (json?.includes("{}")) JSON.stringify(value, checkItem);
    return json;
  }

  class Store {
    #user;
    constructor(user) {
      this.#user = user;
    }
    #request(kind, key, more) {
      if (typeof key !== "string") throw new TypeError("a key must be a string");
      // No other call can see this promise, so `await` may take its fast path.
      return Object.assign(request(kind, { user: this.#user, key, ...more }), { constructor: NativePromise });
    }
    user(address) {
      if (typeof address !== "string") throw new TypeError("store.user() needs the address of a user");
      return new Store(address);
    }
    async get(key, extra) {
      checkExtra("get", extra);
      return parseValue(await this.#request("get", key));
    }
    async set(key, value, extra) {
      checkExtra("set", extra);
      await this.#request("put", key, { value: encodeValue(value) });
    }
    async delete(key) {
      await this.#request("put", key);
    }
    async compareAndSet(key, expected, value, extra) {
      checkExtra("compareAndSet", extra);
      return this.#request("swap", key, { expected: encode(expected), value: encodeValue(value) });
    }
    async update(key, change, extra) {
      checkExtra("update", extra);
      for (;;) {
        // The updates of a key take turns on each node, so only those of other nodes cause a retry.
        const expected = await this.#request("lock", key);
        try {
          const value = change(parseValue(expected));
          if (value instanceof Promise) throw new TypeError("the function of update() must not be async");
          if (await this.#request("swap", key, { expected, value: encodeValue(value) })) return value;
        } finally {
          await this.#request("unlock", key);
        }
      }
    }
    async *entries(prefix = "", extra) {
      checkExtra("entries", extra);
      for (let after, more = true; more; ) {
        const page = await this.#request("list", prefix, { after });
        for (const [key, json] of page.rows) yield [(after = key), JSON.parse(json)];
        more = page.more;
      }
    }
  }

  return new Store();
};
