//! Invitations that serve several people, or add them to rooms.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    GetInvitationTeams, GetPinnedRooms, Invitation, InvitationHash, InvitationTeam, StorageError,
};

use super::{InvitationError, standing};
use crate::pubsub::account_bookmarks::{AccountBookmarks, BookmarkChange};
use crate::pubsub::profile::PublishError;
use crate::rooms::operator::{self, Change, Incarnation, RoomError, Update};

/// A room's creation time comes from another node's clock, and advances by a microsecond with each commit.
const CREATION_TIME_TOLERANCE: Duration = Duration::from_mins(1);

/// Why an invitee has no membership or no bookmark.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error("the invitation's room has ended, and another room has its address")]
    Replaced,
    #[error("the room has removed or banned somebody since the invitation was created")]
    Outranked,
    #[error("the address is banned from the room")]
    Banned,
    #[error(transparent)]
    Room(#[from] RoomError),
    #[error(transparent)]
    Bookmark(#[from] PublishError),
}

/// The team properties of each invitation, in the same order. `None` for one that serves one person and has no rooms.
///
/// # Errors
/// The store does not respond.
pub async fn find_all(
    node: &NodeContext,
    hashes: Vec<InvitationHash>,
) -> Result<Vec<Option<InvitationTeam>>, StorageError> {
    node.storage.ask(GetInvitationTeams { hashes }).await
}

/// As [`find_all`], for one invitation.
///
/// # Errors
/// The store does not respond.
pub async fn find(node: &NodeContext, hash: InvitationHash) -> Result<Option<InvitationTeam>, StorageError> {
    Ok(find_all(node, vec![hash]).await?.pop().flatten())
}

/// The rooms that have these addresses now.
pub(super) async fn identify_rooms(
    node: &NodeContext,
    rooms: &[BareJid],
) -> Result<Vec<Incarnation>, InvitationError> {
    let mut found = Vec::new();
    for room in rooms {
        match operator::incarnation(node, room).await {
            Ok(incarnation) => found.push(incarnation),
            Err(RoomError::Storage(error)) => return Err(error.into()),
            // The room has ended since the caller checked it, and a retry says so.
            Err(_) => return Err(InvitationError::Unavailable),
        }
    }
    Ok(found)
}

/// The rooms of an invitation, whether or not they still exist.
pub(super) async fn rooms_of(
    node: &NodeContext,
    invitation: &Invitation,
) -> Result<Vec<InvitedRoom>, StorageError> {
    let addresses = find(node, invitation.hash).await?.map(|team| team.rooms).unwrap_or_default();
    let mut ids = Vec::new();
    let mut removals = Vec::new();
    if !addresses.is_empty() {
        ids = node.storage.ask(GetPinnedRooms { hash: invitation.hash }).await?;
        removals = standing::read(node, invitation).await?.room_removals;
    }

    let unpinned = Identity::CreatedBy(invitation.created.after(CREATION_TIME_TOLERANCE));
    let rooms = addresses.into_iter().enumerate().map(|(index, address)| InvitedRoom {
        address,
        identity: ids.get(index).copied().map_or(unpinned, Identity::Pinned),
        last_removal: removals.get(index).copied().flatten(),
    });
    Ok(rooms.collect())
}

/// Makes a new user a member of `rooms`, with bookmarks. The account already exists, so a failure is only logged.
pub(super) async fn join_rooms(node: &Arc<NodeContext>, user: &BareJid, rooms: &[InvitedRoom]) {
    for room in rooms {
        if let Err(error) = Box::pin(room.join(node, user)).await {
            tracing::warn!(
                jid = %room.address,
                %user,
                %error,
                "cannot add an invitee to a room: invite the user from a client, or in the console"
            );
        }
    }
}

/// How an invitation recognizes its room. Anyone can own a later room with the same address.
#[derive(Debug, Clone, Copy)]
enum Identity {
    Pinned(StanzaId),
    /// An invitation of an earlier release has no ids, but its rooms are older than itself.
    CreatedBy(Timestamp),
}

impl Identity {
    fn matches(self, room: &Incarnation) -> bool {
        match self {
            Identity::Pinned(id) => room.id == id,
            Identity::CreatedBy(time) => room.created <= time,
        }
    }
}

/// A room of an invitation.
pub(super) struct InvitedRoom {
    pub(super) address: BareJid,
    identity: Identity,
    /// The room's last removal before the invitation was created.
    last_removal: Option<Timestamp>,
}

impl InvitedRoom {
    /// The room's current name, which can be empty. It is an error if the invitation no longer admits to the room.
    pub(super) async fn read_name(&self, node: &NodeContext) -> Result<String, JoinError> {
        let current = operator::incarnation(node, &self.address).await?;
        if !self.identity.matches(&current) {
            return Err(JoinError::Replaced);
        }
        if current.last_removal != self.last_removal {
            return Err(JoinError::Outranked);
        }
        Ok(current.name)
    }

    /// The affiliation of `user`, or else that of the user's domain.
    pub(super) async fn affiliation_of(
        &self,
        node: &NodeContext,
        user: &BareJid,
    ) -> Result<Affiliation, RoomError> {
        let members = operator::all_members(node, &self.address).await?;
        let find = |address: &BareJid| members.iter().find(|it| it.user == *address).map(|it| it.affiliation);
        let found = find(user).or_else(|| find(&BareJid::from_parts(None, user.domain())));
        Ok(found.unwrap_or(Affiliation::None))
    }

    /// Makes `user` a member, with a bookmark.
    pub(super) async fn join(&self, node: &Arc<NodeContext>, user: &BareJid) -> Result<(), JoinError> {
        // In this order, a member who keeps accepting the invitation cannot undo a concurrent removal.
        let affiliation = self.affiliation_of(node, user).await?;
        // With a bookmark of a destroyed room, the user's client would create it again.
        let name = self.read_name(node).await?;

        // An affiliation can be older than the account. The invitation neither lifts a ban nor demotes anybody.
        if affiliation == Affiliation::Outcast {
            return Err(JoinError::Banned);
        }
        if affiliation < Affiliation::Member {
            let affiliations = [(user.clone(), Affiliation::Member)].into();
            let change = Change::Update(Update { affiliations, ..Update::default() });
            operator::change(node, &self.address, &change, "an invitation").await?;
        }

        // XEP-0402 §3: clients list the room, and join it when they log in. An existing bookmark keeps the user's title.
        let bookmarks = AccountBookmarks::of(node, user);
        let name = if bookmarks.has(&self.address).await? { None } else { Some(name) };
        let change = BookmarkChange { name, autojoin: Some(true), ..BookmarkChange::default() };
        bookmarks.put(&self.address, &change).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_of_an_earlier_release_refuses_a_younger_room() {
        let identity = Identity::CreatedBy(Timestamp::from_millis(100));
        for (created, is_same) in [(100, true), (101, false)] {
            let created = Timestamp::from_millis(created);
            let room = Incarnation {
                id: StanzaId::from_bytes([1; 16]),
                created,
                name: String::new(),
                last_removal: None,
            };
            assert_eq!(identity.matches(&room), is_same);
        }
    }
}
