//! PURE: counts the copies of a stanza that is not stored and goes to several sessions. It is routed again only if all copies fail.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use althing_cluster::executor::TaskSource;

/// The number of stanzas from other nodes whose counters are remembered. Copies of a stanza arrive shortly after each other.
const MAX_REMOTE_STANZAS: usize = 64;

/// The copies of one stanza.
#[derive(Debug)]
pub struct Copies {
    /// The number of the stanza on its sender's node.
    pub number: u64,
    /// The number of copies if they all go to the same node, which can then count their failures. Otherwise 0.
    pub on_one_node: u32,
    remaining: AtomicUsize,
}

impl Copies {
    /// Copies of the stanza with this number for `count` sessions.
    pub fn new(number: u64, count: usize, is_one_node: bool) -> Arc<Self> {
        let on_one_node = if is_one_node { u32::try_from(count).unwrap_or(0) } else { 0 };
        Arc::new(Copies { number, on_one_node, remaining: AtomicUsize::new(count) })
    }

    /// Records that a copy has failed. Returns `true` if it was the last one, so no session gets the stanza.
    pub fn record_failure(&self) -> bool {
        self.remaining.fetch_sub(1, Ordering::AcqRel) == 1
    }
}

/// Which other sessions get a stanza, and what happens if the receiving session has ended.
#[derive(Debug, Clone)]
pub enum OtherReceivers {
    /// No other session gets it. The stanza is routed again.
    Alone,
    /// Other sessions of the account get it too. It is routed again if all of them have ended.
    Copy(Arc<Copies>),
    /// Others get it too, and it can be discarded.
    Broadcast,
}

impl OtherReceivers {
    /// The session has ended without the stanza. Returns `true` if no other session has it or will get it.
    pub fn record_failure(&self) -> bool {
        match self {
            OtherReceivers::Alone => true,
            OtherReceivers::Copy(copies) => copies.record_failure(),
            OtherReceivers::Broadcast => false,
        }
    }
}

/// The counters of the latest stanzas from other nodes.
#[derive(Debug, Default)]
pub struct RemoteCopies {
    latest: VecDeque<(TaskSource, Arc<Copies>)>,
}

impl RemoteCopies {
    /// Returns the counter for a copy from `source`. [`Copies`] explains the other arguments.
    pub fn find_or_add(&mut self, source: TaskSource, number: u64, on_one_node: u32) -> Arc<Copies> {
        if on_one_node == 0 {
            // Other copies exist elsewhere, so this one must never count as the last that fails.
            return Copies::new(number, 2, false);
        }
        let source = TaskSource { applied: 0, ..source };
        if let Some((_, copies)) =
            self.latest.iter().find(|(from, copies)| *from == source && copies.number == number)
        {
            return Arc::clone(copies);
        }
        let copies = Copies::new(number, on_one_node as usize, true);
        self.latest.truncate(MAX_REMOTE_STANZAS - 1);
        self.latest.push_front((source, Arc::clone(&copies)));
        copies
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::node_id::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn copies_of_one_stanza_count_together() {
        let mut remote = RemoteCopies::default();
        let mut fail = |node, number, count| {
            let source = TaskSource { node: NodeId::new(node), incarnation: Incarnation(1), applied: 0 };
            remote.find_or_add(source, number, count).record_failure()
        };
        assert!(!fail(1, 7, 2));
        assert!(!fail(2, 7, 2), "another node");
        assert!(!fail(1, 8, 2), "another stanza");
        assert!(fail(1, 7, 2));
        assert!(!fail(1, 9, 0) && !fail(1, 9, 0), "other nodes have copies too");
        assert!((10..500).all(|number| !fail(1, number, 2)));
        assert_eq!(remote.latest.len(), MAX_REMOTE_STANZAS);
    }

    #[test]
    fn the_last_copy_that_fails_says_so_and_none_where_one_arrives() {
        let copies = Copies::new(0, 3, false);
        let shares = [(); 3].map(|()| OtherReceivers::Copy(Arc::clone(&copies)));
        assert_eq!(shares.map(|share| share.record_failure()), [false, false, true]);
        let copies = Copies::new(0, 3, false);
        assert_eq!([copies.record_failure(), copies.record_failure()], [false, false]);
        assert!(OtherReceivers::Alone.record_failure() && !OtherReceivers::Broadcast.record_failure());
    }
}
