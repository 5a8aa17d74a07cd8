//! The files of a log: a database, or segments.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sled::Db;

use super::acknowledged::Acknowledged;
use super::database::LogDatabase;
use super::segments::{self, SegmentReader, Segments};
use super::{LogOptions, SegmentSize, conversion, entries};
use crate::{durable, wire};

/// A single value of a log. The order is that in a record of a segment.
#[derive(Debug, Clone, Copy)]
pub(super) enum Value {
    Vote,
    /// The ID of the last committed entry.
    Committed,
    /// The ID of the last purged entry.
    Purged,
}

/// Reads entries, on any thread.
pub(super) enum DiskReader {
    Database(Db),
    Segments(Arc<SegmentReader>),
}

impl DiskReader {
    /// The segments, oldest first; none while the log is in a database.
    pub(super) fn sizes(&self) -> Vec<SegmentSize> {
        match self {
            DiskReader::Database(_) => Vec::new(),
            DiskReader::Segments(segments) => segments.sizes(),
        }
    }

    /// The entries of `range`, in order.
    pub(super) fn read(
        &self,
        range: Range<u64>,
    ) -> Box<dyn Iterator<Item = io::Result<(u64, Vec<u8>)>> + '_> {
        match self {
            DiskReader::Database(db) => Box::new(entries::read(db, range)),
            DiskReader::Segments(segments) => Box::new(segments.read(range)),
        }
    }
}

enum Files {
    Database(LogDatabase),
    Segments(Segments),
}

/// The files of a log, for its writer.
pub(super) struct Disk {
    dir: PathBuf,
    files: Files,
    /// It has the lock of the log, so it is dropped last.
    acknowledged: Acknowledged,
}

impl Disk {
    /// Opens or creates the log below `dir`; see [`super::LogStore::open`].
    pub(super) fn open(dir: &Path, options: LogOptions) -> io::Result<Self> {
        durable::create_private(dir)?;
        let mut acknowledged = Acknowledged::lock(dir)?;
        let files = match LogDatabase::open(dir, options)? {
            Some(database) => {
                acknowledged.resume(dir, database.flushes()?)?;
                // The rest of an interrupted conversion.
                durable::remove_folder(&dir.join(segments::DIRECTORY))?;
                Files::Database(database)
            }
            None => Files::Segments(Segments::open(dir, |flushes| acknowledged.resume(dir, flushes))?),
        };
        Ok(Disk { dir: dir.to_owned(), files, acknowledged })
    }

    pub(super) fn reader(&self) -> DiskReader {
        match &self.files {
            Files::Database(database) => DiskReader::Database(Db::clone(&database.db)),
            Files::Segments(segments) => DiskReader::Segments(Arc::clone(&segments.reader)),
        }
    }

    pub(super) fn get<T: serde::de::DeserializeOwned>(&self, value: Value) -> io::Result<Option<T>> {
        let bytes = match &self.files {
            Files::Database(database) => database.get(value)?,
            Files::Segments(segments) => segments.get(value),
        };
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// The last entry.
    pub(super) fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        match &self.files {
            Files::Database(database) => entries::last(&database.db),
            Files::Segments(Segments { reader, entries, .. }) => {
                reader.read(entries.end.saturating_sub(1)..entries.end).next().transpose()
            }
        }
    }

    /// The first missing index between `purged` and the last entry.
    pub(super) fn first_gap(&self, purged: Option<u64>) -> io::Result<Option<u64>> {
        match &self.files {
            Files::Database(database) => entries::first_gap(&database.db, purged),
            Files::Segments(Segments { entries, .. }) if entries.is_empty() => Ok(None),
            Files::Segments(Segments { reader, entries, .. }) => {
                Ok(reader.first_gap(purged.map_or(entries.start, |index| index + 1)))
            }
        }
    }

    pub(super) fn set(&mut self, value: Value, bytes: Option<&[u8]>) -> io::Result<()> {
        match &mut self.files {
            Files::Database(database) => database.set(value, bytes)?,
            Files::Segments(segments) => segments.set(value, bytes),
        }
        Ok(())
    }

    /// Writes entries, each with its index. A crash leaves no gap and no part of an entry.
    pub(super) fn append(&mut self, rows: &[(u64, Vec<u8>)]) -> io::Result<()> {
        match &mut self.files {
            Files::Database(database) => database.append(rows)?,
            Files::Segments(segments) => {
                for (index, bytes) in rows {
                    segments.append(*index, bytes);
                }
            }
        }
        Ok(())
    }

    /// Removes the entry `from` and all later ones.
    pub(super) fn truncate(&mut self, from: u64) -> io::Result<()> {
        match &mut self.files {
            Files::Database(database) => while database.remove_latest(from)? {},
            Files::Segments(segments) => segments.truncate(from),
        }
        Ok(())
    }

    /// Records that the entries up to `through`, which has this encoded ID, are not needed any more.
    pub(super) fn purge(&mut self, through: u64, id: &[u8]) -> io::Result<()> {
        if let Files::Segments(segments) = &mut self.files {
            segments.purge(through);
        }
        self.set(Value::Purged, Some(id))
    }

    /// Returns when all earlier writes are on disk and can be acknowledged.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let count = self.acknowledged.count() + 1;
        match &mut self.files {
            Files::Database(database) => database.flush(count)?,
            Files::Segments(segments) => segments.flush(count)?,
        }
        self.acknowledged.record(count)
    }

    /// Separates the flushed entries from later ones, so that purging them deletes all their files.
    pub(super) fn rotate(&mut self) -> io::Result<()> {
        match &mut self.files {
            Files::Database(_) => Ok(()),
            Files::Segments(segments) => segments.rotate(self.acknowledged.count()),
        }
    }

    /// Deletes some of the entries up to `through`, whose purge is flushed. Returns whether there were any.
    pub(super) fn remove_earliest(&mut self, through: u64) -> io::Result<bool> {
        match &mut self.files {
            Files::Database(database) => database.remove_earliest(through),
            Files::Segments(segments) => segments.remove_oldest(),
        }
    }

    /// Moves a log in a database to segments. If the copy fails, as when it does not fit into `spare_bytes`, the log stays in its
    /// database. No [reader](Disk::reader) may exist yet.
    pub(super) fn convert(&mut self, purged: Option<u64>, spare_bytes: u64) -> io::Result<()> {
        let Files::Database(database) = &self.files else { return Ok(()) };
        let copy = match conversion::copy(database, &self.dir, purged, self.acknowledged.count(), spare_bytes)
        {
            Ok(copy) => copy,
            Err(error) => {
                tracing::warn!(%error, "cannot convert the raft log to segments; the next start will retry it");
                return durable::remove_folder(&self.dir.join(segments::DIRECTORY));
            }
        };

        database.mark_converted()?;
        let has_entries = !copy.entries.is_empty();
        if let Files::Database(database) = std::mem::replace(&mut self.files, Files::Segments(copy)) {
            database.discard(&self.dir)?;
        }
        if has_entries {
            tracing::info!("the raft log is converted to segments");
        }
        Ok(())
    }
}

/// Waits until a log that this process has closed releases `file`.
pub(super) fn await_release(file: &Path) -> io::Result<()> {
    durable::await_release(file).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::new(error.kind(), "another process has the log open"),
        _ => error,
    })
}

/// The error for a log that lacks an entry. Without the entry, the data of this node would differ from that of the
/// others.
pub(super) fn gap(dir: &Path, index: u64) -> io::Error {
    damaged(dir, &format!("lacks the entry {index}, and has later ones"))
}

pub(super) fn damaged(dir: &Path, what: &str) -> io::Error {
    invalid(&format!(
        "the log {} {what}: it is damaged. Give the node an empty node.data_dir, so that it resyncs from the \
         other nodes",
        dir.display()
    ))
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> io::Result<Vec<u8>> {
    wire::encode(value).map_err(io::Error::other)
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    wire::decode(bytes).map_err(|error| invalid(&format!("a row of the log does not decode ({error})")))
}

pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
