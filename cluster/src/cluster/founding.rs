//! Connects the [`Founder`] to the logs and the replica of a node that was a single server.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;

use super::{Cluster, ClusterError};
use crate::blocking;
use crate::durable::remove_folder;
use crate::members::founder::{Founder, FounderStore, Init, InitError};
use crate::members::{ClusterIdentity, GroupError, IdentityFile};
use crate::raft::{GroupHandle, StoreGroup, StoreMachine};
use crate::store_log::Replica;

/// Returns whether the node has the rows of a single server. If so, it deletes the logs below `dir`, which must not be
/// open: they are of a founding that was interrupted, and the server may have run by itself since.
///
/// # Errors
/// The node has such rows and belongs to a cluster, or an error of the disk.
pub(super) async fn prepare(dir: &Path, replica: &dyn Replica) -> Result<bool, ClusterError> {
    if !replica.has_unlogged_rows().await.map_err(ClusterError::of)? {
        return Ok(false);
    }
    let dir = dir.to_owned();
    let discarded = blocking::run(move || discard_logs(&dir)).await;
    discarded.map_err(ClusterError::of)?.map_err(ClusterError::of)?;
    Ok(true)
}

fn discard_logs(dir: &Path) -> io::Result<()> {
    if IdentityFile::open(dir)?.cluster().is_some() {
        return Err(io::Error::other(format!(
            "the store holds data from a single server, which the other nodes lack: give this node an empty \
             node.data_dir, or move {} away and set cluster.enabled = false",
            dir.display()
        )));
    }
    for log in ["routes", "store"].map(|group| dir.join(group)) {
        remove_folder(&log)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", log.display())))?;
    }
    Ok(())
}

/// Creates the founder of this node, and the handle for the operator's command.
pub(super) fn founder(
    has_rows: bool,
    replica: Arc<dyn Replica>,
    group: GroupHandle<StoreGroup, StoreMachine>,
    identity: Arc<IdentityFile>,
) -> (Founder, Init) {
    Founder::new(has_rows, Arc::new(OwnStore { replica, group }), identity)
}

struct OwnStore {
    replica: Arc<dyn Replica>,
    group: GroupHandle<StoreGroup, StoreMachine>,
}

#[async_trait]
impl FounderStore for OwnStore {
    async fn clear_sessions(&self) -> io::Result<()> {
        self.replica.clear_sessions().await
    }

    async fn purge_log(&self) -> Result<(), GroupError> {
        self.group.purge_start().await
    }
}

impl Cluster {
    /// Whether this node has started with the rows of a single server.
    pub fn was_single_server(&self) -> bool {
        self.parts.init.has_rows()
    }

    /// Founds the cluster from the rows of a single server, with this node as its only voter.
    ///
    /// # Errors
    /// [`InitError`].
    pub async fn init(&self) -> Result<(), InitError> {
        self.parts.init.run().await
    }
}
