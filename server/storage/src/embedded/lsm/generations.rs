//! Generations of the rows. fjall cannot rename a keyspace, so a received snapshot is ingested into a new one, `rows-N`, and a pointer
//! file names the current one. Replacing that file is the switch: a crash before it leaves the old rows, and a crash after it the new
//! ones. Every other generation is obsolete, and is deleted in the background.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Database, Keyspace, SeqNo};
use parking_lot::Mutex;

use althing_cluster::durable::{if_exists, sync_folder};

use super::Lsm;
use super::journal::FlushedBatches;
use super::tuning::row_options;
use super::writeback::GrowingTables;
use crate::embedded::fault::Fault;
use crate::embedded::keys;

/// The pointer file, in the folder of the database. A store that has never received a snapshot has none.
const POINTER_FILE: &str = "generation";

/// The file in a keyspace's folder without which fjall deletes that folder at the start.
const MANIFEST_FILE: &str = "current";

/// Far more sequence numbers than are used while a keyspace is created or deleted.
const RESERVED_SEQUENCE_NUMBERS: u64 = 1 << 20;

/// The number of a generation. A new store has number 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

impl Generation {
    /// The generation whose rows are in the keyspace `name`.
    pub(super) fn of_keyspace(name: &str) -> Option<Self> {
        match name.strip_prefix(keys::TREE)? {
            "" => Some(Generation(0)),
            suffix => suffix.strip_prefix('-')?.parse().ok().map(Generation),
        }
    }

    fn name(self, base: &str) -> String {
        if self.0 == 0 { base.to_owned() } else { format!("{base}-{}", self.0) }
    }

    /// Opens or creates its keyspace.
    pub(super) fn open(self, database: &Database) -> fjall::Result<Keyspace> {
        database.keyspace(&self.name(keys::TREE), row_options)
    }

    /// The name of its [`FlushedBatches`]. If generations shared that file, an earlier release would report lost writes instead of a
    /// newer format.
    pub(super) fn flushed_file(self) -> String {
        self.name("flushed")
    }
}

/// The content of the pointer file: two big-endian numbers.
#[derive(Debug, Clone, Copy, Default)]
struct Pointer {
    current: Generation,
    /// See [`Lsm::reserve_sequence`].
    sequence: u64,
}

impl Pointer {
    fn read(folder: &Path) -> Result<Self, Fault> {
        let Some(bytes) = if_exists(fs::read(folder.join(POINTER_FILE)))? else { return Ok(Self::default()) };
        let ([current, sequence], []) = bytes.as_chunks() else { return Err(damaged_pointer()) };
        let sequence = u64::from_be_bytes(*sequence);
        // fjall panics if a sequence number reaches the highest bit.
        if sequence >= 1 << 62 {
            return Err(damaged_pointer());
        }
        Ok(Pointer { current: Generation(u64::from_be_bytes(*current)), sequence })
    }

    fn write(self, folder: &Path) -> io::Result<()> {
        let path = folder.join(POINTER_FILE);
        let partial = path.with_extension("new");
        let mut file = File::create(&partial)?;
        file.write_all([self.current.0, self.sequence].map(u64::to_be_bytes).as_flattened())?;
        file.sync_all()?;
        fs::rename(partial, path)?;
        sync_folder(folder)
    }
}

fn damaged_pointer() -> Fault {
    Fault::Row(format!(
        "its file `{POINTER_FILE}` is missing or damaged, or the rows that it names are missing"
    ))
}

/// The generations of an open database.
pub(super) struct Generations {
    /// Locked while the file is written.
    pointer: Mutex<Pointer>,
    newest: AtomicU64,
    obsolete: Arc<Mutex<Vec<Generation>>>,
}

impl Generations {
    /// Finds the current generation, and those that a crash has left behind.
    pub(super) fn recover(database: &Database, folder: &Path) -> Result<Self, Fault> {
        let pointer = Pointer::read(folder)?;
        let names = database.list_keyspace_names();
        let mut found: Vec<_> = names.iter().filter_map(|name| Generation::of_keyspace(name)).collect();
        let is_new = found.is_empty() && pointer.current == Generation::default();
        if !is_new && !found.contains(&pointer.current) {
            return Err(damaged_pointer());
        }
        database.supervisor.seqno.fetch_max(pointer.sequence);
        let newest = found.iter().map(|generation| generation.0).max().unwrap_or(0);
        found.retain(|generation| *generation != pointer.current);
        Ok(Generations { pointer: pointer.into(), newest: newest.into(), obsolete: Arc::new(found.into()) })
    }

    pub(super) fn current(&self) -> Generation {
        self.pointer.lock().current
    }
}

/// A generation beside the current one. It becomes obsolete when this is dropped.
pub(crate) struct StagedRows {
    generation: Generation,
    /// `None` once the pointer may name it.
    obsolete: Option<Arc<Mutex<Vec<Generation>>>>,
}

impl Drop for StagedRows {
    fn drop(&mut self) {
        if let Some(obsolete) = &self.obsolete {
            obsolete.lock().push(self.generation);
        }
    }
}

/// Appends rows to a new generation. Keys must be valid and ascending, because fjall panics otherwise.
pub(crate) type Append<'a> = &'a mut dyn FnMut(&[(&[u8], &[u8])]) -> Result<(), Fault>;

impl Lsm {
    /// Creates a durable generation with the rows that `fill` appends. A failure leaves the database usable.
    pub(crate) fn ingest(
        &self,
        fill: impl FnOnce(Append<'_>) -> Result<(), Fault>,
    ) -> Result<StagedRows, Fault> {
        let generation = Generation(self.generations.newest.fetch_add(1, Ordering::Relaxed) + 1);
        let staged = StagedRows { generation, obsolete: Some(Arc::clone(&self.generations.obsolete)) };
        self.reserve_sequence()?;
        let keyspace = generation.open(&self.database)?;
        let written = write_tables(&keyspace, fill);
        if written.is_err()
            && let Err(error) = remove_files(&keyspace)
        {
            tracing::warn!(%error, "cannot delete the files of an incomplete snapshot");
        }
        written.map(|()| staged)
    }

    /// Makes `staged` the current rows, with `mark` as their position in the log. Only for the writer thread. `on_durable` runs after
    /// the last step that can fail, and before readers see the new rows.
    ///
    /// After a failure it is unknown which generation the next start finds, so both are kept, and the call can be retried.
    pub(crate) fn switch(
        &self,
        staged: &mut StagedRows,
        mark: &[u8],
        on_durable: impl FnOnce(),
    ) -> Result<(), Fault> {
        let keyspace = staged.generation.open(&self.database)?;
        if keyspace.get(keys::MARK)?.as_deref() != Some(mark) {
            // A failed write to the journal would end the store, so these rows get a table of their own.
            let mut ingestion = keyspace.tree.ingestion()?;
            ingestion.write(keys::BATCHES, (self.batches.load(Ordering::SeqCst) + 1).to_be_bytes())?;
            ingestion.write(keys::MARK, mark)?;
            ingestion.finish()?;
        }
        let flushed = FlushedBatches::create(&self.folder.join(staged.generation.flushed_file()))?;

        let mut pointer = self.generations.pointer.lock();
        staged.obsolete = None;
        Pointer { current: staged.generation, ..*pointer }.write(&self.folder)?;
        let replaced = std::mem::replace(&mut pointer.current, staged.generation);
        drop(pointer);

        on_durable();
        *self.flushed.lock() = flushed;
        self.batches.fetch_add(1, Ordering::SeqCst);
        self.deleted.store(0, Ordering::Relaxed);
        self.growing.follow(&keyspace);
        self.rows.replace(keyspace);
        self.generations.obsolete.lock().push(replaced);
        Ok(())
    }

    /// Deletes the obsolete generations. One that cannot be deleted is tried again by the next call.
    pub(crate) fn delete_obsolete_rows(&self) -> Result<(), Fault> {
        let obsolete = self.generations.obsolete.lock().clone();
        for generation in obsolete {
            if_exists(fs::remove_file(self.folder.join(generation.flushed_file())))?;
            if self.database.keyspace_exists(&generation.name(keys::TREE)) {
                let keyspace = generation.open(&self.database)?;
                // Deleting only the keyspace would free no space while an old journal refers to it, or while fjall caches the
                // descriptors of its tables.
                if keyspace.path().join(MANIFEST_FILE).exists() {
                    drop_tables(&keyspace, Bound::Unbounded)?;
                }
                self.reserve_sequence()?;
                self.database.delete_keyspace(keyspace)?;
            }
            self.generations.obsolete.lock().retain(|other| *other != generation);
        }
        Ok(())
    }

    /// Must precede each change of fjall's list of keyspaces. At a start, fjall ignores the sequence numbers in that list, and reuses the
    /// ids of deleted keyspaces. An old deletion could then override a new keyspace, whose files the next start would delete.
    pub(super) fn reserve_sequence(&self) -> io::Result<()> {
        let mut pointer = self.generations.pointer.lock();
        pointer.sequence = self.database.seqno() + RESERVED_SEQUENCE_NUMBERS;
        pointer.write(&self.folder)
    }
}

/// Fills the last level of an empty keyspace. This bypasses fjall's own ingestion, which blocks all writes while it opens the tables,
/// and leaves the last step to a thread whose failure would end the store.
fn write_tables(
    keyspace: &Keyspace,
    fill: impl FnOnce(Append<'_>) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let growing = GrowingTables::default();
    growing.follow(keyspace);
    let mut ingestion = keyspace.tree.ingestion()?;
    fill(&mut |rows| {
        for (key, value) in rows {
            ingestion.write(*key, *value)?;
        }
        Ok(growing.sync()?)
    })?;
    ingestion.finish()?;
    // While nothing overlaps the tables, this moves them from level 0 without rewriting them.
    keyspace.tree.compact(Arc::new(Leveled::default()), 0)?;
    // fjall does not sync the name of a new keyspace's folder.
    Ok(keyspace.path().parent().map_or(Ok(()), sync_folder)?)
}

/// Deletes the files of a keyspace that no other thread has used. This needs no free space.
fn remove_files(keyspace: &Keyspace) -> io::Result<()> {
    fs::remove_file(keyspace.path().join(MANIFEST_FILE))?;
    sync_folder(keyspace.path())?;
    fs::remove_dir_all(keyspace.path())
}

/// Deletes the tables whose keys are all before `end`. Open scans keep theirs. No fjall snapshot may read the keyspace afterwards.
pub(super) fn drop_tables(keyspace: &Keyspace, end: Bound<&[u8]>) -> Result<(), Fault> {
    let range = (Bound::Unbounded, end);
    // As the last reference, this deletes the files outside of fjall's lock.
    let version = keyspace.tree.current_version();
    if version
        .iter_tables()
        .any(|table| RangeBounds::<[u8]>::contains(&range, &**table.metadata.key_range.max()))
    {
        keyspace.tree.drop_range::<&[u8], _>(range)?;
        keyspace.tree.get_version_history_lock().maintenance(keyspace.path(), SeqNo::MAX)?;
    }
    Ok(())
}
