//! The files of a store: the database engine, the lock against a second process, and the format number.

mod takeover;

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use althing_cluster::durable;

use super::super::StorageError;
use super::batch::Batch;
use super::fault::Fault;
use super::lsm::Lsm;
use super::tree::Tree;
use super::{EmbeddedOptions, keys, parts};
use crate::StorageEngine;
use crate::format::{self, Ladder, Step};

/// The open files of a store.
pub(crate) struct Disk {
    database: Database,
    ladder: Ladder,
    /// The format of the step that the store is known to have reached.
    format: AtomicU32,
    /// Locked while the database is open. Declared last, so that it is released after `database`.
    lock: File,
}

enum Database {
    Sled(durable::Database),
    Fjall(Box<Lsm>),
}

/// An opened database.
struct OpenDatabase {
    database: Database,
    rows: Tree,
    /// The tree for old values of snapshots.
    spill: Tree,
}

/// An opened store: its folder, its files, the tree of rows, and the tree for old values of snapshots.
pub(crate) struct Opened {
    pub(crate) path: PathBuf,
    pub(crate) disk: Disk,
    pub(crate) rows: Tree,
    pub(crate) spill: Tree,
}

impl Disk {
    fn new(database: Database, lock: File, ladder: Ladder) -> Self {
        Disk { database, ladder, format: AtomicU32::new(ladder.first().embedded), lock }
    }

    /// Opens or creates the store below `dir`. Rows of another engine are copied first.
    pub(crate) fn open(dir: &Path, options: EmbeddedOptions, ladder: Ladder) -> Result<Opened, StorageError> {
        let path = folder(dir, options.engine);
        let lock = lock(dir, &path)?;
        takeover::prepare(dir, &lock, options, ladder)?;
        // Only the owner may read the store, since the keys in it allow to log in as any user.
        durable::create_private(&path).map_err(|error| io(&path, "create", &error))?;
        let OpenDatabase { database, rows, spill } = Database::open(&path, options)?;
        let disk = Disk::new(database, lock, ladder);
        guarded(&path, "read", || disk.check_format(&path, rows.is_empty()))??;
        Ok(Opened { path, disk, rows, spill })
    }

    /// Checks the format number, and writes it to a new store. A store without a number is new, unless the lock file
    /// says that it was in use: sled takes some damaged files for an empty database.
    fn check_format(&self, path: &Path, is_empty: bool) -> Result<Result<(), StorageError>, Fault> {
        let expected = self.database.initial_format(self.ladder);
        let Some(found) = self.database.format()? else {
            let was_used = self.lock.metadata()?.len() > 0;
            if was_used || !is_empty {
                return Err(Fault::Row("it has no format number".to_owned()));
            }
            self.database.set_format(expected)?;
            let mut lock = &self.lock;
            writeln!(lock, "The store beside this file has been in use.")?;
            lock.sync_all()?;
            return Ok(Ok(()));
        };
        if found == expected {
            return Ok(Ok(()));
        }
        if found == self.ladder.first().embedded {
            // This release also reads the older format. The new number prevents that an older release opens the store:
            // it would take the first part of a row for the whole row.
            return self.database.set_format(expected).map(Ok);
        }
        if self.ladder.find(found).is_none() {
            return Ok(Err(wrong_format(path, found, self.ladder)));
        }
        self.format.store(found, Ordering::Relaxed);
        Ok(Ok(()))
    }

    /// Whether the store is on this step or a higher one.
    pub(crate) fn has_reached(&self, step: Step) -> bool {
        self.format.load(Ordering::Relaxed) >= step.embedded
    }

    /// Durably raises the format number to that of `step`, unless the store has reached it.
    pub(crate) fn raise_format(&self, step: Step) -> Result<(), Fault> {
        if !self.has_reached(step) {
            self.database.set_format(step.embedded)?;
            self.format.store(step.embedded, Ordering::Relaxed);
            format::log_switch(step.embedded);
        }
        Ok(())
    }

    /// Raises the format number as far as a change of this protocol version needs.
    pub(crate) fn ensure_format(&self, version: u16) -> Result<(), Fault> {
        self.raise_format(self.ladder.at(version))
    }

    /// Writes a batch to the tree of rows, completely or not at all, even after a crash. The guard that `lock`
    /// returns is held while the rows change.
    pub(crate) fn apply<T>(&self, tree: &Tree, batch: &Batch, lock: impl FnOnce() -> T) -> Result<(), Fault> {
        match (&self.database, tree) {
            (Database::Sled(db), Tree::Sled(tree)) => {
                let mut writes = durable::Batch::default();
                for (key, value) in batch {
                    parts::write(tree, &mut writes, key, value.as_deref())?;
                }
                Ok(db.apply(tree, writes, lock)?)
            }
            (Database::Fjall(db), Tree::Fjall(_)) => db.apply(batch, lock),
            _ => Err(Fault::Row("the rows belong to another database".to_owned())),
        }
    }

    /// Returns when everything written before is on disk.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        self.database.flush()
    }

    /// Whether a write has failed, so that threads may wait forever for data that was not written.
    pub(crate) fn has_failed(&self) -> bool {
        match &self.database {
            Database::Sled(db) => db.has_failed(),
            Database::Fjall(db) => db.has_failed(),
        }
    }

    /// The database, if its engine is fjall.
    pub(crate) fn lsm(&self) -> Option<&Lsm> {
        match &self.database {
            Database::Sled(_) => None,
            Database::Fjall(db) => Some(db),
        }
    }

    /// Bytes on disk.
    pub(crate) fn size(&self) -> Result<u64, Fault> {
        Ok(match &self.database {
            Database::Sled(db) => db.size_on_disk()?,
            Database::Fjall(db) => db.size()?,
        })
    }
}

impl Database {
    /// Opens the database in the folder `path`.
    fn open(path: &Path, options: EmbeddedOptions) -> Result<OpenDatabase, StorageError> {
        match options.engine {
            StorageEngine::Sled => {
                // Waits until sled's own lock is released. A running process cannot hold it, because it would also hold
                // the lock file.
                let name = path.join(keys::DATABASE_FILE);
                durable::await_release(&name).map_err(|error| match error.kind() {
                    io::ErrorKind::WouldBlock => StorageError::Locked { path: path.to_owned() },
                    _ => io(&name, "lock", &error),
                })?;
                guarded(path, "open", || {
                    let config = sled::Config::new().cache_capacity(options.cache_bytes);
                    let db = durable::Database::open(path, config)?;
                    let rows = Tree::Sled(db.open_tree(keys::TREE)?);
                    let spill = Tree::Sled(db.open_tree(keys::UNDO_TREE)?);
                    Ok(OpenDatabase { database: Database::Sled(db), rows, spill })
                })
            }
            StorageEngine::Fjall => guarded(path, "open", || {
                let db = Box::new(Lsm::open(path, options.cache_bytes)?);
                let (rows, spill) = (Tree::Fjall(db.rows.clone()), Tree::Fjall(db.spill.clone()));
                Ok(OpenDatabase { database: Database::Fjall(db), rows, spill })
            }),
        }
    }

    fn flush(&self) -> Result<(), Fault> {
        match self {
            Database::Sled(db) => Ok(db.flush()?),
            Database::Fjall(db) => db.flush(),
        }
    }

    /// The format number on the first step. A new store has it too, because its cluster may have older members.
    fn initial_format(&self, ladder: Ladder) -> u32 {
        match self {
            Database::Sled(_) => parts::FORMAT_VERSION,
            Database::Fjall(..) => ladder.first().embedded,
        }
    }

    fn format(&self) -> Result<Option<u32>, Fault> {
        let found = match self {
            Database::Sled(db) => db.get(keys::FORMAT)?.map(|found| found.to_vec()),
            Database::Fjall(db) => db.format()?,
        };
        let Some(found) = found else { return Ok(None) };
        let format = <[u8; 4]>::try_from(found.as_slice()).map(u32::from_be_bytes);
        format.map(Some).map_err(|_| Fault::Row("its format is not a number".to_owned()))
    }

    fn set_format(&self, format: u32) -> Result<(), Fault> {
        let format = format.to_be_bytes();
        match self {
            Database::Sled(db) => drop(db.insert(keys::FORMAT, &format)?),
            Database::Fjall(db) => db.set_format(format)?,
        }
        self.flush()
    }
}

/// Deletes the store below `dir`, of whichever engine. The next start creates an empty one. It can be repeated after a crash.
///
/// # Errors
/// The store is open, or an error of the file system.
pub fn discard(dir: &Path) -> Result<(), StorageError> {
    let lock = lock(dir, dir)?;
    for name in keys::FOLDERS {
        let path = dir.join(name);
        durable::remove_folder(&path).map_err(|error| io(&path, "remove", &error))?;
    }
    // Otherwise the missing rows would count as damage.
    let unused = File::open(dir)
        .and_then(|dir| dir.sync_all())
        .and_then(|()| lock.set_len(0))
        .and_then(|()| lock.sync_all());
    unused.map_err(|error| io(&dir.join(keys::LOCK_FILE), "write", &error))
}

/// Moves a closed store to another data directory on the same file system, which must have none.
///
/// # Errors
/// An error of the file system.
pub fn move_store(from: &Path, to: &Path) -> Result<(), StorageError> {
    // The lock file is copied, because the caller may hold it, and because it makes a server refuse a directory whose store is missing.
    let lock = to.join(keys::LOCK_FILE);
    std::fs::copy(from.join(keys::LOCK_FILE), &lock).map_err(|error| io(&lock, "write", &error))?;

    for name in keys::FOLDERS {
        let path = from.join(name);
        if path.exists() {
            std::fs::rename(&path, to.join(name)).map_err(|error| io(&path, "move", &error))?;
        }
    }

    for path in [lock.as_path(), to, from] {
        File::open(path).and_then(|file| file.sync_all()).map_err(|error| io(path, "write", &error))?;
    }
    Ok(())
}

/// Whether a data directory has an embedded store.
pub fn exists(dir: &Path) -> bool {
    [StorageEngine::Sled, StorageEngine::Fjall].into_iter().any(|engine| folder(dir, engine).exists())
}

/// Keeps other processes out of a data directory without an embedded store, until the file is closed.
///
/// # Errors
/// [`StorageError::Locked`], or [`StorageError::Io`].
pub fn lock_directory(dir: &Path) -> Result<File, StorageError> {
    lock(dir, dir)
}

/// The folder in which an engine keeps the store of a data directory.
fn folder(dir: &Path, engine: StorageEngine) -> PathBuf {
    dir.join(match engine {
        StorageEngine::Sled => keys::DIRECTORY,
        StorageEngine::Fjall => keys::FJALL_DIRECTORY,
    })
}

fn wrong_format(path: &Path, found: u32, ladder: Ladder) -> StorageError {
    StorageError::WrongVersion { path: path.to_owned(), found, expected: ladder.last().embedded }
}

fn io(path: &Path, what: &'static str, error: &io::Error) -> StorageError {
    StorageError::Io { path: path.to_owned(), what, error: error.to_string() }
}

/// Takes the lock that excludes a second process. The engines have their own locks, but do not report them differently
/// from other errors.
fn lock(dir: &Path, path: &Path) -> Result<File, StorageError> {
    durable::create_private(dir).map_err(|error| io(dir, "create", &error))?;
    let name = dir.join(keys::LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&name)
        .map_err(|error| io(&name, "open", &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(io(&name, "lock", &error)),
    }
}

/// Runs a step of opening the store. On damaged files sled may panic instead of returning an error. Operators get the
/// same message for both.
pub(crate) fn guarded<T>(
    path: &Path,
    what: &'static str,
    step: impl FnOnce() -> Result<T, Fault>,
) -> Result<T, StorageError> {
    match catch_unwind(AssertUnwindSafe(step)) {
        Ok(result) => result.map_err(|fault| fault.at(path, what)),
        Err(_) => Err(StorageError::Corrupt { path: path.to_owned(), what: format!("cannot {what} it") }),
    }
}
