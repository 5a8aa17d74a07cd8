//! PURE: removes a user from the rows of a room. `../erasure.rs` finds what there is to remove.

use serde::{Deserialize, Serialize};

use althing_proto::jid::BareJid;
use althing_proto::muc::{Role, Status};
use althing_storage::RoomMessage;

use super::occupants::Cause;
use super::{Handled, Room, Settings};

/// A part of the erasure of a user. Each fits into one step of the room. Fields never change, and new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Erasure {
    /// Replaces messages, without an announcement: each one would push another user's message out of a full archive.
    Messages {
        /// The user.
        user: BareJid,
        /// The user's occupant id. A later room with the same address has another one, and other messages with these numbers.
        occupant_id: String,
        /// The replacements.
        tombstones: Vec<RoomMessage>,
    },
    /// Removes the occupants and the mute of this user, and the subject if this user has set it.
    Presence(BareJid),
    /// Deletes the stored events up to this number.
    Events(u64),
}

impl Settings {
    pub(crate) fn has_subject_of(&self, user: &BareJid) -> bool {
        self.subject.as_ref().is_some_and(|subject| subject.user == *user)
    }
}

impl Room {
    pub(super) fn erase(&mut self, erasure: Erasure) -> Handled {
        match erasure {
            Erasure::Messages { user, occupant_id, tombstones } => {
                self.check_disk()?;
                let is_same_room = self.settings.occupant_ids(&user).contains(&occupant_id);
                if !is_same_room {
                    return Ok(());
                }

                for tombstone in tombstones {
                    self.history.retain(|other| other.number() != tombstone.number());
                    self.retracted.retain(|other| other.number() != tombstone.number());
                    // A withheld event has the original, and would bring it back into the accounts of subscribers.
                    self.draft.fan_out.withholding.retracted.push(tombstone.archived.id);
                    self.store_tombstone(tombstone);
                }
            }
            Erasure::Presence(user) => {
                let own = self.occupants.iter().filter(|(_, occupant)| occupant.user == user);
                for nick in own.map(|(nick, _)| nick.clone()).collect::<Vec<_>>() {
                    self.set_role(&nick, Role::None, &Cause::default().with(Status::Kicked));
                }
                self.delete_mute(&user);
                if self.settings.has_subject_of(&user) {
                    self.settings.subject = None;
                    self.draft.has_new_settings = true;
                    self.announce_removed_subject();
                }
            }
            Erasure::Events(number) => {
                self.journal.delete_through(number, &mut self.head, &mut self.draft.changes);
            }
        }
        Ok(())
    }
}
