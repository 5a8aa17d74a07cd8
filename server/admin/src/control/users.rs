//! Requests and descriptions of accounts for the command line.

use serde::{Deserialize, Serialize};
use serde_json::json;

use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::time::Timestamp;
use althing_storage::{Storage, StorageError, SummarizeAccounts};

use super::protocol::Request;
use crate::operations::users::{DeleteUser, NO_ACCOUNT, PutUser};

/// The request that creates an account, and leaves an existing one unchanged.
pub fn creation(jid: &str, password: &Secret) -> Request {
    Request::operation::<PutUser>(json!({"user": jid, "password": password.expose(), "only": "create"}))
}

/// The request that deletes an account, if it exists.
pub fn deletion(jid: &str) -> Request {
    Request::operation::<DeleteUser>(json!({"user": jid}))
}

/// `None` in place of an operation's error that the account does not exist. The socket carries only the text of an error.
///
/// # Errors
/// Any other error.
pub fn if_account_exists<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.to_string().ends_with(NO_ACCOUNT) => Ok(None),
        other => other.map(Some),
    }
}

/// The state of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserDetails {
    /// `user@domain`.
    pub jid: String,
    /// Whether the account is disabled.
    pub disabled: bool,
    /// When it was created (XEP-0082).
    pub created: String,
    /// When the user has logged in last (XEP-0082), if this is known.
    pub last_login: Option<String>,
    /// Number of sessions on all nodes.
    pub sessions: usize,
    /// Number of contacts in the roster.
    pub contacts: u32,
    /// The names of its shared roster groups.
    pub groups: Vec<String>,
}

/// Describes those of `users` that have an account. `sessions` counts the sessions of one.
pub async fn describe(
    storage: &Storage,
    users: Vec<BareJid>,
    sessions: impl Fn(&BareJid) -> usize,
) -> Result<Vec<UserDetails>, StorageError> {
    let summaries = storage.ask(SummarizeAccounts { users: users.clone() }).await?;
    let described = users.iter().zip(summaries).filter_map(|(user, summary)| {
        let summary = summary?;
        Some(UserDetails {
            jid: user.to_string(),
            disabled: summary.is_disabled,
            created: summary.created.to_xep0082(),
            last_login: summary.last_login.map(Timestamp::to_xep0082),
            sessions: sessions(user),
            contacts: summary.contacts,
            groups: crate::operations::groups::names_of(&summary.groups),
        })
    });
    Ok(described.collect())
}
