//! The files of a store: the database, the lock against a second process, and the format number.

mod sled_store;
mod takeover;

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use althing_cluster::durable;

use super::fault::Fault;
use super::lsm::Lsm;
use super::tree::Tree;
use super::{EmbeddedOptions, keys};
use crate::StorageError;
use crate::format::{self, Ladder, Step};

/// The open files of a store.
pub(crate) struct Disk {
    pub(super) lsm: Box<Lsm>,
    ladder: Ladder,
    /// The format of the step that the store is known to have reached.
    format: AtomicU32,
    /// Locked while the database is open. Declared last, so that it is released after `lsm`.
    _lock: File,
}

impl Disk {
    /// Opens or creates the store below `dir`. A sled store is converted first.
    pub(crate) fn open(dir: &Path, options: EmbeddedOptions, ladder: Ladder) -> Result<Self, StorageError> {
        let path = dir.join(keys::DIRECTORY);
        let lock = lock(dir, &path)?;
        // The lock file has content from the first use on, so that lost files are not taken for a new store.
        let was_used = lock.metadata().map_err(|error| io(dir, "read", &error))?.len() > 0;
        takeover::convert(dir, was_used, options.cache_bytes, ladder)?;

        let lsm = Box::new(open_database(&path, options.cache_bytes)?);
        let format = guarded(&path, "read", || match lsm.format()? {
            Some(bytes) => decode_format(&bytes),
            None if was_used || !Tree::Fjall(lsm.rows.clone()).is_empty() => Err(missing_format()),
            // A new store starts on the first step, because its cluster may have older members.
            None => write_format(&lsm, ladder.first().embedded).map(|()| ladder.first().embedded),
        })?;
        if ladder.find(format).is_none() {
            return Err(wrong_format(&path, format, ladder));
        }

        if !was_used {
            writeln!(&lock, "The store beside this file has been in use.")
                .and_then(|()| lock.sync_all())
                .map_err(|error| io(&dir.join(keys::LOCK_FILE), "write", &error))?;
        }
        Ok(Disk { lsm, ladder, format: AtomicU32::new(format), _lock: lock })
    }

    /// Whether the store is on this step or a higher one.
    pub(crate) fn has_reached(&self, step: Step) -> bool {
        self.format.load(Ordering::Relaxed) >= step.embedded
    }

    /// Durably raises the format number to that of `step`, unless the store has reached it.
    pub(crate) fn raise_format(&self, step: Step) -> Result<(), Fault> {
        if !self.has_reached(step) {
            write_format(&self.lsm, step.embedded)?;
            self.format.store(step.embedded, Ordering::Relaxed);
            format::log_switch(step.embedded, self.ladder.last().embedded);
        }
        Ok(())
    }

    /// Raises the format number as far as a change of this protocol version needs.
    pub(crate) fn ensure_format(&self, version: u16) -> Result<(), Fault> {
        self.raise_format(self.ladder.at(version))
    }
}

/// Opens or creates the database in the folder `path`.
fn open_database(path: &Path, cache_bytes: u64) -> Result<Lsm, StorageError> {
    // Only the owner may read the store, since the keys in it allow to log in as any user.
    durable::create_private(path).map_err(|error| io(path, "create", &error))?;
    guarded(path, "open", || Lsm::open(path, cache_bytes))
}

fn decode_format(bytes: &[u8]) -> Result<u32, Fault> {
    let format = <[u8; 4]>::try_from(bytes).map(u32::from_be_bytes);
    format.map_err(|_| Fault::Row("its format is not a number".to_owned()))
}

/// Writes the format number, and returns when it and all earlier writes are on disk.
fn write_format(lsm: &Lsm, format: u32) -> Result<(), Fault> {
    lsm.set_format(format.to_be_bytes())?;
    lsm.flush()
}

fn missing_format() -> Fault {
    Fault::Row("it has no format number".to_owned())
}

/// Deletes the store below `dir`, also one in sled. The next start creates an empty one. It can be repeated after a crash.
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
    [keys::DIRECTORY, keys::SLED_DIRECTORY].into_iter().any(|name| dir.join(name).exists())
}

/// Keeps other processes out of a data directory without an embedded store, until the file is closed.
///
/// # Errors
/// [`StorageError::Locked`], or [`StorageError::Io`].
pub fn lock_directory(dir: &Path) -> Result<File, StorageError> {
    lock(dir, dir)
}

fn wrong_format(path: &Path, found: u32, ladder: Ladder) -> StorageError {
    StorageError::WrongVersion { path: path.to_owned(), found, expected: ladder.last().embedded }
}

fn io(path: &Path, what: &'static str, error: &io::Error) -> StorageError {
    StorageError::Io { path: path.to_owned(), what, error: error.to_string() }
}

/// Takes the lock that excludes a second process. fjall has its own lock, but does not report it differently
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

/// Runs a step of opening the store. On damaged files a database may panic instead of returning an error. Operators get the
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
