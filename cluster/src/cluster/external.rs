//! A cluster that keeps its rows in an external database. The group `store` then has no commands, but still gives the seats.
//!
//! The cluster ID says which kind of store a cluster has. So each node knows it before it joins, and no node serves from another
//! kind than the others.
//!
//! - **One backend.** The ID of such a cluster starts with 48 fixed bits, which a node checks against its `storage.backend`
//!   before joining.
//! - **One database.** The database records its owner. Only the node that bootstrapped the cluster may claim an empty database,
//!   and only once, as recorded in the `database` file in its data directory. A node proposes `NodeUp` only when its database
//!   belongs to its cluster. Until then it votes, but hosts no rooms or sessions.
//! - **Fencing.** Before `NodeUp`, a node fences its earlier incarnations in the database. After a `NodeDown`, every other node
//!   fences that incarnation before notifying its sessions, so their check for unannounced messages misses nothing. If the
//!   database is unavailable or takes more than 6 s, the sessions are notified first, and check again once the fence is set.
//! - **Lost commits.** A node whose commits were lost fences all other nodes and gives up its lease, and the fenced nodes give up
//!   theirs. No session or room therefore keeps sequence numbers that the database will reuse.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use crate::link::hello::ClusterId;
use crate::members::{ClusterIdentity, IdentityFile};
use crate::node_id::Incarnation;

/// The first bits of the ID of such a cluster. The others stay random.
const TAG: u128 = 0xdb00_0000_0001;
const RANDOM_BITS: u32 = 80;

/// The external database, as far as the cluster depends on it.
#[async_trait]
pub trait ExternalStore: Send + Sync {
    /// Returns when the database belongs to `cluster`, and no earlier incarnation of this node can write to it. The node comes up
    /// only then: the others give rooms and sessions to each node that is up.
    async fn prepare(&self, cluster: ClusterId, incarnation: Incarnation);

    /// The reason why [`prepare`](Self::prepare) waits, as text for the operator; `None` if it does not wait.
    fn waiting_for(&self) -> Option<String>;
}

impl ClusterId {
    /// This ID, changed to that of a cluster with an external database.
    pub fn with_external_store(self) -> ClusterId {
        ClusterId((TAG << RANDOM_BITS) | (self.0 & ((1 << RANDOM_BITS) - 1)))
    }

    pub(super) fn has_external_store(self) -> bool {
        self.0 >> RANDOM_BITS == TAG
    }
}

/// Stores only the ID of a cluster whose kind of store is that of this node.
pub(super) struct SameStore {
    pub(super) file: Arc<IdentityFile>,
    pub(super) is_external: bool,
}

impl SameStore {
    /// Refuses a cluster with the other kind of store.
    pub(super) fn check(&self, cluster: ClusterId) -> io::Result<()> {
        let (used, backend) = match (cluster.has_external_store(), self.is_external) {
            (true, false) => ("PostgreSQL", "postgres"),
            (false, true) => ("the embedded store", "embedded"),
            _ => return Ok(()),
        };
        Err(io::Error::other(format!(
            "cluster {cluster} keeps its data in {used}: set storage.backend = \"{backend}\" on this node. To change the store, \
             restore a backup into a new cluster with empty data directories"
        )))
    }
}

impl ClusterIdentity for SameStore {
    fn cluster(&self) -> Option<ClusterId> {
        self.file.cluster()
    }

    fn store(&self, cluster: ClusterId) -> io::Result<()> {
        self.check(cluster)?;
        self.file.store(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_joins_only_a_cluster_with_its_kind_of_store() {
        let embedded = ClusterId(u128::MAX);
        let external = embedded.with_external_store();
        assert_eq!(external.to_string(), "db0000000001ffffffffffffffffffff");
        for (is_external, own, other) in [(true, external, embedded), (false, embedded, external)] {
            let dir = tempfile::tempdir().unwrap();
            let identity = SameStore { file: Arc::new(IdentityFile::open(dir.path()).unwrap()), is_external };
            assert!(identity.store(other).unwrap_err().to_string().contains("set storage.backend"));
            assert_eq!(identity.cluster(), None);
            identity.store(own).unwrap();
        }
    }
}
