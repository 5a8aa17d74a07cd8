//! A toy store: a list of numbers, of which a replica keeps only the length and the sum.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use simulated_cluster::disk::{Disk, Gate, SpaceLevel};
use simulated_cluster::store_log::{Replica, RowProgress, RowReader, RowWriter, Seal};
use simulated_cluster::wire;
use tokio::sync::watch;
use tokio::world;

use crate::invariants::applied_once;

/// The number of chunks in a snapshot, and the disk space that each stands for.
const CHUNKS: u64 = 4;
const CHUNK_BYTES: u64 = 100 << 20;

/// How far a store has got with a streamed snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamStage {
    Begun,
    PartlyWritten,
    Flushing,
    Staged,
    Switching,
    Switched,
}

#[derive(Clone, Default)]
pub(crate) struct Rows {
    length: usize,
    sum: u64,
    mark: Option<Bytes>,
}

impl Rows {
    pub(crate) fn has_content_of(&self, other: &Rows) -> bool {
        (self.length, self.sum) == (other.length, other.sum)
    }
}

/// The store and the disk of one host. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Store {
    rows: Arc<Mutex<Rows>>,
    flushed: Arc<Mutex<Rows>>,
    pub(crate) space: watch::Sender<SpaceLevel>,
    pub(crate) stream_stage: watch::Sender<Option<StreamStage>>,
    /// Whether snapshots travel as files, as with sled.
    pub(crate) needs_files: Arc<AtomicBool>,
    /// Whether the disk is too small for two copies of the rows.
    pub(crate) is_cramped: Arc<AtomicBool>,
}

impl Store {
    pub(crate) fn rows(&self) -> Rows {
        self.rows.lock().clone()
    }

    /// The length of the list, unless the rows are being replaced.
    pub(crate) fn readable_length(&self) -> Option<usize> {
        let rows = self.rows.lock();
        rows.mark.is_some().then_some(rows.length)
    }

    /// Replaces the rows, also on disk.
    pub(crate) fn reset(&self, rows: Rows) {
        (*self.rows.lock(), *self.flushed.lock()) = (rows.clone(), rows);
    }

    pub(crate) fn lose_unflushed(&self) {
        *self.rows.lock() = self.flushed.lock().clone();
    }

    /// Writes the row of a single server.
    pub(crate) fn write_unlogged(&self) {
        applied_once::applied(0, 0);
        self.reset(Rows { length: 1, sum: 0, mark: None });
    }
}

impl Disk for Store {
    fn look(&self) -> SpaceLevel {
        *self.space.borrow()
    }

    fn watch(&self) -> watch::Receiver<SpaceLevel> {
        self.space.subscribe()
    }

    fn spare(&self, least: SpaceLevel) -> u64 {
        if self.look() < least {
            0
        } else if self.is_cramped.load(Ordering::Relaxed) && self.rows().mark.is_some() {
            CHUNK_BYTES
        } else {
            u64::MAX
        }
    }
}

#[async_trait]
impl Replica for Store {
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(self.clone()))
    }

    async fn has_unlogged_rows(&self) -> io::Result<bool> {
        Ok(matches!(self.rows(), Rows { length: 1.., mark: None, .. }))
    }

    async fn mark(&self) -> io::Result<Option<Bytes>> {
        Ok(self.rows().mark)
    }

    /// A command is a number, and its reply is its position.
    async fn apply(&self, commands: Vec<Bytes>, seal: Seal) -> io::Result<Vec<Bytes>> {
        Gate::new(self.disk(), SpaceLevel::Low).opened().await;
        world::access_disk().await;
        let (mut rows, mut replies) = (self.rows.lock(), Vec::new());
        for command in commands {
            let number = wire::decode(&command).unwrap();
            applied_once::applied(number, rows.length);
            replies.push(wire::encode(&rows.length).unwrap().into());
            rows.length += 1;
            rows.sum = rows.sum.wrapping_add(number);
        }
        rows.mark = Some(seal(&replies));
        Ok(replies)
    }

    async fn flush(&self) -> io::Result<()> {
        world::flush().await;
        self.reset(self.rows());
        Ok(())
    }

    async fn read_rows(&self) -> io::Result<Box<dyn RowReader>> {
        Ok(Box::new(Reader { rows: self.rows(), chunks: 0 }))
    }

    async fn replace_rows(&self) -> io::Result<Box<dyn RowWriter>> {
        self.reset(Rows::default());
        Ok(Box::new(Writer { store: self.clone(), chunks: Vec::new() }))
    }

    fn streams_rows(&self) -> bool {
        !self.needs_files.load(Ordering::Relaxed)
    }

    async fn stage_rows(&self) -> io::Result<Option<Box<dyn RowWriter>>> {
        let writer = StagingWriter(Box::new(Writer { store: self.clone(), chunks: Vec::new() }));
        writer.enter(StreamStage::Begun);
        writer.write_to_disk().await?;
        Ok(Some(Box::new(writer)))
    }
}

/// Each chunk has its number, and the length and the sum of the list.
struct Reader {
    rows: Rows,
    chunks: u64,
}

#[async_trait]
impl RowReader for Reader {
    fn mark(&self) -> Option<Bytes> {
        self.rows.mark.clone()
    }

    fn progress(&self) -> Option<RowProgress> {
        Some(RowProgress { done_bytes: self.chunks * CHUNK_BYTES, total_bytes: CHUNKS * CHUNK_BYTES })
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.chunks == CHUNKS {
            return Ok(None);
        }
        self.chunks += 1;
        Ok(Some(wire::encode(&(self.chunks, self.rows.length, self.rows.sum)).unwrap().into()))
    }
}

struct Writer {
    store: Store,
    chunks: Vec<(u64, usize, u64)>,
}

#[async_trait]
impl RowWriter for Writer {
    async fn write(&mut self, rows: Bytes) -> io::Result<()> {
        self.chunks.push(wire::decode(&rows).unwrap());
        Ok(())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()> {
        let (_, length, sum) = self.chunks[0];
        let whole: Vec<_> = (1..=CHUNKS).map(|number| (number, length, sum)).collect();
        assert_eq!(self.chunks, whole, "chunks are missing, duplicated or from another snapshot");
        world::flush().await;
        self.store.reset(Rows { length, sum, mark: Some(mark) });
        Ok(())
    }
}

struct StagingWriter(Box<Writer>);

impl StagingWriter {
    fn enter(&self, stage: StreamStage) {
        self.0.store.stream_stage.send_replace(Some(stage));
    }

    async fn write_to_disk(&self) -> io::Result<()> {
        world::flush().await;
        if self.0.store.look() < SpaceLevel::Enough { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

#[async_trait]
impl RowWriter for StagingWriter {
    async fn write(&mut self, rows: Bytes) -> io::Result<()> {
        if self.0.chunks.len() == 1 {
            self.enter(StreamStage::PartlyWritten);
        }
        self.write_to_disk().await?;
        self.0.write(rows).await
    }

    async fn prepare(&mut self) -> io::Result<()> {
        self.enter(StreamStage::Flushing);
        self.write_to_disk().await?;
        self.enter(StreamStage::Staged);
        Ok(())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()> {
        let stage = self.0.store.stream_stage.clone();
        self.enter(StreamStage::Switching);
        self.0.finish(mark).await?;
        stage.send_replace(Some(StreamStage::Switched));
        // A crash can come before the group learns of the switch.
        world::flush().await;
        Ok(())
    }
}
