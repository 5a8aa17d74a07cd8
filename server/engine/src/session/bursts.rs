//! The node's budget for the bytes that wait for connected clients beyond `limits.outbox_bytes`.
//!
//! When it is exceeded, the sessions with the longest queues end. Refusing new bursts instead would let a few clients that never
//! read take the buffer away from all others.

use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tracing::warn;

use althing_cluster::boxed;
use althing_proto::stream::error::{StreamCondition, StreamError};

use super::handle::EndReason;
use crate::core::context::NodeContext;

/// The budget, as a multiple of `limits.outbox_bytes`.
const NODE_BURST_FACTOR: usize = 256;

/// The sessions are checked whenever this multiple of `limits.outbox_bytes` has been added to their bursts.
const CHECK_FACTOR: usize = 32;

/// The bytes that were added to bursts since the last check.
#[derive(Debug, Default)]
pub(crate) struct BurstGrowth(AtomicUsize);

/// Records that `bytes` were added to an outbox that is beyond its limit.
pub(super) fn record_growth(node: &Arc<NodeContext>, bytes: usize) {
    let growth = &node.state::<BurstGrowth>().0;
    let threshold = node.bounds.outbox_bytes.get().saturating_mul(CHECK_FACTOR);
    if growth.fetch_add(bytes, Ordering::Relaxed) + bytes >= threshold
        && growth.swap(0, Ordering::Relaxed) >= threshold
    {
        boxed::spawn(enforce_budget(Arc::clone(node)));
    }
}

async fn enforce_budget(node: Arc<NodeContext>) {
    let limit = node.bounds.outbox_bytes.get();
    let bursts = node.sessions.filter_map(|session| {
        let bytes = session.pressure().waiting().checked_sub(limit)?;
        // Sessions without a connection have their own budget.
        (!session.shown().is_detached()).then_some((bytes, session.index))
    });
    let mut bursts = BinaryHeap::from(bursts.await);
    let mut total: usize = bursts.iter().map(|(bytes, _)| bytes).sum();
    while total > limit.saturating_mul(NODE_BURST_FACTOR)
        && let Some((bytes, index)) = bursts.pop()
    {
        total -= bytes;
        if let Some(session) = node.sessions.get(index).filter(|session| session.pressure().begin_closing()) {
            warn!(jid = %session.jid, bytes, "disconnecting a slow client: the node's burst buffer is full");
            node.metrics.slow_consumer();
            let text = "the client is reading too slowly, and the server's buffers are full";
            let error = StreamError::new(StreamCondition::PolicyViolation, text);
            boxed::spawn(async move { session.end(EndReason::Error(error)).await });
        }
    }
}
