//! fjall as the engine of the store. It is a log-structured merge tree (LSM): writes go to a journal and a table in
//! memory, which becomes a file when it is full. Compactions merge these files.
//!
//! | file      | content                                                           |
//! |-----------|-------------------------------------------------------------------|
//! | `scan`    | reads ranges of rows without stepping over deleted rows again     |
//! | `gaps`    | the ranges that are known to have only deleted rows               |
//! | `held`    | frees replaced tables outside of fjall's lock                     |
//! | `journal` | detects that a journal has lost flushed writes                    |
//! | `space`   | the disk space that compactions need                              |
//! | `reclaim` | frees the space of deleted rows                                   |
//! | `merges`  | plans the small merges by which it does that in a large store     |
//! | `writeback` | syncs journal and tables in small steps                         |
//! | `generations` | ingests a received snapshot, and switches to it               |
//! | `reading` | supports a snapshot that is being read                            |
//! | `tuning`  | the options of the rows' keyspace                                 |
//! | `retune`  | gives an existing store these options                             |

mod gaps;
mod generations;
mod held;
mod journal;
mod merges;
mod reading;
mod reclaim;
mod retune;
mod scan;
mod space;
mod tuning;
mod writeback;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fjall::{AbstractTree as _, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode};

use super::batch::Batch;
use super::fault::Fault;
use super::keys;
use generations::{Generation, Generations};
use journal::{Copies, FlushedBatches, Progress};
use writeback::GrowingTables;

pub(crate) use generations::StagedRows;
pub(crate) use held::HeldTables;
pub(crate) use reading::{FrozenRows, TableBytes};
pub(crate) use reclaim::{Reclaim, ReclaimStep};
pub(crate) use scan::{LsmTree, Scan};

/// The approximate size of a row in the journal, apart from its key and value.
const ROW_OVERHEAD_BYTES: usize = 24;

/// An open fjall database.
pub(crate) struct Lsm {
    database: fjall::Database,
    folder: PathBuf,
    generations: Generations,
    growing: GrowingTables,
    /// Bytes that the journal has got since its last write-back.
    journaled: AtomicU64,
    pub(super) rows: LsmTree,
    /// The tree for old values of snapshots.
    pub(super) spill: LsmTree,
    /// The keyspace that contains the format number. Locked, because the upkeep thread writes back the number that it has read.
    format: parking_lot::Mutex<fjall::Keyspace>,
    /// Number of batches that were ever written. The row [`keys::BATCHES`] has the same number.
    batches: AtomicU64,
    flushed: parking_lot::Mutex<FlushedBatches>,
    /// Rows that were deleted since the last [`Reclaim`] began. Unknown, and so the maximum, after a start.
    deleted: AtomicU64,
    is_reclaiming: AtomicBool,
    is_poisoned: AtomicBool,
}

impl Lsm {
    /// Opens or creates the database in the folder `path`. One that has lost flushed writes is refused.
    pub(super) fn open(path: &Path, cache_bytes: u64) -> Result<Lsm, Fault> {
        let lsm = Lsm::open_as_stored(path, cache_bytes)?;
        if tuning::is_current(&lsm.rows.keyspace().config) {
            return Ok(lsm);
        }
        // The store also works with its old options, and a full disk must not keep it from opening.
        if let Err(error) = lsm.close_and_retune(tuning::row_options()) {
            tracing::warn!(%error, "cannot update the storage engine's options: the next start tries again");
        }
        Lsm::open_as_stored(path, cache_bytes)
    }

    fn open_as_stored(path: &Path, cache_bytes: u64) -> Result<Lsm, Fault> {
        let copies = Copies::make(path)?;
        let opened = Lsm::recover(path, cache_bytes).and_then(|lsm| {
            let found = lsm.progress(lsm.rows.keyspace().tree.get_highest_seqno());
            if found.is_behind(lsm.flushed.lock().read()?) || copies.is_older_journal_cut()? {
                let loss = "its journal (a file *.jnl, left as it was) lacks changes that were flushed and \
                     acknowledged";
                return Err(Fault::Row(loss.to_owned()));
            }
            Ok(lsm)
        });
        if opened.is_ok() { copies.discard() } else { copies.put_back() }?;
        opened
    }

    fn recover(path: &Path, cache_bytes: u64) -> Result<Lsm, Fault> {
        // With two threads, the default on two cores, one of them spins for as long as the other one compacts.
        let builder = fjall::Database::builder(path).worker_threads(4).cache_size(cache_bytes);
        let growing = GrowingTables::default();
        let filter = Arc::new(growing.clone());
        let filters = Arc::new(move |name: &str| Generation::of_keyspace(name).map(|_| filter.clone() as _));
        let database = builder.with_compaction_filter_factories(filters).open()?;

        let generations = Generations::recover(&database, path)?;
        let current = generations.current();
        let rows = current.open(&database)?;
        growing.follow(&rows);
        let keyspace = |name| database.keyspace(name, KeyspaceCreateOptions::default);
        let spill = keyspace(keys::UNDO_TREE)?;
        let format = keyspace(keys::FORMAT_TREE)?;
        let batches = rows.get(keys::BATCHES)?.map_or(Ok(0), |count| {
            let count = <[u8; 8]>::try_from(&*count).map(u64::from_be_bytes);
            count.map_err(|_| Fault::Row("its count of batches is not a number".to_owned()))
        })?;

        Ok(Lsm {
            database,
            folder: path.to_owned(),
            generations,
            growing,
            journaled: AtomicU64::new(0),
            rows: LsmTree::of_rows(rows),
            spill: spill.into(),
            format: format.into(),
            batches: AtomicU64::new(batches),
            flushed: FlushedBatches::open(&path.join(current.flushed_file()))?.into(),
            deleted: AtomicU64::new(u64::MAX / 2),
            is_reclaiming: AtomicBool::new(false),
            is_poisoned: AtomicBool::new(false),
        })
    }

    /// Writes a batch of rows, completely or not at all. The guard that `lock` returns is held while they change.
    pub(super) fn apply<T>(&self, batch: &Batch, lock: impl FnOnce() -> T) -> Result<(), Fault> {
        let keyspace = &self.rows.keyspace();
        // The batch reaches the file now, while the disk has space for it. Left in fjall's buffer, it could meet a full disk
        // after the replica has stopped, and end the node.
        let mut writes = OwnedWriteBatch::with_capacity(self.database.clone(), batch.len() + 1)
            .durability(Some(PersistMode::Buffer));
        let mut deleted = 0;
        let mut bytes = 0;
        // A snapshot from a replica of an older release may contain the count of another store.
        for (key, value) in batch.iter().filter(|(key, _)| ***key != *keys::BATCHES) {
            bytes += ROW_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.len());
            match value {
                Some(value) => writes.insert(keyspace, key.clone(), value.clone()),
                None => {
                    deleted += 1;
                    writes.remove(keyspace, key.clone());
                }
            }
        }

        let count = self.batches.load(Ordering::SeqCst) + 1;
        writes.insert(keyspace, keys::BATCHES, count.to_be_bytes());
        let inserted = batch.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| &**key);

        let _locked = lock();
        self.rows.write(inserted, || writes.commit())?;
        self.batches.store(count, Ordering::SeqCst);
        self.deleted.fetch_add(deleted, Ordering::Relaxed);
        self.journaled.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Returns when everything written before is on disk.
    pub(super) fn flush(&self) -> Result<(), Fault> {
        // Rows that have left the memory are in tables, and need no journal.
        let progress = self.progress(self.rows.keyspace().tree.get_highest_memtable_seqno());
        self.database.persist(PersistMode::SyncData)?;
        Ok(self.flushed.lock().record(progress)?)
    }

    fn progress(&self, sequence: Option<u64>) -> Progress {
        Progress { batches: self.batches.load(Ordering::SeqCst), sequence: sequence.unwrap_or(0) }
    }

    /// Fails if a background thread of fjall has failed. fjall itself reports this only to the next write.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        let checked = self.database.persist(PersistMode::Buffer);
        self.is_poisoned.fetch_or(checked.is_err(), Ordering::SeqCst);
        Ok(checked?)
    }

    /// Whether [`check`](Self::check) has failed. A write may then wait forever for a background thread.
    pub(super) fn has_failed(&self) -> bool {
        self.is_poisoned.load(Ordering::SeqCst)
    }

    /// Bytes on disk.
    pub(super) fn size(&self) -> Result<u64, Fault> {
        Ok(self.database.disk_space()?)
    }

    /// The bytes of the format number.
    pub(super) fn format(&self) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.format.lock().get(keys::FORMAT)?.map(|found| found.to_vec()))
    }

    /// Writes the format number.
    pub(super) fn set_format(&self, format: [u8; 4]) -> Result<(), Fault> {
        let keyspace = self.format.lock();
        keyspace.insert(keys::FORMAT, format)?;
        // fjall deletes a journal only when all keyspaces that wrote to it are flushed. This one has no later writes
        // that would flush it, so it is flushed here.
        Ok(keyspace.rotate_memtable_and_wait()?)
    }
}

#[cfg(test)]
mod tests;
