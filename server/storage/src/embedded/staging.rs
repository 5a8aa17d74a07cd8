//! Receives a snapshot beside the current rows, which keep serving. A thread of its own checks the chunks, and writes them straight into
//! the tables of a new generation (`lsm/generations.rs`).
//!
//! | step | effect | rows after a crash |
//! |---|---|---|
//! | ingest | a separate thread checks key order and free space, and writes tables without the journal | old |
//! | prepare | the tables are synced and moved to the last level, without being rewritten | old |
//! | switch | the writer raises the format, adds a table with the log position, and replaces the file `generation` | old or new |
//! | clean up | the upkeep thread deletes the old generation | new |
//!
//! - A damaged chunk or a lack of space discards the new generation without failing the store. Ingestion stops before it reaches
//!   the disk's reserve.
//! - A full disk delays the switch, which is retried while the old rows stay readable.
//! - The switch closes open snapshots, so a backup that is running on the receiver fails. It also discards the receiver's record
//!   of changes.
//! - A new generation gets the running release's options. Ingested tables use the compression, block size and filters of level 1.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use althing_cluster::disk::{Disk as _, SpaceLevel};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::fault::Fault;
use super::lsm::StagedRows;
use super::rows::Rows;
use super::tree::MAX_KEY_BYTES;
use super::{chunk, keys};
use crate::space::DiskSpace;

/// Free bytes that a chunk needs besides its own: it may complete a table, which then gets its index and filter.
const TABLE_END_BYTES: u64 = 8 << 20;

enum Request {
    /// A chunk, and the confirmation that it is written.
    Write(Bytes, oneshot::Sender<()>),
    Complete,
}

/// The way to the thread. The store and the caller have one each, and the thread gives up when either is dropped.
#[derive(Clone)]
pub(super) struct Requests(Arc<Mutex<Option<mpsc::Sender<Request>>>>);

impl Drop for Requests {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

/// The caller's side of the thread.
pub(super) struct Staging {
    pub(super) requests: Requests,
    /// `None` after it was reported.
    outcome: Option<oneshot::Receiver<io::Result<StagedRows>>>,
}

impl Staging {
    /// Also returns the function that the thread has to run.
    pub(super) fn new(space: Arc<DiskSpace>) -> (Self, impl FnOnce(&Rows) + Send + 'static) {
        let (requests, chunks) = mpsc::channel(1);
        let (report, outcome) = oneshot::channel();
        let run = move |rows: &Rows| {
            let _abandoned = report.send(ingest(rows, &space, chunks));
        };
        (Staging { requests: Requests(Arc::new(Some(requests).into())), outcome: Some(outcome) }, run)
    }

    /// Writes a chunk. A failure discards all chunks.
    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let (confirm, written) = oneshot::channel();
        self.send(Request::Write(chunk, confirm)).await;
        if written.await.is_ok() {
            return Ok(());
        }
        Err(self.outcome().await.err().unwrap_or_else(ended))
    }

    /// Makes the written rows durable.
    pub(super) async fn complete(&mut self) -> io::Result<StagedRows> {
        self.send(Request::Complete).await;
        self.outcome().await
    }

    /// If the thread has ended, its outcome says why.
    async fn send(&self, request: Request) {
        let sender = self.requests.0.lock().clone();
        if let Some(sender) = sender {
            let _ended = sender.send(request).await;
        }
    }

    async fn outcome(&mut self) -> io::Result<StagedRows> {
        self.outcome.take().ok_or_else(ended)?.await.map_err(|_| ended())?
    }
}

fn ended() -> io::Error {
    io::Error::other("the store is no longer receiving this snapshot")
}

fn ingest(rows: &Rows, space: &DiskSpace, mut requests: mpsc::Receiver<Request>) -> io::Result<StagedRows> {
    let lsm = rows.lsm().ok_or(ErrorKind::Unsupported)?;
    admit(space, 0)?;
    let mut last_key = Vec::new();
    let staged = lsm.ingest(|append| {
        while let Request::Write(chunk, confirm) = requests.blocking_recv().ok_or_else(ended)? {
            admit(space, chunk.len())?;
            append(&ordered_rows(&chunk, &mut last_key).ok_or_else(chunk::damaged)?)?;
            let _abandoned = confirm.send(());
        }
        Ok(())
    });
    staged.map_err(|fault| match fault {
        // The caller tells a full disk from other failures by the kind.
        Fault::Io(error)
        | Fault::Fjall(fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error))) => error,
        fault => io::Error::other(rows.explain(fault, "write")),
    })
}

/// Refuses bytes that could reach the disk's reserve.
fn admit(space: &DiskSpace, bytes: usize) -> io::Result<()> {
    if space.spare(SpaceLevel::Enough) < bytes as u64 + TABLE_END_BYTES {
        return Err(io::Error::new(ErrorKind::StorageFull, "the disk has no room for the snapshot"));
    }
    Ok(())
}

/// PURE: the rows of a chunk that follows `last_key`, which is advanced; `None` if the chunk is damaged or out of order.
fn ordered_rows<'a>(chunk: &'a [u8], last_key: &mut Vec<u8>) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    let rows = chunk::rows(chunk)?;
    let mut previous = last_key.as_slice();
    for (key, _) in &rows {
        if *key <= previous || key.len() > MAX_KEY_BYTES || keys::is_local(key) {
            return None;
        }
        previous = key;
    }
    *last_key = previous.to_vec();
    Some(rows)
}
