//! A sled database with the syncs that sled omits.
//!
//! The syncs are slower without a free inotify watch (`fs.inotify.max_user_instances`). sled also mistakes some corrupt
//! files for an empty database, so a separate file records that the database has been used.

use std::fs::File;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use sled::{Db, IVec, Tree};

use super::blobs::{Blobs, sync_file};
use super::create_private;

/// sled's file, and the folder for its large pages.
const FILE: &str = "db";
const BLOBS: &str = "blobs";

/// Number of bytes written without a flush after which the next batch begins with a flush. sled reuses a segment of
/// 512 KiB two segments after it has moved the rows in it elsewhere. By then the moved rows must be on disk.
const MAX_UNSYNCED_BYTES: usize = 256 << 10;
/// Overhead of a row in bytes: from time to time, sled writes the whole page again.
const ROW_COST: usize = 1 << 10;

/// A sled database whose writes survive a power failure once [`Database::flush`] has returned.
///
/// sled alone does not guarantee this. It writes its file with `sync_file_range`, which neither empties the disk's
/// cache nor writes the file's length, and it never syncs blob files. At the next start, sled ends its log at a
/// damaged blob, and ignores a missing one, so that pages do not match.
///
/// Therefore a blob is synced before the log entry that refers to it can reach the disk. sled writes the last part of
/// a batch with the next batch or flush, and accepts only complete batches.
pub struct Database {
    db: Db,
    file: File,
    blobs: Blobs,
    unsynced: AtomicUsize,
    /// Number of writes that have failed or are in progress.
    unfinished: AtomicUsize,
}

/// Rows that are written together.
#[derive(Default)]
pub struct Batch {
    rows: sled::Batch,
    bytes: usize,
}

impl Batch {
    /// Adds a row to be written.
    pub fn insert(&mut self, key: &[u8], value: impl Into<IVec>) {
        let value = value.into();
        self.bytes += key.len() + value.len() + ROW_COST;
        self.rows.insert(key, value);
    }

    /// Adds a row to be removed.
    pub fn remove(&mut self, key: &[u8]) {
        self.bytes += key.len() + ROW_COST;
        self.rows.remove(key);
    }

    /// Writes the rows without making them survive a power failure.
    #[cfg(test)]
    pub(crate) fn write_to(self, tree: &Tree) -> sled::Result<()> {
        tree.apply_batch(self.rows)
    }
}

impl Database {
    /// Opens or creates the database in the folder `path`, with access for the owner only.
    ///
    /// # Errors
    /// An error of sled or of the file system. On damaged files, sled may panic instead.
    pub fn open(path: &Path, config: sled::Config) -> sled::Result<Self> {
        let blobs = path.join(BLOBS);
        create_private(&blobs)?;
        // Sync these files before sled reads them and overwrites the parts that it considers unused.
        for name in [FILE, "conf"] {
            sync_file(&path.join(name))?;
        }
        let blobs = Blobs::open(blobs)?;
        // sled's own flushes are off, because replies are sent only after an explicit flush.
        let db = config.path(path).flush_every_ms(None).open()?;
        let file = File::options().write(true).open(path.join(FILE))?;
        sync_file(&path.join("conf"))?;
        for folder in [Some(path), path.parent()].into_iter().flatten() {
            File::open(folder)?.sync_all()?;
        }
        Ok(Database { db, file, blobs, unsynced: AtomicUsize::new(0), unfinished: AtomicUsize::new(0) })
    }

    /// Writes a batch to a tree of this database, completely or not at all, even if the process crashes. The guard
    /// that `lock` returns is held while the rows change, but not during a sync.
    ///
    /// # Errors
    /// An error of sled or of the file system. After an error, nothing more may be written.
    pub fn apply<T>(&self, tree: &Tree, batch: Batch, lock: impl FnOnce() -> T) -> sled::Result<()> {
        if self.unsynced.load(Ordering::Relaxed) > MAX_UNSYNCED_BYTES {
            self.flush()?;
        }
        self.finish(|| {
            // Sync the blobs of rows that were written without a batch.
            self.blobs.sync()?;
            let locked = lock();
            tree.apply_batch(batch.rows)?;
            drop(locked);
            self.blobs.sync()?;
            self.unsynced.fetch_add(batch.bytes, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Writes one row of the default tree. A crash undoes only the latest writes, so single rows keep their order.
    ///
    /// This is much cheaper than a batch, before and after which sled writes and syncs its buffer. Each such write wakes
    /// all its I/O threads.
    ///
    /// # Errors
    /// As [`Database::apply`].
    pub fn put(&self, key: &[u8], value: &[u8]) -> sled::Result<()> {
        if self.unsynced.load(Ordering::Relaxed) > MAX_UNSYNCED_BYTES {
            self.flush()?;
        }
        self.finish(|| {
            self.db.insert(key, value)?;
            self.blobs.sync()?;
            self.unsynced.fetch_add(key.len() + value.len() + ROW_COST, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Returns when all earlier writes are on disk.
    ///
    /// # Errors
    /// As [`Database::apply`].
    pub fn flush(&self) -> sled::Result<()> {
        self.finish(|| {
            self.db.flush()?;
            self.blobs.sync()?;
            self.unsynced.store(0, Ordering::Relaxed);
            Ok(self.file.sync_data()?)
        })
    }

    /// Whether a write has failed or is still in progress. After a failure, a thread may wait forever for the missing
    /// data.
    fn has_failed(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) > 0
    }

    fn finish<T>(&self, write: impl FnOnce() -> sled::Result<T>) -> sled::Result<T> {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        let done = write()?;
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        Ok(done)
    }
}

impl Deref for Database {
    type Target = Db;

    fn deref(&self) -> &Db {
        &self.db
    }
}

impl Drop for Database {
    /// After a failed write, sled blocks forever when its last handle is dropped. So one handle is leaked then.
    fn drop(&mut self) {
        if self.has_failed() {
            std::mem::forget(self.db.clone());
        }
    }
}
