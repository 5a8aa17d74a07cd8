// `crypto` (Web Cryptography API): random values, digests and HMAC.
({ load }) => {
  const native = load("native");
  const HASHES = ["SHA-1", "SHA-256", "SHA-384", "SHA-512"];
  const MAX_RANDOM_BYTES = 65536;
  const view = (source) => load("encoding").view(source);
  const secrets = new WeakMap();

  function supported(algorithm, names) {
    const name = String(algorithm?.name ?? algorithm);
    const found = names.find((own) => own.toUpperCase() === name.toUpperCase());
    if (!found) throw new DOMException(`${name} is not supported: use ${names.join(", ")}`, "NotSupportedError");
    return found;
  }

  class CryptoKey {
    type = "secret";
    get [Symbol.toStringTag]() {
      return "CryptoKey";
    }
  }

  /** The hash and the secret of a key. */
  function use(algorithm, key, usage) {
    supported(algorithm, ["HMAC"]);
    if (!secrets.has(key)) throw new TypeError("expected a key from importKey()");
    if (!key.usages.includes(usage)) throw new DOMException(`the key's usages do not include "${usage}"`, "InvalidAccessError");
    return [key.algorithm.hash.name, secrets.get(key)];
  }

  const subtle = {
    digest: async (algorithm, data) => native.digest(supported(algorithm, HASHES), view(data)).buffer,
    sign: async (algorithm, key, data) => native.sign(...use(algorithm, key, "sign"), view(data)).buffer,
    verify: async (algorithm, key, signature, data) => native.verify(...use(algorithm, key, "verify"), view(data), view(signature)),
    async importKey(format, data, algorithm, extractable, usages) {
      supported(format, ["raw"]);
      const name = supported(algorithm, ["HMAC"]);
      const hash = { name: supported(algorithm.hash, HASHES) };
      const secret = view(data).slice();
      // With a missing secret, anyone could sign.
      if (!secret.length) throw new DOMException("the key is empty", "DataError");
      const key = Object.assign(new CryptoKey(), { algorithm: { name, hash, length: 8 * data.byteLength }, extractable, usages: [...usages] });
      secrets.set(key, secret);
      return key;
    },
  };

  function getRandomValues(array) {
    if (!ArrayBuffer.isView(array) || !/int/i.test(array[Symbol.toStringTag])) throw new DOMException("expected a typed array of integers", "TypeMismatchError");
    if (array.byteLength > MAX_RANDOM_BYTES) throw new DOMException(`at most ${MAX_RANDOM_BYTES} bytes can be requested`, "QuotaExceededError");
    new Uint8Array(array.buffer, array.byteOffset, array.byteLength).set(native.random(array.byteLength));
    return array;
  }

  /** RFC 9562 §5.4. */
  function randomUUID() {
    const bytes = native.random(16);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    const hex = bytes.toHex();
    return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-${hex.slice(12, 16)}-${hex.slice(16, 20)}-${hex.slice(20)}`;
  }

  return { crypto: { subtle, getRandomValues, randomUUID }, CryptoKey };
};
