//! Notifies sessions of the loss of another node, and ends them if this node loses its lease.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tracing::{debug, warn};

use althing_base::rules::known_presences::Lost;
use althing_cluster::boxed;
use althing_cluster::routes::table::is_session;
use althing_cluster::routes::{Ended, NodeState};
use althing_proto::jid::FullJid;

use super::logouts;
use crate::core::context::NodeContext;
use crate::routing::components::attach;
use crate::routing::deliver;
use crate::session::handle::{EndReason, Refused, SessionHandle};

/// After an orderly stop of another node, this many sessions without a connection are notified per [`STEP_INTERVAL`].
const SLEEPERS_PER_STEP: usize = 128;
const STEP_INTERVAL: Duration = Duration::from_millis(10);

/// The number of lost nodes of which the sessions of this node were notified.
#[derive(Debug, Default)]
pub struct NodeLossWatch(watch::Sender<u64>);

impl NodeContext {
    /// The losses of which the sessions of this node were notified.
    #[must_use]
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
            let _ = self.0.subscribe().wait_for(|told| *told >= all).await;
        }
    }

    /// Whether all losses were announced. A node that is stopping announces none, so nobody has to wait for it.
    #[must_use]
    pub fn is_all(&self, node: &NodeContext) -> bool {
        *self.0.borrow() >= node.routes.losses() || *node.stopping.borrow()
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
            notify_of_stop(&node);
        }
        node.announced_losses().0.send_modify(|told| *told += 1);
        if !sessions.is_empty() {
            logouts::note_lost(&node, sessions);
        }
    }
}

/// Notifies all sessions and components of this node. A session with a full mailbox is closed, because its client would show the
/// lost contacts as available forever.
pub fn notify_all(node: &NodeContext, lost: Lost) {
    let lost = Arc::new(lost);
    node.components().notify_lost(&lost);
    for session in node.sessions.all() {
        notify(node, &session, &lost);
    }
}

/// As [`notify_all`], for a node that has lost neither sessions nor messages. Sessions then only repeat their requests to rooms,
/// as they do when they are resumed. So those without a connection can wait.
fn notify_of_stop(node: &Arc<NodeContext>) {
    let (node, lost) = (Arc::clone(node), Arc::new(Lost::new([], &node.seen_keys)));
    node.components().notify_lost(&lost);
    let (connected, sleeping) = node.sessions.connected_and_sleeping();
    connected.iter().for_each(|session| notify(&node, session, &lost));
    boxed::spawn(async move {
        for step in sleeping.chunks(SLEEPERS_PER_STEP) {
            step.iter().for_each(|session| notify(&node, session, &lost));
            tokio::time::sleep(STEP_INTERVAL).await;
        }
    });
}

fn notify(node: &NodeContext, session: &Arc<SessionHandle>, lost: &Arc<Lost>) {
    if session.notify_lost(Arc::clone(lost)) == Err(Refused::Full) {
        node.metrics.mailbox_full();
        deliver::close_congested(session);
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

/// The former name of [`notify_all`].
#[deprecated(since = "0.4.0", note = "renamed to `notify_all`")]
pub fn tell(node: &NodeContext, lost: Lost) {
    notify_all(node, lost);
}
