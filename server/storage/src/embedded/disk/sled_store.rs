//! Reads a store that an earlier release has kept in sled.
//!
//! A value of more than [`PART_BYTES`] may be split. Its first part has the key of the row, and exactly that size. The others have the
//! key `0` length(key, u16) key number(u16), so they are sorted before all rows.

use std::io::ErrorKind;
use std::path::Path;

use althing_cluster::durable;

use super::{decode_format, guarded, io, missing_format, wrong_format};
use crate::StorageError;
use crate::embedded::fault::Fault;
use crate::embedded::keys;
use crate::format::{Ladder, Step};

/// The size of each part of a split row except the last, in bytes.
pub(super) const PART_BYTES: usize = 6 << 10;

/// The format of a store on the first [step](crate::format) whose rows may be split.
pub(super) const SPLIT_FORMAT: u32 = 3;

/// The file that sled locks.
pub(super) const DATABASE_FILE: &str = "db";

/// A key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// An open sled store.
pub(super) struct SledStore {
    rows: sled::Tree,
    /// The step of its format.
    pub(super) step: Step,
    _database: durable::Database,
}

impl SledStore {
    /// Opens the store in the folder `path`. `was_used` says that it must have a format number: sled takes some damaged files for an
    /// empty database.
    pub(super) fn open(
        path: &Path,
        was_used: bool,
        cache_bytes: u64,
        ladder: Ladder,
    ) -> Result<Self, StorageError> {
        // sled releases its own lock with a delay. A running process cannot hold it, because it would also hold the lock file.
        let file = path.join(DATABASE_FILE);
        durable::await_release(&file).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => StorageError::Locked { path: path.to_owned() },
            _ => io(&file, "lock", &error),
        })?;

        let config = sled::Config::new().cache_capacity(cache_bytes);
        let database = guarded(path, "open", || Ok(durable::Database::open(path, config)?))?;
        let rows = guarded(path, "open", || Ok(database.open_tree(keys::TREE)?))?;
        let format = guarded(path, "read", || match database.get(keys::FORMAT)? {
            Some(bytes) => decode_format(&bytes),
            None if was_used || !rows.is_empty() => Err(missing_format()),
            // Its first start was interrupted.
            None => Ok(SPLIT_FORMAT),
        })?;

        let step = match format {
            SPLIT_FORMAT => ladder.first(),
            _ => ladder.find(format).ok_or_else(|| wrong_format(path, format, ladder))?,
        };
        Ok(SledStore { rows, step, _database: database })
    }

    /// All rows, sorted by key.
    pub(super) fn rows(&self) -> impl Iterator<Item = Result<Row, Fault>> {
        self.rows.range([1_u8]..).map(|row| {
            let (key, first) = row?;
            let mut value = first.to_vec();
            if value.len() == PART_BYTES {
                for part in self.rows.scan_prefix(part_prefix(&key)).values() {
                    value.extend_from_slice(&part?);
                }
            }
            Ok((key.to_vec(), value))
        })
    }
}

/// The common prefix of the keys of all parts of a row except the first.
fn part_prefix(key: &[u8]) -> Vec<u8> {
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX).to_be_bytes();
    [&[0], &length[..], key].concat()
}

impl From<sled::Error> for Fault {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) => Fault::Io(error),
            damage => Fault::Row(damage.to_string()),
        }
    }
}
