//! Frees the space of deleted rows. Without this, they would stay until new writes push their tombstones into the last level, which
//! takes months in a large store, and never happens while writes are refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fjall::{AbstractTree as _, Keyspace};

use super::merges::{self, Table};
use super::space::DEEP_COMPACTION_BYTES;
use super::{Lsm, tuning};
use crate::embedded::fault::Fault;

/// A store up to this size is rewritten in one step, which leaves no deleted row behind. The disk always has that much space set aside.
const WHOLE_REWRITE_BYTES: u64 = DEEP_COMPACTION_BYTES;

/// The size at which fjall flushes a memory table.
const MAX_MEMORY_TABLE_BYTES: u64 = 64 << 20;

/// PURE: the number of tombstones from which it is worth rewriting a store of this many `entries` and `bytes`.
fn threshold(entries: u64, bytes: u64, is_disk_low: bool) -> u64 {
    match (is_disk_low, bytes <= WHOLE_REWRITE_BYTES) {
        (true, true) => 100,
        (true, false) => entries / 100,
        // Tombstones count as entries, so this is a quarter of the rows. A store that only queues messages has little else.
        (false, _) => (entries / 5).max(2_000_000),
    }
}

/// A pass through the levels, from the first to the last.
pub(crate) struct Reclaim<'a> {
    lsm: &'a Lsm,
    /// The level that is being merged into the next.
    level: usize,
    table_bytes: u64,
}

/// The result of [`Reclaim::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReclaimStep {
    /// The next step can follow immediately.
    Continue,
    /// The next step has to wait for another compaction, or for the deletion of replaced tables.
    Wait,
    /// The next merge needs this many free bytes.
    NeedsSpace(u64),
    Done,
}

impl Lsm {
    /// Begins a pass if enough rows were deleted since the last one. It may use `free` bytes.
    pub(crate) fn begin_reclaim(&self, is_disk_low: bool, free: u64) -> Result<Option<Reclaim<'_>>, Fault> {
        let keyspace = self.rows.keyspace();
        let threshold = threshold(keyspace.approximate_len() as u64, keyspace.disk_space(), is_disk_low);
        let has_enough_tombstones = || keyspace.tree.tombstone_count() >= threshold;
        // fjall's own count of the bytes in memory misses the flushes of `writeback.rs`.
        let sealed = keyspace.sealed_memtable_count() as u64 * MAX_MEMORY_TABLE_BYTES;
        let can_flush = 2 * (keyspace.tree.active_memtable().size() + sealed) <= free;
        // Tombstones in memory are counted only after a flush, which is worth it on a full disk.
        let is_due =
            self.deleted.load(Ordering::Relaxed) >= threshold && (is_disk_low || has_enough_tombstones());
        if !is_due || !can_flush {
            return Ok(None);
        }

        self.deleted.store(0, Ordering::Relaxed);
        keyspace.rotate_memtable()?;
        // Unlike fjall's own wait, this one ends if the flush fails.
        while self.rows.keyspace().sealed_memtable_count() > 0 {
            self.check()?;
            std::thread::sleep(Duration::from_millis(10));
        }
        if !has_enough_tombstones() {
            return Ok(None);
        }

        self.is_reclaiming.store(true, Ordering::Relaxed);
        Ok(Some(Reclaim { lsm: self, level: 0, table_bytes: tuning::TABLE_BYTES }))
    }
}

impl Reclaim<'_> {
    /// Performs one merge that fits into `free` bytes.
    pub(crate) fn step(&mut self, free: u64) -> Result<ReclaimStep, Fault> {
        let database = &self.lsm.database;
        let keyspace = self.lsm.rows.keyspace();
        let oldest_read = database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        if keyspace.disk_space() <= free.min(WHOLE_REWRITE_BYTES) {
            keyspace.tree.major_compact(self.table_bytes, oldest_read)?;
            return Ok(ReclaimStep::Done);
        }

        // With tables taken by another compaction, fjall would choose a larger merge than the planned one.
        if database.active_compactions() > 0 {
            return Ok(ReclaimStep::Wait);
        }

        let version = keyspace.tree.current_version().id();
        let levels = levels(&keyspace);
        match merges::next(&levels, self.level, self.table_bytes) {
            Some(merge) if merge.bytes <= free => {
                keyspace.tree.compact(Arc::new(merge.strategy), oldest_read)?
            }
            Some(_) if self.lsm.has_replaced_tables() => return Ok(ReclaimStep::Wait),
            Some(merge) => return Ok(ReclaimStep::NeedsSpace(merge.bytes)),
            None => {}
        }

        if keyspace.tree.current_version().id() == version && database.active_compactions() == 0 {
            self.level += 1;
        }
        Ok(if self.level < levels.len() { ReclaimStep::Continue } else { ReclaimStep::Done })
    }
}

impl Drop for Reclaim<'_> {
    fn drop(&mut self) {
        self.lsm.is_reclaiming.store(false, Ordering::Relaxed);
    }
}

fn levels(keyspace: &Keyspace) -> Vec<Vec<Table>> {
    let table = |table: &lsm_tree::Table| Table {
        first: table.metadata.key_range.min().clone(),
        last: table.metadata.key_range.max().clone(),
        bytes: table.metadata.file_size,
    };
    let version = keyspace.tree.current_version();
    version.iter_levels().map(|level| level.iter().flat_map(|run| run.iter()).map(table).collect()).collect()
}

#[cfg(test)]
mod tests {
    use fjall::compaction::Leveled;

    use super::super::tests::{CACHE_BYTES, noise};
    use super::*;

    const ROWS: u32 = 6_000;
    const ROW_BYTES: usize = 2_000;
    const TABLE_BYTES: u64 = 64 << 10;

    /// Scattered like the ids of messages.
    fn key(number: u32) -> Vec<u8> {
        [b"c", &number.wrapping_mul(2_654_435_761).to_be_bytes()[..]].concat()
    }

    /// A store with the levels of a large one.
    fn grown_store(path: &std::path::Path, values: &[u8]) -> Lsm {
        let lsm = Lsm::open(path, CACHE_BYTES).unwrap();
        lsm.set_format([0, 0, 0, 2]).unwrap();
        let keyspace = lsm.rows.keyspace();
        let strategy = Leveled::default().with_table_target_size(TABLE_BYTES).with_l0_threshold(2);
        let strategy = Arc::new(strategy.with_level_ratio_policy(vec![4.0]));
        for (number, value) in (0..ROWS).zip(values.chunks(ROW_BYTES)) {
            lsm.apply(&[(key(number).into(), Some(value.into()))].into(), || ()).unwrap();
            if number % 400 == 399 {
                keyspace.rotate_memtable_and_wait().unwrap();
                (0..8).for_each(|_| keyspace.tree.compact(strategy.clone(), 0).unwrap());
            }
        }
        assert!(levels(&keyspace)[1..].iter().filter(|tables| !tables.is_empty()).count() >= 3);
        lsm
    }

    #[test]
    fn a_store_shrinks_without_space_for_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let values = noise(ROWS as usize * ROW_BYTES);
        let lsm = grown_store(dir.path(), &values);
        let keyspace = lsm.rows.keyspace();
        let before = keyspace.disk_space();
        lsm.apply(&(0..ROWS / 2).map(|number| (key(number).into(), None)).collect(), || ()).unwrap();

        let free = before / 4;
        let mut reclaim = lsm.begin_reclaim(true, free).unwrap().unwrap();
        reclaim.table_bytes = TABLE_BYTES;
        loop {
            let first_new = keyspace.tree.next_table_id();
            match reclaim.step(free).unwrap() {
                ReclaimStep::Done => break,
                ReclaimStep::Wait => lsm.delete_replaced_tables().unwrap(),
                step => assert_eq!(step, ReclaimStep::Continue),
            }
            let version = keyspace.tree.current_version();
            let written = version.iter_tables().filter(|table| table.id() >= first_new);
            assert!(written.map(|table| table.metadata.file_size).sum::<u64>() <= free);
        }

        assert!(keyspace.disk_space() < before * 2 / 3, "{} of {before}", keyspace.disk_space());
        for (number, value) in (0..ROWS).zip(values.chunks(ROW_BYTES)) {
            assert_eq!(keyspace.get(key(number)).unwrap().as_deref(), (number >= ROWS / 2).then_some(value));
        }
    }

    #[test]
    fn a_few_deletions_rewrite_only_a_small_store_on_a_full_disk() {
        assert!(threshold(1_000_000, 100 << 20, true) <= 1_000);
        assert!(threshold(1_000_000, 100 << 20, false) > 1_000_000);
        assert!(threshold(100_000_000, 10 << 30, true) > 100_000);
        assert!(threshold(130_000_000, 10 << 30, false) <= 30_000_000);
    }
}
