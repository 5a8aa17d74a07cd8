//! Posts an event to a webhook as a test.

use serde_json::json;

use althing_services::webhooks::endpoint::{Endpoint, own_event};

use super::{find, random};
use crate::operations::prelude::*;

/// Test a webhook
///
/// The responding node posts one `webhook.test` event, without retries, and waits up to 15 s for the endpoint.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TestWebhook {
    /// The name of the webhook.
    pub name: String,
}

/// The result of a test.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WebhookTestResult {
    /// Why the endpoint did not accept the event. Null on success.
    pub error: Option<String>,
}

impl Operation for TestWebhook {
    type Output = WebhookTestResult;

    const SPEC: Spec =
        Spec::post("test_webhook", "/v1/webhooks/{name}/test", Scope::All).example(r#"{"name": "push"}"#);

    async fn run(self, call: &Call<'_>) -> Result<WebhookTestResult, Error> {
        let webhook = find(call, &self.name).await?;
        let id = format!("test_{:x}", u128::from_be_bytes(random(call)?));
        let body = json!([own_event(&webhook, "webhook.test", &id, call.node.now())]).to_string();
        let result = Endpoint::load(call.node, &webhook).await?.post(call.node, &id, body.into()).await;
        Ok(WebhookTestResult { error: result.err().map(|error| error.to_string()) })
    }
}
