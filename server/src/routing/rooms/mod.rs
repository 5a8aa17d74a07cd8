//! The way to chat rooms and back. `server/src/modules/rooms/` has the rooms themselves.
//!
//! | file | content |
//! |---|---|
//! | `requests.rs` | takes stanzas to the node of their room, in order, until the room has handled them |
//! | `listeners.rs` | passes the events of a room to the sessions of this node |

pub mod listeners;
pub mod requests;

use althing_cluster::node_id::NodeId;
use althing_proto::jid::{BareJid, Jid};

use super::components::balance::{mix, stable_hash};
use crate::core::context::NodeContext;

/// Whether `jid` is the address of a room of this server, or of an occupant of one.
#[must_use]
pub fn is_room(node: &NodeContext, jid: &Jid) -> bool {
    jid.node().is_some() && node.config().rooms_host(jid.domain().as_str()).is_some()
}

/// The node that runs `room`: among those that are up, the one with the highest weight for it (rendezvous hashing). When a node
/// comes or goes, only the rooms move that it gets or had.
#[must_use]
pub fn host_of(node: &NodeContext, room: &BareJid) -> NodeId {
    let hash = stable_hash(room.as_str());
    node.nodes_up().into_iter().max_by_key(|host| mix(hash ^ mix(host.get()))).unwrap_or(node.node_id)
}
