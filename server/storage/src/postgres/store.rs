//! The handle of the store in PostgreSQL, and what its threads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use althing_cluster::disk::SpaceLevel;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::store_log::RowReader;
use althing_cluster::store_log::UNHURRIED_WAIT;
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::batch::Waiting;
use super::connection::{Connection, Connector, on_own_thread, spawn};
use super::error::{DatabaseError, Failure};
use super::gate::FailoverGate;
use super::options::PostgresOptions;
use super::pool::{Loan, Pool};
use super::position::PositionFile;
use super::queue::Queue;
use super::reader::{Read, Reader};
use super::status::{Counters, Durability, Status};
use super::writer::Writer;
use super::writers::{self, Identity, Writing};
use super::{backup, split, take_over};
use crate::format::{LADDER, Step};
use crate::replicated::{Replicated, is_in_order, unknown_elsewhere};
use crate::{Answer, Command, Query, Reply, StorageBackend, StorageError};

/// How long closing the store waits for the queued changes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A caller of [`Postgres::attach`].
type AttachRequest = (Identity, oneshot::Sender<Result<(), DatabaseError>>);

/// The state that the handle and the threads share.
pub(super) struct Shared {
    pub(super) options: PostgresOptions,
    pub(super) connector: Connector,
    pub(super) changes: Queue<Waiting>,
    pub(super) reads: Queue<Read>,
    pub(super) attach_requests: Mutex<Vec<AttachRequest>>,
    /// The last commit of the writer; `None` while the database is not that of this node.
    pub(super) writing: Mutex<Option<Writing>>,
    pub(super) pool: Pool,
    /// Locked while a backup is read.
    pub(super) backup: Arc<tokio::sync::Mutex<()>>,
    /// The format to which the writer has to raise the tables before it writes.
    pub(super) needed_format: AtomicU32,
    pub(super) status: watch::Sender<Status>,
    /// See [`Postgres::set_replicated_disk`].
    has_replicated_disk: AtomicBool,
    gate: FailoverGate,
    counters: Mutex<Counters>,
}

impl Shared {
    pub(super) fn count(&self, count: impl FnOnce(&mut Counters)) {
        count(&mut self.counters.lock());
    }

    pub(super) fn update(&self, update: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            update(status);
            *status != before
        });
    }

    pub(super) fn problem(&self) -> Option<DatabaseError> {
        self.status.borrow().problem.clone()
    }

    /// The error for a request that has waited for too long.
    pub(super) fn unavailable(&self) -> StorageError {
        let error = self.problem().unwrap_or_else(|| DatabaseError::Away("timed out".to_owned()));
        (&error).into()
    }

    /// The last commit of the writer, which each snapshot must have.
    pub(super) fn writing(&self) -> Result<Writing, StorageError> {
        let writing = *self.writing.lock();
        writing.ok_or_else(|| self.unavailable())
    }

    pub(super) fn set_connected(&self, host: &str) {
        if !self.status.borrow().is_connected {
            tracing::info!(host, "connected to the database");
        }
        self.update(|status| {
            (status.is_connected, status.problem, status.host) = (true, None, host.to_owned());
            status.query_problem = None;
        });
        self.gate.record_recovery(Instant::now());
    }

    /// Whether a change has waited for too long. During a failover, a message keeps its place in the queue, so the writer also
    /// learns the result of its interrupted commit.
    pub(super) fn has_expired(&self, change: &Waiting, now: Instant) -> bool {
        let is_suspended = |overdue| is_in_order(&change.command) && self.gate.is_suspending(overdue);
        now.checked_duration_since(change.deadline).is_some_and(|overdue| !is_suspended(overdue))
    }

    /// Takes a connection for queries, and notes in the status whether there is one.
    pub(super) fn borrow(&self) -> Result<Loan<'_>, Failure> {
        // The writer gets the next connection that is free.
        if let Some(error) = self.problem().filter(DatabaseError::is_connection_limit) {
            return Err(error.into());
        }

        let loan = self.pool.borrow(&self.connector);
        let problem = loan.as_ref().err().map(|failure| failure.error.clone());
        let (is_new, is_connected) = {
            let status = self.status.borrow();
            (status.query_problem != problem, status.is_connected)
        };
        if is_new {
            if is_connected && let Some(error) = &problem {
                tracing::warn!(%error, "no database connection for queries: requests are waiting");
            }
            self.update(|status| status.query_problem = problem);
        }
        loan
    }

    pub(super) fn has_query_problem(&self) -> bool {
        self.status.borrow().query_problem.is_some()
    }

    pub(super) fn set_problem(&self, error: DatabaseError) {
        use DatabaseError::{Foreign, Format, Replaced, TakingOver, Unclaimed};
        if matches!(error, Unclaimed | Foreign { .. } | TakingOver | Format { .. } | Replaced) {
            *self.writing.lock() = None;
        }
        self.gate.record_failure(&error, Instant::now());
        // The caller of `attach` reports it if it lasts: a new node may be just ahead of the one that claims the database.
        let is_early = error.is_of_owner() && self.status.borrow().host.is_empty();
        if !is_early && self.problem().as_ref() != Some(&error) {
            tracing::warn!(%error, "the database is unavailable: requests are waiting");
        }
        self.update(|status| (status.is_connected, status.problem) = (false, Some(error)));
    }

    pub(super) fn set_durability(&self, mut durability: Option<Durability>, host: &str) {
        if self.has_replicated_disk.load(Ordering::Relaxed) {
            durability = durability.map(Durability::on_replicated_disk);
        }
        let warnings = |of: &Option<Durability>| of.as_ref().map(Durability::warnings).unwrap_or_default();
        let known = warnings(&self.status.borrow().durability);
        for reason in warnings(&durability).into_iter().filter(|reason| !known.contains(reason)) {
            tracing::warn!(host, reason, "the database can lose acknowledged data");
        }
        self.update(|status| status.durability = durability);
    }
}

/// The store in PostgreSQL. If it is dropped without being closed, its threads complete the queued requests and end.
pub struct Postgres {
    shared: Arc<Shared>,
    /// The incarnation to which new changes belong.
    incarnation: AtomicU64,
    /// Its sender is dropped when the writer thread ends.
    writer: watch::Receiver<()>,
}

impl Postgres {
    /// Starts the threads. Requests wait until the node has [attached](Self::attach).
    ///
    /// # Errors
    /// [`DatabaseError::Settings`] if the URL is wrong, or a file cannot be read.
    pub fn start(options: PostgresOptions) -> Result<Arc<Self>, DatabaseError> {
        let position = options.position_file.as_deref().map(PositionFile::open).transpose()?;
        let shared = Arc::new(Shared {
            connector: Connector::new(&options)?,
            changes: Queue::new(options.queue),
            reads: Queue::new(options.queue),
            attach_requests: Mutex::default(),
            writing: Mutex::default(),
            pool: Pool::default(),
            backup: Arc::default(),
            needed_format: AtomicU32::new(LADDER.first().postgres),
            status: watch::Sender::new(Status::default()),
            has_replicated_disk: AtomicBool::new(false),
            gate: FailoverGate::default(),
            counters: Mutex::default(),
            options,
        });

        let (running, writer) = watch::channel(());
        let store = Postgres { shared: Arc::clone(&shared), incarnation: AtomicU64::new(0), writer };
        for _ in 0..shared.options.readers.max(1) {
            let shared = Arc::clone(&shared);
            spawn("store-read", move || Reader::new(&shared).run())?;
        }
        spawn("store-write", move || {
            Writer::new(&shared, position).run();
            drop(running);
        })?;
        Ok(Arc::new(store))
    }

    /// States whether the database fails over with its disk; see [`Durability::on_replicated_disk`]. Call it before
    /// [`attach`](Self::attach).
    pub fn set_replicated_disk(&self, is_replicated: bool) {
        self.shared.has_replicated_disk.store(is_replicated, Ordering::Relaxed);
    }

    /// Connects as this node, and creates or upgrades the tables. After any failure, now or later, the store tries again by
    /// itself. With a later incarnation, the changes that still wait from an earlier one fail.
    ///
    /// # Errors
    /// The reason why the first attempt has failed.
    pub async fn attach(&self, identity: Identity) -> Result<(), DatabaseError> {
        let closed = || DatabaseError::Away("the store is closed".to_owned());
        let (reply, result) = oneshot::channel();
        {
            let mut requests = self.shared.attach_requests.lock();
            if self.shared.changes.is_closed() {
                return Err(closed());
            }
            requests.push((identity, reply));
            self.incarnation.store(identity.incarnation.0, Ordering::SeqCst);
        }
        self.shared.changes.wake();
        result.await.unwrap_or_else(|_| Err(closed()))
    }

    /// Makes sure that no change of `node` from an incarnation up to `through` is committed from now on. Waits for its open
    /// transaction.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`]; the call can be repeated.
    pub async fn fence(&self, node: NodeId, through: Incarnation) -> Result<(), StorageError> {
        let fenced = self.on_own_connection(move |connection| writers::fence(connection, node, through));
        fenced.await.map_err(|error| (&error).into())
    }

    /// Gives the database to `owner`: shuts out the nodes of the old owner, and clears what belongs to its sessions. Returns the
    /// number of changed rows. Does nothing if `owner` has the database already.
    ///
    /// # Errors
    /// The reason why it is not finished; the call can be repeated.
    pub async fn take_over(&self, owner: u128) -> Result<u64, DatabaseError> {
        let slots = self.shared.options.slots;
        self.on_own_connection(move |connection| take_over::take_over(connection, owner, slots)).await
    }

    /// The time since a node of the present owner was in contact; `None` if all have stopped or are fenced.
    ///
    /// # Errors
    /// The reason why there is no answer.
    pub async fn last_seen(&self) -> Result<Option<Duration>, DatabaseError> {
        self.on_own_connection(writers::last_seen).await
    }

    /// The state of the database, as this node sees it.
    pub fn status(&self) -> Status {
        self.shared.status.borrow().clone()
    }

    /// The changes of the [status](Self::status).
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.shared.status.subscribe()
    }

    /// The gate at which messages wait during a failover.
    pub fn gate(&self) -> &FailoverGate {
        &self.shared.gate
    }

    /// The totals so far.
    pub fn counters(&self) -> Counters {
        *self.shared.counters.lock()
    }

    async fn on_own_connection<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, DatabaseError> {
        let shared = Arc::clone(&self.shared);
        on_own_thread(move || match shared.connector.connect() {
            // A fence must not wait for a free connection. The borrowed one is closed afterwards.
            Err(failure) if failure.error.is_connection_limit() => work(&shared.borrow()?.connection),
            opened => work(&opened?),
        })
        .await
    }

    /// Whether the database has reported a full disk in the last seconds.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.status.borrow().is_full
    }

    /// See [`Engine::raise_format`](crate::Engine::raise_format).
    pub(crate) fn raise_format(&self, step: Step) {
        if self.shared.needed_format.fetch_max(step.postgres, Ordering::SeqCst) < step.postgres {
            self.shared.changes.wake();
        }
    }

    /// Number of changes in the queue.
    pub(crate) fn queued(&self) -> usize {
        self.shared.changes.len()
    }

    /// Begins a backup.
    pub(crate) async fn read_rows(&self) -> Result<Box<dyn RowReader>, StorageError> {
        backup::begin(Arc::clone(&self.shared)).await
    }

    /// Refuses further requests, and waits a short time for the queued changes.
    pub(crate) async fn close(&self) {
        self.shared.changes.close();
        self.shared.reads.close();
        if tokio::time::timeout(CLOSE_TIMEOUT, self.writer.clone().changed()).await.is_err() {
            tracing::warn!("the database has not confirmed the last changes: they may not be stored");
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.shared.changes.close();
        self.shared.reads.close();
    }
}

impl Postgres {
    /// Makes a change, which may wait for `delay` to share a transaction.
    async fn submit(&self, command: Command, delay: Duration) -> Result<Reply, StorageError> {
        command.check()?;
        if command.needed_space() == SpaceLevel::Enough && self.is_full() {
            return Err(StorageError::DatabaseFull);
        }
        self.raise_format(LADDER.at(command.required_version()));

        // A message that is refused overtakes nothing, but its sender sees an error. So it waits longer.
        let deadline =
            Instant::now() + self.shared.options.patience * if is_in_order(&command) { 3 } else { 1 };
        let incarnation = Incarnation(self.incarnation.load(Ordering::SeqCst));
        let (commands, parts) = split::split(command);
        let mut answers = Vec::with_capacity(commands.len());
        self.shared.changes.push_within(
            delay,
            commands.into_iter().map(|command| {
                let (reply, answer) = oneshot::channel();
                answers.push(answer);
                Waiting::new(command, incarnation, deadline, reply)
            }),
        )?;

        let mut results = Vec::with_capacity(answers.len());
        for answer in answers {
            results.push(answer.await.unwrap_or(Err(StorageError::Unknown)));
        }
        parts.join(results)
    }
}

#[async_trait]
impl StorageBackend for Postgres {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, Duration::ZERO).await
    }

    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, UNHURRIED_WAIT).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        query.check()?;
        let (reply, answer) = oneshot::channel();
        self.shared.reads.push([Read {
            query,
            deadline: Instant::now() + self.shared.options.patience,
            reply,
        }])?;
        answer.await.unwrap_or(Err(StorageError::Closed))
    }
}

/// The store in PostgreSQL for a node of a cluster, whose other nodes may run an older release.
pub(crate) struct InCluster {
    pub(crate) database: Arc<Postgres>,
    pub(crate) group: Arc<Replicated>,
}

impl InCluster {
    async fn submit(&self, command: Command, delay: Duration) -> Result<Reply, StorageError> {
        // Older nodes would not keep the rows of this change right.
        if command.required_version() > self.group.log.version() {
            return Err(unknown_elsewhere(command.name()));
        }
        self.database.submit(command, delay).await
    }
}

#[async_trait]
impl StorageBackend for InCluster {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, Duration::ZERO).await
    }

    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, UNHURRIED_WAIT).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        self.database.ask(query).await
    }
}
