//! PURE: the rows in a continuous backup. A change is encoded like a row. Its value is empty for a deletion, and otherwise the byte 1
//! followed by the new value.

use bytes::Bytes;

use super::filter_rows;
use crate::concerns::kind_of;
use crate::concerns::last_backup::is_backup_state;
use crate::embedded::chunk;

/// The reason why bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("its rows are truncated")]
pub struct TruncatedRows;

/// Whether a restore takes the row with this key from a backup.
pub(crate) fn is_backed_up(key: &[u8]) -> bool {
    !kind_of(key).is_some_and(|kind| kind.has_private_keys || kind.is_left_out) && !is_backup_state(key)
}

/// The rows of a snapshot that a continuous backup stores; `None` if there are none.
///
/// # Errors
/// The rows are damaged.
pub fn backed_up_rows(rows: &Bytes) -> Result<Option<Bytes>, TruncatedRows> {
    filter_rows(rows, |key, _| is_backed_up(key)).map_err(|_| TruncatedRows)
}

/// The value that a change gives its row; `None` for a deletion.
pub fn untagged_value(value: &Bytes) -> Option<Bytes> {
    (!value.is_empty()).then(|| value.slice(1..))
}

/// The keys and values of rows or changes.
///
/// # Errors
/// The rows are damaged.
pub fn decode_rows(bytes: &Bytes) -> Result<Vec<(Bytes, Bytes)>, TruncatedRows> {
    let rows = chunk::rows(bytes).ok_or(TruncatedRows)?;
    Ok(rows.into_iter().map(|(key, value)| (bytes.slice_ref(key), bytes.slice_ref(value))).collect())
}

/// Appends a row or a change that [`decode_rows`] has returned, so its lengths fit.
pub fn encode_row(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        out.extend_from_slice(&(part.len() as u32).to_be_bytes());
        out.extend_from_slice(part);
    }
}

/// The rows that some changes write.
///
/// # Errors
/// The changes are damaged.
pub fn written_rows(changes: &[u8]) -> Result<Vec<u8>, TruncatedRows> {
    let mut rows = Vec::with_capacity(changes.len());
    for (key, value) in chunk::rows(changes).ok_or(TruncatedRows)? {
        if let Some((_, value)) = value.split_first() {
            encode_row(&mut rows, key, value);
        }
    }
    Ok(rows)
}
