// WritableStream, TransformStream and piping (Streams Standard §4.9.1, §5, §6), as far as packages need them to read a response.
// Queues count chunks, and ignore a strategy's `size`. For the whole standard, a plug-in bundles web-streams-polyfill.
({ load }) => {
  const { ReadableStream } = load("streams");
  const ignore = () => {};

  /** A promise whose rejection is not logged, because nothing needs to await it. */
  function deferred() {
    const result = Promise.withResolvers();
    result.promise.catch(ignore);
    return result;
  }

  class WritableStream {
    #sink;
    #controller;
    #highWaterMark;
    #writer;
    /** The last call of the sink, which gets one at a time. */
    #tail;
    #queued = 0;
    /** Pending while the queue is full. */
    #ready = deferred();
    #closed = deferred();
    /** "open", "closing" while chunks are left, "closed" or "errored". */
    #state = "open";
    #error;

    constructor(sink = {}, { highWaterMark = 1 } = {}) {
      this.#sink = sink;
      this.#highWaterMark = highWaterMark;
      this.#controller = { error: (error) => this.#fail(error) };
      if (highWaterMark > 0) this.#ready.resolve();
      this.#tail = Promise.resolve(sink.start?.(this.#controller)).catch((error) => this.#fail(error));
    }

    get #isOver() {
      return ["closed", "errored"].includes(this.#state);
    }

    #fail(error) {
      if (this.#isOver) return;
      this.#state = "errored";
      this.#error = error;
      this.#ready.reject(error);
      this.#ready = this.#closed;
      this.#closed.reject(error);
    }

    /** Runs `work` after the earlier calls of the sink, unless one of them fails. */
    #enqueue(work) {
      const result = this.#tail.then(() => (this.#state === "errored" ? Promise.reject(this.#error) : work()));
      this.#tail = result.catch((error) => this.#fail(error));
      return result;
    }

    #checkOpen() {
      if (this.#state === "errored") throw this.#error;
      if (this.#state !== "open") throw new TypeError("the stream is closed");
    }

    async #write(chunk) {
      this.#checkOpen();
      if (++this.#queued === this.#highWaterMark) this.#ready = deferred();
      await this.#enqueue(() => this.#sink.write?.(chunk, this.#controller));
      if (--this.#queued < this.#highWaterMark && !this.#isOver) this.#ready.resolve();
    }

    async #close() {
      this.#checkOpen();
      this.#state = "closing";
      this.#ready.resolve();
      await this.#enqueue(() => this.#sink.close?.());
      if (this.#state === "errored") throw this.#error;
      this.#state = "closed";
      this.#closed.resolve();
    }

    async #abort(reason) {
      if (this.#isOver) return;
      this.#fail(reason);
      await this.#tail;
      await this.#sink.abort?.(reason);
    }

    #checkUnlocked() {
      if (this.locked) throw new TypeError("the stream is locked: it has a writer already");
    }

    get locked() {
      return Boolean(this.#writer);
    }

    async close() {
      this.#checkUnlocked();
      await this.#close();
    }

    async abort(reason) {
      this.#checkUnlocked();
      await this.#abort(reason);
    }

    getWriter() {
      this.#checkUnlocked();
      const stream = this;
      const whileHeld = (work) => (value) => (this.#writer === writer ? work(value) : Promise.reject(new TypeError("the writer has been released")));
      const writer = {
        closed: this.#closed.promise,
        get ready() {
          return stream.#ready.promise;
        },
        get desiredSize() {
          if (stream.#state === "errored") return null;
          return stream.#state === "closed" ? 0 : stream.#highWaterMark - stream.#queued;
        },
        write: whileHeld((chunk) => this.#write(chunk)),
        close: whileHeld(() => this.#close()),
        abort: whileHeld((reason) => this.#abort(reason)),
        releaseLock: () => {
          if (this.#writer === writer) this.#writer = undefined;
        },
      };
      return (this.#writer = writer);
    }
  }

  class TransformStream {
    #readable;
    #writable;

    constructor(transformer = {}, writableStrategy = {}, { highWaterMark = 0 } = {}) {
      let input;
      let output;
      let isOutputOpen = true;
      /** Pending while the readable side wants no chunk. */
      let demand = deferred();

      function failInput(error) {
        isOutputOpen = false;
        input.error(error);
        demand.reject(error);
      }

      function closeOutput() {
        if (isOutputOpen) output.close();
        isOutputOpen = false;
      }

      const controller = {
        get desiredSize() {
          return output.desiredSize;
        },
        enqueue(chunk) {
          // The previous promise may have a waiting write. If the output still wants more, `pull` resolves the new one.
          demand.resolve();
          demand = deferred();
          output.enqueue(chunk);
        },
        error(error) {
          output.error(error);
          failInput(error);
        },
        terminate() {
          closeOutput();
          failInput(new TypeError("the stream has been terminated"));
        },
      };

      /** Calls the transformer. Its exception fails both sides. */
      async function guard(work) {
        try {
          await work();
        } catch (error) {
          controller.error(error);
          throw error;
        }
      }

      const started = deferred();
      const source = {
        start: (own) => ((output = own), started.promise),
        pull: () => demand.resolve(),
        cancel(reason) {
          failInput(reason);
          return transformer.cancel?.(reason);
        },
      };
      const sink = {
        start: (own) => ((input = own), started.promise),
        async write(chunk) {
          await demand.promise;
          await guard(() => (transformer.transform ? transformer.transform(chunk, controller) : controller.enqueue(chunk)));
        },
        async close() {
          await guard(() => transformer.flush?.(controller));
          closeOutput();
        },
        async abort(reason) {
          if (isOutputOpen) await guard(() => transformer.cancel?.(reason));
          controller.error(reason);
        },
      };
      this.#writable = new WritableStream(sink, writableStrategy);
      this.#readable = new ReadableStream(source, { highWaterMark });
      started.resolve(transformer.start?.(controller));
    }

    get readable() {
      return this.#readable;
    }

    get writable() {
      return this.#writable;
    }
  }

  /** Encoding Standard §7.5. It builds on the global class, so that it also works with a bundled polyfill. */
  class TextDecoderStream {
    constructor(label, options) {
      const decoder = new (load("encoding").TextDecoder)(label, options);
      const emit = (text, controller) => text && controller.enqueue(text);
      const { readable, writable } = new globalThis.TransformStream({
        transform: (chunk, controller) => emit(decoder.decode(chunk, { stream: true }), controller),
        flush: (controller) => emit(decoder.decode(), controller),
      });
      Object.assign(this, { readable, writable, encoding: decoder.encoding, fatal: decoder.fatal, ignoreBOM: decoder.ignoreBOM });
    }
  }

  /** Locks both streams immediately, and throws if one of them is locked. */
  function pipe(source, destination, options) {
    if (typeof destination?.getWriter !== "function") throw new TypeError("the destination of a pipe must be a WritableStream");
    if (source.locked || destination.locked) throw new TypeError("a locked stream cannot be piped");
    return transfer(source.getReader(), destination.getWriter(), options ?? {});
  }

  async function transfer(reader, writer, { preventClose, preventAbort, preventCancel, signal }) {
    /** The first reason to stop. Each names the sides that must be told. */
    const stopped = Promise.withResolvers();
    let isStopped = false;
    let lastWrite;

    const stop = (outcome) => {
      isStopped = true;
      stopped.resolve(outcome);
    };
    const onSignal = () => stop({ error: signal.reason, aborts: true, cancels: true });
    const onSourceError = (error) => stop({ error, aborts: true });
    const onDestinationError = (error) => stop({ error, cancels: true });

    async function copy() {
      for (;;) {
        await writer.ready.catch(onDestinationError);
        if (isStopped) return;
        const { value, done } = await reader.read();
        if (done) return stop({ isComplete: true });
        lastWrite = writer.write(value).catch(onDestinationError);
      }
    }

    if (signal?.aborted) onSignal();
    signal?.addEventListener("abort", onSignal);
    reader.closed.catch(onSourceError);
    writer.closed.then(() => onDestinationError(new TypeError("the destination of the pipe is closed")), onDestinationError);
    copy().catch(onSourceError);
    try {
      const { isComplete, error, aborts, cancels } = await stopped.promise;
      // Chunks that have been read are written first.
      await lastWrite;
      if (isComplete) return await (preventClose ? writer.ready : writer.close());
      await Promise.all([aborts && !preventAbort && writer.abort(error), cancels && !preventCancel && reader.cancel(error)]);
      throw error;
    } finally {
      signal?.removeEventListener("abort", onSignal);
      reader.releaseLock();
      writer.releaseLock();
    }
  }

  return { WritableStream, TransformStream, TextDecoderStream, pipe };
};
