//! A log in numbered files that are only appended to. A flush is one write and one `fdatasync`.
//!
//! Each write ends with a [`Record::Flush`], and counts only if it is complete. That record has the whole state except
//! the entries. So a truncation changes no earlier bytes, and old files are deleted without copying anything.
//!
//! A full segment gets an index file, so that a start reads only the last segment. Index files are a cache: they are not
//! synced, and a missing or damaged one is rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

use super::SegmentSize;
use super::disk::{Value, damaged, decode, encode, gap};
use super::index::{Block, Index};
use super::record::Record;
use crate::durable::{create_private, remove_folder, sync_folder};

/// The folder of the segments, below that of the group.
pub(super) const DIRECTORY: &str = "segments";
/// A segment of this size gets no further writes. This is a part of the format: a shorter one that is not the last has
/// lost its end. Unit tests need many segments.
const SEGMENT_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 8 << 20 };
/// The buffer of a flush is reused for the next one, unless it has grown beyond this size.
const MAX_KEPT_BUFFER_BYTES: usize = 128 << 10;
/// The index of a record that fills the rest of a segment. It is beyond the log, so all releases treat it as truncated.
const PADDING: u64 = u64::MAX;
const SEGMENT_SUFFIX: &str = ".segment";
const INDEX_SUFFIX: &str = ".index";

/// A position in the files.
#[derive(Debug, Clone, Copy, Default)]
struct Position {
    segment: u64,
    offset: u64,
}

/// Reads the entries that are flushed. No lock is held during disk access, so readers never delay the writer.
pub(super) struct SegmentReader {
    dir: PathBuf,
    index: RwLock<Index>,
    /// The disk space of each segment in bytes, by its number.
    sizes: RwLock<BTreeMap<u64, u64>>,
}

impl SegmentReader {
    fn path(&self, segment: u64) -> PathBuf {
        self.dir.join(DIRECTORY).join(format!("{segment:012}{SEGMENT_SUFFIX}"))
    }

    fn index_path(&self, segment: u64) -> PathBuf {
        self.dir.join(DIRECTORY).join(format!("{segment:012}{INDEX_SUFFIX}"))
    }

    /// The segments on disk, oldest first.
    pub(super) fn sizes(&self) -> Vec<SegmentSize> {
        let index = self.index.read();
        let size = |(&segment, &bytes)| SegmentSize { last: index.last_through(segment).unwrap_or(0), bytes };
        self.sizes.read().iter().map(size).collect()
    }

    /// The first missing entry from `index` on.
    pub(super) fn first_gap(&self, index: u64) -> Option<u64> {
        self.index.read().first_gap(index)
    }

    fn damaged(&self, Position { segment, offset }: Position) -> io::Error {
        let path = self.path(segment);
        damaged(&self.dir, &format!("has no valid record at byte {offset} of {}", path.display()))
    }

    /// The entries of `range`, in order. Nothing follows an error.
    pub(super) fn read(&self, mut range: Range<u64>) -> impl Iterator<Item = io::Result<(u64, Vec<u8>)>> {
        let blocks = std::iter::from_fn(move || {
            let index = self.index.read();
            range = Some(index.clamp(&range)).filter(|range| !range.is_empty())?;
            let block = index.find(range.start).cloned().ok_or_else(|| gap(&self.dir, range.start));
            drop(index);
            let mut rows = Vec::new();
            if let Err(error) = block.and_then(|block| self.read_block(&block, &mut range, &mut rows))
                // A purge may have deleted the file in the meantime.
                && self.index.read().clamp(&range).contains(&range.start)
            {
                rows.push(Err(error));
                range.end = range.start;
            }
            Some(rows)
        });
        blocks.flatten()
    }

    /// Adds the `wanted` entries of a block to `rows`, and removes them from `wanted`.
    fn read_block(
        &self,
        block: &Block,
        wanted: &mut Range<u64>,
        rows: &mut Vec<io::Result<(u64, Vec<u8>)>>,
    ) -> io::Result<()> {
        let segment = block.segment;
        let mut records = vec![0; (block.bytes.end - block.bytes.start) as usize];
        File::open(self.path(segment))?.read_exact_at(&mut records, block.bytes.start)?;
        let mut at = 0;
        while wanted.start < wanted.end.min(block.entries.end) {
            let (record, size) = Record::parse(segment, &records[at..])
                .ok_or_else(|| self.damaged(Position { segment, offset: block.bytes.start + at as u64 }))?;
            at += size;
            if let Record::Entry { index, bytes } = record
                && index == wanted.start
            {
                rows.push(Ok((index, bytes.to_vec())));
                wanted.start += 1;
            }
        }
        Ok(())
    }

    /// Writes the index file of the segment that ends at `end`: one record, with the segment's length in place of an index.
    fn save_index(&self, end: Position) {
        let blocks = self.index.read().blocks_from(end.segment);
        let saved = encode(&blocks).and_then(|bytes| {
            let mut record = Vec::new();
            Record::Entry { index: end.offset, bytes: &bytes }.write(end.segment, &mut record);
            fs::write(self.index_path(end.segment), record)
        });
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the index of a raft log segment: the next start will rebuild it");
        }
    }

    /// The content of an index file, if it is intact and belongs to a segment of this length.
    fn load_index(&self, segment: u64, length: u64) -> Option<Vec<Block>> {
        let record = fs::read(self.index_path(segment)).ok()?;
        let (Record::Entry { index, bytes }, _) = Record::parse(segment, &record)? else { return None };
        let blocks: Vec<Block> = decode(bytes).ok()?;
        let is_valid = |block: &Block| {
            block.segment == segment
                && !block.entries.is_empty()
                && !block.bytes.is_empty()
                && block.bytes.end <= length
        };
        (index == length && blocks.iter().all(is_valid)).then_some(blocks)
    }
}

/// Writes the segments. After an error, nothing more may be written.
pub(super) struct Segments {
    pub(super) reader: Arc<SegmentReader>,
    /// The last segment to which an entry was written.
    last_filled: Option<u64>,
    /// The end of the last flush.
    end: Position,
    /// The file of `end`, once it was written to.
    file: Option<File>,
    /// The indices of the entries, with the changes since the last flush.
    pub(super) entries: Range<u64>,
    /// By [`Value`]; empty if there is none.
    values: [Vec<u8>; 3],
    /// The records for the next flush, and the places that they will have.
    buffer: Vec<u8>,
    buffered: Vec<Block>,
}

impl Segments {
    fn new(dir: &Path) -> Self {
        Segments {
            reader: Arc::new(SegmentReader {
                dir: dir.to_owned(),
                index: RwLock::default(),
                sizes: RwLock::default(),
            }),
            last_filled: None,
            end: Position::default(),
            file: None,
            entries: 0..0,
            values: Default::default(),
            buffer: Vec::new(),
            buffered: Vec::new(),
        }
    }

    /// Creates an empty log below `dir`, in place of any other. It can be opened after its first flush.
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        remove_folder(&dir.join(DIRECTORY))?;
        create_private(&dir.join(DIRECTORY))?;
        sync_folder(dir)?;
        Ok(Segments::new(dir))
    }

    /// Opens the log below `dir`, and drops an incomplete write at its end.
    ///
    /// Damage in the last file looks like such a write. So `check` gets the count of the last complete flush, and can
    /// refuse the log before anything is dropped.
    ///
    /// Damage in an earlier file shows as a [gap](SegmentReader::first_gap), or when its entries are read.
    pub(super) fn open(dir: &Path, check: impl FnOnce(u64) -> io::Result<()>) -> io::Result<Self> {
        let mut log = Segments::new(dir);
        let lost = || damaged(dir, "has lost its segments");
        let mut full = numbers(dir, SEGMENT_SUFFIX)?;
        let mut last = full.pop_last().ok_or_else(lost)?;
        let mut bytes = fs::read(log.reader.path(last))?;
        let unfinished = (!has_flush(last, &bytes)).then_some(last);
        if unfinished.is_some() {
            last = full.pop_last().filter(|before| before + 1 == last).ok_or_else(lost)?;
            bytes = fs::read(log.reader.path(last))?;
        }

        for &segment in &full {
            let has_successor = segment + 1 == last || full.contains(&(segment + 1));
            if !log.load_full(segment)? || !has_successor {
                // The lost records may have replaced any earlier entry.
                log.reader.index.write().truncate(0);
            }
        }
        let flushes = log.replay(last, &bytes).ok_or_else(lost)?;
        if unfinished.is_some() && !log.is_complete(&bytes) {
            return Err(log.reader.damaged(log.end));
        }
        check(flushes)?;

        log.reader.sizes.write().insert(last, log.end.offset);
        if let Some(unfinished) = unfinished {
            fs::remove_file(log.reader.path(unfinished))?;
        }
        for &orphan in numbers(dir, INDEX_SUFFIX)?.difference(&full) {
            fs::remove_file(log.reader.index_path(orphan))?;
        }

        let file = File::options().write(true).open(log.reader.path(log.end.segment))?;
        file.set_len(log.end.offset)?;
        // The last process may have ended between a write and its sync.
        file.sync_all()?;
        sync_folder(&dir.join(DIRECTORY))?;
        log.file = Some(file);
        Ok(log)
    }

    /// Indexes a segment that is not the last one. Returns `false` if it turns out to be damaged.
    fn load_full(&mut self, segment: u64) -> io::Result<bool> {
        let file = fs::metadata(self.reader.path(segment))?;
        // Padding takes no space.
        self.reader.sizes.write().insert(segment, file.len().min(file.blocks() * 512));
        if let Some(blocks) = self.reader.load_index(segment, file.len()) {
            self.reader.index.write().restore(blocks);
            return Ok(true);
        }
        let bytes = fs::read(self.reader.path(segment))?;
        let is_intact = self.replay(segment, &bytes).is_some() && self.is_complete(&bytes);
        if is_intact {
            self.reader.save_index(self.end);
        }
        Ok(is_intact)
    }

    /// Whether the segment that was just replayed from `bytes` is full, and valid to its end.
    fn is_complete(&self, bytes: &[u8]) -> bool {
        self.end.offset >= SEGMENT_BYTES.max(bytes.len() as u64)
    }

    /// Applies the complete flushes at the start of a segment. Returns the count of the last one.
    fn replay(&mut self, segment: u64, bytes: &[u8]) -> Option<u64> {
        let mut offset = 0;
        let mut flushes = None;
        while let Some((record, size)) = Record::parse(segment, &bytes[offset..]) {
            let bytes = offset as u64..(offset + size) as u64;
            offset += size;
            match record {
                Record::Entry { index: PADDING, .. } => {}
                Record::Entry { index, .. } => {
                    self.buffered.push(Block { entries: index..index + 1, segment, bytes })
                }
                Record::Flush { count, entries, values } => {
                    (flushes, self.entries, self.values) = (Some(count), entries, values.map(<[u8]>::to_vec));
                    self.publish(Position { segment, offset: offset as u64 });
                }
            }
        }
        self.buffered.clear();
        flushes
    }

    /// Shows readers the flush that ends at `end`.
    fn publish(&mut self, end: Position) {
        self.end = end;
        let mut index = self.reader.index.write();
        for block in self.buffered.drain(..) {
            self.last_filled = Some(block.segment);
            index.push(block);
        }
        index.retain(self.entries.clone());
    }

    /// The start of the next flush.
    fn next_position(&self) -> Position {
        if self.end.offset < SEGMENT_BYTES {
            self.end
        } else {
            Position { segment: self.end.segment + 1, offset: 0 }
        }
    }

    pub(super) fn get(&self, value: Value) -> Option<Vec<u8>> {
        Some(&self.values[value as usize]).filter(|bytes| !bytes.is_empty()).cloned()
    }

    pub(super) fn set(&mut self, value: Value, bytes: Option<&[u8]>) {
        bytes.unwrap_or_default().clone_into(&mut self.values[value as usize]);
    }

    /// Makes this entry the last one.
    pub(super) fn append(&mut self, index: u64, bytes: &[u8]) {
        let Position { segment, offset } = self.next_position();
        let start = offset + self.buffer.len() as u64;
        Record::Entry { index, bytes }.write(segment, &mut self.buffer);
        let bytes = start..offset + self.buffer.len() as u64;
        self.buffered.push(Block { entries: index..index + 1, segment, bytes });
        let first = if self.entries.is_empty() { index } else { self.entries.start.min(index) };
        self.entries = first..index + 1;
    }

    /// Removes the entry `from` and all later ones.
    pub(super) fn truncate(&mut self, from: u64) {
        self.entries.end = self.entries.end.min(from);
    }

    /// Removes the entry `through` and all earlier ones.
    pub(super) fn purge(&mut self, through: u64) {
        self.entries.start = self.entries.start.max(through + 1);
    }

    /// Returns when all changes are on disk, as the flush with this count.
    pub(super) fn flush(&mut self, count: u64) -> io::Result<()> {
        self.flush_around(count, 0..0)
    }

    /// Starts a new segment if the current one has entries, so that it can be deleted. `count` is that of the last flush.
    pub(super) fn rotate(&mut self, count: u64) -> io::Result<()> {
        if self.last_filled != Some(self.end.segment) {
            return Ok(());
        }
        if self.end.offset < SEGMENT_BYTES {
            let zeros = vec![0; (SEGMENT_BYTES - self.end.offset) as usize];
            Record::Entry { index: PADDING, bytes: &zeros }.write(self.end.segment, &mut self.buffer);
            self.flush_around(count, self.buffer.len() - zeros.len()..self.buffer.len())?;
        }
        self.flush(count)
    }

    /// Flushes, and leaves a hole in the file for a range of zeros in the buffer.
    fn flush_around(&mut self, count: u64, hole: Range<usize>) -> io::Result<()> {
        let Position { segment, offset } = self.next_position();
        let mut buffer = std::mem::take(&mut self.buffer);
        let values = self.values.each_ref().map(Vec::as_slice);
        Record::Flush { count, entries: self.entries.clone(), values }.write(segment, &mut buffer);
        let file = match &mut self.file {
            Some(file) if offset > 0 => file,
            last => {
                if last.is_some() {
                    self.reader.save_index(self.end);
                }
                let file = File::create_new(self.reader.path(segment))?;
                sync_folder(&self.reader.dir.join(DIRECTORY))?;
                last.insert(file)
            }
        };
        let written = file
            .write_all_at(&buffer[..hole.start], offset)
            .and_then(|()| file.write_all_at(&buffer[hole.end..], offset + hole.end as u64))
            .and_then(|()| file.sync_data());
        if let Err(error) = written {
            // After a failed sync, Linux keeps the bytes in its cache as if they were written. The next process must not build on them.
            if let Err(error) = file.set_len(offset) {
                tracing::warn!(%error, "cannot truncate the raft log after a failed write");
            }
            return Err(error);
        }
        self.publish(Position { segment, offset: offset + buffer.len() as u64 });
        *self.reader.sizes.write().entry(segment).or_default() += (buffer.len() - hole.len()) as u64;

        if buffer.capacity() <= MAX_KEPT_BUFFER_BYTES {
            buffer.clear();
            self.buffer = buffer;
        }
        Ok(())
    }

    /// Deletes the oldest file if the last flush does not need it. Returns whether it was deleted.
    pub(super) fn remove_oldest(&mut self) -> io::Result<bool> {
        let needed = self.reader.index.read().first_segment().unwrap_or(self.end.segment);
        let oldest = self.reader.sizes.read().keys().next().copied();
        let Some(oldest) = oldest.filter(|oldest| *oldest < needed) else { return Ok(false) };
        for path in [self.reader.path(oldest), self.reader.index_path(oldest)] {
            match fs::remove_file(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        // A power failure must not leave a gap between the files.
        sync_folder(&self.reader.dir.join(DIRECTORY))?;
        self.reader.sizes.write().remove(&oldest);
        Ok(true)
    }
}

/// Whether the first write to a segment is complete.
fn has_flush(segment: u64, mut bytes: &[u8]) -> bool {
    while let Some((record, size)) = Record::parse(segment, bytes) {
        if matches!(record, Record::Flush { .. }) {
            return true;
        }
        bytes = &bytes[size..];
    }
    false
}

/// The numbers of the files with this suffix in the log below `dir`.
fn numbers(dir: &Path, suffix: &str) -> io::Result<BTreeSet<u64>> {
    let mut numbers = BTreeSet::new();
    let files = match fs::read_dir(dir.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(numbers),
        files => files?,
    };
    for file in files {
        let name = file?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(suffix)?.parse::<u64>().ok()));
    }
    Ok(numbers)
}
