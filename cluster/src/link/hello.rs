//! PURE: the first frames of a connection, by which two nodes find out whether they belong to the same cluster.
//!
//! For a node that is down, the others use its last known version. No member counts as older than `VERSION_MIN`, because it can
//! only return with a release that has that version. A 0.9.0 node assumes version 3 for a peer that it has not reached yet, so it
//! may still send that version's tasks and changes.
//!
//! To end rolling upgrades from a release, raise `VERSION_MIN` and `OLDEST_RELEASE`. The features up to that version then stop
//! compiling: delete them with their fallbacks. Keep the decoders of old data, and the handlers of tasks that the oldest
//! supported release can still send.

use serde::{Deserialize, Serialize};

use crate::node_id::{Incarnation, NodeId};

/// The oldest protocol version of a node that this release works with. Logs and snapshots of all versions are read.
pub const VERSION_MIN: u16 = 10;
/// The first release with [`VERSION_MIN`].
pub(crate) const OLDEST_RELEASE: &str = "0.9.0";
/// The newest protocol version that this release knows.
pub const VERSION_MAX: u16 = 11;

/// Maximum size of a hello or refusal in bytes.
pub(crate) const MAX_HELLO: usize = 4096;

/// A cluster ID: a random number that the node that began the cluster has created. Each member stores it with its
/// data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The ID in the hello of a node that belongs to no cluster yet. It matches no ID, not even itself.
    pub const NONE: ClusterId = ClusterId(0);

    /// The bits that a recovery keeps.
    const ORIGIN: u128 = (1 << 64) - 1;

    /// The ID with which a recovery continues this cluster. Links then refuse the former members, which may still form a majority.
    pub(crate) fn recovered(self, random: ClusterId) -> ClusterId {
        ClusterId((self.0 & Self::ORIGIN) | (random.0 & !Self::ORIGIN))
    }

    /// Whether both IDs stem from the same founding.
    pub(crate) fn has_origin_of(self, other: ClusterId) -> bool {
        self.0 & Self::ORIGIN == other.0 & Self::ORIGIN
    }
}

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies the sender of a connection's first frame. The layout never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The node's ID.
    pub node: NodeId,
    /// The node's name, which its certificate must contain as a DNS name.
    pub name: String,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The oldest protocol version that the node knows.
    pub min: u16,
    /// The newest protocol version that the node knows.
    pub max: u16,
}

/// Why a node refuses a connection. The layout never changes; new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The other node belongs to another cluster.
    #[error("another cluster")]
    OtherCluster,
    /// The certificate does not contain the name in the hello.
    #[error("the certificate does not match the node name")]
    WrongName,
    /// The other node is not the one that the caller wants to reach.
    #[error("a different node responded at this address")]
    WrongNode,
    /// A later incarnation of the same node has connected before.
    #[error("a newer incarnation of the node is known")]
    StaleIncarnation,
    /// The nodes have no common protocol version.
    #[error("no common protocol version: the peer supports versions {min} to {max}")]
    Version {
        /// The oldest version that the refusing node knows.
        min: u16,
        /// The newest version that the refusing node knows.
        max: u16,
    },
    /// The hello cannot be decoded.
    #[error("the hello cannot be read")]
    Malformed,
    /// The maximum number of nodes is reached.
    #[error("too many nodes")]
    Busy,
    /// One of the two nodes belongs to no cluster yet.
    #[error("no cluster yet")]
    NoCluster,
}

impl Hello {
    /// The newest protocol version that both nodes know, if they belong to the same cluster.
    ///
    /// # Errors
    /// [`Refusal::NoCluster`], [`Refusal::OtherCluster`], and as [`Hello::agree_on_version`].
    pub fn agree(&self, theirs: &Hello) -> Result<u16, Refusal> {
        if [self.cluster, theirs.cluster].contains(&ClusterId::NONE) {
            return Err(Refusal::NoCluster);
        }
        if self.cluster != theirs.cluster {
            return Err(Refusal::OtherCluster);
        }
        self.agree_on_version(theirs)
    }

    /// The newest protocol version that both nodes know, regardless of their clusters.
    ///
    /// # Errors
    /// [`Refusal::Version`], with the versions of this node.
    pub(crate) fn agree_on_version(&self, theirs: &Hello) -> Result<u16, Refusal> {
        let newest = self.max.min(theirs.max);
        if newest < self.min.max(theirs.min) {
            return Err(Refusal::Version { min: self.min, max: self.max });
        }
        Ok(newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn hello(cluster: u128, min: u16, max: u16) -> Hello {
        let cluster = ClusterId(cluster);
        let node = NodeId::new(1);
        Hello { cluster, node, name: "a".to_owned(), incarnation: Incarnation(2), min, max }
    }

    #[test]
    fn the_newest_common_version_is_taken() {
        assert_eq!(hello(1, 1, 3).agree(&hello(1, 2, 5)), Ok(3));
        assert_eq!(hello(1, 2, 5).agree(&hello(1, 1, 3)), Ok(3));
        assert_eq!(hello(1, 1, 1).agree(&hello(1, 2, 2)), Err(Refusal::Version { min: 1, max: 1 }));
        assert_eq!(hello(1, 3, 4).agree(&hello(1, 1, 2)), Err(Refusal::Version { min: 3, max: 4 }));
    }

    #[test]
    fn another_cluster_is_refused_before_versions_are_compared() {
        assert_eq!(hello(1, 1, 1).agree(&hello(2, 9, 9)), Err(Refusal::OtherCluster));
    }

    #[test]
    fn no_cluster_agrees_with_nothing_but_the_version() {
        for (ours, theirs) in [(0, 0), (0, 1), (1, 0)] {
            let ours = hello(ours, 1, 1);
            let theirs = hello(theirs, 1, 1);
            assert_eq!(ours.agree(&theirs), Err(Refusal::NoCluster));
            assert_eq!(ours.agree_on_version(&theirs), Ok(1));
        }
    }

    /// Nodes of all releases must be able to decode the reason for a refusal.
    #[test]
    fn golden_bytes() {
        assert_eq!(wire::encode(&hello(3, 1, 2)).unwrap(), [3, 1, 1, b'a', 2, 1, 2]);
        let refusals = [
            (Refusal::OtherCluster, vec![0]),
            (Refusal::WrongName, vec![1]),
            (Refusal::WrongNode, vec![2]),
            (Refusal::StaleIncarnation, vec![3]),
            (Refusal::Version { min: 1, max: 2 }, vec![4, 1, 2]),
            (Refusal::Malformed, vec![5]),
            (Refusal::Busy, vec![6]),
            (Refusal::NoCluster, vec![7]),
        ];
        for (refusal, golden) in refusals {
            assert_eq!(wire::encode(&refusal).unwrap(), golden);
        }
    }
}
