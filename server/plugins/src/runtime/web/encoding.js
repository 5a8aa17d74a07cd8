// TextEncoder and TextDecoder (Encoding Standard §7), for UTF-8.
({ load }) => {
  const native = load("native");
  const LABELS = ["utf-8", "utf8", "unicode-1-1-utf-8", "unicode11utf8", "unicode20utf8", "x-unicode20utf8"];
  const NOTHING = new Uint8Array();
  const encode = (text) => native.encode(`${text}`.toWellFormed());

  /** The bytes of a BufferSource, without a copy. */
  function view(source) {
    if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength);
    if (source instanceof ArrayBuffer) return new Uint8Array(source);
    throw new TypeError("expected an ArrayBuffer or a typed array: use TextEncoder for a string");
  }

  function concat(chunks) {
    const all = new Uint8Array(chunks.reduce((sum, chunk) => sum + chunk.length, 0));
    let offset = 0;
    for (const chunk of chunks) {
      all.set(chunk, offset);
      offset += chunk.length;
    }
    return all;
  }

  class TextEncoder {
    encoding = "utf-8";
    encode(text = "") {
      return encode(text);
    }
    encodeInto(text, target) {
      const bytes = encode(text);
      let written = Math.min(bytes.length, target.length);
      while ((bytes[written] & 0xc0) === 0x80) written--;
      const whole = bytes.subarray(0, written);
      target.set(whole);
      return { read: native.decode(whole, true, false)[0].length, written };
    }
  }

  class TextDecoder {
    encoding = "utf-8";
    /** The beginning of a character that the next chunk completes. */
    #held = NOTHING;
    #hasBegun = false;
    constructor(label = "utf-8", options = {}) {
      if (!LABELS.includes(`${label}`.trim().toLowerCase())) throw new RangeError(`TextDecoder supports only UTF-8, not ${label}`);
      this.fatal = Boolean(options?.fatal);
      this.ignoreBOM = Boolean(options?.ignoreBOM);
    }
    decode(input = NOTHING, options = {}) {
      const [bytes, isLast] = [this.#held.length ? concat([this.#held, view(input)]) : view(input), !options?.stream];
      const [text, held = 0] = native.decode(bytes, isLast, this.fatal) ?? [];
      const hasMark = !this.#hasBegun && !this.ignoreBOM && text?.startsWith("\ufeff");
      this.#held = bytes.slice(bytes.length - held);
      this.#hasBegun = !isLast && (this.#hasBegun || text !== "");
      if (text === undefined) throw new TypeError("the data is not valid UTF-8");
      return hasMark ? text.slice(1) : text;
    }
  }

  return { TextEncoder, TextDecoder, encode, view, concat };
};
