//! Snapshots as files, on their way from the leader to a node that needs entries which the log does not have any
//! more.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use openraft::RaftTypeConfig;
use openraft::alias::{SnapshotMetaOf, SnapshotOf};

use crate::disk::Gate;
use crate::store_log::Replica;

/// Prefix of the files of incoming snapshots.
pub(crate) const INCOMING: &str = "snapshot-from-";
/// Prefix of the files of outgoing snapshots.
pub(crate) const OUTGOING: &str = "snapshot-to-";

/// Number of bytes between two checks of the disk space.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// Interval between two lines in the log about a snapshot in progress.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Counts the bytes of a snapshot that a step is done with.
pub type Progress = Arc<AtomicU64>;

/// Runs a step of a snapshot, and calls `report` every [`REPORT_INTERVAL`] until it is done.
pub(crate) async fn with_reports<F: Future>(step: F, report: impl Fn()) -> F::Output {
    let mut step = Box::pin(step);
    loop {
        match tokio::time::timeout(REPORT_INTERVAL, &mut step).await {
            Ok(output) => return output,
            Err(_) => report(),
        }
    }
}

/// Writes a group's snapshots to files and reads them.
#[async_trait]
pub trait Spool<C: RaftTypeConfig>: Clone + Send + Sync + 'static {
    /// The data of a snapshot in the group's state machine.
    type Data: Send + Sync + 'static;

    /// The name of the file in the group's directory that taking a snapshot writes; `None` if it writes none.
    const FILE: Option<&'static str>;

    /// The replica whose rows can be streamed instead of spooled.
    fn streamed_replica(&self) -> Option<&dyn Replica> {
        None
    }

    /// Writes a snapshot to `file`. It may be later than the given one, so its metadata is returned.
    ///
    /// # Errors
    /// An error of the file, or of the store.
    async fn write(
        &self,
        snapshot: SnapshotOf<C, Self::Data>,
        file: SpoolFile,
    ) -> io::Result<(SnapshotMetaOf<C>, SpoolFile)>;

    /// Reads a received file. The file belongs to the returned value from now on. An installation that can take long
    /// counts its bytes in `progress`.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] for a file that is no snapshot.
    async fn read(&self, file: PathBuf, progress: Progress) -> io::Result<Self::Data>;
}

/// The file of an outgoing snapshot. It is deleted when this value is dropped, and leaves the disk space free that
/// other data needs.
#[derive(Debug)]
pub struct SpoolFile {
    file: File,
    path: PathBuf,
    space: Gate,
    /// Number of bytes that may be written before the next check of the disk space.
    allowed: u64,
    written: Arc<AtomicU64>,
}

impl SpoolFile {
    /// Creates a file, if there is space for about `bytes`. A write fails if it would leave less space than `space`
    /// needs. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`], or an error of the file system.
    pub(crate) fn create(path: &Path, space: Gate, bytes: u64) -> io::Result<Self> {
        let spare = space.spare();
        if spare < bytes.max(SPACE_CHECK_BYTES) {
            return Err(no_space(format_args!(
                "the last one took {bytes} bytes, and there is room for {spare}"
            )));
        }
        let file = File::options().read(true).write(true).create_new(true).open(path)?;
        Ok(SpoolFile { file, path: path.to_owned(), space, allowed: 0, written: Arc::default() })
    }

    /// The number of written bytes. It can still be read after this value was dropped.
    pub(crate) fn written(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.written)
    }

    /// Opens the file for reading, from its beginning.
    ///
    /// # Errors
    /// An error of the file system.
    pub(crate) fn reader(&self) -> io::Result<File> {
        File::open(&self.path)
    }
}

impl Write for SpoolFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let wanted = bytes.len() as u64;
        if self.allowed < wanted {
            self.allowed = self.space.spare().min(SPACE_CHECK_BYTES.max(wanted));
        }
        if self.allowed < wanted {
            let written = self.written.load(Ordering::Relaxed);
            return Err(no_space(format_args!("it ends at {written} bytes")));
        }
        let written = self.file.write(bytes)?;
        self.allowed -= written as u64;
        self.written.fetch_add(written as u64, Ordering::Relaxed);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        // The next start deletes files that remain.
        let _left = remove_large_file(&self.path);
    }
}

/// Deletes a file without blocking: the file system can take seconds to free a large one, so another thread does that.
pub(super) fn remove_large_file(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    std::fs::remove_file(path)?;
    // Truncated, because the caller may close its own descriptor last.
    std::thread::Builder::new().name("file-removal".to_owned()).spawn(move || file.set_len(0)).map(drop)
}

fn no_space(why: std::fmt::Arguments<'_>) -> io::Error {
    let why = format!("this node's disk has no room for a second copy of its store: {why}");
    io::Error::new(io::ErrorKind::StorageFull, why)
}

/// Deletes the files of transfers that a crash has interrupted. Blocks.
///
/// # Errors
/// An error of the file system.
pub(crate) fn remove_left_over(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(INCOMING) || name.starts_with(OUTGOING) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SpaceLevel;
    use crate::disk::tests::TestDisk;

    #[test]
    fn a_snapshot_leaves_the_disk_the_space_that_others_need() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(format!("{OUTGOING}7"));
        let disk = TestDisk::new(SpaceLevel::Enough);
        disk.set_spare(2 * SPACE_CHECK_BYTES + 5);
        let space = Gate::new(Some(disk.clone()), SpaceLevel::Enough);
        let none = SpoolFile::create(&path, space.clone(), 2 * SPACE_CHECK_BYTES + 6).unwrap_err();
        assert_eq!((none.kind(), path.exists()), (io::ErrorKind::StorageFull, false));
        let mut file = SpoolFile::create(&path, space, 2 * SPACE_CHECK_BYTES + 5).unwrap();
        let part = vec![7; 1 << 20];
        let mut written = 0;
        let refused = loop {
            match file.write_all(&part) {
                Ok(()) => written += part.len() as u64,
                Err(error) => break error,
            }
            disk.set_spare(2 * SPACE_CHECK_BYTES + 5 - written);
        };
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert_eq!(
            (written, file.written().load(Ordering::Relaxed)),
            (2 * SPACE_CHECK_BYTES, 2 * SPACE_CHECK_BYTES)
        );
        assert_eq!(std::fs::metadata(&path).unwrap().len(), written);
        drop(file);
        assert!(!path.exists());
    }

    #[test]
    fn what_a_crash_has_left_goes_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["snapshot-to-1-2", "snapshot-from-3-4", "store.snapshot"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        remove_left_over(dir.path()).unwrap();
        let left: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["store.snapshot"]);
    }
}
