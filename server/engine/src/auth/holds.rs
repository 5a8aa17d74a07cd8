//! Reads, sets and clears the [`Holds`] of accounts, and applies the result to their sessions (promise 29).

use std::sync::Arc;

use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    Access, Asked, Bindings, GetAccess, GetBindings, GetDeactivation, GetEntryLink, Hold, Holds, LifeCycle,
    LinkAccount, LinkEntry, MarkLeaver, SetDisabled, SetHolds, SetPersonActive, StorageError, Suspension,
    SuspensionReason,
};

use super::{deleted_names, life_cycle, sign_on};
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
        let accesses = Vec::from_iter(users.iter().cloned().map(|user| GetAccess { user }));
        let links = if_supported(node, Feature::Directories, users, |user| GetEntryLink { user });
        let bindings = if_supported(node, Feature::SignOn, users, |user| GetBindings { user });
        let deactivations = if_supported(node, Feature::Holds, users, |user| GetDeactivation { user });
        let ((accesses, links), (bindings, deactivations)) =
            Box::pin(node.storage.ask(((accesses, links), (bindings, deactivations)))).await?;
        let mut links = links.into_iter();
        let mut bindings = bindings.into_iter();
        let mut deactivations = deactivations.into_iter();
        for access in accesses {
            let link = links.next().flatten();
            let bindings = bindings.next().unwrap_or_default();
            let deactivated = deactivations.next().flatten();
            found.push(access.map(|access| {
                let holds = Holds::of(access.disabled, link.as_ref(), bindings.oidc.as_ref(), deactivated);
                Standing { access, holds, bindings }
            }));
        }
    }
    Ok(found)
}

/// A query for each user, or none while an older member means that no account has such rows.
fn if_supported<Q: Asked>(
    node: &NodeContext,
    feature: Feature,
    users: &[BareJid],
    query: fn(BareJid) -> Q,
) -> Vec<Q> {
    let users = if node.storage.engine.supports(feature) { users } else { &[] };
    users.iter().cloned().map(query).collect()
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
    if Box::pin(store(node, user, holds, Some(node.now()))).await?.is_none() {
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
    let remaining = Box::pin(store(node, user, holds.to_vec(), None)).await?;
    if remaining.is_some_and(|holds| !holds.is_disabling()) {
        life_cycle::announce(node, user, LifeCycle::Enabled, None).await?;
    }
    Ok(remaining)
}

/// Runs `change`, which creates a missing account and clears the directory's hold.
pub async fn link_entry(node: &Arc<NodeContext>, change: LinkAccount) -> Result<bool, StorageError> {
    deleted_names::prepare_reuse(node, &change.user).await?;

    match node.storage.engine.supports(Feature::Holds) {
        true => node.storage.run(LinkEntry(change)).await,
        false => node.storage.run(change).await,
    }
}

async fn store(
    node: &NodeContext,
    user: &BareJid,
    holds: Vec<Hold>,
    since: Option<Timestamp>,
) -> Result<Option<Holds>, StorageError> {
    if node.storage.engine.supports(Feature::Holds) {
        return Ok(node.storage.run(SetHolds { user: user.clone(), holds, since }).await?.0);
    }
    match since {
        Some(now) => set_beside_older_nodes(node, user, &holds, now).await?,
        None if !clear_beside_older_nodes(node, user, &holds).await? => return Ok(None),
        None => {}
    }
    Ok(read_one(node, user).await?.map(|state| state.holds))
}

async fn set_beside_older_nodes(
    node: &NodeContext,
    user: &BareJid,
    holds: &[Hold],
    now: Timestamp,
) -> Result<(), StorageError> {
    for hold in holds.iter().rev() {
        match hold {
            Hold::Operator => node.storage.run(SetDisabled { user: user.clone(), since: Some(now) }).await?,
            Hold::Directory => node.storage.run(MarkLeaver { user: user.clone(), now }).await?,
            Hold::Scim => {
                node.storage.run(SetPersonActive { user: user.clone(), is_active: false, now }).await?
            }
            Hold::Provider => {
                let suspension = Suspension { since: now, reason: SuspensionReason::LoginDue };
                sign_on::update(node, user, &mut |state| {
                    state.binding.suspension.get_or_insert(suspension);
                    true
                })
                .await?
            }
        };
    }
    Ok(())
}

/// The old commands cannot clear the operator's hold alone, so it stays while a source has one. Returns `false` if the account
/// cannot be enabled.
async fn clear_beside_older_nodes(
    node: &NodeContext,
    user: &BareJid,
    holds: &[Hold],
) -> Result<bool, StorageError> {
    let Some(Standing { holds: before, .. }) = read_one(node, user).await? else { return Ok(false) };
    let remains = Hold::DISABLING.iter().any(|hold| before.has(*hold) && !holds.contains(hold));
    if holds.contains(&Hold::Scim) && before.has(Hold::Scim) {
        node.storage.run(SetPersonActive { user: user.clone(), is_active: true, now: node.now() }).await?;
    }
    // That may have enabled an account which the directory holds too.
    if remains && before.has(Hold::Directory) {
        node.storage.run(MarkLeaver { user: user.clone(), now: node.now() }).await?;
    }
    Ok(remains || node.storage.run(SetDisabled { user: user.clone(), since: None }).await?)
}
