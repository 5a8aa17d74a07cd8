//! Where the rows of a backup come from. A node without a current replica passes the requests on to a node that has one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use parking_lot::Mutex;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::{BeginBackup, EndBackup, ReadBackup};
use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, StorageError};
use althing_upload::{Absence, read_for_backup};

use super::file::{Head, PIECE_BYTES};
use super::making::CurrentBackup;

/// The timeout for a replica to begin. It is longer than the one that the replica has for its leader.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for rows. It is less than the timeout of the admin socket.
const ROWS_TIMEOUT: Duration = Duration::from_secs(25);

/// The backups of this node that other nodes make, by their numbers.
#[derive(Default)]
pub struct BackupSources(Mutex<HashMap<u64, NodeId>>);

impl BackupSources {
    /// Begins a backup with the number `id`, on this node if it has a current replica or a database.
    ///
    /// # Errors
    /// See [`CurrentBackup::begin`]; no replica accepts.
    pub async fn begin(&self, node: &NodeContext, id: u64) -> anyhow::Result<Head> {
        // A client that starts over uses the same number, and may get another source.
        self.0.lock().remove(&id);
        let engine = &node.storage.engine;
        let has_replica = engine.backup_source().is_ok();
        // A replica with a nearly full disk may have stopped applying changes.
        let is_low = engine.free_space().await?.is_some_and(|space| space.is_low);
        let (None, Some(mut replicas)) = (engine.postgres(), engine.replicas()) else {
            return Ok(node.state::<CurrentBackup>().begin(node, id).await?);
        };

        let mut own_error = None;
        if has_replica && !is_low {
            match node.state::<CurrentBackup>().begin(node, id).await {
                // This replica may be catching up for hours, during which a backup matters most.
                Err(error @ StorageError::Unavailable { .. }) if node.lease.holds() => {
                    own_error = Some(error)
                }
                begun => return Ok(begun?),
            }
        }

        let up = node.nodes_up();
        replicas.retain(|replica| *replica != node.node_id && up.contains(replica));
        let mut refusal = "none is up".to_owned();
        // The leader is asked last: it has the most work.
        while let Some(replica) = replicas.pop() {
            let why = match node.links.request(replica, BeginBackup { id }, BEGIN_TIMEOUT).await {
                Ok(Ok(head)) => {
                    self.0.lock().insert(id, replica);
                    return serde_json::from_str(&head).context("the header of the backup cannot be read");
                }
                Ok(Err(why)) => why,
                Err(error) => error.to_string(),
            };
            refusal = format!("{}: {why}", node.links.name(replica));
        }

        if let Some(error) = own_error {
            bail!("{error}; no other replica can make a backup: {refusal}");
        }
        if has_replica {
            return Ok(node.state::<CurrentBackup>().begin(node, id).await?);
        }
        bail!(
            "this node has no working replica of the store, and no other replica can make a backup: \
             {refusal}"
        )
    }

    /// Returns the next rows of a backup, or `None` after the last ones.
    ///
    /// # Errors
    /// The backup is over, for this reason.
    pub async fn next(&self, node: &NodeContext, id: u64) -> anyhow::Result<Option<Bytes>> {
        let replica = self.0.lock().get(&id).copied();
        let Some(replica) = replica else {
            return node.state::<CurrentBackup>().next(id).await.map_err(anyhow::Error::msg);
        };
        let rows = match node.links.request(replica, ReadBackup { id }, ROWS_TIMEOUT).await {
            Ok(rows) => rows,
            Err(error) => Err(error.to_string()),
        };
        if !matches!(rows, Ok(Some(_))) {
            self.end(node, id);
        }
        rows.map_err(|why| anyhow!("{} is not sending the rows: {why}", node.links.name(replica)))
    }

    /// Abandons a backup, because its client has gone.
    pub fn end(&self, node: &NodeContext, id: u64) {
        let replica = self.0.lock().remove(&id);
        match replica {
            // Without this task, the replica gives the backup up after a minute.
            Some(replica) => drop(node.links.send_to_peer(replica, &EndBackup { id }.into())),
            None => node.state::<CurrentBackup>().end(id),
        }
    }
}

/// Reads the piece of an uploaded file at the position `from`.
///
/// # Errors
/// See [`read_for_backup`].
pub async fn read_piece(
    node: &Arc<NodeContext>,
    file: DiskFile,
    from: u64,
) -> anyhow::Result<Result<Bytes, Absence>> {
    Ok(read_for_backup(node, file.id, from..file.size.min(from.saturating_add(PIECE_BYTES))).await?)
}

/// Begins a backup for another node, and returns its header as JSON.
///
/// # Errors
/// The reason as text, see [`CurrentBackup::begin`].
pub async fn begin_here(node: &NodeContext, id: u64) -> Result<String, String> {
    let head = node.state::<CurrentBackup>().begin(node, id).await.map_err(|error| error.to_string())?;
    serde_json::to_string(&head).map_err(|error| error.to_string())
}
