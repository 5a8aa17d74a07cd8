//! PURE: whether a session follows its client to the node that has accepted its resumption (XEP-0198 §5).
//!
//! A session that stays is served through a relay, which costs a hop for each stanza. A move costs an entry in the route log and a
//! read of the account, so it only pays if the client remains at that node. There are two reasons to expect this:
//!
//! - **The client keeps arriving there**, as it does behind a load balancer with address affinity. Two resumptions in a row suffice,
//!   unless the client has changed nodes before. So a load balancer that chooses at random causes hardly any moves after the first.
//!   Such a move is optional, and is only made within bounds at which balancing rests. Otherwise the two would undo each other's moves.
//! - **The server has sent the client away**, for balance or in a drain. Such clients often stay connected for days. Their sessions
//!   follow even to a full node, so that balancing notices a load balancer that always chooses the same one.
//!
//! Balancing moves a used session at most once an hour, and cannot correct its next move. So that session never follows its client
//! to a node with a smaller share, or after a drain to one that is over its target.

use althing_cluster::node_id::NodeId;

use super::distribution::{Class, Distribution};

/// The most repetitions that a client has to make. Among three nodes, chance makes as many in a row once in 2,000 tries.
const MAX_DOUBT: u8 = 7;

/// A resumption, and the state in which it finds the session.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// The node that has the session.
    pub owner: NodeId,
    /// The node that has the client's socket.
    pub accepted_by: NodeId,
    /// Whether the server has closed the previous connection to move the client.
    pub was_sent_away: bool,
    /// Whether balancing has moved the session as a used one within a day.
    pub is_rebalanced: bool,
    /// Whether the session holds a burst of stanzas, which may be too large to move.
    pub has_burst: bool,
}

/// The history of a client's resumptions. It is reset when the session moves to another node.
#[derive(Debug, Clone, Copy)]
pub struct Following {
    /// The node that has accepted the last connection.
    last_node: NodeId,
    /// How many more resumptions have to arrive at `last_node` before the client is expected to stay there.
    doubt: u8,
    /// Whether the session came from a node without a share, such as a draining one.
    was_dealt: bool,
}

impl Following {
    /// For a session that has begun on `owner`, or has moved there.
    pub fn new(owner: NodeId) -> Self {
        Following { last_node: owner, doubt: 0, was_dealt: false }
    }

    /// For a session that `owner` has got from a node without a share.
    pub fn dealt_to(owner: NodeId) -> Self {
        Following { was_dealt: true, ..Following::new(owner) }
    }

    /// Records a resumption after which the session has stayed.
    pub fn record(&mut self, accepted_by: NodeId) {
        self.doubt = self.doubt_after(accepted_by);
        self.last_node = accepted_by;
    }

    fn doubt_after(&self, accepted_by: NodeId) -> u8 {
        if accepted_by == self.last_node {
            self.doubt.saturating_sub(1)
        } else {
            (2 * self.doubt + 1).min(MAX_DOUBT)
        }
    }

    /// Whether the session moves to the new connection. Most resumptions are decided without calling `distribution`.
    pub fn follows(&self, arrival: Arrival, distribution: &dyn Fn() -> Distribution) -> bool {
        let Arrival { owner, accepted_by, was_sent_away, is_rebalanced, has_burst } = arrival;
        if accepted_by == owner {
            // The new bind index tells balancing that the client is back.
            return was_sent_away;
        }
        if !was_sent_away && (has_burst || self.doubt_after(accepted_by) > 0) {
            return false;
        }

        let distribution = distribution();
        if is_rebalanced && distribution.share(accepted_by) < distribution.share(owner) {
            return false;
        }
        let is_full = |class| distribution.is_over_target(accepted_by, class);
        if was_sent_away {
            return !(is_rebalanced && self.was_dealt && is_full(Class::Used));
        }

        // Sleeping sessions have the narrowest bounds: balancing would refill an owner that lost a tenth of them.
        distribution.share(accepted_by) > 0.0
            && !is_full(Class::Used)
            && !is_full(Class::Sleeping)
            && !distribution.is_below_target(owner, Class::Sleeping)
    }
}

#[cfg(test)]
mod tests {
    use super::super::distribution::{NodeCounts, PerClass};
    use super::*;

    const OWNER: NodeId = NodeId::new(0);
    const OTHER: NodeId = NodeId::new(1);
    const ARRIVAL: Arrival = Arrival {
        owner: OWNER,
        accepted_by: OTHER,
        was_sent_away: false,
        is_rebalanced: false,
        has_burst: false,
    };
    const EVEN: [usize; 3] = [1_000; 3];

    fn distribution(shares: [f64; 3], class: Class, sessions: [usize; 3]) -> Distribution {
        let counts = |number: usize| {
            let mut reported = PerClass::default();
            reported[class] = sessions[number];
            NodeCounts {
                node: NodeId::new(number as u64),
                share: shares[number] / shares.iter().sum::<f64>(),
                routed: sessions[number],
                reported: Some(reported),
            }
        };
        Distribution::new((0..3).map(counts).collect())
    }

    /// The position of the resumption that moves the session, if the client arrives at the nodes with these digits.
    fn first_move(nodes: &str) -> Option<usize> {
        let mut following = Following::new(OWNER);
        for (position, digit) in nodes.bytes().enumerate() {
            let accepted_by = NodeId::new(u64::from(digit - b'0'));
            let even = || distribution([1.0; 3], Class::Sleeping, EVEN);
            if following.follows(Arrival { accepted_by, ..ARRIVAL }, &even) {
                return Some(position);
            }
            following.record(accepted_by);
        }
        None
    }

    fn follows_again(arrival: Arrival, shares: [f64; 3], class: Class, sessions: [usize; 3]) -> bool {
        let mut following = Following::new(OWNER);
        following.record(OTHER);
        following.follows(arrival, &|| distribution(shares, class, sessions))
    }

    #[test]
    fn the_second_resumption_in_a_row_at_another_node_moves_the_session() {
        assert_eq!(first_move("11"), Some(1));
        assert_eq!(first_move("00022"), Some(4));
        assert_eq!(first_move("120120120"), None);
    }

    #[test]
    fn a_client_that_has_changed_nodes_needs_more_resumptions_in_a_row() {
        assert_eq!(first_move("21111"), Some(4));
        assert_eq!(first_move("12012011111111"), Some(13));
        assert_eq!(first_move("1000011"), Some(6), "a stray resumption is forgotten");
    }

    #[test]
    fn a_session_neither_overfills_a_node_nor_empties_its_own() {
        let follows = |class, sessions| follows_again(ARRIVAL, [1.0; 3], class, sessions);
        for class in [Class::Sleeping, Class::Used] {
            assert!(follows(class, [1_000, 1_090, 910]));
            assert!(!follows(class, [1_000, 1_110, 890]));
        }
        assert!(follows(Class::Sleeping, [960, 1_000, 1_040]));
        assert!(!follows(Class::Sleeping, [940, 1_000, 1_060]));
    }

    #[test]
    fn a_session_stays_away_from_a_node_without_a_share() {
        assert!(!follows_again(ARRIVAL, [1.0, 0.0, 1.0], Class::Sleeping, [1_000, 0, 1_000]));
    }

    #[test]
    fn a_session_with_a_burst_stays() {
        assert!(!follows_again(Arrival { has_burst: true, ..ARRIVAL }, [1.0; 3], Class::Sleeping, EVEN));
    }

    #[test]
    fn a_rebalanced_session_stays_away_from_a_smaller_share() {
        for was_sent_away in [false, true] {
            for is_rebalanced in [false, true] {
                let arrival = Arrival { was_sent_away, is_rebalanced, ..ARRIVAL };
                assert_eq!(follows_again(arrival, [3.0, 2.0, 2.0], Class::Used, [900, 0, 0]), !is_rebalanced);
            }
        }
    }

    #[test]
    fn a_client_that_was_sent_away_is_followed_to_a_full_node_unless_balancing_could_not_correct_that() {
        let full = || distribution([1.0; 3], Class::Used, [0, 900, 0]);
        let sent_away = Arrival { was_sent_away: true, ..ARRIVAL };
        let rebalanced = Arrival { is_rebalanced: true, ..sent_away };
        assert!(Following::new(OWNER).follows(rebalanced, &full));
        assert!(Following::dealt_to(OWNER).follows(sent_away, &full));
        assert!(!Following::dealt_to(OWNER).follows(rebalanced, &full));
    }
}
