//! Describes the cluster.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::control::status::ClusterStatus;
use crate::operations::{Call, Error, Method, Operation, Scope, Spec};

/// Get the cluster status
///
/// Returns the responding node's view. A single server is listed as the only member.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetCluster {}

impl Operation for GetCluster {
    type Output = ClusterStatus;

    const SPEC: Spec = Spec {
        name: "get_cluster",
        method: Method::Get,
        path: "/v1/cluster",
        scope: Scope::ServerRead,
        errors: &[],
        is_long: false,
        example: "{}",
    };

    async fn run(self, call: &Call<'_>) -> Result<ClusterStatus, Error> {
        Ok((call.operations.status)())
    }
}
