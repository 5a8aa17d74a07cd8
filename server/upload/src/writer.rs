//! Writes a new file: an upload, a copy from another node, or a file of a backup. All of them share the space on the disk.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, UploadId};

use super::Uploads;
use super::checksums::Checksums;
use super::files::{Files, NewFile};
use super::http::Refusal;

/// Bytes after which a writer looks at the free space again. The store and other nodes may write to the same disk.
const DISK_CHECK_BYTES: u64 = 8 << 20;

/// Size of the pieces in which a file is read for its digest.
const DIGEST_PIECE_BYTES: usize = 256 * 1024;

/// The SHA-256 of a file.
pub(super) type Digest = [u8; SHA256_OUTPUT_LEN];

/// How much of the disk is promised to the files that are being written.
#[derive(Default)]
pub(super) struct DiskLedger(Arc<Mutex<Sums>>);

#[derive(Default)]
struct Sums {
    /// Bytes that are still to be written.
    promised_bytes: u64,
    /// Bytes that all writers have written so far.
    written_bytes: u64,
}

impl DiskLedger {
    /// Promises `bytes`, if `reserve_bytes` stay free when all files are complete.
    async fn promise(
        &self,
        files: &Files,
        bytes: u64,
        reserve_bytes: u64,
    ) -> Result<SpaceReservation, Refusal> {
        let written_before = self.0.lock().written_bytes;
        let free = files.free().await?;
        let mut sums = self.0.lock();
        // Data that was written meanwhile is no longer promised, and may not show in `free` yet.
        let taken = sums.promised_bytes + (sums.written_bytes - written_before);
        if free.saturating_sub(taken) < reserve_bytes.saturating_add(bytes) {
            return Err(Refusal::DiskFull);
        }
        sums.promised_bytes += bytes;
        Ok(SpaceReservation { sums: Arc::clone(&self.0), bytes })
    }
}

/// Space on the disk, until it is written or this value is dropped.
struct SpaceReservation {
    sums: Arc<Mutex<Sums>>,
    bytes: u64,
}

impl SpaceReservation {
    fn note_written(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        let mut sums = self.sums.lock();
        sums.promised_bytes -= bytes;
        sums.written_bytes += bytes;
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.sums.lock().promised_bytes -= self.bytes;
    }
}

/// A file that is being written. It is deleted if this value is dropped.
pub(super) struct FileWriter {
    id: UploadId,
    file: NewFile,
    promise: SpaceReservation,
    hash: Context,
    reserve_bytes: u64,
    /// Bytes since the last look at the free space.
    unchecked_bytes: u64,
}

impl FileWriter {
    /// Begins a file, if the disk has space for it and for the others that are being written.
    ///
    /// # Errors
    /// [`Refusal::DiskFull`], [`Refusal::Busy`] without a file descriptor, or an error of the file system.
    pub(super) async fn begin(node: &NodeContext, new: DiskFile) -> Result<Self, Refusal> {
        let uploads = node.state::<Uploads>();
        // The store refuses new messages when only the reserve is left, so files leave as much again.
        let reserve_bytes = node.config().storage.reserve_bytes().saturating_mul(2);
        let reserve_bytes = reserve_bytes.saturating_add(node.storage.engine.compaction_bytes());
        let promise = match uploads.disk.promise(&uploads.files, new.size, reserve_bytes).await {
            // A node that offers no uploads gets copies all the same.
            Err(Refusal::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                uploads.files.prepare().await?;
                uploads.disk.promise(&uploads.files, new.size, reserve_bytes).await?
            }
            promise => promise?,
        };
        let attempt = node.random().map(u64::from_be_bytes).ok_or(Refusal::Unavailable)?;
        let file = uploads.files.create(&new.id, attempt).await?;
        let hash = Context::new(&SHA256);
        Ok(FileWriter { id: new.id, file, promise, hash, reserve_bytes, unchecked_bytes: 0 })
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// [`Refusal::DiskFull`], or an error of the file system.
    pub(super) async fn write(&mut self, node: &NodeContext, bytes: &[u8]) -> Result<(), Refusal> {
        self.file.write(bytes).await?;
        self.hash.update(bytes);
        self.promise.note_written(bytes.len() as u64);
        self.unchecked_bytes += bytes.len() as u64;
        if self.unchecked_bytes >= DISK_CHECK_BYTES {
            self.unchecked_bytes = 0;
            if node.state::<Uploads>().files.free().await? < self.reserve_bytes {
                return Err(Refusal::DiskFull);
            }
        }
        Ok(())
    }

    /// Returns when the file is flushed under its name. The same file may have arrived on another way meanwhile.
    ///
    /// # Errors
    /// [`Refusal::Used`] if a file with this id has another content; an error of the file system.
    pub(super) async fn finish(self, node: &NodeContext) -> Result<Digest, Refusal> {
        let Uploads { files, surveys, .. } = node.state::<Uploads>();
        let digest = finish_digest(self.hash);

        match files.finish(self.file).await.map_err(Refusal::from) {
            Err(Refusal::Used) if digest_of(files, &self.id).await? == digest => Ok(digest),
            Err(refusal) => Err(refusal),
            Ok(()) => {
                surveys.note_arrival(self.id);
                Ok(digest)
            }
        }
    }

    /// As [`FileWriter::finish`], in place of a file with this id if there is one.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) async fn replace(self, node: &NodeContext) -> Result<Digest, Refusal> {
        node.state::<Uploads>().files.replace(self.file).await?;
        Ok(finish_digest(self.hash))
    }
}

/// The digest of a file on this node.
///
/// # Errors
/// An error of the file system.
pub(super) async fn digest_of(files: &Files, id: &UploadId) -> io::Result<Digest> {
    Ok(examine(files, id).await?.ok_or(io::ErrorKind::NotFound)?.digest)
}

/// The result of reading a whole file.
pub(super) struct Content {
    pub(super) size: u64,
    pub(super) digest: Digest,
    pub(super) checksums: Checksums,
}

/// Reads a whole file. `None` if it is not on this node, or is damaged.
///
/// # Errors
/// Other errors of the file system.
pub(super) async fn examine(files: &Files, id: &UploadId) -> io::Result<Option<Content>> {
    let mut hash = Context::new(&SHA256);
    let mut checksums = Checksums::default();
    let mut size = 0;
    while let Some(piece) = files.read(id, size, DIGEST_PIECE_BYTES).await? {
        hash.update(&piece);
        checksums.update(&piece);
        size += piece.len() as u64;
        if piece.len() < DIGEST_PIECE_BYTES {
            return Ok(Some(Content { size, digest: finish_digest(hash), checksums }));
        }
    }
    Ok(None)
}

fn finish_digest(hash: Context) -> Digest {
    hash.finish().as_ref().try_into().unwrap_or_default()
}
