//! Backups: a copy of all data of a server in one file.
//!
//! | file     | content                                                                                    |
//! |----------|--------------------------------------------------------------------------------------------|
//! | [`file`] | PURE: the file format: writing, reading and checking                                       |
//! | [`making`] | backups that a running node is making, one part at a time                                |
//!
//! The rows come from a snapshot of the store ([`Engine`](crate::storage::Engine)). They are all of the same moment, and the
//! node continues to write. A backup is restored by commands of the store, into a server without accounts. The command line
//! (`server/src/cli/backup.rs`) reads and writes the file. The node only sends and receives rows, over its admin socket.

pub mod file;
pub mod making;
