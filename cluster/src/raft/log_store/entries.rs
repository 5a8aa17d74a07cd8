//! Log entries as rows of the database. sled moves pages with large rows to separate files, which it syncs and
//! deletes unreliably. So an entry that is larger than [`PART_BYTES`] is split into several rows.
//!
//! | row             | key                                                        |
//! |-----------------|------------------------------------------------------------|
//! | first part      | 1, index (u64, big-endian)                                 |
//! | each other part | 1, index, number of the part (u16, big-endian), from 1 on  |

use std::io;
use std::ops::Range;

use sled::{Db, IVec};

use super::disk::invalid;
use crate::durable::Batch;

/// Maximum size of a row in bytes. sled has up to 16 rows on a page, and writes a page of more than 128 KiB to a
/// separate file.
const PART_BYTES: usize = 6 << 10;

/// First byte of the key of an entry.
const ENTRY: u8 = 1;
/// Length of the key of an entry in bytes, without the number of a part.
const WHOLE: usize = 9;

/// Number of rows that are removed at once. sled removes many rows slowly, and appends wait in the meantime.
const REMOVE_STEP: usize = 1_000;

/// The key of an entry.
pub(super) fn key(index: u64) -> [u8; WHOLE] {
    let mut key = [ENTRY; WHOLE];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

/// The index in the key of an entry or of a part of one; `None` for other keys.
pub(super) fn index_of(key: &[u8]) -> Option<u64> {
    key.strip_prefix(&[ENTRY])?.first_chunk().copied().map(u64::from_be_bytes)
}

/// Whether this is the key of a part other than the first.
fn is_rest(key: &[u8]) -> bool {
    key.len() > WHOLE
}

/// Whether an entry needs only one row.
pub(super) fn is_one_row(bytes: &[u8]) -> bool {
    bytes.len() <= PART_BYTES
}

/// Adds an entry to the batch.
pub(super) fn insert(batch: &mut Batch, index: u64, bytes: &[u8]) {
    let (first, rest) = bytes.split_at(bytes.len().min(PART_BYTES));
    batch.insert(&key(index), first);
    for (number, part) in (1_u16..).zip(rest.chunks(PART_BYTES)) {
        batch.insert(&[&key(index)[..], &number.to_be_bytes()].concat(), part);
    }
}

/// The entries of `range`, in order.
pub(super) fn read(db: &Db, range: Range<u64>) -> impl Iterator<Item = io::Result<(u64, Vec<u8>)>> {
    let mut rows = db.range(key(range.start)..key(range.end)).peekable();
    std::iter::from_fn(move || {
        let (first, value) = match rows.next()? {
            Ok(row) => row,
            Err(error) => return Some(Err(error.into())),
        };
        let index = match index_of(&first) {
            Some(index) if !is_rest(&first) => index,
            _ => return Some(Err(invalid("the log has a part of an entry without its beginning"))),
        };

        let mut entry = value.to_vec();
        while let Some(row) = rows.next_if(|row| row.as_ref().map_or(true, |(key, _)| is_rest(key))) {
            match row {
                Ok((_, part)) => entry.extend_from_slice(&part),
                Err(error) => return Some(Err(error.into())),
            }
        }
        Some(Ok((index, entry)))
    })
}

/// The last entry.
pub(super) fn last(db: &Db) -> io::Result<Option<(u64, Vec<u8>)>> {
    match db.last()?.and_then(|(key, _)| index_of(&key)) {
        Some(index) => read(db, index..index + 1).next().transpose(),
        None => Ok(None),
    }
}

/// The first missing index before the last entry. If nothing was `purged`, the log may begin at any index.
pub(super) fn first_gap(db: &Db, purged: Option<u64>) -> io::Result<Option<u64>> {
    let mut last = purged;
    for found in db.range(key(purged.map_or(0, |index| index + 1))..).keys() {
        let found = found?;
        let index = index_of(&found);
        match last {
            Some(last) if index == Some(last) && is_rest(&found) => {}
            Some(last) if index != Some(last + 1) => return Ok(Some(last + 1)),
            _ => last = index,
        }
    }
    Ok(None)
}

/// Creates a batch that removes some of the latest entries, down to `from`; `None` if there are none. The last entry
/// is removed first, so that a crash leaves no gap.
pub(super) fn remove_latest(db: &Db, from: u64) -> io::Result<Option<Batch>> {
    // Remove whole entries. In this direction, the first row of an entry comes last.
    remove(db.range(key(from)..).rev(), |last, _| !is_rest(last))
}

/// Creates a batch that removes some of the earliest entries, up to `through`; `None` if there are none.
pub(super) fn remove_earliest(db: &Db, through: u64) -> io::Result<Option<Batch>> {
    remove(db.range(key(0)..key(through + 1)), |_, next| !is_rest(next))
}

/// Creates a batch that removes [`REMOVE_STEP`] rows, and further ones until the batch ends with a whole entry.
/// `is_whole` checks this from the last removed key and the next one.
fn remove(
    rows: impl Iterator<Item = sled::Result<(IVec, IVec)>>,
    is_whole: impl Fn(&[u8], &[u8]) -> bool,
) -> io::Result<Option<Batch>> {
    let mut batch = Batch::default();
    let mut last: Option<IVec> = None;
    for (number, row) in rows.enumerate() {
        let (key, _) = row?;
        if number >= REMOVE_STEP && last.as_ref().is_some_and(|last| is_whole(last, &key)) {
            break;
        }
        batch.remove(&key);
        last = Some(key);
    }
    Ok(last.is_some().then_some(batch))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(db: &Db, sizes: &[usize]) {
        for (index, size) in (1_u64..).zip(sizes) {
            let mut batch = Batch::default();
            insert(&mut batch, index, &vec![u8::try_from(index % 251).unwrap(); *size]);
            batch.write_to(db).unwrap();
        }
    }

    fn indexes(db: &Db) -> Vec<(u64, usize)> {
        read(db, 0..u64::MAX).map(|entry| entry.map(|(index, bytes)| (index, bytes.len())).unwrap()).collect()
    }

    #[test]
    fn entries_come_back_whole_and_no_row_is_large() {
        let db = sled::Config::new().temporary(true).open().unwrap();
        let sizes = [0, 1, PART_BYTES, PART_BYTES + 1, 64 << 10, 5 * PART_BYTES];
        fill(&db, &sizes);
        assert!(db.iter().values().all(|value| value.unwrap().len() <= PART_BYTES));
        assert_eq!(indexes(&db), (1_u64..).zip(sizes).collect::<Vec<_>>());
        assert_eq!(last(&db).unwrap().unwrap(), (6, vec![6; 5 * PART_BYTES]));
        assert_eq!(first_gap(&db, Some(0)).unwrap(), None);
        db.remove(key(3)).unwrap();
        assert_eq!(first_gap(&db, Some(0)).unwrap(), Some(3));
    }

    #[test]
    fn no_removal_ends_within_an_entry() {
        let db = sled::Config::new().temporary(true).open().unwrap();
        fill(&db, &[4 * PART_BYTES; 700]);
        let mut left = 700;
        while let Some(batch) = remove_latest(&db, 300).unwrap() {
            batch.write_to(&db).unwrap();
            let now = indexes(&db);
            assert!(now.len() < left && now.iter().all(|(_, size)| *size == 4 * PART_BYTES));
            left = now.len();
        }
        assert_eq!(left, 299);
        while let Some(batch) = remove_earliest(&db, 290).unwrap() {
            batch.write_to(&db).unwrap();
            assert!(indexes(&db).iter().all(|(_, size)| *size == 4 * PART_BYTES));
        }
        assert_eq!(indexes(&db).len(), 9);
    }
}
