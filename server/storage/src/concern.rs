//! The traits that a stored concern implements: the effect of its changes and queries on the rows. They know nothing of the table
//! of concerns; `request.rs` joins the two. CONTRIBUTING.md explains how to add a concern ("Add a stored concern").
//!
//! Further rules for changes and queries:
//!
//! - A pair or a `Vec` of queries is one request: `storage.ask((first, second))`. A query whose keys do not depend on other rows
//!   saves a round trip if `is_shallow` in `server/storage/src/postgres/reader.rs` lists it.
//! - Stored XML is read with `server/base/src/rules/own_xml.rs`, which applies no stream limits and reports corruption.
//! - A new change always runs under the rules of the life cycle, and its events name the API key that caused it. A change that
//!   stores messages also belongs in `is_in_order` (`server/storage/src/replicated/mod.rs`), and a batch for many accounts in
//!   `server/storage/src/postgres/split.rs`.
//! - A change whose result is unknown may be retried by the caller; `server/storage/src/replicated/mod.rs` explains the
//!   consequences.
//!
//! In PostgreSQL, rows that belong to no user share one lock, unless they are declared with `Keyspace::of_addresses` or
//! `Keyspace::of_ids`.

use althing_cluster::disk::SpaceLevel;

use crate::StorageError;
pub(crate) use crate::embedded::fault::Fault;
pub(crate) use crate::embedded::rows::Rows;
pub(crate) use crate::embedded::tree::{ReadRows, Tree, decode};
pub(crate) use crate::embedded::tx::Tx;
use crate::reply::Outcome;
pub(crate) use crate::reply::Refusal;

/// The names with which every concern is declared.
pub(crate) mod prelude {
    pub(crate) use althing_cluster::disk::SpaceLevel;
    pub(crate) use althing_proto::jid::BareJid;
    pub(crate) use althing_proto::time::Timestamp;
    pub(crate) use serde::{Deserialize, Serialize};

    pub(crate) use super::{Apply, Fault, Lookup, Page, Paginate, ReadRows, Refusal, Rows, Tx, decode};
    pub(crate) use crate::StorageError;
}

/// A change of the store, made by [`Storage::run`](crate::Storage::run).
///
/// The fields of a type never change, because nodes must be able to read logs of an older release and messages of nodes
/// with another release. A change with other fields is a new type with a new number.
pub trait Apply: Send + 'static {
    /// The result of the change.
    type Outcome: Outcome;

    /// How much free space the change needs: [`SpaceLevel::Enough`] if it takes space permanently, [`SpaceLevel::Nothing`] if it
    /// frees space and is accepted even on a full disk.
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Enough;

    /// Refuses a change that exceeds a limit. This is called before the change gets its position in the log, never when
    /// it is applied: replicas with different releases may have different limits, but must come to the same result.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`].
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Overridden by changes whose need depends on their fields.
    fn needed_space(&self) -> SpaceLevel {
        Self::NEEDED_SPACE
    }

    /// Adds the keys that [`apply`](Self::apply) usually reads first, so that one round trip to PostgreSQL fetches them. Without
    /// them a trial run finds the keys, which only takes longer.
    fn wants(&self, _keys: &mut Vec<Vec<u8>>) {}

    /// Makes the change completely or not at all. It reads no clock and no random numbers, so replicas that apply the
    /// same changes to the same rows get the same rows. In PostgreSQL it may run several times, of which the last one counts.
    ///
    /// # Errors
    /// The reason why the change was not made.
    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal>;
}

/// A query to the store, answered by [`Storage::ask`](crate::Storage::ask). Its fields never change, as those of a
/// [change](Apply).
pub trait Lookup: Send + 'static {
    /// The result of the query.
    type Answer: Send;

    /// Refuses a query that exceeds a limit.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`].
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Reads the answer from the rows.
    ///
    /// # Errors
    /// The failure that prevents reading.
    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault>;
}

/// A query for a sorted list of rows, answered page by page.
pub trait Paginate: Lookup<Answer = Page<Self::Row>> + Clone {
    /// One of the rows.
    type Row: Send;

    /// The same query for at most `limit` rows after `last`, or from the beginning without `last`.
    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self;

    /// Maximum number of rows.
    fn limit(&self) -> u64;
}

/// Rows in order, possibly fewer than requested.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Page<T> {
    /// The rows.
    pub rows: Vec<T>,
    /// Whether the page ended at the store's own limit: the remaining rows are requested with a query after the last
    /// row.
    pub more: bool,
}

impl<T> Page<T> {
    /// Reads up to `wanted` rows, but at most `most`, the store's own limit.
    pub(crate) fn read(
        wanted: u64,
        most: usize,
        read: impl FnOnce(usize) -> Result<Vec<T>, Fault>,
    ) -> Result<Page<T>, Fault> {
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
        let rows = read(wanted.min(most))?;
        Ok(Page { more: rows.len() == most && wanted > most, rows })
    }
}

/// Refuses a size that exceeds its limit.
pub(crate) fn within(what: &'static str, size: usize, limit: usize) -> Result<(), StorageError> {
    if size > limit { Err(StorageError::TooLarge { what, size, limit }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_says_whether_the_rest_is_to_be_asked_for() {
        let read =
            |wanted, stored: usize| Page::read(wanted, 3, |limit| Ok(vec![(); stored.min(limit)])).unwrap();
        assert_eq!((read(2, 9).rows.len(), read(2, 9).more), (2, false));
        assert_eq!((read(3, 9).rows.len(), read(3, 9).more), (3, false));
        assert_eq!((read(u64::MAX, 9).rows.len(), read(u64::MAX, 9).more), (3, true));
        assert_eq!((read(9, 2).rows.len(), read(9, 2).more), (2, false));
    }
}
