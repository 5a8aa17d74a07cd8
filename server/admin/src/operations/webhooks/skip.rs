//! Skips events that wait for a webhook.

use althing_services::events;
use althing_storage::WebhookChange;

use super::{WebhookPosition, change, find, waiting};
use crate::operations::prelude::*;

/// Skip a webhook's pending events
///
/// The endpoint is not notified. To send them later, replay from the previous cursor.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipWebhookEvents {
    /// The name of the webhook.
    pub name: String,
    /// Skips at most this many of the oldest events. Without a number, all are skipped.
    #[schemars(range(min = 1, max = Limit::MAX))]
    pub count: Option<usize>,
}

impl Operation for SkipWebhookEvents {
    type Output = WebhookPosition;

    const SPEC: Spec = Spec::post("skip_webhook_events", "/v1/webhooks/{name}/skip", Scope::All)
        .example(r#"{"name": "push", "count": 1}"#);

    async fn run(self, call: &Call<'_>) -> Result<WebhookPosition, Error> {
        let webhook = find(call, &self.name).await?;
        let cursor = match self.count {
            Some(count @ 1..=Limit::MAX) => waiting(call, &webhook, count).await?.next,
            Some(_) => return Err(Error::invalid(format!("the count must be from 1 to {}", Limit::MAX))),
            None => events::bounds(call.node, webhook.kinds).await?.last,
        };
        change(call, &webhook, WebhookChange::Move(cursor)).await?;
        tracing::info!(webhook = self.name, "webhook events skipped by {}", call.caller.role);
        Ok(WebhookPosition { cursor: cursor.to_string(), previous: webhook.progress.cursor.to_string() })
    }
}
