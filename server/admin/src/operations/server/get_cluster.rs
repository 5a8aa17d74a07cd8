//! Describes the cluster.

use crate::control::status::ClusterStatus;
use crate::operations::prelude::*;

/// Get the cluster status
///
/// Returns the responding node's view. A single server is listed as the only member.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetCluster {}

impl Operation for GetCluster {
    type Output = ClusterStatus;

    const SPEC: Spec = Spec::get("get_cluster", "/v1/cluster", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<ClusterStatus, Error> {
        Ok((call.operations.status)())
    }
}
