//! One request to the endpoint of a webhook: a batch of CloudEvents in JSON, signed by Standard Webhooks.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use tokio::time::timeout;

use althing_base::runtime::http_client::{HttpClient, HttpError, read_body};
use althing_base::runtime::standard_webhooks::{Payload, SigningKey, signed_post};
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{GetWebhookSecrets, StorageError, Webhook, WebhookSecrets};

use super::Webhooks;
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
const PREVIOUS_SECRET_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Why an endpoint has not accepted a request. No text has the path of the URL, which may be a secret.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PostError {
    #[error("the webhook has no secret, because it comes from a backup: rotate it")]
    NoSecret,
    #[error("the URL cannot be used")]
    Url,
    #[error("the certificate authorities of this system cannot be read: {0}")]
    Authorities(#[from] io::Error),
    #[error(transparent)]
    Http(HttpError),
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
}

impl Endpoint {
    /// Reads the secrets of `webhook`.
    pub async fn load(node: &NodeContext, webhook: &Webhook) -> Result<Self, StorageError> {
        let secrets = node.storage.ask(GetWebhookSecrets { id: webhook.id }).await?;
        Ok(Endpoint { url: webhook.url.parse().ok(), secrets })
    }

    /// Posts a JSON array of events. Only a status of 2xx is a success.
    pub async fn post(&self, node: &NodeContext, id: &str, body: Bytes) -> Result<(), PostError> {
        let secrets = self.secrets.as_ref().ok_or(PostError::NoSecret)?;
        let (client, now) = (client(node).await?, node.now());
        let previous = secrets.previous.filter(|_| now.since(secrets.changed) < PREVIOUS_SECRET_LIFETIME);
        let keys: Vec<_> =
            [secrets.current].into_iter().chain(previous).map(|secret| SigningKey::new(&secret.0)).collect();
        let payload = Payload { id, content_type: CONTENT_TYPE, body };
        let request = signed_post(self.url.as_ref().ok_or(PostError::Url)?, &keys, payload, now)?;
        let (head, body) = client.send(request, ANSWER_TIMEOUT).await?.into_parts();
        drop(timeout(BODY_TIMEOUT, read_body(body, MAX_BODY_BYTES)).await);
        if head.status.is_success() { Ok(()) } else { Err(HttpError::Status(head.status).into()) }
    }
}

/// A node without webhooks never reads the certificates of the system for them.
async fn client(node: &NodeContext) -> io::Result<&HttpClient> {
    let create = || async { tokio::task::spawn_blocking(|| HttpClient::new(None)).await? };
    node.state::<Webhooks>().client.get_or_try_init(create).await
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
