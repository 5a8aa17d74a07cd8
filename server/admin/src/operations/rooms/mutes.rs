//! Mutes users in a room, lifts their mutes, and lists them.

use std::time::Duration;

use althing_modules::rooms::operator::{self, Change, Mute, RoomError};
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;

use super::{page_of, parse_cursor, parse_member};
use crate::operations::prelude::*;

/// Maximum duration of a mute with an end: ten years.
const MAX_DURATION_S: u64 = 10 * 365 * 86_400;

/// A muted user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoomMute {
    /// The user.
    pub user: String,
    /// When the mute ends. Null if it lasts until it is lifted.
    pub muted_until: Option<Time>,
}

impl From<Mute> for RoomMute {
    fn from(Mute { user, until }: Mute) -> Self {
        RoomMute { user: user.into_inner(), muted_until: until.map(Time) }
    }
}

/// Mute a user in a room
///
/// The user can read but not post, even after rejoining. This replaces an earlier mute. Owners and admins cannot be muted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MuteRoomUser {
    /// The address of the room.
    pub room: String,
    /// A user of any server, who need not be a member.
    pub user: String,
    /// The duration in seconds. By default, the mute lasts until it is lifted.
    pub duration_s: Option<u64>,
    /// The reason, which the occupants see. Up to 1,024 bytes.
    pub reason: Option<String>,
}

impl Operation for MuteRoomUser {
    type Output = RoomMute;

    const SPEC: Spec = Spec::put("mute_room_user", "/v1/rooms/{room}/mutes/{user}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"room": "team@conference.example.org", "user": "ben@example.org", "duration_s": 3600}"#);

    async fn run(self, call: &Call<'_>) -> Result<RoomMute, Error> {
        let room = call.room(&self.room)?;
        let user = parse_member(call, &self.user, Affiliation::None)?;
        call.name_target(&user);
        if self.duration_s.is_some_and(|seconds| !(1..=MAX_DURATION_S).contains(&seconds)) {
            return Err(Error::invalid(
                "a mute can last from a second to ten years; without a duration, it lasts until it is lifted",
            ));
        }

        let until = self.duration_s.map(|seconds| call.node.now().after(Duration::from_secs(seconds)));
        let mute = Mute { user, until };
        let change = Change::Mute { mute: mute.clone(), reason: self.reason };
        operator::change(call.node, &room, &change, &call.caller.role).await?;
        Ok(mute.into())
    }
}

/// Lift a mute
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnmuteRoomUser {
    /// The address of the room.
    pub room: String,
    /// The user.
    pub user: String,
}

impl Operation for UnmuteRoomUser {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("unmute_room_user", "/v1/rooms/{room}/mutes/{user}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"room": "team@conference.example.org", "user": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let room = call.room(&self.room)?;
        let user = parse_member(call, &self.user, Affiliation::None)?;
        call.name_target(&user);
        let changed = match operator::change(call.node, &room, &Change::Unmute(user), &call.caller.role).await
        {
            Err(RoomError::Refused { condition: StanzaCondition::UnexpectedRequest, .. }) => false,
            result => result.map(|()| true)?,
        };
        Ok(Changed { changed })
    }
}

/// List a room's muted users
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRoomMutes {
    /// The address of the room.
    pub room: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListRoomMutes {
    type Output = Page<RoomMute>;

    const SPEC: Spec = Spec::get("list_room_mutes", "/v1/rooms/{room}/mutes", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<RoomMute>, Error> {
        let room = call.room(&self.room)?;
        let after = parse_cursor(self.after.as_deref())?;
        operator::overview(call.node, &room).await?;
        let mutes = operator::mutes(call.node, &room, after, self.limit.0).await?;
        Ok(page_of(mutes, |mute| Some(mute.into())))
    }
}
