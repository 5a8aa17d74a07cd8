//! The nodes that have left the cluster. Their records went with them, and no member list names them any more.

use parking_lot::Mutex;

use althing_cluster::node_id::NodeId;
use althing_proto::time::Timestamp;

use crate::core::context::NodeContext;

/// The oldest departure is forgotten beyond this number.
const MAX_DEPARTURES: usize = 256;

/// A node that was removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Departure {
    /// Its id.
    pub node: NodeId,
    /// Its `node.name`.
    pub name: String,
    /// When this node learned of the removal.
    pub time: Timestamp,
}

/// The departures that this node has seen, oldest first.
#[derive(Default)]
pub(crate) struct Departures(Mutex<Vec<Departure>>);

impl Departures {
    /// Removes the departures whose time `is_expired` selects. The records that were lost would have expired too.
    pub(super) fn expire(&self, is_expired: impl Fn(Timestamp) -> bool) {
        self.0.lock().retain(|departure| !is_expired(departure.time));
    }
}

impl NodeContext {
    /// Notes that a node has just been removed from the cluster.
    pub fn record_departure(&self, node: NodeId, name: String) {
        let mut departures = self.state::<Departures>().0.lock();
        if departures.len() == MAX_DEPARTURES {
            departures.remove(0);
        }
        departures.push(Departure { node, name, time: self.now() });
    }

    /// The nodes that have left since this one started, within `why.retention_s`.
    pub fn departures(&self) -> Vec<Departure> {
        self.state::<Departures>().0.lock().clone()
    }
}
