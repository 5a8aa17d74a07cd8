// Posts the events of a GitHub webhook, whose payload URL is /plugins/github/ on a web port, to a room.
export const manifest = {
  api: 1,
  description: "Posts GitHub's pushes, pull requests, issues, releases and failed workflows to a room",
  scopes: ["messages:send"],
  settings: {
    room: { description: "the address of the room" },
    secret: { description: "the secret of the webhook", secret: true },
  },
};

// GitHub can redeliver for three days, and idempotency keys last for only one.
const REMEMBER_MS = 4 * 24 * 3600 * 1000;
// XEP-0393 §7: asterisks and backticks in a title are not formatting.
const UNSTYLED = "<unstyled xmlns='urn:xmpp:styling:0'/>";

/** Anyone can write a title, so it must not add lines, reverse the text, or contain what XML cannot carry. */
const firstLine = (text) => (text ?? "").split(/[\n\r\u2028\u2029]/)[0].slice(0, 200).replace(/[\p{Cc}\p{Bidi_Control}\ufffe\uffff]/gu, " ");

function push({ ref, deleted, forced, commits, compare }) {
  const name = firstLine(ref.replace(/^refs\/\w+\//, ""));
  if (deleted) return `deleted ${name}`;
  const lines = commits.slice(-5).map((commit) => `\n${commit.id.slice(0, 7)} ${firstLine(commit.message)}`);
  // A tag, a new branch or a forced push can have no commits.
  const count = commits.length === 0 ? "" : commits.length === 1 ? "1 commit to " : `${commits.length} commits to `;
  return `${forced ? "force-pushed" : "pushed"} ${count}${name} ${compare}${lines.join("")}`;
}

function change(action, noun, { number, title, merged, html_url: url }) {
  return ["opened", "closed", "reopened"].includes(action) && `${merged ? "merged" : action} ${noun} #${number}: ${firstLine(title)} ${url}`;
}

/** For each event, what its sender did, or false if that is not worth a message. */
const EVENTS = {
  ping: () => "connected this room",
  push,
  issues: ({ action, issue }) => change(action, "issue", issue),
  pull_request: ({ action, pull_request: request }) => change(action, "pull request", request),
  release: ({ action, release }) => action === "published" && `released ${firstLine(release.name || release.tag_name)} ${release.html_url}`,
  workflow_run: ({ action, workflow_run: run }) => action === "completed" && run.conclusion === "failure" && `ran ${firstLine(run.name)}, which failed: ${run.html_url}`,
};

async function isSigned({ headers, body }, secret) {
  const hex = /^sha256=([0-9a-f]{64})$/.exec(headers["x-hub-signature-256"] ?? "")?.[1];
  if (!hex) return false;
  const bytes = (text) => new TextEncoder().encode(text);
  const key = await crypto.subtle.importKey("raw", bytes(secret), { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);
  return crypto.subtle.verify("HMAC", key, Uint8Array.from(hex.match(/../g), (pair) => parseInt(pair, 16)), bytes(body));
}

export default function (plugin) {
  const { room, secret } = plugin.settings;
  if (!secret) throw new Error("the setting secret must not be empty");

  plugin.route("POST", "/", async (request) => {
    if (!(await isSigned(request, secret))) return plugin.refuse("The signature is wrong: check the webhook's secret");
    const { "x-github-event": type, "x-github-delivery": delivery } = request.headers;
    if (!type || !delivery) return plugin.refuse("X-GitHub-Event or X-GitHub-Delivery is missing", "bad-request");
    const event = request.form.payload ? JSON.parse(request.form.payload) : request.json;
    const text = Object.hasOwn(EVENTS, type) && EVENTS[type](event);
    if (!text) return { text: "ignored" };
    if (await plugin.store.get(delivery)) return { text: "already posted" };
    const body = `[${event.repository?.full_name ?? event.organization?.login ?? "GitHub"}] ${event.sender?.login ?? "Someone"} ${text}`;
    await plugin.api.sendMessage({ from: room, to: room, body, xml: UNSTYLED, idempotency_key: delivery });
    await plugin.store.set(delivery, Date.now());
    return { text: "posted" };
  });

  plugin.every("1d", async () => {
    for await (const [delivery, time] of plugin.store.entries()) {
      if (time < Date.now() - REMEMBER_MS) await plugin.store.delete(delivery);
    }
  });
}
