//! Removes node IDs: in the route table, they are down in the highest possible incarnation.

use std::time::Duration;

use async_trait::async_trait;

use crate::members::discovery::Removed;
use crate::members::state::LAST_INCARNATION;
use crate::node_id::NodeId;
use crate::raft::proposer::Urgency;
use crate::raft::{AppliedRoutes, Proposer, RouteGroup};
use crate::routes::NodeState;
use crate::routes::command::NodeDown;

/// Maximum time to wait for the entry.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct RemovedNodes {
    pub(super) table: AppliedRoutes,
    pub(super) proposer: Proposer<RouteGroup>,
}

#[async_trait]
impl Removed for RemovedNodes {
    fn is_removed(&self, node: NodeId) -> bool {
        self.table.node(node) == Some(NodeState::Down(LAST_INCARNATION))
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.table.is_member(node)
    }

    fn version(&self) -> u16 {
        self.table.metadata().0.version
    }

    async fn remove(&self, node: NodeId) -> Result<(), String> {
        if self.is_removed(node) {
            return Ok(());
        }
        let down = NodeDown { node, incarnation: LAST_INCARNATION };
        self.proposer
            .propose(Urgency::Now, down.into(), TIMEOUT)
            .await
            .map(|_| ())
            .map_err(|error| error.to_string())
    }
}
