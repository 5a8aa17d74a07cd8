// Posts to a room what a tool sends to /plugins/slack-webhook/TOKEN in the format of Slack's incoming webhooks.
export const manifest = {
  api: 1,
  description: "Posts Slack-compatible incoming webhooks to a room",
  scopes: ["messages:send"],
  settings: {
    room: { description: "the address of the room" },
    token: { description: "the last part of the URL: a long random string", secret: true },
  },
};

const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">" };

/** Takes the same time wherever the first difference is. */
function isSame(given, secret) {
  let difference = given.length ^ secret.length;
  for (let i = 0; i < secret.length; i++) difference |= given.charCodeAt(i) ^ secret.charCodeAt(i);
  return difference === 0;
}

/** Converts links such as <url|label>, mentions such as <!here>, and entities. */
function toPlainText(text) {
  const convert = (_, target, label) => {
    if ("!@#".includes(target[0])) return label || target.replace(/^!/, "@");
    return label && label !== target ? `${label} (${target})` : target;
  };
  return text.replace(/<([!@#][^<>|]+|[a-z]+:[^<>|]+)(?:\|([^<>]*))?>/gi, convert).replace(/&(?:amp|lt|gt);/g, (entity) => ENTITIES[entity]);
}

const list = (value) => (Array.isArray(value) ? value.filter(Boolean) : []);
const texts = (values) => values.filter((value) => typeof value === "string" && value.trim());
const orElse = (lines, fallback) => (lines.length > 0 ? lines : texts([fallback]));

function blockLines(block) {
  const parts = [block.text, ...list(block.fields), ...(block.type === "context" ? list(block.elements) : [])];
  return texts([...parts.map((part) => part?.text), block.image_url]);
}

function attachmentLines({ pretext, title, title_link: link, text, fields, blocks, image_url: image, footer, fallback }) {
  const pairs = list(fields).map((field) => [field.title, field.value].filter((part) => part || part === 0).join(": "));
  const lines = [pretext, title && link ? `${title} (${link})` : title, text, ...pairs, ...list(blocks).flatMap(blockLines), image, footer];
  return orElse(texts(lines), fallback);
}

function render({ text, blocks, attachments }) {
  // As in Slack, the text of a message with blocks is only a fallback.
  return [...orElse(list(blocks).flatMap(blockLines), text), ...list(attachments).flatMap(attachmentLines)].map(toPlainText).join("\n");
}

export default function (plugin) {
  const { room, token } = plugin.settings;

  plugin.route("POST", "/:token", async (request) => {
    if (!isSame(request.params.token, token)) return { status: 403, text: "invalid_token" };
    let body;
    try {
      body = render(JSON.parse(request.form.payload ?? request.body));
    } catch {
      return { status: 400, text: "invalid_payload" };
    }
    // XML cannot carry most control characters, which build logs often contain.
    body = body.replace(/(?![\n\t])\p{Cc}/gu, "");
    if (!body) return { status: 400, text: "no_text" };
    try {
      await plugin.api.sendMessage({ from: room, to: room, body });
    } catch (error) {
      if (error.type === "not-found") return { status: 404, text: "channel_not_found" };
      if (error.type === "too-large") return { status: 400, text: "msg_too_long" };
      throw error;
    }
    return { text: "ok" };
  });
}
