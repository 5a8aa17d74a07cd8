// `plugin.command`: the argument of its handlers. commands.rs calls them.
({ register, checkKeys, Verdict }) => {
  /** For each command, a promise that resolves after its last reply. */
  const lastReplies = new WeakMap();

  function misnamed() {
    throw new TypeError("a command has no body: use command.text");
  }

  const adapter = {
    argument({ client, ...fields }, _, call) {
      function reply(text, options = {}) {
        checkKeys(options, "option of reply()", ["private"]);
        if (typeof text !== "string" || !text.trim()) throw new TypeError("reply() needs a string that is not empty");
        const input = { room: fields.room, only_to: options.private ? client : null, text };
        // One at a time, so that replies keep their order even if the handler does not await them.
        const sent = lastReplies.get(command).then(async () => void (await call.request("commandReply", input)));
        lastReplies.set(command, sent.catch(() => {}));
        return sent.then();
      }
      const command = Object.freeze(Object.defineProperty({ ...fields, reply }, "body", { get: misnamed }));
      lastReplies.set(command, Promise.resolve());
      return command;
    },
    result: () => ({}),
  };

  async function run(handler, command) {
    try {
      let result;
      try {
        result = await handler(command);
      } catch (error) {
        if (!(error instanceof Verdict)) throw error;
        result = error;
      }
      if (typeof result === "string") throw new TypeError("a command must call command.reply() instead of returning a text");
      if (result instanceof Verdict && result.verdict === "refuse") await command.reply(result.reason || "You cannot use this command.", { private: true });
    } finally {
      await lastReplies.get(command);
    }
  }

  return (name, options, handler) => {
    if (handler === undefined) [options, handler] = [{}, options];
    register("command", name, options, typeof handler === "function" ? (command) => run(handler, command) : handler, adapter);
  };
};
