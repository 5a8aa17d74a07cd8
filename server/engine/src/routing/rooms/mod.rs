//! The way to chat rooms and back. `server/modules/src/rooms/` has the rooms themselves.
//!
//! | file | content |
//! |---|---|
//! | `requests.rs` | takes stanzas to the node of their room, in order, until the room has handled them |
//! | `rates.rs` | PURE: how fast a user can send to a room |
//! | `listeners.rs` | passes the events of a room to the sessions of this node |

pub mod listeners;
pub mod rates;
pub mod requests;

use std::hash::BuildHasher;
use std::time::Duration;

use parking_lot::Mutex;

use althing_cluster::node_id::NodeId;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::components::balance::{mix, stable_hash};
use crate::core::context::NodeContext;
use rates::{Cost, Rates};

/// A room counts a stanza as a standalone document, which is larger by less than this many bytes.
const STANDALONE_OVERHEAD_BYTES: usize = 64;

/// The rates of this node's clients, by a hash of user and room.
#[derive(Debug, Default)]
pub struct ClientRates(Mutex<Rates<u64>>);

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

/// Whether a stanza comes from an occupant of a room of this server.
#[must_use]
pub fn is_from_occupant(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.from().is_some_and(|from| from.resource().is_some() && is_room(node, from))
}

/// Counts a stanza of `user` to `room`. Returns the time after which to try again if the room would refuse it as too fast.
pub fn pace(node: &NodeContext, user: &BareJid, room: &BareJid, stanza: &Stanza) -> Option<Duration> {
    let is_limited = match stanza.kind() {
        Kind::Message(kind) => kind != MessageType::Error,
        Kind::Presence(kind) => kind == PresenceType::Available,
        Kind::Iq(kind) => {
            matches!(kind, IqType::Get | IqType::Set) && stanza.to().is_some_and(|to| to.resource().is_some())
        }
    };
    let config = node.config();
    if !is_limited || config.rooms.messages_per_minute == 0 {
        return None;
    }
    let cost = Cost::of(stanza, stanza.to_bytes().len() + STANDALONE_OVERHEAD_BYTES);
    let sender = node.seen_keys.hash_one((user.as_str(), room.as_str()));
    node.state::<ClientRates>().0.lock().pace(sender, cost, &config.rooms, node.now())
}

/// The error that replaces an answer that cannot be delivered, so that its receiver does not wait in vain.
#[must_use]
pub fn failed_answer(answer: &Stanza, error: &StanzaError) -> Stanza {
    let element = Element::builder("iq", ns::CLIENT)
        .set(name!("type"), IqType::Error.name())
        .attr(name!("id").to_owned(), answer.id())
        .append(error.to_element());
    Stanza::from_parts(Kind::Iq(IqType::Error), answer.from().cloned(), answer.to().cloned(), element.build())
}
