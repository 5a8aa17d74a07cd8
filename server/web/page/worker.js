// The page's service worker: shows pushes, handles clicks on notifications, and retries a start. It caches nothing.
// Not all browsers can import modules here, so notifications.js repeats the tag and the data.

/// <reference lib="webworker" />

const worker = /** @type {ServiceWorkerGlobalScope} */ (/** @type {unknown} */ (self));
/** The page passes translations in this script's URL, so that they need no network. */
const TEXTS = new URLSearchParams(worker.location.search);
const RELOAD_MS = 3_000;

/** Translates the server's own texts. In a group, the author's name comes first. @param {string} text */
const translate = (text) =>
  text.replace(/^(.*: )?([A-Z].*)$/, (_, author = "", rest) => author + (TEXTS.get(rest) ?? rest));

/** @param {Partial<import("../althing.js").PushPayload>} payload */
function notify({ user = "", conversation = "", title = "New message", body = "" }) {
  const data = { user, conversation };
  const options = { body: translate(body), tag: `${user} ${conversation}`, renotify: true, icon: "icon.png", data };
  return worker.registration.showNotification(conversation ? title : translate(title), options);
}

/** An installed app has no reload button, so the browser's error page would be a dead end. */
function offlinePage() {
  const [language, text] = ["_language", "_offline"].map((key) => TEXTS.get(key)?.replace(/[<&"]/g, "") ?? "");
  const html = `<!doctype html><html lang="${language}"><title>${text}</title>
    <meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
    <main style="margin-top: 40vh; font-family: system-ui; text-align: center">${text}</main>
    <script>setInterval(() => fetch("").then(({ status }) => status < 500 && location.reload(), () => {}), ${RELOAD_MS})
    </script>`;
  return new Response(html, { status: 503, headers: { "Content-Type": "text/html; charset=utf-8" } });
}

/** @param {{ url: string }} target */
const isChat = ({ url }) => url.split(/[?#]/)[0] === worker.registration.scope;
/** The most recently focused window comes first. */
const findPage = async () =>
  (await worker.clients.matchAll({ type: "window", includeUncontrolled: true })).find(isChat);

/** @param {PushMessageData | null} data @returns {Partial<import("../althing.js").PushPayload>} */
function readPayload(data) {
  try {
    return Object.fromEntries(Object.entries(data?.json()).filter(([, value]) => value && typeof value === "string"));
  } catch {
    return {};
  }
}

/** @param {{ user: string, conversation: string }} target */
async function openConversation({ user, conversation }) {
  const page = await findPage();
  const fragment = new URLSearchParams({ ...(user && { user }), with: conversation });
  if (!page) return worker.clients.openWindow(`${worker.registration.scope}#${fragment}`);
  page.postMessage({ user, conversation });
  return page.focus();
}

worker.addEventListener("install", () => worker.skipWaiting());

// Browsers revoke a subscription whose pushes show nothing, so even an unreadable one is shown.
worker.addEventListener("push", (event) => event.waitUntil(notify(readPayload(event.data))));

// Only a page can log in to register a new subscription, and a hidden one may be frozen.
worker.addEventListener("pushsubscriptionchange", (event) => {
  new BroadcastChannel("althing-push-subscription").postMessage(null);
  const title = TEXTS.get("_lost") ?? "Open the chat to keep getting notifications.";
  event.waitUntil(findPage().then((page) => (page?.visibilityState === "visible" ? undefined : notify({ title }))));
});

worker.addEventListener("fetch", (event) => {
  if (event.request.mode !== "navigate" || !isChat(event.request)) return;
  event.respondWith(fetch(event.request).then((it) => (it.status < 500 ? it : offlinePage()), offlinePage));
});

worker.addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(openConversation(event.notification.data));
});
