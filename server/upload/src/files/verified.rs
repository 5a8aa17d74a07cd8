//! Reads files through their checksums. Downloads, copies and backups all read here, so none of them passes on damage.
//!
//! A damaged copy is renamed, and counts as missing from then on. It is deleted with its record, or when a good copy has arrived.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tracing::warn;

use althing_cluster::durable::{create_private, if_exists};
use althing_storage::UploadId;

use super::Files;
use crate::checksums::{self, BLOCK_BYTES, Checksums};
use crate::slot;

/// The folder with the checksums, and the beginning of the names in it.
const CHECKSUM_FOLDER: &str = "checksums.d";
const CHECKSUM_PREFIX: &str = "crc-";

/// The ending of damaged files.
pub(super) const DAMAGED: &str = "damaged";

/// The paths that belong to one file.
#[derive(Debug)]
pub(super) struct Paths {
    pub(super) content: PathBuf,
    pub(super) checksums: PathBuf,
}

/// The result of reading a part of a file.
enum Reading {
    Intact(Bytes),
    Missing,
    Mismatch,
}

impl Paths {
    pub(super) fn damaged(&self) -> PathBuf {
        self.content.with_extension(DAMAGED)
    }

    /// A file without checksums is from an earlier release or from the operator, and is read as it is.
    fn read(&self, from: u64, length: usize) -> io::Result<Reading> {
        let Some(mut file) = if_exists(File::open(&self.content))? else { return Ok(Reading::Missing) };
        let first_block = from / BLOCK_BYTES as u64;
        let skipped = (from % BLOCK_BYTES as u64) as usize;
        let wanted = (skipped + length).next_multiple_of(BLOCK_BYTES);

        file.seek(SeekFrom::Start(first_block * BLOCK_BYTES as u64))?;
        let mut blocks = Vec::with_capacity(wanted);
        file.take(wanted as u64).read_to_end(&mut blocks)?;
        if let Some(stored) = if_exists(File::open(&self.checksums))?
            && !checksums::verify(&stored, first_block, &blocks)?
        {
            return Ok(Reading::Mismatch);
        }

        // A slice would keep whole blocks in memory while a slow client waits, beyond its budget.
        if skipped == 0 && wanted == length {
            return Ok(Reading::Intact(blocks.into()));
        }
        let part = blocks.get(skipped..(skipped + length).min(blocks.len())).unwrap_or_default();
        Ok(Reading::Intact(Bytes::copy_from_slice(part)))
    }

    /// Reads again after a mismatch, without the checksums if they are what is damaged. The file may also have been replaced.
    fn read_again(&self, from: u64, length: usize) -> io::Result<Reading> {
        if fs::read(&self.checksums).is_ok_and(|encoded| !checksums::is_intact(&encoded)) {
            warn!(path = %self.checksums.display(), "the checksums of an uploaded file are damaged, and will be recomputed");
            self.remove_checksums()?;
        }
        self.read(from, length)
    }

    pub(super) fn remove_checksums(&self) -> io::Result<()> {
        if_exists(fs::remove_file(&self.checksums)).map(drop)
    }

    /// Stores the checksums of a good copy, which makes a damaged one useless.
    pub(super) fn write_checksums(&self, checksums: Checksums) -> io::Result<()> {
        self.checksums.parent().map_or(Ok(()), create_private)?;
        // Readers must not see a truncated file, which they would take for damaged.
        let file = File::options().write(true).create(true).truncate(false).open(&self.checksums)?;
        let encoded = checksums.encode();
        file.write_all_at(&encoded, 0)?;
        file.set_len(encoded.len() as u64)?;
        if_exists(fs::remove_file(self.damaged())).map(drop)
    }
}

impl Files {
    pub(super) fn paths(&self, id: &UploadId) -> Paths {
        let name = format!("{CHECKSUM_PREFIX}{}", slot::id_text(id));
        Paths { content: self.path(id), checksums: self.directory.join(CHECKSUM_FOLDER).join(name) }
    }

    /// Reads up to `length` bytes of a file, fewer only at its end. `None` if it is not on this node, or is damaged.
    ///
    /// # Errors
    /// Other errors of the file system.
    pub(crate) async fn read(&self, id: &UploadId, from: u64, length: usize) -> io::Result<Option<Bytes>> {
        let paths = self.paths(id);
        let read = move || match paths.read(from, length)? {
            Reading::Mismatch => paths.read_again(from, length),
            reading => Ok(reading),
        };
        match self.with_descriptor(read).await? {
            Reading::Intact(bytes) => Ok(Some(bytes)),
            Reading::Missing => Ok(None),
            Reading::Mismatch => self.set_aside(id).await.map(|()| None),
        }
    }

    /// Takes a damaged file out of use.
    ///
    /// # Errors
    /// An error of the file system.
    pub(crate) async fn set_aside(&self, id: &UploadId) -> io::Result<()> {
        let paths = self.paths(id);
        warn!(path = %paths.content.display(), "an uploaded file is damaged, and is set aside: check this node's disk");
        if_exists(tokio::fs::rename(&paths.content, paths.damaged()).await)?;
        self.damage_found.notify_one();
        Ok(())
    }

    /// Returns when a file has been set aside since the last call.
    pub(crate) async fn damage_found(&self) {
        self.damage_found.notified().await;
    }

    /// The files that are set aside.
    ///
    /// # Errors
    /// An error of the file system.
    pub(crate) async fn list_damaged(&self) -> io::Result<Vec<UploadId>> {
        let mut ids = Vec::new();
        let is_damaged = |path: &Path| path.extension().is_some_and(|ending| ending == DAMAGED);
        self.visit(is_damaged, |_, file| ids.push(file.id)).await?;
        Ok(ids)
    }

    /// For each file, the time since its checksums were last written; `None` if it has none.
    ///
    /// # Errors
    /// The task was cancelled.
    pub(crate) async fn checksum_ages(&self, ids: &[UploadId]) -> io::Result<Vec<Option<Duration>>> {
        let paths: Vec<PathBuf> = ids.iter().map(|id| self.paths(id).checksums).collect();
        let age = |path: &PathBuf| {
            let written = path.metadata().and_then(|metadata| metadata.modified()).ok()?;
            Some(SystemTime::now().duration_since(written).unwrap_or_default())
        };
        Ok(spawn_blocking(move || paths.iter().map(age).collect()).await?)
    }

    /// Stores the checksums of a file that is known to be good.
    ///
    /// # Errors
    /// An error of the file system.
    pub(crate) async fn store_checksums(&self, id: &UploadId, checksums: Checksums) -> io::Result<()> {
        let paths = self.paths(id);
        self.with_descriptor(move || paths.write_checksums(checksums)).await
    }
}
