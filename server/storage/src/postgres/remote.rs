//! The rows that a transaction has fetched, as a tree for changes and queries.
//!
//! Changes and queries are ordinary functions that read one row after the other. A round trip for each row would be too slow. So a
//! row that was not fetched yet reads as missing, and is recorded. The result of such a run is discarded, all recorded rows of all
//! requests are fetched at once, and the requests run again. The first run that misses nothing counts.
//!
//! Prefetch hints only save runs and round trips. One round trip fetches about 8 MiB of values by key, and leaves the rest for
//! the next.
//!
//! | request | round trips |
//! |---|---|
//! | up to 512 messages | 2, including the commit |
//! | their acknowledgements | 3, including the commit |
//! | the data of a new session | 1; 2 with a block list |
//! | the last items of up to 250 contacts | 5; 6 if one of them has a block list |
//! | an OMEMO bundle | 3: block list, node with the reader's permissions, item. One more if requested by id, and two more if the owner has a block list |
//! | an archive page | 3; 4 if filtered by contact. A start time adds one per binary search step. The commit follows the response |
//!
//! Up to 32 queries share a read-only snapshot on the primary, which must include the node's last commit. There is no cache, and
//! no response mixes two snapshots.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::connection::Connection;
use super::error::Failure;
use super::layout::{END, KeyRange, Lock, successor};
use super::tables::{self, Fetched, Scan, Wanted};
use crate::embedded::fault::Fault;
use crate::embedded::tree::{RemoteScan, RemoteTree};

/// Number of rows that the first page of a scan has, if the caller does not say how many it reads.
const FIRST_PAGE_ROWS: usize = 16;

/// Each further page of a range has this many times as many rows as the one before it.
const PAGE_GROWTH: usize = 4;
const MAX_PAGE_ROWS: usize = 1_024;

/// A run ends when it has missed this many keys and ranges.
const MAX_MISSES: usize = 2_048;

/// Size in bytes of the fetched rows above which a reader discards them.
pub(super) const MAX_FETCHED_BYTES: usize = 32 << 20;

/// The rows and locks that one run of a change or query has used.
#[derive(Debug, Default)]
pub(super) struct Trace {
    /// The keys and ranges that were not fetched yet. Unless this is empty, the result of the run is wrong.
    pub(super) missed: Wanted,
    /// The locks for all that it has read and written, with repetitions.
    pub(super) locks: Vec<Lock>,
    /// Whether it has written a row that all transactions read.
    pub(super) writes_store_row: bool,
    pub(super) written_bytes: usize,
    /// The failure of a fetch that the run has waited for.
    pub(super) failure: Option<Failure>,
}

/// A range of which all rows are fetched.
struct Known {
    end: Vec<u8>,
    /// The limit of its last page.
    limit: usize,
}

#[derive(Default)]
struct State {
    /// `None` for a key that has no row.
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// By their first keys. They neither overlap nor touch.
    ranges: BTreeMap<Vec<u8>, Known>,
    bytes: usize,
    trace: Trace,
    /// If set, a miss waits for its rows, and old rows are discarded. This is for a query that reads more than fits into memory.
    source: Option<Arc<Connection>>,
}

/// See the module documentation.
pub(super) struct Remote {
    state: Mutex<State>,
    /// Queries read a snapshot and need no locks.
    records_locks: bool,
}

impl Remote {
    /// A tree for a transaction that has fetched nothing yet.
    pub(super) fn new(records_locks: bool) -> Arc<Self> {
        Arc::new(Remote { state: Mutex::default(), records_locks })
    }

    /// Ends a run.
    pub(super) fn take_trace(&self) -> Trace {
        std::mem::take(&mut self.state.lock().trace)
    }

    /// Adds the answer of a round trip.
    pub(super) fn add(&self, wanted: Wanted, fetched: Fetched) {
        self.state.lock().add(wanted, fetched);
    }

    /// Whether a row is known to have this value already.
    pub(super) fn has(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        self.state.lock().find(key).is_some_and(|known| known.as_deref() == value)
    }

    /// The size of the fetched rows in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Discards the fetched rows. With a `source`, each miss waits for its rows from now on.
    pub(super) fn reset(&self, source: Option<Arc<Connection>>) {
        *self.state.lock() = State { source, ..State::default() };
    }
}

impl RemoteTree for Remote {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.record_read(key);
        let mut state = self.state.lock();
        loop {
            if let Some(known) = state.find(key) {
                return Ok(known);
            }
            state.trace.missed.keys.insert(key.to_vec());
            if !state.fetch_missed()? {
                return Ok(None);
            }
        }
    }

    fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Box<dyn RemoteScan + '_> {
        let start = match start {
            Included(key) => key.to_vec(),
            Excluded(key) => successor(key),
            Unbounded => Vec::new(),
        };
        let end = match end {
            Included(key) => successor(key),
            Excluded(key) => key.to_vec(),
            Unbounded => END.to_vec(),
        };
        let range = KeyRange { start, end };
        if self.records_locks && range.start < range.end {
            self.state.lock().trace.locks.push(Lock::of_range(&range));
        }
        Box::new(RemoteRows { remote: self, range, limit: FIRST_PAGE_ROWS })
    }

    fn record_read(&self, key: &[u8]) {
        if self.records_locks {
            self.state.lock().trace.locks.push(Lock::of_key(key));
        }
    }

    fn record_write(&self, key: &[u8], bytes: usize) {
        let lock = Lock::of_key(key);
        let trace = &mut self.state.lock().trace;
        trace.locks.push(lock);
        trace.writes_store_row |= lock == Lock::OwnRow;
        trace.written_bytes += key.len() + bytes;
    }

    fn has_missed(&self, key: &[u8]) -> bool {
        self.state.lock().trace.missed.keys.contains(key)
    }

    fn is_incomplete(&self) -> bool {
        !self.state.lock().trace.missed.is_empty()
    }
}

impl State {
    /// The value of a key; `None` if it is not known.
    fn find(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let is_covered = || self.range_at(key).is_some_and(|(_, known)| key < &known.end[..]);
        self.rows.get(key).cloned().or_else(|| is_covered().then_some(None))
    }

    /// The known range that contains `key` or ends there.
    fn range_at(&self, key: &[u8]) -> Option<(&Vec<u8>, &Known)> {
        let before = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back();
        before.filter(|(_, known)| key <= &known.end[..])
    }

    /// The first or last row of a range that is not empty, or the scan that is needed to know it.
    fn find_end(
        &self,
        range: &KeyRange,
        is_backwards: bool,
        limit: usize,
    ) -> Result<Option<(Bytes, Bytes)>, Scan> {
        let Some((start, known)) = self.range_at(if is_backwards { &range.end } else { &range.start }) else {
            return Err(Scan { range: range.clone(), is_backwards, limit });
        };
        let start = start.max(&range.start);
        let end = (&known.end).min(&range.end);
        let rows = self.rows.range::<[u8], _>((Included(&start[..]), Excluded(&end[..])));
        let mut rows = rows.filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        if let Some(row) = if is_backwards { rows.next_back() } else { rows.next() } {
            return Ok(Some(row));
        }
        let (start, end) = if is_backwards { (&range.start, start) } else { (end, &range.end) };
        if start >= end {
            return Ok(None);
        }
        let limit = limit.max(known.limit * PAGE_GROWTH).min(MAX_PAGE_ROWS);
        Err(Scan { range: KeyRange { start: start.clone(), end: end.clone() }, is_backwards, limit })
    }

    /// Fetches what was just missed, if there is a source. Returns whether it has done so.
    fn fetch_missed(&mut self) -> Result<bool, Fault> {
        let source = if self.trace.failure.is_none() { self.source.clone() } else { None };
        let Some(source) = source else {
            return if self.trace.missed.len() < MAX_MISSES { Ok(false) } else { Err(Fault::Incomplete) };
        };

        if self.bytes > MAX_FETCHED_BYTES {
            (self.rows, self.ranges, self.bytes) = Default::default();
        }
        let wanted = std::mem::take(&mut self.trace.missed);
        match tables::fetch(&source, Vec::new(), &wanted) {
            Ok(fetched) => self.add(wanted, fetched),
            Err(failure) => {
                self.trace.failure = Some(failure);
                return Err(Fault::Incomplete);
            }
        }
        Ok(true)
    }

    fn add(&mut self, mut wanted: Wanted, fetched: Fetched) {
        for key in &fetched.postponed {
            wanted.keys.remove(&key[..]);
        }
        wanted.keys.into_iter().for_each(|key| self.add_row(key.into(), None));
        fetched.rows.into_iter().for_each(|(key, value)| self.add_row(key, Some(value)));
        for page in fetched.pages {
            page.rows.into_iter().for_each(|(key, value)| self.add_row(key, Some(value)));
            self.add_range(page.range, page.limit);
        }
    }

    fn add_row(&mut self, key: Bytes, value: Option<Bytes>) {
        self.bytes += size_of::<(Bytes, Bytes)>() + key.len() + value.as_ref().map_or(0, Bytes::len);
        self.rows.insert(key, value);
    }

    /// Adds a known range, and joins it with those that it touches.
    fn add_range(&mut self, KeyRange { mut start, mut end }: KeyRange, limit: usize) {
        while let Some((first, known)) =
            self.ranges.range::<[u8], _>((Unbounded, Included(&end[..]))).next_back()
            && known.end >= start
        {
            let first = first.clone();
            let last = known.end.clone();
            self.ranges.remove(&first);
            (start, end) = (start.min(first), end.max(last));
        }
        self.ranges.insert(start, Known { end, limit });
    }
}

/// An iterator over rows, from either end. It ends where the fetched rows end.
struct RemoteRows<'a> {
    remote: &'a Remote,
    /// The keys that are left.
    range: KeyRange,
    limit: usize,
}

impl RemoteScan for RemoteRows<'_> {
    fn expect_rows(&mut self, rows: usize) {
        self.limit = rows.clamp(1, MAX_PAGE_ROWS);
    }

    fn step(&mut self, is_backwards: bool) -> Option<Result<(Bytes, Bytes), Fault>> {
        if self.range.start >= self.range.end {
            return None;
        }
        let found = self.find(is_backwards).transpose();
        match &found {
            Some(Ok((key, _))) if is_backwards => self.range.end = key.to_vec(),
            Some(Ok((key, _))) => self.range.start = successor(key),
            _ => self.range.end.clear(),
        }
        found
    }
}

impl RemoteRows<'_> {
    fn find(&self, is_backwards: bool) -> Result<Option<(Bytes, Bytes)>, Fault> {
        let mut state = self.remote.state.lock();
        loop {
            match state.find_end(&self.range, is_backwards, self.limit) {
                Ok(row) => return Ok(row),
                Err(scan) => state.trace.missed.scans.insert(scan),
            };
            if !state.fetch_missed()? {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concern::{Rows, Tx};
    use crate::concerns::counters::Counter;
    use crate::embedded::view::View;

    #[test]
    fn counters_of_different_subjects_share_no_lock_in_any_run() {
        let [one, other] = [b"a", b"b"].map(|subject| {
            let remote = Remote::new(true);
            let mut locks = Vec::new();
            let rows = Rows::remote(remote.clone());
            loop {
                let mut view = View::new(&rows);
                let mut change = Tx::new(&mut view);
                change.has_life_cycle = true;
                let number = Counter { shared: b'3', headroom: 0 }.advance(&mut change, subject).unwrap();
                let trace = remote.take_trace();
                locks.extend(trace.locks);
                if trace.missed.is_empty() {
                    assert_eq!(number, 8);
                    return locks;
                }
                for key in trace.missed.keys {
                    remote.state.lock().add_row(key.into(), Some(Bytes::from_static(&[7])));
                }
            }
        });
        assert!(!one.is_empty() && one.iter().all(|lock| !other.contains(lock)), "{one:?} {other:?}");
    }
}
