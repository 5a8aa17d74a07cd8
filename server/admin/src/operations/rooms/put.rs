//! Creates or changes a room.

use std::collections::BTreeMap;

use althing_modules::rooms::operator::{self, Change, RoomError, RoomOption, Update};
use althing_proto::stanza::StanzaCondition;

use super::{RoomAffiliation, RoomOptionChanges, parse_member};
use crate::operations::prelude::*;

/// Create or change a room
///
/// Options and members are set atomically. By default, a new room is private: only members can find and join it. It needs
/// no owner, and stays until it is destroyed, even without members. Its other options start with the server's `rooms.default_*` settings.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutRoom {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The options to set.
    #[serde(default)]
    pub options: RoomOptionChanges,
    /// Up to 100 members to add or change. Other members stay.
    #[serde(default)]
    pub members: Vec<NewRoomMember>,
    /// Whether the room sends an invitation to each listed member, even an existing one, so that the clients learn of the room.
    /// Invitations to offline users are stored.
    #[serde(default)]
    pub invite: bool,
    /// Whether to fail if the room exists. Otherwise this also changes a room that a user has created and owns.
    #[serde(default)]
    pub only_create: bool,
    /// Whether a new room starts as unlisted and members-only, with visible addresses. The default is true. With false, the
    /// server's `rooms.default_*` settings decide these options too. `options` take precedence in both cases.
    pub private: Option<bool>,
}

/// A member to add or change.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRoomMember {
    /// An account of this server, a user of another server, or a domain to ban.
    pub user: String,
    /// The affiliation.
    #[serde(default)]
    pub affiliation: RoomAffiliation,
}

/// A room that was created or changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredRoom {
    /// Its normalized address.
    pub room: String,
    /// False if it already existed.
    pub created: bool,
}

impl Operation for PutRoom {
    type Output = StoredRoom;

    const SPEC: Spec = Spec::put("put_room", "/v1/rooms/{room}", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"room": "team@conference.example.org", "options": {"name": "Team"}, "members": [{"user": "ann@example.org", "affiliation": "owner"}, {"user": "ben@example.org"}], "invite": true}"#);

    async fn run(self, call: &Call<'_>) -> Result<StoredRoom, Error> {
        self.store(call, Vec::new()).await
    }
}

impl PutRoom {
    /// Performs the operation, and also sets the fields `options` of the configuration form.
    pub(super) async fn store(
        self,
        call: &Call<'_>,
        mut options: Vec<RoomOption>,
    ) -> Result<StoredRoom, Error> {
        let room = call.room(&self.room)?;
        let mut affiliations = BTreeMap::new();
        for NewRoomMember { user, affiliation } in self.members {
            let member = parse_member(call, &user, affiliation.into())?;
            if affiliations.insert(member, affiliation.into()).is_some() {
                return Err(Error::invalid(format!("the list of members has {user} twice")));
            }
        }
        let creates = self.only_create
            || match operator::overview(call.node, &room).await {
                Err(RoomError::NoRoom(_)) => true,
                found => found.map(|_| false)?,
            };
        options.extend(self.options.into_fields());
        let update = Update { creates, options, affiliations, reason: None, invites: self.invite };

        let mut first_attempt = update.clone();
        if creates && self.private == Some(false) {
            let mut defaults = operator::site_options(&call.node.config());
            defaults.retain(|default| update.options.iter().all(|chosen| chosen.name != default.name));
            first_attempt.options.extend(defaults);
        }

        let role = &call.caller.role;
        let created = match operator::change(call.node, &room, &Change::Update(first_attempt), role).await {
            // Another request has created the room meanwhile.
            Err(RoomError::Refused { condition: StanzaCondition::Conflict, .. })
                if creates && !self.only_create =>
            {
                let change = Change::Update(Update { creates: false, ..update.clone() });
                operator::change(call.node, &room, &change, role).await.map(|()| false)?
            }
            result => result.map(|()| creates)?,
        };

        let change = Change::Update(Update { creates: created, ..update });
        super::changes::describe(&change).iter().for_each(|entry| call.name_change(entry));
        Ok(StoredRoom { room: room.into_inner(), created })
    }
}
