//! Lists the webhooks.

use althing_services::events;
use althing_storage::{EventKinds, GetEventSwitch, Webhook};

use super::{all, waiting};
use crate::operations::prelude::*;

/// List the webhooks
///
/// Results are sorted by name and include each webhook's lag and last error.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListWebhooks {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A webhook, without its secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WebhookStatus {
    /// Its name.
    pub name: String,
    /// Where the events are posted.
    pub url: String,
    /// The event types that it subscribes to.
    pub events: Vec<String>,
    /// The subscribed types that are disabled, and so never occur.
    pub events_off: Vec<String>,
    /// When it was added.
    pub created: Time,
    /// The name of the node that sends to it. Null until one is assigned.
    pub node: Option<String>,
    /// The events up to this cursor are delivered or skipped.
    pub cursor: String,
    /// The number of pending events of the subscribed types.
    pub lag: u64,
    /// False if there were too many to count, so that `lag` is an upper bound.
    #[serde(default)]
    pub lag_is_exact: bool,
    /// The time of the oldest pending event. Null if there is none.
    pub oldest: Option<Time>,
    /// When the endpoint last accepted events.
    pub last_delivery: Option<Time>,
    /// When requests started failing. Null if the last one succeeded.
    pub failing_since: Option<Time>,
    /// The most recent error, even if later requests succeeded.
    pub last_error: Option<String>,
    /// When a gap was last detected: events were deleted before delivery.
    pub last_gap: Option<Time>,
}

impl Operation for ListWebhooks {
    type Output = Page<WebhookStatus>;

    const SPEC: Spec = Spec::get("list_webhooks", "/v1/webhooks", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<Page<WebhookStatus>, Error> {
        let mut webhooks = all(call).await?;
        webhooks.retain(|webhook| self.after.as_ref().is_none_or(|after| webhook.name > *after));
        webhooks.sort_by(|a, b| a.name.cmp(&b.name));
        let next = self.limit.truncate(&mut webhooks).map(|webhook| webhook.name.clone());
        let enabled = call.node.storage.ask(GetEventSwitch).await?;
        let mut items = Vec::new();
        for webhook in webhooks {
            items.push(status_of(call, webhook, enabled).await?);
        }
        Ok(Page { items, next })
    }
}

async fn status_of(call: &Call<'_>, webhook: Webhook, enabled: EventKinds) -> Result<WebhookStatus, Error> {
    let batch = waiting(call, &webhook, 1).await?;
    let backlog = events::backlog(call.node, webhook.kinds, webhook.progress.cursor).await?;
    let names =
        |kinds: EventKinds| -> Vec<String> { kinds.iter().map(|kind| kind.name().to_owned()).collect() };
    let Webhook { name, url, kinds, created, holder, progress, .. } = webhook;
    let node = holder.map(|holder| match holder.node == call.node.node_id {
        true => call.node.config().node.name.clone(),
        false => call.node.links.name(holder.node),
    });
    Ok(WebhookStatus {
        name,
        url,
        events: names(kinds),
        events_off: names(kinds.without(enabled)),
        created: Time(created),
        node,
        cursor: progress.cursor.to_string(),
        lag: backlog.events,
        lag_is_exact: backlog.is_exact,
        oldest: batch.events.first().map(|event| event.time),
        last_delivery: progress.delivered.map(Time),
        failing_since: progress.failing_since.map(Time),
        last_error: progress.last_error,
        last_gap: progress.gap.map(|gap| Time(gap.noticed)),
    })
}
