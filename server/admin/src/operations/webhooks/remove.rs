//! Removes a webhook.

use althing_services::webhooks::reload_everywhere;

use super::find;
use crate::operations::prelude::*;

/// Remove a webhook
///
/// Its event types stay enabled. A request that is in flight may still arrive.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveWebhook {
    /// The name of the webhook.
    pub name: String,
}

impl Operation for RemoveWebhook {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_webhook", "/v1/webhooks/{name}", Scope::All).example(r#"{"name": "push"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let id = find(call, &self.name).await?.id;
        call.node.storage.run(althing_storage::RemoveWebhook { id }).await?;
        reload_everywhere(call.node).await;
        tracing::info!(webhook = self.name, "webhook removed by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
