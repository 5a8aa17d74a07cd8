// structuredClone (HTML Standard §2.7.3), without transfers.
() => {
  const ERRORS = { EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError };
  const refusal = (what) => new DOMException(`${what} cannot be cloned`, "DataCloneError");

  /** The copy of an object, without the members that may refer back to it. */
  function create(value, clone) {
    if (Array.isArray(value)) return new Array(value.length);
    if (value instanceof Map) return new Map();
    if (value instanceof Set) return new Set();
    if (value instanceof Date) return new Date(value.getTime());
    if (value instanceof RegExp) return new RegExp(value.source, value.flags);
    if (value instanceof ArrayBuffer) return value.slice(0);
    if (ArrayBuffer.isView(value)) return new globalThis[value[Symbol.toStringTag]](clone(value.buffer), value.byteOffset, value.length ?? value.byteLength);
    if (value instanceof DOMException) return new DOMException(value.message, value.name);
    if (value instanceof Error) return Object.defineProperty(new (ERRORS[value.name] ?? Error)(value.message), "stack", { value: value.stack, writable: true });
    if ([Boolean, Number, String, BigInt].some((type) => value instanceof type)) return Object(value.valueOf());
    // Such as a promise or a URL, whose state is not in its properties.
    if (Symbol.toStringTag in value) throw refusal(`a ${value[Symbol.toStringTag]}`);
    return {};
  }

  function structuredClone(root, options) {
    if (options?.transfer?.length) throw new DOMException("transfers are not supported", "DataCloneError");
    const copies = new Map();
    function clone(value) {
      if (["function", "symbol"].includes(typeof value)) throw refusal(`a ${typeof value}`);
      if (typeof value !== "object" || value === null) return value;
      if (copies.has(value)) return copies.get(value);
      const copy = create(value, clone);
      copies.set(value, copy);
      // An assignment would take the key "__proto__" for the prototype.
      const add = (key, enumerable) => Object.defineProperty(copy, key, { value: clone(value[key]), enumerable, writable: true, configurable: true });
      if (copy instanceof Map) value.forEach((item, key) => copy.set(clone(key), clone(item)));
      else if (copy instanceof Set) value.forEach((item) => copy.add(clone(item)));
      else if (copy instanceof Error && Object.hasOwn(value, "cause")) add("cause", false);
      else if (Array.isArray(copy) || copy.constructor === Object) Object.keys(value).forEach((key) => add(key, true));
      return copy;
    }
    return clone(root);
  }

  return { structuredClone };
};
