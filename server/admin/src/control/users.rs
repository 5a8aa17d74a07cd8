//! Describes accounts for the command line.

use serde::{Deserialize, Serialize};

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{Storage, StorageError, SummarizeAccounts};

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
