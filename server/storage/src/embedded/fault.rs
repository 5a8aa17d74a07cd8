//! Errors inside the store, before the path of its directory is added.

use std::path::Path;

use super::super::StorageError;
use althing_cluster::wire::{WireError, split_tag};

/// A failure of the engine, a row that does not decode, or a refused operation.
#[derive(Debug)]
pub enum Fault {
    /// An error of fjall.
    Fjall(fjall::Error),
    /// An error of the system, for a file beside those of the engine.
    Io(std::io::Error),
    /// A row does not have the form that this release writes.
    Row(String),
    /// The log has a change that this release cannot read. The text says why.
    Later(String),
    /// A backup is being restored.
    Restoring,
    /// All rows are being replaced.
    Replacing,
    /// The snapshot that is being read or written was replaced by another one.
    Superseded,
    /// The run has ended early, because rows are not fetched from PostgreSQL yet. It is repeated.
    Incomplete,
}

impl Fault {
    /// The row at `key` does not decode.
    pub(crate) fn row(key: &[u8], error: &WireError) -> Self {
        Fault::Row(format!("the row {:?} does not decode ({error})", String::from_utf8_lossy(key)))
    }

    /// A command in the log does not decode. The node that wrote it to the log could read it, so it is from a later
    /// release.
    pub(crate) fn command(bytes: &[u8], error: &WireError) -> Self {
        let of_kind = |(kind, _)| format!("kind {kind}: {error}");
        Fault::Later(split_tag(bytes).map_or_else(|_| error.to_string(), of_kind))
    }

    /// Whether the system has refused a write for lack of space.
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Fault::Io(error)
            | Fault::Fjall(fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error))) => {
                error.kind() == std::io::ErrorKind::StorageFull
            }
            _ => false,
        }
    }

    /// Converts the fault into the error that operators see. `what` is the attempted operation, as a verb.
    pub(crate) fn at(self, path: &Path, what: &'static str) -> StorageError {
        let path = path.to_owned();
        match self {
            Fault::Io(error) => StorageError::Io { path, what, error: error.to_string() },
            Fault::Fjall(fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error))) => {
                StorageError::Io { path, what, error: error.to_string() }
            }
            // No answered change is lost: the next process reads what is on disk.
            Fault::Fjall(fjall::Error::Poisoned) => {
                StorageError::Io { path, what, error: "an earlier write failed, see the log; a compaction needs free space of up to the size of the store"
.to_owned() }
            }
            Fault::Fjall(error) => StorageError::Corrupt { path, what: error.to_string() },
            Fault::Row(what) => StorageError::Corrupt { path, what },
            Fault::Later(what) => StorageError::LaterRelease { path, what },
            Fault::Incomplete => StorageError::Unavailable { why: "rows were not fetched".to_owned() },
            Fault::Restoring => StorageError::Restoring,
            Fault::Replacing => {
                StorageError::Unavailable { why: "a snapshot is replacing the rows of this node".to_owned() }
            }
            Fault::Superseded => StorageError::Unavailable {
                why: "another snapshot has replaced this one".to_owned(),
            },
        }
    }
}

impl From<std::io::Error> for Fault {
    fn from(error: std::io::Error) -> Self {
        Fault::Io(error)
    }
}

impl From<fjall::Error> for Fault {
    fn from(error: fjall::Error) -> Self {
        Fault::Fjall(error)
    }
}

impl From<fjall::LsmError> for Fault {
    fn from(error: fjall::LsmError) -> Self {
        Fault::Fjall(error.into())
    }
}
