//! Presents a point as a single-file backup, so that every kind of restore reads both forms alike. The changes of all pieces are sorted
//! once. Each pass then merges them with the base, and adds the uploaded files that the resulting rows describe.
//!
//! Replaying the pieces instead would need a store command for deletions, and would load rows only to overwrite them. Restored
//! rows are also converted, and some are derived from others, so a deletion would have to undo that. The price of the merge is a
//! temporary file for the sorted changes, and that an interrupted restore starts over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use parking_lot::Mutex;

use althing_storage::DiskFile;
use althing_storage::embedded::backup::LARGE_PART_BYTES;
use althing_storage::embedded::backup::changes::{decode_rows, encode_row, untagged_value, written_rows};

use super::catalog::{Point, advise};
use super::chain::{Damage, FileList, Summary, verify};
use super::names::{Entry, FILE_PART_BYTES, FileFolder, Hash, Kind, file_part_label};
use super::objects::PARALLEL_READS;
use super::overlay::{Merge, Overlay, Sorter};
use super::packing::{files_in, strip_magic, unpack};
use crate::backup::encryption::Keys;
use crate::backup::failure::to_io_error;
use crate::backup::file::{FilePiece, Header, Writer};

/// An uploaded file that a point describes, but that cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingFile {
    /// A clause that names its object, and says what is wrong.
    pub description: String,
    /// `false` if the server had not been able to back the file up at this point.
    pub is_damage: bool,
}

/// The files that the passes so far have left out. A clone refers to the same list.
#[derive(Debug, Clone, Default)]
pub struct MissingFiles(Arc<Mutex<BTreeMap<Hash, MissingFile>>>);

impl MissingFiles {
    /// The list.
    pub fn to_vec(&self) -> Vec<MissingFile> {
        self.0.lock().values().cloned().collect()
    }
}

/// The state that all passes share.
struct Source {
    point: Point,
    keys: Keys,
    has_files: bool,
    header: Header,
    overlay: Overlay,
    /// The files that the chain lists as missing.
    unshipped: BTreeSet<Hash>,
    missing: MissingFiles,
}

/// A point in the format of a single-file backup, without encryption. It can only seek to its start, and to its end, whose position is
/// an estimate.
pub struct Restorable {
    source: Source,
    estimated_bytes: u64,
    pass: Option<Pass>,
    ready: Cursor<Vec<u8>>,
}

impl Point {
    /// Downloads and verifies a few entries.
    pub(super) fn download(&self, entries: &[Entry]) -> anyhow::Result<Vec<(Entry, Bytes)>> {
        let paths: Vec<String> = entries.iter().map(|entry| entry.path(self.chain)).collect();
        let mut contents = Vec::new();
        for (entry, object) in entries.iter().zip(self.objects.get_all(&paths)?) {
            let content = verify(&*self.objects, self.chain, entry, object).map_err(|damage| {
                let earlier = self.path.iter().take_while(|earlier| *earlier != entry);
                let last_whole = earlier.filter(|earlier| earlier.kind == Kind::Point).last();
                anyhow!("{damage}. {}", advise(last_whole.map(|point| point.time)))
            })?;
            contents.push((*entry, content));
        }
        Ok(contents)
    }

    pub(super) fn unpack(&self, entry: &Entry, content: &[u8], keys: &Keys) -> Result<Vec<Bytes>, Damage> {
        unpack(content, keys)
            .map_err(|reason| Damage { location: self.objects.location(&entry.path(self.chain)), reason })
    }
}

impl Restorable {
    /// Reads and sorts the pieces up to `point`, with a temporary file in `scratch` if they are large. `progress` gets the bytes so far,
    /// and in total. Uploaded files are left out unless `has_files`.
    ///
    /// # Errors
    /// An object cannot be read or decrypted, or is damaged.
    pub fn open(
        point: Point,
        keys: Keys,
        has_files: bool,
        scratch: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<Self> {
        let has_files = has_files && point.start.setup.has_files;
        let is_piece = |entry: &&Entry| !matches!(entry.kind, Kind::Start | Kind::Rows);
        let entries: Vec<Entry> = point.path.iter().filter(is_piece).copied().collect();
        let total = entries.iter().map(|entry| entry.size).sum();

        let mut done = 0;
        let mut sorter = Sorter::new(scratch);
        let mut header = None;
        let mut unshipped = BTreeSet::new();
        let mut row_bytes = 0;
        let mut file_bytes = 0;
        for entries in entries.chunks(PARALLEL_READS) {
            for (entry, content) in point.download(entries)? {
                match entry.kind {
                    Kind::Summary => {
                        let summary: Summary = serde_json::from_slice(&content)?;
                        row_bytes += summary.manifest.totals.bytes;
                        file_bytes += summary.file_bytes;
                    }
                    Kind::Files => {
                        let list: FileList = serde_json::from_slice(&content)?;
                        unshipped.extend(list.missing);
                        for file in list.settled {
                            unshipped.remove(&file);
                        }
                    }
                    _ => {
                        let mut frames = point.unpack(&entry, &content, &keys)?.into_iter();
                        header = frames.next();
                        for changes in frames {
                            let rows = written_rows(&changes)?;
                            row_bytes += rows.len() as u64;
                            file_bytes += files_in(&rows)?.iter().map(|file| file.size).sum::<u64>();
                            sorter.add(decode_rows(&changes)?)?;
                        }
                    }
                }
                done += entry.size;
                progress(done, total);
            }
        }

        let header = serde_json::from_slice(&header.unwrap_or_default())
            .context("the point's header cannot be read")?;
        let missing = MissingFiles::default();
        let source = Source { point, keys, has_files, header, overlay: sorter.finish(), unshipped, missing };
        let estimated_bytes = (row_bytes + if has_files { file_bytes } else { 0 }).max(1);
        Ok(Restorable { source, estimated_bytes, pass: None, ready: Cursor::default() })
    }

    /// The uploaded files that cannot be restored. The list is complete once this has been read to its end.
    pub fn missing_files(&self) -> MissingFiles {
        self.source.missing.clone()
    }

    fn produce(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        match &mut self.pass {
            Some(pass) => pass.produce(&self.source),
            none => none.insert(Pass::begin(&self.source)?).produce(&self.source),
        }
    }
}

impl Read for Restorable {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.ready.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let Some(bytes) = self.produce().map_err(|error| to_io_error(&error))? else {
                return Ok(0);
            };
            self.ready = Cursor::new(bytes);
        }
    }
}

impl Seek for Restorable {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        match position {
            SeekFrom::Start(0) => {
                self.pass = None;
                self.ready = Cursor::default();
                Ok(0)
            }
            SeekFrom::End(0) => Ok(self.estimated_bytes),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// One reading of the point.
struct Pass {
    /// `None` after the end.
    writer: Option<Writer<Vec<u8>>>,
    rows: PointRows,
    /// The parts of uploaded files that follow.
    files: VecDeque<(DiskFile, u64)>,
}

impl Pass {
    fn begin(source: &Source) -> anyhow::Result<Self> {
        Ok(Pass {
            writer: Some(Writer::begin(Vec::new(), &source.header, source.has_files)?),
            rows: PointRows::begin(&source.point, &source.overlay)?,
            files: VecDeque::new(),
        })
    }

    /// The next bytes, which may be none; `None` after the end.
    fn produce(&mut self, source: &Source) -> anyhow::Result<Option<Vec<u8>>> {
        let rows = self.next_rows(source)?;
        let Some(writer) = &mut self.writer else { return Ok(None) };
        if !rows.is_empty() {
            writer.rows(&rows)?;
            for file in if source.has_files { files_in(&rows)? } else { Vec::new() } {
                self.files.extend((0..file.size.div_ceil(FILE_PART_BYTES).max(1)).map(|part| (file, part)));
            }
        } else if !self.files.is_empty() {
            let parts: Vec<_> = self.files.drain(..PARALLEL_READS.min(self.files.len())).collect();
            let broken = source.copy_parts(&parts, writer)?;
            while self.files.pop_front_if(|(file, _)| Some(*file) == broken).is_some() {}
        } else {
            return Ok(self.writer.take().map(Writer::finish).transpose()?.map(|(bytes, _)| bytes));
        }
        Ok(Some(std::mem::take(writer.get_mut())))
    }

    /// The next rows of the point; empty after the last.
    fn next_rows(&mut self, source: &Source) -> anyhow::Result<Vec<u8>> {
        let mut rows = Vec::new();
        while rows.len() < LARGE_PART_BYTES / 2
            && let Some((key, value)) = self.rows.next(&source.point, &source.keys)?
        {
            encode_row(&mut rows, &key, &value);
        }
        Ok(rows)
    }
}

/// The rows of a point in key order: those of its base, merged with their changes.
pub(super) struct PointRows {
    segments: VecDeque<Entry>,
    downloaded: VecDeque<(Entry, Bytes)>,
    frames: VecDeque<Bytes>,
    base_rows: VecDeque<(Bytes, Bytes)>,
    changes: Merge,
}

impl PointRows {
    pub(super) fn begin(point: &Point, overlay: &Overlay) -> anyhow::Result<Self> {
        Ok(PointRows {
            segments: point.path.iter().filter(|entry| entry.kind == Kind::Rows).copied().collect(),
            downloaded: VecDeque::new(),
            frames: VecDeque::new(),
            base_rows: VecDeque::new(),
            changes: overlay.read()?,
        })
    }

    /// The key and the value of the next row.
    pub(super) fn next(&mut self, point: &Point, keys: &Keys) -> anyhow::Result<Option<(Bytes, Bytes)>> {
        loop {
            self.fill_base_rows(point, keys)?;
            let changed = self.changes.next_key();
            let is_first = |(key, _): &mut (Bytes, Bytes)| changed.is_none_or(|changed| *key < *changed);
            if let Some(row) = self.base_rows.pop_front_if(is_first) {
                return Ok(Some(row));
            }

            let Some((key, value)) = self.changes.next()? else { return Ok(None) };
            self.base_rows.pop_front_if(|(replaced, _)| *replaced == key);
            if let Some(value) = untagged_value(&value) {
                return Ok(Some((key, value)));
            }
        }
    }

    /// The size of the base's objects that are still to be downloaded.
    pub(super) fn bytes_left(&self) -> u64 {
        self.segments.iter().map(|entry| entry.size).sum()
    }

    fn fill_base_rows(&mut self, point: &Point, keys: &Keys) -> anyhow::Result<()> {
        while self.base_rows.is_empty() {
            if let Some(frame) = self.frames.pop_front() {
                self.base_rows = decode_rows(&frame)?.into();
            } else if let Some((entry, content)) = self.downloaded.pop_front() {
                self.frames = point.unpack(&entry, &content, keys)?.into();
            } else if self.segments.is_empty() {
                break;
            } else {
                let entries: Vec<Entry> =
                    self.segments.drain(..PARALLEL_READS.min(self.segments.len())).collect();
                self.downloaded = point.download(&entries)?.into();
            }
        }
        Ok(())
    }
}

impl Source {
    /// Copies parts of uploaded files. Returns the last file that is broken, whose remaining parts must be skipped.
    fn copy_parts(
        &self,
        parts: &[(DiskFile, u64)],
        writer: &mut Writer<Vec<u8>>,
    ) -> anyhow::Result<Option<DiskFile>> {
        let folder =
            FileFolder { server: self.point.chain.server, recipients: self.point.start.setup.recipients };
        let paths: Vec<String> =
            parts.iter().map(|(file, part)| folder.path(Hash::of_file(file.id), *part)).collect();

        let mut broken = None;
        for ((&(file, part), path), object) in
            parts.iter().zip(&paths).zip(self.point.objects.get_all(&paths)?)
        {
            if broken == Some(file) {
                continue;
            }
            let hash = Hash::of_file(file.id);
            let is_unshipped = object.is_none() && part == 0 && self.unshipped.contains(&hash);
            match self.read_part(file, part, object) {
                Ok(pieces) => pieces.iter().try_for_each(|piece| writer.piece(piece))?,
                Err(reason) => {
                    let location = self.point.objects.location(path);
                    let reason =
                        if is_unshipped { anyhow!("the server had not backed it up yet") } else { reason };
                    let description = Damage { location, reason }.to_string();
                    self.missing.0.lock().insert(hash, MissingFile { description, is_damage: !is_unshipped });
                    broken = Some(file);
                }
            }
        }
        Ok(broken)
    }

    fn read_part(&self, file: DiskFile, part: u64, object: Option<Bytes>) -> anyhow::Result<Vec<FilePiece>> {
        let mut frames = unpack(strip_magic(&object.context("it is missing")?)?, &self.keys)?.into_iter();
        ensure!(
            frames.next().is_some_and(|label| label == file_part_label(file, part)),
            "it has another file's content"
        );
        let mut from = part * FILE_PART_BYTES;
        let mut pieces = Vec::new();
        for bytes in frames.chain((file.size == 0).then(Bytes::new)) {
            let length = bytes.len() as u64;
            pieces.push(FilePiece { file, from, bytes });
            from += length;
        }
        ensure!(from == file.size.min((part + 1) * FILE_PART_BYTES), "it has the wrong size");
        Ok(pieces)
    }
}
