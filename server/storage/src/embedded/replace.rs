//! Replaces all rows by those of a snapshot. A mark on disk says that the rows are incomplete: if a crash interrupts
//! the replacement, the next start empties the store.

use bytes::Bytes;

use super::batch::Batch;
use super::chunk;
use super::fault::Fault;
use super::keys;
use super::rows::Rows;

/// Maximum number of rows that one batch deletes.
const REMOVALS_PER_BATCH: usize = 1_000;

/// Begins a replacement and deletes all rows. Returns the number of the replacement.
pub(crate) fn begin(rows: &Rows) -> Result<u64, Fault> {
    let number = rows.begin_replacing();
    rows.write(Batch::from([(keys::REPLACING.into(), Some("".into()))]))?;
    // The mark must be durable before the first row is deleted. Otherwise a crash could leave some rows without the
    // mark.
    rows.flush()?;
    remove_all(rows)?;
    Ok(number)
}

/// Writes rows of a snapshot. Returns `false` if `bytes` is damaged.
pub(crate) fn take_in(rows: &Rows, number: u64, bytes: &[u8]) -> Result<bool, Fault> {
    check(rows, number)?;
    let Some(taken) = chunk::rows(bytes) else { return Ok(false) };
    if taken.iter().any(|(key, _)| keys::is_local(key)) {
        return Ok(false);
    }
    let batch: Batch = taken.into_iter().map(|(key, value)| (key.into(), Some(value.into()))).collect();
    rows.write(batch)?;
    Ok(true)
}

/// Completes the replacement. The rows belong to the position `mark` in the log, and are durable.
pub(crate) fn finish(rows: &Rows, number: u64, mark: &Bytes) -> Result<(), Fault> {
    check(rows, number)?;
    // The rows must be durable before the mark that says that they are complete.
    rows.flush()?;
    let mark = (keys::MARK.into(), Some(mark[..].into()));
    rows.write(Batch::from([mark, (keys::REPLACING.into(), None)]))?;
    rows.flush()?;
    rows.end_replacing();
    Ok(())
}

/// Empties a store whose replacement was interrupted by a crash.
pub(crate) fn empty_if_unfinished(rows: &Rows) -> Result<(), Fault> {
    if rows.tree().contains_key(keys::REPLACING)? {
        remove_all(rows)?;
        rows.flush()?;
        rows.write(Batch::from([(keys::REPLACING.into(), None)]))?;
        rows.flush()?;
    }
    Ok(())
}

fn remove_all(rows: &Rows) -> Result<(), Fault> {
    // One scan for all batches: a new one would step over all deleted rows again.
    let mut keys = rows
        .tree()
        .iter()
        .keys()
        .filter(|key| !key.as_ref().is_ok_and(|key| key == keys::REPLACING))
        .peekable();
    while keys.peek().is_some() {
        let batch = keys.by_ref().take(REMOVALS_PER_BATCH).map(|key| Ok((key?[..].into(), None)));
        rows.write(batch.collect::<Result<_, Fault>>()?)?;
    }
    Ok(())
}

/// Refuses writes of a replacement that was followed by a later one.
fn check(rows: &Rows, number: u64) -> Result<(), Fault> {
    if rows.is_replacing() && rows.replacements() == number { Ok(()) } else { Err(Fault::Superseded) }
}
