//! The open database: its rows, the lock that hides incomplete batches from readers, and the first failure.

mod cached;

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::batch::Batch;
use super::disk::{Disk, guarded};
use super::fault::Fault;
use super::lsm::{Lsm, StagedRows};
use super::recent::RecentRows;
use super::record::{KeyFilter, OpenChanges, Record};
use super::snapshot::{Purpose, SharedProgress, Snapshot};
use super::tree::{self, RemoteTree, Tree};
use super::undo::{CurrentRows, Undo};
use super::{EmbeddedOptions, keys};
use crate::StorageError;
use crate::format::{Ladder, Step};

/// The protocol version of the first release that opens other generations of the rows than the first.
const GENERATIONS_VERSION: u16 = 9;

/// The rows of a store, in a data directory or in memory.
pub struct Rows {
    path: PathBuf,
    tree: Tree,
    /// The rows that were written or read last. Only the writer thread waits for this lock.
    recent: Mutex<RecentRows>,
    /// The record of changes, once a write has loaded it. Only the writer thread uses it.
    record: Mutex<Option<Record>>,
    /// The rows that it covers. The table of the kinds of rows is in a higher layer.
    is_backed_up: KeyFilter,
    /// The readers of that record.
    open_changes: Mutex<Vec<Weak<OpenChanges>>>,
    /// Locked for writing while a batch is applied, and for reading while several rows are read. Otherwise a range scan
    /// could see half of a batch.
    batch: RwLock<()>,
    /// The open snapshots, oldest first.
    open: Mutex<Vec<Arc<Snapshot>>>,
    /// The number of the next snapshot.
    snapshots: AtomicU64,
    /// Increases when a replacement of all rows begins, and when it ends. So the number is odd during a replacement.
    replacements: AtomicU64,
    /// Whether a backup is being restored. A row on disk says the same.
    restoring: AtomicBool,
    failure: OnceLock<StorageError>,
    /// `None` in memory. Declared last, so that it is closed after the trees.
    disk: Option<Disk>,
}

/// A snapshot that can be read.
pub(crate) struct OpenSnapshot {
    pub(crate) id: u64,
    /// Keeps the snapshot open until it is dropped.
    pub(super) progress: Arc<SharedProgress>,
    /// The position in the log that the snapshot belongs to.
    pub(crate) mark: Option<Bytes>,
}

impl Rows {
    /// Opens or creates the database below `dir`, without the recovery after a crash.
    pub(super) fn open(dir: &Path, options: EmbeddedOptions, ladder: Ladder) -> Result<Self, StorageError> {
        let disk = Disk::open(dir, options, ladder)?;
        let path = dir.join(keys::DIRECTORY);
        guarded(&path, "empty", || {
            disk.lsm.drop_spilled(Unbounded)?;
            Tree::Fjall(disk.lsm.spill.clone()).clear()
        })?;
        Ok(Rows::new(path, Tree::Fjall(disk.lsm.rows.clone()), Some(disk)))
    }

    /// Limits the record of changes to the rows that backups have.
    pub(super) fn recording(self, is_backed_up: KeyFilter) -> Self {
        Rows { is_backed_up, ..self }
    }

    /// The directory of the database.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// An empty store in memory.
    pub(crate) fn in_memory() -> Self {
        Rows::new(PathBuf::from("memory"), Tree::in_memory(), None)
    }

    /// The rows of one transaction in PostgreSQL.
    pub(crate) fn remote(remote: Arc<dyn RemoteTree>) -> Self {
        Rows::new(PathBuf::from("in PostgreSQL"), Tree::Remote(remote), None)
    }

    fn new(path: PathBuf, tree: Tree, disk: Option<Disk>) -> Self {
        Rows {
            path,
            tree,
            recent: Mutex::default(),
            record: Mutex::default(),
            is_backed_up: |_| true,
            open_changes: Mutex::default(),
            batch: RwLock::new(()),
            open: Mutex::new(Vec::new()),
            snapshots: AtomicU64::new(0),
            replacements: AtomicU64::new(0),
            restoring: AtomicBool::new(false),
            failure: OnceLock::new(),
            disk,
        }
    }

    /// The tree with the rows, for the writer.
    pub(crate) fn tree(&self) -> &Tree {
        &self.tree
    }

    /// The database, if the rows are on disk.
    pub(super) fn lsm(&self) -> Option<&Lsm> {
        Some(&self.disk.as_ref()?.lsm)
    }

    /// Writes a batch completely or not at all, as seen by readers and after a crash.
    pub(crate) fn write(&self, mut batch: Batch) -> Result<(), Fault> {
        if let Some(lsm) = self.lsm() {
            for snapshot in self.open_snapshots().iter().filter(|snapshot| snapshot.is_wanted()) {
                snapshot.preserve(&batch, lsm)?;
            }
            self.add_record(&mut batch, lsm)?;
        }

        // Locked until the cache has the batch too, so that no reader finds an older row there than in the tree.
        let mut recent = self.recent.lock();
        self.write_tree(&batch).inspect_err(|_| recent.clear())?;
        if let Some(row) = batch.get(keys::RESTORING) {
            self.restoring.store(row.is_some(), Ordering::SeqCst);
        }
        recent.add_written(batch);
        Ok(())
    }

    fn write_tree(&self, batch: &Batch) -> Result<(), Fault> {
        let lock = || self.batch.write();
        match (&self.tree, self.lsm()) {
            (Tree::Memory(rows), _) => {
                let _writing = lock();
                tree::write(rows, batch);
                Ok(())
            }
            (_, Some(lsm)) => lsm.apply(batch, lock),
            (_, None) => Err(Fault::Row("the rows have no database".to_owned())),
        }
    }

    /// Adds the rows that record the changes of `batch`.
    fn add_record(&self, batch: &mut Batch, lsm: &Lsm) -> Result<(), Fault> {
        match &mut *self.record.lock() {
            Some(record) => record.extend(batch, lsm),
            unloaded => unloaded.insert(Record::load(lsm, self.is_backed_up)?).extend(batch, lsm),
        }
    }

    /// Freezes the rows, in order to read those that have changed since a revision of the backups' head. `None` if the record does
    /// not go back that far. Must be called in the writer thread.
    pub(super) fn begin_changes(&self, since: u64) -> Result<Option<Arc<OpenChanges>>, Fault> {
        if self.is_replacing() {
            return Err(Fault::Replacing);
        }
        let Some(lsm) = self.lsm() else { return Ok(None) };
        let changes = OpenChanges::begin(lsm, since)?.map(Arc::new);
        let mut open = self.open_changes.lock();
        open.retain(|other| other.strong_count() > 0);
        open.extend(changes.as_ref().map(Arc::downgrade));
        Ok(changes)
    }

    /// Reads from the rows whether a backup is being restored.
    pub(super) fn load_restoring(&self) -> Result<(), Fault> {
        self.restoring.store(self.tree.contains_key(keys::RESTORING)?, Ordering::SeqCst);
        Ok(())
    }

    /// Whether a backup is being restored. Queries are refused during that time.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring.load(Ordering::SeqCst)
    }

    /// Runs a query, unless a backup is being restored.
    pub(crate) fn serving<T>(&self, read: impl FnOnce(&Rows) -> Result<T, Fault>) -> Result<T, Fault> {
        if self.is_restoring() { Err(Fault::Restoring) } else { self.reading(read) }
    }

    /// Begins a snapshot of all rows. Must be called in the writer thread, so that the snapshot falls between two groups of
    /// commands.
    pub(crate) fn begin_snapshot(&self, purpose: Purpose) -> Result<OpenSnapshot, Fault> {
        if self.is_replacing() {
            return Err(Fault::Replacing);
        }
        let lsm = self.lsm().ok_or(Fault::Superseded)?;
        let mark = self.mark()?;
        self.close_snapshots(|snapshot| !snapshot.is_wanted());

        // There is one backup at a time. Streams to replicas run for hours, one for each member that is being filled.
        let mut open = self.open.lock();
        if purpose == Purpose::Backup && open.iter().any(|snapshot| snapshot.purpose == purpose) {
            return Err(Fault::Superseded);
        }

        let id = self.snapshots.fetch_add(1, Ordering::Relaxed);
        let (snapshot, progress) =
            Snapshot::begin(Undo::begin(id, Tree::Fjall(lsm.spill.clone())), purpose, lsm);
        open.push(Arc::new(snapshot));
        Ok(OpenSnapshot { id, progress, mark })
    }

    /// A copy of the list, so that nobody holds its lock while reading from the disk.
    fn open_snapshots(&self) -> Vec<Arc<Snapshot>> {
        self.open.lock().clone()
    }

    fn close_snapshots(&self, is_over: impl Fn(&Snapshot) -> bool) {
        for snapshot in self.open_snapshots().iter().filter(|snapshot| is_over(snapshot)) {
            snapshot.close();
            self.open.lock().retain(|other| other.id != snapshot.id);
        }
    }

    /// Saves the old values that slow readers have not saved yet, so that no snapshot keeps replaced tables.
    pub(super) fn catch_up_snapshots(&self) -> Result<(), Fault> {
        self.close_snapshots(|snapshot| !snapshot.is_wanted());
        self.open_snapshots().iter().try_for_each(|snapshot| snapshot.catch_up())
    }

    /// Frees the disk space of replaced and abandoned generations, and of the old values of closed snapshots.
    pub(super) fn delete_leftovers(&self) -> Result<(), Fault> {
        let Some(lsm) = self.lsm() else { return Ok(()) };
        lsm.delete_obsolete_rows()?;
        let next = self.snapshots.load(Ordering::Relaxed);
        let oldest = self.open.lock().first().map_or(next, |snapshot| snapshot.id);
        lsm.drop_spilled(Excluded(&oldest.to_be_bytes()))
    }

    /// The next rows of a snapshot; `None` after the last.
    pub(crate) fn next_of_snapshot(&self, id: u64) -> Result<Option<Bytes>, Fault> {
        let snapshot = self.open_snapshots().into_iter().find(|snapshot| snapshot.id == id);
        let (snapshot, lsm) = snapshot.zip(self.lsm()).ok_or(Fault::Superseded)?;
        snapshot.next(lsm, |cursor| CurrentRows::read(&self.tree, cursor))
    }

    /// The position in the log of the store's Raft group up to which the rows have the changes; `None` for an empty
    /// store.
    pub(crate) fn mark(&self) -> Result<Option<Bytes>, Fault> {
        self.tree.get(keys::MARK)
    }

    /// Number of commands that are applied after this position.
    pub(crate) fn commands_after_mark(&self) -> Result<u64, Fault> {
        let Some(count) = self.get(keys::APPLIED_AFTER_MARK)? else { return Ok(0) };
        <[u8; 8]>::try_from(count.as_ref())
            .map(u64::from_be_bytes)
            .map_err(|_| Fault::Row("the number of commands after the mark is invalid".to_owned()))
    }

    /// Deletes the position in the log, if there is one. The rows no longer belong to a replica then.
    pub(crate) fn leave_group(&self) -> Result<(), Fault> {
        if self.mark()?.is_none() {
            return Ok(());
        }
        self.write(Batch::from([keys::MARK, keys::APPLIED_AFTER_MARK].map(|key| (key.into(), None))))?;
        self.flush()
    }

    /// The counter of replacements: odd while the rows are being replaced.
    pub(crate) fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::SeqCst)
    }

    /// Whether the rows are being replaced, so that they are incomplete.
    pub(crate) fn is_replacing(&self) -> bool {
        self.replacements() % 2 == 1
    }

    /// Marks the beginning of a replacement and closes open snapshots. The returned number identifies the replacement.
    pub(crate) fn begin_replacing(&self) -> u64 {
        self.close_snapshots(|_| true);
        for changes in self.open_changes.lock().drain(..).filter_map(|changes| changes.upgrade()) {
            changes.close();
        }
        let step = if self.is_replacing() { 2 } else { 1 };
        self.replacements.fetch_add(step, Ordering::SeqCst) + step
    }

    /// Marks the end of a replacement.
    pub(crate) fn end_replacing(&self) {
        self.replacements.fetch_add(1, Ordering::SeqCst);
    }

    /// Replaces all rows by staged ones, atomically and durably. Must be called in the writer thread.
    ///
    /// Returns `false` if the disk is full. The old rows then stay readable, but must not change before a retry has succeeded.
    pub(super) fn switch(&self, staged: &mut StagedRows, mark: &[u8]) -> Result<bool, Fault> {
        let lsm = self.lsm().ok_or(Fault::Superseded)?;
        self.ensure_format(GENERATIONS_VERSION)?;
        let hide_rows = || {
            self.begin_replacing();
        };
        match lsm.switch(staged, mark, hide_rows) {
            Err(fault) if fault.is_disk_full() => return Ok(false),
            switched => switched?,
        }
        self.recent.lock().clear();
        *self.record.lock() = None;
        self.load_restoring()?;
        self.end_replacing();
        Ok(true)
    }

    /// Runs a query. It fails if the rows were being replaced at the same time.
    pub(crate) fn reading<T>(&self, read: impl FnOnce(&Rows) -> Result<T, Fault>) -> Result<T, Fault> {
        let before = self.replacements();
        if before % 2 == 1 {
            return Err(Fault::Replacing);
        }
        let result = read(self);
        if self.replacements() == before { result } else { Err(Fault::Replacing) }
    }

    /// Returns when everything written before is on disk.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        self.lsm().map_or(Ok(()), Lsm::flush)
    }

    /// Whether the releases before `step` refuse these rows.
    pub(crate) fn has_reached(&self, step: Step) -> bool {
        self.disk.as_ref().is_none_or(|disk| disk.has_reached(step))
    }

    /// Makes the releases before `step` refuse these rows.
    pub(crate) fn raise_format(&self, step: Step) -> Result<(), Fault> {
        self.disk.as_ref().map_or(Ok(()), |disk| disk.raise_format(step))
    }

    /// Makes the releases that would misread a change of this protocol version refuse these rows.
    pub(crate) fn ensure_format(&self, version: u16) -> Result<(), Fault> {
        self.disk.as_ref().map_or(Ok(()), |disk| disk.ensure_format(version))
    }

    /// Whether threads may wait forever for data that could not be written.
    pub(crate) fn is_stuck(&self) -> bool {
        self.lsm().is_some_and(Lsm::has_failed)
    }

    /// The failure after which the store refuses all writes.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.failure.get().cloned()
    }

    /// Stores the first failed write.
    pub(crate) fn fail(&self, fault: Fault) -> StorageError {
        self.fail_with(fault.at(&self.path, "write"))
    }

    /// Stores that a thread of the store has panicked. The state of the engine can no longer be trusted then.
    pub(crate) fn fail_panicked(&self) -> StorageError {
        self.fail_with(StorageError::Corrupt {
            path: self.path.clone(),
            what: "a thread of the store panicked".to_owned(),
        })
    }

    fn fail_with(&self, error: StorageError) -> StorageError {
        tracing::error!(%error, "the store has failed: this node cannot write data until it is restarted");
        self.failure.get_or_init(|| error).clone()
    }

    /// Converts a fault into the error that operators see.
    pub(crate) fn explain(&self, fault: Fault, what: &'static str) -> StorageError {
        fault.at(&self.path, what)
    }

    /// Bytes on disk.
    pub(crate) fn size_on_disk(&self) -> Result<u64, Fault> {
        self.lsm().map_or(Ok(0), Lsm::size)
    }

    /// Reads several rows as of the same moment, between two batches.
    pub(crate) fn between_batches<T>(
        &self,
        read: impl FnOnce(&Tree) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let _reading = self.batch.read();
        read(&self.tree)
    }

    /// Up to `limit` rows whose keys begin with `prefix` and come after `after`.
    pub(crate) fn scan<T>(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        row: impl Fn(Bytes, Bytes) -> Result<T, Fault>,
    ) -> Result<Vec<T>, Fault> {
        let start = match after {
            Some(after) if after > prefix => Excluded(after),
            _ => Included(prefix),
        };
        let _reading = self.batch.read();
        let mut found = Vec::new();
        for entry in self.tree.rest_of_prefix(prefix, start).expecting(limit).take(limit) {
            let (key, value) = entry?;
            found.push(row(key, value)?);
        }
        Ok(found)
    }
}
