//! Describes a room.

use althing_modules::rooms::operator::{self, Options, Overview};
use althing_proto::jid::BareJid;
use althing_storage::MemberSummary;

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
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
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
    /// The options that `put_room` cannot set. An owner's client or an import can.
    pub rules: RoomRules,
}

/// A room's rules for nicknames and presence.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RoomRules {
    /// Whether occupants can change their nickname.
    allows_nick_change: bool,
    /// Whether a user who has reserved a nickname can use no other.
    enforces_reserved_nick: bool,
    /// Whether users can register with the room.
    allows_registration: bool,
    /// The roles whose presence the other occupants receive: `moderator`, `participant` or `visitor`.
    broadcast_roles: Vec<String>,
}

impl RoomRules {
    fn of(options: &Options) -> Self {
        RoomRules {
            allows_nick_change: options.allows_nick_change(),
            enforces_reserved_nick: options.enforces_reserved_nick(),
            allows_registration: options.allows_registration(),
            broadcast_roles: options.broadcast_roles().iter().map(|role| role.name().to_owned()).collect(),
        }
    }
}

impl Operation for GetRoom {
    type Output = Room;

    const SPEC: Spec = Spec::get("get_room", "/v1/rooms/{room}", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Room, Error> {
        let room = call.room(&self.room)?;
        let Overview { summary, subject, options } = operator::overview(call.node, &room).await?;
        let MemberSummary { owners, members } = operator::summarize_members(call.node, &room).await?;

        Ok(Room {
            room: summary.room,
            subject,
            rules: RoomRules::of(&options),
            options: options.into(),
            owners: owners.into_iter().map(BareJid::into_inner).collect(),
            members: members as usize,
            occupants: summary.occupants,
            messages: summary.messages,
        })
    }
}
