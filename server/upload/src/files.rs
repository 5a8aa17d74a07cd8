//! The directory with the files of this node. A file has its id as its name. Until it is complete and on disk,
//! the number of the attempt and `.part` follow, so an attempt is not hindered by what an earlier one has left.

mod verified;

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{Notify, Semaphore};
use tokio::task::spawn_blocking;

use althing_cluster::descriptors::Connection;
use althing_cluster::durable::create_private;
use althing_cluster::node_id::NodeId;
use althing_proto::time::Timestamp;
use althing_storage::{DiskFile, UploadId};

use super::checksums::Checksums;
use super::slot;
use verified::{DAMAGED, Paths};

/// The file that names the directory's store, and lists the files that this store has never known.
pub(super) const CLAIM_FILE: &str = "unknown-files.txt";

/// The ending of incomplete files.
const PART: &str = "part";

/// Maximum number of files that are open for a moment. They may take file descriptors of the reserve, which has at least 64.
const MAX_OPEN_FILES: usize = 16;

/// The directory.
#[derive(Debug)]
pub(super) struct Files {
    directory: PathBuf,
    open_files: Arc<Semaphore>,
    damage_found: Notify,
}

impl Files {
    pub(super) fn new(directory: PathBuf) -> Self {
        Files { directory, open_files: Arc::new(Semaphore::new(MAX_OPEN_FILES)), damage_found: Notify::new() }
    }

    /// Its path, for logs.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates the directory if it does not exist. Only the owner has access to it.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn prepare(&self) -> io::Result<()> {
        let directory = self.directory.clone();
        spawn_blocking(move || create_private(&directory)).await?
    }

    fn path(&self, id: &UploadId) -> PathBuf {
        self.directory.join(slot::id_text(id))
    }

    /// Bytes that are free on the disk.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn free(&self) -> io::Result<u64> {
        let directory = self.directory.clone();
        let stat = spawn_blocking(move || rustix::fs::statvfs(&directory)).await??;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Runs `work`, which opens a file, in a thread that may block. It waits while [`MAX_OPEN_FILES`] others run.
    async fn with_descriptor<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permit = Arc::clone(&self.open_files).acquire_owned().await.map_err(io::Error::other)?;
        spawn_blocking(move || {
            // The work goes on if its request is cancelled, so the permit belongs to the thread.
            let _permit = permit;
            work()
        })
        .await?
    }

    /// Begins to write a file. `attempt` is a random number.
    ///
    /// # Errors
    /// [`ErrorKind::ResourceBusy`] if only the reserve of file descriptors is left; other errors of the file system.
    pub(super) async fn create(&self, id: &UploadId, attempt: u64) -> io::Result<NewFile> {
        let paths = self.paths(id);
        self.with_descriptor(move || {
            let part = paths.content.with_extension(format!("{attempt:016x}.{PART}"));
            let file = std::fs::File::create_new(&part)?;
            let part = Part(part);
            // The file stays open as long as the client likes, as its connection does.
            if !Connection::Client.admits(&file) {
                return Err(ErrorKind::ResourceBusy.into());
            }
            Ok(NewFile { paths, part, file: File::from_std(file), checksums: Checksums::default() })
        })
        .await
    }

    /// Returns when a new file is on disk under its final name.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`] if there is such a file; other errors of the file system.
    pub(super) async fn finish(&self, new: NewFile) -> io::Result<()> {
        // Unlike `rename`, a link does not replace a file that another node has completed in a common directory.
        self.name(new, |part, paths| std::fs::hard_link(part, &paths.content)).await
    }

    /// As [`Files::finish`], in place of a file with this id if there is one.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn replace(&self, new: NewFile) -> io::Result<()> {
        let rename = |part: &Path, paths: &Paths| {
            paths.remove_checksums()?;
            std::fs::rename(part, &paths.content)
        };
        self.name(new, rename).await
    }

    async fn name(&self, new: NewFile, give_name: fn(&Path, &Paths) -> io::Result<()>) -> io::Result<()> {
        let NewFile { paths, part, mut file, checksums } = new;
        file.flush().await?;
        file.sync_all().await?;
        drop(file);
        let directory = self.directory.clone();
        self.with_descriptor(move || {
            give_name(part.path(), &paths)?;
            paths.write_checksums(checksums)?;
            std::fs::File::open(directory)?.sync_all()
        })
        .await
    }

    /// Whether a complete file is on this node.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn exists(&self, id: &UploadId) -> io::Result<bool> {
        fs::try_exists(self.path(id)).await
    }

    /// For each file, whether it is on this node with its size. A file that cannot be examined counts as missing.
    pub(super) async fn has_each(&self, files: &[DiskFile]) -> Vec<bool> {
        let wanted: Vec<_> = files.iter().map(|file| (self.path(&file.id), file.size)).collect();
        let has = |(path, size): (PathBuf, u64)| path.metadata().is_ok_and(|found| found.len() == size);
        let found = spawn_blocking(move || wanted.into_iter().map(has).collect::<Vec<bool>>()).await;
        found.unwrap_or_else(|_| vec![false; files.len()])
    }

    /// The complete files.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn list(&self) -> io::Result<Vec<UploadId>> {
        let mut entries = match fs::read_dir(&self.directory).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut ids = Vec::new();
        while let Some(entry) = entries.next_entry().await? {
            ids.extend(entry.file_name().to_str().and_then(slot::read_id));
        }
        Ok(ids)
    }

    /// Deletes a complete or damaged file if it exists. Returns `false` after a failure, which is logged.
    pub(super) async fn delete(&self, id: &UploadId) -> bool {
        let paths = self.paths(id);
        // The checksums go first, because only the other two are found again after a failure.
        remove(&paths.checksums).await && remove(&paths.damaged()).await && remove(&paths.content).await
    }

    /// The complete and the damaged files, with their times.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn list_with_times(&self) -> io::Result<Vec<ListedFile>> {
        let mut files = Vec::new();
        let is_wanted = |path: &Path| path.extension().is_none_or(|ending| ending == DAMAGED);
        self.visit(is_wanted, |_, file| files.push(file)).await?;
        Ok(files)
    }

    /// Deletes the incomplete files for whose time `is_old` is true.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub(super) async fn delete_incomplete(&self, is_old: impl Fn(Timestamp) -> bool) -> io::Result<()> {
        let mut parts = Vec::new();
        let is_part = |path: &Path| path.extension().is_some_and(|ending| ending == PART);
        self.visit(is_part, |path, file| parts.push((path, file.written))).await?;

        for (path, _) in parts.into_iter().filter(|(_, written)| is_old(*written)) {
            remove(&path).await;
        }
        Ok(())
    }

    /// Calls `found` for each of the server's files whose path `is_wanted`.
    async fn visit(
        &self,
        is_wanted: fn(&Path) -> bool,
        mut found: impl FnMut(PathBuf, ListedFile),
    ) -> io::Result<()> {
        let mut entries = match fs::read_dir(&self.directory).await {
            // Nobody has uploaded a file to this node yet.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        while let Some(entry) = entries.next_entry().await? {
            let path = entry.path();
            // Other files in the directory do not belong to the server.
            let id = path.file_name().and_then(|name| slot::read_id(name.to_str()?.split('.').next()?));
            let Some(id) = id else { continue };
            if !is_wanted(&path) {
                continue;
            }

            // Skipping a file for any other error would take it off the claim's list.
            let changed = match entry.metadata().await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                metadata => metadata?.modified()?,
            };
            let age = changed.duration_since(UNIX_EPOCH).unwrap_or_default();
            found(path, ListedFile { id, written: Timestamp::from_millis(0).after(age) });
        }
        Ok(())
    }

    /// The text of [`CLAIM_FILE`], if it exists.
    ///
    /// # Errors
    /// Other errors of the file system.
    pub(super) async fn read_claim(&self) -> io::Result<Option<String>> {
        match fs::read(self.directory.join(CLAIM_FILE)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(String::from_utf8_lossy_owned(bytes?))),
        }
    }

    /// Replaces [`CLAIM_FILE`] atomically. Nodes can share the directory, so each has its own temporary file.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn write_claim(&self, text: String, node: NodeId) -> io::Result<()> {
        let path = self.directory.join(CLAIM_FILE);
        let directory = self.directory.clone();
        self.with_descriptor(move || {
            let temporary = path.with_extension(format!("{node}.new"));
            let mut file = std::fs::File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;

            std::fs::rename(temporary, path)?;
            std::fs::File::open(directory)?.sync_all()
        })
        .await
    }
}

/// A file in the directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListedFile {
    pub(super) id: UploadId,
    /// When it was last changed, by the system clock.
    pub(super) written: Timestamp,
}

async fn remove(path: &Path) -> bool {
    match fs::remove_file(path).await {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(
                path = %path.display(),
                %error,
                "cannot delete an uploaded file; it will be retried"
            );
            false
        }
        _ => true,
    }
}

/// A file that is being written. It is deleted if this value is dropped before [`Files::finish`] has returned.
#[derive(Debug)]
pub(super) struct NewFile {
    paths: Paths,
    part: Part,
    file: File,
    checksums: Checksums,
}

impl NewFile {
    /// Appends bytes.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksums.update(bytes);
        self.file.write_all(bytes).await
    }
}

/// Deletes the incomplete file when it is dropped.
#[derive(Debug)]
struct Part(PathBuf);

impl Part {
    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // To delete a large file takes a moment. Without a runtime, the process ends, and the next one deletes it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || std::fs::remove_file(path));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn eventually(condition: impl Fn() -> bool) {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn a_file_is_there_when_it_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().join("a/b"));
        files.prepare().await.unwrap();
        let id = [0xab; 16];
        let count = || std::fs::read_dir(files.directory()).unwrap().count();
        let mut new = files.create(&id, 1).await.unwrap();
        new.write(b"hello ").await.unwrap();
        drop(new);
        eventually(|| count() == 0).await;
        let mut new = files.create(&id, 2).await.unwrap();
        new.write(b"hello ").await.unwrap();
        new.write(b"world").await.unwrap();
        assert!(!files.exists(&id).await.unwrap());
        files.finish(new).await.unwrap();
        // The file, and the folder of the checksums.
        eventually(|| count() == 2).await;
        assert_eq!(files.read(&id, 3, 100).await.unwrap().unwrap(), "lo world");
        assert_eq!(files.read(&id, 0, 5).await.unwrap().unwrap(), "hello");
        let again = files.create(&id, 3).await.unwrap();
        assert_eq!(files.finish(again).await.unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(files.read(&id, 0, 5).await.unwrap().unwrap(), "hello", "the first one stays");
        files.delete(&id).await;
        assert!(files.read(&id, 0, 5).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn only_files_of_the_server_are_listed() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        let done = "ab".repeat(16);
        let begun = format!("{}.07.part", "cd".repeat(16));
        for name in [&done, &begun, "notes.txt"] {
            std::fs::write(directory.path().join(name), "x").unwrap();
        }
        let listed = files.list_with_times().await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|file| file.id)), [[0xab; 16]]);

        let exists = |name: &str| directory.path().join(name).exists();
        files.delete_incomplete(|_| false).await.unwrap();
        assert!(exists(&begun));
        files.delete_incomplete(|_| true).await.unwrap();
        assert!(exists(&done) && exists("notes.txt") && !exists(&begun));
    }
}
