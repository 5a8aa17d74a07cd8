//! PURE: finds the member that the leader removes because it has been down for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use super::state::ClusterState;
use crate::node_id::NodeId;

/// Since when each member has been absent, as this leader has seen it.
#[derive(Debug, Default)]
pub(crate) struct Absences(BTreeMap<NodeId, Duration>);

impl Absences {
    /// Records who is absent at `now`, and returns a member that has been so for `limit`. A member that is down but `answers` is
    /// starting or drained, and not absent.
    ///
    /// Members are removed one at a time, the highest name first, and never below the number of replicas. Client nodes do not
    /// count towards that number.
    pub(crate) fn overdue(
        &mut self,
        state: &ClusterState,
        answers: impl Fn(NodeId) -> bool,
        (now, limit): (Duration, Duration),
    ) -> Option<NodeId> {
        let staying = state.staying();
        let absent = staying.iter().copied().filter(|node| !state.is_up(*node) && !answers(*node));
        self.0 = absent.map(|node| (node, self.0.get(&node).copied().unwrap_or(now))).collect();
        let is_free = staying.len() == state.members.len();
        if !state.metadata.has_begun() || !is_free {
            return None;
        }

        let eligible = state.eligible();
        let seats = &state.metadata.seats;
        // A copy that may still return is better than none.
        let has_spare = eligible.iter().any(|node| !seats.contains(node) && state.is_up(*node));
        let has_surplus = eligible.len() > state.metadata.replicas.into();
        staying.into_iter().rev().find(|node| {
            self.0.get(node).is_some_and(|since| now.saturating_sub(*since) >= limit)
                && (has_surplus || !eligible.contains(node))
                && (has_spare || !seats.contains(node))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(absences: &mut Absences, letters: &str, seconds: u64) -> Option<u64> {
        let times = (Duration::from_secs(seconds), Duration::from_secs(600));
        absences.overdue(&ClusterState::of(3, letters), |_| false, times).map(NodeId::get)
    }

    #[test]
    fn the_time_begins_again_when_a_node_was_back() {
        let mut absences = Absences::default();
        for (letters, seconds) in [("UUUd", 0), ("UUUd", 599), ("UUUu", 600), ("UUUd", 601), ("UUUd", 1_200)]
        {
            assert_eq!(look(&mut absences, letters, seconds), None, "{seconds}");
        }
        assert_eq!(look(&mut absences, "UUUd", 1_201), Some(3));
    }

    #[test]
    fn one_at_a_time_and_never_below_the_replicas() {
        for (letters, removed) in [
            ("UUUdd", Some(4)),
            ("UUUdb", None),
            ("UDUu", Some(1)),
            ("UDUd", Some(3)),
            ("UDU", None),
            ("Ud", None),
            ("UDUccc", None),
            ("UDUcu", Some(1)),
            ("UDUcx", Some(4)),
        ] {
            let mut absences = Absences::default();
            look(&mut absences, letters, 0);
            assert_eq!(look(&mut absences, letters, 600), removed, "{letters}");
        }
    }

    #[test]
    fn a_replica_stays_while_no_spare_is_up() {
        let mut absences = Absences::default();
        look(&mut absences, "UDUu", 0);
        assert_eq!(look(&mut absences, "UDUd", 600), None);
    }
}
