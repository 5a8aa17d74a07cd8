//! Ends a membership in a room, or a ban.

use althing_modules::rooms::operator::{self, Change, RoomError, Update};
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;

use super::parse_member;
use crate::operations::prelude::*;

/// Remove a member or a ban
///
/// The user leaves a members-only room immediately. The last owner can be removed only from a room created through the API.
/// Invitations that were created before the removal of a member no longer admit to the room.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRoomMember {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The user, or a banned domain.
    pub user: String,
    /// The reason, which the occupants see. Up to 1,024 bytes.
    pub reason: Option<String>,
}

impl Operation for RemoveRoomMember {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_room_member", "/v1/rooms/{room}/members/{user}", Scope::RoomsWrite)
            .errors(&[ErrorKind::Conflict])
            .example(r#"{"room": "team@conference.example.org", "user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let room = call.room(&self.room)?;
        call.name_target(&self.user);
        let affiliations = [(parse_member(call, &self.user, Affiliation::None)?, Affiliation::None)].into();
        let change = Change::Update(Update { affiliations, reason: self.reason, ..Update::default() });
        let changed = match operator::change(call.node, &room, &change, &call.caller.role).await {
            Err(RoomError::Refused { condition: StanzaCondition::RegistrationRequired, .. }) => false,
            result => result.map(|()| true)?,
        };
        Ok(Changed { changed })
    }
}
