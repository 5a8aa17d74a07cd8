//! Backup and restore of the embedded store: splits the rows into commands, and converts each row for the server that
//! restores it.
//!
//! While a backup is being restored, a row contains the number of the restore, and the store refuses all other commands
//! and queries. So users never see an incompletely restored store.
//!
//! [`RestoreRows`] commands give the same rows in any order, and however often they are repeated. So a retry may overtake the
//! attempt that it replaces.
//!
//! Stream records and other session state are skipped. Rosters get new version numbers, because clients may have cached versions
//! that are newer than the backup.

pub mod changes;
pub mod selection;

use althing_cluster::disk::SpaceLevel;
use bytes::Bytes;
use fjall::Slice;
use serde::{Deserialize, Serialize};

use super::chunk::{self, Chunk, MAX_CHUNK};
use super::fault::Fault;
use super::keys;
use crate::concern::{Apply, ReadRows, Refusal, Tx, decode};
use crate::concerns::accounts::{ACCOUNTS, Account};
use crate::concerns::kind_of;
use crate::concerns::rosters::{ROSTERS, RosterHead};
use crate::keyspace::Keyspace;
pub use crate::outcomes::RestoreRefusal;

pub(crate) const ROWS: &[Keyspace] = &[keys::STORE];

/// The newest format of the rows in a backup.
pub const FORMAT: u32 = crate::format::CURRENT;

/// Default maximum size of the rows in one part of a backup, unless a single row is larger.
pub const PART_BYTES: usize = 64 << 10;

/// The same for the commands of a restore. A node commits one Raft entry or transaction at a time, so larger ones are faster.
pub const LARGE_PART_BYTES: usize = MAX_CHUNK;

/// Maximum number of rows that one [`BeginRestore`] deletes.
const CLEARED: usize = 1_000;

/// Begins a restore, and deletes rows that an earlier restore has left. Returns `false` if there are more to delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRestore {
    /// The number of the restore.
    pub id: u64,
}

/// Completes a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishRestore {
    /// The number of the restore.
    pub id: u64,
}

/// Writes rows of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRows {
    /// The number of the restore.
    pub id: u64,
    /// The rows, in the encoding of snapshots.
    pub rows: Bytes,
}

/// The rows of a backup in parts that fit into a command.
#[derive(Debug, Clone)]
pub struct SplitRows {
    /// The parts.
    pub parts: Vec<Bytes>,
    /// The number of accounts among the rows.
    pub accounts: u64,
    /// The number of rows.
    pub rows: u64,
}

/// Splits the rows of a backup into parts of at most `part_bytes`, without copying them.
///
/// # Errors
/// A description of what is wrong with the rows.
pub fn split_rows(bytes: &Bytes, part_bytes: usize) -> Result<SplitRows, String> {
    let rows = chunk::rows(bytes).ok_or("its rows are truncated")?;
    let mut split = SplitRows { parts: Vec::new(), accounts: 0, rows: rows.len() as u64 };
    let mut rest = bytes.clone();
    let mut length = 0;
    for (key, value) in rows {
        if kind_of(key).is_none() {
            let kind = key.first().copied().unwrap_or_default();
            return Err(format!("it has rows of a type ({kind:#04x}) that this release does not know"));
        }
        split.accounts += u64::from(ACCOUNTS.has(key));
        let size = key.len() + value.len() + 2 * size_of::<u32>();
        if length > 0 && length + size > part_bytes {
            split.parts.push(rest.split_to(std::mem::take(&mut length)));
        }
        length += size;
    }
    split.parts.extend((length > 0).then_some(rest));
    Ok(split)
}

/// The rows of a snapshot that belong into a backup: all but those with private keys of the server. `None` if none is left.
///
/// # Errors
/// A description of what is wrong with the rows.
pub fn without_private_keys(bytes: &Bytes) -> Result<Option<Bytes>, String> {
    filter_rows(bytes, |key, _| !kind_of(key).is_some_and(|kind| kind.has_private_keys))
}

/// The rows of a chunk whose key and value `is_wanted` accepts; `None` if there are none.
fn filter_rows(
    bytes: &Bytes,
    mut is_wanted: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<Option<Bytes>, String> {
    let mut rows = chunk::rows(bytes).ok_or("the rows are truncated")?;
    let all = rows.len();
    rows.retain(|(key, value)| is_wanted(key, value));
    if rows.len() == all {
        return Ok(Some(bytes.clone()));
    }
    let mut kept = Chunk::default();
    for (key, value) in rows {
        // A part of a chunk always fits into another.
        if !matches!(kept.push(key, value), Ok(true)) {
            return Err("a row is too large".to_owned());
        }
    }
    Ok(kept.into_bytes())
}

impl Apply for BeginRestore {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let id = self.id;
        let before = rows.read(keys::RESTORING)?;
        if before.is_none() && !rows.keys(&[ACCOUNTS.kind()], 1)?.is_empty() {
            return Err(RestoreRefusal::Occupied.into());
        }
        if before == Some(id) && rows.read(keys::RESTORING_ROWS)? == Some(id) {
            // A repeated command that arrives late: this restore has already written rows.
            return Ok(true);
        }
        if before != Some(id) {
            rows.put(keys::RESTORING.to_vec(), &id)?;
        }
        // Rows of an earlier restore, or rows that belong to no account.
        let mut left = rows.keys(b"", CLEARED + keys::STORE_ROWS)?;
        left.retain(|key| !keys::STORE.has(key));
        let is_all = left.len() <= CLEARED;
        left.into_iter().take(CLEARED).for_each(|key| rows.remove(key));
        Ok(is_all)
    }
}

impl Apply for RestoreRows {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if rows.read(keys::RESTORING)? != Some(self.id) {
            return Err(RestoreRefusal::Superseded.into());
        }
        let taken = chunk::rows(&self.rows).ok_or(RestoreRefusal::Damaged)?;
        let mut converted = Vec::with_capacity(taken.len());
        for (key, value) in taken {
            // The damage is in the backup, not in this store.
            let value = convert(rows, key, value, self.id).map_err(|_| RestoreRefusal::Damaged)?;
            converted.extend(value.map(|value| (Slice::new(key), Slice::new(&value))));
        }
        rows.put_all(converted);
        rows.put(keys::RESTORING_ROWS.to_vec(), &self.id)?;
        Ok(true)
    }
}

/// The value of a row on this server; `None` if it is left out. For an account, it also writes the head of the roster.
fn convert(rows: &mut Tx<'_, '_>, key: &[u8], value: &[u8], id: u64) -> Result<Option<Vec<u8>>, Fault> {
    let kind = kind_of(key).ok_or_else(|| Fault::Row("its type is unknown".to_owned()))?;
    if ACCOUNTS.has(key)
        && let Ok(user) = ACCOUNTS.user(key)
        && rows.get(&ROSTERS.of(&user))?.is_none()
    {
        // If the roster has a head of its own, it follows later and replaces this one.
        let account: Account = decode(key, value)?;
        rows.put(ROSTERS.of(&user), &RosterHead::of_new(account.created).restored(id))?;
    }
    (kind.restored)(key, value, id)
}

impl Apply for FinishRestore {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if rows.read(keys::RESTORING)? == Some(self.id) {
            rows.remove(keys::RESTORING.to_vec());
            rows.remove(keys::RESTORING_ROWS.to_vec());
            rows.put(keys::RESTORED.to_vec(), &self.id)?;
        } else if rows.read(keys::RESTORED)? != Some(self.id) {
            return Err(RestoreRefusal::Superseded.into());
        }
        // Also reached if the command is repeated.
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
