//! PURE: a cache of the rows that were written or read last. Most changes read rows that a change of the same account
//! has just written, and a lookup in a large database costs more than one in a small map.

use std::collections::HashMap;

use bytes::Bytes;

use super::view::Batch;

/// Half of the capacity, in bytes.
const HALF_BYTES: usize = 4 << 20;

/// Maximum size of a cached value, in bytes.
const MAX_ROW_BYTES: usize = 4 << 10;

/// Approximate memory of a row besides its key and value, in bytes.
const OVERHEAD: usize = 96;

/// Rows by key, `None` for deleted ones. When `new` is full, it replaces `old`.
#[derive(Debug, Default)]
pub(crate) struct RecentRows {
    new: HashMap<Vec<u8>, Option<Bytes>>,
    new_bytes: usize,
    old: HashMap<Vec<u8>, Option<Bytes>>,
}

impl RecentRows {
    /// The current value of a row; `None` if the row is not cached. The inner `None` means that the row does not exist.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.new.get(key).or_else(|| self.old.get(key)).cloned()
    }

    /// Adds a row that was read.
    pub(crate) fn add_read(&mut self, key: &[u8], value: Option<&Bytes>) {
        if is_kept(value) {
            self.insert(key.to_vec(), value.cloned());
        }
    }

    /// Adds a batch that was written.
    pub(crate) fn add_written(&mut self, batch: Batch) {
        for (key, value) in batch {
            if is_kept(value.as_ref()) {
                self.insert(key, value);
            } else {
                self.new.remove(&key);
                self.old.remove(&key);
            }
        }
    }

    fn insert(&mut self, key: Vec<u8>, value: Option<Bytes>) {
        self.new_bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + OVERHEAD;
        self.new.insert(key, value);
        if self.new_bytes > HALF_BYTES {
            // The emptied map keeps its capacity, so its keys are not hashed again while it fills.
            std::mem::swap(&mut self.old, &mut self.new);
            self.new.clear();
            self.new_bytes = 0;
        }
    }
}

/// Whether a row is worth caching. Rows with an empty value are indexes, which no change reads.
fn is_kept(value: Option<&Bytes>) -> bool {
    value.is_none_or(|value| !value.is_empty() && value.len() <= MAX_ROW_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(rows: &[(&[u8], Option<&[u8]>)]) -> Batch {
        rows.iter().map(|(key, value)| (key.to_vec(), value.map(Bytes::copy_from_slice))).collect()
    }

    #[test]
    fn the_last_write_of_a_row_is_found_or_none() {
        let mut recent = RecentRows::default();
        recent.add_written(batch(&[(b"a", Some(b"1")), (b"b", None), (b"c", Some(b""))]));
        let one = Some(Some(Bytes::from_static(b"1")));
        assert_eq!([recent.get(b"a"), recent.get(b"b"), recent.get(b"c")], [one.clone(), Some(None), None]);
        let large = vec![b'x'; MAX_ROW_BYTES + 1];
        recent.add_written(batch(&[(b"a", Some(&large))]));
        assert_eq!(recent.get(b"a"), None, "not the one before");
        recent.add_written(batch(&[(b"a", Some(b"1"))]));
        let mut bytes = 0_u32;
        while recent.get(b"a").is_some() {
            bytes += 1;
            assert!(recent.new.len() + recent.old.len() < 3 * HALF_BYTES / MAX_ROW_BYTES, "bounded");
            recent.add_written(batch(&[(&bytes.to_be_bytes(), Some(&large[1..]))]));
            if recent.old.contains_key(b"a".as_slice()) {
                assert_eq!(recent.get(b"a"), one);
            }
        }
    }
}
