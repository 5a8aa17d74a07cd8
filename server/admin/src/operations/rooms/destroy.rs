//! Destroys a room.

use althing_modules::rooms::operator::{self, Change};

use crate::operations::prelude::*;

/// Destroy a room
///
/// Its occupants are notified, and its members and archive are deleted. For `rooms.tombstone_days`, users cannot create a room
/// with this address, but the API can.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DestroyRoom {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The reason, which the occupants see. Up to 1,024 bytes.
    pub reason: Option<String>,
}

impl Operation for DestroyRoom {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("destroy_room", "/v1/rooms/{room}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"room": "team@conference.example.org", "reason": "The project has ended."}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let room = call.room(&self.room)?;
        let change = Change::Destroy { alternative: None, reason: self.reason };
        operator::change(call.node, &room, &change, &call.caller.role).await?;
        Ok(Changed { changed: true })
    }
}
