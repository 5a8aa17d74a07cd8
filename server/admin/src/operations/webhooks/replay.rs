//! Sends events to a webhook again.

use althing_services::events::ReadError;
use althing_storage::{EventCursor, GetEventLog, WebhookChange};

use super::{WebhookPosition, change, find};
use crate::operations::prelude::*;

/// Replay events to a webhook
///
/// Events keep their original ids. A replay never skips a pending event.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayWebhook {
    /// The name of the webhook.
    pub name: String,
    /// Replay the events after this cursor. If omitted, all events in the log are sent.
    pub after: Option<String>,
}

impl Operation for ReplayWebhook {
    type Output = WebhookPosition;

    const SPEC: Spec = Spec::post("replay_webhook", "/v1/webhooks/{name}/replay", Scope::All)
        .errors(&[ErrorKind::Gone])
        .example(r#"{"name": "push"}"#);

    async fn run(self, call: &Call<'_>) -> Result<WebhookPosition, Error> {
        let webhook = find(call, &self.name).await?;
        let log = call.node.storage.ask(GetEventLog).await?;
        let first = log.start(webhook.kinds);
        let previous = webhook.progress.cursor;
        let after: EventCursor =
            self.after.as_deref().map_or(Ok(first), str::parse).map_err(Error::invalid)?;
        if !log.continues(after, webhook.kinds) {
            return Err(ReadError::Gap { first }.into());
        }
        // A cursor before a gap stays too, so that the endpoint is told of it.
        let is_earlier = log.continues(previous, webhook.kinds) && after.number < previous.number;
        let cursor = if is_earlier { after } else { previous };
        change(call, &webhook, WebhookChange::Move(cursor)).await?;
        tracing::info!(webhook = self.name, "webhook events replayed by {}", call.caller.role);
        Ok(WebhookPosition { cursor: cursor.to_string(), previous: previous.to_string() })
    }
}
