//! Takes stanzas to the node that sends for their pair of domains.

use std::sync::Arc;

use super::Pair;
use crate::core::context::NodeContext;
use crate::storage::OutboxLimits;

/// The capacity of each outbox.
#[must_use]
pub fn outbox_limits(node: &NodeContext) -> OutboxLimits {
    // SKELETON(outbox)
    let _ = node;
    OutboxLimits { rows: 0, bytes: 0, rows_per_sender: 0 }
}

/// Announces the committed rows of an outbox up to `number`. Stanzas that this node routes afterwards are sent after them.
pub fn announce_stored(node: &Arc<NodeContext>, pair: &Pair, number: u64) {
    // SKELETON(outbox)
    let _ = (node, pair, number);
}

/// Reports that the other server has authenticated a stream to this one. A sender that waits after a failure tries again at once.
pub fn report_incoming(node: &Arc<NodeContext>, pair: &Pair) {
    // SKELETON(outbox)
    let _ = (node, pair);
}
