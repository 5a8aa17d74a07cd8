// ReadableStream (Streams Standard §4) with the default reader. For the whole standard, a plug-in bundles web-streams-polyfill.
({ load }) => {
  const END = { value: undefined, done: true };
  /** The streams that have been read from or cancelled. */
  const disturbed = new WeakSet();

  class ReadableStream {
    #source;
    #controller;
    #chunks = [];
    #reads = [];
    #reader;
    #closed = Promise.withResolvers();
    /** "open", "closing" while chunks are left, "closed" or "errored". */
    #state = "open";
    #error;
    /** Whether `start` or `pull` is running, and whether a pull is due after it. */
    #isBusy = true;
    #pullsAgain = true;

    constructor(source = {}, { highWaterMark = 1 } = {}) {
      const desiredSize = () => (this.#state === "errored" ? null : this.#state === "closed" ? 0 : highWaterMark - this.#chunks.length);
      const whileOpen = (change) => (chunk) => {
        if (this.#state !== "open") throw new TypeError("the stream is closed");
        change(chunk);
        this.#advance();
      };
      this.#source = source;
      this.#controller = {
        get desiredSize() {
          return desiredSize();
        },
        enqueue: whileOpen((chunk) => this.#chunks.push(chunk)),
        close: whileOpen(() => (this.#state = "closing")),
        error: (error) => this.#fail(error),
      };
      this.#closed.promise.catch(() => {});
      this.#await(source.start?.(this.#controller));
    }

    async #await(work) {
      try {
        await work;
        this.#isBusy = false;
        if (this.#pullsAgain) this.#advance();
      } catch (error) {
        this.#fail(error);
      }
    }

    #fail(error) {
      if (["closed", "errored"].includes(this.#state)) return;
      [this.#state, this.#error, this.#chunks] = ["errored", error, []];
      this.#closed.reject(error);
      this.#advance();
    }

    /** Settles the reads that can be settled, and asks the source for more. */
    #advance() {
      while (this.#reads.length && this.#chunks.length) this.#reads.shift().resolve({ value: this.#chunks.shift(), done: false });
      if (this.#state === "closing" && !this.#chunks.length) {
        this.#state = "closed";
        this.#closed.resolve();
      }
      if (this.#state === "closed") this.#reads.splice(0).forEach((read) => read.resolve({ ...END }));
      if (this.#state === "errored") this.#reads.splice(0).forEach((read) => read.reject(this.#error));
      if (this.#state !== "open" || !(this.#reads.length || this.#controller.desiredSize > 0)) return;
      this.#pullsAgain = this.#isBusy;
      if (this.#isBusy) return;
      this.#isBusy = true;
      this.#await(Promise.try(() => this.#source.pull?.(this.#controller)));
    }

    async #cancel(reason) {
      disturbed.add(this);
      if (this.#state === "errored") throw this.#error;
      if (this.#state === "closed") return;
      [this.#state, this.#chunks] = ["closing", []];
      this.#advance();
      await this.#source.cancel?.(reason);
    }

    get locked() {
      return Boolean(this.#reader);
    }

    async cancel(reason) {
      if (this.locked) throw new TypeError("the stream is locked: cancel its reader");
      await this.#cancel(reason);
    }

    getReader(options) {
      if (options?.mode) throw new TypeError("only the default reader is supported");
      if (this.locked) throw new TypeError("the stream is locked: it has a reader already");
      const released = () => new TypeError("the reader has been released");
      const whileHeld = (work) => (reason) => (this.#reader === reader ? work(reason) : Promise.reject(released()));
      const reader = {
        closed: this.#closed.promise,
        cancel: whileHeld((reason) => this.#cancel(reason)),
        read: whileHeld(() => {
          const read = Promise.withResolvers();
          disturbed.add(this);
          this.#reads.push(read);
          this.#advance();
          return read.promise;
        }),
        releaseLock: () => {
          if (this.#reader !== reader) return;
          this.#reader = undefined;
          this.#reads.splice(0).forEach((read) => read.reject(released()));
        },
      };
      return (this.#reader = reader);
    }

    async *values({ preventCancel = false } = {}) {
      const reader = this.getReader();
      try {
        for (let next; !(next = await reader.read()).done; ) yield next.value;
      } finally {
        const cancelled = !preventCancel && this.#state !== "errored" && reader.cancel();
        reader.releaseLock();
        await cancelled;
      }
    }

    [Symbol.asyncIterator]() {
      return this.values();
    }

    get [Symbol.toStringTag]() {
      return "ReadableStream";
    }

    async pipeTo(destination, options) {
      await load("pipes").pipe(this, destination, options);
    }

    pipeThrough({ readable, writable }, options) {
      // A failure reaches the reader of `readable`.
      load("pipes").pipe(this, writable, options).catch(() => {});
      return readable;
    }

    tee() {
      const [reader, open] = [this.getReader(), new Set()];
      let reading;
      const deliver = ({ value, done }) => {
        reading = undefined;
        for (const controller of open) done ? controller.close() : controller.enqueue(value);
      };
      const pull = () => (reading ??= reader.read().then(deliver));
      const branch = (own) =>
        new ReadableStream({ start: (controller) => open.add((own = controller)), pull, cancel: (reason) => open.delete(own) && !open.size && reader.cancel(reason) });
      return [branch(), branch()];
    }

    static from(iterable) {
      const iterator = (iterable[Symbol.asyncIterator] ?? iterable[Symbol.iterator]).call(iterable);
      async function pull(controller) {
        const { value, done } = await iterator.next();
        if (done) controller.close();
        else controller.enqueue(await value);
      }
      return new ReadableStream({ pull, cancel: (reason) => iterator.return?.(reason) }, { highWaterMark: 0 });
    }
  }

  return { ReadableStream, disturbed };
};
