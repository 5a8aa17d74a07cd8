// Delivers push notifications through the Apple Push Notification service, with a signing key.
export const manifest = {
  api: 1,
  description: "Delivers push notifications through the Apple Push Notification service",
  settings: {
    key: { description: "the .p8 file of an APNs key", secret: true },
    key_id: { description: "the key's ID, of 10 characters" },
    team_id: { description: "the team's ID, of 10 characters" },
    topic: { description: "the app's bundle ID" },
    preview: { description: "true shows names and texts, which Apple can read", default: "false" },
    url: { description: "the origin of APNs", default: "https://api.push.apple.com", http: true },
    sandbox_url: { description: "the origin for devices with the option mode=dev", default: "https://api.sandbox.push.apple.com", http: true },
  },
};

const TIMEOUT_MS = 10_000;
/** Apple refuses a token that is older than an hour, and a new one more often than every 20 minutes. */
const TOKEN_LIFETIME_MS = 40 * 60_000;
/** How long Apple keeps a notification for a device that is offline. */
const TIME_TO_LIVE_S = 7 * 86_400;
const THROTTLED_DELAY_S = 60;
/** Apple asks for this delay before the retry after a server error. A new message is still tried immediately. */
const SERVER_ERROR_DELAY_S = 900;
/** The reasons for which an early retry is useless. A wrong topic or sandbox must not remove all registrations. */
const REFUSALS = ["BadDeviceToken", "DeviceTokenNotForTopic", "Forbidden", "PayloadTooLarge"];
const REFUSAL_DELAY_S = 3600;
const TOKEN_UPDATE_DELAY_S = 1200;

function buildPayload(push, hasPreview) {
  const conversation = (hasPreview && push.conversation) || undefined;
  const call = (hasPreview && (push.call ? "incoming" : push.ended)) || undefined;
  const data = { user: push.user, conversation, call };
  // This includes the end of a call: iOS terminates an app that reports no new call for a VoIP push.
  if (!push.alert) return { aps: { "content-available": 1 }, ...data };
  const alert = hasPreview ? { title: push.title, body: push.body } : { body: "New message" };
  // Messages of groups, and those that another device has received, are not pending.
  const badge = Math.max(push.pending, 1);
  // `mutable-content` lets a notification service extension fetch or decrypt the message.
  return { aps: { alert, badge, sound: "default", "mutable-content": 1, "thread-id": conversation }, ...data };
}

export default function (plugin) {
  const { key, key_id: kid, team_id: iss, topic, preview, url, sandbox_url: sandboxUrl } = plugin.settings;
  if (!["true", "false"].includes(preview)) throw new Error("preview must be true or false");
  if (![kid, iss].every((id) => /^[A-Z0-9]{10}$/.test(id))) throw new Error("key_id and team_id must each have 10 capital letters or digits");

  const sign = () => ({ created: Date.now(), text: plugin.signJwt({ key, header: { kid }, claims: { iss, iat: Math.floor(Date.now() / 1000) } }) });
  // A wrong key fails the installation, not the first notification.
  let token = sign();

  async function post(push) {
    if (Math.abs(Date.now() - token.created) >= TOKEN_LIFETIME_MS) token = sign();
    const used = token;
    const origin = (push.options.mode === "dev" ? sandboxUrl : url).replace(/\/$/, "");
    // APNs allows 4,096 bytes, which only absurdly long addresses exceed.
    const hasPreview = preview === "true" && encodeURIComponent(push.user + push.conversation).length <= 600;
    const response = await plugin.fetch(`${origin}/3/device/${push.token}`, {
      headers: {
        authorization: `bearer ${used.text}`,
        "apns-topic": topic,
        "apns-push-type": push.alert ? "alert" : "background",
        "apns-priority": push.alert ? 10 : 5,
        // Apple keeps one notification for an offline device, so a silent one must not replace an alert.
        "apns-expiration": push.alert ? Math.floor(Date.now() / 1000) + TIME_TO_LIVE_S : 0,
      },
      json: buildPayload(push, hasPreview),
      timeout: TIMEOUT_MS,
    });
    const reason = response.ok ? undefined : (await response.json().catch(() => null))?.reason;
    // Concurrent notifications must replace the token only once.
    if (reason === "ExpiredProviderToken" && token === used) token = sign();
    return { response, reason };
  }

  plugin.pushService(plugin.name, async (push) => {
    // The token comes from a client, and becomes part of the path.
    if (!/^[0-9a-f]+$/i.test(push.token)) return { outcome: "gone", detail: "the device token is not hexadecimal" };
    const first = await post(push);
    const { response, reason } = first.reason === "ExpiredProviderToken" ? await post(push) : first;
    if (response.ok) return { outcome: "delivered", detail: `apns-id ${response.headers.get("apns-id")}` };
    const detail = `APNs: ${response.status} ${reason ?? ""}`.trim();
    if (response.status === 410) return { outcome: "gone", detail };
    const error = new Error(detail);
    if (REFUSALS.includes(reason)) {
      console.warn(`${detail} for a device of ${push.user}. Check topic, and that development builds register with mode=dev.`);
      error.backoff = REFUSAL_DELAY_S;
    } else if (reason === "TooManyProviderTokenUpdates") {
      console.warn(detail);
      error.retryAfter = TOKEN_UPDATE_DELAY_S;
    } else if (response.status === 429) {
      error.retryAfter = THROTTLED_DELAY_S;
    } else if (response.status >= 500 && reason !== "Shutdown") {
      // After `Shutdown`, a new connection reaches another server.
      error.backoff = SERVER_ERROR_DELAY_S;
    }
    throw error;
  });
}
