//! PURE: the order of the pubsub notifications that a session has passed to its client.
//!
//! Notifications come from the sessions of their publishers, on any node, and so not always in the order in which the store has made
//! the changes. A client believes the last one. So a notification is left out if the client already has a later one about the same
//! thing.

use std::collections::VecDeque;

/// How many notifications a session remembers. Those that overtake each other are a few milliseconds apart.
pub(crate) const MAX_REMEMBERED_EVENTS: usize = 128;

/// A change that a notification reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedChange {
    /// The hash of the node's owner and name.
    pub node: u64,
    /// The hash of the item's id. `None` if the change replaces or deletes all items of the node.
    pub item: Option<u64>,
    /// The position of the change in the order of the store.
    pub position: u64,
}

impl ReportedChange {
    fn overlaps(&self, other: &ReportedChange) -> bool {
        self.node == other.node && self.item.zip(other.item).is_none_or(|(own, other)| own == other)
    }
}

/// The latest changes that a client was notified of.
#[derive(Debug, Default)]
pub struct EventOrder {
    reported: VecDeque<ReportedChange>,
}

impl EventOrder {
    /// Whether the client was notified of a later change of the same item or of the whole node.
    pub fn is_outdated(&self, change: &ReportedChange) -> bool {
        self.reported.iter().any(|other| other.overlaps(change) && other.position > change.position)
    }

    /// Records a change that is not outdated.
    pub fn record(&mut self, change: ReportedChange) {
        self.reported.retain(|other| (other.node, other.item) != (change.node, change.item));
        if self.reported.len() >= MAX_REMEMBERED_EVENTS {
            self.reported.pop_front();
        }
        self.reported.push_back(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_change_of_the_same_thing_makes_one_outdated() {
        let change = |node, item, position| ReportedChange { node, item, position };
        let mut order = EventOrder::default();
        order.record(change(1, Some(7), 10));
        order.record(change(2, None, 10));
        for (late, is_outdated) in [
            (change(1, Some(7), 9), true),
            (change(1, Some(7), 10), false),
            (change(1, Some(8), 9), false),
            (change(1, None, 9), true),
            (change(2, Some(7), 9), true),
            (change(2, None, 11), false),
            (change(3, None, 1), false),
        ] {
            assert_eq!(order.is_outdated(&late), is_outdated, "{late:?}");
        }
    }

    #[test]
    fn a_busy_item_does_not_displace_others() {
        let mut order = EventOrder::default();
        order.record(ReportedChange { node: 1, item: None, position: 2 });
        (3..1_000).for_each(|position| order.record(ReportedChange { node: 2, item: None, position }));
        assert!(order.is_outdated(&ReportedChange { node: 1, item: None, position: 1 }));
        (3..1_000).for_each(|node| order.record(ReportedChange { node, item: None, position: 1 }));
        assert_eq!(order.reported.len(), MAX_REMEMBERED_EVENTS);
    }
}
