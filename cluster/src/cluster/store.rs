//! The group `store`, for the code that reads and writes the store.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::Instant;

use super::Cluster;
use crate::disk::{LowNodes, ReplicaSpace, have_space};
use crate::lease::boot_time;
use crate::link::Links;
use crate::link::frame::Lane;
use crate::node_id::NodeId;
use crate::raft::{
    AppliedRoutes, GroupHandle, ProposeError, RouteGroup, RouteStateMachine, StoreGroup, StoreMachine,
    Urgency,
};
use crate::routes::NodeState;
use crate::store_log::{StoreLog, StoreLogError};

/// Time limit for the group. Longer than two elections.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Time limit for a command whose order matters. Its caller waits longer than this, and so learns whether the command
/// has no effect.
const IN_ORDER_TIMEOUT: Duration = Duration::from_secs(25);

fn in_order_timeout(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).min(IN_ORDER_TIMEOUT)
}

pub(super) struct ClusterStore {
    pub(super) group: GroupHandle<StoreGroup, StoreMachine>,
    pub(super) routes: GroupHandle<RouteGroup, RouteStateMachine>,
    pub(super) node: NodeId,
    pub(super) table: AppliedRoutes,
    pub(super) low: Arc<LowNodes>,
    pub(super) links: Arc<Links>,
}

#[async_trait]
impl StoreLog for ClusterStore {
    fn is_replica(&self) -> bool {
        // The log of `store` is outdated on a node that was down when it lost its seat.
        self.group.is_voter(self.node) && !self.table.lacks_seat(self.node)
    }

    fn replicas(&self) -> Vec<NodeId> {
        let mut voters = self.table.seats();
        if voters.is_empty() {
            voters = self.group.numbers().voters;
        }
        if voters.is_empty() {
            // A node without a replica knows nothing about the group. The voters of `routes` usually have replicas.
            // If one does not, it refuses the request, and the next one is asked.
            return self.routes.numbers().voters;
        }
        // The leader comes first, because it needs no request to another node for a linearizable read.
        let leader = self.group.leader();
        voters.sort_by_key(|node| Some(*node) != leader);
        voters
    }

    fn readable_replicas(&self, turn: usize) -> Vec<NodeId> {
        let is_readable = |node: &NodeId| {
            matches!(self.table.node(*node), Some(NodeState::Up(_)))
                && self.links.is_connected_on(*node, Lane::Tasks)
        };
        let replicas = self.replicas().into_iter().filter(is_readable).collect();
        let leader = self.group.search.leader(self.group.leader());
        // The leader has more work than the others, and a replica with a low disk may have stopped.
        spread(replicas, turn, |node| Some(node) == leader || self.low.has(node))
    }

    async fn write(&self, command: Bytes) -> Result<Bytes, StoreLogError> {
        self.propose(Urgency::Now, command, TIMEOUT).await
    }

    async fn write_unhurried(&self, command: Bytes) -> Result<Bytes, StoreLogError> {
        self.propose(Urgency::Unhurried, command, TIMEOUT).await
    }

    async fn write_in_order(&self, command: Bytes, deadline: Instant) -> Result<Bytes, StoreLogError> {
        self.propose(Urgency::Now, command, in_order_timeout(deadline)).await
    }

    async fn write_in_order_unhurried(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, StoreLogError> {
        self.propose(Urgency::Unhurried, command, in_order_timeout(deadline)).await
    }

    fn is_behind(&self) -> bool {
        self.group.barrier.is_behind()
    }

    fn version(&self) -> u16 {
        self.links.spoken()
    }

    fn has_space(&self) -> bool {
        if self.low.is_empty() {
            return true;
        }
        let now = boot_time();
        let known = |node: NodeId| ReplicaSpace {
            is_low: self.low.has(node),
            gone_for: match self.table.node(node) {
                Some(NodeState::Up(_)) => Duration::ZERO,
                Some(NodeState::Down(_)) => self.low.gone_for(node, now),
                None => Duration::MAX,
            },
        };
        have_space(&self.replicas().into_iter().map(known).collect::<Vec<_>>())
    }

    async fn barrier(&self) -> Result<(), StoreLogError> {
        match self.group.barrier.pass(TIMEOUT).await {
            true => Ok(()),
            false => Err(StoreLogError::Unavailable("the store group has no reachable leader".to_owned())),
        }
    }

    async fn join_next_barrier(&self, max_wait: Duration) -> bool {
        self.group.barrier.join_next_request(max_wait).await
    }
}

impl ClusterStore {
    async fn propose(
        &self,
        urgency: Urgency,
        command: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, StoreLogError> {
        self.group.proposer.propose(urgency, command, deadline).await.map_err(|error| match error {
            ProposeError::Unknown(_) => StoreLogError::Unknown,
            other => StoreLogError::Unavailable(other.to_string()),
        })
    }
}

/// PURE: orders replicas for a read. They take turns at being first, except those that are spared.
fn spread(replicas: Vec<NodeId>, turn: usize, is_spared: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let (spared, mut order): (Vec<_>, Vec<_>) = replicas.into_iter().partition(|node| is_spared(*node));
    let first = turn % order.len().max(1);
    order.rotate_left(first);
    order.extend(spared);
    order
}

impl Cluster {
    /// Starts the background task that finds the leader of `store` while this node has no replica.
    pub(super) fn follow_store_leader(&self) {
        let store = self.store_log();
        let search = self.parts.store_group.search.clone();
        let voters = move || (!store.is_replica()).then(|| store.replicas());
        if let Some(runtime) = self.consensus_runtime() {
            let search = search.run::<StoreGroup>(self.parts.links.clone(), voters);
            runtime.spawn(self.parts.links.supervisor().critical("store_leader", search));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_take_turns_and_the_leader_is_asked_last() {
        let [leader, one, two] = [0, 1, 2].map(NodeId::new);
        let order = |replicas: &[NodeId], turn| spread(replicas.to_vec(), turn, |node| node == leader);
        assert_eq!(order(&[leader, one, two], 0), [one, two, leader]);
        assert_eq!(order(&[leader, one, two], 1), [two, one, leader]);
        assert_eq!(order(&[leader], 1), [leader]);
        assert_eq!(order(&[], 1), []);
    }
}
