//! The contact, groups and rooms that an invitation still offers, for its page and for a user who is about to accept it.

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{GroupName, Invitation, StorageError};

use super::standing;
use super::team::{self, InvitedRoom, JoinError};
use crate::rooms::operator::RoomError;

/// The parts of an invitation, without the groups and rooms that have ended or have removed somebody since.
pub struct Offer {
    /// The user whose contact the invitee becomes.
    pub contact: Option<BareJid>,
    /// The keys of the shared roster groups.
    pub(super) groups: Vec<String>,
    pub(super) rooms: Vec<OfferedRoom>,
}

pub(super) struct OfferedRoom {
    pub(super) room: InvitedRoom,
    /// Its name, or else the first part of its address.
    pub(super) title: String,
}

impl Offer {
    /// Reads what `invitation` offers now.
    ///
    /// # Errors
    /// The store does not respond.
    pub async fn read(node: &NodeContext, invitation: &Invitation) -> Result<Self, StorageError> {
        let mut groups = Vec::new();
        if !invitation.groups.is_empty() {
            groups = standing::read(node, invitation).await?.groups;
        }

        let mut rooms = Vec::new();
        for room in team::rooms_of(node, invitation).await? {
            let title = match room.read_name(node).await {
                Ok(name) if name.is_empty() => {
                    room.address.node().map(|part| part.as_str().to_owned()).unwrap_or_default()
                }
                Ok(name) => name,
                Err(JoinError::Room(RoomError::Storage(error))) => return Err(error),
                Err(error) => {
                    tracing::debug!(jid = %room.address, %error, "an invitation no longer offers a room");
                    continue;
                }
            };
            rooms.push(OfferedRoom { room, title });
        }
        Ok(Offer { contact: invitation.contact.clone(), groups, rooms })
    }

    /// Whether the invitation gives nothing but an account.
    pub(super) fn is_empty(&self) -> bool {
        self.contact.is_none() && self.groups.is_empty() && self.rooms.is_empty()
    }

    /// The names of the shared roster groups.
    pub fn group_names(&self) -> Vec<&str> {
        self.groups.iter().map(|key| GroupName::from_key(key).name).collect()
    }

    /// The addresses of the rooms.
    pub fn room_addresses(&self) -> Vec<&str> {
        self.rooms.iter().map(|offered| offered.room.address.as_str()).collect()
    }

    /// The names of the rooms.
    pub fn room_titles(&self) -> Vec<&str> {
        self.rooms.iter().map(|room| room.title.as_str()).collect()
    }
}
