//! The request for a lease and its reply, between a node and the leader of `routes`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node_id::{Incarnation, NodeId};

/// A request for a lease. The layout is the same in all releases; a change needs a new kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The incarnation of the node.
    pub incarnation: Incarnation,
    /// The index up to which the node has applied the log of `routes`.
    pub applied: u64,
    /// Whether the node's disk has less free space than `storage.reserve_mib`.
    pub low: bool,
}

/// A granted lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReply {
    /// The length of the lease in milliseconds, counted from when the request was sent.
    pub granted_ms: u64,
    /// The index that the leader has applied. The node uses the lease only after it has applied the log up to this index.
    pub commit: u64,
    /// The nodes that have reported low disk space.
    pub low: Vec<NodeId>,
}

impl LeaseReply {
    /// The length of the lease, counted from when the request was sent.
    pub const fn granted(&self) -> Duration {
        Duration::from_millis(self.granted_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn golden_bytes() {
        let request = LeaseRequest { incarnation: Incarnation(2), applied: 7, low: true };
        assert_eq!(wire::encode(&request).unwrap(), [2, 7, 1]);
        assert_eq!(wire::decode(&[2, 7, 1]), Ok(request));
        let reply = LeaseReply { granted_ms: 100, commit: 9, low: vec![NodeId::new(3)] };
        assert_eq!(wire::encode(&reply).unwrap(), [100, 9, 1, 3]);
        assert_eq!(wire::decode(&[100, 9, 1, 3]), Ok(reply));
    }
}
