//! Lists the occupants of a room.

use althing_modules::rooms::operator::{self, OccupantDetails};
use althing_proto::muc::Role;

use super::{page_of, parse_cursor};
use crate::operations::prelude::*;

/// List a room's occupants
///
/// The occupants are sorted by nickname.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListOccupants {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A user who is in a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Occupant {
    /// The nickname.
    pub nick: String,
    /// The occupant's current role.
    pub role: OccupantRole,
    /// The full addresses of the clients that are in the room.
    pub clients: Vec<String>,
}

/// An occupant's role. A `moderator` can kick, a `participant` can write, and a `visitor` can only read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum OccupantRole {
    Moderator,
    Participant,
    Visitor,
}

impl Operation for ListOccupants {
    type Output = Page<Occupant>;

    const SPEC: Spec = Spec::get("list_occupants", "/v1/rooms/{room}/occupants", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Occupant>, Error> {
        let room = call.room(&self.room)?;
        let after = parse_cursor(self.after.as_deref())?;
        operator::overview(call.node, &room).await?;
        Ok(page_of(operator::occupants(call.node, &room, after, self.limit.0).await?, item))
    }
}

fn item(OccupantDetails { nick, role, clients }: OccupantDetails) -> Option<Occupant> {
    let role = match role {
        Role::Moderator => OccupantRole::Moderator,
        Role::Participant => OccupantRole::Participant,
        Role::Visitor => OccupantRole::Visitor,
        Role::None => return None,
    };
    Some(Occupant { nick, role, clients })
}
