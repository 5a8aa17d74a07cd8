//! Tells the rooms of this node that another server is lost.

use std::sync::Arc;

use crate::core::context::NodeContext;
use crate::routing::servers::Pair;
use crate::routing::servers::reachability::Reachability;

/// Passes a change of another server to the rooms that have its users.
pub(super) fn report_reachability(node: &Arc<NodeContext>, pair: &Pair, change: Reachability) {
    // SKELETON(rooms)
    let _ = (node, pair, change);
}
