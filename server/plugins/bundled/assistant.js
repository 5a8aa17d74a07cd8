// A bot that answers with a language model, through any server that has OpenAI's chat completions API.
export const manifest = {
  api: 1,
  description: "A bot that answers with a language model",
  settings: {
    user: { description: "the address of the bot" },
    url: { description: "the base URL of the API, such as http://localhost:8080/v1", http: true },
    model: { description: "the name of the model" },
    key: { description: "the API key", secret: true, default: "" },
    name: { description: "the name of the bot", default: "Assistant" },
    prompt: { description: "the system prompt", default: "You are a helpful assistant in a chat. Answer briefly, in plain text." },
    per_hour: { description: "how many questions each user may ask in an hour", default: "30" },
    allow: { description: "remote domains whose users may also ask, separated by commas", default: "" },
  },
};

const HOUR_MS = 3_600_000;
// A model without a GPU can take long to read the prompt.
const SILENCE_MS = 120_000;
const MAX_RETRY_DELAY_S = 60;
// About 2,000 tokens, which leaves room for the reply in a small context.
const HISTORY_CHARACTERS = 8000;
// What the bot says without the model, which would imitate it.
const NOTICE = /^(Sorry, I could not answer that\.|Sorry, I only answer users of|You have reached the limit of \d+ questions)/;

/** An error that a retry would repeat, such as a wrong key. */
class Refusal extends Error {}

/** Many chat templates require roles that alternate, beginning with the user. */
function toTurns(history, bot) {
  const turns = [];
  history = history.filter(({ sender, body }) => sender !== bot || !NOTICE.test(body));
  const length = () => history.reduce((sum, { body }) => sum + body.length, 0);
  while (history.length > 1 && (length() > HISTORY_CHARACTERS || history[0].sender === bot)) history.shift();
  for (const { sender, body } of history) {
    const role = sender === bot ? "assistant" : "user";
    if (turns.at(-1)?.role === role) turns.at(-1).content += `\n\n${body}`;
    else turns.push({ role, content: body });
  }
  return turns;
}

/** The lines of a response. The request is aborted if the server falls silent. */
async function* fetchLines(url, options) {
  const [silence, decoder] = [new AbortController(), new TextDecoder()];
  const watch = () => setTimeout(() => silence.abort(new Error("the model server has stalled")), SILENCE_MS);
  let [timer, rest] = [watch(), ""];
  try {
    const response = await fetch(url, { ...options, signal: AbortSignal.any([options.signal, silence.signal]) });
    if (!response.ok) {
      const problem = `the model server responded with ${response.status}: ${(await response.text()).slice(0, 200)}`;
      if (response.status < 500 && ![408, 409, 425, 429].includes(response.status)) throw new Refusal(problem);
      // The bot retries after an exception.
      const seconds = Math.min(Number(response.headers.get("retry-after")) || 0, MAX_RETRY_DELAY_S);
      await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
      throw new Error(problem);
    }
    for await (const bytes of response.body) {
      clearTimeout(timer);
      timer = watch();
      const lines = (rest + decoder.decode(bytes, { stream: true })).split(/[\r\n]/);
      rest = lines.pop();
      yield* lines;
    }
    yield rest;
  } finally {
    clearTimeout(timer);
  }
}

/** The pieces of the model's answer. */
async function* complete({ url, model, key }, messages, signal) {
  const headers = { "content-type": "application/json", ...(key && { authorization: `Bearer ${key}` }) };
  const body = JSON.stringify({ model, messages, stream: true });
  // Some servers ignore `stream`, and send one JSON object.
  let whole = "";
  for await (const line of fetchLines(url.replace(/\/*(\?|$)/, "/chat/completions$1"), { method: "POST", headers, body, signal })) {
    if (whole || line.startsWith("{")) whole += line;
    // Other lines keep the connection alive. Errors can follow the status 200, and older versions of llama.cpp have a field for them.
    const [, field, data] = /^(data|error): ?(.+)/s.exec(line) ?? [];
    if (!data) continue;
    if (data.trim() === "[DONE]") return;
    const chunk = JSON.parse(data);
    const { delta, finish_reason: reason } = chunk.choices?.[0] ?? {};
    if (field === "error" || chunk.error || ["error", "abort"].includes(reason)) throw new Error(`the model server failed: ${data.slice(0, 200)}`);
    if (delta?.content) yield delta.content;
    if (reason === "length") yield " […]";
    // Some servers never send [DONE].
    if (reason) return;
  }
  if (!whole) throw new Error("the model server's stream ended before the answer was complete");
  const { message, finish_reason: reason } = JSON.parse(whole).choices?.[0] ?? {};
  if (!message?.content) throw new Error(`the model server failed: ${whole.slice(0, 200)}`);
  yield reason === "length" ? `${message.content} […]` : message.content;
}

export default function (plugin) {
  const { name, prompt } = plugin.settings;
  const [user, perHour] = [plugin.settings.user.toLowerCase(), Number(plugin.settings.per_hour)];
  const allowed = plugin.settings.allow.toLowerCase().split(/[\s,]+/);
  if (!Number.isInteger(perHour) || perHour < 1) throw new Error("the setting per_hour must be a positive integer");
  const recent = (questions = []) => questions.filter(({ time }) => time > Date.now() - HOUR_MS);

  /** Counts a question, unless it exceeds the limit. A retry counts only once. */
  async function admit({ id, sender }) {
    const isCounted = (questions) => questions.some((question) => question.id === id);
    const add = (questions) => (isCounted(questions) || questions.length >= perHour ? questions : [...questions, { id, time: Date.now() }]);
    return isCounted(await plugin.store.update(sender, (questions) => add(recent(questions))));
  }

  plugin.bot({ user, name }, async (message, chat) => {
    const isLocal = (await plugin.locate(message.sender)).kind === "user";
    if (!isLocal && !allowed.includes(message.sender.split("@")[1])) return chat.reply("Sorry, I only answer users of this server.");
    if (!(await admit(message))) return chat.reply(`You have reached the limit of ${perHour} questions an hour. Please try again later.`);
    const turns = toTurns(await chat.history(20), user);
    try {
      await chat.reply(complete(plugin.settings, prompt ? [{ role: "system", content: prompt }, ...turns] : turns, chat.signal));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      console.error(error.message);
      await chat.reply("Sorry, I could not answer that. The model server refused the request: please tell an administrator.");
    }
  });

  plugin.every("1h", async () => {
    for await (const [sender, questions] of plugin.store.entries()) {
      if (recent(questions).length === 0) await plugin.store.compareAndSet(sender, questions, undefined);
    }
  });
}
