//! Backups: a copy of all data of a server, in one file or in a repository that follows its changes.
//!
//! | file            | content                                                            |
//! |-----------------|--------------------------------------------------------------------|
//! | [`mod@file`]    | PURE: the file format: writing, reading and checking               |
//! | [`encryption`]  | encryption with age                                                |
//! | [`making`]      | the snapshot that a running node serves, one part at a time        |
//! | [`source`]      | the choice of the node that serves it                              |
//! | [`writing`]     | the steps of a backup, from the snapshot to the rotation           |
//! | [`destination`] | folders and buckets, using [`partial`] and [`bucket`]              |
//! | `failure`       | PURE: whether a retry can fix their failures                       |
//! | [`space`]       | protection of the data disk                                        |
//! | [`rotation`]    | deletion of older backups                                          |
//! | [`schedule`]    | the job for `[backup]`                                             |
//! | `repository`    | continuous backups: their format, writer, expiry and reader        |
//! | `continuous`    | the job that runs this writer on a node                            |
//! | `stopping`      | the last backups of a stopping or drained server                   |
//! | `unused`        | whether a restore may replace the data of a server                 |
//! | `settings`      | PURE: the domain settings that a restore needs                     |
//! | `awaited`       | a new server that is waiting for its restore                       |
//! | [`last`]        | results, as history, metric and health conditions                  |
//!
//! The rows come from a snapshot of the store ([`Engine`](althing_storage::Engine)), so the node continues to write. They say which
//! uploaded files belong to the backup. `althing backup FILE` fetches both over the admin socket and writes the file itself.
//! A backup is restored by commands of the store.

pub mod awaited;
pub mod bucket;
pub mod continuous;
pub mod destination;
pub mod encryption;
pub mod failure;
pub mod file;
pub mod last;
pub mod making;
pub mod partial;
pub mod repository;
pub mod rotation;
mod s3_client;
mod s3_role;
pub mod schedule;
pub mod settings;
pub mod source;
pub mod space;
pub mod stopping;
pub mod unused;
pub mod writing;
