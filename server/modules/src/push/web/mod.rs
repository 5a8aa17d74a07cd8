//! Web Push (RFC 8030): sends alerts to the push service of a browser, with the server's identity (RFC 8292).

mod encryption;

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::{Map, json};

use althing_base::config::Config;
use althing_base::config::origin::{self, origin_of};
use althing_base::rules::push::Failure;
use althing_base::runtime::http_client::{LazyHttpClient, full, retry_after};
use althing_base::runtime::jwt::SigningKey;
use althing_base::runtime::shares::{Holder, Shares};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{CreateWebPushKey, GetWebPushKey, WebPushKey};

use super::Pushes;
use super::content::Content;
use super::direct::{Delivery, Device};
use crate::truncate_to_bytes;
use encryption::BrowserKeys;

/// The name of the service in a registration.
pub const WEB_PUSH: &str = "webpush";

/// How long a push service keeps a message for a browser that is offline (§5.2).
const TIME_TO_LIVE_S: u32 = 86_400;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Maximum length of a response's body in an error, in bytes.
const MAX_QUOTED_BYTES: usize = 200;
const CONCURRENT_REQUESTS: usize = 1_024;
/// RFC 8291 §4 allows 3,993 bytes, but Firefox for Android receives less.
const MAX_CONTENT_BYTES: usize = 2_560;
/// The content is padded to a multiple of this, which hides the length of short texts.
const PADDING_BYTES: usize = 256;
/// The delay after the status 429 without `Retry-After`.
const THROTTLED_DELAY: Duration = Duration::from_mins(1);
/// The services that replace a stored push with a later one of its topic, at no cost. Google passes only 20 pushes with a topic in
/// a row, and then one every three minutes.
const TOPIC_ORIGINS: [&str; 2] = ["https://*.push.services.mozilla.com", "https://*.push.apple.com"];

/// RFC 8292 §2 allows a day. Half of that tolerates a wrong clock.
const TOKEN_LIFETIME: Duration = Duration::from_hours(12);
/// Apple asks that a token be used for at least an hour.
const TOKEN_REUSE: Duration = Duration::from_hours(2);
/// Users can make up origins that match a wildcard.
const MAX_TOKENS: usize = 256;

/// The state of Web Push on a node.
pub(super) struct WebPush {
    /// Created for the first request, since it reads the system's CAs.
    client: LazyHttpClient,
    /// Divided among the origins, so that a vendor's outage does not delay the other browsers.
    requests: Shares,
    /// The values of `Authorization`, with the times of their creation.
    tokens: Mutex<HashMap<TokenScope, (Timestamp, String)>>,
}

impl Default for WebPush {
    fn default() -> Self {
        let requests = Shares::new(CONCURRENT_REQUESTS);
        WebPush { client: LazyHttpClient::default(), requests, tokens: Mutex::default() }
    }
}

#[derive(PartialEq, Eq, Hash)]
struct TokenScope {
    origin: String,
    contact: String,
    /// A restore can replace the key.
    public_key: String,
}

/// A subscription whose endpoint the server may call.
struct Subscription {
    endpoint: Uri,
    origin: String,
    keys: BrowserKeys,
}

/// Why a subscription cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SubscriptionError {
    #[error("the endpoint must be an HTTPS URL without credentials")]
    Endpoint,
    #[error("{0} is not in this server's push.web_origins")]
    NotAllowed(String),
    #[error("p256dh and auth must be the keys of the subscription, in base64url")]
    Keys,
}

impl Subscription {
    fn of(config: &Config, device: &Device) -> Result<Self, SubscriptionError> {
        let endpoint: Uri = device.token.parse().map_err(|_| SubscriptionError::Endpoint)?;
        let origin = origin_of(&endpoint).ok_or(SubscriptionError::Endpoint)?;
        if !config.push.web_origins.iter().any(|pattern| origin::matches(pattern, &origin)) {
            return Err(SubscriptionError::NotAllowed(origin));
        }
        let keys = device.options.get("p256dh").zip(device.options.get("auth"));
        let keys = keys.and_then(|(public, auth)| BrowserKeys::decode(public, auth));
        Ok(Subscription { endpoint, origin, keys: keys.ok_or(SubscriptionError::Keys)? })
    }
}

/// The origin of a browser's push service. `None` for other devices.
pub(super) fn service_origin(device: &Device) -> Option<String> {
    if device.service != WEB_PUSH {
        return None;
    }
    origin_of(&device.token.parse().ok()?)
}

fn has_topics(origin: &str) -> bool {
    TOPIC_ORIGINS.iter().any(|pattern| origin::matches(pattern, origin))
}

/// Checks a new subscription.
pub(super) fn check(config: &Config, device: &Device) -> Result<(), SubscriptionError> {
    Subscription::of(config, device)?.keys.encrypt(&[]).map(drop).map_err(|_| SubscriptionError::Keys)
}

/// The server's key, which is created at its first use.
async fn load_key(node: &NodeContext) -> anyhow::Result<SigningKey> {
    loop {
        if let Some(WebPushKey(key)) = node.storage.ask(GetWebPushKey).await? {
            return Ok(SigningKey::from_der(&key)?);
        }
        node.storage.run(CreateWebPushKey(WebPushKey(SigningKey::generate()?))).await?;
    }
}

/// The `applicationServerKey` of the Push API, in base64url.
pub(super) async fn public_key(node: &NodeContext) -> anyhow::Result<String> {
    Ok(URL_SAFE_NO_PAD.encode(load_key(node).await?.public_key()))
}

/// PURE: RFC 8292 §2.1: where the operator of a push service can complain. Apple refuses a token without it.
fn contact(config: &Config, account: &BareJid) -> String {
    let is_usable = |uri: &&String| uri.starts_with("mailto:") || uri.starts_with("https://");
    let configured = config.contact.admin.iter().find(is_usable).cloned();
    configured.unwrap_or_else(|| {
        let domain = account.domain().as_str();
        format!("mailto:postmaster@{}", idna::domain_to_ascii(domain).as_deref().unwrap_or(domain))
    })
}

impl WebPush {
    /// RFC 8292 §3.
    fn authorization(&self, key: &SigningKey, scope: TokenScope, now: Timestamp) -> anyhow::Result<String> {
        let mut tokens = self.tokens.lock();
        let is_fresh = |created: Timestamp| created <= now && now.since(created) < TOKEN_REUSE;
        if let Some((_, value)) = tokens.get(&scope).filter(|(created, _)| is_fresh(*created)) {
            return Ok(value.clone());
        }
        let expires = now.after(TOKEN_LIFETIME).as_millis() / 1_000;
        let claims = json!({ "aud": scope.origin, "exp": expires, "sub": scope.contact });
        let token = key.sign(Map::from_iter([("typ".to_owned(), "JWT".into())]), &claims)?;
        let value = format!("vapid t={token}, k={}", scope.public_key);
        if tokens.len() >= MAX_TOKENS {
            tokens.clear();
        }
        tokens.insert(scope, (now, value.clone()));
        Ok(value)
    }
}

/// PURE: the JSON for the service worker. The push service cannot read it, so `push.sender` and `push.body` do not apply.
fn payload(account: &BareJid, content: &Content) -> String {
    let Content { conversation, title, body, .. } = content;
    let mut payload =
        json!({ "user": account.as_str(), "conversation": conversation, "title": title, "body": body })
            .to_string();
    if payload.len() > MAX_CONTENT_BYTES {
        payload =
            json!({ "user": account.as_str(), "conversation": null, "title": title, "body": "" }).to_string();
    }
    let padding = payload.len().next_multiple_of(PADDING_BYTES) - payload.len();
    payload + &" ".repeat(padding)
}

/// PURE: the meaning of a response (§5, §7.3, §8.4).
fn interpret(origin: &str, response: &Response<Bytes>, now: Timestamp) -> Delivery {
    let status = response.status();
    let body = String::from_utf8_lossy(response.body());
    let mut detail = format!("{origin}: {status}");
    if status.is_success() {
        return Delivery::Accepted(detail);
    }
    for word in
        truncate_to_bytes(&body, MAX_QUOTED_BYTES).split(|c: char| c.is_whitespace() || c.is_control())
    {
        detail.extend((!word.is_empty()).then(|| format!(" {word}")));
    }
    match status {
        StatusCode::NOT_FOUND | StatusCode::GONE => Delivery::Gone(detail),
        _ => {
            let default = (status == StatusCode::TOO_MANY_REQUESTS).then_some(THROTTLED_DELAY);
            match retry_after(response.headers(), now).or(default) {
                Some(pause) => Delivery::Failed { detail, failure: Failure::RateLimit(pause) },
                None => Delivery::failed(detail),
            }
        }
    }
}

/// Sends one alert. Redirects are not followed, so only an allowed origin is ever called.
pub(super) async fn deliver(
    node: &NodeContext,
    account: &BareJid,
    device: &Device,
    content: &Content,
) -> anyhow::Result<Delivery> {
    let web = &node.state::<Pushes>().web;
    let Subscription { endpoint, origin, keys } = Subscription::of(&node.config(), device)?;
    let holder =
        Holder { sender: node.seen_keys.hash_one(account), group: Some(node.seen_keys.hash_one(&origin)) };
    let _share = web.requests.take(holder).await;

    let key = load_key(node).await?;
    let contact = contact(&node.config(), account);
    let public_key = URL_SAFE_NO_PAD.encode(key.public_key());
    let scope = TokenScope { origin: origin.clone(), contact, public_key };
    let body = keys.encrypt(payload(account, content).as_bytes()).map_err(|_| SubscriptionError::Keys)?;

    let mut request = Request::post(endpoint);
    if has_topics(&origin) {
        // §5.4: a browser that comes online gets only the latest alert of each conversation.
        let topic = keys.disguise(content.conversation.as_deref().unwrap_or_default());
        request = request.header("topic", URL_SAFE_NO_PAD.encode(&topic.as_ref()[..24]));
    }
    let request = request
        .header(AUTHORIZATION, web.authorization(&key, scope, node.now())?)
        .header(CONTENT_TYPE, "application/octet-stream")
        .header(CONTENT_ENCODING, "aes128gcm")
        .header("ttl", TIME_TO_LIVE_S)
        .header("urgency", "high")
        .body(full(body.into()))?;

    let client = web.client.get().await?;
    Ok(interpret(&origin, &client.fetch(request, REQUEST_TIMEOUT, MAX_RESPONSE_BYTES).await?, node.now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoints_of_the_common_browsers_are_allowed_by_default() {
        let error = |endpoint: &str| {
            let device =
                Device { service: WEB_PUSH.to_owned(), token: endpoint.to_owned(), options: [].into() };
            check(&Config::default(), &device).unwrap_err()
        };
        for endpoint in [
            "https://fcm.googleapis.com/fcm/send/a:b",
            "https://jmt17.google.com/fcm/send/a:b",
            "https://updates.push.services.mozilla.com/wpush/v2/a",
            "https://web.push.apple.com/a",
            "https://wns2-par02p.notify.windows.com/w/?token=a%2b",
        ] {
            assert_eq!(error(endpoint), SubscriptionError::Keys, "{endpoint}");
        }
        assert_eq!(
            error("https://app.example/a"),
            SubscriptionError::NotAllowed("https://app.example".to_owned())
        );
    }

    #[test]
    fn only_services_that_do_not_throttle_topics_get_them() {
        let origins =
            ["updates.push.services.mozilla.com", "web.push.apple.com", "fcm.googleapis.com", "push.example"];
        assert_eq!(origins.map(|host| has_topics(&format!("https://{host}"))), [true, true, false, false]);
    }

    #[test]
    fn the_longest_addresses_and_texts_fit_into_one_record() {
        let address = format!("{}@{}example", "\\".repeat(1_023), "a23456789.".repeat(24));
        let content = Content {
            conversation: Some(address.clone()),
            title: "\"".repeat(super::super::content::MAX_NAME_BYTES),
            body: "\"".repeat(700),
            ..Content::default()
        };
        assert!(
            payload(&BareJid::new(&address).unwrap(), &content).len() <= MAX_CONTENT_BYTES + PADDING_BYTES
        );
    }
}
