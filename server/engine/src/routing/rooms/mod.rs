//! The way to chat rooms and back. `server/modules/src/rooms/` has the rooms themselves.
//!
//! | file | content |
//! |---|---|
//! | `requests.rs` | takes stanzas to the node of their room, in order, until the room has handled them |
//! | `rates.rs` | PURE: how fast a user can send to a room |
//! | `backlog.rs` | buffers the stanzas of components and remote servers that exceed this rate |
//! | `sender_check.rs` | asks a room about the sender of a message, before plug-ins see it |
//! | `subscription_requests.rs` | PURE: the invitation that stands for a request to subscribe another user |
//! | `listeners.rs` | passes the events of a room to the sessions of this node |

pub mod backlog;
pub mod listeners;
pub mod rates;
pub mod requests;
pub(crate) mod sender_check;
pub mod subscription_requests;

use std::hash::BuildHasher;
use std::time::Duration;

use parking_lot::Mutex;

use althing_base::config::Rooms;
use althing_base::runtime::clock::Stopwatch;
use althing_cluster::node_id::NodeId;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::components::balance::stable_hash;
use crate::core::context::NodeContext;
use rates::{Cost, Rates};

/// A room counts a stanza as a standalone document, which is larger by less than this many bytes.
const STANDALONE_OVERHEAD_BYTES: usize = 64;

/// A paced sender is checked again after this time at most, since its stream or the limits may have changed.
pub(crate) const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The rates of the senders on this node, by a hash of user and room.
#[derive(Debug, Default)]
pub struct ClientRates {
    rates: Mutex<Rates<u64>>,
    clock: Stopwatch,
}

impl ClientRates {
    /// The time for [`Rates`]. It is monotonic, so that a step of the wall clock freezes no sender.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(0).after(self.clock.elapsed())
    }
}

/// Whether `jid` is the address of a room of this server, or of an occupant of one.
pub fn is_room(node: &NodeContext, jid: &Jid) -> bool {
    jid.node().is_some() && node.config().rooms_host(jid.domain().as_str()).is_some()
}

/// The node that runs `room`, according to the cluster's placement. Shared jobs also use it for accounts and block lists.
pub fn host_of(node: &NodeContext, room: &BareJid) -> NodeId {
    node.placement().host_of(stable_hash(room.as_str())).unwrap_or(node.node_id)
}

/// Whether a stanza comes from an occupant of a room of this server.
pub fn is_from_occupant(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.from().is_some_and(|from| from.resource().is_some() && is_room(node, from))
}

/// Whether a stanza to a room counts towards its sender's rate.
fn is_paced(stanza: &Stanza) -> bool {
    match stanza.kind() {
        Kind::Message(kind) => kind != MessageType::Error,
        Kind::Presence(kind) => kind == PresenceType::Available,
        Kind::Iq(IqType::Get | IqType::Set) if stanza.to().is_some_and(|to| to.resource().is_some()) => true,
        Kind::Iq(IqType::Set) => {
            stanza.payload().is_some_and(|it| it.has_ns(ns::VCARD) || it.has_ns(ns::REGISTER))
        }
        Kind::Iq(_) => false,
    }
}

/// Counts a stanza of `user` to `room`. If it exceeds the rate, returns the time after which to try again instead.
pub fn pace(node: &NodeContext, user: &BareJid, room: &BareJid, stanza: &Stanza) -> Option<Duration> {
    with_rates(node, user, room, stanza, Rates::pace)?
}

/// As [`pace`], without counting the stanza.
pub(crate) fn delay_for(
    node: &NodeContext,
    user: &BareJid,
    room: &BareJid,
    stanza: &Stanza,
) -> Option<Duration> {
    with_rates(node, user, room, stanza, |rates, sender, cost, limits, now| {
        rates.delay(sender, cost, limits, now)
    })?
}

/// Counts a stanza of a client, whose session has waited for its [delay](delay_for).
pub(super) fn count(node: &NodeContext, user: &BareJid, room: &BareJid, stanza: &Stanza) {
    with_rates(node, user, room, stanza, Rates::admit_paced);
}

/// Slows down `user`, whom `room` has found to be ahead of its rate with `stanza`. It may be sending through other nodes too.
fn record_lead(node: &NodeContext, user: &BareJid, room: &BareJid, stanza: &Stanza, lead: Duration) {
    with_rates(node, user, room, stanza, |rates, sender, cost, limits, now| {
        rates.record_lead(sender, cost.traffic, lead, limits, now);
    });
}

/// Applies `action` to the rate of `user` in `room`. `None` if no rate applies to the stanza.
fn with_rates<T>(
    node: &NodeContext,
    user: &BareJid,
    room: &BareJid,
    stanza: &Stanza,
    action: impl FnOnce(&mut Rates<u64>, u64, Cost, &Rooms, Timestamp) -> T,
) -> Option<T> {
    let config = node.config();
    if !is_paced(stanza) || config.rooms.messages_per_minute == 0 {
        return None;
    }
    let cost = Cost::of(stanza, stanza.to_bytes().len() + STANDALONE_OVERHEAD_BYTES);
    let state = node.state::<ClientRates>();
    let sender = node.seen_keys.hash_one((user.as_str(), room.as_str()));
    Some(action(&mut state.rates.lock(), sender, cost, &config.rooms, state.now()))
}

/// The error that replaces an answer that cannot be delivered, so that its receiver does not wait in vain.
pub(crate) fn failed_answer(answer: &Stanza, error: &StanzaError) -> Stanza {
    let element = Element::builder("iq", ns::CLIENT)
        .set(name!("type"), IqType::Error.name())
        .attr(name!("id").to_owned(), answer.id())
        .append(error.to_element());
    Stanza::from_parts(Kind::Iq(IqType::Error), answer.from().cloned(), answer.to().cloned(), element.build())
}
