//! PURE: what a session does when a remote server is lost or returns, or one of its rooms falls silent.

use std::collections::BTreeSet;

use althing_proto::jid::{BareJid, DomainRef, FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, PresenceType, Stanza, StanzaCondition};
use althing_proto::stream::server::Pair;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::{JoinState, ROOM_PING_ID, RemoteRoom, STATUS_SELF, presence};
use crate::core::effect::{Effect, SessionChange};
use crate::session::state::SessionState;

/// XEP-0045 §15.6.2: the occupant was removed because of an error.
const STATUS_REMOVED_BY_ERROR: &str = "333";

impl SessionState {
    /// The server of `domain` is lost: its users become unavailable for the client, which also leaves its rooms.
    pub(crate) fn on_server_lost(&mut self, domain: &DomainRef) -> Vec<Effect> {
        let seen = self.remote.seen.jids.iter().filter(|jid| jid.domain() == domain);
        let mut effects: Vec<Effect> = seen
            .map(|jid| Effect::Deliver(presence(PresenceType::Unavailable, jid, &self.account)))
            .collect();
        for room in self.remote.rooms.values_mut() {
            let is_in = room.join_state == JoinState::Joined && self.directed.contains(&room.occupant);
            if is_in && room.occupant.domain() == domain {
                room.join_state = JoinState::Lost;
                effects.push(Effect::Deliver(removal(&room.occupant, &self.jid)));
            }
        }
        effects
    }

    /// The server of `domain` has returned. Presence may have been lost in both directions, so it is sent and requested again.
    pub(crate) fn on_server_returned(&self, domain: &DomainRef) -> Vec<Effect> {
        let mut effects = Vec::new();
        let is_probing = self.presence.is_some() && self.invisible != Some(false);
        for (contact, subscription) in self.contacts.iter().filter(|(jid, _)| jid.domain() == domain) {
            if let Some(shown) = self.announced_presence()
                && subscription.is_from()
                && self.may_be_seen_by(contact)
            {
                effects.push(Effect::Route(shown.with_to(contact.clone())));
            }
            if is_probing && subscription.is_to() && self.wants_to_see(contact) {
                effects.push(Effect::Route(presence(PresenceType::Probe, &self.account, contact)));
            }
        }

        for RemoteRoom { occupant, join_state, .. } in self.remote.rooms.values() {
            match join_state {
                _ if occupant.domain() != domain || !self.directed.contains(occupant) => {}
                JoinState::Joined => effects.push(Effect::Route(room_ping(&self.jid, occupant))),
                // The client believes that it has left, so the room has to drop the occupant too.
                JoinState::Lost => effects.extend([
                    Effect::Route(self.unavailable().with_to(occupant.clone())),
                    Effect::Session(SessionChange::Undirected(occupant.clone())),
                ]),
                JoinState::Rejoining => {}
            }
        }
        effects
    }

    /// The servers of the client's rooms, and of the contacts that it sees as available. Strangers cannot add to them.
    pub(crate) fn needed_servers(&self) -> BTreeSet<Pair> {
        let rooms = self.remote.rooms.values().filter(|room| room.join_state == JoinState::Joined);
        let contacts = self.remote.seen.jids.iter().filter(|jid| self.subscription(&jid.to_bare()).is_to());
        rooms.map(|room| &room.occupant).chain(contacts).map(|jid| Pair::of(&self.account, jid)).collect()
    }

    /// Records that a room of another server has sent a message, and so still has the occupant.
    pub(crate) fn note_room_activity(&mut self, room: &BareJid) {
        if let Some(room) = self.remote.rooms.get_mut(room) {
            room.is_active = true;
        }
    }

    /// Pings the rooms that have been silent since the last call (XEP-0410 §3.2). A server can lose a room, or its occupants,
    /// without an outage that this one notices.
    pub(crate) fn ping_silent_rooms(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for room in self.remote.rooms.values_mut() {
            let is_in = room.join_state == JoinState::Joined && self.directed.contains(&room.occupant);
            if !std::mem::take(&mut room.is_active) && is_in {
                effects.push(Effect::Route(room_ping(&self.jid, &room.occupant)));
            }
        }
        effects
    }

    /// Processes the answer to a ping that the server has sent to a room for the session (XEP-0410 §3.2).
    pub(crate) fn on_room_ping_answer(&self, answer: &Stanza) -> Vec<Effect> {
        use StanzaCondition::{
            FeatureNotImplemented, RemoteServerNotFound, RemoteServerTimeout, ServiceUnavailable,
        };
        let error = answer.element().get_child("error", ns::CLIENT);
        let may_be_joined = error.is_none_or(|error| error.attr("type") == Some("wait"))
            || matches!(
                answer.error_condition(),
                Some(ServiceUnavailable | FeatureNotImplemented | RemoteServerNotFound | RemoteServerTimeout)
            );
        let room = answer.from().and_then(|from| self.remote.rooms.get(&from.to_bare()));
        // Servers answer `item-not-found` for a room that has vanished. In the XEP it stands for a change of the nickname, but the
        // session would have got that before the answer.
        let is_outdated =
            |room: &&RemoteRoom| answer.from().is_some_and(|from| !from.is_bare() && *from != room.occupant);
        match room.filter(|room| !is_outdated(room)) {
            // The room is told too, so that a misunderstood error leaves no ghost.
            Some(RemoteRoom { occupant, join_state: JoinState::Joined, .. }) if !may_be_joined => vec![
                Effect::Route(self.unavailable().with_to(occupant.clone())),
                Effect::Deliver(removal(occupant, &self.jid)),
            ],
            _ => Vec::new(),
        }
    }
}

/// The presence that removes a client from a room because of an error (XEP-0045 §11.1).
fn removal(occupant: &Jid, to: &FullJid) -> Stanza {
    let status = |code: &str| Element::builder("status", ns::MUC_USER).set(name!("code"), code).build();
    let item =
        Element::builder("item", ns::MUC_USER).set(name!("affiliation"), "none").set(name!("role"), "none");
    let x = Element::builder("x", ns::MUC_USER)
        .append(item.build())
        .append(status(STATUS_SELF))
        .append(status(STATUS_REMOVED_BY_ERROR));
    presence(PresenceType::Unavailable, occupant, to).with_child(x.build())
}

fn room_ping(from: &FullJid, occupant: &Jid) -> Stanza {
    let ping = Element::bare("ping", ns::PING);
    Stanza::iq(IqType::Get, ROOM_PING_ID, Some(from.clone().into()), Some(occupant.clone()), ping)
}
