//! Lists the members and bans of a room.

use althing_modules::rooms::operator::{self, Membership};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;

use super::{RoomAffiliation, RoomMember, page_of, parse_cursor};
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// List a room's members and bans
///
/// Results are sorted by domain and name.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRoomMembers {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListRoomMembers {
    type Output = Page<RoomMember>;

    const SPEC: Spec = Spec::get("list_room_members", "/v1/rooms/{room}/members", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<RoomMember>, Error> {
        let room = call.room(&self.room)?;
        let after = parse_cursor(self.after.as_deref())?;
        operator::overview(call.node, &room).await?;
        Ok(page_of(operator::members(call.node, &room, after, self.limit.0).await?, item))
    }
}

/// Reads the affiliation that applies to one user, for the ejabberd API. This counts as `list_room_members`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct GetRoomAffiliation {
    pub(crate) room: String,
    pub(crate) user: String,
}

/// The result of [`GetRoomAffiliation`].
#[derive(Serialize, JsonSchema)]
pub(crate) struct FoundAffiliation {
    /// `None` if neither the user nor the user's domain has one.
    pub(crate) affiliation: Option<RoomAffiliation>,
}

impl Operation for GetRoomAffiliation {
    type Output = FoundAffiliation;

    const SPEC: Spec = ListRoomMembers::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<FoundAffiliation, Error> {
        let user = parse_address(&self.user)?.into_bare();
        let room = call.room(&self.room)?;
        operator::overview(call.node, &room).await?;

        let mut found = operator::member(call.node, &room, &user).await?.and_then(item);
        if found.is_none() {
            // The ban of a domain applies to its users who have no affiliation of their own.
            let domain = BareJid::from_parts(None, user.domain());
            found = operator::member(call.node, &room, &domain).await?.and_then(item);
        }
        Ok(FoundAffiliation { affiliation: found.map(|member| member.affiliation) })
    }
}

fn item(Membership { user, affiliation, nick, reason, .. }: Membership) -> Option<RoomMember> {
    let affiliation = match affiliation {
        Affiliation::Owner => RoomAffiliation::Owner,
        Affiliation::Admin => RoomAffiliation::Admin,
        Affiliation::Member => RoomAffiliation::Member,
        Affiliation::Outcast => RoomAffiliation::Outcast,
        Affiliation::None => return None,
    };
    Some(RoomMember { user: user.into_inner(), affiliation, nick, reason })
}
