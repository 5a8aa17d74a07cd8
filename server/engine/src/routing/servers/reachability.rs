//! Tells the sessions and rooms of all nodes that another server is lost, or has returned.

use std::hash::BuildHasher;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use althing_cluster::task::ReportReachability;
use althing_proto::jid::BareJid;
use althing_proto::stream::server::Pair;

use crate::core::context::NodeContext;
use crate::routing::receivers;
use crate::session::handle::{Refused, ServerEvent};

/// A change of the state of another server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reachability {
    /// No stream could be opened for `federation.lost_after_s`.
    Lost,
    /// A stream is open again after a loss, or after a failed attempt.
    Returned,
}

/// Passes a change to the rooms of this node. The module of the rooms adds this function to the state of the node.
pub struct RoomReachability(pub fn(&Arc<NodeContext>, &Pair, Reachability));

/// Announces a change to all nodes. The sender of the pair calls it, once for each change. After a stream has broken, or while
/// it is lost, the sender keeps trying to connect for a bounded time, also with an empty outbox.
pub fn announce(node: &Arc<NodeContext>, pair: &Pair, change: Reachability) {
    let task = ReportReachability {
        local: BareJid::from_parts(None, pair.local()),
        remote: BareJid::from_parts(None, pair.remote()),
        is_reachable: change == Reachability::Returned,
    };
    for target in node.nodes_up().into_iter().filter(|target| *target != node.node_id) {
        node.routing().overflow.send(node, target, task.clone().into());
    }
    report_here(node, &task);
}

/// Notifies the rooms of this node, and the sessions that have exchanged presence with the server. A session with a full mailbox
/// is closed, because its client would show a wrong state forever.
pub fn report_here(node: &Arc<NodeContext>, task: &ReportReachability) {
    let pair = Arc::new(Pair::of(&task.local, &task.remote));
    let (change, event) = match task.is_reachable {
        true => (Reachability::Returned, ServerEvent::Returned(Arc::clone(&pair))),
        false => (Reachability::Lost, ServerEvent::Lost(Arc::clone(&pair))),
    };
    (node.state::<RoomReachability>().0)(node, &pair, change);
    let hash = node.seen_keys.hash_one(pair.remote().as_str());
    for session in node.sessions.all() {
        let is_concerned =
            session.jid.domain() == pair.local() && session.shown().watched_servers().contains(hash);
        if is_concerned && session.notify_server_event(event.clone()) == Err(Refused::Full) {
            node.metrics.mailbox_full();
            receivers::close_congested(&session);
        }
    }
}
