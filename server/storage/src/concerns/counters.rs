//! Counters whose numbers are never reused for the same subject, even after all of its rows are deleted.
//!
//! A single row would make the nodes on PostgreSQL wait for each other, and a row per subject could never be deleted. Subjects are
//! therefore hashed into a fixed number of buckets.
//!
//! Earlier releases use one shared row. Each bucket switches separately: the first command under the
//! [life cycle](crate::WithLifeCycle) creates its row above the shared value. From then on all commands use that row, including log
//! entries of earlier releases.

use crate::concern::{Fault, ReadRows, Rows, Tx};
use crate::keyspace::{Keyspace, RowContent, hash};

/// 0x90 counter bucket: the last number.
const COUNTERS: Keyspace = Keyspace::of_ids(0x90, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[COUNTERS];

/// The number of buckets of each counter. It is part of the storage format.
const BUCKETS: u64 = 1_024;

/// See the module documentation.
pub(crate) struct Counter {
    /// The one-byte key of the shared row.
    pub(crate) shared: u8,
    /// How far above the shared value a bucket starts.
    pub(crate) headroom: u64,
}

impl Counter {
    fn key(&self, subject: &[u8]) -> Vec<u8> {
        let [high, low] = ((hash(subject) % BUCKETS) as u16).to_be_bytes();
        vec![COUNTERS.kind(), self.shared, high, low]
    }

    /// Takes a number that is higher than all earlier numbers of `subject`.
    pub(crate) fn advance(&self, rows: &mut Tx<'_, '_>, subject: &[u8]) -> Result<u64, Fault> {
        let bucket = self.key(subject);
        let shared = vec![self.shared];
        let (last, key) = match rows.read::<u64>(&bucket)? {
            Some(last) => (last, bucket),
            None if !rows.has_life_cycle => (rows.read::<u64>(&shared)?.unwrap_or(0), shared),
            // This run is discarded, but its locks are kept, so it must not read the shared row.
            None if rows.has_missed(&bucket) => (0, bucket),
            None => (rows.read::<u64>(&shared)?.unwrap_or(0) + self.headroom, bucket),
        };
        rows.put(key, &(last + 1))?;
        Ok(last + 1)
    }

    /// A number that is at least the last one of `subject`, and lower than its next one.
    pub(crate) fn current(&self, rows: &Rows, subject: &[u8]) -> Result<u64, Fault> {
        // In this order, because the bucket may be created between the two reads.
        let shared = rows.read::<u64>(&[self.shared])?;
        Ok(rows.read::<u64>(&self.key(subject))?.or(shared).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::view::View;

    const COUNTER: Counter = Counter { shared: b'N', headroom: 100 };

    #[test]
    fn numbers_increase_while_old_and_new_commands_alternate() {
        let rows = Rows::in_memory();
        let mut view = View::new(&rows);
        let changes =
            [(b"a", false), (b"b", false), (b"a", true), (b"b", false), (b"a", false), (b"b", true)];
        let numbers = changes.map(|(subject, is_new)| {
            let mut change = Tx::new(&mut view);
            change.has_life_cycle = is_new;
            COUNTER.advance(&mut change, subject).unwrap()
        });
        assert_eq!(numbers, [1, 2, 103, 3, 104, 104]);
    }

    #[test]
    fn buckets_stay() {
        assert_eq!(COUNTER.key(b"a"), [0x90, b'N', 0, 0xc0]);
    }
}
