// `plugin.bot`: the arguments of its handler. bots/chat.rs performs their requests.
({ register, isMissing }) => {
  /** A longer text continues in another message, so that it fits into a stanza however it is escaped. */
  const MAX_LENGTH = 16_000;
  /** For one question. This ends a stream that never does. */
  const MAX_MESSAGES = 100;
  const MAX_HISTORY = 100;
  const DRAFT_INTERVAL_MS = 1_000;
  /** Each draft repeats the whole text, so longer ones are sent less often. */
  const DRAFT_LENGTH_PER_INTERVAL = 4_000;

  /** Where the first message of an overlong text ends. */
  function findCut(text) {
    const head = text.slice(0, MAX_LENGTH);
    const gap = ["\n", " "].map((separator) => head.lastIndexOf(separator)).find((index) => index > MAX_LENGTH / 2);
    if (gap) return gap + 1;
    return text.codePointAt(MAX_LENGTH - 1) > 0xffff ? MAX_LENGTH - 1 : MAX_LENGTH;
  }

  /** The `chat` of one call, and a function that waits for its replies. */
  function openChat(call) {
    const request = (input) => call.request("chat", input);
    let messages = 0;
    let replies = Promise.resolve();
    let isOver = false;

    async function send(source) {
      const before = messages;
      let [text, shown, timer] = ["", "", undefined];
      let steps = Promise.resolve();

      /** Sends the final version of a message with the first `length` characters. */
      function complete(length) {
        const part = text.slice(0, length);
        [text, shown] = [text.slice(length), ""];
        if (!part.trim()) return undefined;
        if (++messages > MAX_MESSAGES) throw new RangeError(`a message can get at most ${MAX_MESSAGES} replies`);
        return request({ reply: part });
      }

      /** Drafts read the text when it is their turn, so they do not pile up. */
      function show() {
        const fits = messages < MAX_MESSAGES && text.length <= MAX_LENGTH;
        return fits && text !== shown && text.trim() && request({ draft: (shown = text) });
      }

      function enqueue(step) {
        steps = steps.then(step);
        // The last step is awaited, and reports it.
        steps.catch(() => {});
        return steps;
      }

      function scheduleDraft() {
        const delay = DRAFT_INTERVAL_MS * Math.max(1, text.length / DRAFT_LENGTH_PER_INTERVAL);
        timer ??= setTimeout(() => {
          timer = undefined;
          enqueue(show);
        }, delay);
      }

      const isStream = typeof source !== "string";
      if (isStream) enqueue(() => request("typing"));
      try {
        for await (const chunk of isStream ? source : [source]) {
          if (typeof chunk !== "string") throw new TypeError(`the stream of chat.reply() must yield strings, not ${typeof chunk}`);
          text += chunk;
          while (text.length > MAX_LENGTH) await enqueue(() => complete(findCut(text)));
          if (isStream && text) scheduleDraft();
        }
        await enqueue(() => complete(text.length));
      } finally {
        clearTimeout(timer);
        text = "";
        await steps;
      }
      if (messages === before) throw new Error("the reply is empty");
    }

    const chat = Object.freeze({
      get signal() {
        return call.signal;
      },
      async history(count = 20) {
        if (!Number.isInteger(count) || count < 1 || count > MAX_HISTORY) throw new RangeError(`chat.history() needs a number from 1 to ${MAX_HISTORY}`);
        return request({ history: count });
      },
      async reply(source, options) {
        if (options !== undefined) throw new TypeError("chat.reply() has no options, and is public in a room: to write privately, use plugin.api.sendMessage()");
        if (typeof source !== "string" && !source?.[Symbol.asyncIterator]) throw new TypeError("chat.reply() needs a string, or an async iterable of strings");
        if (isOver) throw new Error("chat.reply() was called after the handler had ended: await the work that leads to it");
        const sent = replies.then(() => send(source));
        // Its caller gets the error.
        replies = sent.catch(() => {});
        await sent;
      },
    });

    async function close() {
      for (let awaited; awaited !== replies; ) await (awaited = replies);
      isOver = true;
    }
    return { chat, close, request };
  }

  function misnamed() {
    throw new TypeError("a bot's message has no text: use message.body");
  }

  const adapter = {
    argument(input) {
      const message = { ...input, room: input.room ?? undefined, nick: input.nick ?? undefined, quote: input.quote ?? undefined, indirect: input.indirect ?? undefined };
      return Object.freeze(Object.defineProperty(message, "text", { get: misnamed }));
    },
    second: (_, call) => openChat(call),
    result(result) {
      if (typeof result === "string") throw new TypeError("a bot's handler must pass its text to chat.reply(), not return it");
      return {};
    },
  };

  return (options, handler) => {
    if (isMissing(options) || typeof options.user !== "string") throw new TypeError('the first argument of bot() must be like { user: "helper@example.org" }');
    const { user, ...rest } = options;
    const run = async (message, { chat, close, request }) => {
      try {
        return await handler(message, chat);
      } catch (error) {
        if (error?.retry !== false) throw error;
        await request({ abandon: String(error.message).toWellFormed() });
        return undefined;
      } finally {
        await close();
      }
    };
    register("bot", user, rest, typeof handler === "function" ? run : null, adapter);
  };
};
