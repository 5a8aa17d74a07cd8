//! Reports of low disk space. A node reports its own to the leader, and leads no group while its disk is low.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::disk::{Disk, LowNodes, SpaceLevel};
use crate::node_id::NodeId;

/// A report of low disk space is forgotten after this time without a new one. This is longer than the time after
/// which a node that is down counts as having no space.
const REPORT_LIFETIME: Duration = Duration::from_mins(5);

/// The disk of this node, and the reports of the others.
#[derive(Clone)]
pub(crate) struct DiskReports {
    pub(crate) disk: Option<Arc<dyn Disk>>,
    pub(crate) low: Arc<LowNodes>,
}

impl DiskReports {
    /// Whether this node's disk has less free space than `storage.reserve_mib`.
    pub(crate) fn is_low(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| *disk.watch().borrow() < SpaceLevel::Enough)
    }
}

/// The nodes that have reported low disk space to the leader, with the time of their last report.
#[derive(Debug, Default)]
pub(crate) struct LowSpaceReports(BTreeMap<NodeId, Duration>);

impl LowSpaceReports {
    /// Records the report of a node. Reports of nodes that are gone are forgotten after a while.
    pub(crate) fn record(&mut self, node: NodeId, is_low: bool, now: Duration) {
        self.0.retain(|_, reported| now.saturating_sub(*reported) < REPORT_LIFETIME);
        if is_low {
            self.0.insert(node, now);
        } else {
            self.0.remove(&node);
        }
    }

    /// The nodes with low disk space.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_gone_is_not_low_for_ever() {
        let mut reports = LowSpaceReports::default();
        let at = Duration::from_secs;
        let [one, two, three] = [1, 2, 3].map(NodeId::new);
        reports.record(one, true, at(1_000));
        reports.record(two, true, at(1_000));
        reports.record(two, false, at(1_001));
        reports.record(three, true, at(1_299));
        assert_eq!(reports.nodes().collect::<Vec<_>>(), [one, three]);
        reports.record(three, true, at(1_300));
        assert_eq!(reports.nodes().collect::<Vec<_>>(), [three]);
    }
}
