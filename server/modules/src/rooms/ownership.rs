//! Finds the rooms that would have no owner without a user.

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::ListRoomsOfUser;

use super::operator::{RoomError, members};
use super::room::Settings;
use super::stored;

/// A persistent room with a single owner.
#[derive(Debug)]
pub struct OwnedRoom {
    /// Its address.
    pub room: BareJid,
    /// Whether it survives the deletion of its owner.
    pub is_kept: bool,
}

/// The persistent rooms whose only owner is `user`.
///
/// # Errors
/// The store has failed.
pub async fn owned_rooms(node: &NodeContext, user: &BareJid) -> Result<Vec<OwnedRoom>, RoomError> {
    let mut owned = Vec::new();
    for room in node.storage.list(ListRoomsOfUser { user: user.clone(), after: None }).await? {
        owned.extend(examine(node, room, user).await?);
    }
    Ok(owned)
}

async fn examine(node: &NodeContext, room: BareJid, user: &BareJid) -> Result<Option<OwnedRoom>, RoomError> {
    let mut after = None;
    let mut is_owner = false;
    let mut has_others = false;
    loop {
        let page = members(node, &room, after, usize::MAX).await?;
        for member in page.entries {
            match (member.user == *user, member.affiliation == Affiliation::Owner) {
                (true, true) => is_owner = true,
                (true, false) | (false, true) => return Ok(None),
                (false, false) => has_others |= member.affiliation >= Affiliation::Member,
            }
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let settings = stored::settings(node, &room).await?.filter(Settings::is_in_use);
    let settings = settings.filter(|settings| is_owner && settings.options.is_persistent);
    Ok(settings.map(|settings| OwnedRoom { room, is_kept: has_others || !settings.needs_members() }))
}
