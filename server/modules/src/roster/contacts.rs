//! Changes of rosters that an application makes for its users. Nobody has to approve them, and clients see them as if the users had
//! made them (RFC 6121 §2, §3).

use std::sync::Arc;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::UserEvent;
use althing_engine::routing;
use althing_engine::routing::nodes::account_events;
use althing_proto::jid::BareJid;
use althing_proto::roster::{
    Direction, RosterChange, RosterError, RosterItem, SubscriptionEvent, SubscriptionKind,
};
use althing_storage::{
    ChangeRoster, ContactChanged, ContactFields, GetRosterItem, LoadRoster, SetContact, StorageError,
};

use super::{MAX_ITEM_TEXT_BYTES, change_item, event, is_too_long, subscription_stanza};
use crate::presence::subscription;
use crate::pubsub::last_items_for;

/// Why a contact was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ContactError {
    /// The contact is the owner of the roster.
    #[error("users cannot be their own contacts")]
    OwnAddress,
    /// The item is too large.
    #[error("a contact's name and groups may have at most {MAX_ITEM_TEXT_BYTES} bytes")]
    TooLong,
    /// Only the contact can ask for or approve the subscription.
    #[error("{0} is not a user of this server, and has neither granted nor asked for this subscription")]
    NeedsConsent(BareJid),
    /// One of the two is in an isolated domain.
    #[error("domain isolation separates the user from {0}")]
    Separated(BareJid),
    /// The rules of rosters do not allow the change.
    #[error(transparent)]
    Refused(#[from] RosterError),
    /// The store has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Whose rosters a change concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sides {
    /// Only that of the owner. The contact is not told.
    Own,
    /// Also that of the contact, who is a user of this server.
    Both,
    /// That of the owner. The contact is elsewhere, and gets the stanzas that a client would send.
    Foreign,
}

/// Adds or changes a contact, and notifies the sessions on all nodes. Returns whether anything has changed.
pub async fn put(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    mut fields: ContactFields,
    sides: Sides,
) -> Result<bool, ContactError> {
    if is_too_long(fields.name.as_ref(), fields.groups.as_deref().unwrap_or_default()) {
        return Err(ContactError::TooLong);
    }
    if node.separates(owner, contact) {
        return Err(ContactError::Separated(contact.clone()));
    }

    let mut stanzas = Vec::new();
    if let Some(wanted) = fields.subscription.take_if(|_| sides == Sides::Foreign) {
        let item = node.storage.ask(GetRosterItem { owner: owner.clone(), contact: contact.clone() }).await?;
        let now = item.unwrap_or_else(|| RosterItem::new(contact.clone())).state();
        if wanted.is_to() && !now.to || wanted.is_from() && !now.from && !now.pending_in {
            return Err(ContactError::NeedsConsent(contact.clone()));
        }
        let steps = [
            (now.to && !wanted.is_to(), SubscriptionKind::Unsubscribe),
            (now.from && !wanted.is_from(), SubscriptionKind::Unsubscribed),
            (!now.from && wanted.is_from(), SubscriptionKind::Subscribed),
        ];
        stanzas.extend(steps.into_iter().filter_map(|(is_due, kind)| is_due.then_some(kind)));
    }

    let is_changed = set(node, owner, contact, Some(fields), sides).await? || !stanzas.is_empty();
    for kind in stanzas {
        let stanza = subscription_stanza(kind, owner, contact);
        let effects = boxed::future(subscription::send(node, owner, contact, kind, stanza)).await??;
        boxed::future(routing::drive(node, effects)).await;
    }
    Ok(is_changed)
}

/// Ends the subscriptions and pending requests in both directions, as the owner's client would. The roster item stays.
pub async fn cancel(node: &Arc<NodeContext>, owner: &BareJid, item: &RosterItem) -> Result<(), ContactError> {
    for kind in item.cancellations() {
        let stanza = subscription_stanza(kind, owner, &item.jid);
        let effects = boxed::future(subscription::send(node, owner, &item.jid, kind, stanza)).await??;
        boxed::future(routing::drive(node, effects)).await;
    }
    Ok(())
}

/// The items that [`withdraw_requests`] would change.
pub async fn pending_requests(
    node: &NodeContext,
    owner: &BareJid,
    sender: &BareJid,
) -> Result<Vec<RosterItem>, StorageError> {
    let mut items = if sender.node().is_some() {
        Vec::from_iter(
            node.storage.ask(GetRosterItem { owner: owner.clone(), contact: sender.clone() }).await?,
        )
    } else {
        node.storage.ask(LoadRoster { owner: owner.clone() }).await?.items
    };
    items.retain(|item| item.pending_in.is_some() && item.jid.domain() == sender.domain());
    Ok(items)
}

/// Removes the subscription requests of `sender` that wait for an answer of `owner`, as if they were withdrawn. A domain stands for
/// all its addresses. The senders are not told, because that would confirm the owner's address. Returns the number of requests.
pub async fn withdraw_requests(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    sender: &BareJid,
) -> Result<u64, StorageError> {
    let mut events = Vec::new();
    for item in pending_requests(node, owner, sender).await? {
        let direction = Direction::Inbound;
        let kind = SubscriptionKind::Unsubscribe;
        let change = RosterChange::Subscription(SubscriptionEvent { direction, kind, request: None });
        let contact = item.jid.clone();
        let limits = node.roster_limits();
        match node.storage.run(ChangeRoster { owner: owner.clone(), contact, change, limits }).await {
            Ok(Ok(changed)) => events.push(event(&item.jid, &changed)),
            // The request or the account has gone in the meantime.
            Ok(Err(_)) | Err(StorageError::UnknownUser { .. }) => {}
            Err(error) => return Err(error),
        }
    }

    if !events.is_empty() {
        // After the barrier, the route table has each session that may have loaded the requests.
        let _ = node.routes.barrier().await;
    }
    for event in &events {
        account_events::notify_and_wait(node, owner, event).await;
    }
    Ok(events.len() as u64)
}

/// Removes a contact, and notifies the sessions on all nodes.
pub async fn remove(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    sides: Sides,
) -> Result<(), ContactError> {
    if sides == Sides::Foreign {
        let effects = change_item(node, owner, contact, RosterChange::Remove).await??;
        boxed::future(routing::drive(node, effects)).await;
    } else if !set(node, owner, contact, None, sides).await? {
        return Err(RosterError::UnknownItem.into());
    }
    Ok(())
}

async fn set(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    fields: Option<ContactFields>,
    sides: Sides,
) -> Result<bool, ContactError> {
    if owner == contact {
        return Err(ContactError::OwnAddress);
    }
    let is_mutual = sides == Sides::Both;
    let limits = node.roster_limits();
    let change = SetContact { owner: owner.clone(), contact: contact.clone(), fields, is_mutual, limits };
    let changed = node.storage.run(change).await??;
    let is_changed = changed.own.is_some() || changed.other.is_some();
    if is_changed {
        boxed::future(notify(node, owner, contact, changed)).await;
    }
    Ok(is_changed)
}

/// Each session sends the roster push, and its presence or unavailable presence to the other side.
async fn notify(node: &Arc<NodeContext>, owner: &BareJid, contact: &BareJid, changed: ContactChanged) {
    // After the barrier, the route table has each session that may have loaded the old roster.
    let _ = node.routes.barrier().await;
    let sides = [(owner, contact, changed.own), (contact, owner, changed.other)];
    for (user, peer, changed) in &sides {
        if let Some(changed) = changed {
            account_events::notify_and_wait(node, user, &event(peer, changed)).await;
        }
    }
    let is_online = |user| !node.routes.locate_account(user).is_empty();
    for (user, peer, changed) in sides {
        let presence = changed.map(|changed| changed.outcome.presence).unwrap_or_default();
        if presence.owner_gained && is_online(user) {
            // The presence of the peer may have arrived before the push, and clients may ignore that of strangers.
            account_events::notify(node, peer, &UserEvent::Probe { from: user.clone().into() });
        }
        if presence.contact_gained && (is_online(peer) || node.is_remote(peer)) {
            routing::spawn_effects(node, last_items_for(node, user, peer).await);
        }
    }
}
