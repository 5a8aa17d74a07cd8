//! A snapshot that is being read while the writer continues.
//!
//! A snapshot of fjall's own would keep every replaced table for hours, so old values are copied instead (`undo.rs`). The
//! writer only lists the keys that it changes. The reader or the upkeep thread looks up their old values a moment later, so the writer
//! waits neither for the disk nor for the reader.

use std::sync::{Arc, Weak};

use althing_cluster::store_log::RowProgress;
use bytes::Bytes;
use fjall::Slice;
use parking_lot::Mutex;

use super::batch::Batch;
use super::fault::Fault;
use super::lsm::{FrozenRows, Lsm, TableBytes};
use super::undo::{CurrentRows, Undo};

/// Maximum memory of the listed keys, in bytes. Beyond it, the writer looks up their old values itself.
const MAX_CHANGED_BYTES: usize = 4 << 20;

/// The purpose of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The rows are sent to another replica.
    Replica,
    /// The rows are sent to an operator, whose connection may be slow.
    Backup,
}

/// See the module documentation.
pub(super) struct Snapshot {
    pub(super) id: u64,
    pub(super) purpose: Purpose,
    /// Dead when the reader is dropped.
    reader: Weak<SharedProgress>,
    /// `None` after the snapshot was closed, or has lost an old value. Locked before `changed`.
    undo: Mutex<Option<Undo>>,
    changed: Mutex<Option<Changed>>,
}

/// How far a snapshot is read.
pub(super) type SharedProgress = Mutex<RowProgress>;

/// Rows whose old values are not saved yet.
struct Changed {
    before: FrozenRows,
    keys: Vec<Slice>,
    bytes: usize,
}

impl Snapshot {
    /// Begins a snapshot of the current rows. It is wanted until the returned progress is dropped.
    pub(super) fn begin(undo: Undo, purpose: Purpose, lsm: &Lsm) -> (Self, Arc<SharedProgress>) {
        let progress =
            Arc::new(Mutex::new(RowProgress { done_bytes: 0, total_bytes: lsm.table_bytes(b"").total() }));
        let reader = Arc::downgrade(&progress);
        (Snapshot { id: undo.id(), purpose, reader, undo: Some(undo).into(), changed: None.into() }, progress)
    }

    /// Whether the snapshot still has a reader.
    pub(super) fn is_wanted(&self) -> bool {
        self.reader.strong_count() > 0
    }

    /// Waits for a running read, and refuses later ones.
    pub(super) fn close(&self) {
        *self.undo.lock() = None;
    }

    /// Preserves the values that the writer is about to replace by `batch`.
    pub(super) fn preserve(&self, batch: &Batch, lsm: &Lsm) -> Result<(), Fault> {
        let is_full = {
            let mut changed = self.changed.lock();
            let changed =
                changed.get_or_insert_with(|| Changed { before: lsm.freeze(), keys: Vec::new(), bytes: 0 });
            for key in batch.keys() {
                changed.bytes += key.len() + size_of::<Slice>();
                changed.keys.push(key.clone());
            }
            changed.bytes > MAX_CHANGED_BYTES
        };
        if is_full { self.save_changed(&mut self.undo.lock()) } else { Ok(()) }
    }

    /// Saves the old values of the listed keys, unless a running read is about to.
    pub(super) fn catch_up(&self) -> Result<(), Fault> {
        self.undo.try_lock().map_or(Ok(()), |mut undo| self.save_changed(&mut undo))
    }

    fn save_changed(&self, undo: &mut Option<Undo>) -> Result<(), Fault> {
        let Some(Changed { before, mut keys, .. }) = self.changed.lock().take() else { return Ok(()) };
        let Some(mut open) = undo.take() else { return Ok(()) };
        keys.sort_unstable();
        keys.dedup();
        open.save(&keys, |key| before.get(key))?;
        *undo = Some(open);
        Ok(())
    }

    /// The next chunk; `None` after the last. `read` returns the current rows after a key.
    pub(super) fn next(
        &self,
        lsm: &Lsm,
        read: impl Fn(Option<&[u8]>) -> Result<CurrentRows, Fault>,
    ) -> Result<Option<Bytes>, Fault> {
        let mut guard = self.undo.lock();
        loop {
            let undo = guard.as_ref().ok_or(Fault::Superseded)?;
            if undo.is_done() {
                self.update_progress(|progress| progress.total_bytes);
                return Ok(None);
            }
            let current = read(undo.cursor())?;
            // The writer lists a key before it changes the row, so this covers every change that the read has seen.
            self.save_changed(&mut guard)?;
            let undo = guard.as_mut().ok_or(Fault::Superseded)?;
            let Some(chunk) = undo.revert(current)? else { continue };
            let tables = lsm.table_bytes(undo.cursor().unwrap_or_default());
            self.update_progress(|progress| done_bytes(progress, chunk.len(), tables));
            return Ok(Some(chunk));
        }
    }

    fn update_progress(&self, done_bytes: impl FnOnce(&RowProgress) -> u64) {
        if let Some(reader) = self.reader.upgrade() {
            let mut progress = reader.lock();
            progress.done_bytes = done_bytes(&progress);
        }
    }
}

/// PURE: the progress after one more chunk. The tables give its limits, as shares because the store's size changes. Between these, a
/// chunk is assumed to take half its size on disk.
fn done_bytes(progress: &RowProgress, chunk_bytes: usize, tables: TableBytes) -> u64 {
    let share = |bytes: u64| {
        (u128::from(bytes) * u128::from(progress.total_bytes) / u128::from(tables.total().max(1))) as u64
    };
    let assumed = progress.done_bytes + chunk_bytes as u64 / 2;
    assumed.clamp(share(tables.before), share(tables.before + tables.around)).max(progress.done_bytes)
}
