//! PURE: whether a majority can spare a node, and how many nodes may still fail.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::group::GroupView;
use super::seats;
use super::state::ClusterState;
use crate::node_id::NodeId;

/// Maximum number of entries that a member may lack to count as caught up.
const MAX_LAG: u64 = 1_000;

/// The voters of a group, and the members that could acknowledge an entry now, as its leader sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quorum {
    /// The voters: one set, or two during a joint change. Each needs its own majority.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The members that answer the leader and have caught up.
    pub fit: BTreeSet<NodeId>,
}

impl Quorum {
    /// Reads the view of a leader. A member must have answered within `alive`.
    pub fn of(view: &GroupView, alive: Duration) -> Self {
        let fit = view.progress.iter().filter(|(_, progress)| {
            progress.heard.is_some_and(|heard| heard < alive)
                && progress.lag.is_some_and(|lag| lag <= MAX_LAG)
        });
        let voters = [&view.former, &view.voters].into_iter().filter(|voters| !voters.is_empty());
        Quorum { voters: voters.cloned().collect(), fit: fit.map(|(node, _)| *node).collect() }
    }

    /// Whether a majority of `voters` is fit.
    pub(crate) fn carries(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.intersection(&self.fit).count() > voters.len() / 2
    }
}

/// The number of `voters` that may still fail; negative if the others are no majority.
pub fn may_fail(voters: &BTreeSet<NodeId>, is_there: impl Fn(NodeId) -> bool) -> isize {
    let there = voters.iter().filter(|node| is_there(**node)).count();
    there.cast_signed() - (voters.len() / 2 + 1).cast_signed()
}

/// Whether all members that are up want to stop. Then none of them has to wait for another one.
pub fn all_leave(state: &ClusterState) -> bool {
    state.members.keys().all(|node| !state.is_up(*node) || state.leave(*node).is_some())
}

/// As [`all_leave`], if `node` wants to stop.
pub(crate) fn others_leave(state: &ClusterState, node: NodeId) -> bool {
    state.members.keys().all(|other| *other == node || !state.is_up(*other) || state.leave(*other).is_some())
}

/// Decides whether both groups can spare `node`.
///
/// # Errors
/// The reason for waiting, for an operator.
pub(crate) fn can_spare(state: &ClusterState, node: NodeId, groups: &[Quorum]) -> Result<(), String> {
    let seated = &state.metadata.seats;
    let wanted = seats::wanted(state, seated);
    if seated.contains(&node) && !wanted.contains(&node) {
        return Err(format!("the replicas to move to {}", state.names(&wanted)));
    }
    for group in groups {
        let counts = |other: NodeId| other != node && group.fit.contains(&other) && state.is_reliable(other);
        for voters in group.voters.iter().filter(|voters| voters.contains(&node)) {
            if may_fail(voters, counts) >= 0 {
                continue;
            }
            let missing = voters.iter().copied().filter(|other| *other != node && !counts(*other));
            let mut missing: Vec<String> = missing.map(|other| why_missing(state, other)).collect();
            missing.sort();
            if missing.is_empty() {
                return Err("another node to take over the only replica".to_owned());
            }
            return Err(format!("{}: stopping this node would break quorum", missing.join(", ")));
        }
    }
    Ok(())
}

fn why_missing(state: &ClusterState, node: NodeId) -> String {
    let why = match (state.is_up(node), state.is_reliable(node)) {
        (false, _) => "down",
        (true, false) => "stopping",
        (true, true) => "not caught up",
    };
    format!("{} ({why})", state.name(node))
}

#[cfg(test)]
mod tests {
    use super::super::group::Progress;
    use super::super::state::nodes;
    use super::*;
    use crate::node_id::Incarnation;
    use crate::routes::NodeState;

    fn quorum(voters: &[&str], fit: &str) -> Quorum {
        Quorum { voters: voters.iter().map(|voters| nodes(voters)).collect(), fit: nodes(fit) }
    }

    /// Whether the first member may stop, if all members are fit in `routes`.
    fn spared(replicas: u8, letters: &str, store: Quorum) -> Result<(), String> {
        let state = ClusterState::of(replicas, letters);
        let routes = Quorum { voters: vec![state.metadata.seats.clone()], fit: nodes("0123456") };
        can_spare(&state, NodeId::new(0), &[routes, store])
    }

    #[test]
    fn a_voter_waits_until_the_others_are_a_majority() {
        let waits = |whom: &str| Err(format!("{whom}: stopping this node would break quorum"));
        assert_eq!(spared(3, "WUU", quorum(&["012"], "012")), Ok(()));
        assert_eq!(spared(3, "WUW", quorum(&["012"], "012")), Ok(()), "the other one has no permission");
        assert_eq!(spared(3, "WUDu", quorum(&["012"], "012")), waits("a-2 (down)"));
        assert_eq!(spared(3, "WPU", quorum(&["012"], "012")), waits("a-1 (stopping)"));
        assert_eq!(spared(3, "WUU", quorum(&["012"], "01")), waits("a-2 (not caught up)"));
        assert_eq!(spared(5, "WPUUU", quorum(&["01234"], "01234")), Ok(()));
        assert_eq!(spared(5, "WPDUU", quorum(&["01234"], "0134")), waits("a-1 (stopping), a-2 (down)"));
        assert_eq!(spared(3, "WUUd", quorum(&["013", "012"], "012")), waits("a-3 (down)"), "a joint change");
    }

    #[test]
    fn a_node_without_a_seat_waits_for_nobody_and_a_sole_voter_for_its_heir() {
        assert_eq!(spared(3, "wUUD", quorum(&["123"], "12")), Ok(()));
        assert_eq!(spared(3, "Wu", quorum(&["0"], "0")), Err("the replicas to move to a-1".to_owned()));
    }

    #[test]
    fn nobody_waits_if_everything_stops() {
        assert!(all_leave(&ClusterState::of(3, "WPD")) && all_leave(&ClusterState::of(3, "Wd")));
        assert!(!all_leave(&ClusterState::of(3, "WWWu")));
        let leave = |letters| others_leave(&ClusterState::of(3, letters), NodeId::new(0));
        assert!(leave("UPD") && leave("DDD") && !leave("WUD"));
    }

    #[test]
    fn a_process_that_comes_up_again_while_it_stops_counts_for_no_majority() {
        let mut state = ClusterState::of(3, "WPU");
        let other = NodeId::new(1);
        state.states.insert(other, NodeState::Up(Incarnation(2)));
        let groups = [quorum(&["012"], "012")];
        state.extend_permissions(|_, _| false);
        assert_eq!(can_spare(&state, NodeId::new(0), &groups), Ok(()), "it was restarted");
        state.extend_permissions(|node, _| node == other);
        assert!(
            can_spare(&state, NodeId::new(0), &groups).is_err_and(|why| why.starts_with("a-1 (stopping)"))
        );
    }

    #[test]
    fn a_sole_replica_also_misses_a_member_without_a_seat() {
        let missed = |letters| ClusterState::of(3, letters).missed().collect::<BTreeSet<_>>();
        assert_eq!(missed("Wdb"), nodes("1"));
        assert_eq!(missed("WDUd"), nodes("1"));
    }

    #[test]
    fn a_member_is_fit_if_it_answers_and_has_caught_up() {
        let second = Duration::from_secs(1);
        let progress = [(Some(second / 2), Some(MAX_LAG)), (Some(second), Some(0)), (None, Some(0))]
            .into_iter()
            .chain([(Some(second / 2), Some(MAX_LAG + 1)), (Some(second / 2), None)])
            .map(|(heard, lag)| Progress { heard, lag });
        let progress = (0..).map(NodeId::new).zip(progress).collect();
        let view = GroupView { voters: nodes("012"), progress, ..GroupView::default() };
        assert_eq!(Quorum::of(&view, second), quorum(&["012"], "0"));
    }
}
