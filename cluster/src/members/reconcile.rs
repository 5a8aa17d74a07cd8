//! PURE: the next step that brings a group closer to the members that it should have.
//!
//! The leader of `store` gives the seats to the nodes that [`seats::wanted`](super::seats::wanted) names, and reports its voters
//! in the cluster metadata. The leader of `routes` follows the cluster metadata. So a removed node leaves `routes` last.
//!
//! To add or replace a voter:
//!
//! 1. The `store` leader adds the node as a learner, and waits until it is responding and within 1,000 entries.
//! 2. It waits until the new replicas have all uploaded files. If a live node is being demoted, the remaining replicas must have
//!    them too.
//! 3. It changes the voters once quorums of both the old and new sets have caught up. A leader that is demoted transfers
//!    leadership.
//! 4. It records the voters in the cluster metadata. The `routes` leader then adopts them too.
//! 5. The former voter leaves `store` after 10 s, which lets its last reads finish.

use std::collections::BTreeSet;

use super::group::{Change, GroupView};
use super::quorum::Quorum;
use super::state::ClusterState;
use crate::node_id::NodeId;

/// A step of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The group is as it should be.
    Rest,
    /// Nothing can be done until this has happened.
    Wait(String),
    /// Transfers leadership to one of these voters.
    HandOn(BTreeSet<NodeId>),
    /// Changes the members.
    Change(Change),
}

/// A group on its leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderView<'a> {
    /// The group.
    pub view: &'a GroupView,
    /// Its voters and the members that are fit.
    pub quorum: &'a Quorum,
    /// The members of the cluster.
    pub state: &'a ClusterState,
}

impl LeaderView<'_> {
    /// The next step of `store`. A former voter stays a learner until `is_quiet`, so that its last reads are answered.
    pub(crate) fn store_step(self, wanted: &BTreeSet<NodeId>, is_quiet: bool) -> Step {
        let LeaderView { view, state, .. } = self;
        if !state.metadata.has_begun() {
            return self.toward(&view.voters);
        }
        let mut new = wanted.iter().filter(|node| !view.members.contains_key(node));
        if let Some((node, member)) = new.find_map(|node| state.members.get_key_value(node))
            && !view.is_joint()
        {
            return Step::Change(Change::Put(*node, member.clone()));
        }
        let mut others =
            view.members.keys().filter(|node| !wanted.contains(node) && !view.voters.contains(node));
        match (self.toward(wanted), others.next()) {
            (Step::Rest | Step::Wait(_), Some(node)) if is_quiet => Step::Change(Change::Remove(*node)),
            (step, _) => step,
        }
    }

    /// The next step of `routes`.
    pub(crate) fn routes_step(self) -> Step {
        let LeaderView { view, state, .. } = self;
        let seats = &state.metadata.seats;
        if seats.is_empty() || seats.iter().any(|node| !view.members.contains_key(node)) {
            return self.toward(&view.voters);
        }
        let is_free = |node: &&NodeId| !seats.contains(node) && !view.voters.contains(node);
        match (self.toward(seats), view.members.keys().filter(is_free).find(|node| state.is_removed(**node)))
        {
            (Step::Rest | Step::Wait(_), Some(node)) => Step::Change(Change::Remove(*node)),
            (step, _) => step,
        }
    }

    /// The next step towards these voters, which are members. Majorities of the old and of the new voters must be fit.
    fn toward(self, wanted: &BTreeSet<NodeId>) -> Step {
        let LeaderView { view, quorum, state } = self;
        let is_leader =
            |voters: &BTreeSet<NodeId>| view.leader.is_some_and(|leader| voters.contains(&leader));

        if view.is_joint() {
            return Step::Change(Change::Voters(view.voters.clone()));
        }
        if !is_leader(&view.voters) {
            return Step::HandOn(&view.voters & &quorum.fit);
        }
        if *wanted == view.voters {
            return Step::Rest;
        }

        let behind = &(wanted - &view.voters) - &quorum.fit;
        if !behind.is_empty() {
            return Step::Wait(format!("{} to catch up", state.names(&behind)));
        }
        if let Some(voters) = [&view.voters, wanted].into_iter().find(|voters| !quorum.carries(voters)) {
            return Step::Wait(format!("{} to respond", state.names(&(voters - &quorum.fit))));
        }

        let successors = &(wanted & &view.voters) & &quorum.fit;
        if !is_leader(wanted) && !successors.is_empty() {
            return Step::HandOn(successors);
        }
        Step::Change(Change::Voters(wanted.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::seats;
    use super::super::state::nodes;
    use super::*;

    /// A group whose leader is `a-0`.
    fn view(state: &ClusterState, members: &str, voters: &str) -> GroupView {
        let mut all = state.members.clone();
        all.retain(|node, _| nodes(members).contains(node));
        let leader = Some(NodeId::new(0));
        GroupView { leader, leads: true, members: all, voters: nodes(voters), ..GroupView::default() }
    }

    fn store(letters: &str, [members, voters, fit]: [&str; 3], is_quiet: bool) -> Step {
        let state = ClusterState::of(3, letters);
        let view = view(&state, members, voters);
        let quorum = Quorum { voters: Vec::new(), fit: nodes(fit) };
        let wanted = seats::wanted(&state, &view.voters);
        LeaderView { view: &view, quorum: &quorum, state: &state }.store_step(&wanted, is_quiet)
    }

    fn routes(letters: &str, voters: &str, fit: &str) -> Step {
        let state = ClusterState::of(3, letters);
        let view = view(&state, "01234", voters);
        let quorum = Quorum { voters: Vec::new(), fit: nodes(fit) };
        LeaderView { view: &view, quorum: &quorum, state: &state }.routes_step()
    }

    fn voters(digits: &str) -> Step {
        Step::Change(Change::Voters(nodes(digits)))
    }

    fn remove(node: u64) -> Step {
        Step::Change(Change::Remove(NodeId::new(node)))
    }

    #[test]
    fn a_spare_learns_before_it_votes_and_a_removed_node_leaves_routes_last() {
        let learns = store("UUBu", ["012", "012", "01"], true);
        assert!(matches!(learns, Step::Change(Change::Put(node, _)) if node.get() == 3), "{learns:?}");
        assert_eq!(store("UUBu", ["0123", "012", "01"], true), Step::Wait("a-3 to catch up".to_owned()));
        assert_eq!(store("UUBu", ["0123", "012", "013"], true), voters("013"));
        assert_eq!(routes("UUBu", "012", "013"), Step::Rest, "the store has not reported yet");
        assert_eq!(store("UUbU", ["0123", "013", "013"], false), Step::Rest);
        assert_eq!(store("UUbU", ["0123", "013", "013"], true), remove(2));
        assert_eq!(routes("UUbU", "012", "013"), voters("013"));
        assert_eq!(routes("UUbU", "013", "013"), remove(2));
    }

    #[test]
    fn voters_change_only_between_two_majorities() {
        assert_eq!(store("UUBu", ["0123", "012", "03"], true), Step::Wait("a-1, a-2 to respond".to_owned()));
        assert_eq!(
            store("UUUUU", ["01234", "01234", "034"], true),
            Step::Wait("a-1, a-2 to respond".to_owned())
        );
    }

    #[test]
    fn a_leader_hands_on_before_it_loses_its_seat_or_else_after_that() {
        assert_eq!(store("RUUu", ["0123", "012", "0123"], true), Step::HandOn(nodes("12")));
        assert_eq!(store("Ru", ["01", "0", "01"], true), voters("1"));
        assert_eq!(store("rU", ["01", "1", "01"], true), Step::HandOn(nodes("1")));
    }

    #[test]
    fn before_the_metadata_only_a_change_that_is_half_done_is_finished() {
        let state = ClusterState {
            metadata: crate::routes::ClusterMetadata::default(),
            ..ClusterState::of(3, "uuuu")
        };
        let mut view = view(&state, "0123", "012");
        let quorum = Quorum { voters: Vec::new(), fit: nodes("0123") };
        let step = |view: &GroupView| {
            LeaderView { view, quorum: &quorum, state: &state }.store_step(&view.voters, true)
        };
        assert_eq!(step(&view), Step::Rest);
        view.former = nodes("0");
        assert_eq!(step(&view), voters("012"));
    }
}
