//! The files and trees of the embedded store, and the keys of the rows about the store itself.

use crate::keyspace::{Keyspace, LockScope, RowContent};

/// The directory of the store, below the data directory.
pub(crate) const DIRECTORY: &str = "store-fjall";

/// The directory of an earlier release's sled store, until it is converted.
pub(crate) const SLED_DIRECTORY: &str = "store";

/// The directory of the incomplete copy while a sled store is converted, and the new name of the old store after that.
pub(crate) const COPY: &str = "store-fjall.new";
pub(crate) const OLD: &str = "store-sled.old";

/// All directories that can belong to a store.
pub(crate) const FOLDERS: [&str; 4] = [SLED_DIRECTORY, DIRECTORY, COPY, OLD];

/// The file in the data directory that a running node locks.
pub(crate) const LOCK_FILE: &str = "store.lock";

/// The tree of all rows.
pub(crate) const TREE: &str = "rows";

/// The fjall keyspace for the format number.
pub(crate) const FORMAT_TREE: &str = "format";

/// The key of the format number, a big-endian u32. In a sled store it is in the default tree.
pub(crate) const FORMAT: &[u8] = b"format";

/// Rows about the store itself, without data of users.
pub(crate) const STORE: Keyspace =
    Keyspace::of_nobody(b'm', RowContent::Data).locked_by(LockScope::Store).left_out();

/// An upper limit for the number of these rows.
pub(crate) const STORE_ROWS: usize = 16;

/// The secret from which the ids of messages are derived.
pub(crate) const STREAM_SECRET: &[u8] = b"mstreams";

/// The mark of a replica: the position in the log of the store's Raft group up to which all commands are applied.
pub(crate) const MARK: &[u8] = b"mmark";

/// Number of commands after the mark that are applied too. If a group of commands needs several batches, all except the
/// last write this number, and the last one writes the new mark. After a crash these commands are not applied again.
pub(crate) const APPLIED_AFTER_MARK: &[u8] = b"mahead";

/// Number of batches that fjall has written (`lsm/journal.rs`). Scans leave this row out, so no snapshot has it.
pub(crate) const BATCHES: &[u8] = b"mbatches";

/// Exists while all rows are being replaced. The other rows are incomplete then.
pub(crate) const REPLACING: &[u8] = b"mreplacing";

/// The number of the restore that is in progress. Exists only while a backup is being restored.
pub(crate) const RESTORING: &[u8] = b"mrestoring";

/// The number of the last completed restore.
pub(crate) const RESTORED: &[u8] = b"mrestored";

/// The number of the restore in progress, once it has written rows.
pub(crate) const RESTORING_ROWS: &[u8] = b"mrestoring-rows";

/// How far the repair of a PostgreSQL database that has gone back has got. Exists only during the repair.
pub(crate) const REPAIRING: &[u8] = b"mrepairing";

/// Whether a row describes only this replica. Such rows are not sent to others.
pub(crate) fn is_local(key: &[u8]) -> bool {
    key == MARK || key == REPLACING
}

/// The keys from this one on belong to a replica's record of changes (`record.rs`). Scans end before them, so no snapshot has them.
pub(crate) const RECORD: &[u8] = &[0xff];

/// The tree for old values that exceed the memory limit of an open snapshot.
pub(crate) const UNDO_TREE: &str = "undo";
