//! The way to other servers and back. `server/src/net/servers/` has the connections.

pub mod failures;
pub mod incoming;
pub mod intake;
pub mod link;
pub mod reachability;
mod send_queue;
mod sender;
pub mod senders;
pub mod sending;
pub mod strangers;

pub use althing_proto::stream::server::Pair;

use crate::core::context::NodeContext;

/// The first version of the protocol between nodes that has federation.
const FEDERATION_VERSION: u16 = 4;

/// Whether federation is on, and all nodes of the cluster run a release that has it.
#[must_use]
pub fn is_active(node: &NodeContext) -> bool {
    node.config().federation.enabled && node.links.spoken() >= FEDERATION_VERSION
}
