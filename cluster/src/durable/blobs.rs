//! Syncs sled's blob files. sled writes each page above 128 KiB to a separate file, and never syncs it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::platform::WriteWatch;

/// After this time, the kernel has written a file to disk by itself (`vm.dirty_expire_centisecs`, 30 s).
const WRITEBACK_DELAY: Duration = Duration::from_mins(10);
/// A file gets the time of the kernel's last clock tick, which is slightly in the past.
const CLOCK_TICK: Duration = Duration::from_secs(1);

/// The folder `blobs/` of a database, with a record of the files that are not synced yet.
pub(super) struct Blobs {
    path: PathBuf,
    folder: File,
    unsynced: Mutex<Unsynced>,
}

struct Unsynced {
    /// Reports each file that sled has closed after writing, because listing a large folder at each flush would take
    /// too long. `None` if the system has no free watch; then the folder is listed.
    watch: Option<WriteWatch>,
    /// Files that were written before this time are synced.
    since: SystemTime,
}

impl Blobs {
    /// Starts to watch the folder, and syncs the files that a killed process may have left unsynced.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let watch = WriteWatch::open(&path).inspect_err(|error| {
            tracing::warn!(
                %error,
                "cannot create an inotify watch (fs.inotify.max_user_instances): disk flushes will be slower"
            );
        });
        Blobs::with(path, watch.ok().flatten())
    }

    fn with(path: PathBuf, watch: Option<WriteWatch>) -> io::Result<Self> {
        let mut unsynced = Unsynced { watch, since: SystemTime::now() - WRITEBACK_DELAY };
        let folder = File::open(&path)?;
        sync_recent(&path, &mut unsynced.since)?;
        folder.sync_all()?;
        Ok(Blobs { path, folder, unsynced: Mutex::new(unsynced) })
    }

    /// Returns when all files that sled has written so far are on disk, together with their directory entries. If
    /// there are none, this costs one system call.
    pub(super) fn sync(&self) -> io::Result<()> {
        // Hold the lock while syncing: a second caller must not return before the files of the first one are on disk.
        let mut unsynced = self.unsynced.lock();
        let written = unsynced.watch.as_ref().map_or(Ok(None), WriteWatch::written)?;
        let any = match written {
            Some(names) => {
                names.iter().try_for_each(|name| sync_file(&self.path.join(name)))?;
                !names.is_empty()
            }
            None => sync_recent(&self.path, &mut unsynced.since)?,
        };
        if any { self.folder.sync_all() } else { Ok(()) }
    }
}

/// Syncs the files that were written at `since` or later, and sets `since` to now. Returns whether there were any.
fn sync_recent(path: &Path, since: &mut SystemTime) -> io::Result<bool> {
    let now = SystemTime::now();
    let mut any = false;
    for file in path.read_dir()? {
        let file = file?;
        match file.metadata().and_then(|metadata| metadata.modified()) {
            // If the clock was set back, a new file looks old.
            Ok(modified) if modified < *since && *since <= now => {}
            Ok(_) => {
                sync_file(&file.path())?;
                any = true;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    *since = now - CLOCK_TICK;
    Ok(any)
}

/// Syncs a file. A missing file is no error, because sled removes files that it has replaced.
pub(super) fn sync_file(path: &Path) -> io::Result<()> {
    match File::open(path) {
        Ok(file) => file.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_watch_recent_files_are_found_by_their_time() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("1"), "left by a killed process").unwrap();
        let blobs = Blobs::with(dir.path().to_owned(), None).unwrap();
        blobs.sync().unwrap();
        let mut since = SystemTime::now();
        File::open(dir.path().join("1")).unwrap().set_modified(since - WRITEBACK_DELAY).unwrap();
        assert!(!sync_recent(dir.path(), &mut since).unwrap());
        since += WRITEBACK_DELAY;
        assert!(sync_recent(dir.path(), &mut since).unwrap(), "the clock was set back");
        std::fs::write(dir.path().join("2"), "new").unwrap();
        assert!(sync_recent(dir.path(), &mut since).unwrap());
    }
}
