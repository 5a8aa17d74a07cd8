//! Implements the interface for membership changes with openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::storage::RaftStateMachine;
use openraft::{ChangeMembers, Instant as _, Membership, Raft, RaftTypeConfig};

use super::types::Member;
use crate::members::group::{Change, Group, GroupError, GroupName, GroupView, Progress};
use crate::members::message::NodeAddress;
use crate::node_id::NodeId;

/// The voters of a membership; during a joint change, some occur twice. openraft's `voter_ids` builds two sets for each call.
pub(super) fn voters(membership: &Membership<NodeId, Member>) -> impl Iterator<Item = NodeId> {
    membership.get_joint_config().iter().flatten().copied()
}

/// Whether `node` votes in a membership, or in either half of a joint one.
pub(super) fn has_vote(membership: &Membership<NodeId, Member>, node: NodeId) -> bool {
    voters(membership).any(|voter| voter == node)
}

/// A Raft group of openraft.
pub struct RaftGroup<C, SM>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    raft: Raft<C, SM>,
    name: GroupName,
}

impl<C, SM> RaftGroup<C, SM>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    /// Creates the interface to a group with this name.
    pub const fn new(raft: Raft<C, SM>, name: GroupName) -> Self {
        RaftGroup { raft, name }
    }
}

#[async_trait]
impl<C, SM> Group for RaftGroup<C, SM>
where
    C: RaftTypeConfig<
            NodeId = NodeId,
            Node = Member,
            Membership = Membership<NodeId, Member>,
            MembershipEdit = ChangeMembers<NodeId, Member>,
        >,
    SM: RaftStateMachine<C>,
{
    fn name(&self) -> GroupName {
        self.name
    }

    fn view(&self) -> GroupView {
        let metrics = self.raft.metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        let membership = metrics.membership_config.membership();
        let configs = membership.get_joint_config();
        let changed = metrics.membership_config.log_id();
        let is_committed = changed == metrics.committed_membership_config.log_id();

        let mut progress = BTreeMap::new();
        for (node, matched) in metrics.replication.iter().flatten() {
            let lag = matched
                .as_ref()
                .map(|matched| metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index));
            let heartbeat = metrics.heartbeat.as_ref().and_then(|heartbeats| heartbeats.get(node));
            let heard = heartbeat.and_then(Option::as_ref).map(|heard| heard.elapsed());
            progress.insert(*node, Progress { heard, lag });
        }
        let leads = metrics.state.is_leader() && metrics.current_leader == Some(metrics.id);
        if leads {
            progress.insert(metrics.id, Progress { heard: Some(Duration::ZERO), lag: Some(0) });
        }

        GroupView {
            leader: metrics.current_leader,
            leads,
            members: membership.nodes().map(|(node, member)| (*node, member.clone())).collect(),
            voters: configs.last().cloned().unwrap_or_default(),
            former: if configs.len() > 1 { configs[0].clone() } else { BTreeSet::new() },
            committed_at: if is_committed { changed.as_ref().map(|id| id.index) } else { None },
            progress,
        }
    }

    async fn is_initialized(&self) -> Result<bool, GroupError> {
        self.raft.is_initialized().await.map_err(|error| GroupError::Failed(error.to_string()))
    }

    async fn initialize(&self, voters: BTreeMap<NodeId, Member>) -> Result<(), GroupError> {
        match self.raft.initialize(voters).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(GroupError::Failed(error.to_string())),
        }
    }

    async fn change(&self, change: Change) -> Result<(), GroupError> {
        let change = match change {
            Change::Put(node, member) => {
                let nodes = BTreeMap::from([(node, member)]);
                // The address of a member may change, but a new member must not overwrite an existing ID.
                let is_known = self.view().members.contains_key(&node);
                if is_known { ChangeMembers::SetNodes(nodes) } else { ChangeMembers::AddNodes(nodes) }
            }
            Change::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            Change::Remove(node) => ChangeMembers::RemoveNodes(BTreeSet::from([node])),
        };
        // Former voters stay as learners.
        match self.raft.change_membership(change, true).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(error)) => Err(refused::<C>(error)),
            Err(error) => Err(GroupError::Failed(error.to_string())),
        }
    }
}

fn refused<C>(error: ClientWriteError<C>) -> GroupError
where
    C: RaftTypeConfig<NodeId = NodeId, Node = Member>,
{
    match error {
        // A discarded change may still be committed, but repeating a change is harmless.
        ClientWriteError::ForwardToLeader(forward) | ClientWriteError::LogEntryDiscarded(forward) => {
            let leader = forward.leader_id.zip(forward.leader_node);
            GroupError::NotLeader(leader.map(|(node, Member { name, address })| NodeAddress {
                node,
                name,
                address,
            }))
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
            GroupError::Busy("another membership change is in progress".to_owned())
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => {
            GroupError::Busy("the new leader has not committed an entry yet".to_owned())
        }
        other => GroupError::Failed(other.to_string()),
    }
}
