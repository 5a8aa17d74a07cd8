//! The requests about accounts, as adapters to their operations.

use serde::{Deserialize, Serialize};

use althing_engine::auth::devices::Revoked;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::sasl::{DeviceId, Secret};
use althing_proto::time::Timestamp;
use althing_storage::{Storage, StorageError, SummarizeAccounts};

use super::protocol::{Answer, DataUsage, USERS};
use crate::operations::users::{
    DeleteUser, GetUsage, ListUsers, PurgePendingMessages, PurgedMessages, PutUser, RevokeDevices,
    RevokedDevices, StoredData, UserAction,
};
use crate::operations::values::{Limit, Password};
use crate::operations::{Caller, Error, ErrorKind, Operation, Operations, parse_address};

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
            groups: summary.groups,
        })
    });
    Ok(described.collect())
}

/// Creates an account. Nothing changes if it exists.
pub(super) async fn add(operations: &Operations, user: String, password: Secret) -> Result<Answer, Error> {
    let (password, only) = (Some(Password(password)), Some(UserAction::Create));
    let put = PutUser { user, password, only, ..PutUser::default() };
    Ok(Answer::Done { changed: operations.run(&Caller::operator(), put).await?.created })
}

/// Changes an account. The answer says whether it exists.
pub(super) async fn change(operations: &Operations, put: PutUser) -> Result<Answer, Error> {
    let put = PutUser { only: Some(UserAction::Change), ..put };
    Ok(Answer::Done { changed: run_if_found(operations, put).await?.is_some() })
}

/// Deletes an account, however long this takes.
pub(super) async fn delete(operations: &Operations, user: String) -> Result<Answer, Error> {
    Ok(Answer::Done { changed: operations.run(&Caller::operator(), DeleteUser { user }).await?.changed })
}

pub(super) async fn list(
    operations: &Operations,
    after: Option<String>,
    disabled: bool,
) -> Result<Answer, Error> {
    let list = ListUsers {
        domain: None,
        prefix: None,
        disabled: disabled.then_some(true),
        after,
        limit: Limit(USERS),
    };
    let page = operations.run(&Caller::operator(), list).await?;
    Ok(Answer::Users {
        users: page.items.into_iter().map(|item| item.user).collect(),
        more: page.next.is_some(),
    })
}

/// The answer is empty if there is no such account.
pub(super) async fn usage(operations: &Operations, user: String) -> Result<Answer, Error> {
    let items = run_if_found(operations, GetUsage { user }).await?.into_iter().flat_map(|usage| usage.items);
    let usage = items.map(|StoredData { data, rows, bytes }| DataUsage { data, rows, bytes });
    Ok(Answer::UserUsage { usage: usage.collect() })
}

pub(super) async fn revoke(
    operations: &Operations,
    user: String,
    device: Option<DeviceId>,
) -> Result<Answer, Error> {
    let revoke = RevokeDevices { user, device: device.map(|id| id.to_string()) };
    let RevokedDevices { devices, sessions, unanswered } =
        operations.run(&Caller::operator(), revoke).await?;
    Ok(Answer::RevokedDevices(Revoked { devices, sessions, unanswered }))
}

pub(super) async fn purge(operations: &Operations, purge: PurgePendingMessages) -> Result<Answer, Error> {
    let PurgedMessages { messages, users, next } = operations.run(&Caller::operator(), purge).await?;
    let next = next.map(|next| parse_address(&next).map(Jid::into_bare)).transpose()?;
    Ok(Answer::Purged { messages, accounts: users, next })
}

async fn run_if_found<O: Operation>(
    operations: &Operations,
    operation: O,
) -> Result<Option<O::Output>, Error> {
    match operations.run(&Caller::operator(), operation).await {
        Err(Error { kind: ErrorKind::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}
