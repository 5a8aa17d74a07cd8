//! The objects of a repository. Each is small enough for memory, and for a single request.
//!
//! Some buckets refuse to replace an object, and so reject the retry after a lost response. After a refused write, the writer
//! therefore reads the object. An entry counts as written if its bytes are equal. Encryption changes a part's bytes in each
//! attempt, so a part counts if it is undamaged as far as the server can tell without the private key.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;

use althing_cluster::durable::{create_private, if_exists};

use super::packing::is_intact;
use crate::backup::destination::{Destination, Entry as Object};
use crate::backup::partial::{PartialFile, explain_read_only};
use crate::backup::s3_client::{RANGE_BYTES, is_unanswered};
use crate::backup::space::{DataDisk, GuardedFile, mount_point_of};

/// Number of objects that a restore downloads concurrently. Most are small, so their latency is what counts.
pub(super) const PARALLEL_READS: usize = 8;

/// The content of a folder.
#[derive(Debug, Default)]
pub(in crate::backup) struct Listing {
    pub(super) objects: Vec<Object>,
    pub(super) folders: Vec<String>,
}

/// The object with one part of an uploaded file.
pub(in crate::backup) struct FilePart {
    pub(super) path: String,
    pub(super) bytes: Bytes,
}

/// A place for objects. Paths are relative, and separated by slashes.
pub(in crate::backup) trait Objects: Send + Sync {
    /// The path or URL that operators see.
    fn location(&self, path: &str) -> String;

    /// A folder that does not exist is empty. The root is `""`.
    fn list(&self, folder: &str) -> anyhow::Result<Listing>;

    fn has(&self, path: &str) -> anyhow::Result<bool>;

    /// `None` if there is no such object.
    fn get(&self, path: &str) -> anyhow::Result<Option<Bytes>>;

    /// Writes an object completely or not at all.
    fn put(&self, path: &str, bytes: Bytes) -> anyhow::Result<()>;

    /// Succeeds for an object that does not exist.
    fn delete(&self, path: &str) -> anyhow::Result<()>;

    fn is_on_data_disk(&self) -> bool {
        false
    }

    /// Fails if the place itself has disappeared, as a folder does whose disk is not mounted.
    fn ensure_present(&self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Where the file system of a folder is mounted.
    fn mount_point(&self) -> anyhow::Result<Option<PathBuf>> {
        Ok(None)
    }

    /// Whether a write may fail because the object exists, as it does under a bucket's retention policy.
    fn may_refuse_overwrites(&self) -> bool {
        true
    }

    /// Writes an entry of a chain, and reads it back.
    fn put_verified(&self, path: &str, bytes: Bytes) -> anyhow::Result<()> {
        if let Err(error) = put_bounded(self, path, &bytes) {
            // The response to an earlier attempt may have been lost.
            return if stored_despite(self, path, &error) == Some(bytes) { Ok(()) } else { Err(error) };
        }

        // The retry has another name, so nothing would replace a damaged entry.
        read_back(self, path, &bytes).inspect_err(|_| {
            let _expires_with_its_chain = self.delete(path);
        })
    }

    /// Writes parts of uploaded files, and reads them back. Returns a result for each.
    fn put_parts(&self, parts: &[FilePart]) -> Vec<anyhow::Result<()>> {
        parts.iter().map(|part| put_part(self, part)).collect()
    }

    /// Reads a few objects concurrently.
    fn get_all(&self, paths: &[String]) -> anyhow::Result<Vec<Option<Bytes>>> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for path in paths {
                let get =
                    move || self.get(path).with_context(|| format!("cannot read {}", self.location(path)));
                threads.push(std::thread::Builder::new().spawn_scoped(scope, get)?);
            }
            threads
                .into_iter()
                .map(|thread| thread.join().map_err(|_| anyhow!("a download was aborted"))?)
                .collect()
        })
    }
}

/// Errors name only the top folder, so that they stay the same while different objects fail.
fn top_folder(objects: &(impl Objects + ?Sized), path: &str) -> String {
    objects.location(path.split('/').next().unwrap_or_default())
}

fn put_bounded(objects: &(impl Objects + ?Sized), path: &str, bytes: &Bytes) -> anyhow::Result<()> {
    ensure!(bytes.len() <= RANGE_BYTES, "an object for {} is too large", top_folder(objects, path));
    objects.put(path, bytes.clone()).with_context(|| format!("cannot write to {}", top_folder(objects, path)))
}

fn read_back(objects: &(impl Objects + ?Sized), path: &str, bytes: &Bytes) -> anyhow::Result<()> {
    let stored =
        objects.get(path).with_context(|| format!("cannot read back from {}", top_folder(objects, path)))?;
    ensure!(stored.as_ref() == Some(bytes), "{} differs from what was just written", objects.location(path));
    Ok(())
}

/// The object that a failed write may have been refused for. Providers share no error code for that: they use 400, 403 and 409.
fn stored_despite(objects: &(impl Objects + ?Sized), path: &str, error: &anyhow::Error) -> Option<Bytes> {
    if !objects.may_refuse_overwrites() || is_unanswered(error) {
        return None;
    }
    // If this fails too, the caller reports the error of the write.
    objects.get(path).unwrap_or_default()
}

/// A part keeps its name in each attempt and for each writer. Encryption changes its bytes, so an earlier copy cannot be compared.
fn put_part(objects: &(impl Objects + ?Sized), part: &FilePart) -> anyhow::Result<()> {
    let Err(error) = put_bounded(objects, &part.path, &part.bytes) else {
        return read_back(objects, &part.path, &part.bytes);
    };
    match stored_despite(objects, &part.path, &error) {
        Some(stored) if is_intact(&stored) => Ok(()),
        _ => Err(error),
    }
}

/// A repository in a folder or a bucket.
pub(in crate::backup) struct Repository {
    pub(in crate::backup) destination: Destination,
    /// The disk that must not be filled.
    pub(in crate::backup) data_disk: Option<DataDisk>,
}

fn list_folder(folder: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in if_exists(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        match if_exists(fs::metadata(entry.path()))? {
            Some(found) if found.is_dir() => listing.folders.push(name),
            Some(found) => listing.objects.push(Object { name, size: found.len() }),
            None => {}
        }
    }
    listing.objects.sort_unstable();
    Ok(listing)
}

/// Creates a folder and its parents, so that they survive a power cut.
fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let Some(parent) = folder.parent() else { return Ok(()) };

    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    create_folder(parent)?;
    create_private(folder)?;
    File::open(parent)?.sync_all()
}

impl Objects for Repository {
    fn location(&self, path: &str) -> String {
        self.destination.location(path)
    }

    fn ensure_present(&self) -> anyhow::Result<()> {
        if let Destination::Folder(root) = &self.destination {
            ensure!(
                root.try_exists().with_context(|| format!("cannot read {}", root.display()))?,
                "{} has disappeared: mount its disk, or create the folder to start over",
                root.display()
            );
        }
        Ok(())
    }

    fn is_on_data_disk(&self) -> bool {
        let (Destination::Folder(root), Some(disk)) = (&self.destination, &self.data_disk) else {
            return false;
        };
        File::open(root).and_then(|folder| disk.contains(&folder)).unwrap_or(false)
    }

    fn mount_point(&self) -> anyhow::Result<Option<PathBuf>> {
        let Destination::Folder(root) = &self.destination else { return Ok(None) };
        mount_point_of(root).map(Some).with_context(|| format!("cannot read {}", root.display()))
    }

    /// In a folder, a file that exists after a failed write may not have reached the disk.
    fn may_refuse_overwrites(&self) -> bool {
        matches!(self.destination, Destination::Bucket(_))
    }

    /// Most files are small, so the latency of their requests is what counts.
    fn put_parts(&self, parts: &[FilePart]) -> Vec<anyhow::Result<()>> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for part in parts {
                threads.push(std::thread::Builder::new().spawn_scoped(scope, move || put_part(self, part)));
            }
            threads
                .into_iter()
                .map(|thread| thread?.join().map_err(|_| anyhow!("an upload was aborted"))?)
                .collect()
        })
    }

    fn list(&self, folder: &str) -> anyhow::Result<Listing> {
        let failed = || format!("cannot list {}", self.location(folder));
        let bucket = match &self.destination {
            Destination::Folder(root) => return list_folder(&root.join(folder)).with_context(failed),
            Destination::Bucket(bucket) => bucket,
        };
        let prefix = if folder.is_empty() { bucket.key("") } else { bucket.key(folder) + "/" };
        let found = bucket.client().list_with_folders(&prefix).with_context(failed)?;
        // Some tools create an empty object with the name of the folder.
        let name = |key: &str| {
            let name = key.strip_prefix(&prefix)?.trim_end_matches('/');
            (!name.is_empty()).then(|| name.to_owned())
        };
        let objects =
            found.objects.iter().filter_map(|it| Some(Object { name: name(&it.key)?, size: it.size }));
        Ok(Listing {
            objects: objects.collect(),
            folders: found.folders.iter().filter_map(|key| name(key)).collect(),
        })
    }

    fn has(&self, path: &str) -> anyhow::Result<bool> {
        Ok(match &self.destination {
            Destination::Folder(root) => root.join(path).try_exists()?,
            Destination::Bucket(bucket) => bucket.client().find(&bucket.key(path))?.is_some(),
        })
    }

    fn get(&self, path: &str) -> anyhow::Result<Option<Bytes>> {
        let root = match &self.destination {
            Destination::Folder(root) => root,
            Destination::Bucket(bucket) => return bucket.client().get(&bucket.key(path)),
        };
        let Some(file) = if_exists(File::open(root.join(path)))? else { return Ok(None) };
        let mut bytes = Vec::new();
        file.take(RANGE_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(Some(bytes.into()))
    }

    fn put(&self, path: &str, bytes: Bytes) -> anyhow::Result<()> {
        let path = match &self.destination {
            Destination::Folder(root) => root.join(path),
            Destination::Bucket(bucket) => return bucket.client().put(&bucket.key(path), bytes),
        };
        path.parent().map_or(Ok(()), create_folder).map_err(explain_read_only)?;
        let partial = PartialFile::make(&path, true)?;
        GuardedFile::new(&partial.file, self.data_disk.as_ref()).write_all(&bytes)?;
        partial.finish()
    }

    fn delete(&self, path: &str) -> anyhow::Result<()> {
        let root = match &self.destination {
            Destination::Folder(root) => root,
            Destination::Bucket(bucket) => return bucket.delete(path),
        };
        if_exists(fs::remove_file(root.join(path)))?;
        for folder in Path::new(path).ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty()) {
            // As in a bucket, a folder disappears with its last object. This fails for one that is not empty.
            if fs::remove_dir(root.join(folder)).is_err() {
                break;
            }
        }
        Ok(())
    }
}
