//! Lists the releases that the nodes run.

use std::time::Duration;

use futures_util::future::join_all;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadRelease;
use althing_engine::core::context::NodeContext;
use althing_engine::core::timers::scaled;

use crate::control::status::MemberStatus;
use crate::operations::prelude::*;

/// It is short, because `althing cluster status` must also be quick while a node hangs.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// List the releases of the nodes
///
/// New features wait until all members run a release that has them.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListReleases {}

/// The releases in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Releases {
    /// One item for each member.
    pub items: Vec<NodeRelease>,
}

/// The release of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRelease {
    /// The id: 16 hexadecimal digits.
    pub id: String,
    /// The node's `node.name`.
    pub name: String,
    /// Its release, such as `0.9.0`. Null if the node does not respond.
    pub release: Option<String>,
}

impl Operation for ListReleases {
    type Output = Releases;

    const SPEC: Spec = Spec::get("list_releases", "/v1/cluster/releases", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Releases, Error> {
        let mut asking = Vec::new();
        for member in (call.operations.status)().members {
            asking.push(async move {
                let release = release_of(call.node, &member).await;
                NodeRelease { id: member.id, name: member.name, release }
            });
        }
        Ok(Releases { items: join_all(asking).await })
    }
}

async fn release_of(node: &NodeContext, member: &MemberStatus) -> Option<String> {
    let id = member.id.parse::<NodeId>().ok()?;
    if id == node.node_id {
        return Some(env!("CARGO_PKG_VERSION").to_owned());
    }
    if !member.connected {
        return None;
    }
    node.links.request(id, ReadRelease {}, scaled(REPLY_TIMEOUT)).await.ok()
}
