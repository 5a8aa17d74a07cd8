//! The receivers of a stanza, and delivery to the mailboxes of those on this node.
//!
//! A full mailbox is counted. A message or request then returns to its sender with `resource-constraint`. Presence of occupants
//! has a limit of its own, beyond which it is dropped, and other presence can use that space too. If it does not fit there either,
//! the receiver's stream is closed with `policy-violation`: a session that misses presence would show a wrong state forever.
//! Presence of strangers is dropped instead, and that from other servers gets only a part of the mailbox.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tracing::debug;

use althing_base::metrics::{Delivery, Dropped, IncomingEvent};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::occupant_presence::OccupantPresence;
use althing_base::runtime::wait;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};

use super::rooms::is_room;
use super::servers::strangers::{is_always_known, is_unsolicited_presence};
use crate::core::context::NodeContext;
use crate::core::effect::UserEvent;
use crate::session::handle::{EndReason, Refused, SessionHandle, StartAction};

/// A session, or a connection of a component, that may receive a stanza.
#[derive(Debug, Clone)]
pub struct Receiver {
    /// Its entry in the route table.
    pub route: Route,
    /// Its address.
    pub jid: FullJid,
}

impl Receiver {
    /// All sessions of an account, in the order of their binds.
    pub fn of_account(node: &NodeContext, account: &BareJid) -> Vec<Receiver> {
        let mut receivers = Vec::new();
        node.routes.visit_account(account, &mut |jid, route| {
            receivers.push(Receiver { jid: jid.clone(), route: *route })
        });
        receivers
    }

    /// As [`of_account`](Self::of_account), without an allocation for an account with one session.
    pub(crate) fn each_of_account(
        node: &NodeContext,
        account: &BareJid,
    ) -> impl Iterator<Item = Receiver> + use<> {
        let mut first = None;
        let mut others = Vec::new();
        node.routes.visit_account(account, &mut |jid, route| {
            let receiver = Receiver { jid: jid.clone(), route: *route };
            match first {
                None => first = Some(receiver),
                Some(_) => others.push(receiver),
            }
        });
        first.into_iter().chain(others)
    }
}

/// Sessions, grouped by their node.
#[derive(Default)]
pub(super) struct SessionsByNode {
    pub(super) here: Vec<BindIndex>,
    pub(super) elsewhere: BTreeMap<NodeId, Vec<BindIndex>>,
}

impl SessionsByNode {
    /// The wanted sessions of an account.
    pub(super) fn of(node: &NodeContext, account: &BareJid, wants: impl Fn(&Route) -> bool) -> Self {
        SessionsByNode::default().and(node, account, wants)
    }

    /// Adds those of another account.
    pub(super) fn and(mut self, node: &NodeContext, user: &BareJid, wants: impl Fn(&Route) -> bool) -> Self {
        node.routes.visit_account(user, &mut |_, route| match wants(route) {
            true if route.node == node.node_id => self.here.push(route.index),
            true => self.elsewhere.entry(route.node).or_default().push(route.index),
            false => {}
        });
        self
    }
}

/// A receiver that has accepted a stanza but does not keep up.
pub enum Slow {
    /// The session is on this node, and its client reads too slowly.
    Here(Arc<SessionHandle>),
    /// The receiver is on another node, or is a component. The client that has sent the stanza waits for this future.
    Elsewhere(BoxFuture<'static, ()>),
}

impl Slow {
    /// Waits until the receiver keeps up again, or until a timeout.
    pub fn pause(self) -> BoxFuture<'static, ()> {
        match self {
            Slow::Here(session) => Box::pin(async move { session.pressure().brake().await }),
            Slow::Elsewhere(pause) => pause,
        }
    }
}

/// Puts `stanza` into the mailbox of a session. If the mailbox is full, the policy at the top of this file applies.
pub fn deliver_to(
    node: &Arc<NodeContext>,
    session: &Arc<SessionHandle>,
    stanza: Stanza,
    share: OtherReceivers,
) -> Result<(), Refused> {
    debug!(stop = "delivery.local", to = %session.jid);
    let is_presence = matches!(stanza.kind(), Kind::Presence(_));

    if is_unsolicited_presence(node, session.shown(), &stanza) {
        let fits = has_capacity_for_stranger(node, session, &stanza);
        match if fits { session.deliver(stanza, share) } else { Err(Refused::Full) } {
            Ok(()) => node.metrics.delivery(Delivery::Delivered),
            Err(Refused::Full) => node.metrics.incoming.count(IncomingEvent::StrangerRefused),
            Err(ended) => return Err(ended),
        }
        return Ok(());
    }

    if OccupantPresence::is_of_other(&stanza) && stanza.to().is_some_and(|to| to.resource().is_some()) {
        match session.deliver_occupant(stanza) {
            Ok(()) => node.metrics.delivery(Delivery::Delivered),
            Err(Refused::Full) => node.metrics.dropped(Dropped::OccupantsFull),
            Err(ended) => return Err(ended),
        }
        return Ok(());
    }

    // Broadcasts and components wait for no receiver, so one contact or gateway could otherwise fill the mailbox.
    if matches!(stanza.kind(), Kind::Presence(PresenceType::Available | PresenceType::Unavailable))
        && stanza.to().is_some_and(|to| to.resource().is_none())
        && is_behind(node, session)
        && session.deliver_occupant(stanza.clone()).is_ok()
    {
        node.metrics.delivery(Delivery::Delivered);
        return Ok(());
    }

    let result = match session.deliver(stanza.clone(), share) {
        // Anybody can fill the mailbox with other stanzas.
        Err(Refused::Full) if is_presence => session.deliver_occupant(stanza.clone()),
        result => result,
    };
    match result {
        Ok(()) => node.metrics.delivery(Delivery::Delivered),
        Err(Refused::Full) if is_presence && !is_from_known_sender(node, session, &stanza) => {
            node.metrics.mailbox_full();
            node.metrics.stranger_overflow();
            node.metrics.dropped(Dropped::Undeliverable);
        }
        Err(Refused::Full) => {
            node.metrics.mailbox_full();
            if is_presence {
                node.metrics.dropped(Dropped::MailboxFull);
                close_congested(session);
            }
        }
        // The caller knows whether another receiver has the stanza.
        Err(Refused::Ending | Refused::Gone) => {}
    }
    result
}

/// Whether presence is from the account, a contact or a room. Other threads know less of this than the session itself.
fn is_from_known_sender(node: &NodeContext, session: &SessionHandle, presence: &Stanza) -> bool {
    let Some(from) = presence.from() else { return true };
    let sender = from.to_bare();
    is_always_known(&session.jid.to_bare(), &sender)
        || session.shown().has_contact(&sender)
        || session.shown().addressed().contains(node.seen_keys.hash_one(sender.as_str()))
        || is_room(node, from)
}

/// Maximum size of the presence of a stranger on another server, in bytes.
const MAX_STRANGER_PRESENCE_BYTES: usize = 16 << 10;

/// Less than half of the size of any presence. Bytes therefore limit the number of stanzas too, which actix does not tell.
const BYTES_PER_SLOT: usize = 24;

/// Whether a stranger's presence leaves most of the mailbox to others.
fn has_capacity_for_stranger(node: &NodeContext, session: &SessionHandle, presence: &Stanza) -> bool {
    presence.to_bytes().len() <= MAX_STRANGER_PRESENCE_BYTES && !is_behind(node, session)
}

/// Whether more than a small part of the mailbox is in use.
fn is_behind(node: &NodeContext, session: &SessionHandle) -> bool {
    let pressure = session.pressure();
    pressure.mailbox_bytes().max(pressure.unprocessed_bytes()) >= small_mailbox_share(node)
}

/// A small part of a mailbox, in bytes.
pub(super) fn small_mailbox_share(node: &NodeContext) -> usize {
    let config = node.config();
    (config.limits.mailbox_stanzas * BYTES_PER_SLOT).min(config.limits.mailbox_bytes / 4)
}

/// Delivers the presences that a session has asked for. If its mailbox is full, its stream is closed.
pub fn show(node: &Arc<NodeContext>, session: &Arc<SessionHandle>, presences: Vec<Stanza>) {
    let count = presences.len();
    if count == 0 {
        return;
    }
    match session.show(presences) {
        Ok(()) => node.metrics.deliveries(Delivery::Delivered, count as u64),
        Err(Refused::Full) => {
            node.metrics.mailbox_full();
            node.metrics.dropped(Dropped::MailboxFull);
            close_congested(session);
        }
        Err(Refused::Ending | Refused::Gone) => {}
    }
}

/// The timeout for a session that is in the route table but has not started yet. Starting takes far less time. If the wait ended
/// too early, the stanza would arrive after later ones.
const SESSION_START_TIMEOUT: Duration = Duration::from_secs(5);

/// The session of this node with the address `to` and the bind index `owner`. The route table contains a session shortly before
/// it starts, so this function waits for the start. `None` if the session does not start in time, or no longer owns the address.
pub(crate) async fn wait_for_session(
    node: &NodeContext,
    to: &FullJid,
    owner: BindIndex,
) -> Option<Arc<SessionHandle>> {
    if let Some(session) = node.sessions.get(owner) {
        return Some(session);
    }
    let is_over =
        wait::until_routes(&*node.routes, || node.routes.locate(to).is_none_or(|route| route.index != owner));
    tokio::select! {
        biased;
        session = node.sessions.added(owner) => Some(session),
        () = is_over => None,
        () = tokio::time::sleep(SESSION_START_TIMEOUT) => None,
    }
}

/// As [`wait_for_session`], but passes the result to `action`. The actions for a session run in the order of the calls.
pub fn when_started(node: &Arc<NodeContext>, to: FullJid, owner: BindIndex, action: StartAction) {
    if node.sessions.defer(owner, action) {
        let own = Arc::clone(node);
        node.runtime.spawn(async move {
            wait_for_session(&own, &to, owner).await;
            own.sessions.cancel_deferred(owner);
        });
    }
}

/// Notifies the sessions of `account` on this node of an event. Returns the number of notified sessions.
pub fn notify_account(node: &Arc<NodeContext>, account: &BareJid, event: &UserEvent) -> u64 {
    let here = SessionsByNode::of(node, account, |_| true).here;
    here.into_iter().filter(|index| notify(node, *index, event)).count() as u64
}

/// Notifies one session of an event. Returns `false` if the session has ended or its mailbox is full.
pub fn notify(node: &Arc<NodeContext>, index: BindIndex, event: &UserEvent) -> bool {
    let Some(session) = node.sessions.get(index) else { return false };
    let result = session.notify(event.clone());
    if result == Err(Refused::Full) {
        node.metrics.mailbox_full();
        close_congested(&session);
    }
    result.is_ok()
}

/// Closes the stream of a session whose mailbox is full. Can be called from any runtime.
pub(crate) fn close_congested(session: &Arc<SessionHandle>) {
    if !session.pressure().begin_closing() {
        return;
    }
    let session = Arc::clone(session);
    tokio::spawn(async move {
        let error = StreamError::new(
            StreamCondition::PolicyViolation,
            "too many stanzas are waiting: limits.mailbox_stanzas or limits.mailbox_bytes",
        );
        session.end(EndReason::Error(error)).await;
    });
}
