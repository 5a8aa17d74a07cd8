//! The changes in the life cycle of an account.

use althing_proto::sasl::DeviceId;
use serde::{Deserialize, Serialize};

/// A change in the life cycle of an account, whether an operator, its user, a directory or an import causes it.
///
/// Rows, sessions and modules match it without a wildcard, so a new variant does not compile until all of them handle it.
/// Commands contain it, so new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LifeCycle {
    /// Logins are refused, and the data is kept.
    Disabled,
    /// A disabled account can log in again.
    Enabled,
    /// The password was changed routinely.
    PasswordChanged,
    /// The password was replaced because it is lost or may be stolen.
    PasswordReset,
    /// One device was revoked.
    DeviceRevoked(DeviceId),
    /// All credentials except the password were revoked.
    CredentialsRevoked,
    /// The deletion of the account begins. Its rows can still be read.
    Deleted,
    /// The erasure of the user begins. [`Deleted`](Self::Deleted) follows if the account still exists.
    Erased,
    /// The account's domain is no longer served, and the data is kept.
    DomainRemoved,
}
