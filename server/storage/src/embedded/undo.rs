//! Old values of rows that are changed while a snapshot is being read. For the first write of a row that the reader has not reached
//! yet, the old value is stored here, and the reader uses it instead of the current one.
//!
//! Up to [`MAX_HELD`] bytes are kept in memory, the rest in a separate tree. A value in memory is deleted when the reader has passed
//! it. Those on disk are dropped in whole tables when the snapshot has ended.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use fjall::Slice;

use super::chunk::{self, Chunk};
use super::fault::Fault;
use super::keys;
use super::tree::Tree;

/// Maximum size of the old values in memory, in bytes. Further ones are stored on disk.
const MAX_HELD: usize = 32 << 20;

/// Approximate memory of an entry besides its key and value, in bytes.
const ENTRY: usize = 96;

/// One chunk of the tree's rows. Those that were changed during the read may have any state.
pub(crate) struct CurrentRows {
    chunk: Option<Bytes>,
    /// The last key; `None` if no rows follow.
    last: Option<Bytes>,
}

impl CurrentRows {
    /// Reads the rows after `cursor`.
    pub(crate) fn read(tree: &Tree, cursor: Option<&[u8]>) -> Result<Self, Fault> {
        let mut chunk = Chunk::preallocated();
        let mut last = Vec::new();
        let mut is_full = false;
        tree.visit(cursor.map_or(Unbounded, Excluded), |key, value| {
            is_full = !keys::is_local(key) && !chunk.push(key, value)?;
            if !is_full {
                key.clone_into(&mut last);
            }
            Ok(!is_full)
        })?;
        Ok(CurrentRows { chunk: chunk.into_bytes(), last: is_full.then(|| last.into()) })
    }
}

/// The old values for one open snapshot.
pub(crate) struct Undo {
    /// The number of the snapshot. It is the prefix of its keys in `spill`.
    id: u64,
    /// The last key that was read.
    cursor: Option<Bytes>,
    done: bool,
    /// The old values by key; `None` for rows that did not exist.
    held: BTreeMap<Vec<u8>, Option<Bytes>>,
    held_bytes: usize,
    max_held: usize,
    spill: Tree,
    spilled: bool,
}

/// The old state of a row: its key, and its value if the row existed.
type Past = Result<(Bytes, Option<Bytes>), Fault>;

impl Undo {
    /// Begins a snapshot of the current rows.
    pub(crate) fn begin(id: u64, spill: Tree) -> Self {
        Undo {
            id,
            cursor: None,
            done: false,
            held: BTreeMap::new(),
            held_bytes: 0,
            max_held: MAX_HELD,
            spill,
            spilled: false,
        }
    }

    /// The number of the snapshot.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The last key that was read.
    pub(crate) fn cursor(&self) -> Option<&[u8]> {
        self.cursor.as_deref()
    }

    /// Whether all rows were read.
    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Stores the old values of changed rows. `before` reads a row as it was before the change.
    pub(crate) fn save<'k>(
        &mut self,
        changed: impl IntoIterator<Item = &'k Slice>,
        before: impl Fn(&[u8]) -> Result<Option<Bytes>, Fault>,
    ) -> Result<(), Fault> {
        if self.done {
            return Ok(());
        }

        for key in changed {
            let passed = self.cursor.as_ref().is_some_and(|cursor| key.as_slice() <= cursor.as_ref());
            if passed || keys::is_local(key) || self.held.contains_key(&**key) {
                continue;
            }
            if self.spilled && self.spill.contains_key(self.spill_key(key))? {
                continue;
            }

            let old = before(key)?;
            let size = key.len() + old.as_ref().map_or(0, |old| old.len()) + ENTRY;
            if self.held_bytes + size <= self.max_held {
                self.held_bytes += size;
                self.held.insert(key.to_vec(), old);
            } else {
                let value = old.map_or_default(|old| [&[1], old.as_ref()].concat());
                self.spill.insert(self.spill_key(key), value)?;
                self.spilled = true;
            }
        }
        Ok(())
    }

    /// Turns the rows after the cursor into the snapshot's next chunk, and advances the cursor. `None` if all of them are newer than
    /// the snapshot.
    pub(crate) fn revert(&mut self, current: CurrentRows) -> Result<Option<Bytes>, Fault> {
        let CurrentRows { chunk: mut bytes, last: end } = current;
        let mut last = end.clone();
        let mut is_cut = false;
        {
            let mut past = self.past(end.as_deref()).peekable();
            if past.peek().is_some() {
                let now = bytes.unwrap_or_default();
                let rows = chunk::rows(&now).ok_or_else(chunk::damaged)?;
                let rows =
                    rows.into_iter().map(|(key, value)| Ok((now.slice_ref(key), Some(now.slice_ref(value)))));
                let mut chunk = Chunk::preallocated();
                for row in merge(past, rows) {
                    let (key, value) = row?;
                    if let Some(value) = value
                        && !chunk.push(&key, &value)?
                    {
                        is_cut = true;
                        break;
                    }
                    last = Some(key);
                }
                bytes = chunk.into_bytes();
            }
        }

        self.done = end.is_none() && !is_cut;
        self.pass(last.or_else(|| self.cursor.clone()).unwrap_or_default());
        Ok(bytes)
    }

    /// The old values after the cursor, up to the key `last`. Rows that did not exist have the value `None`.
    fn past<'a>(&'a self, last: Option<&'a [u8]>) -> impl Iterator<Item = Past> + 'a {
        let start = self.cursor().map_or(Unbounded, Excluded);
        let held = self.held.range::<[u8], _>((start, last.map_or(Unbounded, Included)));
        let held = held.map(|(key, old)| Ok((Bytes::copy_from_slice(key), old.clone())));
        let first = self
            .cursor
            .as_ref()
            .map_or(Included(self.spill_key(b"")), |cursor| Excluded(self.spill_key(cursor)));
        let end = last
            .map_or(Excluded((self.id + 1).to_be_bytes().to_vec()), |last| Included(self.spill_key(last)));
        let spilled = self.spill.range((first, end)).map(|row| {
            let (key, value) = row?;
            let old = value.split_first().map(|(_there, old)| Bytes::copy_from_slice(old));
            Ok((key.slice(8.min(key.len())..), old))
        });
        merge(held, spilled)
    }

    /// Moves the cursor to `key`, and deletes the old values in memory up to it.
    fn pass(&mut self, key: Bytes) {
        let ahead = self.held.split_off(key.as_ref());
        let behind = std::mem::replace(&mut self.held, ahead);
        let mut freed = 0;
        for (key, old) in behind.into_iter().chain(self.held.remove_entry(key.as_ref())) {
            freed += key.len() + old.map_or(0, |old| old.len()) + ENTRY;
        }
        self.held_bytes = self.held_bytes.saturating_sub(freed);
        self.cursor = Some(key);
    }

    fn spill_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.id.to_be_bytes(), key].concat()
    }
}

/// Merges two sorted iterators. If both have a key, the row of `over` is returned.
fn merge<'a>(
    over: impl Iterator<Item = Past> + 'a,
    under: impl Iterator<Item = Past> + 'a,
) -> impl Iterator<Item = Past> + 'a {
    let mut over = over.peekable();
    let mut under = under.peekable();
    std::iter::from_fn(move || match (over.peek(), under.peek()) {
        (Some(Ok((one, _))), Some(Ok((other, _)))) => match one.cmp(other) {
            Ordering::Less => over.next(),
            Ordering::Greater => under.next(),
            Ordering::Equal => {
                under.next();
                over.next()
            }
        },
        (Some(Err(_)), _) | (_, None) => over.next(),
        (None, _) | (_, Some(Err(_))) => under.next(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::batch::Batch;
    use super::*;

    type Map = BTreeMap<Vec<u8>, Vec<u8>>;

    impl Undo {
        pub(crate) fn without_memory(self) -> Self {
            Undo { max_held: 0, ..self }
        }

        fn save_replaced(&mut self, tree: &Tree, batch: &Batch) -> Result<(), Fault> {
            self.save(batch.keys(), |key| tree.get(key))
        }

        fn next(&mut self, tree: &Tree) -> Result<Option<Bytes>, Fault> {
            let mut chunk = None;
            while chunk.is_none() && !self.done {
                chunk = self.revert(CurrentRows::read(tree, self.cursor())?)?;
            }
            Ok(chunk)
        }
    }

    fn take_in(rows: &mut Map, chunk: &[u8]) {
        for (key, value) in chunk::rows(chunk).unwrap() {
            assert!(rows.insert(key.to_vec(), value.to_vec()).is_none(), "a row came twice");
        }
    }

    fn all(tree: &Tree) -> Map {
        tree.iter().map(|row| row.unwrap()).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    fn batch_of(writes: Vec<(u8, Option<usize>)>) -> Batch {
        let value = |size: usize| Bytes::from(vec![9; size * 20_000]);
        writes
            .into_iter()
            .map(|(key, size)| ([key].into(), size.map(|size| value(size)[..].into())))
            .collect()
    }

    fn writes() -> impl Strategy<Value = Vec<(u8, Option<usize>)>> {
        prop::collection::vec((any::<u8>(), prop::option::of(0..10_usize)), 0..40)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_snapshot_is_what_was_there_when_it_began(
            first in prop::collection::vec(writes(), 1..4),
            meanwhile in prop::collection::vec(writes(), 0..12),
            max_held in prop_oneof![Just(0), Just(200_000), Just(MAX_HELD)],
        ) {
            let tree = Tree::in_memory();
            let spill = Tree::in_memory();
            let apply = |open: &mut Vec<(Undo, Map, Map)>, writes| {
                let batch = batch_of(writes);
                open.iter_mut().try_for_each(|(undo, ..)| undo.save_replaced(&tree, &batch)).unwrap();
                for (key, value) in batch {
                    match value {
                        Some(value) => tree.insert(key.to_vec(), value.to_vec()).unwrap(),
                        None => tree.remove(key).unwrap(),
                    };
                }
            };
            first.into_iter().for_each(|writes| apply(&mut Vec::new(), writes));
            let expected = all(&tree);
            let undo = Undo::begin(7, spill.clone());
            let mut open = vec![(Undo { max_held, ..undo }, Map::new(), expected)];
            for writes in meanwhile {
                apply(&mut open, writes);
                for (undo, found, _) in &mut open {
                    if let Some(chunk) = undo.next(&tree).unwrap() {
                        take_in(found, &chunk);
                    }
                }
                // A second snapshot begins while the first is read.
                if open.len() < 2 {
                    let undo = Undo::begin(8, spill.clone());
                    open.push((Undo { max_held, ..undo }, Map::new(), all(&tree)));
                }
            }
            for (mut undo, mut found, expected) in open {
                while let Some(chunk) = undo.next(&tree).unwrap() {
                    take_in(&mut found, &chunk);
                }
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn what_was_passed_costs_no_memory() {
        let tree = Tree::in_memory();
        let spill = Tree::in_memory();
        tree.insert("a", "1").unwrap();
        let undo = Undo::begin(7, spill.clone());
        let mut undo = Undo { max_held: ENTRY + 2, ..undo };
        let both = Batch::from([("a".into(), None), ("b".into(), Some("2".into()))]);
        undo.save_replaced(&tree, &both).unwrap();
        assert_eq!((undo.held.len(), spill.iter().count()), (1, 1));
        undo.next(&tree).unwrap().unwrap();
        assert_eq!((undo.held.len(), undo.held_bytes), (0, 0));
    }

    #[test]
    fn what_an_earlier_snapshot_left_is_not_read() {
        let tree = Tree::in_memory();
        let spill = Tree::in_memory();
        tree.insert("a", "1").unwrap();
        let left = Undo::begin(7, spill.clone());
        let batch = Batch::from([("a".into(), Some("2".into()))]);
        Undo { max_held: 0, ..left }.save_replaced(&tree, &batch).unwrap();
        tree.insert("a", "2").unwrap();
        let mut undo = Undo::begin(8, spill);
        let chunk = undo.next(&tree).unwrap().unwrap();
        assert_eq!(chunk::rows(&chunk).unwrap(), [(&b"a"[..], &b"2"[..])]);
    }
}
