//! RFC 6121 §3: subscriptions between two accounts. `althing_proto::roster` contains the table of their states.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Audience, Effect, UserEvent};
use althing_engine::core::pipeline::{Effects, Outcome, Packet, View, refusal};
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::new_accounts;
use althing_engine::routing::new_accounts::Lookup;
use althing_proto::jid::BareJid;
use althing_proto::roster::{
    Direction, MAX_REQUEST_BYTES, RosterChange, RosterError, SubscriptionEvent, SubscriptionKind,
};
use althing_proto::stanza::{PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_storage::{ChangeRoster, GetAccount, GetRosterItem, LoadRoster, StorageError};

use super::former_contacts;
use crate::pubsub::last_items_for;
use crate::roster::{changed_effects, notify_then, roster_error, storage_failed, subscription_stanza};
use crate::{invitations, push};

/// Processes a subscription stanza for its sender. First the roster of the sender changes, and then the stanza is
/// routed between bare JIDs (§3.1.2).
pub(super) fn outbound(packet: &Packet, kind: PresenceType, view: &View<'_>) -> Outcome {
    let (Some(kind), Some(session)) = (SubscriptionKind::from_type(kind.name()), view.session) else {
        return Outcome::Pass;
    };
    let owner = session.account().clone();
    let Some(contact) = packet.stanza.to().map(|to| to.to_bare()).filter(|contact| *contact != owner) else {
        let text = "a subscription must be addressed to someone else's bare JID";
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, text));
    };
    let stanza = packet.stanza.with_from(owner.clone()).with_to(contact.clone());
    // The request is refused before the roster of the sender shows it as pending.
    if view.node.serves(contact.domain().as_str())
        && let Err(error) = check_size(kind, &stanza)
    {
        return Outcome::refuse(packet, error);
    }
    let may_inherit = kind == SubscriptionKind::Subscribe && former_contacts::may_include(view, &contact);
    let node = Arc::clone(view.node);
    let packet = packet.clone();
    Outcome::later(async move {
        let mut cancellation = None;
        if may_inherit {
            match former_contacts::cancellation(&node, &owner, &contact).await {
                Ok(stanza) => cancellation = stanza.map(Effect::Route),
                Err(error) => return storage_failed(&packet, &error),
            }
        }

        match send(&node, &owner, &contact, kind, stanza).await {
            Ok(Ok(mut effects)) => {
                effects.splice(0..0, cancellation);
                effects
            }
            Ok(Err(error)) => refusal(&packet, roster_error(error)),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// Changes the roster of `owner`, who sends `stanza`. The effects route the stanza and notify the owner's sessions.
pub(crate) async fn send(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    kind: SubscriptionKind,
    stanza: Stanza,
) -> Result<Result<Effects, RosterError>, StorageError> {
    let event = SubscriptionEvent { direction: Direction::Outbound, kind, request: None };
    let change = RosterChange::Subscription(event);
    let limits = node.roster_limits();
    let change = ChangeRoster { owner: owner.clone(), contact: contact.clone(), change, limits };
    let changed = match node.storage.run(change).await? {
        Ok(changed) => changed,
        Err(error) => return Ok(Err(error)),
    };

    if !changed.outcome.route {
        return Ok(Ok(changed_effects(owner, contact, &changed)));
    }

    let stanza = vec![Effect::Route(stanza)];
    Ok(Ok(match kind {
        // The contact may approve the request at once (§3.4). So the push for the request is sent before the request itself.
        SubscriptionKind::Subscribe | SubscriptionKind::Unsubscribed => {
            notify_then(node, owner, contact, &changed, stanza)
        }
        // The change can cause presence to the contact, which must arrive after the stanza.
        SubscriptionKind::Subscribed | SubscriptionKind::Unsubscribe => {
            let changed = changed_effects(owner, contact, &changed);
            let last_items = match kind {
                SubscriptionKind::Subscribed => last_items_for(node, owner, contact).await,
                _ => Vec::new(),
            };
            stanza.into_iter().chain(changed).chain(last_items).collect()
        }
    }))
}

/// Processes a subscription stanza for its receiver. First the roster of the receiver changes, and then its sessions
/// are notified (§3.1.3, §3.1.6, §3.2.3, §3.3.3).
pub(super) fn inbound(packet: &Packet, owner: &BareJid, kind: PresenceType, view: &View<'_>) -> Outcome {
    let (Some(kind), Some(from)) = (SubscriptionKind::from_type(kind.name()), packet.stanza.from()) else {
        return Outcome::Pass;
    };
    let contact = from.to_bare();
    let stanza = packet.stanza.with_from(contact.clone()).with_to(owner.clone());
    if let Err(error) = check_size(kind, &stanza) {
        return Outcome::refuse(packet, error);
    }

    let node = Arc::clone(view.node);
    let owner = owner.clone();
    let packet = packet.clone();
    Outcome::later(async move {
        match node.storage.ask(GetAccount { user: owner.clone() }).await {
            Ok(Some(_)) => {}
            Ok(None) if kind == SubscriptionKind::Subscribe => {
                match new_accounts::provide(&node, &owner).await {
                    Lookup::Exists => {}
                    Lookup::Missing => {
                        node.record(Event::stanza(Reason::NoAccount, &stanza));
                        return Vec::new();
                    }
                    Lookup::Unchecked | Lookup::Unavailable => {
                        return refusal(&packet, new_accounts::unavailable());
                    }
                }
            }
            // §8.5.1: no answer, so that nobody can find out which accounts exist.
            Ok(None) => return Vec::new(),
            Err(error) => return storage_failed(&packet, &error),
        }

        if kind == SubscriptionKind::Subscribe
            && let Some(effects) = invitations::subscription::approve(&node, &owner, &contact, &stanza).await
        {
            return effects;
        }

        let request = (kind == SubscriptionKind::Subscribe).then(|| stanza.to_standalone());
        let change =
            RosterChange::Subscription(SubscriptionEvent { direction: Direction::Inbound, kind, request });
        let mut command = ChangeRoster {
            owner: owner.clone(),
            contact: contact.clone(),
            change,
            limits: node.roster_limits(),
        };
        // A gateway brings a user's contacts by one request for each (XEP-0100), so components may fill a whole roster.
        let is_from_component = is_of_component(&node, &contact);
        if is_from_component {
            command.limits.requests += command.limits.items;
        }

        let mut result = node.storage.run(command.clone()).await;
        if !is_from_component && matches!(result, Ok(Err(RosterError::TooManyRequests))) {
            // The store counts all requests together, but those of components must not lock other senders out.
            match count_component_requests(&node, &owner).await {
                Ok(0) => {}
                Ok(count) => {
                    command.limits.requests = command.limits.requests.saturating_add(count);
                    result = node.storage.run(command).await;
                }
                Err(error) => result = Err(error),
            }
        }

        match result {
            Ok(Ok(changed)) => {
                let mut effects = Vec::new();
                if let Some(reply) = changed.outcome.reply {
                    effects.push(Effect::Route(subscription_stanza(reply, &owner, &contact)));
                }
                if changed.outcome.route {
                    let audience = match kind {
                        SubscriptionKind::Subscribe => Audience::Available,
                        _ => Audience::Interested,
                    };
                    let event = UserEvent::Stanza { stanza, audience };
                    effects.push(Effect::Notify { account: owner.clone(), event });
                }
                let changes = changed_effects(&owner, &contact, &changed);
                if changed.outcome.reply == Some(SubscriptionKind::Subscribed) {
                    // The owner has approved the contact in advance (§3.4).
                    effects.extend(last_items_for(&node, &owner, &contact).await);
                }
                if changed.outcome.route && kind == SubscriptionKind::Subscribe {
                    // Notify the sessions of the pending request before they get the stanza. Then a session that
                    // becomes available in between gets the request in at least one of the two ways.
                    effects.splice(0..0, changes);
                    push::notify_of_request(&node, &owner);
                } else {
                    effects.extend(changes);
                }
                effects
            }
            Ok(Err(error)) => refusal(&packet, roster_error(error)),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

fn is_of_component(node: &NodeContext, jid: &BareJid) -> bool {
    node.config().components.external.iter().any(|component| component.domain == jid.domain().as_str())
}

/// The number of subscription requests from components that wait for the approval of `owner`.
async fn count_component_requests(node: &NodeContext, owner: &BareJid) -> Result<u32, StorageError> {
    if node.config().components.external.is_empty() {
        return Ok(0);
    }
    let roster = node.storage.ask(LoadRoster { owner: owner.clone() }).await?;
    Ok(roster.items.iter().map(|item| u32::from(!item.listed && is_of_component(node, &item.jid))).sum())
}

/// §3.1.3: a request is stored with all its content until the user answers it, so one that is too large is refused.
fn check_size(kind: SubscriptionKind, stanza: &Stanza) -> Result<(), StanzaError> {
    if kind == SubscriptionKind::Subscribe && stanza.to_standalone().len() > MAX_REQUEST_BYTES {
        let text = format!("a subscription request may have at most {MAX_REQUEST_BYTES} bytes");
        return Err(StanzaError::new(StanzaCondition::PolicyViolation, text));
    }
    Ok(())
}

/// Processes a presence error for the account. If it answers a pending subscription request (§3.1.2), the sessions get
/// it, so that the user learns that the contact cannot be reached. Other errors are discarded.
pub(super) fn failed(packet: &Packet, owner: &BareJid, view: &View<'_>) -> Outcome {
    let Some(contact) = packet.stanza.from().map(|from| from.to_bare()) else { return Outcome::Pass };
    let storage = view.node.storage.clone();
    let owner = owner.clone();
    let stanza = packet.stanza.clone();
    Outcome::later(async move {
        match storage.ask(GetRosterItem { owner: owner.clone(), contact: contact.clone() }).await {
            Ok(Some(item)) if item.ask => {
                let event = UserEvent::Stanza { stanza, audience: Audience::Available };
                vec![Effect::Notify { account: owner, event }]
            }
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::warn!(%error, "storage request failed: a contact's presence error is not delivered");
                Vec::new()
            }
        }
    })
}
