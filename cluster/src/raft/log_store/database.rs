//! A log in a sled database. The database also has the format number of a log that is in segments.

use std::fs::File;
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use serde::de::DeserializeOwned;
use sled::Tree;

use super::disk::{Value, await_release, damaged, decode, encode, invalid};
use super::{LogOptions, entries};
use crate::durable::{self, Batch, Database};

/// Version of the layout. Version 1 has each entry in one row, and can still be read.
const FORMAT: u32 = 2;
/// The version of a log that is in segments.
const SEGMENTS_FORMAT: u32 = 3;
const FORMAT_KEY: &[u8] = b"\0format";
/// The tree and the key of the count of flushes, which is the last row of each flush.
const FLUSHES_TREE: &str = "flushes";
const FLUSHES_KEY: &[u8] = b"count";

/// sled's directory, sled's file in it, and a file that shows that the log was in use.
const DIRECTORY: &str = "log";
const DATABASE_FILE: &str = "db";
const USED_FILE: &str = "log.used";
/// The name of sled's directory between a conversion and its deletion.
const CONVERTED_DIRECTORY: &str = "log.converted";
/// The folder that exists during [`read_copy`].
const COPY_DIRECTORY: &str = "log.copy";

/// Keys of single values sort before all entries.
fn key(value: Value) -> &'static [u8] {
    match value {
        Value::Vote => b"\0vote",
        Value::Committed => b"\0committed",
        Value::Purged => b"\0purged",
    }
}

/// The database of a log.
pub(super) struct LogDatabase {
    pub(super) db: Database,
    flushes: Tree,
}

impl LogDatabase {
    /// Opens or creates the database below `dir`. Returns `None` if the log is in segments.
    pub(super) fn open(dir: &Path, options: LogOptions) -> io::Result<Option<Self>> {
        if dir.join(CONVERTED_DIRECTORY).try_exists()? {
            return replace_converted(dir).map(|()| None);
        }
        let path = dir.join(DIRECTORY);
        durable::create_private(&path)?;
        await_release(&path.join(DATABASE_FILE))?;
        let config = sled::Config::new().cache_capacity(options.cache_bytes).mode(sled::Mode::HighThroughput);
        // On damaged files, sled may panic instead of returning an error.
        let db = catch_unwind(AssertUnwindSafe(|| Database::open(&path, config)))
            .map_err(|_| damaged(dir, "cannot be read"))??;
        if check_format(dir, &db)? == SEGMENTS_FORMAT {
            return discard(dir, db).map(|()| None);
        }
        Ok(Some(LogDatabase { flushes: db.open_tree(FLUSHES_TREE)?, db }))
    }

    /// The count of the last flush.
    pub(super) fn flushes(&self) -> io::Result<u64> {
        let count = self.flushes.get(FLUSHES_KEY)?;
        Ok(count.and_then(|count| count.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes))
    }

    pub(super) fn get(&self, value: Value) -> io::Result<Option<Vec<u8>>> {
        Ok(self.db.get(key(value))?.map(|bytes| bytes.to_vec()))
    }

    pub(super) fn set(&self, value: Value, bytes: Option<&[u8]>) -> io::Result<()> {
        match bytes {
            Some(bytes) => self.db.put(key(value), bytes)?,
            None => drop(self.db.remove(key(value))?),
        }
        Ok(())
    }

    /// Records that the segments are the log from now on.
    pub(super) fn mark_converted(&self) -> io::Result<()> {
        set_format(&self.db, SEGMENTS_FORMAT)
    }

    /// Frees the disk space, after [`LogDatabase::mark_converted`].
    pub(super) fn discard(self, dir: &Path) -> io::Result<()> {
        drop(self.flushes);
        discard(dir, self.db)
    }

    /// Writes entries, each with its index. A crash leaves no gap and no part of an entry.
    pub(super) fn append(&self, rows: &[(u64, Vec<u8>)]) -> io::Result<()> {
        if rows.iter().all(|(_, bytes)| entries::is_one_row(bytes)) {
            return Ok(rows
                .iter()
                .try_for_each(|(index, bytes)| self.db.put(&entries::key(*index), bytes))?);
        }
        let mut batch = Batch::default();
        rows.iter().for_each(|(index, bytes)| entries::insert(&mut batch, *index, bytes));
        Ok(self.db.apply(&self.db, batch, || ())?)
    }

    /// Returns when all earlier writes are on disk, as the flush with this count.
    pub(super) fn flush(&self, count: u64) -> io::Result<()> {
        self.flushes.insert(FLUSHES_KEY, &count.to_be_bytes())?;
        Ok(self.db.flush()?)
    }

    /// Removes some of the latest entries, down to `from`. Returns whether there were any.
    pub(super) fn remove_latest(&self, from: u64) -> io::Result<bool> {
        self.remove(entries::remove_latest(&self.db, from)?)
    }

    /// Removes some of the earliest entries, up to `through`. Returns whether there were any.
    pub(super) fn remove_earliest(&self, through: u64) -> io::Result<bool> {
        self.remove(entries::remove_earliest(&self.db, through)?)
    }

    fn remove(&self, entries: Option<Batch>) -> io::Result<bool> {
        let Some(batch) = entries else { return Ok(false) };
        self.db.apply(&self.db, batch, || ())?;
        Ok(true)
    }
}

/// Passes the entries from `first` on to `see`, if there is a log in a database below `dir`. sled writes to the files that it opens,
/// so this reads a temporary copy. Blocks.
pub(crate) fn read_copy<E: DeserializeOwned>(
    dir: &Path,
    first: u64,
    mut see: impl FnMut(E),
) -> io::Result<()> {
    if !dir.join(DIRECTORY).is_dir() {
        return Ok(());
    }
    let copy = dir.join(COPY_DIRECTORY);
    durable::remove_folder(&copy)?;

    let read = copy_folder(&dir.join(DIRECTORY), &copy.join(DIRECTORY)).and_then(|()| {
        let Some(database) = LogDatabase::open(&copy, LogOptions::default())? else { return Ok(()) };
        for row in entries::read(&database.db, first..u64::MAX) {
            let (_, entry) = row?;
            see(decode(&entry)?);
        }
        Ok(())
    });

    let released = await_release(&copy.join(DIRECTORY).join(DATABASE_FILE));
    durable::remove_folder(&copy)?;
    read.and(released)
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    durable::create_private(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Replaces the database of a converted log, unless it has only its format number. sled does not give space back.
fn discard(dir: &Path, db: Database) -> io::Result<()> {
    if db.iter().nth(1).is_none() {
        return Ok(());
    }
    drop(db);
    std::fs::rename(dir.join(DIRECTORY), dir.join(CONVERTED_DIRECTORY))?;
    durable::sync_folder(dir)?;
    replace_converted(dir)
}

/// Creates a database with only the format number, which older releases name when they refuse the log. Can be repeated.
fn replace_converted(dir: &Path) -> io::Result<()> {
    let path = dir.join(DIRECTORY);
    durable::remove_folder(&path)?;
    set_format(&Database::open(&path, sled::Config::new())?, SEGMENTS_FORMAT)?;
    durable::remove_folder(&dir.join(CONVERTED_DIRECTORY))
}

fn set_format(db: &Database, format: u32) -> io::Result<()> {
    db.insert(FORMAT_KEY, encode(&format)?)?;
    Ok(db.flush()?)
}

/// Returns the format of the log. A log without a format number is new, unless a file shows that it was in use: sled
/// treats some kinds of damage as an empty database.
fn check_format(dir: &Path, db: &Database) -> io::Result<u32> {
    let used = dir.join(USED_FILE);
    match db.get(FORMAT_KEY)?.map(|format| decode::<u32>(&format)).transpose()? {
        Some(format @ (FORMAT | SEGMENTS_FORMAT)) => Ok(format),
        // From now on, an older release would read the first part of an entry as the whole entry.
        Some(1) => set_format(db, FORMAT).map(|()| FORMAT),
        Some(other) => Err(invalid(&format!(
            "the log {} has format {other}, this release reads up to {SEGMENTS_FORMAT}: start the release \
             that wrote it, or give the node an empty node.data_dir, so that it resyncs from the other nodes",
            dir.display()
        ))),
        None if used.try_exists()? || !db.is_empty() => Err(damaged(dir, "has lost its format number")),
        None => {
            set_format(db, FORMAT)?;
            let mut file = File::create(&used)?;
            writeln!(file, "The log beside this file has been in use.")?;
            file.sync_all()?;
            durable::sync_folder(dir).map(|()| FORMAT)
        }
    }
}
