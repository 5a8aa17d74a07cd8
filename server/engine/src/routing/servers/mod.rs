//! The way to other servers and back. `server/net/src/servers/` has the connections.
//!
//! | file | content |
//! |---|---|
//! | `sending.rs` | commits a stanza to its outbox, and takes it to the node of its pair of domains |
//! | `senders.rs`, `sender.rs`, `send_queue.rs` | the senders of a node, one of them, and the order in which it writes |
//! | `link.rs` | the contract between a sender and its connection |
//! | `failures.rs`, `reachability.rs` | errors for senders; tells sessions and rooms of a lost server |
//! | `checks.rs` | pings the servers and rooms on which sessions depend |
//! | `incoming.rs`, `intake.rs` | the streams from other servers, and the order of their stanzas |
//! | `refusals.rs` | stores the errors with which a server refuses messages, on both sides |
//! | `room_pace.rs` | lets the stanzas of remote servers and components wait for a session that is behind |
//! | `strangers.rs` | limits for senders that are not contacts |

pub mod checks;
pub mod failures;
pub mod incoming;
pub mod intake;
pub mod link;
pub mod reachability;
pub mod refusals;
pub mod room_pace;
mod send_queue;
mod sender;
pub mod senders;
pub mod sending;
pub mod strangers;
mod threads;

use crate::core::context::NodeContext;

/// Whether federation is on.
pub fn is_active(node: &NodeContext) -> bool {
    node.config().federation.enabled
}
