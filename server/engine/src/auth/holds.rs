//! Reads, sets and clears the [`Holds`] of accounts, and applies the result to their sessions (promise 29).

use std::sync::Arc;

use althing_proto::jid::BareJid;
use althing_storage::{
    Access, Bindings, GetAccess, GetBindings, GetDeactivation, GetEntryLink, Hold, Holds, LifeCycle,
    LinkAccount, LinkEntry, SetHolds, StorageError,
};

use super::{deleted_names, life_cycle};
use crate::core::context::NodeContext;
use crate::session::ending::Ended;

/// The number of accounts in one request to the store.
const ACCOUNTS_PER_REQUEST: usize = 100;

/// An account with everything that decides about its access.
pub struct Standing {
    /// Its keys and identity.
    pub access: Box<Access>,
    /// The sources that refuse it.
    pub holds: Holds,
    /// Its person.
    pub bindings: Box<Bindings>,
}

/// Reads accounts, in the same order. A missing one is `None`.
pub async fn read(node: &NodeContext, users: &[BareJid]) -> Result<Vec<Option<Standing>>, StorageError> {
    let mut found = Vec::with_capacity(users.len());
    for users in users.chunks(ACCOUNTS_PER_REQUEST) {
        let query = |user: &BareJid| {
            let account = (GetAccess { user: user.clone() }, GetEntryLink { user: user.clone() });
            let person = (GetBindings { user: user.clone() }, GetDeactivation { user: user.clone() });
            (account, person)
        };
        let answers = Box::pin(node.storage.ask(Vec::from_iter(users.iter().map(query)))).await?;

        for ((access, link), (bindings, deactivated)) in answers {
            found.push(access.map(|access| {
                let holds = Holds::of(access.disabled, link.as_ref(), bindings.oidc.as_ref(), deactivated);
                Standing { access, holds, bindings }
            }));
        }
    }
    Ok(found)
}

/// As [`read`], for one account.
pub async fn read_one(node: &NodeContext, user: &BareJid) -> Result<Option<Standing>, StorageError> {
    Ok(read(node, std::slice::from_ref(user)).await?.pop().flatten())
}

/// Sets one of [`Hold::DISABLING`], and ends the account's sessions. Returns `None` if there is no such account.
///
/// SCIM's hold also suspends a bound account: the provider may later activate it for a successor, which must not revive the leaver's
/// devices.
pub async fn set(node: &Arc<NodeContext>, user: &BareJid, hold: Hold) -> Result<Option<Ended>, StorageError> {
    let holds = if hold == Hold::Scim { vec![hold, Hold::Provider] } else { vec![hold] };
    if node.storage.run(SetHolds { user: user.clone(), holds, since: Some(node.now()) }).await?.0.is_none() {
        return Ok(None);
    }
    // Also if it was disabled already: an earlier request may have failed before the sessions ended.
    life_cycle::announce(node, user, LifeCycle::Disabled, None).await.map(Some)
}

/// Clears some of [`Hold::DISABLING`]. Returns the remaining holds, or `None` if there is no such account.
pub async fn clear(
    node: &Arc<NodeContext>,
    user: &BareJid,
    holds: &[Hold],
) -> Result<Option<Holds>, StorageError> {
    let remaining =
        node.storage.run(SetHolds { user: user.clone(), holds: holds.to_vec(), since: None }).await?.0;
    if remaining.is_some_and(|holds| !holds.is_disabling()) {
        life_cycle::announce(node, user, LifeCycle::Enabled, None).await?;
    }
    Ok(remaining)
}

/// Runs `change`, which creates a missing account and clears the directory's hold.
pub async fn link_entry(node: &Arc<NodeContext>, change: LinkAccount) -> Result<bool, StorageError> {
    deleted_names::prepare_reuse(node, &change.user).await?;
    node.storage.run(LinkEntry(change)).await
}
