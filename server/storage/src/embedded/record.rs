//! The record of changes, from which continuous backups learn which rows to store.
//!
//! While the [`BackupHead`] asks for it, each batch gets one more row with the keys that it changes. These rows are in the same fjall
//! keyspace as the others, so no crash can separate them from their changes, and installing a snapshot discards them. Replicas group
//! commands differently, so each has a record of its own, which scans and snapshots do not show.
//!
//! | key                    | value                                         |
//! |------------------------|-----------------------------------------------|
//! | `0xff`                 | the [`Extent`]                                |
//! | `0xff` offset revision | keys, each after its length as big-endian u16 |
//!
//! The offset is the size of all earlier values. The revision is the head's after the batch. So the rows from revision N on name every
//! change after the swap to N, and possibly some earlier ones. That does no harm, because values are read from frozen rows.
//!
//! A leader whose record does not reach back to the last piece begins a new chain. Writes never wait for the destination: a
//! record that exceeds 512 MiB is given up, which costs a new base.

use althing_cluster::wire;
use bytes::Bytes;
use fjall::Slice;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::batch::Batch;
use super::chunk::Chunk;
use super::fault::Fault;
use super::keys;
use super::lsm::{FrozenRows, Lsm};
use super::tree::decode;

/// The size at which the record is given up, so that the next backup is a new base.
const MAX_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 512 << 20 };
/// One batch deletes at most this many rows and bytes of the record, so that no write is delayed for long.
const TRIMMED_ROWS: usize = 512;
const TRIMMED_BYTES: u64 = 1 << 20;
/// The size of the keys that a reader sorts at once.
const WINDOW_BYTES: usize = if cfg!(test) { 1 << 10 } else { 4 << 20 };

/// The key of the [`BackupHead`].
pub(crate) const BACKUP_HEAD_KEY: &[u8] = b"_c";

/// The progress of continuous backups. A server that has never made any has the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// Increases with each swap. Replicas label the keys that they record with it, so it is a position that they all understand.
    pub revision: u64,
    /// Replicas keep their record of changed keys from this revision on. `None`: they record nothing.
    pub record_from: Option<u64>,
    /// The state of the job, which the store does not interpret.
    pub state: Vec<u8>,
}

/// Says whether backups have the row with a key.
pub(super) type KeyFilter = fn(&[u8]) -> bool;

/// The part of the record that is stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Extent {
    /// The first revision whose changes are all recorded. `None` while nothing is recorded.
    complete_from: Option<u64>,
    /// The offset of the oldest row.
    start: u64,
}

impl Extent {
    fn read(rows: &FrozenRows) -> Result<Self, Fault> {
        rows.get(keys::RECORD)?.map_or(Ok(Extent::default()), |value| decode(keys::RECORD, &value))
    }
}

/// The revisions that replicas must record, according to the head.
#[derive(Debug, Clone, Copy)]
struct Demand {
    revision: u64,
    record_from: u64,
}

impl Demand {
    fn of(head: Option<&[u8]>) -> Result<Option<Self>, Fault> {
        let Some(head) = head else { return Ok(None) };
        let BackupHead { revision, record_from, .. } = decode(BACKUP_HEAD_KEY, head)?;
        Ok(record_from.map(|record_from| Demand { revision, record_from }))
    }
}

/// A row of the record.
struct Entry {
    key: Slice,
    revision: u64,
    /// The offset of the next row.
    end: u64,
    keys: Slice,
}

impl Entry {
    fn key(offset: u64, revision: u64) -> Vec<u8> {
        [keys::RECORD, &offset.to_be_bytes(), &revision.to_be_bytes()].concat()
    }

    fn read(row: fjall::Guard) -> Result<Self, Fault> {
        let (key, keys) = row.into_inner()?;
        let ([offset, revision], []) = key[keys::RECORD.len()..].as_chunks() else { return Err(damaged()) };
        let end = u64::from_be_bytes(*offset) + keys.len() as u64;
        Ok(Entry { revision: u64::from_be_bytes(*revision), end, key, keys })
    }

    fn changed_keys(&self) -> Result<Vec<Slice>, Fault> {
        let mut found = Vec::new();
        let mut bytes = &*self.keys;
        while let Some((length, rest)) = bytes.split_first_chunk() {
            let (key, rest) =
                rest.split_at_checked(u16::from_be_bytes(*length).into()).ok_or_else(damaged)?;
            found.push(key.into());
            bytes = rest;
        }
        if bytes.is_empty() { Ok(found) } else { Err(damaged()) }
    }
}

fn damaged() -> Fault {
    Fault::Row("its record of changes is damaged".to_owned())
}

/// The state of the record, for the writer thread.
pub(super) struct Record {
    is_backed_up: KeyFilter,
    demand: Option<Demand>,
    extent: Extent,
    /// The offset of the next row.
    end: u64,
    /// Whether there may be rows from before [`Extent::complete_from`].
    has_obsolete_rows: bool,
}

impl Record {
    pub(super) fn load(lsm: &Lsm, is_backed_up: KeyFilter) -> Result<Self, Fault> {
        let rows = lsm.freeze();
        let extent = Extent::read(&rows)?;
        let last = rows.records(&Entry::key(extent.start, 0)).next_back().map(Entry::read).transpose()?;
        Ok(Record {
            is_backed_up,
            demand: Demand::of(rows.get(BACKUP_HEAD_KEY)?.as_deref())?,
            extent,
            has_obsolete_rows: last.is_some(),
            end: last.map_or(extent.start, |last| last.end),
        })
    }

    /// Adds the rows that record `batch`, and deletes some that are no longer needed. The batch must be written next.
    pub(super) fn extend(&mut self, batch: &mut Batch, lsm: &Lsm) -> Result<(), Fault> {
        let stored = self.extent;
        if let Some(head) = batch.get(BACKUP_HEAD_KEY) {
            self.demand = Demand::of(head.as_deref())?;
        }
        if !self.has_obsolete_rows && self.end - stored.start > MAX_BYTES {
            tracing::warn!(
                "too many changes are waiting for a continuous backup: the next one will be a new base"
            );
            self.extent.complete_from = None;
        }

        // A record that begins now lacks the earlier changes of the current revision.
        self.extent.complete_from = self
            .demand
            .map(|demand| self.extent.complete_from.unwrap_or(demand.revision + 1).max(demand.record_from));
        self.has_obsolete_rows |= self.extent.complete_from != stored.complete_from;

        let changed = self.demand.filter(|demand| Some(demand.revision) >= self.extent.complete_from);
        let changed = changed
            .map(|demand| list_keys(batch, self.is_backed_up).map(|keys| (demand.revision, keys)))
            .transpose()?;
        if self.has_obsolete_rows {
            self.trim(batch, lsm)?;
        }
        if let Some((revision, keys)) = changed.filter(|(_, keys)| !keys.is_empty()) {
            let key = Entry::key(self.end, revision);
            self.end += keys.len() as u64;
            batch.insert(key.into(), Some(keys.into()));
        }

        if self.extent != stored {
            let extent = wire::encode(&self.extent).map_err(|error| Fault::row(keys::RECORD, &error))?;
            batch.insert(keys::RECORD.into(), Some(extent.into()));
        }
        Ok(())
    }

    fn trim(&mut self, batch: &mut Batch, lsm: &Lsm) -> Result<(), Fault> {
        let start = self.extent.start;
        let rows = lsm.freeze();
        for (count, row) in rows.records(&Entry::key(start, 0)).enumerate() {
            if count == TRIMMED_ROWS || self.extent.start - start > TRIMMED_BYTES {
                return Ok(());
            }
            let entry = Entry::read(row)?;
            // Later revisions are from before a restore.
            let needed = self.extent.complete_from.zip(self.demand);
            if needed.is_some_and(|(first, demand)| (first..=demand.revision).contains(&entry.revision)) {
                break;
            }
            self.extent.start = entry.end;
            batch.insert(entry.key, None);
        }
        self.has_obsolete_rows = false;
        Ok(())
    }
}

/// The value of the row that records `batch`.
fn list_keys(batch: &Batch, is_backed_up: KeyFilter) -> Result<Vec<u8>, Fault> {
    let mut list = Vec::with_capacity(batch.keys().map(|key| size_of::<u16>() + key.len()).sum());
    for key in batch.keys().filter(|key| is_backed_up(key)) {
        let length = u16::try_from(key.len()).map_err(|_| Fault::Row("a key is too long".to_owned()))?;
        list.extend_from_slice(&length.to_be_bytes());
        list.extend_from_slice(key);
    }
    Ok(list)
}

/// The value of a change that sets a row to `value`, or deletes it.
fn tagged_value(value: Option<&[u8]>) -> Vec<u8> {
    value.map_or_default(|value| [&[1], value].concat())
}

/// Changed rows that are being read. `None` once the rows are being replaced.
pub(super) struct OpenChanges(Mutex<Option<Cursor>>);

struct Cursor {
    rows: FrozenRows,
    since: u64,
    /// The offset of the first unread row of the record.
    offset: u64,
    /// The keys whose values are read next, in descending order.
    window: Vec<Slice>,
}

impl OpenChanges {
    /// `None` if the record is not complete from the revision `since` on.
    pub(super) fn begin(lsm: &Lsm, since: u64) -> Result<Option<Self>, Fault> {
        let rows = lsm.freeze();
        let extent = Extent::read(&rows)?;
        let is_complete = extent.complete_from.is_some_and(|first| first <= since);
        let cursor = Cursor { rows, since, offset: extent.start, window: Vec::new() };
        Ok(is_complete.then(|| OpenChanges(Some(cursor).into())))
    }

    /// Waits for a running read, and refuses later ones.
    pub(super) fn close(&self) {
        *self.0.lock() = None;
    }

    /// The next changes; `None` after the last.
    pub(super) fn next(&self) -> Result<Option<Bytes>, Fault> {
        let mut cursor = self.0.lock();
        let cursor = cursor.as_mut().ok_or(Fault::Superseded)?;
        if cursor.window.is_empty() {
            cursor.fill_window()?;
        }
        let mut chunk = Chunk::default();
        while let Some(key) = cursor.window.last() {
            if !chunk.push(key, &tagged_value(cursor.rows.get(key)?.as_deref()))? {
                break;
            }
            cursor.window.pop();
        }
        Ok(chunk.into_bytes())
    }
}

impl Cursor {
    fn fill_window(&mut self) -> Result<(), Fault> {
        let mut bytes = 0;
        for row in self.rows.records(&Entry::key(self.offset, 0)) {
            let entry = Entry::read(row)?;
            self.offset = entry.end;
            if entry.revision >= self.since {
                self.window.extend(entry.changed_keys()?);
                bytes += entry.keys.len();
            }
            if bytes >= WINDOW_BYTES {
                break;
            }
        }
        self.window.sort_unstable_by(|one, other| other.cmp(one));
        self.window.dedup();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
