//! Looks up a reported message, and the author of a reported private message. The caller checks who may read them.

use althing_engine::core::context::NodeContext;
use althing_proto::jid::{self, BareJid};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ReadRoomRows, RoomMessage, RoomPart, StorageError};

use super::operator::{OccupantDetails, RoomError};
use super::search::find_versions;
use super::stored;

/// All versions of the message `id` (XEP-0308), oldest first. There are none if the room does not have it.
pub(crate) async fn post_versions(
    node: &NodeContext,
    room: &BareJid,
    id: StanzaId,
) -> Result<Vec<RoomMessage>, StorageError> {
    let Some(message) = stored::message(node, room, id).await? else { return Ok(Vec::new()) };
    let mut versions = find_versions(node, room, &message).await?;
    versions.push(message);
    versions.sort_by_key(RoomMessage::number);
    Ok(versions)
}

/// The occupant or member who has this occupant id (XEP-0421). The id is a hash, so nobody else can be identified.
pub(crate) async fn find_by_occupant_id(
    node: &NodeContext,
    room: &BareJid,
    id: &str,
) -> Result<Option<BareJid>, RoomError> {
    let Some(settings) = stored::settings(node, room).await? else { return Ok(None) };
    let has_id = |user: &BareJid| settings.occupant_ids(user).contains(id);

    for row in node.storage.list(ReadRoomRows::new(room, RoomPart::Occupants)).await? {
        if let Some(client) = OccupantDetails::decode(&row.value)?.clients.first()
            && let Ok(client) = jid::parse(client)
            && has_id(&client.to_bare())
        {
            return Ok(Some(client.into_bare()));
        }
    }
    Ok(stored::members(node, room).await?.into_iter().map(|member| member.user).find(has_id))
}
