//! Backups that a running node is making. A backup is abandoned if its client stops asking for rows.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use althing_cluster::raft::store_machine;
use althing_cluster::store_log::RowReader;
use althing_engine::core::context::NodeContext;
use althing_storage::embedded::backup::without_private_keys;
use althing_storage::{Engine, FreeSpace, StorageError};

use super::file::{Head, Header};

/// Timeout after which a backup is abandoned. While it is read, the store has to keep the old values of all changed rows.
/// It lets a client send its largest part to a bucket at 512 KiB/s, and is below the idle timeout of a PostgreSQL snapshot.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(280);

/// Rows, or the reason why there are none.
type Part = Result<Option<Bytes>, String>;

/// The current backup, if there is one.
#[derive(Default)]
pub struct CurrentBackup(Mutex<Option<Current>>);

struct Current {
    id: u64,
    /// `None` if the client has gone.
    questions: Option<mpsc::Sender<oneshot::Sender<Part>>>,
    /// Ends when the snapshot is closed.
    reading: JoinHandle<()>,
}

impl CurrentBackup {
    /// Begins a backup with the number `id`.
    ///
    /// # Errors
    /// See [`Engine::read_rows`].
    pub async fn begin(&self, node: &NodeContext, id: u64) -> Result<Head, StorageError> {
        // A client that starts over uses the same number.
        self.end(id);
        let over = self.0.lock().take_if(|current| current.questions.is_none());
        if let Some(over) = over {
            // The task ends as soon as it notices that its client has gone. If it has panicked, its snapshot is closed too.
            let _ = over.reading.await;
        }
        let space = node.storage.engine.free_space().await?;
        let reader = node.storage.engine.read_rows().await?;
        let index = reader.mark().and_then(|mark| store_machine::index_of(&mark));
        let head = Head { index, ..Header::of(node).head };
        let (questions, asked) = mpsc::channel(1);
        let reading = tokio::spawn(read(reader, node.storage.engine.clone(), space, asked));
        *self.0.lock() = Some(Current { id, questions: Some(questions), reading });
        tracing::info!("backup started");
        Ok(head)
    }

    /// Returns the next rows of a backup, or `None` after the last ones.
    ///
    /// # Errors
    /// The reason as text. The backup is over then.
    pub async fn next(&self, id: u64) -> Part {
        let over = || "this backup was aborted: start a new one".to_owned();
        let questions = {
            let current = self.0.lock();
            current.as_ref().filter(|current| current.id == id).and_then(|of| of.questions.clone())
        };
        let (answer, part) = oneshot::channel();
        questions.ok_or_else(over)?.send(answer).await.map_err(|_| over())?;
        part.await.map_err(|_| over())?
    }

    /// Abandons a backup, because its client has gone.
    pub fn end(&self, id: u64) {
        if let Some(current) = self.0.lock().as_mut().filter(|current| current.id == id) {
            current.questions = None;
        }
    }
}

/// PURE: whether to abort a backup, because the old values of changed rows need space until it ends. It must not cause the store to
/// reject messages. If that is already happening, few rows change, and the backup is the way to a larger disk.
fn is_filling(start: FreeSpace, now: FreeSpace) -> bool {
    now.is_low && (!start.is_low || now.free < start.free / 2)
}

async fn ensure_free_space(engine: &Engine, start: Option<FreeSpace>) -> Result<(), StorageError> {
    match start.zip(engine.free_space().await?) {
        Some((start, now)) if is_filling(start, now) => {
            let why = format!(
                "this node's data disk became nearly full during the backup ({} MiB are free): free some space, \
                 or try again when the server is less busy",
                now.free >> 20
            );
            Err(StorageError::Backup { why })
        }
        _ => Ok(()),
    }
}

/// The next rows that belong into a backup.
async fn next_rows(reader: &mut Box<dyn RowReader>) -> Part {
    while let Some(rows) = reader.next().await.map_err(|error| error.to_string())? {
        if let Some(rows) = without_private_keys(&rows)? {
            return Ok(Some(rows));
        }
    }
    Ok(None)
}

/// Answers requests until all rows are read or the client has gone.
async fn read(
    mut reader: Box<dyn RowReader>,
    engine: Engine,
    space_at_start: Option<FreeSpace>,
    mut asked: mpsc::Receiver<oneshot::Sender<Part>>,
) {
    let mut ahead = None;
    while let Ok(Some(answer)) = timeout(ABANDON_TIMEOUT, asked.recv()).await {
        let part = match ensure_free_space(&engine, space_at_start).await {
            Ok(()) => match ahead {
                Some(part) => part,
                None => next_rows(&mut reader).await,
            },
            Err(full) => Err(full.to_string()),
        };

        let last = !matches!(part, Ok(Some(_)));
        if let Err(error) = &part {
            tracing::warn!(%error, "backup failed: cannot read all data from the store");
        } else if last {
            tracing::info!("all data for a backup has been read");
        }
        // This fails if the client has gone.
        let _gone = answer.send(part);
        if last {
            return;
        }

        // The store reads while the client hashes, encrypts and writes.
        ahead = Some(next_rows(&mut reader).await);
    }
    tracing::warn!("backup aborted: its client stopped requesting data");
}

#[cfg(test)]
mod tests {
    use althing_storage::{EmbeddedOptions, Storage};

    use super::*;

    fn node(dir: &std::path::Path, reserve_bytes: u64) -> NodeContext {
        let mut node = crate::testing::context();
        let options = EmbeddedOptions { reserve_bytes, ..EmbeddedOptions::default() };
        node.storage = Storage::open_embedded(dir, options).unwrap();
        node
    }

    #[actix_rt::test]
    async fn an_abandoned_backup_lets_the_next_one_start_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path(), 0);
        let making = CurrentBackup::default();
        making.begin(&node, 1).await.unwrap();
        let second = making.begin(&node, 2).await.unwrap_err().to_string();
        assert!(second.contains("another backup is in progress"), "{second}");
        assert!(making.next(2).await.is_err());
        making.end(2);
        assert!(making.begin(&node, 2).await.is_err(), "the end of another one");
        making.end(1);
        making.begin(&node, 2).await.unwrap();
        assert!(making.next(1).await.is_err());
        while making.next(2).await.unwrap().is_some() {}
        // A backup that was read completely does not block the next one either.
        making.end(2);
        making.begin(&node, 3).await.unwrap();
        making.begin(&node, 3).await.expect("a backup can start over");
    }

    #[actix_rt::test]
    async fn a_nearly_full_disk_is_backed_up_but_not_filled() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path(), u64::MAX);
        let making = CurrentBackup::default();
        making.begin(&node, 1).await.unwrap();
        while making.next(1).await.unwrap().is_some() {}
        let space = |free| FreeSpace { free, is_low: free < 100 };
        assert!(is_filling(space(101), space(99)) && is_filling(space(80), space(39)));
        assert!(!is_filling(space(900), space(100)) && !is_filling(space(80), space(70)));
    }
}
