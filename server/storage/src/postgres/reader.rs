//! The reader threads. Each takes the waiting queries, and answers them with common round trips, each from one snapshot.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::connection::{COMMIT, Connection};
use super::error::Failure;
use super::remote::{MAX_FETCHED_BYTES, Remote};
use super::store::Shared;
use super::tables::{self, Wanted};
use super::writers::Writing;
use crate::embedded::keys;
use crate::embedded::rows::Rows;
use crate::embedded::tree::RemoteTree as _;
use crate::{Answer, Query, StorageError};

/// Maximum number of queries that share a snapshot.
const GROUP: usize = 32;

/// Number of round trips of [shallow](is_shallow) queries that end their own snapshot.
const SHORT_SNAPSHOTS: usize = 2;

/// An idle thread wakes up this often, for nothing.
const IDLE_TIME: Duration = Duration::from_hours(1);

/// Time between two attempts to open a connection, if there is none and no query waits.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A query that waits.
pub(super) struct Read {
    pub(super) query: Query,
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Answer, StorageError>>,
}

impl Read {
    fn answer(self, answer: Result<Answer, StorageError>) {
        // The caller may have stopped waiting.
        let _gone = self.reply.send(answer);
    }
}

/// Whether the first run of a query usually finds all its keys. Then the commit is sent with the fetch. If rows are missed after all,
/// the next snapshot fetches the earlier ones again, so a wrong guess only takes longer.
fn is_shallow(query: &Query) -> bool {
    match query {
        Query::Together(together) => together.queries.iter().all(is_shallow),
        Query::CheckPeer(_)
        | Query::FindNewEvents(_)
        | Query::GetAccess(_)
        | Query::GetAccount(_)
        | Query::GetAccountIds(_)
        | Query::GetAccountStatus(_)
        | Query::GetAddedNodeOptions(_)
        | Query::GetApiKey(_)
        | Query::GetArchivePreferences(_)
        | Query::GetBindings(_)
        | Query::GetConfiguredNode(_)
        | Query::GetDeactivation(_)
        | Query::GetDirectoryState(_)
        | Query::GetEntryLink(_)
        | Query::GetEventLog(_)
        | Query::GetEventSwitch(_)
        | Query::GetGroupReports(_)
        | Query::GetInboxSummary(_)
        | Query::GetInboxUsage(_)
        | Query::GetLastNumber(_)
        | Query::GetLogout(_)
        | Query::GetMailboxes(_)
        | Query::GetNodeOptions(_)
        | Query::GetPrivate(_)
        | Query::GetPubsubPosition(_)
        | Query::GetPubsubPositions(_)
        | Query::GetPushLedger(_)
        | Query::GetPushStatus(_)
        | Query::GetReadPosition(_)
        | Query::GetRosterItem(_)
        | Query::GetSend(_)
        | Query::GetSignOn(_)
        | Query::GetStream(_)
        // Most inboxes are empty.
        | Query::ListInbox(_)
        | Query::IsStreamClosed(_)
        | Query::GetTokenDevice(_)
        | Query::GetTokenHistory(_)
        | Query::GetTokenHolder(_)
        | Query::ListPrivate(_)
        | Query::ListPushBuckets(_)
        | Query::ListPushMarks(_)
        | Query::LoadOwnRoster(_)
        | Query::LoadPrivacy(_)
        | Query::LoadRoster(_)
        | Query::Login(_)
        | Query::ReadItems(_)
        | Query::ReadRoomRows(_) => true,
        _ => false,
    }
}

/// See the module documentation.
pub(super) struct Reader<'a> {
    shared: &'a Shared,
    reads: Vec<Read>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Reader { shared, reads: Vec::new() }
    }

    /// Runs until the queue is closed, and is empty or cannot be answered.
    pub(super) fn run(mut self) {
        let queue = &self.shared.reads;
        let mut failures = 0_u32;
        loop {
            let is_closed = queue.is_closed();
            let idle_time = if self.shared.has_query_problem() { RETRY_DELAY } else { IDLE_TIME };
            queue.take(&mut self.reads, GROUP, Instant::now() + idle_time);
            self.reads.retain(|read| !read.reply.is_closed());
            if is_closed && (self.reads.is_empty() || failures > 0) {
                self.shared.pool.close();
                // Their callers learn that the store is closed.
                return drop(queue.take_if(|_| true));
            }

            let Err(error) = catch_unwind(AssertUnwindSafe(|| self.step())).unwrap_or_else(|_| {
                let error = StorageError::Unavailable { why: "a thread of the store panicked".to_owned() };
                self.reads.drain(..).for_each(|read| read.answer(Err(error.clone())));
                Err(error)
            }) else {
                failures = 0;
                continue;
            };

            failures = failures.saturating_add(1);
            let now = Instant::now();
            let expired = self.reads.extract_if(.., |read| read.deadline <= now);
            for read in expired.chain(queue.take_if(|read| read.deadline <= now)) {
                read.answer(Err(error.clone()));
            }
            queue.pause(failures);
        }
    }

    fn step(&mut self) -> Result<(), StorageError> {
        if self.reads.is_empty() {
            // A node that is not ready gets no queries, so it has to find out by itself that it can answer again.
            if self.shared.has_query_problem()
                && let Ok(loan) = self.shared.borrow()
            {
                loan.give_back();
            }
            return Ok(());
        }

        let writing = self.shared.writing()?;
        let answered = self.shared.borrow().and_then(|loan| {
            self.answer_all(&loan.connection, writing)?;
            loan.give_back();
            Ok(())
        });
        answered.map_err(|failure| {
            let error = StorageError::from(&failure.error);
            if failure.is_rejection() {
                // A damaged page. Retrying the queries would make all later ones fail with them.
                tracing::error!(error = %failure.error, "the database rejected a query: requests fail");
                self.reads.drain(..).for_each(|read| read.answer(Err(error.clone())));
            }
            error
        })
    }

    fn answer_all(&mut self, connection: &Arc<Connection>, writing: Writing) -> Result<(), Failure> {
        let remote = Remote::new(false);
        let rows = Rows::remote(remote.clone());
        let mut width = GROUP;
        let mut trips = 0;
        let mut is_open = false;
        // The rows that the last snapshot has fetched, if it has ended.
        let mut earlier = Wanted::default();

        loop {
            let mut wanted = self.run_queries(&rows, &remote, width)?;
            if self.reads.is_empty() {
                return if is_open { connection.execute(COMMIT) } else { Ok(()) };
            }

            if wanted.is_empty() {
                remote.reset(None);
            } else if is_open && remote.bytes() > MAX_FETCHED_BYTES {
                // The queries go on one at a time. One that is too large by itself waits for each of its pages.
                remote.reset((width == 1).then(|| Arc::clone(connection)));
                width = 1;
            } else {
                if !is_open {
                    wanted.add(std::mem::take(&mut earlier));
                    remote.reset(None);
                }
                let is_shallow = self.reads.iter().all(|read| is_shallow(&read.query));
                let commits = !is_open && is_shallow && trips < SHORT_SNAPSHOTS;
                self.shared.count(|counters| {
                    counters.query_round_trips += 1;
                    counters.misses += u64::from(trips > 0);
                });

                let fetched = match is_open {
                    true => tables::fetch(connection, Vec::new(), &wanted)?,
                    false => tables::fetch_snapshot(connection, writing, &wanted, commits)?,
                };
                if commits {
                    earlier.clone_from(&wanted);
                }
                remote.add(wanted, fetched);
                trips += 1;
                is_open = !commits;
            }
        }
    }

    /// Runs the first `width` queries, and answers those that miss no row. Returns what the others miss.
    fn run_queries(&mut self, rows: &Rows, remote: &Remote, width: usize) -> Result<Wanted, Failure> {
        let mut wanted = Wanted::default();
        let mut index = 0;
        for _ in 0..width.min(self.reads.len()) {
            let answer = match remote.get(keys::RESTORING) {
                Ok(None) => self.reads[index].query.read(rows).map_err(|fault| rows.explain(fault, "read")),
                _ => Err(StorageError::Restoring),
            };
            let trace = remote.take_trace();
            if let Some(failure) = trace.failure {
                return Err(failure);
            }
            if trace.missed.is_empty() {
                self.shared.count(|counters| counters.queries += 1);
                self.reads.remove(index).answer(answer);
            } else {
                wanted.add(trace.missed);
                index += 1;
            }
        }
        Ok(wanted)
    }
}
