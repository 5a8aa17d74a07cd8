//! No incarnation serves after any node has learned that it is down.

use std::cell::RefCell;
use std::collections::BTreeMap;

use simulated_cluster::node_id::{Incarnation, NodeId};
use simulated_cluster::routes::NodeState;

use crate::host::Site;
use crate::server::Server;

thread_local! {
    /// The latest incarnation of each node that is over.
    static ENDED: RefCell<BTreeMap<NodeId, Incarnation>> = RefCell::default();
}

pub(crate) fn declared(site: &Site, node: NodeId, state: NodeState) {
    let ended = match state {
        NodeState::Up(incarnation) => Incarnation(incarnation.0 - 1),
        NodeState::Down(incarnation) => incarnation,
    };
    ENDED.with_borrow_mut(|all| all.insert(node, ended.max(all.get(&node).copied().unwrap_or_default())));
    site.servers().for_each(|server| check(&server));
}

/// Whether the present incarnation of a node is over.
pub(super) fn is_over(server: &Server) -> bool {
    ENDED.with_borrow(|all| all.get(&server.cluster.node()).copied())
        >= Some(server.cluster.links().incarnation())
}

pub(super) fn check(server: &Server) {
    require!(!is_over(server) || !server.is_serving(), "{} serves", server.name);
}
