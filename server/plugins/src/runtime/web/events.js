// Events without a tree, and AbortController (DOM Standard §2, §3).
({ load }) => {
  class Event {
    target = null;
    constructor(type) {
      this.type = `${type}`;
    }
  }

  class EventTarget {
    /** For each type, the listeners and whether they run only once. */
    #listeners = new Map();
    addEventListener(type, listener, options) {
      if (!this.#listeners.has(type)) this.#listeners.set(type, new Map());
      const listeners = this.#listeners.get(type);
      if (!listener || listeners.has(listener) || options?.signal?.aborted) return;
      listeners.set(listener, options?.once);
      options?.signal?.addEventListener("abort", () => listeners.delete(listener));
    }
    removeEventListener(type, listener) {
      this.#listeners.get(type)?.delete(listener);
    }
    dispatchEvent(event) {
      event.target = this;
      const listeners = this.#listeners.get(event.type);
      for (const [listener, once] of [...(listeners ?? [])]) {
        if (!listeners.has(listener)) continue;
        if (once) listeners.delete(listener);
        try {
          if (typeof listener === "function") listener.call(this, event);
          else listener.handleEvent(event);
        } catch (error) {
          // This logs the error, and the other listeners still run.
          Promise.reject(error);
        }
      }
      return true;
    }
  }

  let abort;

  class AbortSignal extends EventTarget {
    #reason;
    onabort = null;
    static {
      abort = (signal, reason = new DOMException("the operation was aborted", "AbortError")) => {
        if (signal.aborted) return signal;
        signal.#reason = reason;
        signal.addEventListener("abort", signal.onabort);
        signal.dispatchEvent(new Event("abort"));
        return signal;
      };
    }
    get aborted() {
      return this.#reason !== undefined;
    }
    get reason() {
      return this.#reason;
    }
    throwIfAborted() {
      if (this.aborted) throw this.#reason;
    }
    static abort(reason) {
      return abort(new AbortSignal(), reason);
    }
    static timeout(milliseconds) {
      const signal = new AbortSignal();
      load("timers").setWeakTimeout(() => abort(signal, new DOMException(`the operation timed out after ${milliseconds} ms`, "TimeoutError")), milliseconds);
      return signal;
    }
    static any(sources) {
      const signal = new AbortSignal();
      for (const source of sources) {
        if (source.aborted) return abort(signal, source.reason);
        source.addEventListener("abort", () => abort(signal, source.reason), { signal });
      }
      return signal;
    }
  }

  class AbortController {
    signal = new AbortSignal();
    abort(reason) {
      abort(this.signal, reason);
    }
  }

  return { Event, EventTarget, AbortController, AbortSignal };
};
