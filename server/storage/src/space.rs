//! The free space of the disk. It is checked often, so that new data is refused before the disk is full.
//!
//! A store whose write was refused by the system cannot be used until the node restarts, because nobody knows what the
//! disk contains. Therefore new data is refused as soon as less than `storage.reserve_mib` is free. The reserve is left
//! for changes that free space, for the logs of the cluster, and for what a session has to write until it ends. The
//! space that compactions of the store can need does not count as free.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use althing_cluster::disk::{Disk, SpaceLevel};
use tokio::sync::watch;

use super::StorageError;

/// The disk of one store.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    path: PathBuf,
    /// Bytes that should stay free.
    reserve: u64,
    /// Free bytes at the last check.
    free: AtomicU64,
    /// The part of them that compactions of the store can need.
    compaction: AtomicU64,
    /// The size of the store's Raft log.
    log: AtomicU64,
    level: watch::Sender<SpaceLevel>,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// Free bytes on the disk, without those that compactions of the store can need.
    pub free: u64,
    /// Whether this is less than the reserve.
    pub is_low: bool,
}

impl DiskSpace {
    /// The disk that contains `path`. `reserve` bytes of it should stay free; 0: all may be used. Until the first
    /// check, there is enough space.
    pub(crate) fn new(path: &Path, reserve: u64) -> Self {
        let free = AtomicU64::new(u64::MAX);
        let level = watch::Sender::new(SpaceLevel::Enough);
        DiskSpace {
            path: path.to_owned(),
            reserve,
            free,
            compaction: AtomicU64::new(0),
            log: AtomicU64::new(0),
            level,
        }
    }

    /// Sets the bytes that compactions of the store can need. They count from the next check on.
    pub(crate) fn set_compaction_bytes(&self, bytes: u64) {
        self.compaction.store(bytes, Ordering::Relaxed);
    }

    /// The bytes that compactions of the store can need.
    pub(crate) fn compaction_bytes(&self) -> u64 {
        self.compaction.load(Ordering::Relaxed)
    }

    /// The bytes that a compaction may use, as of the last check. The rest is for the logs of the cluster.
    pub(crate) fn free_for_compaction(&self) -> u64 {
        self.free.load(Ordering::Relaxed).saturating_sub(self.reserve / 4)
    }

    /// The size of the store's Raft log.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.load(Ordering::Relaxed)
    }

    fn free(&self) -> Free {
        Free { all: self.free.load(Ordering::Relaxed), compaction: self.compaction_bytes() }
    }

    /// Asks the system for the free space, and logs when the level changes. Blocks briefly.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the system does not answer.
    pub(crate) fn check(&self) -> Result<FreeSpace, StorageError> {
        let stat = rustix::fs::statvfs(&self.path).map_err(|error| StorageError::Io {
            path: self.path.clone(),
            what: "ask for the free space of",
            error: error.to_string(),
        })?;
        self.free.store(stat.f_bavail.saturating_mul(stat.f_frsize), Ordering::Relaxed);
        let free = self.free();

        let mut was = SpaceLevel::Enough;
        let mut now = SpaceLevel::Enough;
        self.level.send_if_modified(|level| {
            was = *level;
            now = level_of(was, free, self.reserve);
            *level = now;
            was != now
        });

        match now {
            _ if now == was => {}
            SpaceLevel::Enough => tracing::info!("the disk has enough space again: new data is accepted"),
            _ if was == SpaceLevel::Enough => {
                tracing::error!(error = %self.refusal(), "the disk is nearly full: new data may be refused");
            }
            SpaceLevel::Low => tracing::info!("the disk has more free space, but is still nearly full"),
            SpaceLevel::Routes | SpaceLevel::Nothing => {
                tracing::error!(error = %self.refusal(), "the disk is nearly full: this replica is paused");
            }
        }
        Ok(FreeSpace { free: free.usable(SpaceLevel::Enough), is_low: now < SpaceLevel::Enough })
    }

    /// Refuses a request that needs the level `least` while there is less free space.
    ///
    /// # Errors
    /// [`StorageError::NoRoom`].
    pub(crate) fn admit(&self, least: SpaceLevel) -> Result<(), StorageError> {
        if *self.level.borrow() < least { Err(self.refusal()) } else { Ok(()) }
    }

    fn refusal(&self) -> StorageError {
        let free = self.free().usable(SpaceLevel::Enough);
        StorageError::NoRoom { path: self.path.clone(), free, reserve: self.reserve }
    }
}

impl Disk for DiskSpace {
    fn look(&self) -> SpaceLevel {
        // If the system does not answer, the last known level stays valid.
        let _unknown = DiskSpace::check(self);
        *self.level.borrow()
    }

    fn watch(&self) -> watch::Receiver<SpaceLevel> {
        self.level.subscribe()
    }

    fn set_log_bytes(&self, bytes: u64) {
        self.log.store(bytes, Ordering::Relaxed);
    }

    fn spare(&self, least: SpaceLevel) -> u64 {
        if Disk::look(self) < least {
            return 0;
        }
        self.free().usable(least).saturating_sub(needed_bytes(least, self.reserve))
    }
}

/// The free bytes of a disk.
#[derive(Debug, Clone, Copy)]
struct Free {
    all: u64,
    /// The part that compactions can need.
    compaction: u64,
}

impl Free {
    /// The bytes that count for a level. The route table causes no compactions, and goes on while the store waits.
    fn usable(self, level: SpaceLevel) -> u64 {
        if level >= SpaceLevel::Low { self.all.saturating_sub(self.compaction) } else { self.all }
    }
}

/// PURE: the level for `free` bytes. The store of a cluster works until half of the reserve is left, the route table
/// until an eighth is left. A level that was lost returns only when a quarter more is free than it needs, because
/// everything that waited is then written at once.
fn level_of(was: SpaceLevel, free: Free, reserve: u64) -> SpaceLevel {
    let more = |level, least: u64| if level > was { least.saturating_add(least / 4) } else { least };
    let mut levels = [SpaceLevel::Enough, SpaceLevel::Low, SpaceLevel::Routes].into_iter();
    levels
        .find(|level| free.usable(*level) >= more(*level, needed_bytes(*level, reserve)))
        .unwrap_or(SpaceLevel::Nothing)
}

/// PURE: the bytes that must be free for this level.
fn needed_bytes(level: SpaceLevel, reserve: u64) -> u64 {
    match level {
        SpaceLevel::Enough => reserve,
        SpaceLevel::Low => reserve / 2,
        SpaceLevel::Routes => reserve / 8,
        SpaceLevel::Nothing => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_refused_is_taken_again_only_when_there_is_some_space() {
        use SpaceLevel::{Enough, Low, Nothing, Routes};
        for (was, free, now) in [
            (Enough, 1_000, Enough),
            (Enough, 999, Low),
            (Low, 1_249, Low),
            (Low, 1_250, Enough),
            (Low, 499, Routes),
            (Routes, 624, Routes),
            (Routes, 625, Low),
            (Enough, 124, Nothing),
            (Nothing, 155, Nothing),
            (Nothing, 156, Routes),
            (Nothing, 1_250, Enough),
        ] {
            assert_eq!(level_of(was, Free { all: free, compaction: 0 }, 1_000), now, "{free} after {was:?}");
        }
        assert_eq!(
            level_of(Nothing, Free { all: 0, compaction: 9 }, 0),
            Enough,
            "without a reserve all may be used"
        );
        let levels =
            [0, 1, 600, 5_000].map(|compaction| level_of(Enough, Free { all: 1_000, compaction }, 1_000));
        assert_eq!(levels, [Enough, Low, Routes, Routes]);
    }

    #[test]
    fn a_disk_that_is_too_small_refuses_what_takes_space_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskSpace::new(dir.path(), u64::MAX);
        assert_eq!(space.admit(SpaceLevel::Enough), Ok(()), "no check so far");
        let free = space.check().unwrap();
        assert!(free.is_low && free.free > 0, "{free:?}");
        let refused = space.admit(SpaceLevel::Enough).unwrap_err().to_string();
        assert!(refused.contains("storage.reserve_mib"), "{refused}");
        assert_eq!(space.admit(SpaceLevel::Nothing), Ok(()));
        assert_eq!(space.spare(SpaceLevel::Enough), 0);
        assert!(space.spare(SpaceLevel::Nothing) > 0);
        let all = DiskSpace::new(dir.path(), 0);
        assert!(!all.check().unwrap().is_low);
        assert!(all.spare(SpaceLevel::Enough) > 0);
    }
}
