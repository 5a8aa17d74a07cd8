//! The handle of the embedded store. It sends commands and queries to the queues of the store's threads.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use althing_cluster::disk::SpaceLevel;
use althing_cluster::priority;
use althing_cluster::store_log::UNHURRIED_WAIT;
use async_trait::async_trait;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot};

use super::fault::Fault;
use super::lsm::Lsm;
use super::options::EmbeddedOptions;
use super::reader::{self, Read, Readers};
use super::rows::Rows;
use super::staging::{Requests, Staging};
use super::writer::{self, Caller, Write};
use super::{recovery, upkeep};
use crate::format::Step;
use crate::space::DiskSpace;
use crate::{Answer, Command, Query, Reply, StorageBackend, StorageError};

/// The variants of [`StorageBackend::run`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    Durable,
    Unflushed,
    Unhurried,
}

/// The embedded store. If it is dropped without being closed, its threads complete the queued requests and end.
pub struct Embedded {
    /// Weak, so that the database is closed when its threads end, not when the last handle is dropped.
    rows: Weak<Rows>,
    pub(crate) space: Arc<DiskSpace>,
    /// `None` after the store was closed.
    queues: RwLock<Option<Queues>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Queues {
    writes: mpsc::Sender<Write>,
    reads: Readers,
    /// For the thread that receives a snapshot.
    staging: Option<Requests>,
    /// The upkeep thread ends when this is dropped.
    _upkeep: std::sync::mpsc::Sender<()>,
}

impl Embedded {
    /// Opens or creates the store below `dir`. Blocks until recovery is complete.
    ///
    /// # Errors
    /// As [`Storage::open_embedded`](super::super::Storage::open_embedded).
    pub fn open(dir: &Path, options: EmbeddedOptions) -> Result<Self, StorageError> {
        // fjall's workers inherit the priority of a cluster's sessions. With a lower one, they would hold its locks for too long.
        let open = || {
            priority::lower();
            recovery::open(dir, options)
        };
        let opened = std::thread::scope(|scope| scope.spawn(open).join());
        Self::start(
            opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
            dir,
            options,
            priority::lower,
        )
    }

    /// As [`Embedded::open`], for a single server. If the rows belonged to a replica of a cluster, they no longer do: a
    /// cluster does not accept them as a replica again.
    ///
    /// # Errors
    /// As [`Embedded::open`].
    pub(crate) fn open_alone(dir: &Path, options: EmbeddedOptions) -> Result<Self, StorageError> {
        let rows = recovery::open(dir, options)?;
        rows.leave_group().map_err(|fault| rows.explain(fault, "write"))?;
        Self::start(rows, dir, options, || {})
    }

    /// The threads for housekeeping begin with `set_priority`.
    fn start(
        rows: Rows,
        dir: &Path,
        options: EmbeddedOptions,
        set_priority: fn(),
    ) -> Result<Self, StorageError> {
        let rows = Arc::new(rows);
        let queue = options.queue.max(1);
        let mut threads = Vec::new();
        let (writes, write_queue) = mpsc::channel(queue);
        let (wake, woken) = std::sync::mpsc::sync_channel(1);
        threads.push(spawn(dir, "store-write", &rows, move |rows| writer::run(rows, write_queue, &wake))?);
        let mut reads = Vec::new();
        for _ in 0..options.readers.max(1) {
            let (read, read_queue) = mpsc::channel(queue);
            threads.push(spawn(dir, "store-read", &rows, move |rows| reader::run(rows, read_queue))?);
            reads.push(read);
        }

        let space = Arc::new(DiskSpace::new(dir, options.reserve_bytes));
        space.set_compaction_bytes(rows.lsm().map_or(0, Lsm::compaction_bytes));
        let (stop, stopped) = std::sync::mpsc::channel();
        let watched = Arc::clone(&space);
        threads.push(spawn(dir, "store-upkeep", &rows, move |rows| {
            set_priority();
            upkeep::run(rows, &watched, &stopped);
        })?);
        threads.push(spawn(dir, "store-sync", &rows, move |rows| {
            set_priority();
            upkeep::write_back(rows, &woken);
        })?);

        let queues = Queues { writes, reads: Readers::new(reads), staging: None, _upkeep: stop };
        Ok(Embedded {
            rows: Arc::downgrade(&rows),
            space,
            queues: RwLock::new(Some(queues)),
            threads: Mutex::new(threads),
        })
    }

    /// Whether a backup is being restored.
    pub(crate) fn is_restoring(&self) -> bool {
        self.rows.upgrade().is_some_and(|rows| rows.is_restoring())
    }

    /// The disk that contains the store.
    pub(crate) fn disk(&self) -> Arc<DiskSpace> {
        Arc::clone(&self.space)
    }

    /// See [`Engine::raise_format`](crate::Engine::raise_format).
    pub(crate) async fn raise_format(&self, step: Step) -> Result<(), StorageError> {
        if self.rows.upgrade().is_some_and(|rows| rows.has_reached(step)) {
            return Ok(());
        }
        self.space.admit(SpaceLevel::Enough)?;
        self.on_writer(move |rows| rows.raise_format(step).map_err(|fault| rows.fail(fault))).await
    }

    async fn write(&self, command: Command, commit: Commit) -> Result<Reply, StorageError> {
        command.check()?;
        // Checked before the change is queued, because a store cannot be used after the system has refused a write.
        self.space.admit(command.needed_space())?;
        let (reply, mut answer) = oneshot::channel();
        let is_durable = commit != Commit::Unflushed;
        let is_unhurried = commit == Commit::Unhurried;
        self.queue(Write::Command(Box::new(command), Caller { reply, is_durable, is_unhurried }))?;
        if is_unhurried {
            if let Ok(answered) = tokio::time::timeout(UNHURRIED_WAIT, &mut answer).await {
                return answered.unwrap_or_else(|_| Err(self.gone()));
            }
            // A closed queue ends the wait too, and so do the callers of a full one.
            let _queued = self.queue(Write::Alone(Box::new(|_: &Rows| {})));
        }
        answer.await.unwrap_or_else(|_| Err(self.gone()))
    }

    fn queue(&self, write: Write) -> Result<(), StorageError> {
        let queues = self.queues.read();
        let queues = queues.as_ref().ok_or(StorageError::Closed)?;
        queues.writes.try_send(write).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => StorageError::Busy,
            mpsc::error::TrySendError::Closed(_) => self.gone(),
        })
    }

    pub(crate) async fn on_reader<T, F>(&self, read: F) -> Result<T, StorageError>
    where
        T: Send + 'static,
        F: FnOnce(&Rows) -> Result<T, Fault> + Send + 'static,
    {
        let (job, answer) = reading(|rows| rows.serving(read));
        self.queues.read().as_ref().ok_or(StorageError::Closed)?.reads.send(job)?;
        answer.await.unwrap_or_else(|_| Err(self.gone()))
    }

    /// As `on_reader`, but waits while the queue is full, and also reads during a restore. For the store's Raft group,
    /// which sends one request after the other.
    pub(crate) async fn on_reader_in_turn<T, F>(&self, read: F) -> Result<T, StorageError>
    where
        T: Send + 'static,
        F: FnOnce(&Rows) -> Result<T, Fault> + Send + 'static,
    {
        let (job, answer) = reading(|rows| rows.reading(read));
        let (queue, job) = self.queues.read().as_ref().ok_or(StorageError::Closed)?.reads.assign(job)?;
        queue.send(job).await.map_err(|_| self.gone())?;
        answer.await.unwrap_or_else(|_| Err(self.gone()))
    }

    /// Runs `job` in the writer thread, between two groups of commands. Waits while the queue is full.
    pub(crate) async fn on_writer<T, F>(&self, job: F) -> Result<T, StorageError>
    where
        T: Send + 'static,
        F: FnOnce(&Rows) -> Result<T, StorageError> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let job = Box::new(move |rows: &Rows| {
            let _gone = reply.send(job(rows));
        });
        let queue = self.queues.read().as_ref().ok_or(StorageError::Closed)?.writes.clone();
        queue.send(Write::Alone(job)).await.map_err(|_| self.gone())?;
        answer.await.unwrap_or_else(|_| Err(self.gone()))
    }

    /// Starts a thread that receives a snapshot, and ends an earlier one.
    pub(super) fn begin_staging(&self) -> Result<Staging, StorageError> {
        let mut queues = self.queues.write();
        let queues = queues.as_mut().ok_or(StorageError::Closed)?;
        let rows = self.rows.upgrade().ok_or(StorageError::Closed)?;
        rows.failure().map_or(Ok(()), Err)?;
        let (staging, run) = Staging::new(self.disk());
        queues.staging = Some(staging.requests.clone());
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(spawn(rows.path(), "store-ingest", &rows, move |rows| {
            priority::lower();
            run(rows);
        })?);
        Ok(staging)
    }

    /// The reason why a thread has not answered.
    fn gone(&self) -> StorageError {
        self.failure().unwrap_or(StorageError::Closed)
    }
}

#[async_trait]
impl StorageBackend for Embedded {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        self.write(command, Commit::Durable).await
    }

    async fn run_unflushed(&self, command: Command) -> Result<Reply, StorageError> {
        self.write(command, Commit::Unflushed).await
    }

    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        self.write(command, Commit::Unhurried).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        query.check()?;
        self.on_reader(move |rows| query.read(rows)).await
    }
}

/// Wraps a read as a job for a reader thread. Returns the job and the receiver of its result.
fn reading<T: Send + 'static>(
    read: impl FnOnce(&Rows) -> Result<T, Fault> + Send + 'static,
) -> (Read, oneshot::Receiver<Result<T, StorageError>>) {
    let (reply, answer) = oneshot::channel();
    let job = Box::new(move |rows: &Rows| {
        let _gone = reply.send(read(rows).map_err(|fault| rows.explain(fault, "read")));
    });
    (job, answer)
}

fn spawn(
    dir: &Path,
    name: &str,
    rows: &Arc<Rows>,
    run: impl FnOnce(&Arc<Rows>) + Send + 'static,
) -> Result<JoinHandle<()>, StorageError> {
    let rows = rows.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || run(&rows)).map_err(|error| {
        StorageError::Io { path: dir.to_owned(), what: "start a thread for", error: error.to_string() }
    })
}

impl Embedded {
    /// Completes the queued writes and closes the files.
    pub(crate) async fn close(&self) -> Result<(), StorageError> {
        // Keeps the rows alive until the threads have ended, so that a failure can still be read.
        let rows = self.rows.upgrade();
        drop(self.queues.write().take());
        if let Some(failure) = rows.as_ref().filter(|rows| rows.is_stuck()).and_then(|rows| rows.failure()) {
            return Err(failure);
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        // The threads end when their queues are empty. Every answered write is flushed already, except those that need
        // not be durable. The database is closed when the last reference to the rows is dropped, here.
        let closing = tokio::task::spawn_blocking(move || {
            threads.into_iter().for_each(|thread| drop(thread.join()));
            rows.and_then(|rows| rows.failure())
        });
        closing.await.map_err(|_| StorageError::Closed)?.map_or(Ok(()), Err)
    }

    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.rows.upgrade().and_then(|rows| rows.failure())
    }

    pub(crate) fn queued(&self) -> usize {
        let queues = self.queues.read();
        queues.as_ref().map_or(0, |queues| queues.writes.max_capacity() - queues.writes.capacity())
    }
}
