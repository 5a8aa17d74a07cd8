// URL and URLSearchParams (URL Standard §6), and FormData for text fields.
({ load }) => {
  const native = load("native");
  const PARTS = ["href", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash", "origin"];
  const text = (value) => `${value}`.toWellFormed();
  const parse = (url, base) => native.parseUrl(text(url), base === undefined ? base : text(base));
  const escape = (part) => encodeURIComponent(part).replace(/[!'()~]|%20/g, (found) => (found === "%20" ? "+" : `%${found.charCodeAt(0).toString(16).toUpperCase()}`));
  const matcher = (name, value) => (pair) => pair[0] === text(name) && (value === undefined || pair[1] === text(value));
  // The members that only this file uses.
  const [PAIRS, CHANGED] = [Symbol(), Symbol()];

  class Fields {
    constructor() {
      Object.defineProperties(this, { [PAIRS]: { value: [], writable: true }, [CHANGED]: { writable: true } });
    }
    append(name, value) {
      this[PAIRS].push([text(name), text(value)]);
      this[CHANGED]?.();
    }
    delete(name, value) {
      const matches = matcher(name, value);
      this[PAIRS] = this[PAIRS].filter((pair) => !matches(pair));
      this[CHANGED]?.();
    }
    set(name, value) {
      const first = this[PAIRS].find(matcher(name));
      if (!first) return this.append(name, value);
      first[1] = text(value);
      this[PAIRS] = this[PAIRS].filter((pair) => pair === first || pair[0] !== first[0]);
      this[CHANGED]?.();
    }
    get(name) {
      return this[PAIRS].find(matcher(name))?.[1] ?? null;
    }
    getAll(name) {
      return this[PAIRS].filter(matcher(name)).map((pair) => pair[1]);
    }
    has(name, value) {
      return this[PAIRS].some(matcher(name, value));
    }
    *entries() {
      for (let index = 0; index < this[PAIRS].length; index++) yield [...this[PAIRS][index]];
    }
  }

  /** Adds the methods that follow from `entries()` (Web IDL §3.7.9). */
  function makeIterable(type) {
    const methods = {
      [Symbol.toStringTag]: type.name,
      [Symbol.iterator]: type.prototype.entries,
      keys() {
        return this.entries().map((pair) => pair[0]);
      },
      values() {
        return this.entries().map((pair) => pair[1]);
      },
      forEach(callback, receiver) {
        for (const [name, value] of this) callback.call(receiver, value, name, this);
      },
    };
    for (const key of Reflect.ownKeys(methods)) Object.defineProperty(type.prototype, key, { value: methods[key], writable: true, configurable: true });
  }

  /** Appends the pairs of an iterable or a record. */
  function fill(target, init) {
    for (const [...pair] of init[Symbol.iterator] ? init : Object.entries(init)) {
      if (pair.length !== 2) throw new TypeError("each entry must be a pair of a name and a value");
      target.append(...pair);
    }
  }

  class FormData extends Fields {}

  class URLSearchParams extends Fields {
    constructor(init) {
      super();
      if (typeof init === "object" && init !== null) fill(this, init);
      else this[PAIRS] = native.parseQuery(text(init ?? "").replace(/^\?/, ""));
    }
    get size() {
      return this[PAIRS].length;
    }
    sort() {
      this[PAIRS].sort(([a], [b]) => (a > b) - (a < b));
      this[CHANGED]?.();
    }
    toString() {
      return this[PAIRS].map((pair) => pair.map(escape).join("=")).join("&");
    }
  }

  class URL {
    #parts;
    #query;
    constructor(url, base) {
      this.#parts = parse(url, base);
      // The URL is not quoted, because it may contain a secret.
      if (!this.#parts) throw new TypeError("Invalid URL");
    }
    static canParse(url, base) {
      return Boolean(parse(url, base));
    }
    static parse(url, base) {
      return URL.canParse(url, base) ? new URL(url, base) : null;
    }
    static {
      PARTS.forEach((part, index) => {
        function get() {
          return this.#parts[index];
        }
        function set(value) {
          this.#parts = part === "href" ? new URL(value).#parts : (native.changeUrl(this.href, part, text(value)) ?? this.#parts);
          if (this.#query) this.#query[PAIRS] = native.parseQuery(this.search.slice(1));
        }
        Object.defineProperty(this.prototype, part, { get, set: part === "origin" ? undefined : set, enumerable: true, configurable: true });
      });
    }
    get searchParams() {
      const write = () => (this.#parts = native.changeUrl(this.href, "search", this.#query.toString()));
      return (this.#query ??= Object.assign(new URLSearchParams(this.search), { [CHANGED]: write }));
    }
    get [Symbol.toStringTag]() {
      return "URL";
    }
    toString() {
      return this.href;
    }
    toJSON() {
      return this.href;
    }
  }

  [FormData, URLSearchParams].forEach(makeIterable);
  return { URL, URLSearchParams, FormData, makeIterable, fill };
};
