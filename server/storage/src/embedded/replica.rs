//! A replica of the store in a cluster: an embedded store that applies the log of the store's Raft group.
//!
//! Raft requires a snapshot before it truncates the log. At that point the node only flushes its rows, and defers reading them
//! until another node needs the snapshot. The rows may be newer by then, which is harmless, and this avoids a second copy of the
//! store.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing_cluster::disk::{Disk, Gate, SpaceLevel};
use althing_cluster::store_log::{Replica, RowProgress, RowReader, RowWriter, Seal};
use async_trait::async_trait;
use bytes::Bytes;

use super::super::StorageError;
use super::lsm::StagedRows;
use super::rows::{OpenSnapshot, Rows};
use super::snapshot::{Purpose, SharedProgress};
use super::staging::Staging;
use super::{Embedded, chunk, replace, sessions, writer};

/// The free bytes that the switch to staged rows needs.
const SWITCH_BYTES: u64 = 1 << 20;
/// Delay before a switch is retried on a full disk.
const SWITCH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// An embedded store as a replica. While it is one, the write methods of [`Embedded`] must not be used: a change that
/// is not in the log makes the replicas differ.
///
/// The log is durable, so the rows are flushed only on request. A crash may undo the last applied changes, together
/// with the mark that belongs to them. Rows reach the disk in the order in which they were written.
///
/// Rows from before the store became a replica have no mark. Other replicas get them only by a snapshot, not by the
/// log.
pub struct EmbeddedReplica {
    store: Arc<Embedded>,
    /// Delays writes while the disk has too little free space.
    gate: Gate,
}

impl EmbeddedReplica {
    /// The replica that keeps its rows in `store`.
    pub fn new(store: Arc<Embedded>) -> Self {
        let gate = Gate::new(Some(store.disk()), SpaceLevel::Low);
        EmbeddedReplica { store, gate }
    }
}

/// Runs a step in the writer thread. After a failure the store refuses all writes.
async fn write<T: Send + 'static>(
    store: &Embedded,
    step: impl FnOnce(&Rows) -> Result<T, super::fault::Fault> + Send + 'static,
) -> io::Result<T> {
    try_write(store, step).await.map_err(other)
}

async fn try_write<T: Send + 'static>(
    store: &Embedded,
    step: impl FnOnce(&Rows) -> Result<T, super::fault::Fault> + Send + 'static,
) -> Result<T, StorageError> {
    let job = move |rows: &Rows| match rows.failure() {
        Some(failure) => Err(failure),
        None => step(rows).map_err(|fault| match fault {
            // The step came too late, but the rows are undamaged.
            fault @ (super::fault::Fault::Replacing | super::fault::Fault::Superseded) => {
                rows.explain(fault, "write")
            }
            fault => rows.fail(fault),
        }),
    };
    store.on_writer(job).await
}

/// Begins a snapshot of all rows.
pub(crate) async fn read_rows(store: Arc<Embedded>, purpose: Purpose) -> Result<Reader, StorageError> {
    let OpenSnapshot { id, progress, mark } =
        try_write(&store, move |rows| rows.begin_snapshot(purpose)).await?;
    Ok(Reader { store, id, mark, progress })
}

fn other(error: StorageError) -> io::Error {
    io::Error::other(error)
}

#[async_trait]
impl Replica for EmbeddedReplica {
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(self.store.disk())
    }

    async fn has_unlogged_rows(&self) -> io::Result<bool> {
        write(&self.store, |rows| {
            let is_replica = rows.is_replacing() || rows.mark()?.is_some() || rows.commands_after_mark()? > 0;
            Ok(!is_replica && !rows.tree().is_empty())
        })
        .await
    }

    async fn clear_sessions(&self) -> io::Result<()> {
        self.gate.opened().await;
        write(&self.store, sessions::clear).await
    }

    async fn mark(&self) -> io::Result<Option<Bytes>> {
        write(&self.store, |rows| if rows.is_replacing() { Ok(None) } else { rows.mark() }).await
    }

    async fn apply(&self, commands: Vec<Bytes>, seal: Seal) -> io::Result<Vec<Bytes>> {
        self.gate.opened().await;
        let job = move |rows: &Rows| writer::apply_ordered(rows, &commands, seal);
        self.store.on_writer(job).await.map_err(other)
    }

    async fn flush(&self) -> io::Result<()> {
        self.gate.opened().await;
        write(&self.store, Rows::flush).await
    }

    async fn read_rows(&self) -> io::Result<Box<dyn RowReader>> {
        Ok(Box::new(read_rows(self.store.clone(), Purpose::Replica).await.map_err(other)?))
    }

    fn streams_rows(&self) -> bool {
        true
    }

    async fn stage_rows(&self) -> io::Result<Option<Box<dyn RowWriter>>> {
        let staging = self.store.begin_staging().map_err(other)?;
        Ok(Some(Box::new(StagingWriter { store: self.store.clone(), staging, prepared: None })))
    }

    async fn replace_rows(&self) -> io::Result<Box<dyn RowWriter>> {
        let number = write(&self.store, replace::begin).await?;
        Ok(Box::new(Writer { store: self.store.clone(), number, gate: self.gate.clone() }))
    }
}

/// An open snapshot.
pub(crate) struct Reader {
    store: Arc<Embedded>,
    id: u64,
    mark: Option<Bytes>,
    /// Keeps the snapshot open.
    progress: Arc<SharedProgress>,
}

#[async_trait]
impl RowReader for Reader {
    fn mark(&self) -> Option<Bytes> {
        self.mark.clone()
    }

    fn progress(&self) -> Option<RowProgress> {
        Some(*self.progress.lock())
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let id = self.id;
        self.store.on_reader_in_turn(move |rows| rows.next_of_snapshot(id)).await.map_err(other)
    }
}

/// Writes the rows of a snapshot that replaces all rows.
struct Writer {
    store: Arc<Embedded>,
    number: u64,
    gate: Gate,
}

#[async_trait]
impl RowWriter for Writer {
    async fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        self.gate.opened().await;
        let number = self.number;
        if write(&self.store, move |rows| replace::take_in(rows, number, &bytes)).await? {
            return Ok(());
        }
        Err(chunk::damaged())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()> {
        let number = self.number;
        write(&self.store, move |rows| replace::finish(rows, number, &mark)).await
    }
}

/// Writes the rows of a snapshot beside the current ones.
struct StagingWriter {
    store: Arc<Embedded>,
    staging: Staging,
    prepared: Option<StagedRows>,
}

impl StagingWriter {
    async fn take_prepared(&mut self) -> io::Result<StagedRows> {
        match self.prepared.take() {
            Some(staged) => Ok(staged),
            None => self.staging.complete().await,
        }
    }
}

#[async_trait]
impl RowWriter for StagingWriter {
    async fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        self.staging.write(bytes).await
    }

    async fn prepare(&mut self) -> io::Result<()> {
        self.prepared = Some(self.take_prepared().await?);
        Ok(())
    }

    async fn finish(mut self: Box<Self>, mark: Bytes) -> io::Result<()> {
        let mut staged = self.take_prepared().await?;
        let mut has_warned = false;
        // An error would stop the Raft group, so a full disk only delays the switch.
        loop {
            let disk = self.store.disk();
            let mark = mark.clone();
            let switch = move |rows: &Rows| {
                // The switch frees the old rows, so it does not wait for as much space as other writes.
                let is_done =
                    disk.spare(SpaceLevel::Routes) >= SWITCH_BYTES && rows.switch(&mut staged, &mark)?;
                Ok((!is_done).then_some(staged))
            };
            let Some(pending) = write(&self.store, switch).await? else { return Ok(()) };
            staged = pending;
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    "the disk is full: the received snapshot will be installed when space is freed"
                );
            }
            tokio::time::sleep(SWITCH_RETRY_DELAY).await;
        }
    }
}

impl Embedded {
    /// Begins the snapshot for a backup.
    pub(crate) async fn read_rows(self: Arc<Self>) -> Result<Box<dyn RowReader>, StorageError> {
        if self.is_restoring() {
            return Err(StorageError::Restoring);
        }
        self.failure().map_or(Ok(()), Err)?;
        let rows = read_rows(self, Purpose::Backup).await;
        rows.map(|reader| Box::new(reader) as Box<dyn RowReader>).map_err(|error| {
            match error {
                // The refused snapshot was meant for a backup, and there can be only one.
                StorageError::Unavailable { .. } => StorageError::Backup {
                    why:
                        "another backup is in progress here, or this node is receiving a snapshot: try again \
                         when that is done, or use another node"
                            .to_owned(),
                },
                other => other,
            }
        })
    }
}
