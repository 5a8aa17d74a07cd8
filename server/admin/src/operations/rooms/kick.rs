//! Removes an occupant from a room.

use althing_modules::rooms::operator::{self, Change};

use crate::operations::prelude::*;

/// Kick an occupant
///
/// All clients with this nickname leave the room. They can rejoin, unless the user is banned, or is not a member of a
/// members-only room.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KickOccupant {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The nickname.
    pub nick: String,
    /// The reason, which the occupants see. Up to 1,024 bytes.
    pub reason: Option<String>,
}

impl Operation for KickOccupant {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("kick_occupant", "/v1/rooms/{room}/occupants/{nick}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"room": "team@conference.example.org", "nick": "Ben"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let room = call.room(&self.room)?;
        call.name_target(&self.nick);
        let change = Change::Kick { nick: self.nick, reason: self.reason };
        operator::change(call.node, &room, &change, &call.caller.role).await?;
        Ok(Changed { changed: true })
    }
}
