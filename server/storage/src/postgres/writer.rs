//! The writer thread. It commits the waiting changes in batches, checks the database each second, and attaches again after a
//! failure. No failure ends it: changes wait until their deadlines.
//!
//! | event | what the node does |
//! |---|---|
//! | the connection breaks during a commit | Reconnects and locks its row in `althing_writers`, which waits for the old transaction. The counter shows whether it committed; if not, the changes are retried. Callers see an unknown outcome only if they time out first |
//! | its counter is too low | The database has lost commits. The node fences the others, repairs the data in steps of 500 accounts, and continues. The `database-position` file preserves the counter across restarts |
//! | its counter is too high | Stops writing, because another process is using its node ID |
//! | the database refuses a reader connection | Shares the open ones. If the writer's connection is refused, it closes the readers |
//! | no response for 10 s, or the host is read-only | Tries the hosts in the URL, starting with the last one that worked. Requests wait for 10 s. The failover gate (`server/engine/src/routing/failover.rs`) holds new messages, and suspends the 30 s deadline of queued ones |
//! | another node stalls in a transaction | Waits for its slots, 1 s at a time. The database aborts the transaction after 5 s |
//! | another node fails | Sets the *fence* in that node's row before announcing the failure. This waits for its open transaction and prevents new ones |
//! | the database rejects a statement's data | Bisects the batch to isolate the failing change |
//! | the database's disk is full | Rejects new data for 3 s, then retries. Changes that free space are still sent |

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use althing_cluster::disk::SpaceLevel;

use super::batch::Waiting;
use super::connection::{BEGIN, COMMIT, Call, Connection, ROLLBACK};
use super::error::{DatabaseError, Failure};
use super::position::PositionFile;
use super::schema::{self, roll_back};
use super::store::Shared;
use super::tables::{self, Wanted};
use super::transaction::Transaction;
use super::writers::{Attaching, History, Identity, Known, Writing};
use super::{rewind, status, undo};
use crate::StorageError;
use crate::embedded::keys;
use crate::format::LADDER;

/// Time between two checks of the database, and between two readings of its settings and size.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SETTINGS_INTERVAL: Duration = Duration::from_secs(5);

/// How long new data is refused after the database has reported a full disk.
const FULL_TIME: Duration = Duration::from_secs(3);

/// After a transaction with several changes, the next begins at least this long after it began. A transaction costs as much
/// processor time as several messages, so a fast disk would otherwise keep both sides busy with tiny batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);

/// The oldest change waits for its slots after this many deferrals. Waiting earlier would make the nodes take turns.
const MAX_DEFERRALS: u32 = 6;

/// See the module documentation.
pub(super) struct Writer<'a> {
    shared: &'a Shared,
    /// The oldest changes, in order.
    changes: Vec<Waiting>,
    identity: Option<Identity>,
    /// Only while the node is attached.
    connection: Option<Connection>,
    /// `None` until this process has attached.
    writing: Option<Writing>,
    position: Option<PositionFile>,
    /// Whether a commit was interrupted, and its result is not known yet.
    is_unsure: bool,
    /// The batch after which lost commits were last reported.
    lost_after: Option<i64>,
    /// Number of failures in a row.
    failures: u32,
    /// Maximum number of changes in the next transaction. Failures halve it, which isolates a change that the database refuses.
    limit: usize,
    /// Whether the last transaction has deferred all its changes.
    is_stalled: bool,
    /// Whether a transaction was committed since the last check.
    has_committed: bool,
    /// The format that was set or seen on this connection. A failover can roll it back.
    format: u32,
    next_check: Instant,
    next_settings: Instant,
    full_until: Instant,
}

impl<'a> Writer<'a> {
    pub(super) fn new(shared: &'a Shared, position: Option<PositionFile>) -> Self {
        let now = Instant::now();
        Writer {
            shared,
            changes: Vec::new(),
            identity: None,
            connection: None,
            writing: None,
            position,
            is_unsure: false,
            lost_after: None,
            failures: 0,
            limit: shared.options.batch.max(1),
            is_stalled: false,
            has_committed: false,
            format: LADDER.first().postgres,
            next_check: now,
            next_settings: now,
            full_until: now,
        }
    }

    /// Runs until the queue is closed, and is empty or cannot be written.
    pub(super) fn run(mut self) {
        let queue = &self.shared.changes;
        loop {
            let is_closed = queue.is_closed();
            let until = if self.connection.is_some() { self.next_check } else { Instant::now() };
            let window = self.window();
            queue.take(&mut self.changes, window, until);
            if is_closed && (self.changes.is_empty() || (self.connection.is_none() && self.failures > 1)) {
                break;
            }

            if catch_unwind(AssertUnwindSafe(|| self.step())).is_err() {
                let error = DatabaseError::Away("a thread of the store panicked".to_owned());
                self.changes.drain(..).for_each(|change| change.refuse(&StorageError::from(&error)));
                self.is_unsure = true;
                self.detach(error);
            }
            if self.connection.is_none() {
                queue.pause(self.failures);
            }
        }

        self.refuse_if(|_| true, &StorageError::Closed);
        self.shared.attach_requests.lock().clear();
        if let (Some(connection), Some(writing)) = (&self.connection, self.writing)
            && let Err(failure) = connection.query(writing.leave())
        {
            tracing::debug!(error = %failure.error, "cannot record this node's shutdown in the database");
        }
    }

    /// Number of changes that the next transaction looks at. About as many will be deferred as before, and further ones take their
    /// places, so that a slow commit still has a full batch.
    fn window(&self) -> usize {
        if self.limit < self.shared.options.batch.max(2) {
            return self.limit;
        }
        self.limit + self.changes.iter().filter(|change| change.deferrals > 0).count().min(self.limit)
    }

    fn step(&mut self) {
        let requests = std::mem::take(&mut *self.shared.attach_requests.lock());
        if let Some((identity, _)) = requests.last() {
            self.identity = Some(*identity);
        }
        if self.connection.is_none() || !requests.is_empty() {
            let result = self.attach();
            for (_, reply) in requests {
                let _gone = reply.send(result.clone());
            }
        }

        let now = Instant::now();
        if self.connection.is_none() || now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            let shared = self.shared;
            self.refuse_if(|change| shared.has_expired(change, now), &shared.unavailable());
            match self.check(now) {
                Err(failure) if !failure.is_contention() => self.detach(failure.error),
                _ => {}
            }
        }

        match self.ensure_format() {
            Ok(()) => self.write(),
            Err(failure) => self.detach(failure.error),
        }
    }

    fn ensure_format(&mut self) -> Result<(), Failure> {
        let needed = self.shared.needed_format.load(Ordering::SeqCst);
        if self.format < needed
            && let Some(connection) = &self.connection
        {
            schema::raise_format(connection, needed)?;
            self.format = needed;
        }
        Ok(())
    }

    /// Connects, and learns the result of an interrupted commit.
    fn attach(&mut self) -> Result<(), DatabaseError> {
        let Some(identity) = self.identity else {
            self.failures = self.failures.saturating_add(1);
            return Ok(());
        };
        let result = match self.shared.problem() {
            Some(DatabaseError::Replaced) => Err(DatabaseError::Replaced),
            _ => self.try_attach(identity).map_err(|failure| failure.error),
        };
        if let Err(error) = &result {
            self.detach(error.clone());
        }
        if let Err(error @ (DatabaseError::Fenced | DatabaseError::Replaced)) = &result {
            self.refuse_if(|change| change.incarnation <= identity.incarnation, &error.into());
        }
        result
    }

    fn try_attach(&mut self, mut identity: Identity) -> Result<(), Failure> {
        // The old connection is closed first, which ends its transaction.
        self.connection = None;
        self.format = LADDER.first().postgres;
        let connection = self.shared.connector.connect()?;
        self.shared.count(|counters| counters.connects += 1);

        // A database that was emptied while the node runs is not taken for a new one.
        identity.may_claim &= self.writing.is_none();
        // A commit that waits for a standby keeps its locks, so the next steps would only report a timeout.
        status::check_standby(&connection)?;
        let attaching = self.begin_attaching(&connection, identity)?;
        attaching.confirm(&connection)?;
        self.settle(attaching.writing, attaching.history == History::Committed);
        if attaching.is_fenced {
            return Err(DatabaseError::Fenced.into());
        }

        let is_old = |change: &Waiting| (1..identity.incarnation.0).contains(&change.incarnation.0);
        self.refuse_if(is_old, &(&DatabaseError::Fenced).into());
        // The primary may be another server now.
        self.shared.pool.clear();

        self.read_state(&connection, Vec::new())?;
        self.maintain(&connection)?;
        self.shared.set_connected(&connection.host);
        self.connection = Some(connection);
        Ok(())
    }

    /// Locks the row of the node. If the database has lost commits, it is repaired first.
    fn begin_attaching(&mut self, connection: &Connection, identity: Identity) -> Result<Attaching, Failure> {
        let known = match self.writing {
            Some(writing) => Known::Seen { batch: writing.batch, is_unsure: self.is_unsure },
            None => Known::Noted(self.position.as_ref().and_then(|file| file.read(identity)).unwrap_or(0)),
        };
        let slots = self.shared.options.slots;
        rewind::complete(connection, identity.owner)?;
        let attaching = Attaching::begin(connection, identity, slots, known)?;
        if attaching.history != History::Lost {
            return Ok(attaching);
        }

        let batch = Some(attaching.writing.batch);
        if std::mem::replace(&mut self.lost_after, batch) != batch {
            tracing::error!(
                host = connection.host,
                "the database has lost acknowledged changes: unless you restored it, use a synchronous \
                 standby and keep fsync on"
            );
            self.shared.update(|status| match known {
                Known::Seen { .. } => status.losses += 1,
                Known::Noted(_) => status.has_lost_before_start = true,
            });
        }

        if attaching.is_repaired {
            return Ok(attaching);
        }
        connection.execute(ROLLBACK)?;
        tracing::info!("renewing all roster versions and deleting stream resumption records");
        rewind::begin(connection, identity.owner, identity.node)?;
        rewind::complete(connection, identity.owner)?;
        Attaching::begin(connection, identity, slots, known)
    }

    /// Answers the changes of a committed transaction, or lets those of a failed one wait again.
    fn settle(&mut self, writing: Writing, is_committed: bool) {
        (self.writing, self.is_unsure) = (Some(writing), false);
        *self.shared.writing.lock() = Some(writing);
        if let Some(position) = &mut self.position {
            position.write(writing);
        }
        if !is_committed {
            return self.changes.iter_mut().for_each(|change| change.result = None);
        }
        let committed: Vec<_> = self.changes.extract_if(.., |change| change.result.is_some()).collect();
        self.shared.count(|counters| {
            counters.batches += 1;
            counters.changes += committed.len() as u64;
        });
        committed.into_iter().for_each(Waiting::answer);
    }

    /// Closes the connection.
    fn detach(&mut self, error: DatabaseError) {
        self.connection = None;
        self.failures = self.failures.saturating_add(1);
        let is_at_limit = error.is_connection_limit();
        self.shared.set_problem(error);
        // The database frees the place of a closed connection a moment later, so the first refusal means nothing.
        if is_at_limit && self.failures > 2 {
            self.shared.pool.clear();
        }
    }

    fn refuse_if(&mut self, is_refused: impl Fn(&Waiting) -> bool, error: &StorageError) {
        let taken = self.changes.extract_if(.., |change| is_refused(change));
        taken.chain(self.shared.changes.take_if(&is_refused)).for_each(|change| change.refuse(error));
    }

    /// Shows that the node runs, notices a database that accepts no writes, and updates the status.
    fn check(&mut self, now: Instant) -> Result<(), Failure> {
        // On an idle server, the absence of rejected changes does not show that there is space again.
        let was_full = self.shared.status.borrow().is_full;
        if was_full
            && now >= self.full_until
            && let Some(connection) = &self.connection
            && status::is_disk_full(connection)?
        {
            self.full_until = now + FULL_TIME;
        }
        self.shared.update(|status| status.is_full = now < self.full_until);

        let (Some(connection), Some(writing)) = (self.connection.take(), self.writing) else { return Ok(()) };
        let is_idle = !std::mem::take(&mut self.has_committed) && self.changes.is_empty();
        let calls =
            if is_idle { vec![Call::new(BEGIN), writing.touch(), Call::new(COMMIT)] } else { Vec::new() };
        let mut result =
            self.read_state(&connection, calls).or_else(|failure| roll_back(&connection, failure));
        if result.is_ok() && now >= self.next_settings {
            result = self.maintain(&connection);
        }

        if result.is_ok() && is_idle {
            self.failures = 0;
        }
        self.connection = Some(connection);
        result
    }

    /// Reads whether a backup is being restored, after the transaction in `calls`, if there is one.
    fn read_state(&self, connection: &Connection, calls: Vec<Call<'static>>) -> Result<(), Failure> {
        let wanted = Wanted { keys: [keys::RESTORING.to_vec()].into(), ..Wanted::default() };
        let fetched = tables::fetch(connection, calls, &wanted)?;
        if !fetched.answers.is_empty() {
            Writing::check(fetched.answers.get(1))?;
        }
        self.shared.update(|status| status.is_restoring = !fetched.rows.is_empty());
        Ok(())
    }

    /// Reads the settings and the size of the database, and cleans up after backups.
    fn maintain(&mut self, connection: &Connection) -> Result<(), Failure> {
        self.next_settings = Instant::now() + SETTINGS_INTERVAL;
        let durability = status::read_durability(connection, self.shared.connector.target.hosts.len())?;
        self.shared.set_durability(durability, &connection.host);
        let bytes = status::read_size(connection)?;
        self.shared.update(|status| status.bytes = bytes);
        undo::sweep(connection)
    }

    /// Runs one transaction.
    fn write(&mut self) {
        let (Some(connection), Some(writing)) = (&self.connection, self.writing) else { return };
        // A change of a later incarnation waits until the node has attached with it.
        let is_current = |change: &&Waiting| change.incarnation <= writing.identity.incarnation;
        let count = self.changes.iter().take(self.window()).take_while(is_current).count();
        let Some(oldest) = self.changes[..count].first_mut() else { return };

        let mut awaited = Vec::new();
        if std::mem::take(&mut self.is_stalled) || oldest.deferrals >= MAX_DEFERRALS {
            // If the wait times out, the next transaction serves the other changes.
            oldest.deferrals = 0;
            awaited.clone_from(&oldest.slots);
            self.shared.count(|counters| counters.lock_waits += 1);
        }

        let transaction = Transaction { shared: self.shared, connection, writing, awaited };
        let began = Instant::now();
        match transaction.run(&mut self.changes[..count]) {
            Ok(true) => {
                self.settle(Writing { batch: writing.batch + 1, ..writing }, true);
                self.failures = 0;
                self.has_committed = true;
                self.limit = self.limit.saturating_mul(2).min(self.shared.options.batch.max(1));
                if count > 1 && self.changes.len() + self.shared.changes.len() < self.limit {
                    std::thread::sleep(BATCH_INTERVAL.saturating_sub(began.elapsed()));
                }
            }
            Ok(false) => self.is_stalled = true,
            Err(failure) => self.recover(failure, writing, count),
        }
    }

    /// Handles the failure of a transaction with `count` changes.
    fn recover(&mut self, failure: Failure, writing: Writing, count: usize) {
        self.shared.count(|counters| counters.retries += 1);
        if !failure.is_contention() {
            self.limit = count.min(self.limit).div_ceil(2);
        }
        if !failure.is_contention() && !failure.is_rejection() {
            self.is_unsure = self.changes.iter().any(|change| change.result.is_some());
            return self.detach(failure.error);
        }

        self.settle(writing, false);
        if let Some(Err(broken)) = self.connection.as_ref().map(|open| open.execute(ROLLBACK)) {
            self.detach(broken.error);
        }
        if failure.is_contention() {
            // Another node's commit keeps its locks while it waits for a standby, so this node would never see the outage.
            if let Some(Err(outage)) = self.connection.as_ref().map(status::check_standby) {
                self.detach(outage.error);
            }
            return;
        }

        let is_full = matches!(failure.error, DatabaseError::DiskFull(_));
        let error = if is_full { StorageError::DatabaseFull } else { (&failure.error).into() };
        let now = Instant::now();
        if (is_full && now >= self.full_until) || (!is_full && count == 1) {
            tracing::error!(error = %failure.error, "the database rejected a write: it is not stored");
        }

        if is_full {
            self.full_until = now + FULL_TIME;
            self.shared.update(|status| status.is_full = true);
        }
        if count == 1 {
            self.changes.remove(0).refuse(&error);
        }
        if is_full {
            self.refuse_if(|change| change.command.needed_space() == SpaceLevel::Enough, &error);
        }
    }
}
