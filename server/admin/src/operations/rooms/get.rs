//! Describes a room.

use althing_modules::rooms::operator::{self, Overview};
use althing_proto::muc::Affiliation;

use super::RoomOptions;
use crate::operations::prelude::*;

/// Get a room
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetRoom {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
}

/// A room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Room {
    /// Its address.
    pub room: String,
    /// Its subject. Can be empty.
    pub subject: String,
    /// Its options.
    pub options: RoomOptions,
    /// Its owners.
    pub owners: Vec<String>,
    /// The number of its members, with owners and admins.
    pub members: usize,
    /// The number of nicknames that are in it now.
    pub occupants: u32,
    /// The number of its stored messages.
    pub messages: u64,
}

impl Operation for GetRoom {
    type Output = Room;

    const SPEC: Spec = Spec::get("get_room", "/v1/rooms/{room}", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Room, Error> {
        let room = call.room(&self.room)?;
        let Overview { summary, subject, options } = operator::overview(call.node, &room).await?;
        let (mut owners, mut members) = (Vec::new(), 0);
        for member in operator::all_members(call.node, &room).await? {
            members += usize::from(member.affiliation >= Affiliation::Member);
            if member.affiliation == Affiliation::Owner {
                owners.push(member.user.into_inner());
            }
        }
        let (occupants, messages) = (summary.occupants, summary.messages);
        Ok(Room {
            room: summary.room,
            subject,
            options: options.into(),
            owners,
            members,
            occupants,
            messages,
        })
    }
}
