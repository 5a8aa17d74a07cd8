//! Why the database cannot be used, and what a failed statement says about its transaction.

use std::error::Error as _;

use tokio_postgres::error::Severity;

use super::schema::FORMAT;
use crate::{StorageError, x509};

/// Why the database cannot be used. The texts are for operators, and never contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The URL, or a file that the options name, is wrong.
    #[error("{0}")]
    Settings(String),
    /// No host that accepts writes answers, or a statement has failed.
    #[error("the database is not available: {0}")]
    Away(String),
    /// There is no TLS connection as `sslmode` demands it.
    #[error("no TLS connection to the database: {0}; see `althing check database`")]
    Tls(String),
    /// The server or the pooler accepts no further connection.
    #[error(
        "the database is not accepting more connections: {0}; raise max_connections, or the limit of the \
         user or the pooler"
    )]
    TooManyConnections(String),
    /// Commits do not end, because no synchronous standby confirms them.
    #[error(
        "commits are waiting for a synchronous standby that is not responding; start it, or change \
         synchronous_standby_names"
    )]
    NoStandby,
    /// The server refuses the user or the password.
    #[error("the database refused the login: {0}; check the user, the password and pg_hba.conf")]
    Login(String),
    /// The server has no database with this name.
    #[error("{0}; create the database, or correct storage.url")]
    NoDatabase(String),
    /// The user may not create or use the tables.
    #[error("the database user lacks a privilege: {0}; make the user the owner of the database")]
    NoRights(String),
    /// The disk of the database is full.
    #[error("the disk of the database is full: {0}")]
    DiskFull(String),
    /// The database belongs to nobody, and this node may not claim it.
    #[error(
        "the database has no data from this server; check storage.url, which has to be the same on all \
         nodes. If the data is lost, `althing database take-over` starts over with the empty database"
    )]
    Unclaimed,
    /// The database belongs to another cluster or single server.
    #[error(
        "the database belongs to another cluster or server ({owner:032x}); check storage.url, or run `althing database \
         take-over` if that one is gone"
    )]
    Foreign {
        /// Its ID.
        owner: u128,
    },
    /// A take-over has begun and is not finished.
    #[error(
        "a take-over of the database is not finished; if it was interrupted, run `althing database \
         take-over` again"
    )]
    TakingOver,
    /// A later release has created or upgraded the tables.
    #[error(
        "the tables of the database have format {found}, this release reads format {FORMAT}; start the later release"
    )]
    Format {
        /// The format of the tables.
        found: u32,
    },
    /// The cluster has declared this incarnation of the node lost.
    #[error("the other nodes have declared this node lost, so it writes nothing until it has joined again")]
    Fenced,
    /// A later process has the ID of this node.
    #[error(
        "another process with this node's ID is using the database; give each node its own data directory"
    )]
    Replaced,
}

impl DatabaseError {
    /// Whether the database works, but does not belong to this server, or not yet.
    pub fn is_of_owner(&self) -> bool {
        matches!(self, DatabaseError::Unclaimed | DatabaseError::Foreign { .. } | DatabaseError::TakingOver)
    }

    /// Whether the server works, but has no free connection.
    pub(super) fn is_connection_limit(&self) -> bool {
        matches!(self, DatabaseError::TooManyConnections(_))
    }
}

impl From<&DatabaseError> for StorageError {
    fn from(error: &DatabaseError) -> Self {
        StorageError::Unavailable { why: error.to_string() }
    }
}

/// A failed round trip.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) error: DatabaseError,
    /// The SQLSTATE (appendix A of PostgreSQL's manual), if the server has refused a statement and keeps the connection.
    pub(super) code: Option<String>,
    /// Whether the server has not answered in time.
    pub(super) is_timeout: bool,
}

impl Failure {
    /// A failure after which the state of the connection is not known.
    pub(super) fn away(why: impl Into<String>) -> Self {
        DatabaseError::Away(why.into()).into()
    }

    fn has_code(&self, prefixes: &[&str]) -> bool {
        self.code.as_ref().is_some_and(|code| prefixes.iter().any(|prefix| code.starts_with(prefix)))
    }

    /// Whether another transaction was in the way: a lock timeout, a serialization failure or a deadlock.
    pub(super) fn is_contention(&self) -> bool {
        self.has_code(&["55P03", "40001", "40P01"])
    }

    /// Whether the server has refused the data of a transaction, which is rolled back: for a value, a constraint, a full disk, a
    /// limit of size, memory or time, or a damaged page.
    pub(super) fn is_rejection(&self) -> bool {
        self.has_code(&["22", "23", "53100", "53200", "54", "57014", "XX001", "XX002"])
    }

    /// Whether a table does not exist.
    pub(super) fn is_missing_table(&self) -> bool {
        self.has_code(&["42P01"])
    }

    /// Whether another node has created the same table at the same moment.
    pub(super) fn is_duplicate(&self) -> bool {
        self.has_code(&["23505", "42P07", "42710"])
    }
}

/// The result of a statement that other databases with PostgreSQL's protocol may not know; `None` if it was refused.
pub(super) fn optional<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure { code: Some(_), .. }) => Ok(None),
        other => other.map(Some),
    }
}

impl From<DatabaseError> for Failure {
    fn from(error: DatabaseError) -> Self {
        Failure { error, code: None, is_timeout: false }
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(refusal) = error.as_db_error() else {
            let kind = error.to_string();
            let why = error.source().map_or_else(|| kind.clone(), ToString::to_string);
            // The library does not export the kinds of its errors.
            return match kind.as_str() {
                "error performing TLS handshake" => {
                    let cause = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
                    DatabaseError::Tls(cause.map_or(why, x509::explain))
                }
                "authentication error" | "invalid configuration" => DatabaseError::Login(why),
                _ => DatabaseError::Away(why),
            }
            .into();
        };

        // Without the details, which can quote the data of users.
        let code = refusal.code().code();
        let why = refusal.message().to_owned();
        let error = match code {
            "28000" | "28P01" => DatabaseError::Login(why),
            "3D000" => DatabaseError::NoDatabase(why),
            "42501" | "3F000" => DatabaseError::NoRights(why),
            "53100" => DatabaseError::DiskFull(why),
            "53300" => DatabaseError::TooManyConnections(why),
            // PgBouncer has one code for all its refusals.
            "08P01" if why.contains("authentication failed") => DatabaseError::Login(why),
            "08P01" if why.contains("no such database") => DatabaseError::NoDatabase(why),
            "08P01" if why.contains("no more connections") => DatabaseError::TooManyConnections(why),
            _ => DatabaseError::Away(why),
        };

        let is_final = matches!(refusal.parsed_severity(), Some(Severity::Fatal | Severity::Panic));
        Failure { error, code: (!is_final).then(|| code.to_owned()), is_timeout: false }
    }
}
