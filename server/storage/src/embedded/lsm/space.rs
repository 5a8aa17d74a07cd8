//! The disk space that compactions need, and the disk space that they free.
//!
//! A compaction writes its output before its input is deleted. If the disk fills up meanwhile, fjall stops all writes,
//! and repeats the compaction at the next start.

use std::sync::atomic::Ordering;

use fjall::AbstractTree as _;

use super::Lsm;
use crate::embedded::fault::Fault;
use crate::embedded::keys;

/// An upper estimate of what concurrent compactions below the first two levels read, in bytes. Each of the three threads
/// merges a table of up to 64 MiB with about ten of the next level.
const DEEP_COMPACTION_BYTES: u64 = 2 << 30;

/// The size at which fjall flushes a memory table.
const MAX_MEMORY_TABLE_BYTES: u64 = 64 << 20;

/// Number of deleted rows from which it is worth rewriting all tables.
const RECLAIM_MIN_ROWS: u64 = 100;

impl Lsm {
    /// The bytes by which compactions can still grow the files.
    pub(crate) fn compaction_bytes(&self) -> u64 {
        let keyspace = self.rows.keyspace();
        let version = keyspace.tree.current_version();
        let levels: Vec<u64> = version.iter_levels().map(|level| level.size()).collect();
        // Output of running compactions, and input that is not deleted yet, has already left the free space.
        let taken = match self.database.active_compactions() + keyspace.tree.version_free_list_len() {
            0 => 0,
            _ => folder_bytes(&keyspace.path().join("tables")).saturating_sub(levels.iter().sum()),
        };
        largest_input(&levels).saturating_sub(taken)
    }

    /// Whether fjall keeps tables that a flush or a compaction has replaced.
    pub(crate) fn has_replaced_tables(&self) -> bool {
        self.rows.keyspace().tree.version_free_list_len() > 0
    }

    /// Deletes the tables that compactions have replaced. fjall does this only when the memory table of a keyspace is
    /// full, which never happens while writes are refused. So the smallest keyspace is flushed.
    pub(crate) fn delete_replaced_tables(&self) -> Result<(), Fault> {
        let keyspace = self.format.lock();
        if let Some(format) = keyspace.get(keys::FORMAT)? {
            keyspace.insert(keys::FORMAT, format)?;
            keyspace.rotate_memtable()?;
        }
        Ok(())
    }

    /// Frees the space of deleted rows by rewriting all tables, if rows were deleted and the copy fits into `free`
    /// bytes. Returns whether it did. Without this, the rows would stay until new writes cause a compaction.
    pub(crate) fn reclaim(&self, free: u64) -> Result<bool, Fault> {
        let keyspace = self.rows.keyspace();
        // fjall's own count of the bytes in memory misses the flushes of `writeback.rs`.
        let sealed = keyspace.sealed_memtable_count() as u64 * MAX_MEMORY_TABLE_BYTES;
        let needed = keyspace.disk_space() + 2 * (keyspace.tree.active_memtable().size() + sealed);
        if self.deleted.load(Ordering::Relaxed) < RECLAIM_MIN_ROWS || needed > free {
            return Ok(false);
        }
        self.deleted.store(0, Ordering::Relaxed);
        keyspace.rotate_memtable()?;
        // Unlike fjall's own wait, this one ends if the flush fails.
        while keyspace.tree.sealed_memtable_count() > 0 {
            self.check()?;
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        if keyspace.tree.tombstone_count() < RECLAIM_MIN_ROWS {
            return Ok(false);
        }
        keyspace.major_compact()?;
        Ok(true)
    }
}

/// PURE: the most that compactions read at the same time, for levels of these sizes. Level 0 is merged with all of the
/// next level that has tables; deeper levels are merged in parts.
fn largest_input(levels: &[u64]) -> u64 {
    let mut deeper = levels.iter().skip(1).filter(|bytes| **bytes > 0);
    let top = levels.first().into_iter().chain(deeper.next()).sum::<u64>();
    // A single level of any size is not merged as a whole: fjall adds a level above it once it has 256 MiB.
    top.min(DEEP_COMPACTION_BYTES) + deeper.sum::<u64>().min(DEEP_COMPACTION_BYTES)
}

/// The size of the files in a folder. Files that are deleted meanwhile count as empty.
pub(super) fn folder_bytes(folder: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}
