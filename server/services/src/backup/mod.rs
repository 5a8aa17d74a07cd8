//! Backups: a copy of all data of a server in one file.
//!
//! | file     | content                                                                                    |
//! |----------|--------------------------------------------------------------------------------------------|
//! | [`file`] | PURE: the file format: writing, reading and checking                                       |
//! | `last`   | the time of the last complete backup                                                       |
//! | [`making`] | backups that a running node is making, one part at a time                                |
//! | [`source`] | where the rows come from: this node, or a replica if this node has none                  |
//!
//! The rows come from a snapshot of the store ([`Engine`](althing_storage::Engine)). They are all of the same moment, and the
//! node continues to write. A backup is restored by commands of the store, into a server without accounts. The command line
//! (`server/src/cli/backup/`) reads and writes the file. The node only sends and receives rows and pieces of
//! uploaded files, over its admin socket. The rows say which uploaded files belong to the backup.

pub mod file;
pub mod last;
pub mod making;
pub mod source;
