//! Reads that use the cache of recent rows (`recent.rs`).
//!
//! The cache is never stale: the writer locks it before it changes the tree, and unlocks it when both have the batch. A reader that
//! finds it locked reads the tree instead, and adds what it has read only if no batch was written in the meantime.

use althing_cluster::wire;
use bytes::Bytes;
use parking_lot::MutexGuard;
use serde::de::DeserializeOwned;

use super::Rows;
use crate::embedded::fault::Fault;
use crate::embedded::recent::RecentRows;
use crate::embedded::tree::{ReadRows as _, Value, decode};

impl Rows {
    /// The bytes of a row.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.with_row(key, Bytes::copy_from_slice)
    }

    /// The value of a row.
    pub(crate) fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, Fault> {
        self.with_row(key, |value| decode(key, value))?.transpose()
    }

    /// Passes the bytes of a row to `read`, which must not read other rows.
    pub(crate) fn with_row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Fault> {
        let mut version = None;
        if let Some(recent) = self.try_recent() {
            if let Some(known) = recent.get(key) {
                return Ok(known.map(read));
            }
            version = Some(recent.version());
        }
        Ok(self.load(key, version)?.as_deref().map(read))
    }

    /// Reads a row from the tree, and caches it if the cache still has this version.
    fn load(&self, key: &[u8], version: Option<u64>) -> Result<Option<Value>, Fault> {
        let value = self.tree.value(key)?;
        if let Some(mut recent) = self.try_recent_at(version) {
            recent.add(key, value.as_deref());
        }
        Ok(value)
    }

    /// Passes the bytes of a row to `read`, for the writer thread. No batch is incomplete while this thread reads.
    pub(crate) fn read_for_write<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, Fault> {
        if self.tree.remote().is_some() {
            // The cache would keep rows that are only not fetched yet, and hide the read from the locks.
            return self.tree.with_row(key, read);
        }
        let mut recent = self.recent.lock();
        if let Some(known) = recent.get(key) {
            return Ok(known.map(read));
        }
        let value = self.tree.value(key)?;
        recent.add(key, value.as_deref());
        Ok(value.as_deref().map(read))
    }

    /// Passes the first `limit` rows of a list to `visit`, each with the part of its key after `prefix`. A list is a few rows of one
    /// user that are read often. `visit` must not read other rows.
    pub(crate) fn visit_list(
        &self,
        prefix: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), Fault> {
        let mut version = None;
        if let Some(recent) = self.try_recent() {
            if let Some(known) = recent.get_list(prefix) {
                let rows: Vec<(&[u8], &[u8])> =
                    wire::decode(known).map_err(|error| Fault::row(prefix, &error))?;
                rows.into_iter().take(limit).for_each(|(name, value)| visit(name, value));
                return Ok(());
            }
            version = Some(recent.version());
        }

        let rows = self.scan(prefix, None, limit, |key, value| Ok((key.slice(prefix.len()..), value)))?;
        rows.iter().for_each(|(name, value)| visit(name, value));

        // A list that reaches the limit may have more rows, and one that cannot be encoded is too large for the cache.
        if rows.len() < limit
            && let Some(mut recent) = self.try_recent_at(version)
            && let Ok(list) = wire::encode_borrowed(&rows)
        {
            recent.add_list(prefix, list.as_ref());
        }
        Ok(())
    }

    /// The cache, unless another thread is using it or the rows are in PostgreSQL.
    fn try_recent(&self) -> Option<MutexGuard<'_, RecentRows>> {
        if self.tree.remote().is_some() { None } else { self.recent.try_lock() }
    }

    /// As [`try_recent`](Self::try_recent), if no batch was written since the cache had this version.
    fn try_recent_at(&self, version: Option<u64>) -> Option<MutexGuard<'_, RecentRows>> {
        let version = version?;
        self.try_recent().filter(|recent| recent.version() == version)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::embedded::batch::Batch;

    const LISTS: [&str; 4] = ["pd\0j\0", "pd\0j\0a", "pd\0j\0b", "pd\0r\0a"];
    const KEYS: [&str; 5] = ["pd\0j\0a", "pd\0j\0a1", "pd\0j\0a2", "pd\0j\0b1", "pd\0r\0a1"];

    fn write(rows: &Rows, key: &str, value: Option<&[u8]>) {
        rows.write(Batch::from([(key.into(), value.map(Into::into))])).unwrap();
    }

    fn list(rows: &Rows, prefix: &str, limit: usize) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        let mut add = |name: &[u8], value: &[u8]| found.push([prefix.as_bytes(), name, value].concat());
        rows.visit_list(prefix.as_bytes(), limit, &mut add).unwrap();
        found
    }

    proptest! {
        #[test]
        fn reads_find_the_last_write(
            steps in prop::collection::vec(
                (0..KEYS.len(), prop::option::of(prop::sample::select(vec![0, 1, 2, 5_000])), 0..LISTS.len(), 0..5_usize),
                1..60,
            ),
        ) {
            let rows = Rows::in_memory();
            let mut wanted = BTreeMap::new();
            for (key, size, prefix, limit) in steps {
                let value = size.map(|size| vec![b'x'; size]);
                write(&rows, KEYS[key], value.as_deref());
                wanted.insert(KEYS[key], value);

                for key in KEYS {
                    let found = rows.get(key.as_bytes()).unwrap().map(Vec::from);
                    prop_assert_eq!(found, wanted.get(key).cloned().flatten());
                }
                for limit in [limit, usize::MAX, limit] {
                    let listed = wanted.iter().filter(|(key, _)| key.starts_with(LISTS[prefix]));
                    let listed = listed.filter_map(|(key, value)| Some([key.as_bytes(), value.as_deref()?].concat()));
                    prop_assert_eq!(list(&rows, LISTS[prefix], limit), Vec::from_iter(listed.take(limit)));
                }
            }
        }
    }

    #[test]
    fn a_list_that_changes_while_it_is_read_is_not_cached() {
        let rows = Rows::in_memory();
        write(&rows, KEYS[1], Some(b"old"));
        rows.visit_list(LISTS[1].as_bytes(), 9, &mut |_, _| write(&rows, KEYS[1], None)).unwrap();
        assert!(list(&rows, LISTS[1], 9).is_empty());
    }

    #[test]
    fn no_reader_finds_an_older_row_than_the_tree_has_shown() {
        const LAST: u32 = 5_000;
        let rows = Rows::in_memory();
        write(&rows, KEYS[1], Some(&0_u32.to_be_bytes()));
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=LAST).for_each(|number| write(&rows, KEYS[1], Some(&number.to_be_bytes()))));
            loop {
                let shown = rows.tree().get(KEYS[1]).unwrap().unwrap();
                assert!(rows.get(KEYS[1].as_bytes()).unwrap().unwrap() >= shown);
                assert!(list(&rows, LISTS[1], 9)[0][KEYS[1].len()..] >= shown[..]);
                if shown[..] == LAST.to_be_bytes() {
                    break;
                }
            }
        });
    }
}
