//! The sender of one webhook: it posts the events after the cursor, and then moves the cursor.
//!
//! Each attempt reads the log again. So a waiting sender keeps no text that is retracted meanwhile, and notices a gap.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{
    EventCursor, InvalidCursor, RecordWebhookProgress, StorageError, Webhook, WebhookGap, WebhookProgress,
};

use super::endpoint::{Endpoint, PostError, own_event};
use super::pace::{Form, Pace};
use crate::events::{self, Batch, Event, Filter, ReadError};

/// A request ends before the event that would make it larger than this, which is half of what nginx accepts by default.
const MAX_REQUEST_BYTES: usize = 512 * 1024;
/// A larger list is omitted along with the content, such as the list of users in a large room.
const MAX_FIELD_BYTES: usize = 32 * 1024;
/// Minimum time from one request to the next, unless events wait. A request and a commit then serve many events.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// After this time without an event for the webhook, its cursor moves past the other events.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const STORE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The stored text of an error is cut to this number of characters.
const MAX_ERROR_CHARS: usize = 500;

/// The time of the oldest event that waits.
pub(super) type Oldest = Arc<Mutex<Option<Timestamp>>>;

/// Why there is no request now.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Cursor(#[from] InvalidCursor),
    #[error("the webhook was changed or removed, or another process holds it")]
    Replaced,
}

/// The content of a request.
struct Delivery {
    /// The same for the same events, until an operator changes the webhook: a receiver must not take a replay for a repetition.
    id: String,
    body: Bytes,
    events: usize,
    oldest: Timestamp,
    /// The cursor after its success.
    next: EventCursor,
    /// Whether more events wait.
    has_more: bool,
}

struct Sender {
    node: Arc<NodeContext>,
    /// Its progress is the stored one.
    webhook: Webhook,
    oldest: Oldest,
    pace: Pace,
}

/// Sends to a webhook that this process holds, until that ends or the webhook changes.
pub(super) async fn run(node: Arc<NodeContext>, webhook: Webhook, oldest: Oldest) {
    let mut sender = Sender { node: Arc::clone(&node), webhook, oldest, pace: Pace::new() };
    let work = async {
        while let Err(error) = Box::pin(sender.serve()).await {
            debug!(webhook = sender.webhook.name, %error, "webhook delivery interrupted");
            if matches!(error, Obstacle::Replaced) {
                return;
            }
            sleep(STORE_RETRY_DELAY).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = node.lease.lost() => {}
    }
}

/// PURE: replaces the values that a user can choose, and lists their fields in `omitted`. The event keeps its shape: an application
/// may ignore events without a body, and would accept those even while its database is down.
fn omit(event: &mut Event, form: Form) {
    let mut omitted = Vec::new();
    for (name, value) in &mut event.data {
        *value = match (name.as_str(), &*value) {
            (_, Value::Null) => continue,
            ("body", _) => json!("[omitted]"),
            ("json", _) => json!({}),
            ("xml", _) => json!("<message xmlns='jabber:client'><body>[omitted]</body></message>"),
            (_, Value::Array(_)) if value.to_string().len() > MAX_FIELD_BYTES => json!([]),
            ("type", Value::String(kind))
                if !["chat", "groupchat", "headline", "normal", "error"].contains(&kind.as_str()) =>
            {
                json!("normal")
            }
            _ if form == Form::NoContent => continue,
            ("nick" | "reason", _) => json!("[omitted]"),
            (_, Value::String(address)) if address.contains('/') => json!(address.split('/').next()),
            _ => continue,
        };
        omitted.push(name.clone());
    }
    if !omitted.is_empty() {
        event.data.insert("omitted".to_owned(), omitted.into());
    }
}

impl Sender {
    /// Returns `Ok` when the lease is lost.
    async fn serve(&mut self) -> Result<(), Obstacle> {
        let mut endpoint = Endpoint::load(&self.node, &self.webhook).await?;
        loop {
            let delivery = self.next_delivery().await?;
            *self.oldest.lock() = Some(delivery.oldest);
            if !self.node.lease.serving().await {
                return Ok(());
            }
            let began = Instant::now();
            match endpoint.post(&self.node, &delivery.id, delivery.body.clone()).await {
                Ok(()) if delivery.events == 0 => self.pace.succeed(0),
                Ok(()) => {
                    self.record_success(&delivery).await?;
                    if !delivery.has_more {
                        *self.oldest.lock() = None;
                        sleep_until(began + REQUEST_INTERVAL).await;
                    }
                }
                Err(error) => {
                    self.record_failure(&error).await?;
                    sleep(self.pace.fail(delivery.events, error.failure())).await;
                }
            }
        }
    }

    /// Waits for events, or finds a gap.
    async fn next_delivery(&mut self) -> Result<Delivery, Obstacle> {
        let filter = Filter { kinds: self.webhook.kinds, domains: Vec::new(), with_texts: true };
        loop {
            let cursor = self.webhook.progress.cursor;
            let mut batch =
                match events::read(&self.node, &filter, cursor, self.pace.limit(), READ_TIMEOUT).await {
                    Ok(batch) => batch,
                    Err(ReadError::Gap { first }) => return self.gap_delivery(first).await,
                    Err(ReadError::Storage(error)) => return Err(error.into()),
                };

            match (self.pace.form(), batch.events.first_mut()) {
                (Form::Whole, _) | (_, None) => {}
                (Form::Probe, Some(event)) => {
                    let id = self.request_id("probe", &self.node.now().as_millis().to_string());
                    let body = Bytes::from_static(b"[]");
                    let oldest = event.time.0;
                    return Ok(Delivery { id, body, events: 0, oldest, next: cursor, has_more: true });
                }
                (Form::Gap, Some(_)) => return self.gap_delivery(batch.next).await,
                (form, Some(event)) => omit(event, form),
            }

            if let Some(delivery) = self.delivery_of(&batch)? {
                return Ok(delivery);
            }
            *self.oldest.lock() = None;
            self.store(WebhookProgress { cursor: batch.next, ..self.webhook.progress.clone() }).await?;
        }
    }

    /// `None` for an empty batch.
    fn delivery_of(&self, batch: &Batch) -> Result<Option<Delivery>, Obstacle> {
        let Some((first, others)) = batch.events.split_first() else { return Ok(None) };

        let mut body = vec![b'['];
        let mut last = first;
        let mut events = 1;
        serde_json::to_writer(&mut body, first)?;
        for event in others {
            let before = body.len();
            body.push(b',');
            serde_json::to_writer(&mut body, event)?;
            if body.len() >= MAX_REQUEST_BYTES {
                body.truncate(before);
                break;
            }
            last = event;
            events += 1;
        }
        body.push(b']');

        let is_whole = events == batch.events.len();
        Ok(Some(Delivery {
            id: self.request_id(&first.cursor, &last.cursor),
            body: body.into(),
            events,
            oldest: first.time.0,
            next: if is_whole { batch.next } else { last.cursor.parse()? },
            has_more: !is_whole || batch.lag > 0,
        }))
    }

    /// Tells the operator of a gap at once, and returns the event that tells the endpoint.
    async fn gap_delivery(&mut self, first: EventCursor) -> Result<Delivery, Obstacle> {
        let progress = self.webhook.progress.clone();
        let after = progress.cursor;
        let failing_since = progress.failing_since;
        let known = progress.gap.filter(|gap| gap.after == after);
        let gap = known.unwrap_or(WebhookGap { after, noticed: self.node.now() });
        if known.is_none() {
            self.store(WebhookProgress { gap: Some(gap), ..progress }).await?;
            self.node.metrics.webhooks.gaps.inc();
            self.node.incidents().report(Incident::WebhookGap, &self.webhook.name, "");
            warn!(
                webhook = self.webhook.name,
                "a webhook has missed events: they are no longer in the event log, or its endpoint rejects \
                 them"
            );
        }
        let id = self.request_id("gap", &after.to_string());
        let mut event = own_event(&self.webhook, "webhook.gap", &id, gap.noticed);
        event.cursor = first.to_string();
        event.data.insert("after".to_owned(), after.to_string().into());
        let body = serde_json::to_vec(&[event])?;
        let oldest = failing_since.map_or(gap.noticed, |since| since.min(gap.noticed));
        Ok(Delivery { id, body: body.into(), events: 1, oldest, next: first, has_more: true })
    }

    fn request_id(&self, first: &str, last: &str) -> String {
        format!("{:x}_{}_{first}_{last}", self.webhook.id, self.webhook.revision)
    }

    async fn record_success(&mut self, delivery: &Delivery) -> Result<(), Obstacle> {
        if matches!(self.pace.form(), Form::NoContent | Form::NoNames) {
            warn!(
                webhook = self.webhook.name,
                "a webhook accepted an event only after its content was removed"
            );
        }
        self.pace.succeed(delivery.events);
        self.node.metrics.webhooks.events.inc_by(delivery.events as u64);
        let progress = self.webhook.progress.clone();
        if progress.failing_since.is_some() {
            info!(webhook = self.webhook.name, "a webhook is accepting events again");
        }
        let cursor = delivery.next;
        let delivered = Some(self.node.now());
        self.store(WebhookProgress { cursor, delivered, failing_since: None, ..progress }).await
    }

    async fn record_failure(&mut self, error: &PostError) -> Result<(), Obstacle> {
        self.node.metrics.webhooks.failures.inc();
        let progress = self.webhook.progress.clone();
        if progress.failing_since.is_none() {
            warn!(
                webhook = self.webhook.name,
                %error,
                "a webhook request failed, so its events are delayed; it will be retried"
            );
        }
        let failing_since = progress.failing_since.or(Some(self.node.now()));
        let last_error = Some(error.to_string().chars().take(MAX_ERROR_CHARS).collect());
        self.store(WebhookProgress { failing_since, last_error, ..progress }).await
    }

    /// Waits for the store, because the endpoint would get the same events again and again while the cursor cannot move.
    async fn store(&mut self, progress: WebhookProgress) -> Result<(), Obstacle> {
        let Webhook { id, revision, holder, .. } = self.webhook;
        while progress != self.webhook.progress {
            let change = RecordWebhookProgress { id, revision, holder, progress: Box::new(progress.clone()) };
            match self.node.storage.run(change).await {
                Ok(true) => self.webhook.progress = progress.clone(),
                Ok(false) => return Err(Obstacle::Replaced),
                Err(error) => {
                    debug!(
                        webhook = self.webhook.name,
                        %error,
                        "cannot store a webhook's progress; retrying"
                    );
                    sleep(STORE_RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }
}
