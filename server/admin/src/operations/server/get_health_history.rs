//! Lists the health conditions of the last hours or days.

use std::time::Duration;

use crate::health::{self, HealthHistory};
use crate::operations::prelude::*;

const DEFAULT_PERIOD_S: u64 = 24 * 3_600;

/// List past health conditions
///
/// Each node remembers the conditions of all nodes for seven days.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetHealthHistory {
    /// How many seconds to look back. The default is a day.
    pub since_s: Option<u64>,
}

impl Operation for GetHealthHistory {
    type Output = HealthHistory;

    const SPEC: Spec = Spec::get("get_health_history", "/v1/health/history", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<HealthHistory, Error> {
        let since_s = self.since_s.unwrap_or(DEFAULT_PERIOD_S);
        if since_s == 0 {
            return Err(Error::invalid("the period must be at least one second"));
        }
        Ok(Box::pin(health::read_history(call.operations, Duration::from_secs(since_s))).await)
    }
}
