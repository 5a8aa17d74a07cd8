//! PURE: applies waiting changes to the fetched rows, and finds the rows and slots that they still need.
//!
//! A result counts only if the transaction holds the slots of all rows and ranges that the change has used, and has fetched them
//! after it got these slots. A change of which another node holds a slot is deferred to a later transaction. So is each later change
//! that shares a slot with it, which keeps the order of one account's changes.
//!
//! - The writer blocks on locks only if no change could run, or if the oldest has been deferred six times. Always blocking would
//!   serialize the nodes.
//! - Ranges that span scopes, and store metadata, lock all writer rows instead. This is how a restore locks the store.
//! - More slots would reduce false conflicts, but would take longer to create and make each checkpoint write more pages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use althing_cluster::node_id::Incarnation;
use foldhash::HashSet;
use tokio::sync::oneshot;

use super::layout::Lock;
use super::remote::{Remote, Trace};
use super::tables::Wanted;
use super::undo;
use crate::concerns::events::{EVENT_QUEUE_KEY, EVENT_SWITCH_KEY};
use crate::embedded::batch::Batch as Writes;
use crate::embedded::keys;
use crate::embedded::rows::Rows;
use crate::embedded::tree::RemoteTree as _;
use crate::embedded::view::View;
use crate::{Command, Reply, StorageError};

/// A transaction takes no further change once it writes this many rows or bytes.
const MAX_WRITTEN_ROWS: usize = 8_192;
const MAX_WRITTEN_BYTES: usize = 8 << 20;

/// After this many round trips, a change that still misses rows gets a transaction of its own.
const MAX_SHARED_FETCHES: usize = 12;

/// A change that waits.
pub(super) struct Waiting {
    pub(super) command: Command,
    /// Of the node, when the change was submitted; 0 before the node has attached.
    pub(super) incarnation: Incarnation,
    pub(super) deadline: Instant,
    /// The slots that it has used in any run, sorted.
    pub(super) slots: Vec<i64>,
    /// Number of transactions that have deferred it.
    pub(super) deferrals: u32,
    /// Its result, while the transaction with it is being committed.
    pub(super) result: Option<Result<Reply, StorageError>>,
    reply: oneshot::Sender<Result<Reply, StorageError>>,
}

impl Waiting {
    pub(super) fn new(
        command: Command,
        incarnation: Incarnation,
        deadline: Instant,
        reply: oneshot::Sender<Result<Reply, StorageError>>,
    ) -> Self {
        Waiting { command, incarnation, deadline, slots: Vec::new(), deferrals: 0, result: None, reply }
    }

    /// Answers the caller after the commit.
    pub(super) fn answer(self) {
        // The caller may have stopped waiting.
        let _gone = self.reply.send(self.result.unwrap_or(Err(StorageError::Unknown)));
    }

    /// Gives the change up. If its commit was interrupted, the caller learns that the result is unknown.
    pub(super) fn refuse(self, error: &StorageError) {
        let error = if self.result.is_some() { StorageError::Unknown } else { error.clone() };
        let _gone = self.reply.send(Err(error));
    }
}

/// The next step of a transaction.
pub(super) enum Next {
    /// Try to lock these slots, then fetch these rows.
    Fetch { slots: Vec<i64>, wanted: Wanted },
    /// Begin again, with all other nodes locked out.
    LockStore,
    /// Write these rows. The changes that belong to them have a [`Waiting::result`].
    Commit(Writes),
}

/// The changes of one transaction.
pub(super) struct Batch<'a> {
    changes: &'a mut [Waiting],
    pub(super) remote: Arc<Remote>,
    rows: Rows,
    /// The number of slots; `None` if the transaction has locked the whole store.
    slot_count: Option<u64>,
    held: HashSet<i64>,
    /// The slots that other nodes hold. Their fetched rows may be out of date, but no change that uses one counts.
    busy: HashSet<i64>,
    is_deferred: Vec<bool>,
    /// Changes from this index on are left for the next transaction.
    end: usize,
    /// Maximum number of changes that are applied.
    limit: usize,
    fetches: usize,
}

/// The result of one run of all changes.
#[derive(Default)]
struct Run {
    results: Vec<(usize, Result<Reply, StorageError>)>,
    writes: Writes,
    slots: BTreeSet<i64>,
    wanted: Wanted,
    first_incomplete: Option<usize>,
    /// Whether a change was deferred after it had written.
    is_spoiled: bool,
    needs_store: bool,
}

impl<'a> Batch<'a> {
    pub(super) fn new(changes: &'a mut [Waiting], limit: usize, slot_count: Option<u32>) -> Self {
        let remote = Remote::new(true);
        let end = changes.len();
        Batch {
            changes,
            rows: Rows::remote(remote.clone()),
            remote,
            slot_count: slot_count.map(|count| u64::from(count.max(1))),
            held: HashSet::default(),
            busy: HashSet::default(),
            is_deferred: vec![false; end],
            end,
            limit,
            fetches: 0,
        }
    }

    /// Records which of the slots of a [`Next::Fetch`] the transaction has got.
    pub(super) fn add_slots(&mut self, asked: &[i64], got: Vec<i64>) {
        self.held.extend(got);
        self.busy.extend(asked.iter().filter(|slot| !self.held.contains(*slot)));
    }

    /// Runs the changes on the rows that are fetched so far.
    pub(super) fn next(&mut self) -> Next {
        let mut run = self.run();
        while run.is_spoiled {
            run = self.run();
        }
        if run.needs_store {
            return Next::LockStore;
        }
        if run.slots.is_empty() && run.wanted.is_empty() {
            run.results.into_iter().for_each(|(index, result)| self.changes[index].result = Some(result));
            for (change, is_deferred) in self.changes.iter_mut().zip(&self.is_deferred) {
                change.deferrals += u32::from(*is_deferred);
            }
            return Next::Commit(run.writes);
        }

        self.fetches += 1;
        if self.fetches > MAX_SHARED_FETCHES
            && let Some(index) = run.first_incomplete
        {
            let is_first = self.is_deferred[..index].iter().all(|is_deferred| *is_deferred);
            self.end = self.end.min(index + usize::from(is_first));
        }
        Next::Fetch { slots: run.slots.into_iter().collect(), wanted: run.wanted }
    }

    /// Number of changes that are deferred.
    pub(super) fn deferred(&self) -> usize {
        self.is_deferred.iter().filter(|is_deferred| **is_deferred).count()
    }

    /// The changes that are to be committed.
    pub(super) fn applied(&self) -> impl Iterator<Item = (&Command, &Result<Reply, StorageError>)> {
        self.changes.iter().filter_map(|change| Some((&change.command, change.result.as_ref()?)))
    }

    fn run(&mut self) -> Run {
        let mut run = Run::default();
        let mut view = View::new(&self.rows);
        let mut bytes = 0;
        // Each change depends on these rows. Since they are missed in the first run, no batch ends without a transaction.
        let _missed = [keys::RESTORING, undo::MARKER, EVENT_SWITCH_KEY, EVENT_QUEUE_KEY]
            .map(|key| self.remote.get(key));
        run.wanted = self.remote.take_trace().missed;

        let mut blocked = self.busy.clone();
        for (index, change) in self.changes[..self.end].iter_mut().enumerate() {
            let is_blocked = |change: &Waiting| change.slots.iter().any(|slot| blocked.contains(slot));
            if self.is_deferred[index] || is_blocked(change) {
                self.is_deferred[index] = true;
                blocked.extend(&change.slots);
                continue;
            }

            let hints = if self.fetches == 0 { change.command.wants() } else { Vec::new() };
            if hints.is_empty() {
                let result = change.command.clone().apply(&mut view);
                run.results
                    .push((index, result.map_err(|fault| self.rows.explain(fault, "apply a change to"))));
            }
            for key in hints {
                let _missed = self.remote.get(&key);
            }
            let trace = self.remote.take_trace();
            if let Some(count) = self.slot_count {
                run.needs_store |= add_locks(change, &trace, count);
                if is_blocked(change) {
                    self.is_deferred[index] = true;
                    run.is_spoiled = true;
                    blocked.extend(&change.slots);
                    continue;
                }
                run.slots.extend(change.slots.iter().filter(|slot| !self.held.contains(*slot)));
            }

            if !trace.missed.is_empty() {
                run.first_incomplete.get_or_insert(index);
            }
            run.wanted.add(trace.missed);
            bytes += trace.written_bytes;
            // The first run does not know yet which changes are deferred.
            let is_full = self.fetches > 0 && run.results.len() >= self.limit;
            if is_full || bytes >= MAX_WRITTEN_BYTES || view.rows_written() >= MAX_WRITTEN_ROWS {
                self.end = index + 1;
                break;
            }
        }

        run.writes = view.into_batch().0;
        run
    }
}

/// Adds the slots of a run to its change. Returns whether the change needs the whole store.
fn add_locks(change: &mut Waiting, trace: &Trace, slot_count: u64) -> bool {
    change.slots.extend(trace.locks.iter().filter_map(|lock| match lock {
        Lock::Slot(hash) => Some((hash % slot_count) as i64),
        Lock::OwnRow | Lock::AllRows | Lock::Nothing => None,
    }));
    change.slots.sort_unstable();
    change.slots.dedup();
    // A write of a run that has missed rows may not be meant: each node offers a secret that exists already.
    trace.locks.contains(&Lock::AllRows) || (trace.writes_store_row && trace.missed.is_empty())
}
