//! The state of the cluster as a node shows it to operators.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Cluster;
use crate::lease::LeaseState;
use crate::link::LaneStatus;
use crate::members::state::ClusterState;
use crate::members::{name, quorum};
use crate::node_id::{Incarnation, NodeId};
use crate::raft::state_machine::RouteEvents;
use crate::raft::{FlushTimes, Group as _, GroupNumbers, LogTail, RouteGroup, StoreGroup};
use crate::redundancy::{self, CopyState, ReplicaCopy};
use crate::routes::NodeState;

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its address for links.
    pub address: String,
    /// Its state in the route table; `None` if it was never up.
    pub state: Option<NodeState>,
    /// The status of the lanes to it; empty for this node itself.
    pub lanes: Vec<LaneStatus>,
    /// The number of its sessions in the route table.
    pub sessions: usize,
}

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// This node.
    pub node: NodeId,
    /// Its present incarnation.
    pub incarnation: Incarnation,
    /// The state of its lease.
    pub lease_state: LeaseState,
    /// The remaining time of its lease.
    pub lease_remaining: Duration,
    /// The groups `routes` and `store`.
    pub groups: Vec<GroupNumbers>,
    /// All members, sorted by name.
    pub members: Vec<MemberView>,
    /// The cluster metadata, with the states of the members.
    pub state: ClusterState,
    /// As [`Cluster::may_fail`].
    pub may_fail: Option<isize>,
    /// The number of sessions on all nodes.
    pub sessions: usize,
    /// The reason why the node does not serve yet; `None` if it does.
    pub waiting_for: Option<String>,
}

impl Cluster {
    /// The events that result from applied entries, in the order of the log. Only the first call returns them.
    pub fn events(&self) -> Option<RouteEvents> {
        self.events.lock().take()
    }

    /// The number of waiting events.
    pub fn events_waiting(&self) -> usize {
        self.events_waiting.load(Ordering::Relaxed)
    }

    /// The present metrics of the groups. This is cheap.
    pub fn groups(&self) -> Vec<GroupNumbers> {
        let mut store = self.parts.store_group.numbers();
        if self.parts.table.lacks_seat(self.node()) {
            let seats = self.parts.table.seats();
            // The log of this node is empty, outdated, or still being copied.
            store.learners.retain(|learner| !seats.contains(learner));
            store.voters = seats;
        }
        vec![self.parts.route_group.numbers(), store]
    }

    /// The flushes of each group's log on this node, with the name of the group.
    pub fn flush_times(&self) -> [(&'static str, Arc<FlushTimes>); 2] {
        [
            (RouteGroup::NAME, Arc::clone(&self.parts.route_group.flush_times)),
            (StoreGroup::NAME, Arc::clone(&self.parts.store_group.flush_times)),
        ]
    }

    /// The number of entries that the slowest voter of each group lacks; 0 for a group that this node does not lead.
    pub fn follower_lags(&self) -> [(&'static str, u64); 2] {
        [
            (RouteGroup::NAME, self.parts.route_group.follower_lag()),
            (StoreGroup::NAME, self.parts.store_group.follower_lag()),
        ]
    }

    /// How many replicas may still fail; negative if this node reaches no majority. `None` until the node knows its cluster.
    /// A replica without a current copy of the store counts as failed.
    pub fn may_fail(&self) -> Option<isize> {
        let state = self.controller.state();
        let is_there =
            |node| state.is_reliable(node) && (node == self.node() || self.parts.links.is_connected(node));
        let mut majorities = self.parts.route_group.majorities();
        majorities.push(state.metadata.seats.clone());
        let copies = self.copies();
        let is_outdated =
            |node| copies.iter().any(|copy| copy.node == node && copy.state != CopyState::Current);
        let margin = |voters| {
            // An outdated replica still votes, so it does not cost the quorum.
            let current = quorum::may_fail(voters, |node| is_there(node) && !is_outdated(node));
            quorum::may_fail(voters, is_there).min(current.max(0))
        };
        majorities.iter().filter(|voters| !voters.is_empty()).map(margin).min()
    }

    /// Keeps [`Cluster::copies`] and [`Cluster::is_catching_up`] up to date. Runs until it is dropped.
    pub async fn follow_copies(&self) {
        Box::pin(self.controller.follow_copies()).await;
    }

    /// The copies of the store, sorted by name. There are none with an external store. This is cheap.
    pub fn copies(&self) -> Vec<ReplicaCopy> {
        let mut copies = if self.parts.external.is_some() { Vec::new() } else { self.controller.copies() };
        copies.sort_by(|a, b| name::compare(&a.name, &b.name));
        copies
    }

    /// Whether this replica has not had a current copy since its start. A rollout must not continue before it has.
    pub fn is_catching_up(&self) -> bool {
        self.controller.is_catching_up()
    }

    /// Whether this node should finish receiving the store before it asks to stop.
    pub fn must_finish_receiving(&self) -> bool {
        redundancy::must_finish_receiving(&self.controller.state(), &self.copies(), self.node())
    }

    /// The size and age of this node's store log.
    pub fn log_tail(&self) -> LogTail {
        self.parts.store_group.log_tail()
    }

    /// The members with the status of the links to them, but without the numbers of their sessions. This is cheap.
    pub fn members(&self) -> Vec<MemberView> {
        let metrics = self.parts.route_group.metrics();
        let members = metrics.membership_config.nodes().map(|(node, member)| MemberView {
            id: *node,
            name: member.name.clone(),
            address: member.address.clone(),
            state: self.parts.table.node(*node),
            lanes: self.parts.links.status(*node),
            sessions: 0,
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by(|a, b| name::compare(&a.name, &b.name));
        members
    }

    /// The present state of the cluster with all details.
    pub fn view(&self) -> ClusterView {
        let table = self.parts.table.table();
        let mut members = self.members();
        for member in &mut members {
            member.sessions = table.sessions_on(member.id);
        }
        ClusterView {
            node: self.parts.links.node(),
            incarnation: self.parts.links.incarnation(),
            lease_state: self.parts.lease.state(),
            lease_remaining: self.parts.lease.remaining(),
            groups: self.groups(),
            members,
            may_fail: self.may_fail(),
            state: self.controller.state(),
            sessions: table.sessions(),
            waiting_for: self.waiting_for(),
        }
    }
}
