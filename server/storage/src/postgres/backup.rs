//! Reads all rows for a backup as of one moment, in the order of their keys: with [old values](super::undo) if possible, or else from
//! one snapshot.

use std::io;
use std::sync::Arc;

use althing_cluster::store_log::RowReader;
use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};

use super::connection::{BEGIN_SNAPSHOT, COMMIT, Call, Connection, spawn};
use super::error::{DatabaseError, Failure};
use super::layout::KeyRange;
use super::schema::roll_back;
use super::store::Shared;
use super::tables::{self, Page, Scan, Wanted};
use super::undo::Undo;
use super::writers::Writing;
use crate::StorageError;
use crate::embedded::chunk::{Chunk, MAX_CHUNK};
use crate::embedded::keys;

/// The snapshot holds no lock, and may wait for a slow client. The node gives a backup up earlier.
const SET_IDLE_TIMEOUT: &str = "SET LOCAL idle_in_transaction_session_timeout = '5min'";

/// The number of rows in a page follows their size, within these limits.
const MIN_PAGE_ROWS: usize = 16;
const MAX_PAGE_ROWS: usize = 4_096;

/// The next chunk; `None` after the last.
type Part = Result<Option<Bytes>, DatabaseError>;

struct Backup {
    parts: mpsc::Receiver<Part>,
    is_complete: bool,
    /// Lets no other backup begin.
    _only: OwnedMutexGuard<()>,
}

#[async_trait]
impl RowReader for Backup {
    fn mark(&self) -> Option<Bytes> {
        None
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.is_complete {
            return Ok(None);
        }
        let part = self.parts.recv().await.ok_or_else(|| io::Error::other("the backup was interrupted"))?;
        self.is_complete = part == Ok(None);
        part.map_err(io::Error::other)
    }
}

/// Begins the backup, on a connection of its own.
pub(super) async fn begin(shared: Arc<Shared>) -> Result<Box<dyn RowReader>, StorageError> {
    let only = Arc::clone(&shared.backup).try_lock_owned().map_err(|_| StorageError::Backup {
        why: "another backup is in progress here: try again when it is done, or use another node".to_owned(),
    })?;
    let writing = shared.writing()?;
    let (reply, begun) = oneshot::channel();
    let (chunks, parts) = mpsc::channel(1);
    let read = move || match open(&shared, writing) {
        Ok((connection, undo)) => {
            let _gone = reply.send(Ok(()));
            let end = match undo {
                Some(undo) => send_with_undo(&connection, undo, &chunks),
                None => send_rows(&chunks, |scan| tables::scan(&connection, scan))
                    .and_then(|()| connection.execute(COMMIT)),
            };
            let end = end.map(|()| None);
            let _gone = chunks.blocking_send(end.map_err(|failure| failure.error));
        }
        Err(error) => drop(reply.send(Err(error))),
    };
    spawn("store-backup", read).map_err(|error| StorageError::from(&error))?;
    begun.await.unwrap_or(Err(StorageError::Closed))?;
    Ok(Box::new(Backup { parts, is_complete: false, _only: only }))
}

/// Without an [`Undo`], the connection is in a snapshot.
fn open(shared: &Shared, writing: Writing) -> Result<(Connection, Option<Undo>), StorageError> {
    let open = || -> Result<Option<_>, Failure> {
        let mut connection = shared.connector.connect()?;
        match Undo::begin(&connection, writing) {
            Ok(Some(undo)) => return Ok(Some((connection, Some(undo)))),
            Ok(None) => {}
            // A database that cannot commit still needs its backup.
            Err(failure) => {
                tracing::warn!(
                    error = %failure.error, "the backup holds a snapshot, so writes are slower until it ends"
                );
                if failure.code.is_none() {
                    drop(connection);
                    connection = shared.connector.connect()?;
                }
            }
        }

        let wanted = Wanted { keys: [keys::RESTORING.to_vec()].into(), ..Wanted::default() };
        let fetched = tables::fetch(
            &connection,
            vec![Call::new(BEGIN_SNAPSHOT), Call::new(SET_IDLE_TIMEOUT), writing.find_batch()],
            &wanted,
        )?;
        Writing::check(fetched.answers.last())?;
        Ok(fetched.rows.is_empty().then_some((connection, None)))
    };

    open().map_err(|failure| StorageError::from(&failure.error))?.ok_or(StorageError::Restoring)
}

fn send_with_undo(
    connection: &Connection,
    mut undo: Undo,
    chunks: &mpsc::Sender<Part>,
) -> Result<(), Failure> {
    let sent = send_rows(chunks, |scan| {
        undo.scan(connection, scan).or_else(|failure| roll_back(connection, failure))
    });
    if let Err(failure) = undo.end(connection) {
        tracing::warn!(
            error = %failure.error, "cannot end the backup: nodes save old values for a few more minutes"
        );
    }
    sent
}

fn send_rows(
    chunks: &mpsc::Sender<Part>,
    mut read: impl FnMut(&Scan) -> Result<Page, Failure>,
) -> Result<(), Failure> {
    let send = |chunk: Chunk| match chunk.into_bytes() {
        Some(bytes) => {
            chunks.blocking_send(Ok(Some(bytes))).map_err(|_| Failure::away("the backup was aborted"))
        }
        None => Ok(()),
    };

    let mut chunk = Chunk::default();
    // Also the kinds that only a later release knows.
    for kind in 0..u8::MAX {
        let mut scan = Scan { range: KeyRange::of_kind(kind), is_backwards: false, limit: MIN_PAGE_ROWS };
        while scan.range.start < scan.range.end {
            let page = read(&scan)?;
            let mut bytes = 0;
            for (key, value) in &page.rows {
                bytes += key.len() + value.len();
                while !chunk.push(key, value).map_err(|_| Failure::away("a row is too large"))? {
                    send(std::mem::take(&mut chunk))?;
                }
            }

            scan.range.start = page.range.end;
            let limit = if bytes < MAX_CHUNK { scan.limit * 2 } else { scan.limit / 2 };
            scan.limit = limit.clamp(MIN_PAGE_ROWS, MAX_PAGE_ROWS);
        }
    }
    send(chunk)
}
