//! Clients without XEP-0198 that leave while a database [failover](super::failover) is holding their messages.
//!
//! Such a client resends nothing, and may have taken the response to a ping as a confirmation. Its session therefore outlives its
//! connection until the backlog is processed. If the session ends earlier, or a new login could overtake the backlog, the messages
//! are refused. The errors go to the client's next session, because the old stream is gone.
//!
//! - If the client only disconnects, its messages are delivered after the outage.
//! - If it logs in again, they are delivered first if that takes less than 3 s, and are refused otherwise.
//! - If the server ends the session, or the node stops or withdraws, they are refused with `resource-constraint`.
//! - If the node crashes, or is restarted while it is withdrawn, they are lost, and so are the errors that wait in memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use althing_base::metrics::Dropped;
use althing_cluster::boxed;
use althing_cluster::routes::{BindIndex, Route};
use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;
use althing_storage::StorageError;

use super::failover::{self, CHECK_INTERVAL};
use super::{bounce, drive, spawn_effects};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::Effects;
use crate::session::pressure::Pressure;

/// How long errors wait for the client's next login. Time without a lease or a database does not count.
const NEXT_LOGIN_TIMEOUT: Duration = Duration::from_mins(10);

/// How long the hold continues after a new login with another resource, if the old connection seems open. It may be half-open, but
/// may also belong to a second device. This time lets all nodes reconnect after an ordinary failover.
const OTHER_LOGIN_GRACE: Duration = Duration::from_secs(3);

/// Errors are sent in steps, because a full mailbox would discard them.
const ERRORS_PER_STEP: usize = 64;
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// A client whose messages are being held.
pub(super) struct HeldSender {
    jid: FullJid,
    /// The account's latest bind when the hold began. Any later one may be the same client with another resource.
    last_bind: BindIndex,
}

impl HeldSender {
    fn new(node: &NodeContext, jid: &FullJid) -> Self {
        let last_bind =
            node.routes.locate_account(&jid.to_bare()).last().map_or(BindIndex(0), |route| route.index);
        HeldSender { jid: jid.clone(), last_bind }
    }

    pub(super) fn of_backlog(jid: &FullJid, pressure: &Pressure) -> Option<Self> {
        pressure.failover_backlog().map(|last_bind| HeldSender { jid: jid.clone(), last_bind })
    }

    /// The account's sessions that were bound after the hold began, in that order.
    fn new_logins(&self, node: &NodeContext) -> Vec<FullJid> {
        let mut logins = Vec::new();
        node.routes.visit_account(&self.jid.to_bare(), &mut |jid, route| {
            if route.index > self.last_bind {
                logins.push(jid.clone());
            }
        });
        logins
    }

    /// The latest new login with another resource.
    fn other_login(&self, node: &NodeContext) -> Option<FullJid> {
        self.new_logins(node).into_iter().rfind(|login| *login != self.jid)
    }

    /// Whether the client has left its session, and the account has logged in again.
    fn has_reconnected(&self, node: &NodeContext) -> bool {
        let logins = self.new_logins(node);
        logins.contains(&self.jid) || !logins.is_empty() && !is_listening(node, &self.jid)
    }

    /// The session that gets the errors: the one with the same resource, or else the latest new login.
    pub(super) fn next_session(&self, node: &NodeContext) -> Option<FullJid> {
        self.new_logins(node).into_iter().chain([self.jid.clone()]).rfind(|jid| is_listening(node, jid))
    }

    /// Sends errors to the client's next session, in the background.
    pub(super) fn return_errors(self, node: &Arc<NodeContext>, errors: Effects) {
        let node = Arc::clone(node);
        boxed::spawn(async move { self.send_errors(&node, errors).await });
    }

    pub(super) async fn send_errors(&self, node: &Arc<NodeContext>, errors: Effects) {
        let mut errors = errors.into_iter();
        let mut waited = Duration::ZERO;
        while !errors.as_slice().is_empty() && waited < NEXT_LOGIN_TIMEOUT {
            node.lease.held().await;
            if let Some(jid) = self.next_session(node) {
                let step = readdress(errors.by_ref().take(ERRORS_PER_STEP), &jid);
                failover::note_bounce(node);
                drive(node, step).await;
                sleep(STEP_INTERVAL).await;
            } else {
                sleep(CHECK_INTERVAL).await;
                waited += if failover::is_active(node) { Duration::ZERO } else { CHECK_INTERVAL };
            }
        }
        if !errors.as_slice().is_empty() {
            warn!(
                jid = %self.jid, left = errors.len(),
                "the sender of refused messages has not logged in again: the errors are discarded"
            );
            errors.for_each(|_| node.metrics.dropped(Dropped::SessionGone));
        }
    }
}

fn readdress(errors: impl IntoIterator<Item = Effect>, to: &FullJid) -> Effects {
    let change = |effect| match effect {
        Effect::Route(error) => Effect::Route(error.with_to(to.clone())),
        other => other,
    };
    errors.into_iter().map(change).collect()
}

/// Whether a stanza for this address would reach a client, as far as this node knows.
fn is_listening(node: &NodeContext, jid: &FullJid) -> bool {
    let is_connected = |route: &Route| {
        node.sessions
            .get(route.index)
            .is_some_and(|session| !session.pressure().is_ending() && !session.pressure().is_abandoned())
    };
    node.routes.locate(jid).is_some_and(|route| route.node != node.node_id || is_connected(&route))
}

/// Records that a failover is holding stanzas of this session, until [`Pressure::end_failover_backlog`].
pub fn begin_backlog(node: &NodeContext, jid: &FullJid, pressure: &Pressure) {
    if pressure.failover_backlog().is_none() {
        pressure.begin_failover_backlog(HeldSender::new(node, jid).last_bind);
    }
}

/// Whether a session whose client has left must end without processing its backlog. A new login with the same resource is no reason,
/// because its bind waits for the session.
pub(crate) fn must_end(node: &NodeContext, jid: &FullJid, pressure: &Pressure) -> bool {
    pressure.is_abandoned()
        && HeldSender::of_backlog(jid, pressure)
            .is_some_and(|sender| failover::is_giving_up(node) || sender.other_login(node).is_some())
}

/// Waits until a session's backlog can be processed, or has to be refused.
pub(crate) async fn hold(node: Arc<NodeContext>, jid: FullJid, pressure: Arc<Pressure>) -> Effects {
    let mut ended = failover::ended(&node, true);
    let mut overtaken_for = Duration::ZERO;
    while !pressure.is_ending() && !must_end(&node, &jid, &pressure) {
        if HeldSender::of_backlog(&jid, &pressure).is_some_and(|sender| sender.other_login(&node).is_some()) {
            overtaken_for += CHECK_INTERVAL;
        }
        if overtaken_for > OTHER_LOGIN_GRACE {
            pressure.set_backlog_overtaken();
            break;
        }
        tokio::select! {
            effects = &mut ended => return effects,
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
    Effects::new()
}

/// Bounces a message of a running session if it cannot be held any longer. A new login gets a copy of the error, in case the old
/// connection is half-open.
pub(crate) fn bounce_if_due(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    pressure: &Pressure,
    message: &Stanza,
) -> Option<Effects> {
    if !failover::is_giving_up(node) && !pressure.is_backlog_overtaken() {
        return None;
    }
    if let Some(login) = HeldSender::of_backlog(jid, pressure).and_then(|sender| sender.other_login(node)) {
        spawn_effects(node, readdress(failover::refusal(node, message), &login));
    }
    Some(failover::refusal(node, message))
}

/// Waits until the sender of a message in the store's queue must be told that the outcome is unknown. The caller returns that error
/// to the sender's address. If it may not arrive there, the sender's next session gets a copy.
pub(super) async fn commit_interrupted(node: &Arc<NodeContext>, message: &Stanza) {
    failover::begun(node).await;
    Box::pin(watch_sender(node, message)).await;
}

async fn watch_sender(node: &Arc<NodeContext>, message: &Stanza) {
    let from = message.from().filter(|from| node.serves(from.domain().as_str()));
    let Some(jid) = from.and_then(|from| from.try_as_full().ok()) else {
        return failover::interrupted(node).await;
    };
    let sender = HeldSender::new(node, jid);
    let losses = node.lease.losses();
    let is_cut_off = || node.lease.losses() != losses;
    let sender_gone = async {
        while !(is_cut_off() || failover::is_active(node) && sender.has_reconnected(node)) {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = failover::interrupted(node) => {}
        () = sender_gone => {}
    }
    let error = || bounce::not_stored(node, message, &StorageError::Unknown);
    if is_cut_off() || !is_listening(node, jid) {
        sender.return_errors(node, error());
    } else if let Some(login) = sender.other_login(node) {
        spawn_effects(node, readdress(error(), &login));
    }
}
