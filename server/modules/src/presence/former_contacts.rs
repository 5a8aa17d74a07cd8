//! Keeps the presence of a deleted account's remote contacts from the next account with its name (promise 15).
//!
//! A deletion cancels all subscriptions, but a remote server that misses the cancellation keeps sending presence, and approves a new
//! request without asking its user (RFC 6121 §3.1.3). Nothing records which contacts these are, so an account with a reused name
//! cancels each subscription that it has not requested itself.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Outcome, Packet, View};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::roster::SubscriptionKind;
use althing_proto::stanza::{PresenceType, Stanza};
use althing_proto::xml::Element;
use althing_storage::{GetRosterItem, StorageError};

use crate::roster::subscription_stanza;

/// Whether the server of `peer` may still hold a subscription of an earlier account with the session's name.
pub(super) fn may_include(view: &View<'_>, peer: &Jid) -> bool {
    view.session.is_some_and(|session| session.may_inherit_subscription(peer)) && view.node.is_remote(peer)
}

/// The stanza that ends the subscription of `owner` to `contact`, unless the account has requested it. This asks the store, because
/// presence can overtake the roster change that its approval causes.
pub(super) async fn cancellation(
    node: &NodeContext,
    owner: &BareJid,
    contact: &BareJid,
) -> Result<Option<Stanza>, StorageError> {
    let item = node.storage.ask(GetRosterItem { owner: owner.clone(), contact: contact.clone() }).await?;
    let is_requested = item.is_some_and(|item| item.ask || item.subscription.is_to());
    Ok((!is_requested).then(|| subscription_stanza(SubscriptionKind::Unsubscribe, owner, contact)))
}

/// Processes available or unavailable presence for a session. Broadcasts go to the bare JID, so presence for one resource passes.
pub(super) fn inbound(packet: &Packet, kind: PresenceType, view: &View<'_>) -> Outcome {
    let (Some(session), Some(from)) = (view.session, packet.stanza.from()) else { return Outcome::Pass };
    if !may_include(view, from) || packet.stanza.to().is_some_and(|to| to.resource().is_some()) {
        return Outcome::Pass;
    }

    let contact = from.to_bare();
    if kind == PresenceType::Unavailable && session.remote().has_seen(&contact) {
        return Outcome::Pass;
    }

    let node = Arc::clone(view.node);
    let owner = session.account().clone();
    let presence = packet.stanza.clone();
    Outcome::later(async move {
        match cancellation(&node, &owner, &contact).await {
            Ok(None) => vec![Effect::Deliver(presence)],
            // Any server can cause this response. In the outboxes, it would use up the account's share for all servers.
            Ok(Some(stanza)) if kind == PresenceType::Available => {
                vec![Effect::Route(stanza.with_child(Element::bare("no-store", ns::HINTS)))]
            }
            // Unavailable presence is the response to a cancellation (§3.3.3), so answering it could begin a loop.
            Ok(Some(_)) => Vec::new(),
            Err(error) => {
                tracing::warn!(%error, "storage request failed: a remote user's presence is not delivered");
                Vec::new()
            }
        }
    })
}
