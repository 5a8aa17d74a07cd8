//! A toy store: a list of numbers, of which a replica keeps only the length.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use simulated_cluster::disk::{Disk, Gate, SpaceLevel};
use simulated_cluster::store_log::{Replica, RowReader, RowWriter, Seal};
use simulated_cluster::wire;
use tokio::sync::watch;
use tokio::world;

use crate::invariants::applied_once;

#[derive(Clone, Default)]
pub(crate) struct Rows {
    length: usize,
    mark: Option<Bytes>,
}

/// The store and the disk of one host. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Store {
    rows: Arc<Mutex<Rows>>,
    flushed: Arc<Mutex<Rows>>,
    pub(crate) space: watch::Sender<SpaceLevel>,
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
        self.reset(Rows { length: 1, mark: None });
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
        if self.look() >= least { u64::MAX } else { 0 }
    }
}

#[async_trait]
impl Replica for Store {
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(self.clone()))
    }

    async fn has_unlogged_rows(&self) -> io::Result<bool> {
        Ok(matches!(self.rows(), Rows { length: 1.., mark: None }))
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
            applied_once::applied(wire::decode(&command).unwrap(), rows.length);
            replies.push(wire::encode(&rows.length).unwrap().into());
            rows.length += 1;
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
        let Rows { length, mark } = self.rows();
        Ok(Box::new(Reader { mark, part: Some(wire::encode(&length).unwrap().into()) }))
    }

    async fn replace_rows(&self) -> io::Result<Box<dyn RowWriter>> {
        self.reset(Rows::default());
        Ok(Box::new(Writer { store: self.clone(), length: 0 }))
    }
}

struct Reader {
    mark: Option<Bytes>,
    part: Option<Bytes>,
}

#[async_trait]
impl RowReader for Reader {
    fn mark(&self) -> Option<Bytes> {
        self.mark.clone()
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        Ok(self.part.take())
    }
}

struct Writer {
    store: Store,
    length: usize,
}

#[async_trait]
impl RowWriter for Writer {
    async fn write(&mut self, rows: Bytes) -> io::Result<()> {
        self.length = wire::decode(&rows).unwrap();
        Ok(())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()> {
        world::flush().await;
        self.store.reset(Rows { length: self.length, mark: Some(mark) });
        Ok(())
    }
}
