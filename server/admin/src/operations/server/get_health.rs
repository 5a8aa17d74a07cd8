//! Lists the health conditions.

use crate::health::{self, HealthReport};
use crate::operations::prelude::*;

/// Get the server's health
///
/// Lists the problems of all nodes, each with its fix. The HTTP status is 200 even if some are critical.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetHealth {}

impl Operation for GetHealth {
    type Output = HealthReport;

    const SPEC: Spec = Spec::get("get_health", "/v1/health", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<HealthReport, Error> {
        Ok(health::read(call.operations).await)
    }
}
