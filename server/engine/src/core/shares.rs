//! Divides a job's work among the nodes: one node lists the rows, and hands each node its share.
//!
//! Shares are hashes, not key ranges, so a node that looked for its own share would have to read the whole list.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::Request;
use tracing::debug;

use super::context::NodeContext;

/// How long the listing node waits for a share. The links end a task after the same time.
const SHARE_TIMEOUT: Duration = Duration::from_secs(30);

type Shares<T> = BTreeMap<NodeId, Vec<T>>;

/// The nodes that are up and are not being drained, or all if each of them is.
pub fn available_nodes(node: &NodeContext) -> Vec<NodeId> {
    let mut nodes = node.nodes_up();
    let stopping = node.routes.stopping_nodes();
    if !nodes.iter().all(|up| stopping.contains(up)) {
        nodes.retain(|up| !stopping.contains(up));
    }
    nodes
}

/// The nodes that have a share of the work and are not being drained. It is never empty.
pub fn workers(node: &NodeContext) -> Vec<NodeId> {
    let workers = node.placement().workers();
    if workers.is_empty() { vec![node.node_id] } else { workers }
}

/// Whether this node lists the work of all nodes, because it is the available node with the lowest ID.
pub fn is_lister(node: &NodeContext) -> bool {
    available_nodes(node).into_iter().min().is_none_or(|first| first == node.node_id)
}

/// Sorts `rows` into shares. Each node that is up gets one, even if it is empty.
pub fn divide<T>(node: &NodeContext, rows: Vec<T>, host: impl Fn(&T) -> NodeId) -> Shares<T> {
    let mut shares: Shares<T> = node.nodes_up().into_iter().map(|up| (up, Vec::new())).collect();
    for row in rows {
        shares.entry(host(&row)).or_default().push(row);
    }
    shares
}

/// Hands a share to `host`. `None` leaves it to the caller: `host` is this node, or has failed.
pub async fn hand_out<T: Request>(node: &NodeContext, host: NodeId, task: T) -> Option<T::Reply> {
    if host == node.node_id {
        return None;
    }
    let reply = node.links.request(host, task, SHARE_TIMEOUT).await;
    reply.inspect_err(|error| debug!(member = node.links.name(host), %error, "a job's share failed")).ok()
}
