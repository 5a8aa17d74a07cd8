//! Adds a member to a room, changes its rights, or bans a user.

use althing_modules::rooms::operator::{self, Change, Update};

use super::{RoomAffiliation, parse_member};
use crate::operations::prelude::*;

/// Add a member, change an affiliation, or ban a user
///
/// A banned user is removed immediately, and invitations that were created before the ban no longer admit to the room.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutRoomMember {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// An account of this server, a user of another server, or a domain to ban.
    pub user: String,
    /// The affiliation.
    #[serde(default)]
    pub affiliation: RoomAffiliation,
    /// The nickname to reserve for the member. An empty string ends the reservation; by default it is unchanged.
    pub nick: Option<String>,
    /// The reason, which the occupants and the invited user see. Up to 1,024 bytes.
    pub reason: Option<String>,
    /// Whether the room sends an invitation, even to an existing member, so that the clients learn of the room. Invitations to offline
    /// users are stored.
    #[serde(default)]
    pub invite: bool,
}

/// A user's resulting affiliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredRoomMember {
    /// The normalized address of the user or domain.
    pub user: String,
    /// The affiliation.
    pub affiliation: RoomAffiliation,
}

impl Operation for PutRoomMember {
    type Output = StoredRoomMember;

    const SPEC: Spec = Spec::put("put_room_member", "/v1/rooms/{room}/members/{user}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"room": "team@conference.example.org", "user": "ann@example.org", "affiliation": "admin", "invite": true}"#);

    /// Adding members gives access to the room's messages.
    fn permission(&self) -> &'static str {
        if self.affiliation == RoomAffiliation::Outcast { "ban_from_room" } else { Self::SPEC.name }
    }

    async fn run(self, call: &Call<'_>) -> Result<StoredRoomMember, Error> {
        let PutRoomMember { room, user, affiliation, nick, reason, invite } = self;
        let room = call.room(&room)?;
        let user = parse_member(call, &user, affiliation.into())?;
        call.name_target(&user);
        let affiliations = [(user.clone(), affiliation.into())].into();
        let update = Update { affiliations, reason, invites: invite, ..Update::default() };
        let change = match nick {
            Some(nick) => Change::UpdateWithNick(update, nick),
            None => Change::Update(update),
        };
        operator::change(call.node, &room, &change, &call.caller.role).await?;
        super::changes::describe(&change).iter().for_each(|entry| call.name_change(entry));
        Ok(StoredRoomMember { user: user.into_inner(), affiliation })
    }
}
