//! The chat rooms that a session is in.
//!
//! A client enters a room with directed presence. So the receivers of directed presence include all rooms that the session is in or
//! is entering, and these get its unavailable presence like any other receiver.

use std::collections::{HashMap, HashSet};
use std::sync::OnceLock;

use tokio::sync::watch;

use althing_base::rules::delivery_rules::is_of_account;
use althing_base::rules::room_events;
use althing_base::rules::room_events::{Attendance, Occupancy, Publication};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Role};
use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, Stanza};

use super::SessionState;

/// The state of a session in rooms.
#[derive(Debug, Default)]
pub(super) struct Rooms {
    joined: HashMap<BareJid, Joined>,
    /// The number of the session's stanzas that rooms have not handled yet. Created for the first one.
    unhandled: OnceLock<watch::Sender<usize>>,
}

#[derive(Debug)]
struct Joined {
    state: Occupancy,
    /// Whether the last own presence has shown voice. That is unknown after a resumption.
    has_voice: bool,
}

/// Whether the presence of an occupant has a role with voice (XEP-0045 §5.1).
fn shows_voice(presence: &Stanza) -> bool {
    let item =
        presence.element().get_child("x", ns::MUC_USER).and_then(|x| x.get_child("item", ns::MUC_USER));
    item.and_then(|item| Role::from_name(item.attr("role")?)) >= Some(Role::Participant)
}

impl SessionState {
    /// Whether the session is known to have voice in `room`.
    pub(crate) fn has_voice(&self, room: &BareJid) -> bool {
        self.rooms.joined.get(room).is_some_and(|joined| joined.has_voice)
    }

    /// The state of the session in `room`, if it is an occupant.
    pub fn occupancy(&self, room: &BareJid) -> Option<&Occupancy> {
        self.rooms.joined.get(room).map(|joined| &joined.state)
    }

    /// Its states in all rooms, for a resumption.
    pub fn occupancies(&self) -> Vec<Occupancy> {
        self.rooms.joined.values().map(|joined| joined.state.clone()).collect()
    }

    /// Restores these states after a resumption.
    pub(crate) fn restore_occupancies(&mut self, occupancies: Vec<Occupancy>) {
        let by_room = |state: Occupancy| {
            (state.identity.address.to_bare(), Joined { state: state.moved(), has_voice: false })
        };
        self.rooms.joined = occupancies.into_iter().map(by_room).collect();
    }

    /// The rooms that the session is in or is entering. `is_room` tells rooms from other receivers of directed presence.
    pub fn rooms(&self, is_room: impl Fn(&Jid) -> bool) -> HashSet<BareJid> {
        let entering = self.directed.iter().filter(|target| is_room(target)).map(Jid::to_bare);
        entering.chain(self.rooms.joined.keys().cloned()).collect()
    }

    /// The client's nickname in a room of this server, of another one, or of a component.
    pub(crate) fn nick_in(&self, room: &BareJid) -> Option<&str> {
        if let Some(state) = self.occupancy(room) {
            return Some(state.identity.address.resource().as_str());
        }
        let occupant = self.remote.occupant_in(room).or_else(|| self.directed_to(room))?;
        occupant.resource().map(|nick| nick.as_str())
    }

    /// The address in `room` that has the client's directed presence. There is none once the session has become unavailable.
    pub(crate) fn directed_to(&self, room: &BareJid) -> Option<&Jid> {
        self.directed.iter().find(|target| is_of_account(target, room))
    }

    /// Whether the session is in `room`.
    pub fn attendance(&self, room: &BareJid) -> Attendance {
        if self.rooms.joined.contains_key(room) {
            Attendance::Joined
        } else if self.directed_to(room).is_some() {
            Attendance::Joining
        } else {
            Attendance::Absent
        }
    }

    /// Whether the client has sent available presence to this address.
    pub fn is_directed_to(&self, target: &Jid) -> bool {
        self.directed.contains(target)
    }

    /// Applies events of a room. Returns the stanzas for the client.
    pub(crate) fn apply_room_events(&mut self, publication: &Publication) -> Vec<Stanza> {
        let (room, mut state, mut has_voice) = match self.rooms.joined.remove_entry(&publication.room) {
            Some((room, Joined { state, has_voice })) => (room, Some(state), has_voice),
            None => (publication.room.clone(), None, false),
        };
        let stanzas = room_events::apply(&mut state, &self.jid, publication);

        if publication.events.iter().any(|event| event.receiver() == Some(&self.jid)) {
            // Forgets nicknames that were refused or given up.
            for stanza in &stanzas {
                if let (Kind::Presence(PresenceType::Error | PresenceType::Unavailable), Some(from)) =
                    (stanza.kind(), stanza.from())
                {
                    self.directed.remove(from);
                }
            }
            if let Some(state) = &state {
                let address = Jid::from(state.identity.address.clone());
                let is_own =
                    |it: &&Stanza| matches!(it.kind(), Kind::Presence(_)) && it.from() == Some(&address);
                has_voice = stanzas.iter().rfind(is_own).map_or(has_voice, shows_voice);
                self.directed.insert(address);
            }
        }

        self.rooms.joined.extend(state.map(|state| (room, Joined { state, has_voice })));
        stanzas
    }

    /// Forgets a room whose events the session has missed for good. Returns the presence that informs the client.
    pub(crate) fn abandon_room(&mut self, room: &BareJid) -> Option<Stanza> {
        let address = self.rooms.joined.remove(room)?.state.identity.address;
        self.directed.remove(&address);
        Some(muc::not_in_room(&address).with_to(self.jid.clone()))
    }

    /// Counts the session's stanzas that rooms have not handled yet.
    pub(crate) fn room_stanza_counter(&self) -> &watch::Sender<usize> {
        self.rooms.unhandled.get_or_init(|| watch::Sender::new(0))
    }

    /// If more than `most` of these stanzas are not handled, returns a future that waits for the end of this.
    pub(crate) fn wait_for_rooms(&self, most: usize) -> Option<impl Future<Output = ()> + use<>> {
        let mut count = self.rooms.unhandled.get().filter(|count| *count.borrow() > most)?.subscribe();
        // An error means that the session and all its stanzas are gone.
        Some(async move { drop(count.wait_for(|count| *count <= most).await) })
    }
}
