//! Tells the sessions and rooms of all nodes that another server is lost, or has returned.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Pair;
use crate::core::context::NodeContext;

/// A change of the state of another server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reachability {
    /// No stream could be opened for `federation.lost_after_s`.
    Lost,
    /// A stream is open again after a loss.
    Returned,
}

/// Passes a change to the rooms of this node. The module of the rooms adds this function to the state of the node.
pub struct RoomReachability(pub fn(&Arc<NodeContext>, &Pair, Reachability));

/// Announces a change to all nodes. The sender of the pair calls it, once for each change. After a stream has broken, or while
/// it is lost, the sender keeps trying to connect for a bounded time, also with an empty outbox.
pub fn announce(node: &Arc<NodeContext>, pair: &Pair, change: Reachability) {
    // SKELETON(contacts)
    let _ = (node, pair, change);
}
