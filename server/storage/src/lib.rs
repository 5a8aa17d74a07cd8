//! The store of the server: on disk, in memory, on the replicas of a cluster, or in PostgreSQL.
//!
//! All access goes through two methods: [`Storage::run`] makes a change, [`Storage::ask`] answers a query. Changes and
//! queries are values. Each kind of data ("concern") has one file with its rows, changes and queries; `concerns.rs`
//! lists them all.
//!
//! | backend                | used for                                                          |
//! |------------------------|-------------------------------------------------------------------|
//! | [`embedded::Memory`]   | tests and simulation; the rows are lost with the process          |
//! | [`embedded`]           | a single server: a database engine below the data directory       |
//! | [`replicated`]         | a cluster: the same rows, stored by the replicas of the store's Raft group |
//! | [`postgres`]           | a single server or a cluster: the same rows in a PostgreSQL database |
//!
//! All backends pass the same tests (`tests/conformance/`).
//!
//! The files are in four layers, and each uses only those before it:
//!
//! 1. Rows and results: `error`, `keyspace`, `outcomes`, `reply`, the rows of `embedded` (`tree`, `rows`, `view`, `tx`), and the traits
//!    of `concern`.
//! 2. The files of `concerns/`, then their table, `concerns.rs`, with `request`. Deletion, usage and restores read the kinds of rows
//!    from the table.
//! 3. The backends, which implement the trait of `backend`.
//! 4. `engine`, `storage`, `steps` and `sweep`.
//!
//! Every row of a user belongs to an account. A change for a user without an account is refused with
//! [`StorageError::UnknownUser`], so a change that races with the deletion of the account leaves no rows for the next
//! owner of the name. Queries about such a user find nothing.

mod account_change;
mod backend;
mod concern;
mod concerns;
mod engine;
mod error;
pub mod format;
mod keyspace;
mod outcomes;
mod reply;
mod request;
pub mod space;
mod steps;
mod storage;
mod sweep;
mod tagged;

pub mod embedded;
mod metered;
pub mod postgres;
pub mod replicated;

#[cfg(test)]
#[path = "../tests/conformance/mod.rs"]
mod conformance;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod test_backends;

pub use account_change::LifeCycle;
pub use althing_x509 as x509;
pub use backend::StorageBackend;
pub use concern::Page;
pub use concerns::*;
pub use embedded::EmbeddedOptions;
pub use embedded::tree::take_scanned_rows;
pub use engine::Engine;
pub use error::StorageError;
pub use metered::{Meter, Work};
pub use outcomes::{
    Changed, ContactChanged, DrainedRows, GroupMemberOutcome, GroupMembersChanged, GroupRostersUpdated,
    Imported, InvitationRefusal, ItemsChanged, OwnerOutcome, Purged, RoomCopiesStored, Swept, Withdrawal,
};
pub use reply::{Outcome, Refusal, Reply};
pub use request::{Asked, Change, Paged, Question};
pub use space::FreeSpace;
pub use steps::PurgedSender;
pub use storage::{Storage, StoreMessageFuture, StoreOptions};
pub use sweep::SweepPace;

/// The log filter for the database engines: only warnings and errors, which is what operators need.
/// `tokio_postgres` would log the parameters of statements, which are the data of users.
pub const QUIET_LOG: &str = "fjall=warn,lsm_tree=warn,tokio_postgres=warn";
