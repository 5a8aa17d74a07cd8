//! Removes a member of the cluster.

use althing_cluster::controller::MemberRequest;

use super::cluster::{cluster_of, progress};
use crate::operations::prelude::*;

/// Remove a node from the cluster
///
/// Another node becomes a replica in its place, if one is needed. Repeat the request until it is done.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveNode {
    /// The id of the node, as in the status of the cluster.
    pub id: String,
}

impl Operation for RemoveNode {
    type Output = Progress;

    const SPEC: Spec = Spec::delete("remove_node", "/v1/cluster/members/{id}", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .long_running()
        .example(r#"{"id": "5be0a1c37d9f2468"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Progress, Error> {
        call.name_target(&self.id);
        let id = self.id.as_str();
        let node = u64::from_str_radix(id, 16)
            .map_err(|_| Error::invalid(format!("\"{id}\" is not the id of a node")))?;
        let progress = progress(cluster_of(call)?.request(MemberRequest::Remove(node.into())).await)?;
        if progress.waiting_for.is_none() {
            tracing::info!(member = id, "cluster member removed by {}", call.caller.role);
        }
        Ok(progress)
    }

    fn is_pending(progress: &Progress) -> bool {
        progress.waiting_for.is_some()
    }
}
