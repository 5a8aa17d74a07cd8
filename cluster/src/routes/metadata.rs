//! PURE: the facts about the members that all nodes agree on, besides their states. They are in the log of `routes`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::feature::Feature;
use crate::link::hello::VERSION_MIN;
use crate::node_id::{Incarnation, NodeId};

/// The facts about the members. The cluster metadata is empty until the first leader commits a protocol version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterMetadata {
    /// The newest protocol version that all members know; 0 before the cluster metadata has begun.
    pub version: u16,
    /// The number of seats, if there are enough members.
    pub replicas: u8,
    /// The nodes with a *seat*: the voters of `store`, as its leader has last reported them.
    pub seats: BTreeSet<NodeId>,
    /// The index of the entry of `store` that has set [`ClusterMetadata::seats`].
    seats_at: u64,
    /// The members that an operator has removed while they were up, until they have handed everything over.
    pub retiring: BTreeSet<NodeId>,
    /// The members that want to stop.
    pub leaving: BTreeMap<NodeId, Leave>,
}

/// The request of a member to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leave {
    /// The incarnation that wants to stop. The request ends with it.
    pub incarnation: Incarnation,
    /// Whether the leader has given its permission.
    pub permitted: bool,
}

/// A change of the cluster metadata. Fields of [`RouteCommand::Amend`](super::RouteCommand::Amend); new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amend {
    /// All members know this protocol version.
    Version {
        /// The version. The cluster metadata never goes back to a lower one.
        version: u16,
        /// The number of seats, if the cluster metadata has none yet.
        replicas: u8,
    },
    /// Sets the number of seats.
    Replicas(u8),
    /// The voters of `store` have changed.
    Seats {
        /// The index of the change in the log of `store`. A late report of an earlier change has no effect.
        at: u64,
        /// The voters.
        seats: BTreeSet<NodeId>,
    },
    /// A member is to hand everything over, and is removed then.
    Retire(NodeId),
    /// A member wants to stop, or gets the permission.
    Leave(NodeId, Leave),
    /// The request of a member to stop is over, and so is its permission.
    Stay(NodeId),
    /// A member was removed.
    Forget(NodeId),
}

impl ClusterMetadata {
    /// Whether a leader has committed a protocol version, and with it the number of seats.
    pub const fn has_begun(&self) -> bool {
        self.version > 0
    }

    /// Whether the cluster has committed at least [`VERSION_MIN`]. A node of this release does not serve before.
    pub(crate) const fn has_min_version(&self) -> bool {
        self.version >= VERSION_MIN
    }

    /// Whether the cluster has committed a protocol version with this feature. From then on, no node without it can join.
    pub const fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.version)
    }

    /// Applies a change.
    pub fn amend(&mut self, amend: Amend) {
        match amend {
            Amend::Version { version, replicas } => {
                self.version = self.version.max(version);
                if self.replicas == 0 {
                    self.replicas = replicas;
                }
            }
            Amend::Replicas(replicas) => self.replicas = replicas,
            Amend::Seats { at, seats } if at >= self.seats_at => (self.seats_at, self.seats) = (at, seats),
            Amend::Seats { .. } => {}
            Amend::Retire(node) => drop(self.retiring.insert(node)),
            Amend::Leave(node, leave) => drop(self.leaving.insert(node, leave)),
            Amend::Stay(node) => drop(self.leaving.remove(&node)),
            Amend::Forget(node) => {
                self.retiring.remove(&node);
                self.leaving.remove(&node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn seats(at: u64, nodes: &[u64]) -> Amend {
        Amend::Seats { at, seats: nodes.iter().copied().map(NodeId::new).collect() }
    }

    #[test]
    fn late_reports_change_nothing() {
        let mut metadata = ClusterMetadata::default();
        for amend in [Amend::Version { version: 5, replicas: 5 }, Amend::Replicas(3), seats(9, &[1, 2, 3])] {
            metadata.amend(amend);
        }
        let before = metadata.clone();
        metadata.amend(Amend::Version { version: 4, replicas: 5 });
        metadata.amend(seats(8, &[1]));
        assert_eq!(metadata, before);
        assert_eq!((metadata.version, metadata.replicas, metadata.seats.len()), (5, 3, 3));
    }

    #[test]
    fn golden_bytes() {
        let node = NodeId::new(5);
        let leave = Leave { incarnation: Incarnation(2), permitted: true };
        let mut metadata = ClusterMetadata::default();
        for (amend, golden) in [
            (Amend::Forget(node), &[6_u8, 5][..]),
            (Amend::Stay(node), &[5, 5]),
            (Amend::Version { version: 4, replicas: 3 }, &[0, 4, 3]),
            (Amend::Replicas(5), &[1, 5]),
            (seats(7, &[5]), &[2, 7, 1, 5]),
            (Amend::Retire(node), &[3, 5]),
            (Amend::Leave(node, leave), &[4, 5, 2, 1]),
        ] {
            assert_eq!(wire::encode(&amend).unwrap(), golden);
            metadata.amend(amend);
        }
        assert_eq!(wire::encode(&metadata).unwrap(), [4, 5, 1, 5, 7, 1, 5, 1, 5, 2, 1]);
    }
}
