//! Delivers a stanza that is not stored to the sessions that the router has chosen.
//!
//! A full mailbox is counted. A message or request then returns to its sender with `resource-constraint`. If presence does not
//! fit, the receiver's stream is closed with `policy-violation`: a session that misses presence would show a wrong state forever.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tracing::debug;

use althing_cluster::routes::{BindIndex, Route};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};

use super::remote;
use super::remote::arrivals::Group;
use super::remote::{Copy, InFlightStanza, Posted};
use crate::core::context::NodeContext;
use crate::core::effect::UserEvent;
use crate::core::session_handle::{Copies, EndReason, OtherReceivers, Refused, SessionHandle};
use crate::core::wait;
use crate::metrics::{Delivery, Dropped};

/// A session that may receive a stanza.
#[derive(Debug, Clone)]
pub struct Receiver {
    /// Its entry in the route table.
    pub route: Route,
    /// Its full JID, if it is on another node. On this node, the bind index is enough to find it.
    pub remote: Option<FullJid>,
}

impl Receiver {
    /// The session with the address `jid` and the entry `route` in the route table.
    #[must_use]
    pub fn new(node: &NodeContext, jid: &FullJid, route: &Route) -> Self {
        let remote = (route.node != node.node_id).then(|| jid.clone());
        Receiver { route: *route, remote }
    }

    /// All sessions of an account, in the order of their binds.
    #[must_use]
    pub fn of_account(node: &NodeContext, account: &BareJid) -> Vec<Receiver> {
        let mut receivers = Vec::new();
        node.routes.visit_account(account, &mut |jid, route| receivers.push(Receiver::new(node, jid, route)));
        receivers
    }
}

/// The result of a delivery.
pub enum Delivered {
    /// At least one receiver has the stanza, or it is on its way to one.
    Some,
    /// As `Some`, but these of the receivers do not keep up.
    Slowly(Vec<Slow>),
    /// The only receiver is on this node and about to end. The stanza has to be routed again after that. Only stanzas that were
    /// tried before get this result; others are queued in their order.
    Ending(Arc<SessionHandle>),
    /// There was no receiver.
    None,
    /// No receiver has accepted the stanza, and for at least one too many stanzas are waiting.
    Congested,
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
    #[must_use]
    pub fn pause(self) -> BoxFuture<'static, ()> {
        match self {
            Slow::Here(session) => Box::pin(async move { session.pressure().brake().await }),
            Slow::Elsewhere(pause) => pause,
        }
    }
}

/// Delivers `stanza` to `receivers`. `tries` is the number of earlier attempts that failed.
pub fn deliver(node: &Arc<NodeContext>, stanza: &Stanza, receivers: &[Receiver], tries: u8) -> Delivered {
    if let [receiver] = receivers {
        return deliver_alone(node, stanza, receiver, tries);
    }
    let any_remote = receivers.iter().any(|receiver| receiver.remote.is_some());
    // Presence that reaches no session is not a failure. Its counter starts one higher, so it never reports that all copies
    // failed.
    let presence = matches!(stanza.kind(), Kind::Presence(_));
    let counted = !receivers.is_empty() && (any_remote || !presence);
    let copies = counted.then(|| Copies::new(receivers.len() + usize::from(presence)));
    let group = if any_remote { node.remote().next_group() } else { 0 };
    let mut delivered = Delivered::None;
    // Usually stays empty, and then allocates nothing.
    let mut slow = Vec::new();
    let mut full = false;
    for receiver in receivers {
        let (result, ending) = match &receiver.remote {
            None => match node.sessions.get(receiver.route.index) {
                Some(session) => {
                    let share = match &copies {
                        Some(copies) if !presence => OtherReceivers::Copy(Arc::clone(copies)),
                        _ => OtherReceivers::Broadcast,
                    };
                    let result = deliver_to(node, &session, stanza.clone(), share);
                    if result.is_ok() && session.pressure().is_congested() {
                        slow.push(Slow::Here(Arc::clone(&session)));
                    }
                    (result, Some(session))
                }
                None => (Err(Refused::Gone), None),
            },
            Some(jid) => {
                let copies = copies.clone().map(|copies| Copy {
                    copies,
                    group: Group::of(group, &receiver.route, receivers, presence),
                });
                let in_flight = InFlightStanza { tries, copies, ..InFlightStanza::new(node, stanza.clone()) };
                match remote::post(node, jid, &receiver.route, in_flight) {
                    Posted::Taken => (Ok(()), None),
                    Posted::Braked(pause) => {
                        slow.push(Slow::Elsewhere(pause));
                        (Ok(()), None)
                    }
                    Posted::Congested => (Err(Refused::Full), None),
                    Posted::Impossible => (Err(Refused::Gone), None),
                }
            }
        };
        let Err(refused) = result else {
            delivered = Delivered::Some;
            continue;
        };
        full |= refused == Refused::Full;
        // Whether all copies have failed, including those sent to other nodes. Then the caller answers the sender.
        let is_lost = copies.as_ref().is_some_and(|copies| copies.failed());
        if is_lost || matches!(delivered, Delivered::None | Delivered::Congested) {
            delivered = match ending.filter(|_| is_lost && !full && refused == Refused::Ending) {
                Some(session) => after_the_end(node, session, stanza, tries),
                None if full => Delivered::Congested,
                None => Delivered::None,
            };
        }
    }
    match delivered {
        Delivered::Some if !slow.is_empty() => Delivered::Slowly(slow),
        delivered => delivered,
    }
}

/// Handles a stanza whose last possible receiver is about to end: it is routed again after that.
fn after_the_end(
    node: &Arc<NodeContext>,
    session: Arc<SessionHandle>,
    stanza: &Stanza,
    tries: u8,
) -> Delivered {
    if tries > 0 {
        return Delivered::Ending(session);
    }
    match remote::returned(node, &session, stanza.clone()) {
        Posted::Congested => Delivered::Congested,
        _ => Delivered::Some,
    }
}

fn deliver_alone(node: &Arc<NodeContext>, stanza: &Stanza, receiver: &Receiver, tries: u8) -> Delivered {
    let Some(jid) = &receiver.remote else {
        let Some(session) = node.sessions.get(receiver.route.index) else {
            return match (tries == 0)
                .then(|| remote::queue_for_starting_session(node, &receiver.route, stanza))
                .flatten()
            {
                Some(Posted::Congested) => Delivered::Congested,
                Some(_) => Delivered::Some,
                None => Delivered::None,
            };
        };
        return match deliver_to(node, &session, stanza.clone(), OtherReceivers::Alone) {
            Ok(()) if session.pressure().is_congested() => Delivered::Slowly(vec![Slow::Here(session)]),
            Ok(()) => Delivered::Some,
            Err(Refused::Full) => Delivered::Congested,
            Err(Refused::Ending) => after_the_end(node, session, stanza, tries),
            Err(Refused::Gone) => Delivered::None,
        };
    };
    let in_flight = InFlightStanza { tries, ..InFlightStanza::new(node, stanza.clone()) };
    match remote::post(node, jid, &receiver.route, in_flight) {
        Posted::Taken => Delivered::Some,
        Posted::Braked(pause) => Delivered::Slowly(vec![Slow::Elsewhere(pause)]),
        Posted::Congested => Delivered::Congested,
        Posted::Impossible => Delivered::None,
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
    let presence = matches!(stanza.kind(), Kind::Presence(_));
    let result = session.deliver(stanza, share);
    match result {
        Ok(()) => node.metrics.delivery(Delivery::Delivered),
        Err(Refused::Full) => {
            node.metrics.mailbox_full();
            if presence {
                node.metrics.dropped(Dropped::MailboxFull);
                close_congested(session);
            }
        }
        // The caller knows whether another receiver has the stanza.
        Err(Refused::Ending | Refused::Gone) => {}
    }
    result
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
pub async fn wait_for_session(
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

/// Notifies the sessions of `account` on this node of an event. Returns the number of notified sessions.
pub fn notify_account(node: &Arc<NodeContext>, account: &BareJid, event: &UserEvent) -> u64 {
    let mut here = Vec::new();
    node.routes.visit_account(account, &mut |_, route| {
        if route.node == node.node_id {
            here.push(route.index);
        }
    });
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
pub fn close_congested(session: &Arc<SessionHandle>) {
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
