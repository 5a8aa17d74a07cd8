//! The database of a log: opens it, flushes it, and removes entries in steps.

use std::fs::File;
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use sled::Db;

use super::LogOptions;
use super::acknowledged::Acknowledged;
use super::entries;
use crate::durable::{self, Batch, Database};
use crate::wire;

/// Version of the layout. Version 1 has each entry in one row, and can still be read.
const FORMAT: u32 = 2;
/// Keys of single values. They sort before all entries.
const FORMAT_KEY: &[u8] = b"\0format";
pub(super) const VOTE_KEY: &[u8] = b"\0vote";
pub(super) const COMMITTED_KEY: &[u8] = b"\0committed";
pub(super) const PURGED_KEY: &[u8] = b"\0purged";

/// sled's directory, sled's file in it, and a file that shows that the log was in use.
const DIRECTORY: &str = "log";
const DATABASE_FILE: &str = "db";
const USED_FILE: &str = "log.used";

/// The database of a log.
pub(super) struct Disk {
    pub(super) db: Database,
    acknowledged: Acknowledged,
}

impl Disk {
    /// Opens or creates the database below `dir`; see [`super::LogStore::open`].
    pub(super) fn open(dir: &Path, options: LogOptions) -> io::Result<Self> {
        let path = dir.join(DIRECTORY);
        durable::create_private(&path)?;
        durable::await_release(&path.join(DATABASE_FILE)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::new(error.kind(), "another process has the log open"),
            _ => error,
        })?;
        let config = sled::Config::new().cache_capacity(options.cache_bytes).mode(sled::Mode::HighThroughput);
        // On damaged files, sled may panic instead of returning an error.
        let db = catch_unwind(AssertUnwindSafe(|| Database::open(&path, config)))
            .map_err(|_| damaged(dir, "cannot be read"))??;
        check_format(dir, &db)?;
        let acknowledged = Acknowledged::open(dir, &db)?;
        Ok(Disk { db, acknowledged })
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

    /// Returns when all earlier writes are on disk and can be acknowledged.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.acknowledged.begin()?;
        self.db.flush()?;
        self.acknowledged.end()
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

/// Checks the format of the log. A log without a format number is new, unless a file shows that it was in use: sled
/// treats some kinds of damage as an empty database.
fn check_format(dir: &Path, db: &Database) -> io::Result<()> {
    let used = dir.join(USED_FILE);
    match read::<u32>(db, FORMAT_KEY)? {
        Some(FORMAT) => Ok(()),
        // From now on, an older release would read the first part of an entry as the whole entry.
        Some(1) => {
            db.insert(FORMAT_KEY, encode(&FORMAT)?)?;
            Ok(db.flush()?)
        }
        Some(other) => Err(invalid(&format!(
            "the log {} has format {other}, this release reads {FORMAT}: start the release that made it, or give the node an \
             empty node.data_dir, and the others bring it up to date",
            dir.display()
        ))),
        None if used.try_exists()? || !db.is_empty() => Err(damaged(dir, "has lost its format number")),
        None => {
            db.insert(FORMAT_KEY, encode(&FORMAT)?)?;
            db.flush()?;
            let mut file = File::create(&used)?;
            writeln!(file, "The log beside this file has been in use.")?;
            file.sync_all()?;
            File::open(dir)?.sync_all()
        }
    }
}

/// The error for a log that lacks an entry. Without the entry, the data of this node would differ from that of the
/// others.
pub(super) fn gap(dir: &Path, index: u64) -> io::Error {
    damaged(dir, &format!("lacks the entry {index}, and has later ones"))
}

fn damaged(dir: &Path, what: &str) -> io::Error {
    invalid(&format!(
        "the log {} {what}: it is damaged. Give the node an empty node.data_dir, and the others bring it up to date",
        dir.display()
    ))
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> io::Result<Vec<u8>> {
    wire::encode(value).map_err(io::Error::other)
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    wire::decode(bytes).map_err(|error| invalid(&format!("a row of the log does not decode ({error})")))
}

pub(super) fn read<T: serde::de::DeserializeOwned>(db: &Db, key: &[u8]) -> io::Result<Option<T>> {
    db.get(key)?.map(|value| decode(&value)).transpose()
}

pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
