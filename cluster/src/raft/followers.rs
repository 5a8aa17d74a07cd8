//! PURE: the entries that each follower has acknowledged to this leader. A follower that lacks one of them has lost data.

use std::collections::BTreeMap;

use crate::node_id::NodeId;

/// One record for all connections of a group. openraft has one for the entries of a follower and one for its heartbeats, and
/// either may be the first to reach it after a restart.
#[derive(Debug, Default)]
pub(crate) struct FollowerLogs {
    term: u64,
    acknowledged: BTreeMap<NodeId, u64>,
}

impl FollowerLogs {
    /// Records that a follower has the log of the leader of `term` up to `index`.
    pub(crate) fn record(&mut self, term: u64, follower: NodeId, index: u64) {
        if term > self.term {
            // The leaders in between may have replaced entries that were not committed.
            *self = FollowerLogs { term, acknowledged: BTreeMap::new() };
        }
        if term == self.term {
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
}
