//! The interface between the group `store` and the store of a node. Commands are opaque bytes here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::link::hello::VERSION_MAX;
use crate::node_id::NodeId;

/// The longest time for which an unhurried command waits to share the commit of one that a client is waiting for.
pub const UNHURRIED_WAIT: Duration = Duration::from_millis(200);

/// Why the group `store` has not executed a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreLogError {
    /// Nothing was written. The command can be tried again.
    #[error("the store group cannot be reached now: {0}")]
    Unavailable(String),
    /// The command may have been written.
    #[error("the store group did not answer in time")]
    Unknown,
}

/// The group `store` as the server uses it.
#[async_trait]
pub trait StoreLog: Send + Sync {
    /// Whether this node has a replica. If it does, it reads its own rows, after [`StoreLog::barrier`].
    fn is_replica(&self) -> bool;

    /// The nodes with replicas. Those that are most likely to answer come first.
    fn replicas(&self) -> Vec<NodeId>;

    /// The replicas of other nodes that are up and connected, in the order in which a read should ask them. Consecutive
    /// values of `turn` spread the reads.
    fn readable_replicas(&self, turn: usize) -> Vec<NodeId> {
        let mut replicas = self.replicas();
        let first = turn % replicas.len().max(1);
        replicas.rotate_left(first);
        replicas
    }

    /// Writes a command to the log, whether or not this node has a replica. Returns its reply when it is committed.
    ///
    /// # Errors
    /// [`StoreLogError`].
    async fn write(&self, command: Bytes) -> Result<Bytes, StoreLogError>;

    /// As [`StoreLog::write`], for a command that can wait for [`UNHURRIED_WAIT`] to share a commit with the next one.
    ///
    /// # Errors
    /// [`StoreLogError`].
    async fn write_unhurried(&self, command: Bytes) -> Result<Bytes, StoreLogError> {
        self.write(command).await
    }

    /// As [`StoreLog::write`], for a command whose order among those of this node matters. Its place is determined
    /// when the future is first polled. The command is given up at `deadline`, if that is still possible.
    ///
    /// # Errors
    /// [`StoreLogError`].
    async fn write_in_order(&self, command: Bytes, deadline: Instant) -> Result<Bytes, StoreLogError>;

    /// Combines [`StoreLog::write_in_order`] and [`StoreLog::write_unhurried`].
    ///
    /// # Errors
    /// [`StoreLogError`].
    async fn write_in_order_unhurried(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, StoreLogError> {
        self.write_in_order(command, deadline).await
    }

    /// Returns when this replica has applied all entries that were committed when the call began. Later reads are
    /// linearizable. Concurrent calls share one request to the leader.
    ///
    /// # Errors
    /// [`StoreLogError::Unavailable`].
    async fn barrier(&self) -> Result<(), StoreLogError>;

    /// Waits up to `max_wait` to share the next [`barrier`](Self::barrier) of another read. Returns whether that has passed, with the
    /// same guarantee for the caller.
    async fn join_next_barrier(&self, _max_wait: Duration) -> bool {
        false
    }

    /// Whether this replica has not applied entries yet that others have. `false` if there is no leader: then no replica
    /// answers sooner.
    fn is_behind(&self) -> bool {
        false
    }

    /// The newest protocol version that all nodes know. Commands that need a later version must not be written,
    /// because a replica that cannot decode a command stops.
    fn version(&self) -> u16 {
        VERSION_MAX
    }

    /// Whether the store accepts new data: a majority of the replicas, with or without this one, is up and has disk
    /// space. This is not checked while no replica is low on disk space.
    fn has_space(&self) -> bool {
        true
    }
}

/// Creates the mark from the replies, so that both are written together.
pub type Seal = Box<dyn FnOnce(&[Bytes]) -> Bytes + Send>;

/// The rows of a replica. The state machine of the group `store` uses this trait.
///
/// A *mark* contains the index up to which the log was applied. It is opaque, and written in the same batch as the
/// rows. So mark and rows match after a crash, though both may be older than the last applied entries.
#[async_trait]
pub trait Replica: Send + Sync + 'static {
    /// The disk with the replica and with the logs of this node; `None` if its free space is not checked.
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        None
    }

    /// Whether the store has rows but no mark: a single server has written them, and no log contains them.
    ///
    /// # Errors
    /// An error of the store.
    async fn has_unlogged_rows(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Removes everything from such rows that refers to a session. The change is on disk when this returns.
    ///
    /// # Errors
    /// An error of the store.
    async fn clear_sessions(&self) -> io::Result<()> {
        Ok(())
    }

    /// The mark that was written last; `None` if no entry was applied.
    ///
    /// # Errors
    /// An error of the store.
    async fn mark(&self) -> io::Result<Option<Bytes>>;

    /// Applies commands in order. Writes their rows together with the mark that `seal` creates from their replies.
    /// Returns one reply per command.
    ///
    /// The rows may not be on disk yet when this returns, because the log has the commands. A damaged or refused
    /// command has a reply too. An error stops the group: the rows cannot be written, or only a later release knows
    /// the command.
    ///
    /// Waits while the disk has too little space for rows.
    ///
    /// # Errors
    /// An error of the store.
    async fn apply(&self, commands: Vec<Bytes>, seal: Seal) -> io::Result<Vec<Bytes>>;

    /// Writes everything that was applied so far to disk. Log entries are deleted only after that.
    ///
    /// # Errors
    /// An error of the store.
    async fn flush(&self) -> io::Result<()>;

    /// All rows as they are now. Later commands are applied in the meantime. There is only one reader at a time, unless the
    /// replica [streams rows](Replica::streams_rows).
    ///
    /// # Errors
    /// An error of the store.
    async fn read_rows(&self) -> io::Result<Box<dyn RowReader>>;

    /// Deletes all rows, to replace them by others. Until [`RowWriter::finish`] the store counts as empty, even after
    /// a crash.
    ///
    /// # Errors
    /// An error of the store.
    async fn replace_rows(&self) -> io::Result<Box<dyn RowWriter>>;

    /// Whether snapshots can be streamed from and to this replica: it [stages rows](Replica::stage_rows), its readers know their
    /// [progress](RowReader::progress), and several of them can stay open for hours.
    fn streams_rows(&self) -> bool {
        false
    }

    /// Begins a second set of rows beside the current ones, which keep serving; `None` if the engine cannot do that.
    ///
    /// The writer takes chunks in key order, and [`RowWriter::finish`] switches to them atomically. Dropping the writer discards them.
    /// A failed write does not fail the store; it is [`io::ErrorKind::StorageFull`] before the disk's reserve is touched.
    ///
    /// # Errors
    /// An error of the store.
    async fn stage_rows(&self) -> io::Result<Option<Box<dyn RowWriter>>> {
        Ok(None)
    }
}

/// An estimate of how far a [`RowReader`] is, in bytes on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowProgress {
    /// The size of the rows that were read.
    pub done_bytes: u64,
    /// The size of all rows, which is also the space that a receiver needs.
    pub total_bytes: u64,
}

/// A view of all rows that does not change.
#[async_trait]
pub trait RowReader: Send {
    /// The mark that belongs to the rows.
    fn mark(&self) -> Option<Bytes>;

    /// How many of the rows were read; `None` if the engine cannot estimate it.
    fn progress(&self) -> Option<RowProgress> {
        None
    }

    /// The next rows, in the encoding for [`RowWriter::write`], with at most 1 MiB or one row; `None` after the last
    /// one.
    ///
    /// # Errors
    /// An error of the store.
    async fn next(&mut self) -> io::Result<Option<Bytes>>;
}

/// Writes received rows.
#[async_trait]
pub trait RowWriter: Send {
    /// Writes the output of [`RowReader::next`].
    ///
    /// # Errors
    /// An error of the store; [`io::ErrorKind::InvalidData`] if the bytes are not rows.
    async fn write(&mut self, rows: Bytes) -> io::Result<()>;

    /// Makes staged rows durable after the last write, so that [`RowWriter::finish`] is quick.
    ///
    /// # Errors
    /// An error of the store.
    async fn prepare(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Writes the mark to disk after the last rows.
    ///
    /// # Errors
    /// An error of the store.
    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()>;
}
