//! The last command of a node that stops.
//!
//! After a crash, every session checks the store for unannounced messages. A graceful restart avoids these queries. The node
//! proposes `NodeLeft` instead of `NodeDown` if it has announced every message that it stored, and the live nodes have executed
//! all its tasks. A shutdown that leaves sessions in the table is treated as a crash.

use crate::link::Links;
use crate::link::frame::Lane;
use crate::node_id::NodeId;
use crate::raft::AppliedRoutes;
use crate::routes::command::{NodeDown, NodeLeft};
use crate::routes::{NodeState, RouteCommand};

/// `NodeLeft` if the other nodes have executed everything that this one had for them. Otherwise `NodeDown`, so that they
/// treat the stop as a crash.
pub(super) fn last_command(links: &Links, table: &AppliedRoutes) -> RouteCommand {
    let node = links.node();
    let incarnation = links.incarnation();
    let lacks_tasks = |peer: NodeId| {
        matches!(table.node(peer), Some(NodeState::Up(_)))
            && links.status(peer).iter().any(|lane| lane.lane == Lane::Tasks && lane.waiting > 0)
    };
    // In this order, because work that ends meanwhile leaves tasks in the links.
    if links.has_unsent_tasks() || links.peers().into_iter().any(lacks_tasks) {
        tracing::info!(
            "some notifications were not delivered: the other nodes will check the store for messages"
        );
        return NodeDown { node, incarnation }.into();
    }
    NodeLeft { node, incarnation }.into()
}
