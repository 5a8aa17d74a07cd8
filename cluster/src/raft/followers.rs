//! PURE: the entries that each voter has acknowledged to this leader. A voter that lacks one of them has lost data.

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
}

impl FollowerLogs {
    /// Sets the voters of the membership entry at `index`. Other members may lose entries.
    pub(crate) fn set_voters(&mut self, voters: impl IntoIterator<Item = NodeId>, index: u64) {
        let before = std::mem::take(&mut self.voter_since);
        for voter in voters {
            self.voter_since.insert(voter, before.get(&voter).map_or(index, |since| index.min(*since)));
        }
        self.acknowledged.retain(|follower, _| self.voter_since.contains_key(follower));
    }

    /// Records that a follower has the log of the leader of `term` up to `index`.
    pub(crate) fn record(&mut self, term: u64, follower: NodeId, index: u64) {
        if term > self.term {
            // The leaders in between may have replaced entries that were not committed.
            (self.term, self.acknowledged) = (term, BTreeMap::new());
        }
        if term == self.term && self.voter_since.get(&follower).is_some_and(|since| index >= *since) {
            let known = self.acknowledged.entry(follower).or_default();
            *known = index.max(*known);
        }
    }

    /// Whether a follower has acknowledged the entry at `index` in this term.
    pub(crate) fn has_acknowledged(&self, term: u64, follower: NodeId, index: u64) -> bool {
        term == self.term && self.acknowledged.get(&follower).is_some_and(|known| index <= *known)
    }

    /// Forgets the acknowledgements of a follower.
    pub(crate) fn forget(&mut self, follower: NodeId) {
        self.acknowledged.remove(&follower);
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
