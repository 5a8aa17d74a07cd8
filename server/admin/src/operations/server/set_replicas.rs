//! Sets the number of replicas.

use althing_cluster::controller::MemberRequest;

use super::cluster::{cluster_of, progress};
use crate::operations::prelude::*;

/// Set the number of replicas
///
/// A replica is a node with a copy of the store. Repeat the request until it is done.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// The number: 3 or 5.
    #[schemars(extend("enum" = [3, 5]))]
    pub replicas: u8,
}

impl Operation for SetReplicas {
    type Output = Progress;

    const SPEC: Spec = Spec::put("set_replicas", "/v1/cluster/replicas", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .long_running()
        .example(r#"{"replicas": 3}"#);

    async fn run(self, call: &Call<'_>) -> Result<Progress, Error> {
        call.name_target(self.replicas);
        let progress = progress(cluster_of(call)?.request(MemberRequest::Replicas(self.replicas)).await)?;
        if progress.waiting_for.is_none() {
            tracing::info!(voters = self.replicas, "number of replicas set by {}", call.caller.role);
        }
        Ok(progress)
    }

    fn is_pending(progress: &Progress) -> bool {
        progress.waiting_for.is_some()
    }
}
