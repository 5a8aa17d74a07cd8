//! A sorted map of rows: in memory, a keyspace of fjall, or the rows of a transaction in PostgreSQL.

use std::collections::BTreeMap;
use std::ops::{Bound, Deref, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use althing_cluster::wire;
use bytes::Bytes;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;

use super::batch::Batch;
use super::fault::Fault;
use super::lsm::{LsmTree, Scan};
use crate::keyspace::Key;

/// Rows sorted by key. A clone refers to the same rows.
#[derive(Clone)]
pub(crate) enum Tree {
    /// A map in memory. Its rows are lost with the last clone.
    Memory(Arc<RwLock<BTreeMap<Bytes, Bytes>>>),
    /// A keyspace of a fjall database.
    Fjall(LsmTree),
    /// The rows that a transaction has fetched from PostgreSQL. They are written by the transaction only.
    Remote(Arc<dyn RemoteTree>),
}

/// The rows that a transaction has fetched from a database server. A row that is not fetched yet reads as missing.
pub(crate) trait RemoteTree: Send + Sync {
    /// The bytes of a row.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// The rows between two keys.
    fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Box<dyn RemoteScan + '_>;

    /// Records that the run has read a row, also one that an earlier change of the batch has written.
    fn record_read(&self, key: &[u8]);

    /// Records that the run has written a row.
    fn record_write(&self, key: &[u8], bytes: usize);

    /// Whether the run has missed this row.
    fn has_missed(&self, key: &[u8]) -> bool;

    /// Whether the run has missed a row.
    fn is_incomplete(&self) -> bool;
}

/// A range of a [`RemoteTree`]. It ends where the fetched rows end.
pub(crate) trait RemoteScan {
    /// Sets how many rows the caller reads at most, so that one page has them.
    fn expect_rows(&mut self, rows: usize);

    /// The next row from one end.
    fn step(&mut self, is_backwards: bool) -> Option<Result<Row, Fault>>;
}

/// Maximum length of a key in bytes. There are no rows with longer ones: fjall panics if it only looks for one of more than 64 KiB,
/// and clients choose parts of the keys. The difference is for the prefix of old values (`undo.rs`).
pub(crate) const MAX_KEY_BYTES: usize = u16::MAX as usize - 64;

/// A row: key and value.
type Row = (Bytes, Bytes);

/// The value of a row as its engine has returned it. fjall's can keep a whole block in memory.
pub(crate) enum Value {
    Fjall(fjall::Slice),
    Other(Bytes),
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Value::Fjall(value) => value,
            Value::Other(value) => value,
        }
    }
}

/// The first and the last key of a range.
type Bounds = (Bound<Bytes>, Bound<Bytes>);

impl Tree {
    /// An empty map in memory.
    pub(crate) fn in_memory() -> Self {
        Tree::Memory(Arc::default())
    }

    /// The bytes of a row.
    pub(crate) fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Fault> {
        Ok(match self {
            _ if key.as_ref().len() > MAX_KEY_BYTES => None,
            Tree::Memory(rows) => rows.read().get(key.as_ref()).cloned(),
            Tree::Fjall(tree) => tree.keyspace().get(key)?.map(|value| Bytes::copy_from_slice(&value)),
            Tree::Remote(remote) => remote.get(key.as_ref())?,
        })
    }

    /// As [`get`](Self::get), for a caller that does not keep the bytes.
    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<Value>, Fault> {
        match self {
            Tree::Fjall(tree) if key.len() <= MAX_KEY_BYTES => {
                Ok(tree.keyspace().get(key)?.map(Value::Fjall))
            }
            _ => Ok(self.get(key)?.map(Value::Other)),
        }
    }

    /// Whether the row exists.
    pub(crate) fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool, Fault> {
        Ok(match self {
            _ if key.as_ref().len() > MAX_KEY_BYTES => false,
            Tree::Memory(rows) => rows.read().contains_key(key.as_ref()),
            Tree::Fjall(tree) => tree.keyspace().contains_key(key)?,
            Tree::Remote(remote) => remote.get(key.as_ref())?.is_some(),
        })
    }

    /// The rows of the transaction, if the store is PostgreSQL.
    pub(crate) fn remote(&self) -> Option<&dyn RemoteTree> {
        if let Tree::Remote(remote) = self { Some(remote.as_ref()) } else { None }
    }

    /// Ends a query that has missed rows in PostgreSQL. It is repeated when they are fetched. A search calls this before each step,
    /// because a step after a missed row would fetch rows that are not needed.
    pub(crate) fn stop_if_incomplete(&self) -> Result<(), Fault> {
        if self.remote().is_some_and(RemoteTree::is_incomplete) { Err(Fault::Incomplete) } else { Ok(()) }
    }

    /// Whether a row has read as absent only because it is not fetched from PostgreSQL yet.
    pub(crate) fn has_missed(&self, key: &[u8]) -> bool {
        self.remote().is_some_and(|remote| remote.has_missed(key))
    }

    /// Whether the tree has no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// All rows.
    pub(crate) fn iter(&self) -> Rows<'_> {
        self.range::<&[u8], _>(..)
    }

    /// Passes the rows from `start` on to `visit`, until it returns `false`.
    pub(crate) fn visit(
        &self,
        start: Bound<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        if let Tree::Fjall(tree) = self {
            return tree.visit(start, visit);
        }
        for row in self.range::<&[u8], _>((start, Bound::Unbounded)) {
            let (key, value) = row?;
            if !visit(&key, &value)? {
                break;
            }
        }
        Ok(())
    }

    /// The rows whose keys begin with `prefix`.
    pub(crate) fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Rows<'_> {
        let prefix = prefix.as_ref();
        if prefix.len() > MAX_KEY_BYTES {
            Rows::None
        } else {
            self.rest_of_prefix(prefix, Bound::Included(prefix))
        }
    }

    /// The rows from `start` to the last key that begins with `prefix`. Without this end, fjall would step over the deleted rows
    /// of other users until it finds one that exists.
    pub(crate) fn rest_of_prefix(&self, prefix: &[u8], start: Bound<impl AsRef<[u8]>>) -> Rows<'_> {
        let end = end_of(prefix);
        let bounds = (start.as_ref().map(|key| key.as_ref()), end.as_ref().map(|key| &**key));
        if in_range(&bounds) { self.range::<&[u8], _>(bounds) } else { Rows::None }
    }

    /// The rows in a range of keys. Other threads may write at the same time.
    pub(crate) fn range<K: AsRef<[u8]>, R: RangeBounds<K>>(&self, range: R) -> Rows<'_> {
        let bounds = || copy_bounds(range.start_bound().map(K::as_ref), range.end_bound().map(K::as_ref));
        match self {
            Tree::Memory(rows) => Rows::Memory(rows, bounds()),
            Tree::Remote(remote) => Rows::Remote(
                remote.range(range.start_bound().map(K::as_ref), range.end_bound().map(K::as_ref)),
            ),
            Tree::Fjall(tree) => {
                let (from, to) = bounds();
                // The rows after a key that is too long are those after its beginning.
                let bounds = (shortened(from, Bound::Excluded), shortened(to, Bound::Included));
                if in_range(&bounds) { Rows::Fjall(tree.scan(bounds)) } else { Rows::None }
            }
        }
    }

    /// Writes a single row without a batch.
    pub(crate) fn insert(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Fault> {
        let key = key.into();
        let value = value.into();
        match self {
            Tree::Memory(rows) => drop(rows.write().insert(key, value)),
            Tree::Fjall(tree) => tree.write([&*key], || tree.keyspace().insert(&*key, &*value))?,
            Tree::Remote(_) => return Err(without_transaction()),
        }
        Ok(())
    }

    /// Deletes a single row without a batch.
    pub(crate) fn remove(&self, key: impl AsRef<[u8]>) -> Result<(), Fault> {
        match self {
            Tree::Memory(rows) => drop(rows.write().remove(key.as_ref())),
            Tree::Fjall(tree) => tree.keyspace().remove(key.as_ref())?,
            Tree::Remote(_) => return Err(without_transaction()),
        }
        Ok(())
    }

    /// Deletes all rows, one by one: if fjall clears a keyspace at once, the rows may return after a crash.
    pub(crate) fn clear(&self) -> Result<(), Fault> {
        self.iter().keys().try_for_each(|key| self.remove(key?))
    }
}

/// Rows as a change or a query sees them.
pub(crate) trait ReadRows {
    /// The bytes of a row.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// All rows whose keys begin with `prefix`, sorted by key.
    fn rows(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Bytes)>, Fault>;

    /// Passes the bytes of a row to `read` without copying them. `read` must not read other rows.
    fn with_row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Fault>;

    /// Whether a row exists.
    fn has(&self, key: &[u8]) -> Result<bool, Fault> {
        Ok(self.with_row(key, |_| ())?.is_some())
    }

    /// The value of a row.
    fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, Fault> {
        self.with_row(key, |value| decode(key, value))?.transpose()
    }
}

/// Decodes the value of a row.
pub(crate) fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, Fault> {
    wire::decode(value).map_err(|error| Fault::row(key, &error))
}

impl ReadRows for Tree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.get(key)
    }

    fn with_row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Fault> {
        Ok(self.value(key)?.as_deref().map(read))
    }

    fn rows(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        self.scan_prefix(prefix)
            .expecting(usize::MAX)
            .map(|row| row.map(|(key, value)| (key.to_vec(), value)))
            .collect()
    }
}

fn without_transaction() -> Fault {
    Fault::Row("rows in PostgreSQL are written by transactions only".to_owned())
}

/// Writes a batch to rows in memory.
pub(crate) fn write(rows: &RwLock<BTreeMap<Bytes, Bytes>>, batch: &Batch) {
    let mut rows = rows.write();
    for (key, value) in batch {
        match value {
            Some(value) => drop(rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))),
            None => drop(rows.remove(key.as_slice())),
        }
    }
}

/// The bound of a range of rows, with a key that is not too long. `replaced` makes the bound from the beginning of a longer key.
fn shortened(bound: Bound<Bytes>, replaced: fn(Bytes) -> Bound<Bytes>) -> Bound<Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > MAX_KEY_BYTES => {
            replaced(key.slice(..MAX_KEY_BYTES))
        }
        bound => bound,
    }
}

/// The first key after those that begin with `prefix`.
fn end_of(prefix: &[u8]) -> Bound<Key> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => {
            Bound::Excluded(Key::default().with_bytes(&prefix[..last]).with_bytes(&[prefix[last] + 1]))
        }
        None => Bound::Unbounded,
    }
}

/// Copies both bounds into one buffer.
fn copy_bounds(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Bounds {
    let keys = [start, end].map(|bound| match bound {
        Bound::Included(key) | Bound::Excluded(key) => key,
        Bound::Unbounded => &[],
    });
    let mut first = Bytes::from(keys.concat());
    let last = first.split_off(keys[0].len());
    (start.map(|_| first), end.map(|_| last))
}

/// An iterator over rows, from either end.
pub(crate) enum Rows<'a> {
    /// The remaining range.
    Memory(&'a RwLock<BTreeMap<Bytes, Bytes>>, Bounds),
    /// See [`Tree::Fjall`].
    Fjall(Scan<'a>),
    /// See [`Tree::Remote`].
    Remote(Box<dyn RemoteScan + 'a>),
    /// An empty range, whose first key is greater than its last.
    None,
}

impl Rows<'_> {
    /// Says how many rows the caller is going to read, so that PostgreSQL sends them at once. This does not limit the rows.
    pub(crate) fn expecting(mut self, count: usize) -> Self {
        if let Rows::Remote(rows) = &mut self {
            rows.expect_rows(count);
        }
        self
    }

    /// Only the keys.
    pub(crate) fn keys(self) -> impl DoubleEndedIterator<Item = Result<Bytes, Fault>> {
        self.map(|row| row.map(|(key, _)| key))
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Rows::Memory(rows, bounds) => {
                let row = in_range(bounds).then(|| first(&rows.read(), bounds))??;
                bounds.0 = Bound::Excluded(row.0.clone());
                Some(Ok(row))
            }
            Rows::Fjall(rows) => count_scanned(rows.next()),
            Rows::Remote(rows) => rows.step(false),
            Rows::None => None,
        }
    }
}

impl DoubleEndedIterator for Rows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Rows::Memory(rows, bounds) => {
                let row = in_range(bounds).then(|| last(&rows.read(), bounds))??;
                bounds.1 = Bound::Excluded(row.0.clone());
                Some(Ok(row))
            }
            Rows::Fjall(rows) => count_scanned(rows.next_back()),
            Rows::Remote(rows) => rows.step(true),
            Rows::None => None,
        }
    }
}

static SCANNED_ROWS: AtomicU64 = AtomicU64::new(0);

fn count_scanned<T>(row: Option<T>) -> Option<T> {
    SCANNED_ROWS.fetch_add(u64::from(row.is_some()), Ordering::Relaxed);
    row
}

/// The number of rows that this process has read in range scans of an embedded database since the last call.
pub fn take_scanned_rows() -> u64 {
    SCANNED_ROWS.swap(0, Ordering::Relaxed)
}

fn first(rows: &BTreeMap<Bytes, Bytes>, bounds: &Bounds) -> Option<Row> {
    rows.range(bounds.clone()).next().map(|(key, value)| (key.clone(), value.clone()))
}

fn last(rows: &BTreeMap<Bytes, Bytes>, bounds: &Bounds) -> Option<Row> {
    rows.range(bounds.clone()).next_back().map(|(key, value)| (key.clone(), value.clone()))
}

/// Whether the range can contain a key. `BTreeMap::range` panics if the first bound is greater than the last.
fn in_range<K: Ord>(bounds: &(Bound<K>, Bound<K>)) -> bool {
    match bounds {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => true,
        (Bound::Included(first), Bound::Included(last)) => first <= last,
        (Bound::Included(first) | Bound::Excluded(first), Bound::Included(last) | Bound::Excluded(last)) => {
            first < last
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let key = || prop::collection::vec(prop_oneof![Just(1), Just(2), Just(255)], 0..3);
        prop_oneof![Just(Bound::Unbounded), key().prop_map(Bound::Included), key().prop_map(Bound::Excluded)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// fjall and the map return the same rows for any range and prefix, from either end.
        #[test]
        fn all_answer_alike(
            keys in prop::collection::btree_set(prop::collection::vec(prop_oneof![Just(1), Just(2), Just(255)], 1..4), 0..30),
            ranges in prop::collection::vec((bound(), bound(), prop::collection::vec(any::<bool>(), 0..9)), 1..20),
            prefix in prop::collection::vec(prop_oneof![Just(1), Just(255)], 0..3),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let other = fjall::Database::builder(dir.path()).open().unwrap();
            let rows = other.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
            let trees = [Tree::in_memory(), Tree::Fjall(rows.into())];
            for key in keys {
                trees.iter().for_each(|tree| tree.insert(key.clone(), "value").unwrap());
            }
            let all = |tree: &Tree| tree.scan_prefix(&prefix).map(Result::unwrap).collect::<Vec<_>>();
            for (from, to, ends) in ranges {
                let read = |tree: &Tree| {
                    let mut rows = tree.range((from.clone(), to.clone()));
                    let ends = ends.iter().map(|back| if *back { rows.next_back() } else { rows.next() });
                    ends.map(|row| row.transpose().unwrap()).collect::<Vec<_>>()
                };
                prop_assert_eq!(all(&trees[0]), all(&trees[1]));
                prop_assert_eq!(read(&trees[0]), read(&trees[1]));
            }
        }
    }

    #[test]
    fn the_rest_of_a_prefix_ends_with_the_prefix() {
        let tree = Tree::in_memory();
        ["a1", "a2", "b", "c"].into_iter().for_each(|key| tree.insert(key, "value").unwrap());
        let after = |key| tree.rest_of_prefix(b"a", Bound::Excluded(key)).count();
        assert_eq!(["a", "a1", "a2", "b", "c"].map(after), [2, 1, 0, 0, 0]);
    }

    /// Clients choose parts of the keys, and an attribute can have 64 KiB.
    #[test]
    fn a_key_that_is_too_long_belongs_to_no_row() {
        let dir = tempfile::tempdir().unwrap();
        let other = fjall::Database::builder(dir.path()).open().unwrap();
        let rows = other.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
        for tree in [Tree::in_memory(), Tree::Fjall(rows.into())] {
            ["a", "b", "c"].into_iter().for_each(|key| tree.insert(key, "value").unwrap());
            let long = [b"b".as_slice(), &[b'x'; 70_000]].concat();
            assert!(tree.get(&long).unwrap().is_none() && !tree.contains_key(&long).unwrap());
            assert_eq!(tree.scan_prefix(&long).count(), 0);
            let after = (Bound::Excluded(long.as_slice()), Bound::Unbounded);
            assert_eq!(tree.range::<&[u8], _>(after).keys().map(Result::unwrap).collect::<Vec<_>>(), ["c"]);
            let before = (Bound::Unbounded, Bound::Included(long.as_slice()));
            assert_eq!(tree.range::<&[u8], _>(before).count(), 2);
        }
    }
}
