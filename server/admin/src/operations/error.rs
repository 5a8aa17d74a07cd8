//! Why an operation has failed.

use std::fmt::Display;

use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_services::events::ReadError;
use althing_storage::StorageError;

macro_rules! kinds {
    ($($kind:ident = $name:literal, $status:literal, $title:literal;)*) => {
        /// The kind of an error. Applications decide by its name, which never changes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ErrorKind { $(#[doc = $title] $kind,)* }

        impl ErrorKind {
            /// All kinds.
            pub const ALL: &[ErrorKind] = &[$(ErrorKind::$kind),*];

            /// The name in answers and metrics.
            pub fn name(self) -> &'static str {
                match self { $(ErrorKind::$kind => $name,)* }
            }

            /// The HTTP status.
            pub fn status(self) -> u16 {
                match self { $(ErrorKind::$kind => $status,)* }
            }

            /// What it means.
            pub fn title(self) -> &'static str {
                match self { $(ErrorKind::$kind => $title,)* }
            }
        }
    };
}

kinds! {
    Malformed = "malformed", 400, "The request is malformed";
    Unauthorized = "unauthorized", 401, "The key is missing, wrong, revoked or expired";
    Forbidden = "forbidden", 403, "The key lacks a scope or a domain";
    NotFound = "not-found", 404, "The requested resource does not exist";
    WrongMethod = "wrong-method", 405, "The path has no operation with this method";
    SlowRequest = "slow-request", 408, "The request body did not arrive in time";
    Conflict = "conflict", 409, "The state or the configuration of the server does not permit this";
    Full = "full", 409, "An account, room or server limit was reached";
    Gone = "gone", 410, "Events after this cursor are no longer in the log";
    TooLarge = "too-large", 413, "The request is too large";
    Invalid = "invalid", 422, "A value is invalid";
    KeyReused = "idempotency-key-reused", 422, "The idempotency key was used for another request";
    TooManyRequests = "too-many-requests", 429, "Too many requests; nothing was done";
    Internal = "internal", 500, "Internal server error; see the server log";
    Unavailable = "unavailable", 503, "The server is temporarily unavailable; retry the request";
    Unknown = "outcome-unknown", 504, "The change may or may not have been applied; retry the request";
}

impl ErrorKind {
    /// The errors that each operation can have.
    pub(crate) const COMMON: &[ErrorKind] = &[
        ErrorKind::Malformed,
        ErrorKind::Unauthorized,
        ErrorKind::Forbidden,
        ErrorKind::NotFound,
        ErrorKind::SlowRequest,
        ErrorKind::TooLarge,
        ErrorKind::Invalid,
        ErrorKind::TooManyRequests,
        ErrorKind::Internal,
        ErrorKind::Unavailable,
        ErrorKind::Unknown,
    ];
}

/// Why an operation has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Error {
    /// The kind.
    pub kind: ErrorKind,
    /// What is wrong and what to do, for a person.
    pub detail: String,
}

impl Error {
    /// An error of this kind.
    pub fn new(kind: ErrorKind, detail: impl Display) -> Self {
        Error { kind, detail: detail.to_string() }
    }

    /// See [`ErrorKind::Invalid`].
    pub fn invalid(detail: impl Display) -> Self {
        Error::new(ErrorKind::Invalid, detail)
    }

    /// See [`ErrorKind::NotFound`].
    pub fn not_found(detail: impl Display) -> Self {
        Error::new(ErrorKind::NotFound, detail)
    }

    /// See [`ErrorKind::Conflict`].
    pub fn conflict(detail: impl Display) -> Self {
        Error::new(ErrorKind::Conflict, detail)
    }

    /// See [`ErrorKind::Unavailable`].
    pub fn unavailable(detail: impl Display) -> Self {
        Error::new(ErrorKind::Unavailable, detail)
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        let kind = match &error {
            StorageError::UnknownUser { .. } => ErrorKind::NotFound,
            StorageError::TooLarge { .. } => ErrorKind::TooLarge,
            StorageError::Full { .. } => ErrorKind::Full,
            StorageError::Unknown => ErrorKind::Unknown,
            StorageError::Busy
            | StorageError::Closed
            | StorageError::Restoring
            | StorageError::Unavailable { .. }
            | StorageError::NoRoom { .. }
            | StorageError::NoRoomInGroup
            | StorageError::DatabaseFull => ErrorKind::Unavailable,
            _ => ErrorKind::Internal,
        };
        Error::new(kind, error)
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Storage(error) => error.into(),
            gap @ ReadError::Gap { .. } => Error::new(ErrorKind::Gone, gap),
        }
    }
}

/// `None` in place of the error [`ErrorKind::NotFound`].
pub(crate) fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error { kind: ErrorKind::NotFound, .. }) => Ok(None),
        other => other.map(Some),
    }
}

impl From<Error> for StanzaError {
    fn from(Error { kind, detail }: Error) -> Self {
        let condition = match kind {
            ErrorKind::NotFound => StanzaCondition::ItemNotFound,
            ErrorKind::Unauthorized | ErrorKind::Forbidden => StanzaCondition::Forbidden,
            ErrorKind::Conflict => StanzaCondition::NotAllowed,
            ErrorKind::Full | ErrorKind::TooManyRequests => StanzaCondition::ResourceConstraint,
            ErrorKind::Internal | ErrorKind::Unavailable | ErrorKind::Unknown => {
                StanzaCondition::InternalServerError
            }
            _ => StanzaCondition::NotAcceptable,
        };
        StanzaError::new(condition, detail)
    }
}
