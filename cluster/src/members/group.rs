//! The interface to a Raft group for changes of its members. [`crate::raft::RaftGroup`] implements it with openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::message::NodeAddress;
use crate::node_id::NodeId;
use crate::raft::Member;

/// The name of a group. It is part of messages: new ones are added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum GroupName {
    /// The group of the route table.
    Routes,
    /// The group of the store.
    Store,
}

impl GroupName {
    /// The name, for logs.
    pub const fn label(self) -> &'static str {
        match self {
            GroupName::Routes => "routes",
            GroupName::Store => "store",
        }
    }
}

/// The state of a member as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The time since its last answer; `None` if it has not answered this leader yet.
    pub heard: Option<Duration>,
    /// Number of log entries that it lacks; `None` if that is unknown.
    pub lag: Option<u64>,
}

/// The state of a group on this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupView {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub leads: bool,
    /// All members, voters and learners.
    pub members: BTreeMap<NodeId, Member>,
    /// The voters. During a joint change, these are the new voters.
    pub voters: BTreeSet<NodeId>,
    /// The old voters during a joint change; empty otherwise.
    pub former: BTreeSet<NodeId>,
    /// The index of the entry that has set the members; `None` until it is committed.
    pub committed_at: Option<u64>,
    /// The state of the members; only on the leader.
    pub progress: BTreeMap<NodeId, Progress>,
}

impl GroupView {
    /// Whether a joint change of the voters is half done. Then it can only be completed.
    pub fn is_joint(&self) -> bool {
        !self.former.is_empty()
    }

    /// Whether a majority includes `node`, also during a joint change.
    pub fn votes(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.former.contains(&node)
    }

    /// The name and the address of the leader.
    pub fn leader_address(&self) -> Option<NodeAddress> {
        let node = self.leader?;
        let Member { name, address } = self.members.get(&node)?.clone();
        Some(NodeAddress { node, name, address })
    }
}

/// A change of the members. Each is one joint change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a learner, or changes the address of a member.
    Put(NodeId, Member),
    /// Makes these members the voters. The others stay as learners. Also completes a change that is half done.
    Voters(BTreeSet<NodeId>),
    /// Removes a learner.
    Remove(NodeId),
}

impl Change {
    /// Describes the change of `group` for an operator.
    pub fn in_words(&self, group: &GroupView) -> String {
        let name = |node: &NodeId| {
            group.members.get(node).map_or_else(|| node.to_string(), |member| member.name.clone())
        };
        match self {
            Change::Put(_, member) => format!("{} is at {}", member.name, member.address),
            Change::Voters(voters) => {
                format!("{} vote", voters.iter().map(name).collect::<Vec<_>>().join(", "))
            }
            Change::Remove(node) => format!("{} is not a member", name(node)),
        }
    }
}

/// Why a group was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Another node is the leader.
    #[error("another node leads the group")]
    NotLeader(Option<NodeAddress>),
    /// Not possible now: another change is in progress, or there is no majority.
    #[error("{0}")]
    Busy(String),
    /// The group has stopped, or does not allow the change.
    #[error("{0}")]
    Failed(String),
}

/// A Raft group on this node.
#[async_trait]
pub trait Group: Send + Sync + 'static {
    /// The name of the group.
    fn name(&self) -> GroupName;

    /// The present state of the group.
    fn view(&self) -> GroupView;

    /// Whether the group has any data, even if it is only a vote.
    ///
    /// # Errors
    /// [`GroupError::Failed`], if the group has stopped.
    async fn is_initialized(&self) -> Result<bool, GroupError>;

    /// Starts the group with these voters. Must be called on only one node of a cluster. Has no effect if the group
    /// was started before.
    ///
    /// # Errors
    /// [`GroupError::Failed`].
    async fn initialize(&self, voters: BTreeMap<NodeId, Member>) -> Result<(), GroupError>;

    /// Changes the members, and returns when the change is committed. Works only on the leader.
    ///
    /// # Errors
    /// [`GroupError`].
    async fn change(&self, change: Change) -> Result<(), GroupError>;
}
