//! The traits by which callers name any change or query: a type of a concern (`concern.rs`) that has a number in the table of concerns
//! (`concerns.rs`). Each such type has them without further code.

use althing_cluster::disk::SpaceLevel;

use crate::concern::{Apply, Fault, Lookup, Page, Paginate, Refusal, Rows, Tx};
use crate::concerns::{Answer, Command, Query};
use crate::error::StorageError;
use crate::reply::Outcome;

/// A change of the store, made by [`Storage::run`](crate::Storage::run).
pub trait Change: Into<Command> + Send + 'static {
    /// The result of the change.
    type Outcome: Outcome;

    /// Refuses a change that exceeds a limit, before it gets its position in the log.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`].
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// The level of free disk space that the change needs.
    fn needed_space(&self) -> SpaceLevel {
        SpaceLevel::Enough
    }

    /// Adds the keys that [`apply`](Self::apply) usually reads first.
    fn wants(&self, _keys: &mut Vec<Vec<u8>>) {}

    /// Makes the change completely or not at all.
    ///
    /// # Errors
    /// The reason why the change was not made.
    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal>;
}

impl<T: Apply + Into<Command>> Change for T {
    type Outcome = <T as Apply>::Outcome;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(self)
    }

    fn needed_space(&self) -> SpaceLevel {
        Apply::needed_space(self)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        Apply::wants(self, keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        Apply::apply(self, rows)
    }
}

/// A query to the store, answered by [`Storage::ask`](crate::Storage::ask).
pub trait Question: Into<Query> + Send + 'static {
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

impl<T: Lookup + Into<Query>> Question for T {
    type Answer = <T as Lookup>::Answer;

    fn check(&self) -> Result<(), StorageError> {
        Lookup::check(self)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Lookup::read(self, rows)
    }
}

/// Extracts the answer to this query from [`Answer`], the enum of all answers.
pub trait Asked: Question {
    /// The content of the answer; `None` if it belongs to another kind of query.
    fn answer(answer: Answer) -> Option<Self::Answer>;
}

/// A query for a sorted list of rows, answered page by page by [`Storage::list`](crate::Storage::list).
pub trait Paged: Asked<Answer = Page<Self::Row>> + Clone {
    /// One of the rows.
    type Row: Send;

    /// The same query for at most `limit` rows after `last`, or from the beginning without `last`.
    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self;

    /// Maximum number of rows.
    fn limit(&self) -> u64;
}

impl<T: Paginate + Asked<Answer = Page<<T as Paginate>::Row>>> Paged for T {
    type Row = <T as Paginate>::Row;

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        Paginate::after(self, last, limit)
    }

    fn limit(&self) -> u64 {
        Paginate::limit(self)
    }
}
