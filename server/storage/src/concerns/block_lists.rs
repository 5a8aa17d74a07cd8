//! The copies of the real-time block lists that the server subscribes to. Each node keeps all entries in memory.

use std::collections::{BTreeMap, BTreeSet};

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `]` list NUL byte: the entries that begin with this byte. `]` alone: the [`BlockListRevisions`].
const BLOCK_LISTS: Keyspace = Keyspace::of_nobody(b']', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[BLOCK_LISTS];

/// Maximum number of added and of removed entries in one change.
pub const MAX_BLOCK_LIST_CHANGES: usize = 128;
/// Maximum length of the name of a list, in bytes.
pub const MAX_BLOCK_LIST_NAME_BYTES: usize = 512;
/// Maximum number of entries in one of the 256 rows of a list.
const MAX_ROW_ENTRIES: usize = 512;
/// Maximum number of rows that one query reads.
const MAX_PAGE_ROWS: usize = 64;

/// The first half of the SHA-256 hash of a bare JID or a domain.
pub type BlockedHash = [u8; 16];

fn revisions_key() -> Vec<u8> {
    vec![BLOCK_LISTS.kind()]
}

fn list_prefix(list: &str) -> Vec<u8> {
    [&[BLOCK_LISTS.kind()], list.as_bytes(), &[0]].concat()
}

fn row_key(list: &str, first_byte: u8) -> Vec<u8> {
    [list_prefix(list), vec![first_byte]].concat()
}

/// The stored lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockListRevisions {
    /// Rises with each change of a list.
    last: u64,
    /// The revision of each list, by its name.
    pub lists: BTreeMap<String, u64>,
}

/// Changes the entries of a list, and creates it if necessary. Returns the number of new entries that did not fit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeBlockList {
    /// The name of the list.
    pub list: String,
    /// The entries to add.
    pub added: Vec<BlockedHash>,
    /// The entries to remove.
    pub removed: Vec<BlockedHash>,
}

impl Apply for ChangeBlockList {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.list.len(), MAX_BLOCK_LIST_NAME_BYTES)?;
        within("rows", self.added.len().max(self.removed.len()), MAX_BLOCK_LIST_CHANGES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let mut revisions: BlockListRevisions = rows.read(&revisions_key())?.unwrap_or_default();
        let mut is_changed = !revisions.lists.contains_key(&self.list);
        let mut refused = 0;

        let first_bytes: BTreeSet<u8> = self.added.iter().chain(&self.removed).map(|hash| hash[0]).collect();
        for first_byte in first_bytes {
            let key = row_key(&self.list, first_byte);
            let old: BTreeSet<BlockedHash> = rows.read(&key)?.unwrap_or_default();
            let mut new = old.clone();
            for hash in &self.removed {
                new.remove(hash);
            }
            for hash in self.added.iter().filter(|hash| hash[0] == first_byte) {
                if new.len() < MAX_ROW_ENTRIES {
                    new.insert(*hash);
                } else if !new.contains(hash) {
                    refused += 1;
                }
            }
            if new != old {
                is_changed = true;
                rows.put(key, &new)?;
            }
        }

        if is_changed {
            revisions.last += 1;
            revisions.lists.insert(self.list, revisions.last);
            rows.put(revisions_key(), &revisions)?;
        }
        Ok(refused)
    }
}

/// Deletes a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteBlockList {
    /// The name of the list.
    pub list: String,
}

impl Apply for DeleteBlockList {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let mut revisions: BlockListRevisions = rows.read(&revisions_key())?.unwrap_or_default();
        if revisions.lists.remove(&self.list).is_some() {
            for key in rows.keys(&list_prefix(&self.list), usize::MAX)? {
                rows.remove(key);
            }
            rows.put(revisions_key(), &revisions)?;
        }
        Ok(())
    }
}

/// The names and revisions of the lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBlockLists;

impl Lookup for GetBlockLists {
    type Answer = BlockListRevisions;

    fn read(&self, rows: &Rows) -> Result<BlockListRevisions, Fault> {
        Ok(rows.read(&revisions_key())?.unwrap_or_default())
    }
}

/// A part of the entries of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadBlockList {
    /// The name of the list.
    pub list: String,
    /// [`BlockListPart::next`] of the previous part.
    pub after: Option<u8>,
}

/// The answer to [`ReadBlockList`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockListPart {
    /// The entries, sorted.
    pub entries: Vec<BlockedHash>,
    /// Where the next part begins; `None` for the last part.
    pub next: Option<u8>,
}

impl Lookup for ReadBlockList {
    type Answer = BlockListPart;

    fn read(&self, rows: &Rows) -> Result<BlockListPart, Fault> {
        let after = self.after.map(|first_byte| row_key(&self.list, first_byte));
        let found = rows.scan(&list_prefix(&self.list), after.as_deref(), MAX_PAGE_ROWS, |key, value| {
            Ok((key.last().copied(), decode::<Vec<BlockedHash>>(&key, &value)?))
        })?;
        let next = found.get(MAX_PAGE_ROWS - 1).and_then(|(first_byte, _)| *first_byte);
        Ok(BlockListPart { entries: found.into_iter().flat_map(|(_, entries)| entries).collect(), next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(a_list_is_bounded_and_deleted_alone);

    async fn a_list_is_bounded_and_deleted_alone(storage: Storage) {
        let hashes: Vec<_> = (0..=MAX_ROW_ENTRIES as u128).map(u128::to_be_bytes).collect();
        let change = |list: &str, added: &[BlockedHash]| ChangeBlockList {
            list: list.to_owned(),
            added: added.to_vec(),
            removed: Vec::new(),
        };
        let mut refused = storage.run(change("ab", &hashes[..1])).await.unwrap();
        for part in hashes.chunks(MAX_BLOCK_LIST_CHANGES) {
            refused += storage.run(change("a", part)).await.unwrap();
        }
        assert_eq!(refused, 1);
        let revisions = storage.ask(GetBlockLists).await.unwrap();
        assert_eq!(storage.run(change("a", &hashes[..1])).await, Ok(0));
        assert_eq!(storage.ask(GetBlockLists).await.unwrap(), revisions);
        storage.run(DeleteBlockList { list: "a".to_owned() }).await.unwrap();
        for (list, expected) in [("a", &hashes[..0]), ("ab", &hashes[..1])] {
            let part = storage.ask(ReadBlockList { list: list.to_owned(), after: None }).await.unwrap();
            assert_eq!(part.entries, expected);
        }
    }

    #[test]
    fn golden_bytes() {
        let change = ChangeBlockList { list: "a".to_owned(), added: vec![[7; 16]], removed: Vec::new() };
        let commands: [(&str, Command); 2] = [
            ("01ea0161010707070707070707070707070707070700", change.into()),
            ("01eb0161", DeleteBlockList { list: "a".to_owned() }.into()),
        ];
        assert_golden!(Command, commands);
    }
}
