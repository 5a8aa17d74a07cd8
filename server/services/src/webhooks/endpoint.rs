//! One request to the endpoint of a webhook: a batch of CloudEvents in JSON, signed by Standard Webhooks.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::{StatusCode, Uri};
use tokio::time::timeout;

use althing_base::runtime::http_client::{HttpClient, HttpError, may_reject_content, read_body, retry_after};
use althing_base::runtime::standard_webhooks::{Payload, SigningKey, signed_post};
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{GetWebhookSecrets, StorageError, Webhook, WebhookSecrets};

use super::pace::Failure;
use crate::events::Event;
use crate::values::Time;

/// The JSON batch format of CloudEvents 1.0.
const CONTENT_TYPE: &str = "application/cloudevents-batch+json";
/// How long an endpoint has for the head of its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The body of an answer is read only to keep the connection, which is given up beyond this size or time.
const MAX_BODY_BYTES: usize = 64 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests are also signed with the previous secret.
const PREVIOUS_SECRET_LIFETIME: Duration = Duration::from_hours(24);

/// Why an endpoint has not accepted a request. No text has the path of the URL, which may be a secret.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PostError {
    #[error("the webhook has no secret, because it comes from a backup: rotate it")]
    NoSecret,
    #[error("the URL cannot be used")]
    Url,
    #[error("events.webhook_ca cannot be read: {0}")]
    Authorities(#[from] io::Error),
    #[error(transparent)]
    Http(HttpError),
    /// The status is not 2xx. The duration is from `Retry-After`.
    #[error("the response is {0}{advice}", advice = advice(.0))]
    Status(StatusCode, Option<Duration>),
}

/// PURE: the fix for a status that retries do not change.
fn advice(status: &StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => ": redirects are not followed, so add the webhook with the final URL",
        407 => ": check the credentials in HTTP_PROXY",
        410 => ": remove the webhook if it is no longer needed",
        413 => ": raise the endpoint's body size limit",
        415 => ": make the endpoint parse application/cloudevents-batch+json as JSON",
        _ => "",
    }
}

impl PostError {
    pub(super) fn failure(&self) -> Failure {
        match *self {
            // Some rate limiters add `Retry-After` to every response, so it does not show that a size limit is temporary.
            PostError::Status(StatusCode::PAYLOAD_TOO_LARGE, _) => Failure::TooLarge,
            PostError::Status(StatusCode::TOO_MANY_REQUESTS, delay) => {
                Failure::Limited(delay.unwrap_or_default())
            }
            PostError::Status(_, Some(delay)) => Failure::Unavailable(delay),
            PostError::Status(StatusCode::FORBIDDEN | StatusCode::NOT_ACCEPTABLE, _) => Failure::Forbidden,
            PostError::Status(status, _) if may_reject_content(status) => Failure::Rejected,
            PostError::Status(status, _) if status != StatusCode::SERVICE_UNAVAILABLE => Failure::Other,
            PostError::Http(HttpError::Timeout(_) | HttpError::Http(_)) => Failure::Other,
            _ => Failure::Unavailable(Duration::ZERO),
        }
    }
}

impl From<HttpError> for PostError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Url(_) => PostError::Url,
            other => PostError::Http(other),
        }
    }
}

/// The URL of a webhook with its secrets.
pub struct Endpoint {
    url: Option<Uri>,
    secrets: Option<WebhookSecrets>,
    client: Option<HttpClient>,
}

impl Endpoint {
    /// Reads the secrets of `webhook`.
    pub async fn load(node: &NodeContext, webhook: &Webhook) -> Result<Self, StorageError> {
        let secrets = node.storage.ask(GetWebhookSecrets { id: webhook.id }).await?;
        Ok(Endpoint { url: webhook.url.parse().ok(), secrets, client: None })
    }

    /// Posts a JSON array of events. Only a status of 2xx is a success.
    pub async fn post(&mut self, node: &NodeContext, id: &str, body: Bytes) -> Result<(), PostError> {
        let secrets = self.secrets.as_ref().ok_or(PostError::NoSecret)?;
        let client = match self.client.take() {
            Some(client) => client,
            None => new_client(node).await?,
        };

        let now = node.now();
        let is_rotating = now.since(secrets.changed) < PREVIOUS_SECRET_LIFETIME;
        let previous = if is_rotating { secrets.previous } else { None };
        let keys: Vec<_> =
            [secrets.current].into_iter().chain(previous).map(|secret| SigningKey::new(&secret.0)).collect();
        let payload = Payload { id, content_type: CONTENT_TYPE, body };
        let request = signed_post(self.url.as_ref().ok_or(PostError::Url)?, &keys, payload, now)?;

        let (head, body) = client.send(request, ANSWER_TIMEOUT).await?.into_parts();
        // Without a response the client is dropped, so the next attempt reads a renewed CA file.
        self.client = Some(client);
        drop(timeout(BODY_TIMEOUT, read_body(body, MAX_BODY_BYTES)).await);
        if head.status.is_success() {
            Ok(())
        } else {
            Err(PostError::Status(head.status, retry_after(&head.headers, node.now())))
        }
    }
}

/// An HTTP client that also trusts `events.webhook_ca`.
pub async fn new_client(node: &NodeContext) -> io::Result<HttpClient> {
    let ca = node.config().events.webhook_ca.clone();
    tokio::task::spawn_blocking(move || HttpClient::new(ca.as_deref())).await?
}

/// An event about the webhook itself, which is not in the log. It has no data yet.
pub fn own_event(webhook: &Webhook, kind: &str, id: &str, time: Timestamp) -> Event {
    Event {
        specversion: "1.0".to_owned(),
        id: id.to_owned(),
        source: "althing".to_owned(),
        kind: kind.to_owned(),
        subject: Some(webhook.name.clone()),
        time: Time(time),
        datacontenttype: "application/json".to_owned(),
        cursor: webhook.progress.cursor.to_string(),
        apikey: None,
        data: serde_json::Map::new(),
    }
}
