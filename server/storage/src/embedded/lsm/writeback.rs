//! Writes fjall's files to disk in small steps, so that the sync of a commit never queues behind a large one.
//!
//! fjall syncs a table only when it is complete, and a replica's journal only when its memory table is full, under the lock that every
//! write needs. So both are synced ahead of that, through separate descriptors and without that lock.
//!
//! The thread that writes a table also syncs it, so it cannot outrun the disk. A compaction does that in a filter. fjall's flush has no
//! such hook, so a background thread flushes each memory table before fjall would.
//!
//! Memory tables are flushed at a random size, so that replicas do not flush together.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;

use fjall::AbstractTree as _;
use fjall::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use parking_lot::Mutex;
use rustix::io::Errno;

use althing_cluster::durable::if_exists;

use super::{Lsm, journal};
use crate::embedded::fault::Fault;

/// A file is synced when it has grown by this many bytes.
const STEP_BYTES: u64 = 1 << 20;
/// Tables have consecutive numbers as names. Those that are being written are within this distance of the newest.
const NEARBY_TABLES: u64 = 16;

/// The rows in memory need the current journal, and at most the one before it.
const USUAL_JOURNALS: usize = 2;

/// The sizes at which a memory table is flushed, below fjall's own limit of 64 MiB. They are random, because all replicas apply the same
/// changes: with one size they would all flush together, and no quorum could hide that. The first size sets them far apart.
const MEMORY_TABLE_BYTES: Range<u64> = 54 << 20..60 << 20;
const FIRST_MEMORY_TABLE_BYTES: Range<u64> = 12 << 20..60 << 20;

/// The tables that flushes and compactions are writing. Clones share one state.
#[derive(Clone, Default)]
pub(super) struct GrowingTables(Arc<AssertUnwindSafe<Mutex<Tables>>>);

#[derive(Default)]
struct Tables {
    /// `None` until the database is open.
    folder: Option<PathBuf>,
    newest: u64,
    /// The length of each table at its last sync.
    synced: BTreeMap<u64, u64>,
}

impl GrowingTables {
    /// Looks for tables of `keyspace` from now on, near the one that it creates next.
    pub(super) fn follow(&self, keyspace: &fjall::Keyspace) {
        let mut tables = self.0.lock();
        let folder = Some(keyspace.path().join("tables"));
        if tables.folder != folder {
            *tables = Tables { folder, ..Tables::default() };
        }
        tables.newest = keyspace.tree.next_table_id();
    }

    /// Syncs the tables that have grown by a step. The lock lets only one such sync occupy the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        let Tables { folder: Some(folder), newest, synced } = &mut *self.0.lock() else { return Ok(()) };
        let nearby = newest.saturating_sub(NEARBY_TABLES)..*newest + NEARBY_TABLES;
        synced.retain(|number, _| nearby.contains(number));
        for number in nearby {
            let path = folder.join(number.to_string());
            let Some(length) = if_exists(fs::metadata(&path))?.map(|file| file.len()) else { continue };
            *newest = number.max(*newest);
            if length >= synced.get(&number).unwrap_or(&0) + STEP_BYTES {
                unless_out_of_descriptors(sync_file(&path))?;
                synced.insert(number, length);
            }
        }
        Ok(())
    }
}

/// An early sync is optional, so a brief shortage of descriptors must not end the store. fjall's own sync covers the data.
fn unless_out_of_descriptors(synced: io::Result<()>) -> io::Result<()> {
    match synced.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::MFILE | Errno::NFILE) => Ok(()),
        _ => synced,
    }
}

fn sync_file(path: &Path) -> io::Result<()> {
    if_exists(File::open(path))?.map_or(Ok(()), |file| file.sync_data())
}

impl Factory for GrowingTables {
    fn name(&self) -> &'static str {
        "writeback"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Output { tables: self.clone(), unsynced: 0 })
    }
}

/// Counts the bytes that one flush or compaction writes.
struct Output {
    tables: GrowingTables,
    unsynced: u64,
}

impl Output {
    /// Returns whether it has checked the files. It does that several times a step, because compression makes them grow more slowly.
    fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<bool> {
        self.unsynced += (key.len() + value.len()) as u64;
        if self.unsynced < STEP_BYTES / 4 {
            return Ok(false);
        }
        self.unsynced = 0;
        self.tables.sync().map(|()| true)
    }
}

impl CompactionFilter for Output {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> Result<Verdict, fjall::LsmError> {
        self.add(item.key(), &item.value()?)?;
        Ok(Verdict::Keep)
    }
}

fn random_size(range: Range<u64>) -> u64 {
    range.start + RandomState::new().hash_one(0_u8) % (range.end - range.start)
}

impl Lsm {
    /// Whether [`write_back`](Self::write_back) has work to do.
    pub(crate) fn needs_writeback(&self) -> bool {
        self.journaled.load(Ordering::Relaxed) >= STEP_BYTES
    }

    /// Syncs the journal and flushes full memory tables, until the sender of `wake` is dropped.
    pub(crate) fn write_back(&self, wake: &Receiver<()>) -> Result<(), Fault> {
        let mut limit = random_size(FIRST_MEMORY_TABLE_BYTES);
        for () in wake {
            if self.needs_writeback() {
                unless_out_of_descriptors(self.sync_journal())?;
            }
            if self.rows.keyspace().tree.active_memtable().size() >= limit {
                let has_old_journals = self.database.journal_count() > USUAL_JOURNALS;
                self.flush_memory_table()?;
                if has_old_journals {
                    self.release_journals()?;
                }
                limit = random_size(MEMORY_TABLE_BYTES);
            }
        }
        Ok(())
    }

    /// fjall syncs a journal itself before it begins the next one.
    fn sync_journal(&self) -> io::Result<()> {
        self.journaled.store(0, Ordering::Relaxed);
        journal::paths(&self.folder)?.last().map_or(Ok(()), |path| sync_file(path))
    }

    /// Turns the memory table into a file. fjall's own flush waits for the lock meanwhile. It then finds nothing to write, and
    /// goes on to start compactions and delete old journals.
    pub(super) fn flush_memory_table(&self) -> fjall::Result<()> {
        let keyspace = &self.rows.keyspace();
        let tree = &keyspace.tree;
        let _flushing = tree.get_flush_lock();
        let table = tree.active_memtable();
        // Files must be added in the order of their rows.
        if tree.sealed_memtable_count() > 0 || !keyspace.rotate_memtable()? {
            return Ok(());
        }

        // A file must not have rows that the journal loses in a power cut.
        self.sync_journal()?;
        self.growing.follow(keyspace);

        let oldest_read = self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let mut output = Output { tables: self.growing.clone(), unsynced: 0 };
        let mut settled = None;
        // The versions of a row come newest first. Those after one that every reader sees are obsolete.
        let current = table.iter().filter(|row| {
            let is_obsolete = settled.as_ref() == Some(&row.key.user_key);
            if !is_obsolete && row.key.seqno < oldest_read {
                settled = Some(row.key.user_key.clone());
            }
            !is_obsolete
        });
        let paced = current.map(|row| {
            if output.add(&row.key.user_key, &row.value)? && self.needs_writeback() {
                unless_out_of_descriptors(self.sync_journal())?;
            }
            Ok(row)
        });

        if let Some((files, blobs)) = tree.flush_to_tables(paced)? {
            tree.register_tables(&files, blobs.as_deref(), None, &[table.id()], oldest_read)?;
        }
        Ok(())
    }
}
