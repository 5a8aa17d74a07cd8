// Delivers push notifications through Firebase Cloud Messaging (HTTP v1).
export const manifest = {
  api: 1,
  description: "Delivers push notifications through Firebase Cloud Messaging",
  http: ["https://oauth2.googleapis.com"],
  settings: {
    service_account: { description: "the JSON file with the key of a Firebase service account", secret: true },
    preview: { description: "true shows names and texts, which Google can read", default: "false" },
    url: { description: "the origin of the FCM API", default: "https://fcm.googleapis.com", http: true },
  },
};

const SCOPE = "https://www.googleapis.com/auth/firebase.messaging";
/** Google asks for at least ten seconds. */
const TIMEOUT_MS = 10_000;
/** An access token is replaced this long before it expires. */
const MARGIN_MS = 300_000;
/** Google asks for at least a minute after an exceeded quota. */
const QUOTA_DELAY_S = 60;
/** Google asks for at least this delay before the retry after a server error. */
const SERVER_ERROR_DELAY_S = 10;
/** Google keeps 100 messages for an offline device, and throttles those that replace each other. So silent ones expire soon. */
const SILENT_TIME_TO_LIVE = "60s";

function readAccount(text) {
  let account;
  try {
    account = JSON.parse(text.trim());
  } catch {
    // The parser's message would quote the key.
  }
  if (["project_id", "client_email", "private_key", "token_uri"].every((field) => typeof account?.[field] === "string")) return account;
  throw new Error("service_account must be the key file from Project settings > Service accounts, not google-services.json");
}

/** Gateways respond with HTML. */
const readJson = (response) => response.json().catch(() => null);

/** `Retry-After` in seconds, which is a number or a date (RFC 9110 §10.2.3). */
function retryAfter(response) {
  const value = response.headers.get("retry-after") ?? "0";
  return (/^\d+$/.test(value) ? Number(value) : (Date.parse(value) - Date.now()) / 1000) || 0;
}

function buildMessage(push, hasPreview) {
  const shown = hasPreview ? { title: push.title, body: push.body } : { title: "New message" };
  const conversation = (hasPreview && push.conversation) || undefined;
  const call = (hasPreview && (push.call ? "incoming" : push.ended)) || undefined;
  const data = { user: push.user, alert: String(push.alert), pending: String(push.pending), conversation, call };
  // A dozing phone gets messages of normal priority late, and would ring on.
  const android = { priority: push.alert || push.ended ? "HIGH" : "NORMAL" };
  if (push.alert && !["true", "1"].includes(push.options.silent)) {
    const apns = { payload: { aps: { sound: "default", "thread-id": conversation } } };
    return { token: push.token, notification: shown, data, android: { ...android, notification: { tag: conversation ?? "message" } }, apns };
  }
  // Without `notification`, the app decides what to show.
  const apns = { headers: { "apns-push-type": "background", "apns-priority": "5" }, payload: { aps: { "content-available": 1 } } };
  if (push.alert) return { token: push.token, data: { ...data, ...shown }, android, apns };
  apns.headers["apns-expiration"] = "0";
  return { token: push.token, data, android: { ...android, ttl: SILENT_TIME_TO_LIVE }, apns };
}

/** An invalid argument can also be the message, for which the device must not lose its registration. */
function isGone({ details = [], message = "" }) {
  const code = details.find((detail) => detail.errorCode)?.errorCode;
  const isAboutToken = details.some((detail) => detail.fieldViolations?.some(({ field }) => field === "message.token"));
  return code === "UNREGISTERED" || isAboutToken || (code === "INVALID_ARGUMENT" && message.includes("registration token"));
}

export default function (plugin) {
  const { service_account: text, preview, url } = plugin.settings;
  if (!["true", "false"].includes(preview)) throw new Error("preview must be true or false");
  const account = readAccount(text);
  const sendUrl = `${url.replace(/\/$/, "")}/v1/projects/${encodeURIComponent(account.project_id)}/messages:send`;

  function signAssertion() {
    const iat = Math.floor(Date.now() / 1000);
    const claims = { iss: account.client_email, scope: SCOPE, aud: account.token_uri, iat, exp: iat + 3600 };
    return plugin.signJwt({ key: account.private_key, header: { typ: "JWT", kid: account.private_key_id }, claims });
  }

  /** The access token, which concurrent notifications share while it is being fetched. */
  let access = { expires: 0 };

  async function fetchToken(own) {
    try {
      const response = await plugin.fetch(account.token_uri, {
        headers: { "content-type": "application/x-www-form-urlencoded" },
        body: `grant_type=${encodeURIComponent("urn:ietf:params:oauth:grant-type:jwt-bearer")}&assertion=${signAssertion()}`,
        timeout: TIMEOUT_MS,
      });
      const result = await readJson(response);
      if (!response.ok || !result?.access_token) throw new Error(`Google issued no access token: ${response.status} ${result?.error_description ?? result?.error ?? ""}`);
      own.expires = Date.now() + result.expires_in * 1000 - MARGIN_MS;
      return result.access_token;
    } catch (error) {
      own.expires = 0;
      throw error;
    }
  }

  async function post(push) {
    if (!(Date.now() < access.expires)) {
      access = { expires: Date.now() + TIMEOUT_MS };
      access.token = fetchToken(access);
    }
    const used = access;
    let message = buildMessage(push, preview === "true");
    // FCM allows 4,096 bytes, which only absurdly long addresses exceed.
    if (encodeURIComponent(push.user + push.conversation).length > 600) message = buildMessage(push, false);
    const response = await plugin.fetch(sendUrl, { headers: { authorization: `Bearer ${await used.token}` }, json: { message }, timeout: TIMEOUT_MS });
    const result = (await readJson(response)) ?? {};
    // With this code, Apple has refused the project's credentials, and a new token would not help.
    const isExpired = response.status === 401 && !result.error?.details?.some((detail) => detail.errorCode === "THIRD_PARTY_AUTH_ERROR");
    if (isExpired) used.expires = 0;
    return { response, result, isExpired };
  }

  // A wrong key fails the installation, not the first notification.
  signAssertion();

  plugin.pushService(plugin.name, async (push) => {
    const first = await post(push);
    const { response, result } = first.isExpired ? await post(push) : first;
    if (response.ok) return { outcome: "delivered", detail: result.name ?? "200" };
    const detail = `FCM: ${response.status} ${result.error?.message ?? ""}`.trim();
    if (isGone(result.error ?? {})) return { outcome: "gone", detail };
    // The token belongs to another project. Any user can cause that, but so can a wrong key, which must not remove all registrations.
    if (result.error?.details?.some(({ errorCode }) => errorCode === "SENDER_ID_MISMATCH")) {
      console.warn(`${detail} for a device of ${push.user}. Check that the app and the key belong to the same project.`);
      throw Object.assign(new Error(detail), { backoff: 3600 });
    }
    const pause = Math.max(retryAfter(response), response.status === 429 ? QUOTA_DELAY_S : 0);
    throw Object.assign(new Error(detail), { retryAfter: pause, backoff: response.status >= 500 ? SERVER_ERROR_DELAY_S : 0 });
  });
}
