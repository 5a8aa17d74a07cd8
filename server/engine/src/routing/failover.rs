//! Holds messages during a database failover (promise 25).
//!
//! A new message waits in its stream, ahead of the filters and modules, which may need the store too. So it keeps its order, is not
//! acknowledged, and counts against its stream's buffer. A message that is past the gate stays in the queue of the store or of its
//! room, with its deadline suspended.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use minidom::Element;
use tokio::time::{Instant, sleep};

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_storage::postgres::FailoverGate;

use super::bounce;
use crate::core::context::NodeContext;
use crate::core::pipeline::Effects;

/// How often a suspended deadline is checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A stopping node waits until no message has been bounced for this long, because a stream's backlog is read in steps.
const BOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// The waits that end with a bounce if the node stops.
#[derive(Debug, Default)]
pub(super) struct Bounces {
    waiting: AtomicU64,
    /// Grows whenever a wait ends or a message is bounced.
    progress: AtomicU64,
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

/// Waits until a stopping node has bounced its held messages, so that their senders get the errors before their streams close.
pub async fn bounced(node: &NodeContext) {
    let Bounces { waiting, progress } = &node.routing().bounces;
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
#[must_use]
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

/// Waits until the node is stopping during a failover, so that it cannot hold messages any longer.
pub(crate) async fn interrupted(node: &NodeContext) {
    let Some(gate) = gate(node) else { return pending().await };
    let _waiting = Waiting::begin(node);
    let _ = node.stopping.subscribe().wait_for(|stopping| *stopping).await;
    gate.wait_until(true).await;
}

/// Bounces a held message if the node is stopping. This is for senders without XEP-0198, which would not resend it.
pub(crate) fn bounce_if_stopping(node: &NodeContext, message: &Stanza) -> Option<Effects> {
    let is_stopping = *node.stopping.borrow();
    let text = "the server is shutting down, and its database is unavailable: try again later";
    is_stopping.then(|| {
        node.routing().bounces.progress.fetch_add(1, Ordering::SeqCst);
        bounce::answer(node, message, StanzaError::new(StanzaCondition::ResourceConstraint, text))
    })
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
#[must_use]
pub fn is_server_ping(element: &Element, account: &BareJid) -> bool {
    is_ping(element)
        && element.attr("to").is_none_or(|to| to == account.domain().as_str() || to == account.as_str())
}
