//! The names of deleted accounts (promise 15).
//!
//! People keep writing to an address after its account is gone, so nobody can choose such a name. An operator or a back end can assign
//! it, and the next account then inherits neither tokens (`sources/old_tokens.rs`) nor subscriptions. Those of local users end here.
//! Those of remote users cannot be listed, and end in `server/modules/src/presence/former_contacts.rs`.

use std::sync::Arc;

use althing_cluster::boxed;
use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_proto::roster::{Direction, RosterChange, RosterItem, SubscriptionEvent, SubscriptionKind};
use althing_proto::time::Timestamp;
use althing_storage::{
    ChangeRoster, ForgetDeletions, GetAccount, GetRosterItem, GetTokenHistory, GetTokenHolder, ListAccounts,
    ListDeletedNames, PastDeletion, Person, RecordDeletion, SetPastDeletion, StorageError,
};

use super::sign_on;
use crate::core::context::NodeContext;
use crate::routing::nodes::account_events;
use crate::session::state::roster_pushes;

/// The number of rosters that one request to the store examines.
const ROSTERS_PER_REQUEST: usize = 500;

/// Records that the account of `user` is about to be deleted.
///
/// # Errors
/// The error of the store.
pub async fn record(node: &NodeContext, user: &BareJid) -> Result<(), StorageError> {
    let storage = &node.storage;
    let deletion = PastDeletion::new(node.now(), holder_of(node, user).await?.as_ref());
    if storage.engine.supports(Feature::DeletedNames) {
        storage.run(SetPastDeletion { user: user.clone(), deletion: Some(deletion) }).await.map(drop)
    } else {
        storage.run(RecordDeletion { user: user.clone(), deletion }).await
    }
}

/// The person to whom the account is bound. An issuer of tokens may have other ids than the provider, and its old tokens would then
/// pass as someone else's, so its own binding is the only one that counts in its domain.
async fn holder_of(node: &NodeContext, user: &BareJid) -> Result<Option<Person>, StorageError> {
    if node.config().sources.jwt.iter().any(|source| source.domain == user.domain().as_str()) {
        return node.storage.ask(GetTokenHolder { user: user.clone() }).await;
    }
    let binding = sign_on::state_of(node, user).await?.map(|state| state.binding);
    Ok(binding.filter(|binding| !binding.is_open).map(|binding| binding.person))
}

/// The last deletion of an account with the name of `user`.
///
/// # Errors
/// The store does not respond.
pub async fn last_deletion(node: &NodeContext, user: &BareJid) -> Result<Option<PastDeletion>, StorageError> {
    Ok(node.storage.ask(GetTokenHistory { user: user.clone() }).await?.deletion)
}

/// The reason that a newcomer has for getting a name.
#[derive(Debug, Clone, Copy)]
pub enum Applicant<'a> {
    /// The newcomer has chosen it.
    Anyone,
    /// An operator or an administrator has assigned it at this time.
    Assigned(Timestamp),
    /// This person at the provider has chosen it, and may be the one whose account was deleted.
    Person(&'a Person),
}

/// Whether a deletion keeps `applicant` from getting the name of `user`.
///
/// Ask this after finding that the account does not exist, because a deletion is recorded before it begins.
///
/// # Errors
/// The error of the store.
pub async fn is_retired(
    node: &NodeContext,
    user: &BareJid,
    applicant: Applicant<'_>,
) -> Result<bool, StorageError> {
    if node.config().registration.reuse_names {
        return Ok(false);
    }
    let Some(deletion) = last_deletion(node, user).await? else { return Ok(false) };
    Ok(match applicant {
        Applicant::Anyone => true,
        Applicant::Assigned(time) => time < deletion.time,
        Applicant::Person(person) => deletion.was_of(person) != Some(true),
    })
}

/// Ends the subscriptions that local users still grant to `user`, if that is the name of a deleted account. Call it before the name
/// gets a new account.
///
/// The deletion has ended only those that the account's own roster showed. One-sided contacts, pre-approvals and blocked cancellations
/// leave others. Finding them takes a lookup in every roster, which is too slow for each deletion.
///
/// # Errors
/// The error of the store. The call can be repeated.
pub async fn prepare_reuse(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), StorageError> {
    if last_deletion(node, user).await?.is_none()
        || node.storage.ask(GetAccount { user: user.clone() }).await?.is_some()
    {
        return Ok(());
    }

    let domains = node.config().xmpp.domains.clone();
    for domain in &domains {
        boxed::future(end_subscriptions_in(node, domain, user)).await?;
    }
    Ok(())
}

async fn end_subscriptions_in(
    node: &Arc<NodeContext>,
    domain: &str,
    user: &BareJid,
) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let mut owners =
            node.storage.ask(ListAccounts::of(domain, after.as_ref(), ROSTERS_PER_REQUEST)).await?.rows;
        if owners.is_empty() {
            return Ok(());
        }

        let lookup = |owner: &BareJid| GetRosterItem { owner: owner.clone(), contact: user.clone() };
        let lookups = Vec::from_iter(owners.iter().map(lookup));
        let items = node.storage.ask(lookups).await?;
        for (owner, item) in owners.iter().zip(items) {
            if item.as_ref().is_some_and(grants_presence) {
                end_subscription(node, owner, user).await?;
            }
        }
        after = owners.pop();
    }
}

/// Whether the contact gets the owner's presence, or will without making a new request.
fn grants_presence(item: &RosterItem) -> bool {
    item.subscription.is_from() || item.approved || item.pending_in.is_some()
}

async fn end_subscription(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
) -> Result<(), StorageError> {
    let event = SubscriptionEvent {
        direction: Direction::Outbound,
        kind: SubscriptionKind::Unsubscribed,
        request: None,
    };
    let change = ChangeRoster {
        owner: owner.clone(),
        contact: contact.clone(),
        change: RosterChange::Subscription(event),
        limits: node.roster_limits(),
    };
    let changed = match node.storage.run(change).await {
        Ok(Ok(changed)) => changed,
        // The item or its owner has gone in the meantime.
        Ok(Err(_)) | Err(StorageError::UnknownUser { .. }) => return Ok(()),
        Err(error) => return Err(error),
    };

    // After the barrier, the route table has each session that may have loaded the old roster.
    let _ = node.routes.barrier().await;
    account_events::notify_and_wait(node, owner, &roster_pushes::event(contact, &changed)).await;
    Ok(())
}

/// Forgets that an account with the name of `user` was deleted. Returns `false` if no deletion was recorded.
///
/// # Errors
/// The error of the store, also while a node lacks [`Feature::DeletedNames`].
pub async fn release(node: &Arc<NodeContext>, user: &BareJid) -> Result<bool, StorageError> {
    // Afterwards, nothing shows that the next account needs this.
    prepare_reuse(node, user).await?;
    node.storage.run(SetPastDeletion { user: user.clone(), deletion: None }).await
}

/// Forgets the deleted accounts of a domain.
///
/// # Errors
/// The error of the store. The call can be repeated.
pub async fn release_domain(node: &NodeContext, domain: &BareJid) -> Result<(), StorageError> {
    while node.storage.engine.supports(Feature::DeletedNames) {
        let names = node.storage.ask(ListDeletedNames { domain: domain.clone() }).await?;
        if names.is_empty() {
            break;
        }
        node.storage.run(ForgetDeletions { domain: domain.clone(), names }).await?;
    }
    Ok(())
}
