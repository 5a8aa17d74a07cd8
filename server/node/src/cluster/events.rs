//! Reacts to the events of the route log that this node's own sessions have not caused.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;
use tracing::{info, warn};

use althing_cluster::cluster::Cluster;
use althing_cluster::members::state::LAST_INCARNATION;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{Ended, NodeState, RouteEvent};
use althing_engine::core::context::NodeContext;
use althing_engine::session::handle::EndReason;
use althing_engine::session::node_loss;
use althing_proto::stream::error::StreamCondition;
use althing_services::database::Fences;

/// Maximum number of lost nodes of which the sessions are not notified yet. Beyond that, the events of the log wait.
const LOSSES: usize = 64;

/// Processes the events of the log until the cluster stops.
pub(crate) async fn follow(node: Arc<NodeContext>, cluster: Arc<Cluster>) {
    let Some(mut events) = cluster.events() else { return };
    let (sender, ended) = mpsc::channel::<Ended>(LOSSES);
    let announcing = node_loss::announce(Arc::clone(&node), ended);
    actix_rt::spawn(node.links.supervisor().finite("node_losses", announcing));

    let lease = cluster.lease().clone();
    let mut serves = Box::pin(lease.held());
    let mut state_log = NodeStateLog::default();
    let mut fences = Fences::default();
    loop {
        let event = tokio::select! {
            biased;
            () = &mut serves, if !state_log.has_begun => {
                state_log.has_begun = true;
                continue;
            }
            event = events.next() => event,
        };
        let Some(event) = event else { return };

        match event {
            RouteEvent::Ended(ended) => {
                if ended.node != node.node_id
                    && let Some(state) = node.routes.node_state(ended.node)
                    && state_log.note(ended.node, state)
                {
                    let member = cluster.links().name(ended.node);
                    let sessions = ended.sessions.len();
                    match state {
                        NodeState::Up(_) => info!(member, "another node is up"),
                        NodeState::Down(LAST_INCARNATION) => {
                            info!(member, sessions, "another node was removed");
                            node.record_departure(ended.node, member);
                        }
                        NodeState::Down(_) if ended.is_orderly => {
                            info!(member, "another node has shut down cleanly")
                        }
                        NodeState::Down(_) => {
                            warn!(member, sessions, "another node is down: its sessions have ended");
                        }
                    }
                }

                if let Some(NodeState::Down(through)) = node.routes.node_state(ended.node) {
                    // Requests to this node fail now. The links connect to it again, because it may come back.
                    node.routing().overflow.forget(ended.node);
                    cluster.redial(ended.node);
                    // A node that is up again has fenced its earlier incarnations itself.
                    if !ended.is_orderly && ended.node != node.node_id {
                        fences.set(&node, ended.node, through).await;
                    }
                }

                if sender.send(ended).await.is_err() {
                    return;
                }
            }
            RouteEvent::Displaced { route, .. } if route.node == node.node_id => {
                // The node that binds the resource asks for this too, but it may have failed since.
                if let Some(session) = node.sessions.get(route.index) {
                    actix_rt::spawn(async move {
                        session.end(EndReason::Error(StreamCondition::Conflict.into())).await;
                    });
                }
            }
            RouteEvent::Displaced { .. } => {}
        }
    }
}

/// PURE: decides which events of other nodes are logged. Events from before this node accepted clients are old, so they are not.
#[derive(Debug, Default)]
struct NodeStateLog {
    has_begun: bool,
    states: BTreeMap<NodeId, NodeState>,
}

impl NodeStateLog {
    /// Records the state of a node. Returns whether the change is to be logged.
    fn note(&mut self, node: NodeId, now: NodeState) -> bool {
        self.states.insert(node, now) != Some(now) && self.has_begun
    }
}
