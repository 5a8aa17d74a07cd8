//! Gives a webhook a new secret.

use althing_storage::{WebhookChange, WebhookSecret};

use super::{NewWebhookSecret, change, find, random};
use crate::operations::prelude::*;

/// Rotate a webhook's secret
///
/// For 24 hours, requests have a second signature with the previous secret. The new secret is returned only in this response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateWebhookSecret {
    /// The name of the webhook.
    pub name: String,
}

impl Operation for RotateWebhookSecret {
    type Output = NewWebhookSecret;

    const SPEC: Spec = Spec::post("rotate_webhook_secret", "/v1/webhooks/{name}/rotate", Scope::All)
        .example(r#"{"name": "push"}"#);

    async fn run(self, call: &Call<'_>) -> Result<NewWebhookSecret, Error> {
        let webhook = find(call, &self.name).await?;
        let secret = WebhookSecret(random(call)?);
        change(call, &webhook, WebhookChange::Rotate { secret, at: call.node.now() }).await?;
        tracing::info!(webhook = self.name, "webhook secret rotated by {}", call.caller.role);
        Ok(NewWebhookSecret::new(self.name, secret))
    }
}
