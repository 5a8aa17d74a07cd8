//! PURE: the members of the cluster at one moment, with all facts that the log of `routes` has about them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::name;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::Member;
use crate::routes::metadata::Leave;
use crate::routes::{ClusterMetadata, NodeState};

/// The highest possible incarnation. A node ID that is down in it is *removed*: it never comes up again.
pub const LAST_INCARNATION: Incarnation = Incarnation(u64::MAX);

/// The members with their states and the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterState {
    /// The members of `routes`.
    pub members: BTreeMap<NodeId, Member>,
    /// The cluster metadata.
    pub metadata: ClusterMetadata,
    /// The states of all nodes that were ever up, or were removed.
    pub states: BTreeMap<NodeId, NodeState>,
    /// The members that only serve clients, according to this node's configuration. They never get a seat.
    pub client_nodes: BTreeSet<NodeId>,
}

impl ClusterState {
    /// Whether the node is up.
    pub fn is_up(&self, node: NodeId) -> bool {
        matches!(self.states.get(&node), Some(NodeState::Up(_)))
    }

    /// Whether the ID is excluded for good.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.states.get(&node) == Some(&NodeState::Down(LAST_INCARNATION))
    }

    /// Whether the removal of the node has begun.
    pub fn is_being_removed(&self, node: NodeId) -> bool {
        self.is_removed(node) || self.metadata.retiring.contains(&node)
    }

    /// The request of the node to stop, if it is that of the incarnation that is up.
    pub fn leave(&self, node: NodeId) -> Option<Leave> {
        let leave = self.metadata.leaving.get(&node).copied();
        leave.filter(|leave| self.states.get(&node) == Some(&NodeState::Up(leave.incarnation)))
    }

    /// Extends each permission to stop to the incarnation that is up, if it is one of the same process. A node that has lost its lease
    /// can come up again while it stops. `has_permission` says whether the present process has got the permission.
    pub(crate) fn extend_permissions(&mut self, has_permission: impl Fn(NodeId, Leave) -> bool) {
        for (node, leave) in &mut self.metadata.leaving {
            if let Some(NodeState::Up(incarnation)) = self.states.get(node)
                && has_permission(*node, *leave)
            {
                leave.incarnation = *incarnation;
            }
        }
    }

    /// Whether a majority can count on the node: it is up and has no permission to stop.
    pub(crate) fn is_reliable(&self, node: NodeId) -> bool {
        self.is_up(node) && !self.leave(node).is_some_and(|leave| leave.permitted)
    }

    /// The members that are not being removed, the lowest name first.
    pub fn staying(&self) -> Vec<NodeId> {
        self.by_name(self.members.keys().copied().filter(|node| !self.is_being_removed(*node)))
    }

    /// The [staying](Self::staying) members that may have a seat, in the same order.
    pub(crate) fn eligible(&self) -> Vec<NodeId> {
        self.staying().into_iter().filter(|node| self.is_eligible(*node)).collect()
    }

    fn is_eligible(&self, node: NodeId) -> bool {
        !self.is_being_removed(node) && !self.client_nodes.contains(&node)
    }

    /// The members that are not up, and whose return would keep a replica from stopping: the replicas, and beside a sole replica
    /// all members that could take its seat.
    pub(crate) fn missed(&self) -> impl Iterator<Item = NodeId> {
        let seats = &self.metadata.seats;
        let counts =
            move |node: &NodeId| seats.contains(node) || (seats.len() == 1 && self.is_eligible(*node));
        self.members.keys().copied().filter(counts).filter(|node| !self.is_up(*node))
    }

    /// The name of a member; the ID of another node.
    pub fn name(&self, node: NodeId) -> String {
        self.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    /// The names of these nodes in their order, for an operator.
    pub fn names(&self, nodes: &BTreeSet<NodeId>) -> String {
        let names = self.by_name(nodes.iter().copied()).into_iter().map(|node| self.name(node));
        names.collect::<Vec<_>>().join(", ")
    }

    fn by_name(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = nodes.collect();
        let name = |node: &NodeId| match self.members.get(node) {
            Some(member) => Cow::from(&member.name),
            None => node.to_string().into(),
        };
        nodes.sort_by(|left, right| name::compare(&name(left), &name(right)));
        nodes
    }
}

#[cfg(test)]
impl ClusterState {
    /// A cluster with one member per letter, named `a-0` and so on. A capital letter has a seat. `u` is up, `d` is down, `b` is
    /// removed, `r` is retiring, `w` wants to stop, `p` may stop. `c` is a client node that is up, `x` one that is down.
    pub(crate) fn of(replicas: u8, letters: &str) -> Self {
        let mut state = ClusterState::default();
        state
            .metadata
            .amend(crate::routes::Amend::Version { version: crate::link::hello::VERSION_MAX, replicas });

        for (letter, number) in letters.chars().zip(0..) {
            let node = NodeId::new(number);
            let incarnation = Incarnation(1);
            state.members.insert(node, Member { name: format!("a-{number}"), address: String::new() });
            if letter.is_ascii_uppercase() {
                state.metadata.seats.insert(node);
            }

            let letter = letter.to_ascii_lowercase();
            let node_state = match letter {
                'd' | 'x' => NodeState::Down(incarnation),
                'b' => NodeState::Down(LAST_INCARNATION),
                _ => NodeState::Up(incarnation),
            };
            state.states.insert(node, node_state);
            state.metadata.retiring.extend((letter == 'r').then_some(node));
            state.client_nodes.extend(matches!(letter, 'c' | 'x').then_some(node));
            if matches!(letter, 'w' | 'p') {
                state.metadata.leaving.insert(node, Leave { incarnation, permitted: letter == 'p' });
            }
        }
        state
    }
}

/// The nodes of [`ClusterState::of`] whose numbers are these digits.
#[cfg(test)]
pub(crate) fn nodes(digits: &str) -> BTreeSet<NodeId> {
    digits.chars().filter_map(|digit| digit.to_digit(10)).map(|digit| NodeId::new(digit.into())).collect()
}
