//! Appends the events of a transaction to their queue, without a lock that all nodes need.
//!
//! Each transaction counts up the batch of its node. The sum of all counts, read while the transaction holds its slots, is greater than
//! that of each transaction that held one of them before. With this sum in the keys, the queue is in the order of each account and room.

use super::connection::Call;
use super::writers::Writing;
use crate::concerns::events::{EVENT_QUEUE, EVENT_QUEUE_KEY};

const APPEND: &str = "INSERT INTO althing_hot (k, v) SELECT $3::bytea \
                      || int8send((SELECT sum(batch) FROM althing_writers)::bigint) \
                      || int8send($1::bigint) || int8send($2::bigint) || int8send(part), v \
                      FROM unnest($4::bytea[]) WITH ORDINALITY AS parts (v, part)";

/// A row of the queue takes no further event once it has this many bytes.
const ROW_BYTES: usize = 16 << 10;

/// A write of a transaction: a key, and its value unless it is deleted.
type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// Takes the new rows of the queue out of `writes`, and returns the call that appends them. The row with the last position is never
/// stored, so each transaction begins at 0.
pub(super) fn take_appended(writes: &mut Vec<Write<'_>>, writing: Writing) -> Option<Call<'static>> {
    let mut rows: Vec<Vec<u8>> = Vec::new();
    for (key, value) in writes.extract_if(.., |(key, value)| EVENT_QUEUE.has(key) && value.is_some()) {
        if key == EVENT_QUEUE_KEY {
            continue;
        }
        let Some(entry) = value else { continue };
        match rows.last_mut() {
            Some(row) if row.len() < ROW_BYTES => row.extend_from_slice(entry),
            _ => rows.push(entry.to_vec()),
        }
    }
    (!rows.is_empty()).then(|| writing.call(APPEND).with(EVENT_QUEUE_KEY).with(rows))
}
