//! Splits large rows of sled into parts. sled moves pages above 128 KiB to separate files, some of which it never
//! deletes. A page has up to 16 rows, so a value larger than [`PART_BYTES`] is split.
//!
//! The first part has the key of the row. The others have the key `0` length(key, u16) key number(u16), so they are
//! sorted before all rows. A first part of exactly [`PART_BYTES`] may have further parts.

use bytes::Bytes;
use sled::{IVec, Tree};

use althing_cluster::durable::Batch;

/// Maximum size of a value in sled, in bytes.
pub(super) const PART_BYTES: usize = 6 << 10;

/// The format of a sled store with split rows. It belongs to the first [step](crate::format), in whose own
/// format no row is split.
pub(super) const FORMAT_VERSION: u32 = 3;

/// The keys of all rows are greater than this one.
pub(super) const FIRST: &[u8] = &[1];

/// The common prefix of the keys of all parts of a row except the first.
fn prefix(key: &[u8]) -> Vec<u8> {
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX).to_be_bytes();
    [&[0], &length[..], key].concat()
}

/// Reads the whole value of a row whose first part is `first`.
pub(super) fn join(tree: &Tree, key: &[u8], first: &IVec) -> sled::Result<Bytes> {
    if first.len() != PART_BYTES {
        return Ok(Bytes::copy_from_slice(first));
    }
    let mut value = first.to_vec();
    for part in tree.scan_prefix(prefix(key)).values() {
        value.extend_from_slice(&part?);
    }
    Ok(value.into())
}

/// Adds a row to a batch, or its deletion. The parts of the old value are deleted.
pub(super) fn write(tree: &Tree, batch: &mut Batch, key: &[u8], value: Option<&[u8]>) -> sled::Result<()> {
    if tree.get(key)?.is_some_and(|old| old.len() == PART_BYTES) {
        for part in tree.scan_prefix(prefix(key)).keys() {
            batch.remove(&part?);
        }
    }
    let Some(value) = value else {
        batch.remove(key);
        return Ok(());
    };
    let (first, rest) = value.split_at(value.len().min(PART_BYTES));
    batch.insert(key, first);
    for (number, part) in (0_u16..).zip(rest.chunks(PART_BYTES)) {
        batch.insert(&[&prefix(key)[..], &number.to_be_bytes()].concat(), part);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tree::Tree as Rows;
    use super::*;

    /// Sizes around the limits at which a row gets another part.
    const SIZES: [usize; 7] =
        [0, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, 3 * PART_BYTES, 3 * PART_BYTES + 1, 64 << 10];

    #[test]
    fn rows_come_back_whole_and_leave_nothing_behind() {
        let db = sled::Config::new().temporary(true).flush_every_ms(None).open().unwrap();
        let tree = db.open_tree("rows").unwrap();
        let rows = Rows::Sled(tree.clone());
        for (old, new) in SIZES.iter().flat_map(|old| SIZES.iter().map(move |new| (*old, *new))) {
            for (size, byte) in [(old, 1), (new, 2)] {
                // Two adjacent keys, one of which is a prefix of the other.
                rows.insert("key", vec![byte; size]).unwrap();
                rows.insert("keys", vec![3; 2 * PART_BYTES]).unwrap();
            }
            assert_eq!(rows.get("key").unwrap().unwrap(), vec![2; new], "{old} {new}");
            let all: Vec<_> =
                rows.iter().map(|row| row.map(|(key, value)| (key, value.len())).unwrap()).collect();
            assert_eq!(all, [("key".into(), new), ("keys".into(), 2 * PART_BYTES)]);
            assert!(tree.iter().values().all(|value| value.unwrap().len() <= PART_BYTES));
            rows.remove("key").unwrap();
            assert_eq!(rows.get("key").unwrap(), None);
            assert_eq!(tree.len(), 2, "only the other row is left");
        }
    }

    /// A row as an older release has written it.
    #[test]
    fn a_large_row_that_is_whole_is_read_as_it_is() {
        let db = sled::Config::new().temporary(true).flush_every_ms(None).open().unwrap();
        for size in [PART_BYTES, 60_000] {
            db.insert("key", vec![7; size]).unwrap();
            let rows = Rows::Sled(db.open_tree("__sled__default").unwrap());
            assert_eq!(rows.get("key").unwrap().unwrap(), vec![7; size]);
        }
    }
}
