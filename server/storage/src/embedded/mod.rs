//! The embedded store: a fjall database below the data directory, one writer thread and some reader threads.
//!
//! | file         | content                                                                       |
//! |--------------|-------------------------------------------------------------------------------|
//! | `store`      | the handle, with the queues of the threads                                    |
//! | `options`    | the options                                                                   |
//! | `recovery`   | opens the rows, and completes what a crash has interrupted                    |
//! | `batch`      | rows that are written together                                                |
//! | `view`       | the rows as seen by a group of changes that are written together              |
//! | `tx`         | the rows as seen by one change                                                |
//! | `writer`     | the thread that applies commands in groups: one batch, one flush, all replies |
//! | `reader`     | the threads that answer queries                                               |
//! | `rows`       | the rows of a store, on disk or in memory                                     |
//! | `recent`     | a cache of recently used rows, for changes and queries                        |
//! | `disk`       | the files: database, lock, format, and the conversion of a sled store         |
//! | `tree`       | the sorted map that contains the rows                                         |
//! | `lsm`        | what fjall needs as an engine                                                 |
//! | `upkeep`     | the thread that notices failed compactions and frees disk space               |
//! | `memory`     | the store in memory, without threads and files                                |
//! | [`backup`]   | reads all rows for a backup, and restores them                                |
//! | `record`     | the keys that have changed since the last piece of a continuous backup        |
//! | `change_reader` | reads the rows with these keys                                             |
//! | `keys`       | the trees and keys                                                            |
//! | `domains`    | converts rows of internationalized domains that an earlier release wrote      |
//! | `replica`    | the store as a replica that applies the log of the store's Raft group         |
//! | `snapshot`   | a snapshot that is being read                                                 |
//! | `staging`    | receives a snapshot beside the current rows                                   |
//! | `undo`       | old values for a snapshot that is being read                                  |
//! | `replace`    | replaces all rows by those of a snapshot, in place                            |
//! | `sessions`   | removes the sessions of a single server from the rows that found a cluster    |
//! | `chunk`      | rows of a snapshot as bytes                                                   |
//!
//! The threads of callers never use the engine directly, because it may block for many milliseconds.

pub mod backup;

pub(crate) mod batch;
mod change_reader;
pub(crate) mod chunk;
mod disk;
mod domains;
pub(crate) mod fault;
pub(crate) mod keys;
mod lsm;
mod memory;
mod options;
mod reader;
mod recent;
pub(crate) mod record;
mod recovery;
mod replace;
mod replica;
pub(crate) mod rows;
mod sessions;
mod snapshot;
mod staging;
mod store;
pub(crate) mod tree;
pub(crate) mod tx;
mod undo;
mod upkeep;
pub(crate) mod view;
mod writer;

#[cfg(test)]
mod engine_tests;
#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod replica_tests;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
pub(crate) mod tests;

pub use change_reader::ChangeReader;
pub use disk::move_store;
pub use disk::{discard, exists, lock_directory};
pub use memory::Memory;
pub use options::EmbeddedOptions;
pub use replica::EmbeddedReplica;
pub use store::Embedded;
