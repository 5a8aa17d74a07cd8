//! Removes the sessions of a single server from its rows, before a cluster is founded from them.
//!
//! The bind indexes of a single server are times, those of a cluster begin at zero. An old index would count as later
//! than each new one.

use super::batch::Batch;
use super::fault::Fault;
use super::rows::Rows;
use crate::concerns::keyspaces;

/// Maximum number of rows that one batch changes.
const ROWS_PER_BATCH: usize = 1_000;

/// Converts all rows that refer to sessions, and flushes. Can be repeated after a crash.
pub(super) fn clear(rows: &Rows) -> Result<(), Fault> {
    let mut batch = Batch::new();
    for kind in keyspaces().filter(|kind| kind.has_sessions) {
        for row in rows.tree().scan_prefix([kind.kind()]) {
            let (key, value) = row?;
            // None of these conversions uses the number of the restore.
            let cleared = (kind.restored)(&key, &value, 0)?;
            if cleared.as_deref() != Some(&value[..]) {
                batch.insert(key[..].into(), cleared.map(|value| value[..].into()));
            }
            if batch.len() >= ROWS_PER_BATCH {
                rows.write(std::mem::take(&mut batch))?;
            }
        }
    }
    if !batch.is_empty() {
        rows.write(batch)?;
    }
    rows.flush()
}
