//! Notifies sessions of the loss of another node, and ends them if this node loses its lease.
//!
//! - A client gets unavailable presence for each ended session that it had seen as available, unless that address is online
//!   again. Each session tracks up to 10,000 full JIDs for this, as 64-bit hashes.
//! - Late available presence from the ended incarnation is followed by unavailable presence.
//! - After a crash, each session checks the store for messages that the failed node committed but never announced. Newer messages
//!   wait for the result. The check is repeated when the crashed node returns, since a paused process can complete a write late.
//!
//! Waking all sessions at once would delay messages by seconds. The notification therefore takes its place in each mailbox
//! without waking the session, which processes it before its next input. Idle sessions are woken in small steps, connected ones
//! first. Logins wait up to 5 s for this, because their presence would wake all their contacts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use althing_base::metrics::NodeMetrics;
use althing_base::rules::known_presences::Lost;
use althing_cluster::routes::table::is_session;
use althing_cluster::routes::{Ended, NodeState};
use althing_proto::jid::FullJid;

use super::logouts;
use crate::core::context::NodeContext;
use crate::routing::components::attach;
use crate::routing::deliver;
use crate::session::handle::{EndReason, Refused, SessionHandle};

/// This many sessions are woken for a loss at a time. Each needs a presence for every lost contact, so a step takes milliseconds.
/// The number is prime, so that steps end on different threads even if the threads have taken turns at accepting the sessions.
const SESSIONS_PER_STEP: usize = 61;

/// How long the next step waits for the previous one. A single session may be blocked, for example by the store.
const STEP_TIMEOUT: Duration = Duration::from_millis(100);

/// After a loss, logins wait at most this long for the sessions to process it.
const MAX_LOGIN_DELAY: Duration = Duration::from_secs(5);

/// How far the sessions of this node are with the losses of other nodes.
#[derive(Debug, Default)]
pub struct NodeLossWatch {
    /// The number of losses that precede all further inputs of the sessions.
    announced: watch::Sender<u64>,
    /// Has a receiver for each loss that logins have to wait for.
    in_progress: watch::Sender<()>,
}

impl NodeContext {
    /// The losses of which the sessions of this node were notified.
    pub fn announced_losses(&self) -> &NodeLossWatch {
        self.state()
    }
}

impl NodeLossWatch {
    /// Waits until all sessions were notified of all losses in the route table. If a lost node has stored messages without
    /// notifying the sessions, these messages are then delivered before newer ones. The caller sets the deadline.
    pub async fn all(&self, node: &NodeContext) {
        let all = node.routes.losses();
        if !self.is_all(node) {
            // This cannot fail, because `self` has the sender.
            let _ = self.announced.subscribe().wait_for(|told| *told >= all).await;
        }
    }

    /// As [`all`](Self::all), and waits until the sessions have processed the losses. Each login wakes its contacts, so the lost
    /// node's clients would otherwise make all sessions do that work at once.
    pub(super) async fn wait_until_processed(&self, node: &NodeContext) {
        self.all(node).await;
        self.in_progress.closed().await;
    }

    /// Whether all losses were announced. A node that is stopping announces none, so nobody has to wait for it.
    pub fn is_all(&self, node: &NodeContext) -> bool {
        *self.announced.borrow() >= node.routes.losses() || *node.stopping.borrow()
    }
}

/// Notifies the sessions of this node of each loss, in the order of the log, until the channel is closed.
pub async fn announce(node: Arc<NodeContext>, mut ended: mpsc::Receiver<Ended>) {
    while let Some(Ended { index, node: lost, sessions, is_orderly }) = ended.recv().await {
        // Connections of components have no presence.
        let sessions: Vec<FullJid> = sessions.into_iter().map(|(jid, _)| jid).filter(is_session).collect();
        if !sessions.is_empty() {
            let member = node.links.name(lost);
            debug!(member, applied = index, sessions = sessions.len(), "notifying contacts");
        }
        // An orderly start ends nothing. A node that ends may have had rooms or stored messages, even without sessions.
        if !is_orderly {
            let mut lost = Lost::new(sessions.clone(), &node.seen_keys);
            lost.is_crash = true;
            notify_all(&node, lost);
        } else if !matches!(node.routes.node_state(lost), Some(NodeState::Up(_))) {
            // Sessions then only repeat their requests to rooms.
            notify_all(&node, Lost::new([], &node.seen_keys));
        }
        node.announced_losses().announced.send_modify(|told| *told += 1);
        if !sessions.is_empty() {
            logouts::note_lost(&node, sessions);
        }
    }
}

/// Notifies all sessions and components of this node. Each session processes the loss before any later input. Idle sessions are
/// woken for it a few at a time, connected ones first, because messages would wait for seconds behind all of them.
pub fn notify_all(node: &NodeContext, lost: Lost) {
    let lost = Arc::new(lost);
    node.components().notify_lost(&lost);
    let (mut sessions, sleeping) = node.sessions.connected_and_sleeping();
    sessions.extend(sleeping);
    for session in &sessions {
        session.defer_loss(Arc::clone(&lost));
    }
    let has_sessions = lost.sessions().next().is_some();
    let login_hold = has_sessions.then(|| node.announced_losses().in_progress.subscribe());
    node.spawn_critical("node_loss_wakeups", wake_in_steps(sessions, login_hold, node.metrics.clone()));
}

/// Wakes the sessions as fast as their threads process them. A session with a full mailbox is closed, because its client would
/// show the lost contacts as available forever.
async fn wake_in_steps(
    sessions: Vec<Arc<SessionHandle>>,
    mut login_hold: Option<watch::Receiver<()>>,
    metrics: NodeMetrics,
) {
    let began = Instant::now();
    for step in sessions.chunks(SESSIONS_PER_STEP) {
        for session in step {
            if session.flush_losses() == Err(Refused::Full) {
                metrics.mailbox_full();
                deliver::close_congested(session);
            }
        }
        // Sessions are spread over the threads, so a slow thread soon has the last session of a step.
        if let Some(last) = step.last() {
            let _blocked = timeout(STEP_TIMEOUT, last.caught_up()).await;
        }
        login_hold.take_if(|_| began.elapsed() >= MAX_LOGIN_DELAY);
    }
}

/// Closes all sessions each time the node loses its lease. Returns when the lease is dropped.
pub async fn watch(node: Arc<NodeContext>) {
    let mut changes = node.lease.changes();
    let mut closed = 0;
    loop {
        // The losses are counted, because the node may have a lease again before this task runs.
        let losses = node.lease.losses();
        if losses > closed {
            closed = losses;
            // In a separate task: a session that ends slowly must not delay the reaction to the next loss.
            actix_rt::spawn(close(Arc::clone(&node), losses));
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Closes all sessions and components that started before the loss with this number.
async fn close(node: Arc<NodeContext>, losses: u64) {
    attach::end_lost(&node, losses);
    let mut sessions = node.sessions.all();
    sessions.retain(|session| session.losses < losses);
    if !sessions.is_empty() {
        warn!(
            sessions = sessions.len(),
            "this node was cut off for too long: its clients are disconnected and can reconnect to other \
             nodes"
        );
    }
    join_all(sessions.iter().map(|session| session.end(EndReason::LeaseLost))).await;
}
