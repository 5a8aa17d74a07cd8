//! The store in a PostgreSQL database. Every node writes by itself, with the same changes and queries as the other stores.
//! `docs/contributors/storage.md` explains the design.
//!
//! | file          | content                                                              |
//! |---------------|----------------------------------------------------------------------|
//! | `store`       | the handle, and what its threads share                               |
//! | `options`     | the options                                                          |
//! | `url`         | libpq's connection strings                                           |
//! | `tls`         | the files and modes of TLS                                           |
//! | `connection`  | a connection to the first host that accepts writes; round trips      |
//! | `error`       | why the database cannot be used                                      |
//! | `schema`      | creates and upgrades the tables                                      |
//! | `layout`      | the table and the slot of a key                                      |
//! | `tables`      | the statements that read and write rows                              |
//! | `remote`      | the rows that a transaction has fetched, and those that it misses    |
//! | `queue`       | the requests that wait for a thread                                  |
//! | `split`       | splits a change of many accounts into one for each                   |
//! | `batch`       | applies changes to the fetched rows, and defers those without slots  |
//! | `transaction` | the round trips of a batch                                           |
//! | `events`      | appends the events of a transaction to their queue                   |
//! | `writer`      | the thread that writes, and connects again after a failure           |
//! | `gate`        | holds messages during a failover                                     |
//! | `writers`     | the row of each node: the result of an interrupted commit, and fences |
//! | `reader`      | the threads that answer queries                                      |
//! | `pool`        | the connections that these threads share                             |
//! | `position`    | the file with the last transaction of the node                       |
//! | `rewind`      | repairs a database that has lost commits                             |
//! | `backup`      | reads all rows as of one moment                                      |
//! | `undo`        | the old values of the rows that change during a backup               |
//! | `take_over`   | gives the database to another cluster                                |
//! | `status`      | the state of the connection, durability and counters                 |
//! | `table_sizes` | the size of each table or partition                                  |
//! | `inspect`     | the facts for `althing check`                                        |
//! | `foreign`     | reads the database of another server, for `althing import`           |

mod backup;
mod batch;
mod connection;
mod error;
mod events;
mod foreign;
mod gate;
mod inspect;
mod layout;
mod options;
mod pool;
mod position;
mod queue;
mod reader;
mod remote;
mod rewind;
mod schema;
mod split;
mod status;
mod store;
mod table_sizes;
mod tables;
mod take_over;
mod tls;
mod transaction;
mod undo;
mod url;
mod writer;
mod writers;

pub use error::DatabaseError;
pub use foreign::{ForeignCursor, ForeignDatabase, ForeignError, ForeignRows};
pub use gate::FailoverGate;
pub use inspect::{HostReport, Report, inspect};
pub use options::{CommitObserver, PostgresOptions};
pub use schema::FORMAT;
pub use status::{Counters, Durability, Status};
pub(crate) use store::InCluster;
pub use store::Postgres;
pub use table_sizes::{MAX_TABLE_BYTES, table_sizes};
pub use writers::Identity;
