//! This node's latest report of its load. The balancing task of a cluster node updates it every few seconds.

use parking_lot::Mutex;

use althing_cluster::task::NodeLoad;

use super::context::NodeContext;

#[derive(Debug, Default)]
pub(crate) struct LatestLoad(Mutex<NodeLoad>);

impl NodeContext {
    /// The latest load of this node. A single server does not measure it, and reports zeros.
    pub fn latest_load(&self) -> NodeLoad {
        *self.state::<LatestLoad>().0.lock()
    }

    /// Replaces the [latest load](Self::latest_load).
    pub fn publish_load(&self, load: NodeLoad) {
        *self.state::<LatestLoad>().0.lock() = load;
    }
}
