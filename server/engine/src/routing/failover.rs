//! Holds messages during a database failover (promise 25).
//!
//! A new message waits in its stream, ahead of the filters and modules, which may need the store too. So it keeps its order, is not
//! acknowledged, and counts against its stream's buffer. A message that is past the gate stays in the queue of the store or of its
//! room, with its deadline suspended.
//!
//! A node gives up holding when it stops, or when it withdraws from its cluster because only the other nodes can reach the database.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use minidom::Element;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_storage::postgres::FailoverGate;

use super::bounce;
use crate::core::context::NodeContext;
use crate::core::pipeline::Effects;
use crate::core::why::Reason;

/// How often a suspended deadline is checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A node that gives up waits until no message has been bounced for this long, because a stream's backlog is read in steps.
const BOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// The waits that end with a bounce if the node gives up.
#[derive(Debug, Default)]
pub(super) struct Bounces {
    waiting: AtomicU64,
    /// Grows whenever a wait ends or a message is bounced.
    progress: AtomicU64,
    is_withdrawing: watch::Sender<bool>,
}

/// Counts one wait until it is dropped.
struct Waiting<'a>(&'a Bounces);

impl<'a> Waiting<'a> {
    fn begin(node: &'a NodeContext) -> Self {
        let bounces = &node.routing().bounces;
        bounces.waiting.fetch_add(1, Ordering::SeqCst);
        Waiting(bounces)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.progress.fetch_add(1, Ordering::SeqCst);
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Makes the node bounce messages instead of holding them, until it is dropped.
#[derive(Debug)]
pub struct Withdrawal<'a>(&'a Bounces);

impl<'a> Withdrawal<'a> {
    /// Starts to bounce the held messages.
    pub fn begin(node: &'a NodeContext) -> Self {
        let bounces = &node.routing().bounces;
        bounces.is_withdrawing.send_replace(true);
        Withdrawal(bounces)
    }
}

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.0.is_withdrawing.send_replace(false);
    }
}

/// Whether a [`Withdrawal`] is in progress.
pub(super) fn is_withdrawing(node: &NodeContext) -> bool {
    *node.routing().bounces.is_withdrawing.borrow()
}

/// Keeps [`bounced`] waiting, because more errors may follow.
pub(super) fn note_bounce(node: &NodeContext) {
    node.routing().bounces.progress.fetch_add(1, Ordering::SeqCst);
}

/// Waits until a node that gives up has bounced its held messages, so that their senders get the errors before their streams close.
pub async fn bounced(node: &NodeContext) {
    let Bounces { waiting, progress, .. } = &node.routing().bounces;
    while is_active(node) {
        let before = progress.load(Ordering::SeqCst);
        sleep(BOUNCE_INTERVAL).await;
        if waiting.load(Ordering::SeqCst) == 0 && progress.load(Ordering::SeqCst) == before {
            return;
        }
    }
}

fn gate(node: &NodeContext) -> Option<&FailoverGate> {
    node.storage.engine.postgres().map(|database| database.gate())
}

/// Whether messages are being held.
pub fn is_active(node: &NodeContext) -> bool {
    gate(node).is_some_and(FailoverGate::is_closed)
}

/// Waits until messages are being held.
pub async fn begun(node: &NodeContext) {
    match gate(node) {
        Some(gate) => gate.wait_until(true).await,
        None => pending().await,
    }
}

/// Whether the node is stopping or withdrawing.
pub(super) fn is_giving_up(node: &NodeContext) -> bool {
    *node.stopping.borrow() || is_withdrawing(node)
}

/// Waits until the node is stopping or withdrawing during a failover, so that it cannot hold messages any longer.
pub(crate) async fn interrupted(node: &NodeContext) {
    begun(node).await;
    let _waiting = Waiting::begin(node);
    let mut stopping = node.stopping.subscribe();
    let mut withdrawing = node.routing().bounces.is_withdrawing.subscribe();
    while !is_giving_up(node) {
        tokio::select! {
            _ = stopping.changed() => {}
            _ = withdrawing.changed() => {}
        }
        begun(node).await;
    }
}

/// The error for a held message that will not be delivered.
pub(super) fn refusal(node: &NodeContext, message: &Stanza) -> Effects {
    note_bounce(node);
    let text = "the message was not sent because of a database outage: try again";
    bounce::answer(
        node,
        message,
        Reason::StoreFailed,
        StanzaError::new(StanzaCondition::ResourceConstraint, text),
    )
}

/// Bounces a held message if the node is stopping or withdrawing. This is for senders without XEP-0198, which would not resend it.
pub(crate) fn bounce_if_giving_up(node: &NodeContext, message: &Stanza) -> Option<Effects> {
    is_giving_up(node).then(|| refusal(node, message))
}

/// Waits until messages are no longer held. If a message `may_bounce`, the wait also ends when it is [`interrupted`].
pub(crate) fn ended(node: &Arc<NodeContext>, may_bounce: bool) -> BoxFuture<'static, Effects> {
    let node = Arc::clone(node);
    Box::pin(async move {
        if let Some(gate) = gate(&node) {
            tokio::select! {
                () = gate.wait_until(false) => {}
                () = interrupted(&node), if may_bounce => {}
            }
        }
        Effects::new()
    })
}

/// Whether a deadline has passed, and no failover is suspending it.
pub(crate) fn has_expired(node: &NodeContext, deadline: Instant) -> bool {
    let overdue = Instant::now().checked_duration_since(deadline);
    overdue.is_some_and(|overdue| !gate(node).is_some_and(|gate| gate.is_suspending(overdue)))
}

/// Waits for this time, and then for as long as a failover suspends the deadline.
pub async fn timed_out(node: &NodeContext, limit: Duration) {
    let deadline = Instant::now() + limit;
    sleep(limit).await;
    while !has_expired(node, deadline) {
        sleep(CHECK_INTERVAL).await;
    }
}

/// Whether the element is a ping request (XEP-0199).
pub(crate) fn is_ping(element: &Element) -> bool {
    element.name() == "iq" && element.attr("type") == Some("get") && element.has_child("ping", ns::PING)
}

/// Whether a client of `account` is checking its connection with this element (XEP-0199 §4.2).
pub fn is_server_ping(element: &Element, account: &BareJid) -> bool {
    is_ping(element)
        && element.attr("to").is_none_or(|to| to == account.domain().as_str() || to == account.as_str())
}
