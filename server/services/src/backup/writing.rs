//! Writes a backup, reads it back, and rotates older ones. The command and the schedule share this code, and all of it blocks.
//!
//! A backup is verified after encryption, so one pass checks the content, the encryption and the stored bytes. The server has no
//! recipient's private key, so it also encrypts each backup to a one-time key that it keeps only in memory.

use std::fs::File;
use std::io::{BufWriter, ErrorKind, Read, Seek as _, Write};
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use data_encoding::HEXLOWER;

use althing_base::config::AgeRecipients;
use althing_cluster::platform;
use althing_proto::time::Timestamp;
use althing_storage::{BackupRun, DiskFile, UploadId, UploadList};
use althing_upload::Absence;

use super::bucket::Bucket;
use super::destination::{Destination, ENCRYPTED_SUFFIX, MANIFEST_SUFFIX};
use super::encryption::{self, Keys};
use super::file::{BackupError, FilePiece, Head, Header, Reader, Totals, Writer};
use super::partial::PartialFile;
use super::rotation::{Limit, Manifest, Rotation};
use super::s3_client::PartSize;
use super::settings::Settings;
use super::space::{DataDisk, GuardedFile};

const NOT_WRITTEN: &str = "the backup cannot be written";
const NOT_VERIFIED: &str = "the backup failed verification";
const BUFFER_BYTES: usize = 256 << 10;
/// Maximum number of unreadable files that an error names.
const MAX_NAMED_FILES: usize = 5;
/// An upper bound for the framing of one batch of rows or one small file.
const FRAMING_BYTES: u64 = 128;

/// A backup of up to this many bytes does not fit into its upload.
#[derive(Debug, thiserror::Error)]
#[error("the backup needs about {} GiB, which is too large for this upload: use --no-files, or write it to a file", .0 >> 30)]
struct TooLarge(u64);

/// PURE: an upper bound for the stored size of a large backup, with its header, the framing of file pieces, and encryption.
fn stored_bytes(content_bytes: u64) -> u64 {
    content_bytes.saturating_add(content_bytes / 1_000)
}

/// The stage of a backup.
#[derive(Debug, Clone, Copy)]
pub enum Stage {
    /// Copying the rows.
    Rows(Totals),
    /// Copying the uploaded files: bytes so far, and in total.
    Files(u64, u64),
    /// Reading the backup back: bytes so far, and in total.
    Verifying(u64, u64),
}

/// The node that is backed up. Any error ends the backup.
pub trait Source {
    /// Opens a snapshot of the store. It may be called again after the last rows, to start over.
    fn begin(&mut self) -> anyhow::Result<Head>;
    /// The settings that a recovery keeps. `None` if the node's release does not report them.
    fn settings(&mut self) -> anyhow::Result<Option<Settings>> {
        Ok(None)
    }
    /// The next rows, or `None` after the last.
    fn rows(&mut self) -> anyhow::Result<Option<Bytes>>;
    /// The piece of `file` at the position `from`.
    fn piece(&mut self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>>;
    /// Reports progress, and fails if the backup was cancelled.
    fn advance(&mut self, stage: Stage) -> anyhow::Result<()>;
}

/// The settings of one backup.
pub struct Options {
    /// Whether to include uploaded files.
    pub has_files: bool,
    /// The keys to encrypt to, if any.
    pub recipients: AgeRecipients,
    /// `None` if the node's release does not describe its disk.
    pub data_disk: Option<DataDisk>,
}

/// A backup that was written to its end.
#[derive(Default)]
pub struct Written {
    /// Its header.
    pub head: Head,
    /// Its size.
    pub totals: Totals,
    /// Its path or URL. Empty for a stream.
    pub location: String,
    /// The uploaded files that its rows describe.
    pub uploads: UploadList,
    /// How many of these no node has.
    pub lost_files: u64,
    /// The effect on older backups.
    pub rotation: Rotation,
    rotation_error: Option<String>,
    unreadable: Vec<UploadId>,
    is_on_data_disk: bool,
    keys: Keys,
}

/// A number of uploaded files as text.
pub fn uploaded_files(files: u64) -> String {
    format!("{files} uploaded {}", if files == 1 { "file" } else { "files" })
}

impl Written {
    /// `false` if a later backup may have more files. Then this one replaces no other.
    pub fn is_complete(&self) -> bool {
        self.unreadable.is_empty()
    }

    /// The step that has failed although the backup can be restored.
    pub fn failure(&self) -> Option<String> {
        if self.is_complete() {
            return self.rotation_error.clone();
        }
        Some(format!("the backup can be restored, but is not complete: {}", self.unreadable_text()))
    }

    fn unreadable_text(&self) -> String {
        let names = self.unreadable.iter().take(MAX_NAMED_FILES).map(|id| HEXLOWER.encode(id));
        format!(
            "{} cannot be read from any node that is up ({}; the log names all): start the nodes that are down, or \
             replace or delete damaged files in the upload directory",
            uploaded_files(self.unreadable.len() as u64),
            Vec::from_iter(names).join(", ")
        )
    }

    /// Reads the stored bytes as a restore would: decrypts them, parses the rows and compares the checksum.
    fn verify(&self, source: &mut dyn Source, stored: &mut dyn Read) -> anyhow::Result<()> {
        let mut reader = Reader::open(encryption::plaintext(stored, &self.keys).map_err(BackupError::Io)?)?;
        while reader.next_rows()?.is_some() || reader.next_piece()?.is_some() {
            source.advance(Stage::Verifying(reader.totals().bytes, self.totals.bytes))?;
        }
        ensure!(
            *reader.head() == self.head && reader.totals() == self.totals,
            "another backup has overwritten it"
        );
        Ok(())
    }
}

/// Completes the record of a backup that has ended at `now`.
pub fn conclude(run: &mut BackupRun, result: &anyhow::Result<Written>, now: Timestamp) {
    run.ended = Some(now);
    match result {
        Ok(written) => {
            run.location.clone_from(&written.location);
            (run.accounts, run.files, run.bytes) =
                (written.totals.accounts, written.totals.files, written.totals.bytes);
            run.is_on_data_disk = written.is_on_data_disk;
            run.warning = written.failure().or_else(|| written.rotation.warning().map(str::to_owned));
        }
        Err(error) => run.error = Some(format!("{error:#}")),
    }
}

/// Whether verification has found damage, rather than failing to read.
fn is_damage(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<BackupError>() {
        Some(BackupError::Io(error)) => {
            matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        }
        other => other.is_some(),
    }
}

impl Options {
    /// Writes to an open file or pipe, without reading it back.
    ///
    /// # Errors
    /// The source or the file fails, or the backup would fill the data disk.
    pub fn write_stream(&self, source: &mut dyn Source, file: &File) -> anyhow::Result<Written> {
        let guarded = GuardedFile::new(file, self.data_disk.as_ref());
        let is_on_data_disk = guarded.disk.is_some();
        let written = self.encode(source, &mut BufWriter::with_capacity(BUFFER_BYTES, guarded), u64::MAX)?;
        Ok(Written { is_on_data_disk, ..written })
    }

    /// Writes a file, which gets its name once it is verified.
    ///
    /// # Errors
    /// As [`Options::write_stream`]. It also fails instead of replacing a better backup.
    pub fn write_file(
        &self,
        source: &mut dyn Source,
        path: &Path,
        may_replace: bool,
    ) -> anyhow::Result<Written> {
        let mut partial = PartialFile::make(path, may_replace)?;
        let location = path.display().to_string();
        let written = self.write_stream(source, &partial.file)?;
        partial.file.sync_all().context(NOT_WRITTEN)?;
        // Where the file system supports this, verification reads the disk instead of the page cache.
        platform::drop_from_cache(&partial.file);
        partial.file.rewind()?;
        written.verify(source, &mut partial.file).context(NOT_VERIFIED)?;
        if partial.replaces {
            ensure!(written.is_complete(), "{location} was not replaced: {}", written.unreadable_text());
            let loss = File::open(path).and_then(|mut old| self.manifest(&written).loss_since(&mut old));
            if let Some(loss) = loss.with_context(|| format!("{location} was not replaced"))? {
                bail!("{location} was not replaced: {loss}. If this is intended, delete it first");
            }
        }
        partial.finish()?;
        Ok(Written { location, ..written })
    }

    /// Writes and verifies a backup with a dated name. If it is complete, only `keep` backups stay.
    ///
    /// # Errors
    /// There is no new verified backup, and no older one was deleted.
    pub fn write_dated(
        &self,
        source: &mut dyn Source,
        destination: &Destination,
        keep: Option<usize>,
    ) -> anyhow::Result<Written> {
        self.write_and_rotate(source, destination, keep.map(Limit::of))
    }

    /// As [`Options::write_dated`], for a node that may doubt its clock.
    pub(super) fn write_and_rotate(
        &self,
        source: &mut dyn Source,
        destination: &Destination,
        limit: Option<Limit>,
    ) -> anyhow::Result<Written> {
        let is_encrypted = !self.recipients.keys.is_empty();
        let name =
            destination.prepare().context(NOT_WRITTEN)? + if is_encrypted { ENCRYPTED_SUFFIX } else { "" };
        let (mut written, unverified) = match destination {
            Destination::Folder(folder) => (self.write_file(source, &folder.join(&name), false)?, None),
            Destination::Bucket(bucket) => {
                let largest =
                    destination.backups().context(NOT_WRITTEN)?.iter().map(|entry| entry.size).max();
                let (written, size) = self.upload(source, bucket, &name, largest.unwrap_or(0))?;
                (written, Some(bucket.download(&name, size)))
            }
        };
        written.location = destination.location(&name);

        let manifest = self.manifest(&written);
        if is_encrypted {
            destination
                .put(&format!("{name}{MANIFEST_SUFFIX}"), &serde_json::to_vec(&manifest)?)
                .context(NOT_WRITTEN)?;
        }
        if let Some(mut object) = unverified
            && let Err(error) = written.verify(source, &mut object)
        {
            // An object that merely cannot be downloaded now is probably intact.
            let fate =
                if is_damage(&error) && destination.delete(&name).is_ok() { "deleted" } else { "kept" };
            return Err(error.context(format!("{NOT_VERIFIED}, and {} was {fate}", written.location)));
        }

        if let Some(limit) = limit
            && written.is_complete()
            && let Err(error) = written.rotation.run(destination, &name, &manifest, limit)
        {
            written.rotation_error =
                Some(format!("the backup is complete, but an older one cannot be deleted: {error:#}"));
        }
        Ok(written)
    }

    /// Uploads a backup, and returns it with its stored size. The part size must be chosen first, but the size of a backup is
    /// known only after its last row. If `expected_bytes` turns out too low, the upload starts over before it copies any file.
    fn upload(
        &self,
        source: &mut dyn Source,
        bucket: &Bucket,
        name: &str,
        expected_bytes: u64,
    ) -> anyhow::Result<(Written, u64)> {
        let mut attempt =
            |size: PartSize| bucket.upload(name, size, |out| self.encode(source, out, size.capacity()));
        attempt(PartSize::for_object(expected_bytes)).or_else(|error| match error.downcast_ref() {
            Some(&TooLarge(bytes)) if bytes <= PartSize::for_object(bytes).capacity() => {
                attempt(PartSize::for_object(bytes))
            }
            _ => Err(error),
        })
    }

    fn manifest(&self, written: &Written) -> Manifest {
        Manifest::new(&written.head, self.has_files, written.totals, written.lost_files)
    }

    fn encode(
        &self,
        source: &mut dyn Source,
        out: &mut dyn Write,
        max_bytes: u64,
    ) -> anyhow::Result<Written> {
        if self.recipients.keys.is_empty() {
            return self.copy(source, out, max_bytes);
        }
        let (mut encrypted, keys) = encryption::encrypt(out, &self.recipients).context(NOT_WRITTEN)?;
        let written = self.copy(source, &mut encrypted, max_bytes)?;
        // `finish` does not flush the last chunk, and a dropped buffer would hide the error.
        encrypted.finish().and_then(|out| out.flush()).context(NOT_WRITTEN)?;
        Ok(Written { keys, ..written })
    }

    /// Copies all rows, and then the uploaded files that they describe. Fails with [`TooLarge`] instead of exceeding `max_bytes`.
    fn copy(&self, source: &mut dyn Source, out: &mut dyn Write, max_bytes: u64) -> anyhow::Result<Written> {
        let header = Header { head: source.begin()?, settings: source.settings()? };
        let mut writer = Writer::begin(out, &header, self.has_files).context(NOT_WRITTEN)?;
        let mut written = Written { head: header.head, ..Written::default() };
        let mut row_bytes = 0;

        while let Some(rows) = source.rows()? {
            row_bytes += rows.len() as u64 + FRAMING_BYTES;
            // Rows beyond the limit are only measured.
            if stored_bytes(row_bytes) <= max_bytes {
                writer.rows(&rows).context(NOT_WRITTEN)?;
            }
            // Expired files count until they are deleted, so that a wrong clock cannot exclude any.
            written
                .uploads
                .add_rows(&rows, Timestamp::from_millis(0))
                .map_err(|why| anyhow!("{NOT_WRITTEN}: {why}"))?;
            source.advance(Stage::Rows(writer.totals()))?;
        }

        let file_bytes: u64 = written.uploads.files.iter().map(|file| file.size + FRAMING_BYTES).sum();
        let bytes = stored_bytes(row_bytes + if self.has_files { file_bytes } else { 0 });
        ensure!(bytes <= max_bytes, TooLarge(bytes));
        if self.has_files {
            copy_files(source, &mut writer, &mut written)?;
        }
        written.totals = writer.finish().context(NOT_WRITTEN)?.1;
        Ok(written)
    }
}

fn copy_files(
    source: &mut dyn Source,
    writer: &mut Writer<impl Write>,
    written: &mut Written,
) -> anyhow::Result<()> {
    let all_bytes = written.uploads.files.iter().map(|file| file.size).sum();
    let mut earlier_bytes = 0;
    for &file in &written.uploads.files {
        let mut from = 0;
        let absence = loop {
            source.advance(Stage::Files(earlier_bytes + from, all_bytes))?;
            let piece = match source.piece(file, from)? {
                Ok(bytes) if bytes.is_empty() && file.size > 0 => break Some(Absence::Unreachable),
                Ok(bytes) => FilePiece { file, from, bytes },
                Err(absence) => break Some(absence),
            };
            writer.piece(&piece).context(NOT_WRITTEN)?;
            if piece.is_last() {
                break None;
            }
            from += piece.bytes.len() as u64;
        };

        match absence {
            Some(Absence::Lost) => written.lost_files += 1,
            Some(Absence::Unreachable) => written.unreadable.push(file.id),
            Some(Absence::Deleted) | None => {}
        }
        earlier_bytes += file.size;
    }
    Ok(())
}
