//! Lists, inspects and changes rooms for operators and applications. Each node can do this for every room.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_cluster::wire::{self, WireError};
use althing_engine::auth::sources;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::new_accounts::Lookup;
use althing_engine::routing::rooms::requests;
use althing_engine::routing::rooms::requests::Request;
use althing_engine::routing::rooms::{host_of, is_room};
use althing_proto::form::FieldKind;
use althing_proto::jid::BareJid;
use althing_proto::muc::{Affiliation, Role};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    GetAccount, GetMemberSummary, GetRoomHead, ListRooms, ListRoomsOfUser, MAX_SUMMARIZED_OWNERS,
    MemberSummary, PutMemberSummary, ReadRoomRows, RoomHead, RoomPart, StorageError,
};

use super::bot_access::{excluded_bots, exclusion_text};
use super::options::{MAX_OCCUPANTS_OPTION, NO_LIMIT, READ_ONLY_OPTION};
pub use super::options::{Options, PREFIX};
pub use super::room::Membership;
use super::room::Settings;
pub use super::room::{Erasure, Hat, Mute};
use super::stored::{self, Interruption};
use super::subscriptions::Subscriber;

/// The name of the option with the password. Its value is never shown.
pub const PASSWORD_OPTION: &str = "roomsecret";
/// Maximum number of affiliations in an [`Update`]. They have to fit into one commit.
pub const MAX_UPDATED_AFFILIATIONS: usize = 100;
/// Reading fewer affiliations than this is too cheap to store their summary.
const MIN_SUMMARIZED_AFFILIATIONS: usize = 200;

/// Why a room was not read or changed. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RoomError {
    /// An address or a value cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// There is no such room.
    #[error("{0} does not exist")]
    NoRoom(BareJid),
    /// A user of this server has no account.
    #[error("{0} has no account: `althing user add` creates one")]
    NoAccount(BareJid),
    /// The room has refused the change.
    #[error("{text}")]
    Refused {
        /// The condition that a client would get.
        condition: StanzaCondition,
        /// The reason.
        text: String,
    },
    /// The room has not answered, so the change may or may not be made.
    #[error("{0}")]
    Unanswered(String),
    /// A row cannot be decoded, or the change cannot be encoded.
    #[error("{0}")]
    Damaged(String),
    /// The store does not answer.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl RoomError {
    /// Whether the change was refused because the room has ended.
    pub fn is_room_gone(&self) -> bool {
        matches!(
            self,
            RoomError::Refused { condition: StanzaCondition::ItemNotFound | StanzaCondition::Gone, .. }
        )
    }
}

impl From<Interruption> for RoomError {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Store(error) => RoomError::Storage(error),
            other => RoomError::Damaged(other.to_string()),
        }
    }
}

impl From<WireError> for RoomError {
    fn from(error: WireError) -> Self {
        Interruption::from(error).into()
    }
}

/// Appends the condition to the text of a refusal. Nodes exchange only this text, and older ones show it as it is.
pub(super) fn with_condition(error: StanzaError) -> StanzaError {
    let name = error.condition.name();
    StanzaError::new(error.condition, format!("{} [{name}]", error.text.as_deref().unwrap_or(name)))
}

/// Reads a text of [`with_condition`].
fn read_refusal(text: &str) -> Option<RoomError> {
    let (text, name) = text.strip_suffix(']')?.rsplit_once(" [")?;
    Some(RoomError::Refused { condition: StanzaCondition::from_name(name)?, text: text.to_owned() })
}

/// A change of a room. Nodes of different releases exchange it: fields never change, and new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates a persistent room.
    Create {
        /// Its owner.
        owner: BareJid,
        /// Options that differ from the default.
        options: Vec<RoomOption>,
    },
    /// Changes these options.
    Configure(Vec<RoomOption>),
    /// Changes the affiliation of a user.
    Affiliate {
        /// The user, or a domain to ban.
        user: BareJid,
        /// The new affiliation.
        affiliation: Affiliation,
        /// The reason, which the occupants see.
        reason: Option<String>,
    },
    /// Replaces the hats of a member (XEP-0317).
    SetHats {
        /// The member.
        user: BareJid,
        /// The hats.
        hats: Vec<Hat>,
    },
    /// Removes an occupant.
    Kick {
        /// Its nickname.
        nick: String,
        /// The reason, which the occupants see.
        reason: Option<String>,
    },
    /// Destroys the room with its archive.
    Destroy {
        /// The room that the occupants should use instead.
        alternative: Option<BareJid>,
        /// The reason, which the occupants see.
        reason: Option<String>,
    },
    /// Changes options and affiliations together. Since version 5.
    Update(Update),
    /// Retracts messages in the name of the room, as many as fit into one of its steps. Since version 5.
    Moderate {
        /// Their ids.
        ids: Vec<StanzaId>,
        /// The reason, which the occupants see.
        reason: Option<String>,
    },
    /// A part of the erasure of a user. Since version 5.
    Erase(Erasure),
    /// An update of one member of an existing room, which also reserves a nickname. An empty one ends the reservation. Since
    /// version 6.
    UpdateWithNick(Update, String),
    /// Mutes a user, in place of an earlier mute. Since version 11.
    Mute {
        /// The user, and the end of the mute.
        mute: Mute,
        /// The reason, which the occupants see.
        reason: Option<String>,
    },
    /// Lifts a mute. If there is none, the refusal has the condition `unexpected-request`. Since version 11.
    Unmute(BareJid),
}

/// A change of a room's subscribers (MucSub). It travels in place of a [`Change`], with a number that no `Change`
/// has. Since version 9: fields never change, and new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionChange {
    /// Subscribes local users, all or none. Those without a membership get one that ends with the subscription.
    Subscribe(Vec<Subscriber>),
    /// Ends the subscription of a user, if there is one.
    Unsubscribe(BareJid),
}

impl SubscriptionChange {
    /// The first byte of the encoding. `AddedRequest` has the next number.
    const TAG: u8 = 249;

    /// `None` if the content of a [`Request::Operator`] is something else.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        wire::decode(bytes.strip_prefix(&[Self::TAG])?).ok()
    }
}

/// Changes that a room makes completely or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Whether this creates the room, as a private one that needs no owner and stays without members. If it exists, the
    /// refusal has the condition `conflict`.
    pub creates: bool,
    /// The options to set.
    pub options: Vec<RoomOption>,
    /// The new affiliations. If one is to end that does not exist, the refusal has the condition `registration-required`.
    pub affiliations: BTreeMap<BareJid, Affiliation>,
    /// Their reason, which occupants and invitees see.
    pub reason: Option<String>,
    /// Whether the room sends an invitation to each of these members, also to those who were members before.
    pub invites: bool,
}

impl Change {
    /// The effect of the change, in a few words.
    pub const fn result(&self) -> &'static str {
        match self {
            Change::Create { .. } | Change::Update(Update { creates: true, .. }) => "created",
            Change::Update(_) | Change::UpdateWithNick(..) => "updated",
            Change::Configure(_) => "configured",
            Change::Affiliate { .. } => "affiliation set",
            Change::SetHats { .. } => "hats set",
            Change::Kick { .. } => "occupant kicked",
            Change::Destroy { .. } => "destroyed",
            Change::Moderate { .. } => "messages removed",
            Change::Erase(_) => "user erased",
            Change::Mute { .. } => "user muted",
            Change::Unmute(_) => "user unmuted",
        }
    }

    /// Checks what does not depend on the state of the room.
    fn check(&self) -> Result<(), RoomError> {
        match self {
            Change::Create { options, .. } | Change::Configure(options) => {
                options.iter().try_for_each(RoomOption::check)
            }
            Change::SetHats { hats, .. } => hats
                .iter()
                .flat_map(|hat| [&hat.uri, &hat.title])
                .try_for_each(|text| check_text("a hat", text)),
            Change::Affiliate { user, affiliation, reason } => {
                check_affiliation(user, *affiliation)?;
                check_reason(reason.as_deref())
            }
            Change::Kick { reason, .. } | Change::Destroy { reason, .. } => check_reason(reason.as_deref()),
            Change::Moderate { reason, .. } => check_reason(reason.as_deref()),
            Change::Mute { mute: Mute { user, .. }, .. } if user.node().is_none() => {
                let text =
                    format!("{user} is a domain, which can only be banned: write a user as user@domain");
                Err(RoomError::Invalid(text))
            }
            Change::Mute { reason, .. } => check_reason(reason.as_deref()),
            Change::Erase(_) | Change::Unmute(_) => Ok(()),
            Change::UpdateWithNick(update, nick) => {
                check_text("the nickname", nick)?;
                Change::Update(update.clone()).check()
            }
            Change::Update(Update { options, affiliations, reason, .. }) => {
                if affiliations.len() > MAX_UPDATED_AFFILIATIONS {
                    let text = format!("one request can change at most {MAX_UPDATED_AFFILIATIONS} members");
                    return Err(RoomError::Invalid(text));
                }
                options.iter().try_for_each(RoomOption::check)?;
                affiliations.iter().try_for_each(|(user, new)| check_affiliation(user, *new))?;
                check_reason(reason.as_deref())
            }
        }
    }

    /// Whether it concerns a mute, or makes a room read-only. An older node would not say why it refuses that.
    fn needs_lasting_voice(&self) -> bool {
        let is_read_only = |option: &RoomOption| {
            option.name == READ_ONLY_OPTION && matches!(option.value.as_str(), "true" | "1")
        };
        match self {
            Change::Mute { .. } | Change::Unmute(_) => true,
            Change::Create { options, .. }
            | Change::Configure(options)
            | Change::Update(Update { options, .. }) => options.iter().any(is_read_only),
            _ => false,
        }
    }

    /// The users who must have an account. After a typing error, their rights would belong to whoever registers that name.
    fn needed_accounts(&self, node: &NodeContext) -> Vec<&BareJid> {
        match self {
            Change::Create { owner, .. } => vec![owner],
            Change::Mute { mute, .. } if node.serves(mute.user.domain().as_str()) => vec![&mute.user],
            Change::Update(update) | Change::UpdateWithNick(update, _) => {
                let members = update.affiliations.iter().filter(|(_, new)| **new >= Affiliation::Member);
                members.map(|(user, _)| user).filter(|user| node.serves(user.domain().as_str())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The users who get at least the rights of a member.
    fn new_members(&self) -> Vec<&BareJid> {
        match self {
            Change::Create { owner, .. } => vec![owner],
            Change::Affiliate { user, affiliation, .. } if *affiliation >= Affiliation::Member => vec![user],
            Change::Update(update) | Change::UpdateWithNick(update, _) => {
                let members = update.affiliations.iter().filter(|(_, new)| **new >= Affiliation::Member);
                members.map(|(user, _)| user).collect()
            }
            _ => Vec::new(),
        }
    }
}

fn check_affiliation(user: &BareJid, affiliation: Affiliation) -> Result<(), RoomError> {
    if user.node().is_none() && affiliation > Affiliation::None {
        let text = format!("{user} is a domain, which can only be banned: write a user as user@domain");
        return Err(RoomError::Invalid(text));
    }
    Ok(())
}

fn check_reason(reason: Option<&str>) -> Result<(), RoomError> {
    check_text("the reason", reason.unwrap_or_default())
}

/// Refuses characters that no stanza can contain (XML 1.0 §2.2).
fn check_text(what: &str, text: &str) -> Result<(), RoomError> {
    let is_legal =
        |character: &char| matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    match text.chars().find(|character| !is_legal(character)).map(u32::from) {
        Some(code) => Err(RoomError::Invalid(format!(
            "{what} contains U+{code:04X}, which XML does not allow: remove it"
        ))),
        None => Ok(()),
    }
}

/// An option of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomOption {
    /// The name of its field in the configuration form, without `muc#roomconfig_`.
    pub name: String,
    /// Its value. Several are separated by commas.
    pub value: String,
}

impl RoomOption {
    /// Checks the value. Unlike the errors of a form, the error names the choices, because an operator does not see them.
    fn check(&self) -> Result<(), RoomError> {
        let RoomOption { name, value } = self;
        check_text(name, value)?;
        let form = Options::default().accepted_form();
        let Some(field) = form.field(&format!("{PREFIX}{name}")) else { return Ok(()) };
        let choices: Vec<_> = field.options.iter().map(|(_, choice)| choice.as_str()).collect();
        let allowed = match field.kind {
            Some(FieldKind::Boolean) if !matches!(value.as_str(), "true" | "false" | "1" | "0") => {
                "true or false".to_owned()
            }
            Some(FieldKind::ListSingle) if !choices.is_empty() && !choices.contains(&value.as_str()) => {
                format!("one of {}", choices.join(", "))
            }
            Some(FieldKind::ListMulti)
                if !value.split_terminator(',').all(|part| choices.contains(&part)) =>
            {
                format!("some of {}", choices.join(","))
            }
            _ => return Ok(()),
        };
        Err(RoomError::Invalid(format!("{name} cannot be {value:?}: use {allowed}")))
    }
}

/// A room in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomSummary {
    /// Its address.
    pub room: String,
    /// Its name.
    pub name: String,
    /// The node that runs it when it is in use.
    pub node: String,
    /// The number of occupants.
    pub occupants: u32,
    /// The number of stored messages.
    pub messages: u64,
    /// Whether it is in the list of public rooms.
    pub public: bool,
    /// Whether it stays when it is empty.
    pub persistent: bool,
}

/// A page of the list of rooms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomPage {
    /// The rooms, sorted by service and name.
    pub rooms: Vec<RoomSummary>,
    /// The next page continues after this room; `None` for the last page.
    pub next: Option<BareJid>,
}

/// All about a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomDetails {
    /// Its entry in the list.
    pub summary: RoomSummary,
    /// Its subject.
    pub subject: String,
    /// Its configuration, without the password.
    pub options: Vec<RoomOption>,
    /// Its owners, admins, members and bans.
    pub affiliations: Vec<Membership>,
    /// Its occupants.
    pub occupants: Vec<OccupantDetails>,
}

/// An occupant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OccupantDetails {
    /// Its nickname.
    pub nick: String,
    /// Its role.
    pub role: Role,
    /// The real addresses of its clients.
    pub clients: Vec<String>,
}

/// A room without its lists.
#[derive(Debug)]
pub struct Overview {
    /// Its entry in the list.
    pub summary: RoomSummary,
    /// Its subject.
    pub subject: String,
    /// Its configuration.
    pub options: Options,
}

/// A part of the affiliations or occupants of a room.
#[derive(Debug)]
pub struct Listed<T> {
    /// The entries.
    pub entries: Vec<T>,
    /// The next part continues after this key; `None` for the last part.
    pub next: Option<Bytes>,
}

/// Destroys a room, even if its domain is no longer served. A room that has just ended is no error.
///
/// # Errors
/// The room refuses, or does not respond.
pub async fn destroy_with_domain(node: &Arc<NodeContext>, room: &BareJid) -> Result<(), RoomError> {
    let change = wire::encode(&Change::Destroy { alternative: None, reason: None })?;
    let Err(text) = requests::ask(node, room, Request::Operator(change.into())).await else { return Ok(()) };
    match read_refusal(&text) {
        Some(refusal) if refusal.is_room_gone() => Ok(()),
        Some(refusal) => Err(refusal),
        None => Err(RoomError::Unanswered(text)),
    }
}

fn summary(node: &NodeContext, room: &BareJid, head: &RoomHead, settings: &Settings) -> RoomSummary {
    let host = host_of(node, room);
    RoomSummary {
        room: room.to_string(),
        name: settings.options.name.clone(),
        node: if host == node.node_id { node.config().node.name.clone() } else { node.links.name(host) },
        occupants: head.occupants,
        messages: head.messages.end - head.messages.start,
        public: settings.options.is_public,
        persistent: settings.options.is_persistent,
    }
}

fn check_address(node: &NodeContext, room: &BareJid) -> Result<(), RoomError> {
    let config = node.config();
    let text = match config.xmpp.domains.iter().find_map(|host| config.rooms_service(host)) {
        _ if is_room(node, room) => return Ok(()),
        Some(service) => {
            format!("{room} is not a room on this server: room addresses look like NAME@{service}")
        }
        None => "this server has no rooms: rooms.service is off, or a component has their domain".to_owned(),
    };
    Err(RoomError::Invalid(text))
}

/// The rooms after `after`, as many as fit into a page.
///
/// # Errors
/// The store does not answer.
pub async fn list(node: &NodeContext, after: Option<BareJid>) -> Result<RoomPage, RoomError> {
    let page = node.storage.ask(ListRooms { after }).await?;
    summarize(node, page.rows, page.more).await
}

/// Up to `limit` rooms of one service: all, or those in which `member` has an affiliation other than a ban. `after` is the last
/// room of the previous page, or the service.
///
/// # Errors
/// The store does not answer.
pub async fn list_service(
    node: &NodeContext,
    member: Option<&BareJid>,
    after: &BareJid,
    limit: usize,
) -> Result<RoomPage, RoomError> {
    let is_of_service = |room: &BareJid| room.domain() == after.domain();
    let Some(user) = member else {
        let mut page = node.storage.ask(ListRooms { after: Some(after.clone()) }).await?;
        let has_more = shorten(&mut page.rows, page.more, limit, |(room, _)| is_of_service(room));
        return summarize(node, page.rows, has_more).await;
    };
    let mut page =
        node.storage.ask(ListRoomsOfUser { user: user.clone(), after: Some(after.clone()) }).await?;
    let has_more = shorten(&mut page.rows, page.more, limit, is_of_service);
    let heads = page.rows.iter().map(|room| node.storage.ask(GetRoomHead { room: room.clone() }));
    let heads = try_join_all(heads).await?.into_iter().map(Option::unwrap_or_default);
    summarize(node, page.rows.into_iter().zip(heads).collect(), has_more).await
}

/// Keeps the first rows that are wanted, up to `limit`. Returns whether more wanted ones may follow.
fn shorten<T>(rows: &mut Vec<T>, has_more: bool, limit: usize, is_wanted: impl Fn(&T) -> bool) -> bool {
    let wanted = rows.iter().take_while(|row| is_wanted(row)).count();
    let has_more = wanted > limit || has_more && wanted == rows.len();
    rows.truncate(wanted.min(limit));
    has_more
}

async fn summarize(
    node: &NodeContext,
    heads: Vec<(BareJid, RoomHead)>,
    has_more: bool,
) -> Result<RoomPage, RoomError> {
    let settings = try_join_all(heads.iter().map(|(room, _)| stored::settings(node, room))).await?;
    let rooms = heads.iter().zip(settings).filter_map(|((room, head), settings)| {
        Some(summary(node, room, head, &settings.filter(Settings::is_in_use)?))
    });
    let next = if has_more { heads.last().map(|(room, _)| room.clone()) } else { None };
    Ok(RoomPage { rooms: rooms.collect(), next })
}

/// Describes a room without reading its lists.
///
/// # Errors
/// There is no such room, or the store does not answer.
pub async fn overview(node: &NodeContext, room: &BareJid) -> Result<Overview, RoomError> {
    let (head, settings) = read_existing(node, room).await?;
    Ok(Overview {
        summary: summary(node, room, &head, &settings),
        subject: settings.subject.map(|subject| subject.text).unwrap_or_default(),
        options: settings.options,
    })
}

/// Tells a room from earlier and later rooms with the same address.
pub(crate) struct Incarnation {
    pub(crate) id: StanzaId,
    /// For a room of an earlier release, see [`RoomHead::created`].
    pub(crate) created: Timestamp,
    /// The room's name, which can be empty.
    pub(crate) name: String,
    /// See [`Settings::last_removal`].
    pub(crate) last_removal: Option<Timestamp>,
}

/// Identifies the room that has this address now.
pub(crate) async fn incarnation(node: &NodeContext, room: &BareJid) -> Result<Incarnation, RoomError> {
    let (head, settings) = read_existing(node, room).await?;
    let id = StanzaId::derived(&settings.secret, &[b"incarnation"]);
    let created = settings.created.unwrap_or_else(|| head.created());
    Ok(Incarnation { id, created, name: settings.options.name, last_removal: settings.last_removal })
}

async fn read_existing(node: &NodeContext, room: &BareJid) -> Result<(RoomHead, Settings), RoomError> {
    check_address(node, room)?;
    let head = node.storage.ask(GetRoomHead { room: room.clone() }).await?;
    let settings = stored::settings(node, room).await?.filter(Settings::is_in_use);
    head.zip(settings).ok_or_else(|| RoomError::NoRoom(room.clone()))
}

/// Up to `limit` affiliations of a room, sorted by domain and name.
///
/// # Errors
/// The store does not answer.
pub async fn members(
    node: &NodeContext,
    room: &BareJid,
    after: Option<Bytes>,
    limit: usize,
) -> Result<Listed<Membership>, RoomError> {
    read_part(node, room, RoomPart::Affiliations, after, limit, Membership::from_row).await
}

/// The affiliation that is stored for exactly this user or domain.
///
/// # Errors
/// The store does not answer.
pub async fn member(
    node: &NodeContext,
    room: &BareJid,
    user: &BareJid,
) -> Result<Option<Membership>, RoomError> {
    let page = node.storage.ask(ReadRoomRows::affiliations_from(room, user)).await?;
    let first = page.rows.first().map(|row| Membership::from_row(&row.value)).transpose()?;
    Ok(first.filter(|found| found.user == *user))
}

/// As [`members`], with all pages.
pub async fn all_members(node: &NodeContext, room: &BareJid) -> Result<Vec<Membership>, RoomError> {
    Ok(stored::members(node, room).await?)
}

/// The owners and the member count of a room. For a large room, the first call stores them, and the store keeps them up to date.
///
/// # Errors
/// There is no such room, or the store does not answer.
pub async fn summarize_members(node: &NodeContext, room: &BareJid) -> Result<MemberSummary, RoomError> {
    let is_supported = node.storage.engine.supports(ProtocolFeature::MemberSummaries);
    if is_supported && let Some(summary) = node.storage.ask(GetMemberSummary { room: room.clone() }).await? {
        return Ok(summary);
    }

    // The head comes first: its revision tells whether the affiliations have changed since.
    let (head, _) = read_existing(node, room).await?;
    let members = stored::members(node, room).await?;
    let is_large = members.len() >= MIN_SUMMARIZED_AFFILIATIONS;
    let mut summary = MemberSummary::default();
    for member in members {
        summary.add(member.user, member.affiliation);
    }

    if is_supported && is_large && summary.owners.len() <= MAX_SUMMARIZED_OWNERS {
        let change =
            PutMemberSummary { room: room.clone(), based_on: head.revision, summary: summary.clone() };
        if let Err(error) = node.storage.run(change).await {
            tracing::debug!(jid = %room, %error, "cannot store the summary of a room's members");
        }
    }
    Ok(summary)
}

/// Up to `limit` occupants of a room, sorted by nickname.
///
/// # Errors
/// The store does not answer.
pub async fn occupants(
    node: &NodeContext,
    room: &BareJid,
    after: Option<Bytes>,
    limit: usize,
) -> Result<Listed<OccupantDetails>, RoomError> {
    read_part(node, room, RoomPart::Occupants, after, limit, OccupantDetails::decode).await
}

/// Up to `limit` mutes of a room, sorted by domain and name.
///
/// # Errors
/// The store does not answer.
pub async fn mutes(
    node: &NodeContext,
    room: &BareJid,
    after: Option<Bytes>,
    limit: usize,
) -> Result<Listed<Mute>, RoomError> {
    if !stored::supports_mutes(node) {
        return Ok(Listed { entries: Vec::new(), next: None });
    }
    let mut listed = read_part(node, room, RoomPart::Mutes, after, limit, Mute::from_row).await?;
    // Only a running room deletes its expired mutes.
    listed.entries.retain(|mute| mute.is_in_effect(node.now()));
    Ok(listed)
}

async fn read_part<T>(
    node: &NodeContext,
    room: &BareJid,
    part: RoomPart,
    after: Option<Bytes>,
    limit: usize,
    decode: fn(&[u8]) -> Result<T, WireError>,
) -> Result<Listed<T>, RoomError> {
    let mut page = node.storage.ask(ReadRoomRows::after_key(room, part, after.unwrap_or_default())).await?;
    let has_more = shorten(&mut page.rows, page.more, limit, |_| true);
    let entries = page.rows.iter().map(|row| decode(&row.value)).collect::<Result<_, _>>()?;
    let next = if has_more { page.rows.pop().map(|row| row.key) } else { None };
    Ok(Listed { entries, next })
}

/// The options that an operator can set, without the password.
pub fn shown_options(options: &Options) -> Vec<RoomOption> {
    let fields = options.form().fields.into_iter().chain(options.occupant_rules.fields_in_effect());
    let fields = fields.filter(|field| field.kind != Some(FieldKind::TextPrivate));
    let shown = fields.filter_map(|field| {
        let mut value = field.values.join(",");
        if field.kind == Some(FieldKind::Boolean) {
            value = matches!(value.as_str(), "1" | "true").to_string();
        }
        let name = field.var?.strip_prefix(PREFIX)?.to_owned();
        if name == MAX_OCCUPANTS_OPTION && value == NO_LIMIT {
            value.clear();
        }
        Some(RoomOption { name, value })
    });
    shown.collect()
}

/// The options with which an [`Update`] creates a persistent room with the site's defaults, instead of a private one.
pub fn site_options(config: &Config) -> Vec<RoomOption> {
    let private = shown_options(&Options::default().into_private_group());
    let mut options = shown_options(&Options { is_persistent: true, ..Options::initial(config) });
    options.retain(|option| !private.contains(option));
    options
}

/// Describes a room.
///
/// # Errors
/// There is no such room, or the store does not answer.
pub async fn inspect(node: &NodeContext, room: &BareJid) -> Result<RoomDetails, RoomError> {
    check_address(node, room)?;
    let rows = stored::load(node, room).await?;
    let (head, settings) = rows.head.zip(rows.settings).ok_or_else(|| RoomError::NoRoom(room.clone()))?;
    Ok(RoomDetails {
        summary: summary(node, room, &head, &settings),
        subject: settings.subject.map(|subject| subject.text).unwrap_or_default(),
        options: shown_options(&settings.options),
        affiliations: rows.members,
        occupants: rows.occupants.iter().map(OccupantDetails::of).collect(),
    })
}

/// Changes a room, and notifies its occupants. The log names `role` as the author.
///
/// # Errors
/// The change is invalid, or the room refuses it or does not answer.
pub async fn change(
    node: &Arc<NodeContext>,
    room: &BareJid,
    change: &Change,
    role: impl Display,
) -> Result<(), RoomError> {
    check_address(node, room)?;
    change.check()?;
    if change.needs_lasting_voice() && !stored::supports_mutes(node) {
        let text = "mutes and read-only rooms are available once all nodes run this release".to_owned();
        return Err(RoomError::Refused { condition: StanzaCondition::NotAllowed, text });
    }
    check_isolation(node, room, &change.new_members())?;
    try_join_all(change.needed_accounts(node).into_iter().map(|user| check_account(node, user))).await?;
    check_bots(node, room, &change.new_members()).await?;

    if let Err(text) = requests::ask(node, room, Request::Operator(wire::encode(change)?.into())).await {
        return Err(read_refusal(&text).unwrap_or(RoomError::Unanswered(text)));
    }

    let (user, affiliation) = match change {
        Change::Create { owner: user, .. } | Change::SetHats { user, .. } => (Some(user.as_str()), None),
        Change::Affiliate { user, affiliation, .. } => (Some(user.as_str()), Some(affiliation.name())),
        Change::Mute { mute: Mute { user, .. }, .. } | Change::Unmute(user) => (Some(user.as_str()), None),
        Change::Kick { nick, .. } => (Some(nick.as_str()), None),
        Change::Configure(_)
        | Change::Destroy { .. }
        | Change::Update(_)
        | Change::UpdateWithNick(..)
        | Change::Moderate { .. }
        | Change::Erase(_) => (None, None),
    };
    let log = |change: &str, user: Option<&str>, affiliation: Option<&str>| {
        tracing::info!(jid = %room, change, user, affiliation, "room changed by {role}");
    };
    let (Change::Update(update) | Change::UpdateWithNick(update, _)) = change else {
        log(change.result(), user, affiliation);
        return Ok(());
    };
    if update.creates || !update.options.is_empty() {
        log(change.result(), None, None);
    }
    for (user, affiliation) in &update.affiliations {
        log("affiliation set", Some(user.as_str()), Some(affiliation.name()));
    }
    Ok(())
}

/// Changes the subscribers of a room. The log names `role` as the author.
///
/// # Errors
/// As for [`change`].
pub async fn change_subscriptions(
    node: &Arc<NodeContext>,
    room: &BareJid,
    change: &SubscriptionChange,
    role: impl Display,
) -> Result<(), RoomError> {
    check_address(node, room)?;
    let (result, users) = match change {
        SubscriptionChange::Subscribe(subscribers) => {
            check_subscribers(node, room, subscribers).await?;
            ("subscribed", users_of(subscribers))
        }
        SubscriptionChange::Unsubscribe(user) => ("unsubscribed", vec![user]),
    };
    let bytes = wire::encode(&(SubscriptionChange::TAG, change))?;
    if let Err(text) = requests::ask(node, room, Request::Operator(bytes.into())).await {
        return Err(read_refusal(&text).unwrap_or(RoomError::Unanswered(text)));
    }
    for user in users {
        tracing::info!(jid = %room, change = result, user = user.as_str(), "room changed by {role}");
    }
    Ok(())
}

fn users_of(subscribers: &[Subscriber]) -> Vec<&BareJid> {
    subscribers.iter().map(|subscriber| &subscriber.user).collect()
}

/// Checks what does not depend on the state of the room.
async fn check_subscribers(
    node: &Arc<NodeContext>,
    room: &BareJid,
    subscribers: &[Subscriber],
) -> Result<(), RoomError> {
    if subscribers.len() > MAX_UPDATED_AFFILIATIONS {
        let text = format!("one request can subscribe at most {MAX_UPDATED_AFFILIATIONS} users");
        return Err(RoomError::Invalid(text));
    }
    subscribers.iter().try_for_each(|subscriber| check_text("the nickname", &subscriber.nick))?;
    let users = users_of(subscribers);
    check_isolation(node, room, &users)?;
    let mut checks = Vec::new();
    for user in &users {
        if node.serves(user.domain().as_str()) {
            checks.push(check_account(node, user));
        }
    }
    try_join_all(checks).await?;
    check_bots(node, room, &users).await
}

fn check_isolation(node: &NodeContext, room: &BareJid, newcomers: &[&BareJid]) -> Result<(), RoomError> {
    let Some(user) = newcomers.iter().find(|user| node.separates(room, user)) else { return Ok(()) };
    let text = format!("domain isolation separates {user} from {room}");
    Err(RoomError::Refused { condition: StanzaCondition::NotAllowed, text })
}

/// Refuses a bot that would stop an encrypted group.
async fn check_bots(
    node: &Arc<NodeContext>,
    room: &BareJid,
    newcomers: &[&BareJid],
) -> Result<(), RoomError> {
    let newcomers = newcomers.iter().copied().cloned().collect();
    match excluded_bots(node, room, newcomers).await?.first() {
        Some(bot) => {
            Err(RoomError::Refused { condition: StanzaCondition::NotAllowed, text: exclusion_text(bot) })
        }
        None => Ok(()),
    }
}

/// Checks that `user` has an account. One whom a source of accounts knows gets it.
///
/// # Errors
/// It has none, or the store does not answer.
pub async fn check_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), RoomError> {
    if Box::pin(sources::provide(node, user)).await == Lookup::Unavailable {
        let condition = StanzaCondition::InternalServerError;
        return Err(RoomError::Refused { condition, text: sources::NO_ANSWER.to_owned() });
    }
    let account = node.storage.ask(GetAccount { user: user.clone() }).await?;
    account.map(drop).ok_or_else(|| RoomError::NoAccount(user.clone()))
}
