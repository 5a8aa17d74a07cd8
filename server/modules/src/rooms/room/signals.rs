//! PURE: the markers (XEP-0333), receipts (XEP-0184) and chat states (XEP-0085) that only their sender gets.
//!
//! Each reader of a post sends a marker. If each marker went to everybody, a post would cost the square of its readers. So a large
//! room neither broadcasts nor stores such signals, and no room does that for a visitor. Neither is an error, which clients would
//! show as a lost message.

use althing_base::rules::delivery_rules::is_archived_in_room;
use althing_base::rules::room_events::Notice;
use althing_base::rules::shared_stanza::SharedStanza;
use althing_engine::routing::rooms::rates::{count_receivers, is_signal};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{Affiliation, Role};
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::Element;

use super::occupants::Occupant;
use super::{MAX_ID_BYTES, Room, Sender};
use crate::inbox::unread::marked_id;

/// A marker that the archive does not have, so that its reader needs a stored position.
pub(crate) struct ReadMark {
    pub(crate) reader: BareJid,
    /// The id of the last message that was read.
    pub(crate) id: String,
}

impl Room {
    /// Whether only the sender, who has this role, gets a message to all occupants.
    pub(super) fn is_private_signal(&self, message: &Element, role: Role) -> bool {
        is_signal(message) && (role < Role::Participant || self.is_large())
    }

    fn is_large(&self) -> bool {
        let limit = self.facts.config.rooms.signal_members;
        self.occupants.len() > limit
            || self.members.values().filter(|member| !member.is_banned()).nth(limit).is_some()
    }

    /// How many occupants get a stanza to the room, at most.
    pub(crate) fn count_receivers(&self, stanza: &Stanza) -> usize {
        count_receivers(stanza, self.occupants.len(), &self.facts.config.rooms)
    }

    /// Sends a signal to the clients that share the sender's `address`. They take such a marker as "read on another device".
    pub(super) fn return_signal(&mut self, sender: &Sender, address: Jid, signal: Element) {
        self.record_read_mark(sender, &signal);

        let occupant = address.resource().and_then(|nick| self.occupants.get(nick.as_str()));
        let clients: Vec<Jid> = occupant.into_iter().flat_map(Occupant::clients).cloned().collect();
        let echo = Stanza::from_parts(Kind::Message(MessageType::Groupchat), Some(address), None, signal);
        let echo = SharedStanza::from(echo);
        for client in &clients {
            self.notify(client, Notice::Stanzas(vec![echo.clone()]));
        }
    }

    /// The sender's node has stored no position if it expects the marker in the archive (`is_marker_enough` in `displayed.rs`).
    fn record_read_mark(&mut self, sender: &Sender, signal: &Element) {
        let Some(id) = marked_id(signal).filter(|id| id.len() <= MAX_ID_BYTES) else { return };
        let was_expected = sender.session.is_some() && is_archived_in_room(signal);
        // Only members have positions.
        if was_expected && self.is_archived() && self.affiliation(&sender.user) >= Affiliation::Member {
            self.draft.read_marks.push(ReadMark { reader: sender.user.clone(), id: id.to_owned() });
        }
    }
}
