// The web standards as globals whose script (library.rs) is compiled at first use, so that other plug-ins do not pay for them.
(script) => {
  const loaded = {};
  const shared = { load: (name) => (loaded[name] ??= script(name)(shared)), define };

  function define(source, ...names) {
    for (const name of names) {
      // A plug-in may bring its own polyfill.
      const set = (value) => Object.defineProperty(globalThis, name, { value, writable: true });
      Object.defineProperty(globalThis, name, { configurable: true, get: () => shared.load(source)[name], set });
    }
  }

  globalThis.self = globalThis;
  define("clone", "structuredClone");
  define("crypto", "crypto", "CryptoKey");
  define("encoding", "TextEncoder", "TextDecoder");
  define("events", "Event", "EventTarget", "AbortController", "AbortSignal");
  define("pipes", "WritableStream", "TransformStream", "TextDecoderStream");
  define("streams", "ReadableStream");
  define("url", "URL", "URLSearchParams", "FormData");
  return shared;
};
