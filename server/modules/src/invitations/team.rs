//! Invitations that serve several people, or add them to rooms.

use std::sync::Arc;

use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::{GetInvitationTeams, InvitationHash, InvitationTeam, StorageError};

use crate::pubsub::account_bookmarks::{AccountBookmarks, BookmarkFields};
use crate::pubsub::profile::PublishError;
use crate::rooms::operator::{self, Change, RoomError, Update};

/// Why an invitee has no membership or no bookmark.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("the address is banned from the room")]
    Banned,
    #[error(transparent)]
    Room(#[from] RoomError),
    #[error(transparent)]
    Bookmark(#[from] PublishError),
}

/// Whether all nodes can count the uses of an invitation.
#[must_use]
pub fn is_supported(node: &NodeContext) -> bool {
    node.storage.engine.supports(ProtocolFeature::TeamInvitations)
}

/// The team properties of each invitation, in the same order. `None` for one that serves one person and has no rooms.
///
/// # Errors
/// The store does not respond.
pub async fn find_all(
    node: &NodeContext,
    hashes: Vec<InvitationHash>,
) -> Result<Vec<Option<InvitationTeam>>, StorageError> {
    if !is_supported(node) {
        return Ok(vec![None; hashes.len()]);
    }
    node.storage.ask(GetInvitationTeams { hashes }).await
}

/// As [`find_all`], for one invitation.
///
/// # Errors
/// The store does not respond.
pub async fn find(node: &NodeContext, hash: InvitationHash) -> Result<Option<InvitationTeam>, StorageError> {
    Ok(find_all(node, vec![hash]).await?.pop().flatten())
}

/// Makes a new user a member of `rooms`, with bookmarks. The account already exists, so a failure is only logged.
pub(super) async fn join_rooms(node: &Arc<NodeContext>, user: &BareJid, rooms: &[BareJid]) {
    for room in rooms {
        if let Err(error) = Box::pin(join_room(node, user, room)).await {
            tracing::warn!(
                jid = %room,
                %user,
                %error,
                "cannot add an invitee to a room: invite the user from a client, or in the console"
            );
        }
    }
}

async fn join_room(node: &Arc<NodeContext>, user: &BareJid, room: &BareJid) -> Result<(), JoinError> {
    // With a bookmark of a destroyed room, the user's client would create it again.
    let name = operator::overview(node, room).await?.summary.name;
    let members = operator::all_members(node, room).await?;
    let affiliation_of =
        |address: &BareJid| members.iter().find(|it| it.user == *address).map(|it| it.affiliation);
    // An affiliation can be older than the account. The invitation neither lifts a ban nor demotes anybody.
    match affiliation_of(user).or_else(|| affiliation_of(&BareJid::from_parts(None, user.domain()))) {
        Some(Affiliation::Outcast) => return Err(JoinError::Banned),
        Some(affiliation) if affiliation >= Affiliation::Member => {}
        _ => {
            let affiliations = [(user.clone(), Affiliation::Member)].into();
            let change = Change::Update(Update { affiliations, ..Update::default() });
            operator::change(node, room, &change, "an invitation").await?;
        }
    }
    // XEP-0402 §3: clients list the room, and join it when they log in.
    let bookmark = BookmarkFields { name: Some(name), nick: None, autojoin: true };
    AccountBookmarks::of(node, user).put(room, &bookmark).await?;
    Ok(())
}
