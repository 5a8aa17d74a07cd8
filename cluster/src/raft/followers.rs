//! PURE: the entries that each voter has acknowledged to this leader. A voter that lacks one of them has lost data, and
//! a voter that is behind a quorum can get its entries later (`pacing.rs`).

use std::collections::BTreeMap;

use crate::node_id::NodeId;

/// One record for all connections of a group. openraft has one for the entries of a follower and one for its heartbeats, and
/// either may be the first to reach it after a restart.
#[derive(Debug, Default)]
pub(crate) struct FollowerLogs {
    term: u64,
    acknowledged: BTreeMap<NodeId, u64>,
    /// The index since which each voter has been one. It may have acknowledged earlier entries without flushing them.
    voter_since: BTreeMap<NodeId, u64>,
    /// The followers in `acknowledged`, those with the longest log first. Among equals, the first to acknowledge comes first.
    ranking: Vec<NodeId>,
}

impl FollowerLogs {
    /// Sets the voters of the membership entry at `index`. Other members may lose entries.
    pub(crate) fn set_voters(&mut self, voters: impl IntoIterator<Item = NodeId>, index: u64) {
        let before = std::mem::take(&mut self.voter_since);
        for voter in voters {
            self.voter_since.insert(voter, before.get(&voter).map_or(index, |since| index.min(*since)));
        }
        self.acknowledged.retain(|follower, _| self.voter_since.contains_key(follower));
        self.ranking.retain(|follower| self.voter_since.contains_key(follower));
    }

    /// Records that a follower has the log of the leader of `term` up to `index`.
    pub(crate) fn record(&mut self, term: u64, follower: NodeId, index: u64) {
        if term > self.term {
            // The leaders in between may have replaced entries that were not committed.
            (self.term, self.acknowledged, self.ranking) = (term, BTreeMap::new(), Vec::new());
        }
        if term == self.term && self.voter_since.get(&follower).is_some_and(|since| index >= *since) {
            if self.acknowledged.get(&follower).is_some_and(|known| index <= *known) {
                return;
            }
            self.acknowledged.insert(follower, index);
            self.ranking.retain(|other| *other != follower);
            let rank = self.ranking.partition_point(|other| self.acknowledged.get(other) >= Some(&index));
            self.ranking.insert(rank, follower);
        }
    }

    /// Whether the leader has a quorum with the followers that are ahead of this one.
    pub(crate) fn is_spare(&self, follower: NodeId) -> bool {
        self.ranking.iter().skip(self.voter_since.len() / 2).any(|spare| *spare == follower)
    }

    /// Whether a follower has acknowledged the entry at `index` in this term.
    pub(crate) fn has_acknowledged(&self, term: u64, follower: NodeId, index: u64) -> bool {
        term == self.term && self.acknowledged.get(&follower).is_some_and(|known| index <= *known)
    }

    /// Forgets the acknowledgements of a follower.
    pub(crate) fn forget(&mut self, follower: NodeId) {
        self.acknowledged.remove(&follower);
        self.ranking.retain(|other| *other != follower);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_counts_for_its_follower_and_its_term() {
        let (mut logs, [one, two]) = (FollowerLogs::default(), [1, 2].map(NodeId::new));
        logs.set_voters([one, two], 0);
        logs.record(3, one, 10);
        logs.record(3, one, 7);
        assert!(logs.has_acknowledged(3, one, 10), "a late heartbeat takes nothing back");
        assert!(!logs.has_acknowledged(3, one, 11) && !logs.has_acknowledged(3, two, 0));
        assert!(!logs.has_acknowledged(5, one, 10));
        logs.record(5, two, 4);
        logs.record(3, one, 12);
        assert!(!logs.has_acknowledged(5, one, 1), "a reply to the earlier term");
        logs.forget(two);
        assert!(!logs.has_acknowledged(5, two, 4));
    }

    #[test]
    fn the_spare_followers_change_only_when_one_overtakes_another() {
        let mut logs = FollowerLogs::default();
        let nodes = [0, 1, 2, 3, 4].map(NodeId::new);
        let spares = |logs: &FollowerLogs| Vec::from_iter((1..5).filter(|id| logs.is_spare(nodes[*id])));
        logs.set_voters(nodes, 0);
        assert_eq!(spares(&logs), [0; 0], "no follower has answered yet");
        for (order, index, expected) in
            [([1, 2, 3, 4], 7, [3, 4]), ([2, 1, 4, 3], 8, [3, 4]), ([2, 4, 3, 1], 9, [1, 3])]
        {
            order.into_iter().for_each(|id| logs.record(1, nodes[id], index));
            logs.record(1, nodes[order[0]], index);
            assert_eq!(spares(&logs), expected);
        }
        logs.set_voters(nodes.into_iter().take(3), 10);
        assert_eq!(spares(&logs), [1]);
    }

    #[test]
    fn only_acknowledgements_of_a_voter_count() {
        let (mut logs, [old, new]) = (FollowerLogs::default(), [1, 2].map(NodeId::new));
        logs.set_voters([old], 0);
        logs.record(1, new, 8);
        logs.set_voters([old, new], 10);
        logs.record(1, old, 9);
        logs.record(1, new, 9);
        assert!(logs.has_acknowledged(1, old, 9) && !logs.has_acknowledged(1, new, 8));
        logs.record(1, new, 10);
        logs.set_voters([new], 11);
        assert!(!logs.has_acknowledged(1, old, 9) && logs.has_acknowledged(1, new, 8));
    }
}
