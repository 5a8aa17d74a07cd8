//! The errors of the store. Their texts tell the operator what happened, where, and what to do.

use std::path::PathBuf;

use althing_proto::jid::BareJid;

/// Why the store could not be opened, read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The system refused to read or write.
    #[error("cannot {what} {}: {error}; check free space, permissions and the health of the disk", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What was attempted, as a verb: `open`, `write`.
        what: &'static str,
        /// The error message of the system.
        error: String,
    },
    /// The stored bytes are not the bytes that were written.
    #[error(
        "the store {} is damaged: {what}; stop the node, move the directory away and restore a backup",
        path.display()
    )]
    Corrupt {
        /// The directory of the store.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// A row was read, but the XML in it is damaged. Other rows are not affected.
    #[error("stored XML is damaged; write it again, or restore a backup")]
    UnreadableXml,
    /// The disk has less free space than `storage.reserve_mib`. Nothing was done; the request may be repeated.
    #[error(
        "{free} bytes are free on the disk of {} beyond what compactions need, less than storage.reserve_mib \
         ({reserve} bytes): no new data is stored until space is freed; enlarge the disk, or remove other \
         files",
        path.display()
    )]
    NoRoom {
        /// The directory of the store.
        path: PathBuf,
        /// Bytes that are free.
        free: u64,
        /// Bytes that should stay free.
        reserve: u64,
    },
    /// Most replicas of a cluster's store are down, or have less free space than `storage.reserve_mib`. Nothing was
    /// done; the request may be repeated.
    #[error(
        "too few replicas have free disk space (storage.reserve_mib): no new data is stored until space is \
         freed; check althing_storage_free_bytes on each node"
    )]
    NoRoomInGroup,
    /// PostgreSQL has reported a full disk. Nothing was done; the request may be repeated.
    #[error("the database's disk is full: no new data is stored until space is freed")]
    DatabaseFull,
    /// The queue of the store is full. Nothing was done; the request may be repeated.
    #[error("the store is busy: its queue is full")]
    Busy,
    /// The store was closed. Nothing was done.
    #[error("the store is closed")]
    Closed,
    /// Another release created the store, in a format that this one does not read.
    #[error(
        "the store {} has format {found}, this release reads format {expected}; start the release that wrote \
         it, or restore a backup of format {expected}",
        path.display()
    )]
    WrongVersion {
        /// The directory of the store.
        path: PathBuf,
        /// The format of the store.
        found: u32,
        /// The format of this release.
        expected: u32,
    },
    /// The log of the cluster has a change that this release cannot read. No data is lost.
    #[error(
        "the cluster has made a change that this release cannot read ({what}), so this node is stopping \
         before applying it: start it with the release that the other nodes run; its data in {} is unchanged",
        path.display()
    )]
    LaterRelease {
        /// The directory of the store.
        path: PathBuf,
        /// What is wrong with the change, with the number of its kind.
        what: String,
    },
    /// Another process has the store open.
    #[error("another process is using the store {}; stop it, or give each node its own data directory", path.display())]
    Locked {
        /// The directory of the store.
        path: PathBuf,
    },
    /// A name or value exceeds the store's limit. Nothing was done.
    #[error("a {what} of {size} bytes exceeds the store's limit of {limit} bytes")]
    TooLarge {
        /// What is too large, such as `namespace`, `key` or `value`.
        what: &'static str,
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The user has reached a limit. Nothing was done.
    #[error("the user has reached the maximum number of {what}: {limit}")]
    Full {
        /// What the limit counts: `rows`, `bytes`, `messages`.
        what: &'static str,
        /// The limit.
        limit: u64,
    },
    /// The change is for a user without an account. Nothing was done.
    #[error("{user} has no account")]
    UnknownUser {
        /// The user.
        user: BareJid,
    },
    /// A backup is being restored, or its restore was interrupted. Nothing was done.
    #[error(
        "a backup is being restored, and the store is unavailable until that finishes; if the restore was \
         interrupted, run `althing restore` again"
    )]
    Restoring,
    /// A backup cannot be made or restored. Nothing was done.
    #[error("{why}")]
    Backup {
        /// The reason, and what to do.
        why: String,
    },
    /// The Raft group of the store, or the database, cannot be used now. Nothing was done; the request may be repeated.
    #[error("the store is unavailable: {why}")]
    Unavailable {
        /// The reason.
        why: String,
    },
    /// It is unknown whether the change was made. The caller has to read the rows before it repeats the change.
    #[error("the store did not answer in time: whether the change was made is unknown")]
    Unknown,
}

impl StorageError {
    /// Whether the same request may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            StorageError::Busy
                | StorageError::Restoring
                | StorageError::Unavailable { .. }
                | StorageError::Unknown
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_say_where_and_what_to_do() {
        let path = PathBuf::from("/var/lib/althing/store");
        let wrong = StorageError::WrongVersion { path: path.clone(), found: 7, expected: 1 }.to_string();
        assert!(wrong.contains("/var/lib/althing/store") && wrong.contains("format 7"), "{wrong}");
        let locked = StorageError::Locked { path }.to_string();
        assert!(locked.contains("/var/lib/althing/store") && locked.contains("stop it"), "{locked}");
    }
}
