//! Lists, inspects and changes rooms for operators. Each node can do this for every room. Errors are texts for the operator.

use std::sync::Arc;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests;
use althing_engine::routing::rooms::requests::Request;
use althing_engine::routing::rooms::{host_of, is_room};
use althing_proto::form::FieldKind;
use althing_proto::jid::BareJid;
use althing_proto::muc::{Affiliation, Role};
use althing_storage::{GetAccount, ListRooms, RoomHead};

use super::options::{MAX_OCCUPANTS_OPTION, NO_LIMIT, Options, PREFIX};
use super::room::Settings;
pub use super::room::{Hat, Member};
use super::stored;

/// The name of the option with the password. Its value is never shown.
pub const PASSWORD_OPTION: &str = "roomsecret";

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
}

impl Change {
    /// The effect of the change, in a few words.
    #[must_use]
    pub const fn result(&self) -> &'static str {
        match self {
            Change::Create { .. } => "created",
            Change::Configure(_) => "configured",
            Change::Affiliate { .. } => "affiliation set",
            Change::SetHats { .. } => "hats set",
            Change::Kick { .. } => "occupant kicked",
            Change::Destroy { .. } => "destroyed",
        }
    }

    /// Checks what does not depend on the state of the room.
    fn check(&self) -> Result<(), String> {
        match self {
            Change::Create { options, .. } | Change::Configure(options) => {
                options.iter().try_for_each(RoomOption::check)
            }
            Change::SetHats { hats, .. } => hats
                .iter()
                .flat_map(|hat| [&hat.uri, &hat.title])
                .try_for_each(|text| check_text("a hat", text)),
            Change::Affiliate { user, affiliation, .. }
                if user.node().is_none() && *affiliation > Affiliation::None =>
            {
                Err(format!("{user} is a domain, which can only be banned: write a user as user@domain"))
            }
            Change::Affiliate { reason, .. }
            | Change::Kick { reason, .. }
            | Change::Destroy { reason, .. } => {
                check_text("the reason", reason.as_deref().unwrap_or_default())
            }
        }
    }
}

/// Refuses characters that no stanza can contain (XML 1.0 §2.2).
fn check_text(what: &str, text: &str) -> Result<(), String> {
    let is_legal =
        |character: &char| matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    match text.chars().find(|character| !is_legal(character)).map(u32::from) {
        Some(code) => Err(format!("{what} contains U+{code:04X}, which XML does not allow: remove it")),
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
    fn check(&self) -> Result<(), String> {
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
        Err(format!("{name} cannot be {value:?}: use {allowed}"))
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
    pub affiliations: Vec<Member>,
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

pub(super) fn check_address(node: &NodeContext, room: &BareJid) -> Result<(), String> {
    let config = node.config();
    match config.xmpp.domains.iter().find_map(|host| config.rooms_service(host)) {
        _ if is_room(node, room) => Ok(()),
        Some(service) => {
            Err(format!("{room} is no room of this server: their addresses look like NAME@{service}"))
        }
        None => {
            Err("this server has no rooms: rooms.service is off, or a component has their domain".to_owned())
        }
    }
}

/// The rooms after `after`, as many as fit into a page.
///
/// # Errors
/// The store does not answer.
pub async fn list(node: &NodeContext, after: Option<BareJid>) -> Result<RoomPage, String> {
    let page = node.storage.ask(ListRooms { after }).await.map_err(|error| error.to_string())?;
    let settings = try_join_all(page.rows.iter().map(|(room, _)| stored::settings(node, room)));
    let settings = settings.await.map_err(|error| error.to_string())?;
    let rooms = page.rows.iter().zip(settings);
    let rooms =
        rooms.filter_map(|((room, head), settings)| Some(summary(node, room, head, &settings?))).collect();
    Ok(RoomPage { rooms, next: page.rows.last().filter(|_| page.more).map(|(room, _)| room.clone()) })
}

/// Describes a room.
///
/// # Errors
/// There is no such room, or the store does not answer.
pub async fn inspect(node: &NodeContext, room: &BareJid) -> Result<RoomDetails, String> {
    check_address(node, room)?;
    let rows = stored::load(node, room).await.map_err(|error| error.to_string())?;
    let (head, settings) = rows.head.zip(rows.settings).ok_or_else(|| format!("{room} does not exist"))?;
    let fields =
        settings.options.form().fields.into_iter().filter(|field| field.kind != Some(FieldKind::TextPrivate));
    let options = fields.filter_map(|field| {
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
    let occupants = rows.occupants.iter().map(|occupant| OccupantDetails {
        nick: occupant.nick().to_owned(),
        role: occupant.role,
        clients: occupant.clients().map(ToString::to_string).collect(),
    });
    Ok(RoomDetails {
        summary: summary(node, room, &head, &settings),
        subject: settings.subject.map(|subject| subject.text).unwrap_or_default(),
        options: options.collect(),
        affiliations: rows.members,
        occupants: occupants.collect(),
    })
}

/// Changes a room, and notifies its occupants.
///
/// # Errors
/// The change is invalid, or the room refuses it or does not answer.
pub async fn change(node: &Arc<NodeContext>, room: &BareJid, change: &Change) -> Result<(), String> {
    check_address(node, room)?;
    change.check()?;
    // After a typing error, the room would belong to whoever registers that name.
    if let Change::Create { owner, .. } = change {
        let account = node.storage.ask(GetAccount { user: owner.clone() }).await;
        if account.map_err(|error| error.to_string())?.is_none() {
            return Err(format!("{owner} has no account: `althing user add` creates one"));
        }
    }
    let encoded = wire::encode(change).map_err(|error| error.to_string())?;
    requests::ask(node, room, Request::Operator(encoded.into())).await?;
    let (user, affiliation) = match change {
        Change::Create { owner: user, .. } | Change::SetHats { user, .. } => (Some(user.as_str()), None),
        Change::Affiliate { user, affiliation, .. } => (Some(user.as_str()), Some(affiliation.name())),
        Change::Kick { nick, .. } => (Some(nick.as_str()), None),
        Change::Configure(_) | Change::Destroy { .. } => (None, None),
    };
    tracing::info!(jid = %room, change = change.result(), user, affiliation, "room changed by an operator");
    Ok(())
}
