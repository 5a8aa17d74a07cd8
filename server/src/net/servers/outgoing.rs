//! A connection to another server, from the first stream header to its close.

use std::sync::Arc;

use althing_proto::stream::server::Pair;

use crate::core::context::NodeContext;
use crate::routing::servers::link::{ConnectFailure, Connecting, FailureKind};

/// Opens an authenticated stream for `pair`, within `federation.connect_timeout_s`.
pub fn connect(node: Arc<NodeContext>, pair: Pair) -> Connecting {
    // SKELETON(outgoing)
    let _ = (node, pair);
    Box::pin(async { Err(ConnectFailure { kind: FailureKind::NoService, text: String::new() }) })
}

/// Asks the authoritative server of `pair.remote()`, on a connection of its own, whether it has made `key` for the stream
/// `stream_id` (XEP-0220 §2.1.2).
///
/// # Errors
/// That server gave no answer within `federation.connect_timeout_s`.
pub async fn verify_key(
    node: &Arc<NodeContext>,
    pair: &Pair,
    stream_id: &str,
    key: &str,
) -> Result<bool, ConnectFailure> {
    // SKELETON(outgoing)
    let _ = (node, pair, stream_id, key);
    Ok(false)
}

/// The secret for dialback keys, which is the same on all nodes. `None` until the node has read it from the store.
#[must_use]
pub fn dialback_secret(node: &NodeContext) -> Option<[u8; 32]> {
    // SKELETON(outgoing)
    let _ = node;
    None
}
