//! PURE: a cache of the rows that were written or read last. Most changes read rows that a change of the same account
//! has just written, and a lookup in a large database costs more than one in a small map.
//!
//! It also has lists: all rows with a prefix, as one value. A user has at most one cached list of each kind of rows, and any write of
//! that kind for the user removes it.
//!
//! The cache cannot be stale: the writer holds its lock while it writes a batch, and readers bypass it during that time.

use std::hash::BuildHasher as _;

use foldhash::HashMap;
use foldhash::quality::RandomState;

use super::batch::Batch;
use super::keys;
use crate::keyspace::user_prefix;

/// Half of the capacity, in bytes.
const HALF_BYTES: usize = 4 << 20;

/// Maximum size of a cached key or value, in bytes.
const MAX_ROW_BYTES: usize = 4 << 10;

/// Approximate memory of a row besides its key and value, in bytes.
const OVERHEAD: usize = 32;

/// Rows by key, also deleted ones. When `new` is full, it replaces `old`.
#[derive(Debug, Default)]
pub(crate) struct RecentRows {
    new: Generation,
    old: Generation,
    hashes: RandomState,
    /// The kinds of rows of which lists may be cached.
    listed_kinds: Vec<u8>,
    /// Increases whenever rows change.
    version: u64,
}

/// Rows one after the other in one buffer, so that nothing is allocated or freed for a single row.
#[derive(Debug, Default)]
struct Generation {
    bytes: Vec<u8>,
    /// By the hash of the key. A row replaces another one with the same hash.
    rows: HashMap<u64, Position>,
}

/// Where a key is in the buffer. The value follows it.
#[derive(Debug, Clone, Copy)]
struct Position {
    start: u32,
    key_bytes: u16,
    /// 0 if the row does not exist.
    value_bytes: u16,
}

impl Generation {
    /// The key and the value with this hash.
    fn get(&self, hash: u64) -> Option<(&[u8], &[u8])> {
        let position = self.rows.get(&hash)?;
        let (key, rest) = self.bytes[position.start as usize..].split_at(position.key_bytes.into());
        Some((key, &rest[..position.value_bytes.into()]))
    }
}

impl RecentRows {
    /// Rows have even hashes, and lists have odd ones.
    fn row_hash(&self, key: &[u8]) -> u64 {
        self.hashes.hash_one(key) & !1
    }

    /// The hash of the list that can contain `key`; `None` if the key has no user.
    fn list_hash(&self, key: &[u8]) -> Option<u64> {
        Some(self.hashes.hash_one(user_prefix(key)?) | 1)
    }

    /// A number that stays the same only while no row changes.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Forgets all rows, because any of them may have changed.
    pub(crate) fn clear(&mut self) {
        *self = RecentRows { version: self.version + 1, ..RecentRows::default() };
    }

    /// The current list of the rows with this prefix, if it is cached.
    pub(crate) fn get_list(&self, prefix: &[u8]) -> Option<&[u8]> {
        self.find(self.list_hash(prefix)?, prefix)?
    }

    /// Records the current list of the rows with this prefix. Even an empty list must have some bytes.
    pub(crate) fn add_list(&mut self, prefix: &[u8], list: &[u8]) {
        let Some(hash) = self.list_hash(prefix) else { return };
        if !self.listed_kinds.contains(&prefix[0]) {
            self.listed_kinds.push(prefix[0]);
        }
        self.insert(hash, prefix, Some(list));
    }

    /// The current value of a row; `None` if the row is not cached. The inner `None` means that the row does not exist.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.find(self.row_hash(key), key)
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<Option<&[u8]>> {
        let (found, value) = self.new.get(hash).or_else(|| self.old.get(hash))?;
        (found == key).then_some((!value.is_empty()).then_some(value))
    }

    /// Adds a batch that was written.
    pub(crate) fn add_written(&mut self, batch: Batch) {
        if batch.contains_key(keys::RESTORING_ROWS) {
            // A restore does not read its rows again, but it may have replaced cached ones.
            return self.clear();
        }

        self.version += 1;
        for (key, value) in batch {
            if key.first().is_some_and(|kind| self.listed_kinds.contains(kind))
                && let Some(hash) = self.list_hash(&key)
            {
                self.remove(hash);
            }
            self.add(&key, value.as_deref());
        }
    }

    /// Records the current value of a row.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        // No change or query reads the record of changes, and the engine updates the count of batches by itself.
        if key < keys::RECORD && key != keys::BATCHES {
            self.insert(self.row_hash(key), key, value);
        }
    }

    fn remove(&mut self, hash: u64) {
        self.new.rows.remove(&hash);
        self.old.rows.remove(&hash);
    }

    fn insert(&mut self, hash: u64, key: &[u8], value: Option<&[u8]>) {
        // Rows with an empty value are indexes, which no change reads.
        if key.len() > MAX_ROW_BYTES
            || value.is_some_and(|value| value.is_empty() || value.len() > MAX_ROW_BYTES)
        {
            return self.remove(hash);
        }
        let (Generation { bytes, rows }, value) = (&mut self.new, value.unwrap_or_default());
        rows.insert(
            hash,
            Position {
                start: bytes.len() as u32,
                key_bytes: key.len() as u16,
                value_bytes: value.len() as u16,
            },
        );
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        if bytes.len() + rows.len() * OVERHEAD > HALF_BYTES {
            std::mem::swap(&mut self.old, &mut self.new);
            self.new.bytes.clear();
            self.new.rows.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(rows: &[(&[u8], Option<&[u8]>)]) -> Batch {
        rows.iter().map(|(key, value)| ((*key).into(), value.map(Into::into))).collect()
    }

    #[test]
    fn the_last_write_of_a_row_is_found_or_none() {
        let mut recent = RecentRows::default();
        recent.add_written(batch(&[(b"a", Some(b"1")), (b"b", None), (b"c", Some(b""))]));
        let one = Some(Some(&b"1"[..]));
        assert_eq!([recent.get(b"a"), recent.get(b"b"), recent.get(b"c")], [one, Some(None), None]);
        let large = vec![b'x'; MAX_ROW_BYTES + 1];
        recent.add_written(batch(&[(b"a", Some(&large))]));
        assert_eq!(recent.get(b"a"), None, "not the one before");
        recent.add_written(batch(&[(b"a", Some(b"1"))]));
        let mut bytes = 0_u32;
        while recent.get(b"a").is_some() {
            bytes += 1;
            assert!(
                recent.new.rows.len() + recent.old.rows.len() < 3 * HALF_BYTES / MAX_ROW_BYTES,
                "bounded"
            );
            recent.add_written(batch(&[(&bytes.to_be_bytes(), Some(&large[1..]))]));
            if recent.old.get(recent.row_hash(b"a")).is_some() {
                assert_eq!(recent.get(b"a"), one);
            }
        }
    }
}
