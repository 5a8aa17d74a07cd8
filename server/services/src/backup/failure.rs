//! PURE: whether a retry can fix the failure of a folder or a bucket.

use std::io::{self, ErrorKind};

use super::s3_client::RequestError;

/// The nature of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// It may go away, as an outage of the network or a full disk does.
    Temporary,
    /// It lasts until someone changes a permission or a setting.
    Permanent,
}

impl Failure {
    /// `None` unless a folder or a bucket has failed. Missing or damaged content is not such a failure.
    pub fn of(error: &anyhow::Error) -> Option<Self> {
        error.chain().find_map(|cause| match cause.downcast_ref::<RequestError>() {
            Some(request) if request.is_temporary() => Some(Failure::Temporary),
            Some(_) => Some(Failure::Permanent),
            None => Self::of_kind(cause.downcast_ref::<io::Error>()?.kind()),
        })
    }

    fn of_kind(kind: ErrorKind) -> Option<Self> {
        match kind {
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::NotADirectory
            | ErrorKind::IsADirectory => Some(Failure::Permanent),
            ErrorKind::NotFound
            | ErrorKind::InvalidData
            | ErrorKind::InvalidInput
            | ErrorKind::UnexpectedEof => None,
            _ => Some(Failure::Temporary),
        }
    }
}

/// The error for an implementation of [`io::Read`]. Its kind preserves the result of [`Failure::of`].
pub(super) fn to_io_error(error: &anyhow::Error) -> io::Error {
    let kind = match Failure::of(error) {
        Some(Failure::Temporary) => ErrorKind::Other,
        Some(Failure::Permanent) => ErrorKind::PermissionDenied,
        None => ErrorKind::InvalidInput,
    };
    io::Error::new(kind, format!("{error:#}"))
}
