//! Chat rooms (XEP-0045), their members and occupants.

mod changes;
mod destroy;
mod form;
mod get;
mod kick;
mod list;
mod list_members;
mod list_occupants;
mod list_of_user;
mod mutes;
mod options;
mod purge;
mod put;
mod put_member;
mod remove_member;
mod remove_message;
pub mod subscribers;

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;

use althing_engine::auth::policy::{Privilege, privilege_of};
use althing_engine::core::context::NodeContext;
use althing_modules::rooms::operator::{self, Change, Listed, RoomError, RoomSummary};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;

use super::audit::{Outcome, Record};
use super::{Caller, parse_address};
use crate::operations::prelude::*;

pub use destroy::DestroyRoom;
pub(crate) use form::{GetRoomFields, PutRoomFields};
pub use get::{GetRoom, Room, RoomRules};
pub use kick::KickOccupant;
pub use list::ListRooms;
pub(crate) use list_members::GetRoomAffiliation;
pub use list_members::ListRoomMembers;
pub use list_occupants::{ListOccupants, Occupant, OccupantRole};
pub use list_of_user::ListUserRooms;
pub use mutes::{ListRoomMutes, MuteRoomUser, RoomMute, UnmuteRoomUser};
pub use options::{PrivateMessageSenders, RoomOptionChanges, RoomOptions};
pub use purge::{PreviewRoomPurge, PurgeRoomMessages, PurgedRoomMessages};
pub use put::{NewRoomMember, PutRoom, StoredRoom};
pub use put_member::{PutRoomMember, StoredRoomMember};
pub use remove_member::RemoveRoomMember;
pub use remove_message::RemoveRoomMessage;

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<PutRoom>(),
    Entry::of::<GetRoom>(),
    Entry::of::<ListRooms>(),
    Entry::of::<DestroyRoom>(),
    Entry::of::<PutRoomMember>(),
    Entry::of::<ListRoomMembers>(),
    Entry::of::<RemoveRoomMember>(),
    Entry::of::<ListOccupants>(),
    Entry::of::<KickOccupant>(),
    Entry::of::<MuteRoomUser>(),
    Entry::of::<ListRoomMutes>(),
    Entry::of::<UnmuteRoomUser>(),
    Entry::of::<PurgeRoomMessages>(),
    Entry::of::<PreviewRoomPurge>(),
    Entry::of::<RemoveRoomMessage>(),
    Entry::of::<ListUserRooms>(),
    Entry::of::<subscribers::AddRoomSubscribers>(),
    Entry::of::<subscribers::ListRoomSubscribers>(),
    Entry::of::<subscribers::RemoveRoomSubscriber>(),
    Entry::of::<subscribers::ListUserSubscriptions>(),
];

/// Maximum size of the key in a cursor, in bytes. No address or nickname is longer.
const MAX_CURSOR_BYTES: usize = 4_096;

/// A room in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedRoom {
    /// Its address.
    pub room: String,
    /// Its name. Can be empty.
    pub name: String,
    /// Whether it is in the list of public rooms.
    pub public: bool,
    /// Whether it stays when nobody is in it.
    pub persistent: bool,
    /// The number of nicknames that are in it now.
    pub occupants: u32,
    /// The number of its stored messages.
    pub messages: u64,
}

impl ListedRoom {
    /// Reads the options of a room that an operation has listed. Unlike [`get::GetRoom`], this does not read its members. `None` if
    /// the room has ended meanwhile.
    ///
    /// # Errors
    /// The store does not respond.
    pub async fn options(&self, node: &NodeContext) -> Result<Option<RoomOptions>, Error> {
        match operator::overview(node, &parse_address(&self.room)?.into_bare()).await {
            Ok(overview) => Ok(Some(overview.options.into())),
            Err(RoomError::NoRoom(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl From<RoomSummary> for ListedRoom {
    fn from(RoomSummary { room, name, occupants, messages, public, persistent, .. }: RoomSummary) -> Self {
        ListedRoom { room, name, public, persistent, occupants, messages }
    }
}

/// A user's long-lived affiliation with a room. An `owner` configures it, an `admin` changes its members, a `member` can
/// join, and an `outcast` is banned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum RoomAffiliation {
    Owner,
    Admin,
    #[default]
    Member,
    Outcast,
}

impl From<RoomAffiliation> for Affiliation {
    fn from(affiliation: RoomAffiliation) -> Self {
        match affiliation {
            RoomAffiliation::Owner => Affiliation::Owner,
            RoomAffiliation::Admin => Affiliation::Admin,
            RoomAffiliation::Member => Affiliation::Member,
            RoomAffiliation::Outcast => Affiliation::Outcast,
        }
    }
}

/// A member of a room, or a ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoomMember {
    /// The user, or a banned domain.
    pub user: String,
    /// The affiliation.
    pub affiliation: RoomAffiliation,
    /// The nickname that is reserved for the user, if any.
    pub nick: Option<String>,
    /// The reason that was given, if any.
    pub reason: Option<String>,
}

impl From<RoomError> for Error {
    fn from(error: RoomError) -> Self {
        Error::new(kind_of(&error), error)
    }
}

fn kind_of(error: &RoomError) -> ErrorKind {
    match error {
        RoomError::Invalid(_) => ErrorKind::Invalid,
        RoomError::NoRoom(_) | RoomError::NoAccount(_) => ErrorKind::NotFound,
        RoomError::Refused { condition, .. } => match condition {
            StanzaCondition::ItemNotFound => ErrorKind::NotFound,
            StanzaCondition::ResourceConstraint => ErrorKind::Full,
            StanzaCondition::InternalServerError => ErrorKind::Unavailable,
            StanzaCondition::BadRequest
            | StanzaCondition::JidMalformed
            | StanzaCondition::NotAcceptable
            | StanzaCondition::PolicyViolation => ErrorKind::Invalid,
            _ => ErrorKind::Conflict,
        },
        RoomError::Unanswered(_) => ErrorKind::Unknown,
        RoomError::Damaged(_) => ErrorKind::Internal,
        RoomError::Storage(error) => Error::from(error.clone()).kind,
    }
}

/// Changes a room for the command line or an ad-hoc command, which offer more than the API: hats, and all options of the
/// configuration form. The caller's rights are checked already. The audit log has the name of the closest API operation.
pub(crate) async fn change(
    node: &Arc<NodeContext>,
    caller: &Caller,
    room: &BareJid,
    change: &Change,
) -> Result<(), RoomError> {
    let (name, target) = match change {
        Change::Create { owner, .. } => (PutRoom::SPEC.name, Some(owner.as_str())),
        Change::Update(update) if update.creates => {
            (PutRoom::SPEC.name, update.affiliations.keys().next().map(|owner| owner.as_str()))
        }
        Change::Configure(_) | Change::Update(_) | Change::UpdateWithNick(..) => (PutRoom::SPEC.name, None),
        Change::Affiliate { user, affiliation: Affiliation::None, .. } => {
            (RemoveRoomMember::SPEC.name, Some(user.as_str()))
        }
        Change::Affiliate { user, .. } => (PutRoomMember::SPEC.name, Some(user.as_str())),
        Change::SetHats { user, .. } => ("set_room_hats", Some(user.as_str())),
        Change::Kick { nick, .. } => (KickOccupant::SPEC.name, Some(nick.as_str())),
        Change::Mute { mute, .. } => (MuteRoomUser::SPEC.name, Some(mute.user.as_str())),
        Change::Unmute(user) => (UnmuteRoomUser::SPEC.name, Some(user.as_str())),
        Change::Destroy { .. } => (DestroyRoom::SPEC.name, None),
        Change::Moderate { .. } | Change::Erase(_) => (PurgeRoomMessages::SPEC.name, None),
    };

    let record = Record::begin(node, caller, name);
    [room.as_str()].into_iter().chain(target).for_each(|target| record.name_target(&target));

    let result = Box::pin(operator::change(node, room, change, &caller.role)).await;
    if result.is_ok() {
        changes::describe(change).iter().for_each(|entry| record.name_change(entry));
    }
    let failure = result.as_ref().err().map(kind_of);
    record.finish(failure.map_or(Outcome::Done, Outcome::Failed)).await;
    result
}

/// Parses the user, of any server, or the domain that gets `affiliation`.
fn parse_member(call: &Call<'_>, text: &str, affiliation: Affiliation) -> Result<BareJid, Error> {
    let address = parse_address(text)?;
    if address.resource().is_some() {
        return Err(Error::invalid(format!("\"{text}\" has a resource; a member is user@domain")));
    }
    // A key can ban or remove anybody from its own rooms, but adds no accounts of other domains to them.
    let adds_account = affiliation >= Affiliation::Member && call.node.serves(address.domain().as_str());
    let user = address.into_bare();
    if adds_account || privilege_of(call.node, &user, &[]).is_some_and(Privilege::is_administrator) {
        call.need_account(&user)?;
    }
    Ok(user)
}

/// A page of the rooms of `domains`: all, or those of `member`. Cursors name only rooms of these domains.
async fn list_rooms(
    call: &Call<'_>,
    domains: &[String],
    member: Option<&BareJid>,
    after: Option<&str>,
    Limit(limit): Limit,
) -> Result<Page<ListedRoom>, Error> {
    let services = domains.iter().filter_map(|domain| call.node.config().rooms_service(domain));
    let mut starts: Vec<_> = services.filter_map(|service| BareJid::new(&service).ok()).collect();
    if let Some(after) = after {
        let after = call.room(after)?;
        let position = starts.iter().position(|service| service.domain() == after.domain());
        starts.splice(..=position.ok_or_else(invalid_cursor)?, [after]);
    }

    let mut items: Vec<ListedRoom> = Vec::new();
    for start in &starts {
        if items.len() == limit {
            return Ok(Page { next: items.last().map(|last| last.room.clone()), items });
        }
        let page = operator::list_service(call.node, member, start, limit - items.len()).await?;
        items.extend(page.rooms.into_iter().map(ListedRoom::from));
        if let Some(next) = page.next {
            return Ok(Page { items, next: Some(next.into_inner()) });
        }
    }
    Ok(Page { items, next: None })
}

fn invalid_cursor() -> Error {
    Error::invalid("`after` is not a `next` cursor from this list")
}

/// The key in a cursor of [`page_of`].
fn parse_cursor(after: Option<&str>) -> Result<Option<Bytes>, Error> {
    let Some(after) = after else { return Ok(None) };
    let key = BASE64_URL_SAFE_NO_PAD.decode(after).ok().filter(|key| key.len() <= MAX_CURSOR_BYTES);
    Ok(Some(key.ok_or_else(invalid_cursor)?.into()))
}

fn page_of<T, I>(listed: Listed<T>, item: impl FnMut(T) -> Option<I>) -> Page<I> {
    let next = listed.next.map(|key| BASE64_URL_SAFE_NO_PAD.encode(key));
    Page { items: listed.entries.into_iter().filter_map(item).collect(), next }
}
