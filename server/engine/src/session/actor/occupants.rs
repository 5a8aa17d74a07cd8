//! The presence and the history that rooms send to the client, from this server or another. `session/outbox.rs` keeps them apart
//! from other stanzas.

use std::vec::IntoIter;

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::occupant_presence::OccupantPresence;
use althing_base::rules::queues::client_queue::{Entry, OccupantChange};
use althing_base::rules::room_events::Attendance;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};

use super::Session;
use crate::routing::components::balance::stable_hash;
use crate::session::delivery::IncomingStanza;
use crate::session::handle::PresenceGroup;
use crate::session::lifecycle::Event;
use crate::session::state::occupants::OccupantHash;

impl Session {
    pub(super) fn on_occupants(&mut self, group: &PresenceGroup) {
        let presences = group.lock().take().unwrap_or_default();
        self.outbox.pressure().leave_occupant(presences.iter().map(|it| it.to_bytes().len()).sum());
        self.receive_occupants(presences.into_iter());
    }

    /// Processes presences one after another. If one has to wait, the others and the mailbox wait too.
    fn receive_occupants(&mut self, mut presences: IntoIter<Stanza>) {
        while let Some(stanza) = presences.next() {
            let is_broadcast = stanza.to().is_some_and(|to| to.resource().is_none());
            let share = if is_broadcast { OtherReceivers::Broadcast } else { OtherReceivers::Alone };
            let incoming = IncomingStanza { stanza, share };
            if self.check_over() {
                self.forward_or_reroute(incoming);
            } else if !self.drop_unsolicited(&incoming.stanza)
                && let Some(incoming) = self.queue_behind_messages(incoming)
            {
                let effects = self.receive(incoming);
                if let Some(rest) = self.perform_all(effects) {
                    return self.wait(rest, |session, effects| {
                        session.perform_then(effects, |it| {
                            it.when_serving(|it| it.receive_occupants(presences))
                        });
                    });
                }
            }
        }
    }

    /// Follows which occupants the client sees. Returns how the stanza is queued, if it is presence or history of a room.
    pub(super) fn track_room_stanza<'a>(&mut self, stanza: &'a Stanza) -> Option<Entry<'a>> {
        let sender = stanza.from()?;
        let from = sender.as_str();
        // Anyone can send stanzas that look like they come from a room.
        let is_attended = || self.state.attendance(&sender.to_bare()) != Attendance::Absent;
        if stanza.kind() == Kind::Message(MessageType::Groupchat) {
            return (stanza.element().has_child("delay", ns::DELAY) && is_attended())
                .then_some(Entry::History(from));
        }

        let presence = OccupantPresence::of(stanza)?;
        let occupant = hash_of(from)?;
        let entry = match presence {
            OccupantPresence::Own { has_left } => {
                if has_left {
                    self.occupants.remove_room(occupant.room);
                    // The room triggers no more alerts until the client has rejoined it.
                    self.transition(Event::Crowded);
                }
                return Some(Entry::OwnOccupant(from));
            }
            _ if !is_attended() => return None,
            // Some gateways leave the status code out.
            OccupantPresence::Present if self.state.is_directed_to(sender) => {
                return Some(Entry::OwnOccupant(from));
            }
            OccupantPresence::Present => {
                let is_new = self.occupants.insert(occupant);
                let change = if is_new { OccupantChange::Arrival } else { OccupantChange::Update };
                return Some(Entry::Occupant(from, change));
            }
            OccupantPresence::Left { names_member: false } if self.occupants.may_contain(occupant) => {
                Entry::Occupant(from, OccupantChange::Departure)
            }
            OccupantPresence::Left { .. } => Entry::Occupant(from, OccupantChange::Update),
            OccupantPresence::Removed => Entry::OccupantEvent { from, nickname: None },
            OccupantPresence::Renamed(nickname) => {
                // Some clients list the new nickname at once.
                self.occupants.insert(OccupantHash { nickname: stable_hash(nickname), ..occupant });
                Entry::OccupantEvent { from, nickname: Some(nickname) }
            }
        };

        self.occupants.remove(occupant);
        Some(entry)
    }

    /// Counts the presence of an occupant for which the outbox has no space.
    pub(super) fn drop_occupant(&mut self, entry: Entry<'_>) {
        self.node.metrics.dropped(Dropped::OccupantsFull);
        if let Entry::Occupant(from, OccupantChange::Arrival) = entry
            && let Some(occupant) = hash_of(from)
        {
            self.occupants.remove(occupant);
        }
    }
}

fn hash_of(occupant: &str) -> Option<OccupantHash> {
    let (room, nickname) = occupant.split_once('/')?;
    Some(OccupantHash { room: stable_hash(room), nickname: stable_hash(nickname) })
}
