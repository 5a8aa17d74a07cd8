//! Sends a test notification to the recipients of health notifications.

use crate::health::{self, HealthTestResult};
use crate::operations::prelude::*;

/// Send a test health notification
///
/// This node notifies the administrators and `health.notify_url`, and sends one heartbeat. Nothing is retried, and no condition
/// changes. A URL has 10 s to respond.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TestHealth {}

/// The results of a test health notification.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HealthTest {
    /// One for each destination.
    pub results: Vec<HealthTestResult>,
}

impl Operation for TestHealth {
    type Output = HealthTest;

    const SPEC: Spec = Spec::post("test_health", "/v1/health/test", Scope::ServerWrite);

    async fn run(self, call: &Call<'_>) -> Result<HealthTest, Error> {
        Ok(HealthTest { results: Box::pin(health::send_test(call.node)).await })
    }
}
