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
// Each piece makes the bot examine its line again, so the rest of a longer line is sent once it is complete.
const MAX_DRAFT_LINE_CHARACTERS = 2000;
// What the bot says without the model, which would imitate it.
const NOTICE = /^(Sorry, I could not answer that\.|Sorry, I only answer users of|You have reached the limit of \d+ questions)/;
const REFUSAL_NOTICE = "Sorry, I could not answer that. The model server refused the request: please ask in other words, or tell an administrator.";
const OUTAGE_NOTICE = "Sorry, I could not answer that. The model server refused the request: please tell an administrator.";
// A wrong key, spent credit and an unknown model.
const OUTAGE_STATUSES = [401, 402, 404];
// Some servers report the same with 400 or 403, which otherwise concern the conversation.
const OUTAGE_MESSAGE = /\bapi[ _-]?key|credit balance|invalid model|not a valid model/i;
const TEMPORARY_STATUSES = [408, 409, 425, 429];
const CUT_MARK = " […]";
const THINK_START = "<think>";
const THINK_END = "</think>";
// Inline Markdown. Code and addresses are matched only so that nothing in them changes.
const SPAN = new RegExp(
  [
    /(?<ticks>`+)(?<code>[^`].{0,500}?)\k<ticks>(?!`)/,
    /https?:\/\/[^\s*`]+/,
    /!?\[(?<label>[^[\]]{1,500})\]\((?<url>(?:https?|mailto|xmpp):(?:[^\s()]|\([^\s()]*\))+)\)/,
    // Single asterisks are ordinary text in `COUNT(*)`, `src/*/` and `*.js`.
    /(?<![\w*\\])(?!\*[)/,.])(?<stars>\*{1,3})(?<styled>[^\s*].{0,500}?)(?:(?<![\s*])|(?<=\w\*)(?=\*\*))\k<stars>(?!\*)/,
    /~~(?<struck>[^\s~].{0,500}?)~~/,
  ].map((pattern) => pattern.source).join("|"),
  "g",
);

/** The model server has refused this conversation, for example because of its content or its length. */
class Refusal extends Error {}

/** The model server refuses every request until an operator acts. The server reports such an error to health. */
class Outage extends Error {
  retry = false;
}

/** Whether the model's template writes the opening tag of the reasoning into the prompt, so that answers have only the closing one. */
let omitsThinkStart = false;

/** The history without notices, and without the questions that the model server has refused, which it would refuse again. */
function withoutNotices(history, bot) {
  const isNotice = (line) => line?.sender === bot && NOTICE.test(line.body);
  const isRefusal = (line) => isNotice(line) && line.body.includes("refused the request");
  return history.filter((line, index) => !isNotice(line) && !isRefusal(history[index + 1]));
}

/** Many chat templates require roles that alternate, beginning with the user. Rooms may hide addresses, so only nicknames are sent. */
function toTurns(history, bot) {
  const turns = [];
  history = withoutNotices(history, bot);
  const length = () => history.reduce((sum, { body }) => sum + body.length, 0);
  while (history.length > 1 && (length() > HISTORY_CHARACTERS || history[0].sender === bot)) history.shift();
  for (const { sender, nick, body } of history) {
    const role = sender === bot ? "assistant" : "user";
    const content = nick && role === "user" ? `${nick}: ${body}` : body;
    if (turns.at(-1)?.role === role) turns.at(-1).content += `\n\n${content}`;
    else turns.push({ role, content });
  }
  return turns;
}

/** Whether `text` has a closing tag without an opening one. A space or a quotation mark precedes a tag that is only mentioned. */
function hasLoneThinkEnd(text) {
  const end = text.indexOf(THINK_END);
  return end >= 0 && !/[ `"']/.test(text.charAt(end - 1)) && text.lastIndexOf(THINK_START, end) < 0;
}

/** The answer without the reasoning that precedes it. Later tags are ordinary text, and any tag can be split between pieces. */
async function* withoutReasoning(pieces) {
  const expectsReasoning = omitsThinkStart;
  let text = "";
  let isAnswering = false;
  for await (const piece of pieces) {
    text = text ? text + piece : piece.trimStart();
    const mayEndTag = piece.includes(">");
    const isLone = mayEndTag && hasLoneThinkEnd(text);
    omitsThinkStart ||= isLone;
    // A piece cannot be taken back, but the bot's retry replaces the whole reply.
    if (isAnswering && isLone) throw new Error("the model omits <think>, so its answers are now held back until </think>");
    if (isAnswering) {
      yield piece;
    } else if (expectsReasoning || isLone || text.startsWith(THINK_START)) {
      const end = mayEndTag ? text.indexOf(THINK_END) : -1;
      if (end < 0) continue;
      yield text.slice(end + THINK_END.length);
      yield* pieces;
      return;
    } else if (!THINK_START.startsWith(text)) {
      isAnswering = true;
      yield text;
    }
  }
  const endsInReasoning = text.startsWith(THINK_START) || (expectsReasoning && text.endsWith(CUT_MARK));
  if (isAnswering || endsInReasoning) return;
  if (expectsReasoning) omitsThinkStart = false;
  yield text;
}

/** Inline Markdown as message styling (XEP-0393 §6.2). */
function styleSpans(text) {
  return text.replace(SPAN, (match, ...details) => {
    const { label, url, stars, styled, struck } = details.at(-1);
    if (url) return label === url ? url : `${styleSpans(label)} (${url})`;
    if (struck) return `~${styleSpans(struck)}~`;
    if (!stars) return match;
    const inner = styleSpans(styled);
    return { "*": `_${inner}_`, "**": `*${inner}*`, "***": `*_${inner}_*` }[stars];
  });
}

const withDash = (line) => line.replace(/^(\s*)\* /, "$1- ");

function styleLine(line) {
  const heading = /^#{1,6} +(\S.*)/.exec(line)?.[1];
  return heading ? `*${styleSpans(heading.replaceAll("**", "").trimEnd())}*` : styleSpans(withDash(line));
}

/** The beginning of an incomplete line whose styling does not depend on what follows. */
function settledPart(line) {
  if (/^\s*([#`]|$)/.test(line)) return "";
  const lastWord = line.lastIndexOf(" ") + 1;
  const words = /[*~`[!]/.test(line.slice(lastWord)) ? line.slice(0, lastWord) : line;
  const opening = withDash(words).replace(SPAN, (span) => " ".repeat(span.length)).search(/[*`]|~~|!?\[/);
  return opening < 0 ? words : words.slice(0, opening);
}

/** Markdown as message styling. A piece cannot be taken back, so text is held back while its markup is incomplete. */
async function* toStyling(pieces) {
  let line = "";
  let sentLength = 0;
  let hasBegun = false;
  // The backticks that have opened the current code block.
  let fence;

  function unsent(styled) {
    const rest = styled.slice(sentLength);
    sentLength += rest.length;
    return rest;
  }

  function finishLine() {
    const [, ticks, language] = /^\s*(`{3,})([^`]*)$/.exec(line) ?? [];
    let styled = line;
    if (!fence && ticks) {
      fence = ticks;
      // XEP-0393 §6.1.2: a fence is not indented.
      styled = "```" + language;
    } else if (!fence) {
      styled = styleLine(line);
    } else if (ticks?.startsWith(fence) && !language.trim()) {
      fence = undefined;
      styled = "```";
    }
    const rest = unsent(styled);
    line = "";
    sentLength = 0;
    return rest;
  }

  for await (const piece of pieces) {
    // Blank lines follow the reasoning.
    const text = hasBegun ? piece : piece.trimStart();
    hasBegun ||= text !== "";
    for (const [index, part] of text.split("\n").entries()) {
      if (index > 0) yield `${finishLine()}\n`;
      line += part;
    }
    if (!fence && line.length <= MAX_DRAFT_LINE_CHARACTERS) yield unsent(styleLine(settledPart(line)));
  }
  yield finishLine();
}

/** The `error` in the JSON of a failed request. Other parts can repeat the user's text. */
function parseError(body) {
  try {
    const [json] = [JSON.parse(body)].flat();
    const error = json.error ?? json;
    return typeof error === "string" ? { message: error } : error;
  } catch {
    return { message: body };
  }
}

/** The exception for an error of the model server, unless a retry may help. */
function permanentError(status, { code, message }, problem) {
  const isRefused = status >= 400 && status < 500 && !TEMPORARY_STATUSES.includes(status);
  // OpenAI reports spent credit with 429.
  if (OUTAGE_STATUSES.includes(status) || code === "insufficient_quota" || (isRefused && OUTAGE_MESSAGE.test(message))) return new Outage(problem);
  return isRefused ? new Refusal(problem) : undefined;
}

/** Mistral's reasoning models send a list of parts in place of a string. */
const textOf = (content) => (Array.isArray(content) ? content.map((part) => part.text ?? "").join("") : (content ?? ""));

/** The lines of a response. The request is aborted if the server falls silent. */
async function* fetchLines(url, options) {
  const [silence, decoder] = [new AbortController(), new TextDecoder()];
  const watch = () => setTimeout(() => silence.abort(new Error("the model server has stalled")), SILENCE_MS);
  let [timer, rest] = [watch(), ""];
  try {
    const response = await fetch(url, { ...options, signal: AbortSignal.any([options.signal, silence.signal]) });
    if (!response.ok) {
      const body = await response.text();
      const problem = `the model server responded with ${response.status}: ${body.replace(/\s+/g, " ").trim().slice(0, 200)}`;
      const error = permanentError(response.status, parseError(body), problem);
      if (error) throw error;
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
  let hasContent = false;
  for await (const line of fetchLines(url.replace(/\/*(\?|$)/, "/chat/completions$1"), { method: "POST", headers, body, signal })) {
    if (whole || line.startsWith("{")) whole += line;
    // Other lines keep the connection alive. Errors can follow the status 200, and older versions of llama.cpp have a field for them.
    const [, field, data] = /^(data|error): ?(.+)/s.exec(line) ?? [];
    if (!data) continue;
    if (data.trim() === "[DONE]") return;
    const chunk = JSON.parse(data);
    const { delta, finish_reason: reason } = chunk.choices?.[0] ?? {};
    if (field === "error" || chunk.error || ["error", "abort"].includes(reason)) {
      const error = parseError(data);
      const problem = `the model server failed: ${data.slice(0, 200)}`;
      throw (!hasContent && permanentError(Number(error.code), error, problem)) || new Error(problem);
    }
    const content = textOf(delta?.content);
    if (content) yield content;
    hasContent ||= content !== "";
    if (reason === "content_filter" && !hasContent) throw new Refusal("the model server has filtered the answer");
    if (reason === "length" || reason === "content_filter") yield CUT_MARK;
    // Some servers never send [DONE].
    if (reason) return;
  }
  if (!whole) throw new Error("the model server's stream ended before the answer was complete");
  const { message, finish_reason: reason } = JSON.parse(whole).choices?.[0] ?? {};
  const content = textOf(message?.content);
  if (!content && reason === "content_filter") throw new Refusal("the model server has filtered the answer");
  if (!content) throw new Error(`the model server failed: ${whole.slice(0, 200)}`);
  yield reason === "length" ? content + CUT_MARK : content;
}

export default function (plugin) {
  const { name, prompt } = plugin.settings;
  const [user, perHour] = [plugin.settings.user.toLowerCase(), Number(plugin.settings.per_hour)];
  const allowed = plugin.settings.allow.toLowerCase().split(/[\s,]+/);
  if (!Number.isInteger(perHour) || perHour < 1) throw new Error("the setting per_hour must be a positive integer");
  const recent = (questions = []) => questions.filter(({ time }) => time > Date.now() - HOUR_MS);

  /** Counts a question, unless it exceeds the limit. A retry counts only once. */
  async function admit({ id, sender }, isLocal) {
    const isCounted = (questions) => questions.some((question) => question.id === id);
    const add = (questions) => (isCounted(questions) || questions.length >= perHour ? questions : [...questions, { id, time: Date.now() }]);
    const count = async (store, key) => isCounted(await store.update(key, (questions) => add(recent(questions))));
    try {
      // These values are erased with the account.
      if (isLocal) return await count(plugin.store.user(sender), "questions");
    } catch (error) {
      // An anonymous user has no account.
      if (error.type !== "not-found") throw error;
    }
    return count(plugin.store, sender);
  }

  /** Streams the model's answer to the last line of `history`. */
  async function answer(history, message, chat) {
    const roomPrompt = `You are ${name}, in a group chat. Each user message begins with its author's nickname. Answer the last one, without such a prefix.`;
    const system = prompt ? [{ role: "system", content: message.room ? `${prompt}\n\n${roomPrompt}` : prompt }] : [];
    const turns = toTurns(history, user);
    try {
      await chat.reply(toStyling(withoutReasoning(complete(plugin.settings, [...system, ...turns], chat.signal))));
    } catch (error) {
      if (error instanceof Outage) await chat.reply(OUTAGE_NOTICE);
      if (!(error instanceof Refusal)) throw error;
      console.error(error.message);
      // The cause may be an earlier message, perhaps of another occupant.
      const question = history.slice(-1);
      if (JSON.stringify(turns) === JSON.stringify(toTurns(question, user))) await chat.reply(REFUSAL_NOTICE);
      else await answer(question, message, chat);
    }
  }

  plugin.bot({ user, name }, async (message, chat) => {
    // "My assistant will call" must not send the room's history to the model.
    if (message.indirect) return;
    const isLocal = (await plugin.locate(message.sender)).kind === "user";
    if (!isLocal && !allowed.includes(message.sender.split("@")[1])) return chat.reply("Sorry, I only answer users of this server.");
    if (!(await admit(message, isLocal))) return chat.reply(`You have reached the limit of ${perHour} questions an hour. Please try again later.`);
    await answer(await chat.history(20), message, chat);
  });

  plugin.every("1h", async () => {
    for await (const [sender, questions] of plugin.store.entries()) {
      if (recent(questions).length === 0) await plugin.store.compareAndSet(sender, questions, undefined);
    }
  });
}
