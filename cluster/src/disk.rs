//! The free disk space of a node, as its Raft groups see it. They pause while there is too little, because a log
//! cannot continue after a failed write.
//!
//! Nodes report their disk state in lease renewals, and the response tells them which disks are nearly full. With between 1/2 and
//! 1/8 of `storage.reserve_mib` free, a node rejects new entries for the store's log, but still writes those it has already
//! accepted. Votes are queued behind them, and a node that cannot persist its vote does not follow a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::node_id::NodeId;

/// The level of free disk space. Each level allows everything that the levels before it allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum SpaceLevel {
    /// Nothing is written.
    Nothing,
    /// The log of `routes` and all votes are written. The store pauses on this node.
    Routes,
    /// Both groups work, but this node transfers its leadership, and counts as having no space for new data.
    Low,
    /// There are no restrictions.
    #[default]
    Enough,
}

/// The disk with the logs and the store of a node.
pub trait Disk: Send + Sync + 'static {
    /// Checks the free space. Blocks for a short time.
    fn look(&self) -> SpaceLevel;

    /// Reports the level that the latest check has found.
    fn watch(&self) -> watch::Receiver<SpaceLevel>;

    /// The number of bytes that can be written before the level drops below `least`. Blocks for a short time.
    fn spare(&self, least: SpaceLevel) -> u64;

    /// Records the size of the store's log, which shrinks when other data needs the space.
    fn set_log_bytes(&self, _bytes: u64) {}
}

/// The level of disk space that a group needs.
#[derive(Clone, Default)]
pub struct Gate {
    disk: Option<Arc<dyn Disk>>,
    least: SpaceLevel,
}

impl Gate {
    /// Creates a gate that is open while `disk` has at least the level `least`. Without a disk it is always open.
    pub fn new(disk: Option<Arc<dyn Disk>>, least: SpaceLevel) -> Self {
        Gate { disk, least }
    }

    /// Whether the gate was open at the latest check.
    pub fn is_open(&self) -> bool {
        self.disk.as_ref().is_none_or(|disk| *disk.watch().borrow() >= self.least)
    }

    /// Checks the free space, and returns whether the gate is open. Blocks for a short time.
    pub(crate) fn look(&self) -> bool {
        self.disk.as_ref().is_none_or(|disk| disk.look() >= self.least)
    }

    /// A gate for the same disk that needs the level `least`.
    pub(crate) fn for_more(&self, least: SpaceLevel) -> Self {
        Gate { disk: self.disk.clone(), least }
    }

    /// The number of bytes that can be written before the gate closes. Blocks for a short time.
    pub(crate) fn spare(&self) -> u64 {
        self.disk.as_ref().map_or(u64::MAX, |disk| disk.spare(self.least))
    }

    /// See [`Disk::set_log_bytes`].
    pub(crate) fn set_log_bytes(&self, bytes: u64) {
        if let Some(disk) = &self.disk {
            disk.set_log_bytes(bytes);
        }
    }

    /// Returns when the gate is open.
    pub async fn opened(&self) {
        let Some(disk) = &self.disk else { return };
        let mut level = disk.watch();
        // An error means that there are no further checks, because the node stops.
        let _ended = level.wait_for(|level| *level >= self.least).await;
    }

    /// Returns when the gate is closed.
    pub async fn closed(&self) {
        let Some(disk) = &self.disk else { return std::future::pending().await };
        let mut level = disk.watch();
        if level.wait_for(|level| *level < self.least).await.is_err() {
            std::future::pending().await
        }
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("least", &self.least).finish_non_exhaustive()
    }
}

/// A node that is down for less than this may only be restarting. Until then, its disk counts as before.
const RESTART_GRACE: Duration = Duration::from_secs(30);

/// The nodes with low disk space and the nodes that are down, as the leader of `routes` has reported them.
#[derive(Debug, Default)]
pub(crate) struct LowNodes(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    low: BTreeSet<NodeId>,
    /// The nodes that are down, with the time of the first report of that.
    gone: BTreeMap<NodeId, Duration>,
}

impl LowNodes {
    /// Stores the latest report of the leader. `now` is the time of any monotonic clock.
    pub(crate) fn set(
        &self,
        low: impl IntoIterator<Item = NodeId>,
        gone: impl IntoIterator<Item = NodeId>,
        now: Duration,
    ) {
        let mut known = self.0.lock();
        known.low = low.into_iter().collect();
        known.gone = gone.into_iter().map(|node| (node, *known.gone.get(&node).unwrap_or(&now))).collect();
    }

    /// Whether this node has low disk space.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.0.lock().low.contains(&node)
    }

    /// The time since the node was first reported as down; zero if it is up.
    pub(crate) fn gone_for(&self, node: NodeId, now: Duration) -> Duration {
        self.0.lock().gone.get(&node).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// Whether no node has low disk space.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().low.is_empty()
    }
}

/// The state of a node that has a copy of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaSpace {
    pub(crate) is_low: bool,
    /// Zero while the node is up.
    pub(crate) gone_for: Duration,
}

/// PURE: whether the store accepts new data. For this, a majority of the copies must have disk space, or no copy may
/// be low on it. A node that restarts counts as having space. After a longer absence it does not: otherwise the
/// remaining nodes would use up the space that they must keep free.
pub(crate) fn have_space(replicas: &[ReplicaSpace]) -> bool {
    let has_space = |replica: &&ReplicaSpace| !replica.is_low && replica.gone_for < RESTART_GRACE;
    replicas.iter().filter(has_space).count() > replicas.len() / 2
        || !replicas.iter().any(|replica| replica.is_low)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A disk with the level that a test sets.
    pub(crate) struct TestDisk {
        level: watch::Sender<SpaceLevel>,
        spare: AtomicU64,
    }

    impl TestDisk {
        pub(crate) fn new(level: SpaceLevel) -> Arc<Self> {
            Arc::new(TestDisk { level: watch::Sender::new(level), spare: AtomicU64::new(u64::MAX) })
        }

        pub(crate) fn set(&self, level: SpaceLevel) {
            self.level.send_replace(level);
        }

        pub(crate) fn set_spare(&self, bytes: u64) {
            self.spare.store(bytes, Ordering::SeqCst);
        }
    }

    impl Disk for TestDisk {
        fn look(&self) -> SpaceLevel {
            *self.level.borrow()
        }

        fn watch(&self) -> watch::Receiver<SpaceLevel> {
            self.level.subscribe()
        }

        fn spare(&self, least: SpaceLevel) -> u64 {
            if self.look() < least { 0 } else { self.spare.load(Ordering::SeqCst) }
        }
    }

    const HERE: ReplicaSpace = ReplicaSpace { is_low: false, gone_for: Duration::ZERO };
    const LOW: ReplicaSpace = ReplicaSpace { is_low: true, ..HERE };

    fn gone(seconds: u64) -> ReplicaSpace {
        ReplicaSpace { gone_for: Duration::from_secs(seconds), ..HERE }
    }

    #[test]
    fn what_is_new_is_taken_while_a_majority_has_space_or_only_starts_anew() {
        assert!(have_space(&[HERE, HERE, HERE]) && have_space(&[HERE, HERE, LOW]));
        // A restart of one node while the disk of another is low must not cause refusals.
        assert!(have_space(&[HERE, gone(29), LOW]));
        assert!(!have_space(&[HERE, gone(30), LOW]), "it does not come back, and the low one would fill up");
        assert!(!have_space(&[HERE, LOW, LOW]));
        let gone_and_low = ReplicaSpace { is_low: true, ..gone(1) };
        assert!(!have_space(&[HERE, LOW, gone_and_low]), "it has no more space when it is back");
        assert!(have_space(&[HERE, gone(1), gone(1), LOW, HERE]));
        assert!(!have_space(&[HERE, gone(99), gone(1), LOW, LOW]));
        // Without a majority, writes fail for another reason.
        assert!(have_space(&[HERE, gone(99), gone(99)]) && have_space(&[]));
    }

    #[test]
    fn a_node_is_gone_since_it_was_first_missed_until_it_is_back() {
        let nodes = LowNodes::default();
        let one = NodeId::new(1);
        let at = Duration::from_secs;
        nodes.set([], [one], at(10));
        nodes.set([one], [one, NodeId::new(2)], at(15));
        assert!(nodes.has(one) && !nodes.has(NodeId::new(2)));
        assert_eq!((nodes.gone_for(one, at(17)), nodes.gone_for(NodeId::new(2), at(17))), (at(7), at(2)));
        nodes.set([], [], at(20));
        nodes.set([], [one], at(21));
        assert_eq!((nodes.gone_for(one, at(22)), nodes.is_empty()), (at(1), true));
    }
}
