//! File system functions that the logs and the sled databases of a node need.

mod blobs;
mod database;

use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

pub use database::{Batch, Database};

/// Number of attempts, and the delay between them, to wait until sled releases its file: five seconds in all.
const RELEASE_TRIES: u32 = 1_000;
const RELEASE_PAUSE: Duration = Duration::from_millis(5);

/// Creates a directory and its parents with access for the owner only, because it will contain keys and messages. An
/// existing directory is not changed.
///
/// # Errors
/// An error of the file system.
pub fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns when the names in a directory are on disk.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Turns the error for a missing file into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Deletes a directory with its content, if it exists.
pub fn remove_folder(path: &Path) -> io::Result<()> {
    if_exists(std::fs::remove_dir_all(path)).map(drop)
}

/// Waits until an earlier database of this process has released `file`. sled's own threads do this shortly after the
/// database was closed. A missing file counts as released. Blocks for at most five seconds.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`] if another process holds the file; otherwise an error of the file system.
pub fn await_release(file: &Path) -> io::Result<()> {
    let Ok(file) = File::open(file) else { return Ok(()) };
    for _ in 0..RELEASE_TRIES {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => std::thread::sleep(RELEASE_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::ErrorKind::WouldBlock.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_awaited_until_it_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        await_release(&path).unwrap();
        let held = File::create(&path).unwrap();
        held.lock().unwrap();
        let waiting = std::thread::spawn({
            let path = path.clone();
            move || await_release(&path)
        });
        assert!(!waiting.is_finished());
        held.unlock().unwrap();
        waiting.join().unwrap().unwrap();
    }
}
