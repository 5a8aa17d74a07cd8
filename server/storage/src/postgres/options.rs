//! The options of a store in PostgreSQL.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::error::DatabaseError;
use super::url::Target;
use crate::{Command, Reply, StorageError};

/// For tests: gets each change of a transaction with its result, just before the commit. The transaction has all its locks then,
/// so the calls of all nodes are in an order in which the changes could have run one after the other.
pub type CommitObserver = Arc<dyn Fn(&Command, &Result<Reply, StorageError>) + Send + Sync>;

/// Where the database is, and how it is used.
#[derive(Clone)]
pub struct PostgresOptions {
    /// A URL or `key=value` pairs, as libpq takes them. Of several hosts, the first that accepts writes is used.
    pub url: String,
    /// A file with the password. It is read for each connection, so the password can change.
    pub password_file: Option<PathBuf>,
    /// A PEM file with the authorities of the server's certificate. With it, `sslmode` is `verify-full` by default.
    pub ca: Option<PathBuf>,
    /// A file in which the node notes its last transaction. With it, a node notices at its start that the database has gone back.
    pub position_file: Option<PathBuf>,
    /// Maximum number of connections for queries. One more writes.
    pub readers: usize,
    /// Maximum number of waiting changes, and of waiting queries. Beyond it requests fail with [`StorageError::Busy`].
    pub queue: usize,
    /// Maximum number of changes in one transaction.
    pub batch: usize,
    /// The timeout of a request to the database, and of one round trip. That of a message is three times as long.
    pub patience: Duration,
    /// Number of rows to lock, if this node creates the tables. With more, unrelated changes meet less often.
    pub slots: u32,
    /// See [`CommitObserver`].
    pub observer: Option<CommitObserver>,
}

impl PostgresOptions {
    /// The default options for the database at `url`.
    pub fn new(url: impl Into<String>) -> Self {
        PostgresOptions {
            url: url.into(),
            password_file: None,
            ca: None,
            position_file: None,
            readers: 4,
            queue: 16_384,
            batch: 512,
            patience: Duration::from_secs(10),
            slots: 1 << 17,
            observer: None,
        }
    }

    /// Checks the URL, without reading files and without a connection.
    ///
    /// # Errors
    /// [`DatabaseError::Settings`], which never contains the password.
    pub fn check(&self) -> Result<(), DatabaseError> {
        Target::of(self).map(drop)
    }

    /// User, hosts and database, without the password.
    pub fn describe(&self) -> String {
        Target::of(self).map_or_else(|_| "an invalid URL".to_owned(), |target| target.to_string())
    }
}

impl fmt::Debug for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOptions").field("url", &self.describe()).finish_non_exhaustive()
    }
}
