//! Divides a job's work among the nodes: one node lists the rows, and hands each node its share.
//!
//! Shares are hashes, not key ranges, so a node that looked for its own share would have to read the whole list.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_cluster::feature::Feature;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::Request;
use tracing::debug;

use super::context::NodeContext;

/// How long the listing node waits for a share. The links end a task after the same time.
const SHARE_TIMEOUT: Duration = Duration::from_secs(30);

type Shares<T> = BTreeMap<NodeId, Vec<T>>;

/// The nodes that are up and are not being drained, or all if each of them is.
pub fn available_nodes(node: &NodeContext) -> Vec<NodeId> {
    let (mut nodes, stopping) = (node.nodes_up(), node.routes.stopping_nodes());
    if !nodes.iter().all(|up| stopping.contains(up)) {
        nodes.retain(|up| !stopping.contains(up));
    }
    nodes
}

/// The nodes that have a share of the work and are not being drained. It is never empty.
pub fn workers(node: &NodeContext) -> Vec<NodeId> {
    let workers = node.placement().without_stopping_nodes().workers();
    if workers.is_empty() { vec![node.node_id] } else { workers }
}

/// The shares that a node lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// All shares, because it is the available node with the lowest ID.
    All,
    /// Its own share, because that node runs an older release.
    Own,
}

impl Listing {
    /// `None` if another node lists the share of `node`.
    pub fn of(node: &NodeContext) -> Option<Self> {
        match available_nodes(node).into_iter().min().filter(|first| *first != node.node_id) {
            None => Some(Listing::All),
            Some(first) => (!node.links.peer_supports(first, Feature::HandedShares)).then_some(Listing::Own),
        }
    }

    /// Sorts `rows` into the listed shares, including empty ones.
    pub fn divide<T>(self, node: &NodeContext, rows: Vec<T>, host: impl Fn(&T) -> NodeId) -> Shares<T> {
        let mut shares: Shares<T> = node.nodes_up().into_iter().map(|up| (up, Vec::new())).collect();
        for row in rows {
            shares.entry(host(&row)).or_default().push(row);
        }
        shares.retain(|id, _| self == Listing::All || *id == node.node_id);
        shares
    }
}

/// Hands a share to `host`. `None` leaves it to the caller: `host` is this node, runs an older release, or has failed.
pub async fn hand_out<T: Request>(node: &NodeContext, host: NodeId, task: T) -> Option<T::Reply> {
    if host == node.node_id || !node.links.peer_supports(host, Feature::HandedShares) {
        return None;
    }
    let reply = node.links.request(host, task, SHARE_TIMEOUT).await;
    reply.inspect_err(|error| debug!(member = node.links.name(host), %error, "a job's share failed")).ok()
}
