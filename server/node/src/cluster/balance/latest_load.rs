//! This node's latest report of its load. The balancing task of a cluster node updates it every few seconds.

use parking_lot::Mutex;

use althing_cluster::task::NodeLoad;
use althing_engine::core::context::NodeContext;

#[derive(Debug, Default)]
pub(crate) struct LatestLoad(Mutex<NodeLoad>);

/// The latest load of this node. A single server does not measure it, and reports zeros.
pub(crate) fn read(node: &NodeContext) -> NodeLoad {
    *node.state::<LatestLoad>().0.lock()
}

/// Replaces the latest load.
pub(super) fn publish(node: &NodeContext, load: NodeLoad) {
    *node.state::<LatestLoad>().0.lock() = load;
}
