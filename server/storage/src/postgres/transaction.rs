//! The round trips of a batch of changes: lock and fetch, fetch what depends on these rows, write and commit.

use super::batch::{Batch, Next, Waiting};
use super::connection::{BEGIN, COMMIT, Call, Connection, ROLLBACK};
use super::error::Failure;
use super::schema::LOCK_META;
use super::store::Shared;
use super::writers::{LOCK_ALL_WRITERS, Writing};
use super::{events, tables, undo};
use crate::embedded::keys;

/// Locking and reading are statements of their own: one statement would read a snapshot from before it got the lock.
const TRY_SLOTS: &str = "SELECT array_agg(slot) FROM \
                         (SELECT slot FROM althing_slots WHERE slot = ANY($1) FOR UPDATE SKIP LOCKED) AS locked";

/// A transaction waits only for its first slots, and in their order, so there are no deadlocks.
const WAIT_FOR_SLOTS: &str = "SELECT slot FROM althing_slots WHERE slot = ANY($1) ORDER BY slot FOR UPDATE";

/// One transaction of the writer.
pub(super) struct Transaction<'a> {
    pub(super) shared: &'a Shared,
    pub(super) connection: &'a Connection,
    pub(super) writing: Writing,
    /// The slots that it waits for. It takes others only if they are free.
    pub(super) awaited: Vec<i64>,
}

impl Transaction<'_> {
    /// Commits as many of the changes as it can, and gives each of them its [`Waiting::result`]. Returns whether there was one.
    ///
    /// # Errors
    /// If changes have a result then, the commit was sent and may have succeeded.
    pub(super) fn run(&self, changes: &mut [Waiting]) -> Result<bool, Failure> {
        let mut locks_store = false;
        loop {
            let mut batch =
                Batch::new(changes, self.shared.options.batch, (!locks_store).then_some(self.writing.slots));
            if let Some(is_committed) = self.run_batch(&mut batch, locks_store)? {
                return Ok(is_committed);
            }
            locks_store = true;
        }
    }

    /// Returns `None` if the batch has to lock the whole store.
    fn run_batch(&self, batch: &mut Batch<'_>, locks_store: bool) -> Result<Option<bool>, Failure> {
        let mut has_begun = false;
        let writes = loop {
            let (slots, wanted) = match batch.next() {
                Next::Fetch { slots, wanted } => (slots, wanted),
                Next::LockStore if has_begun => return self.connection.execute(ROLLBACK).map(|()| None),
                Next::LockStore => return Ok(None),
                Next::Commit(writes) => break writes,
            };

            let mut calls = Vec::new();
            if !has_begun {
                calls.push(Call::new(BEGIN));
                if locks_store {
                    calls.extend([Call::new(LOCK_META), Call::new(LOCK_ALL_WRITERS)]);
                }
                calls.push(self.writing.count_batch());
            }
            let own_row = calls.len().checked_sub(1);
            if !has_begun && !locks_store && !self.awaited.is_empty() {
                calls.push(Call::new(WAIT_FOR_SLOTS).with(&self.awaited));
            }
            if !slots.is_empty() {
                calls.push(Call::new(TRY_SLOTS).with(&slots));
            }

            self.shared.count(|counters| {
                counters.round_trips += 1;
                counters.misses += u64::from(has_begun);
            });
            let fetched = tables::fetch(self.connection, calls, &wanted)?;
            if let Some(index) = own_row {
                Writing::check(fetched.answers.get(index))?;
            }
            if !slots.is_empty()
                && let Some(row) = fetched.answers.last().and_then(|rows| rows.first())
            {
                batch.add_slots(&slots, row.try_get::<_, Option<Vec<i64>>>(0)?.unwrap_or_default());
            }
            batch.remote.add(wanted, fetched);
            has_begun = true;
        };

        self.shared.count(|counters| {
            counters.round_trips += 1;
            counters.deferred += batch.deferred() as u64;
        });
        if batch.applied().next().is_none() {
            return self.connection.execute(ROLLBACK).map(|()| Some(false));
        }

        if let Some(observer) = &self.shared.options.observer {
            batch.applied().for_each(|(command, result)| observer(command, result));
        }
        let rows = writes.iter().map(|(key, value)| (&key[..], value.as_deref()));
        let mut changed: Vec<_> = rows.filter(|(key, value)| !batch.remote.has(key, *value)).collect();
        let mut calls = Vec::from_iter(events::take_appended(&mut changed, self.writing));
        if !batch.remote.has(undo::MARKER, None) {
            calls.push(undo::count_batch(self.writing));
            calls.extend(tables::saves(changed.iter().map(|(key, _)| *key)));
        }
        calls.extend(tables::writes(changed.iter().copied()));
        calls.push(Call::new(COMMIT));
        self.connection.round_trip(&calls)?;

        if let Some(row) = writes.get(keys::RESTORING) {
            self.shared.update(|status| status.is_restoring = row.is_some());
        }
        Ok(Some(true))
    }
}
