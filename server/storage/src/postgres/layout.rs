//! PURE: the table of a key, its form in the index, and the lock that protects it. All of this is a part of the format of the
//! tables: nodes that lock different slots for the same key would overwrite each other's changes.

use std::borrow::Cow;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::concerns::kind_of;
use crate::keyspace::{LockScope, hash};

/// Maximum length of a key that is indexed as it is. An entry of PostgreSQL's index has at most 2,704 bytes.
pub(super) const MAX_INDEXED_BYTES: usize = 2_600;

/// Greater than all keys, because no kind of rows has this byte.
pub(super) const END: &[u8] = &[u8::MAX];

/// The keys from `start` up to `end`, without `end`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyRange {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl KeyRange {
    /// All keys of a kind.
    pub(super) fn of_kind(kind: u8) -> Self {
        KeyRange { start: vec![kind], end: vec![kind.saturating_add(1)] }
    }

    /// Whether all keys of the range begin with the first `length` bytes of `start`.
    fn shares_prefix(&self, length: usize) -> bool {
        let Some((last, rest)) = self.start.get(..length).and_then(<[u8]>::split_last) else { return false };
        self.end <= [rest, &[last.saturating_add(1)]].concat()
    }

    /// The tables that can have its rows.
    pub(super) fn tables(&self) -> &'static [Table] {
        if !self.shares_prefix(1) {
            return &Table::ALL;
        }
        match kind_of(&self.start) {
            Some(kind) if kind.is_cold => &[Table::Cold],
            Some(_) => &[Table::Hot],
            None => &Table::ALL,
        }
    }

    /// The range of the index that has all its rows. For long keys it has others too.
    pub(super) fn indexed(&self) -> KeyRange {
        let start = self.start.get(..MAX_INDEXED_BYTES).unwrap_or(&self.start).to_vec();
        if !is_long(&self.end) {
            return KeyRange { start, end: self.end.clone() };
        }
        let prefix = &self.end[..MAX_INDEXED_BYTES];
        KeyRange { start, end: [prefix, &[u8::MAX; SHA256_OUTPUT_LEN + 1]].concat() }
    }
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Whether the index has only the beginning of the key, and a hash.
pub(super) fn is_long(key: &[u8]) -> bool {
    key.len() > MAX_INDEXED_BYTES
}

/// The key as the index has it. Long keys with the same beginning are adjacent, but sorted by their hashes.
pub(super) fn indexed(key: &[u8]) -> Cow<'_, [u8]> {
    if !is_long(key) {
        return key.into();
    }
    let prefix = &key[..MAX_INDEXED_BYTES];
    [prefix, digest(&SHA256, key).as_ref()].concat().into()
}

/// A table with rows of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Table {
    /// Rows that change. It is small, so vacuuming it often is cheap.
    Hot,
    /// Texts and archives, which are written once.
    Cold,
    /// Old values of the rows of both, during a backup.
    Undo,
}

impl Table {
    /// Those with the current rows.
    pub(super) const ALL: [Table; 2] = [Table::Hot, Table::Cold];

    pub(super) fn of(key: &[u8]) -> Table {
        if kind_of(key).is_some_and(|kind| kind.is_cold) { Table::Cold } else { Table::Hot }
    }
}

/// The lock that a transaction has to hold before it uses a row or a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lock {
    /// The row of `althing_slots` with this hash, modulo their number.
    Slot(u64),
    /// To read: the node's own row of `althing_writers`, which each transaction has. To write: those of all nodes.
    OwnRow,
    /// The rows of all nodes, so that no other transaction runs.
    AllRows,
    /// See [`LockScope::Queue`].
    Nothing,
}

impl Lock {
    pub(super) fn of_key(key: &[u8]) -> Lock {
        let Some(kind) = kind_of(key) else { return Lock::AllRows };
        // The kind is not hashed, so all rows of an account have one slot.
        Lock::Slot(hash(match kind.scope {
            LockScope::Store => return Lock::OwnRow,
            LockScope::Queue => return Lock::Nothing,
            LockScope::Kind => &key[..1],
            LockScope::Key => &key[1..],
            LockScope::Bucketed => key.get(2..).unwrap_or_default(),
            LockScope::Fields(count) => &key[1..fields_end(key, count).unwrap_or(key.len())],
        }))
    }

    /// The lock also keeps others from adding rows to the range.
    pub(super) fn of_range(range: &KeyRange) -> Lock {
        let scope_end = kind_of(&range.start).and_then(|kind| match kind.scope {
            LockScope::Store | LockScope::Kind => Some(1),
            LockScope::Key | LockScope::Bucketed | LockScope::Queue => None,
            LockScope::Fields(count) => fields_end(&range.start, count),
        });
        match scope_end {
            Some(length) if range.shares_prefix(length) => Lock::of_key(&range.start),
            _ => Lock::AllRows,
        }
    }
}

/// The length of the key up to and including its NUL with this number.
fn fields_end(key: &[u8], count: usize) -> Option<usize> {
    let mut ends = key.iter().enumerate().filter(|(_, byte)| **byte == 0);
    ends.nth(count.checked_sub(1)?).map(|(index, _)| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concerns::keyspaces;
    use crate::keyspace::Keyspace;

    fn kinds(is_wanted: impl Fn(&Keyspace) -> bool) -> String {
        let mut kinds: Vec<char> =
            keyspaces().filter(|kind| is_wanted(kind)).map(|kind| kind.kind().into()).collect();
        kinds.sort_unstable();
        kinds.into_iter().collect()
    }

    /// A new kind is added here. A released kind that moves needs a new format of the tables.
    #[test]
    fn the_tables_and_locks_of_kinds_stay_as_they_are() {
        assert_eq!(kinds(|kind| kind.is_cold), "Mcefn");
        assert_eq!(kinds(|kind| kind.scope == LockScope::Key), "#,<=?BNVck\u{90}\u{c1}\u{db}");
        assert_eq!(kinds(|kind| kind.scope == LockScope::Fields(1)), "QY");
        assert_eq!(
            kinds(|kind| kind.scope == LockScope::Fields(2) && !kind.of_users),
            "068ADEFGHLMOPW\u{a1}\u{a4}\u{a6}\u{a7}"
        );
        assert_eq!(kinds(|kind| kind.scope == LockScope::Bucketed), "\x7f");
        assert_eq!(Lock::of_key(b"\x7f\0d\0a\0"), Lock::of_key(b"ud\0a\0"));
        assert_eq!(kinds(|kind| kind.scope == LockScope::Store), "m{\u{c9}");
        assert_eq!(kinds(|kind| kind.scope == LockScope::Queue), "}");
        assert_eq!(kinds(|kind| kind.kind() == u8::MAX), "");
        assert_eq!(hash(b"a"), 0xaf63_dc4c_2962_30c0);
    }

    #[test]
    fn a_range_has_the_slot_of_its_account_or_locks_the_store() {
        let lock =
            |start: &[u8], end: &[u8]| Lock::of_range(&KeyRange { start: start.into(), end: end.into() });
        assert_eq!(lock(b"rd\0a\0", b"rd\0a\x01"), Lock::of_key(b"ud\0a\0"));
        assert_eq!(lock(b"rd\0a\0", b"rd\0a\x01\0"), Lock::AllRows);
        assert_eq!([lock(b"a", b"b"), lock(b"", END), lock(b"c1", b"c2")], [Lock::AllRows; 3]);
        assert_eq!(lock(b"(", b")"), Lock::of_key(b"(192.0.2.0/24"));
    }
}
