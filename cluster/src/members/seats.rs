//! PURE: selects the members with a *seat*, which vote in both groups and have a copy of the store.
//!
//! The choice reads no clock. A node that is down keeps its seat until it is removed, so a slow restart costs no copy.

use std::collections::BTreeSet;

use super::state::ClusterState;
use crate::node_id::NodeId;

/// The numbers of replicas that a cluster can have.
pub const REPLICAS: [u8; 2] = [3, 5];

/// The number of voters with which this number of nodes begins a cluster: 1 for 1 or 2, 3 for 3 or 4, and 5 for more.
pub(crate) fn at_founding(nodes: usize) -> usize {
    count(5, nodes)
}

/// The number of replicas of a cluster that has this number of voters when its metadata begins.
pub(crate) const fn first_replicas(voters: usize) -> u8 {
    if voters > 3 { 5 } else { 3 }
}

/// The number of seats among this number of members. It is odd: an even number of voters tolerates no more failures than one
/// voter less, and loses its majority more often.
pub fn count(replicas: u8, members: usize) -> usize {
    let most = members.min(replicas.into()).max(1);
    if most.is_multiple_of(2) { most - 1 } else { most }
}

/// The members that should have the seats, if `seated` have them now. Equal to `seated` if nothing can be improved.
pub fn wanted(state: &ClusterState, seated: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    if !state.metadata.has_begun() || seated.is_empty() {
        return seated.clone();
    }
    let mut candidates = state.eligible();
    let full = count(state.metadata.replicas, candidates.len());
    let stays_up = |node: NodeId| state.is_up(node) && state.leave(node).is_none();
    candidates.retain(|node| seated.contains(node) || stays_up(*node));
    let possible = count(state.metadata.replicas, candidates.len()).min(candidates.len());
    if possible == 1 || full < seated.len() {
        // The sort is stable. Fewer seats go to nodes that can vote, and a sole voter passes its seat on before it stops.
        candidates.sort_by_key(|node| !stays_up(*node));
    }
    if possible < full && possible < seated.len() {
        // The missing members are only down. No copy is given up for that.
        return seated.clone();
    }
    candidates.into_iter().take(possible).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::state::nodes;
    use super::*;

    fn check(replicas: u8, cases: &[(&str, &str)]) {
        for (letters, seats) in cases {
            let state = ClusterState::of(replicas, letters);
            assert_eq!(wanted(&state, &state.metadata.seats), nodes(seats), "{letters}");
        }
    }

    /// C1: further members add no voters.
    #[test]
    fn the_number_is_fixed_if_there_are_enough_members() {
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 99].map(at_founding), [1, 1, 1, 3, 3, 5, 5, 5]);
        check(3, &[("U", "0"), ("Uu", "0"), ("Uuu", "012"), ("UUUuuuu", "012"), ("UUUUU", "012")]);
        check(5, &[("UUUu", "012"), ("UUUuuu", "01234"), ("Uuudd", "012"), ("UUUud", "012")]);
    }

    #[test]
    fn a_node_that_is_down_keeps_its_seat_and_gets_none() {
        check(3, &[("UDUu", "012"), ("UdUU", "023"), ("Uud", "0"), ("UUBd", "012")]);
    }

    #[test]
    fn a_spare_takes_a_free_seat_and_gives_it_back() {
        check(3, &[("UBUuu", "023"), ("URUdu", "024"), ("UuUU", "012"), ("UwUU", "023")]);
    }

    #[test]
    fn a_client_node_gets_no_seat_and_gives_up_an_earlier_one() {
        check(3, &[("Uccc", "0"), ("cUUU", "123"), ("UBUcu", "024"), ("UBUcc", "0"), ("Wc", "0")]);
        check(3, &[("CUUu", "123"), ("CUUd", "012"), ("CCC", "012")]);
        check(5, &[("UUUccc", "012")]);
    }

    #[test]
    fn fewer_seats_go_to_nodes_that_are_up() {
        check(3, &[("UUB", "0"), ("RUU", "1"), ("DUR", "1"), ("Ru", "1"), ("Rd", "0"), ("DUPUU", "134")]);
        check(5, &[("BDUUU", "234")]);
    }

    #[test]
    fn only_a_sole_voter_passes_its_seat_on_before_it_stops() {
        check(
            3,
            &[("Wu", "1"), ("Wud", "1"), ("Wd", "0"), ("Ww", "0"), ("wU", "1"), ("uU", "0"), ("WUUu", "012")],
        );
    }

    proptest! {
        #[test]
        fn the_choice_comes_to_rest_and_gives_new_seats_only_to_nodes_that_are_up(
            letters in "[udbrwpcxUDBRWPCX]{1,8}",
            replicas in proptest::sample::select(&REPLICAS[..]),
        ) {
            let state = ClusterState::of(replicas, &letters);
            let seated = &state.metadata.seats;
            let next = wanted(&state, seated);
            prop_assert_eq!(&wanted(&state, &next), &next);
            if next != *seated {
                prop_assert!(next.len() % 2 == 1 && next.len() <= usize::from(replicas));
                prop_assert!(next.iter().all(|node| !state.is_being_removed(*node)));
                prop_assert!(next.is_disjoint(&state.client_nodes));
                prop_assert!(next.difference(seated).all(|node| state.is_up(*node)));
            }
        }
    }
}
