//! Converts a log from sled to segments when it is opened.
//!
//! | step                                                   | after a crash                |
//! |--------------------------------------------------------|------------------------------|
//! | entries, values and the count of flushes are copied    | the copy is deleted          |
//! | the database gets the format number of segments        | the segments are the log     |
//! | a database with only that number takes its place       | this step is repeated        |

use std::io;
use std::path::Path;

use super::database::LogDatabase;
use super::disk::Value;
use super::entries;
use super::segments::Segments;

/// Size of the entries that are copied between two flushes, in bytes.
const STEP_BYTES: usize = 2 << 20;

/// Copies the entries after `purged`, the values and the count of `flushes` to new segments below `dir`.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] if the copy may need more than `spare_bytes`; otherwise an error of the file system.
pub(super) fn copy(
    from: &LogDatabase,
    dir: &Path,
    purged: Option<u64>,
    flushes: u64,
    spare_bytes: u64,
) -> io::Result<Segments> {
    let mut entries = entries::read(&from.db, purged.map_or(0, |index| index + 1)..u64::MAX).peekable();
    let needed = from.db.size_on_disk()?;
    if entries.peek().is_some() && spare_bytes <= needed {
        let text =
            format!("a copy needs up to {needed} bytes, and the disk has {spare_bytes} above its reserve");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }

    let mut copy = Segments::create(dir)?;
    if let Some(through) = purged {
        copy.purge(through);
    }
    for value in [Value::Vote, Value::Committed, Value::Purged] {
        copy.set(value, from.get(value)?.as_deref());
    }

    let mut unflushed = 0;
    for row in entries {
        let (index, entry) = row?;
        copy.append(index, &entry);
        unflushed += entry.len();
        if unflushed >= STEP_BYTES {
            copy.flush(flushes)?;
            unflushed = 0;
        }
    }
    copy.flush(flushes)?;
    Ok(copy)
}
