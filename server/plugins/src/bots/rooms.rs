//! The rooms of a bot. An invitation is stored in its account, so that each new session enters the room again.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use althing_engine::core::context::NodeContext;
use althing_engine::core::rights::JOIN_ONLY;
use althing_engine::routing::messages::stored_messages::random_id;
use althing_engine::routing::messages::submission::{Submission, submit};
use althing_engine::routing::rooms::is_room;
use althing_modules::rooms::bot_access::{excluded_bots, exclusion_text};
use althing_modules::rooms::operator::{self, Change, RoomError};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{Affiliation, Status};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza, StanzaCondition};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{DeletePrivate, ListPrivate, ListRoomsOfUser, PutPrivate, StorageError};

use super::Bot;
use super::session::Profile;

/// The namespace of the private rows: a [`Membership`] in JSON for each room.
const ROOMS: &str = "urn:althing:bot:rooms";
/// Maximum number of a bot's rooms that one user or one remote server has invited it to. Administrators are exempt.
const MAX_ROOMS_PER_INVITER: usize = 20;

#[derive(Serialize, Deserialize)]
struct Membership {
    /// A local account, or a remote domain.
    inviter: String,
    password: Option<String>,
}

struct Invitation {
    room: BareJid,
    inviter: Jid,
    password: Option<String>,
    /// Whether it comes from the room, which has checked the inviter.
    is_mediated: bool,
}

impl Invitation {
    /// PURE: reads a mediated invitation (XEP-0045 §7.8.2) or a direct one (XEP-0249).
    fn parse(stanza: &Stanza, is_from_room: bool) -> Option<Self> {
        if !matches!(stanza.kind(), Kind::Message(MessageType::Normal | MessageType::Chat)) {
            return None;
        }
        let from = stanza.from()?;
        let message = stanza.element();

        let mediated = message.get_child("x", ns::MUC_USER);
        if let Some((x, invite)) = mediated.and_then(|x| Some((x, x.get_child("invite", ns::MUC_USER)?))) {
            let inviter = if is_from_room {
                invite.attr("from").and_then(|inviter| Jid::new(inviter).ok())
            } else {
                None
            };
            let password = x.get_child("password", ns::MUC_USER).map(Element::text);
            let inviter = inviter.unwrap_or_else(|| from.clone());
            return Some(Invitation { room: from.to_bare(), inviter, password, is_mediated: is_from_room });
        }

        let direct = message.get_child("x", ns::DIRECT_INVITATION)?;
        let room = BareJid::new(direct.attr("jid")?).ok()?;
        let password = direct.attr("password").map(str::to_owned);
        Some(Invitation { room, inviter: from.clone(), password, is_mediated: false })
    }
}

async fn memberships(
    node: &NodeContext,
    bot: &BareJid,
) -> Result<BTreeMap<BareJid, Membership>, StorageError> {
    let mut rooms = BTreeMap::new();
    for (key, value) in node.storage.list(ListPrivate::of(bot, ROOMS, usize::MAX)).await? {
        match (BareJid::new(&key), serde_json::from_slice(&value)) {
            (Ok(room), Ok(membership)) => drop(rooms.insert(room, membership)),
            _ => warn!(jid = %bot, to = key, "a bot's stored invitation is corrupt: invite the bot again"),
        }
    }
    Ok(rooms)
}

/// Whether a user is an occupant of a room, or at least a member. This reads the store, so the room need not be running.
async fn belongs_to(node: &NodeContext, room: &BareJid, user: &BareJid) -> Result<bool, RoomError> {
    let mut after = None;
    loop {
        let page = operator::occupants(node, room, after, usize::MAX).await?;
        let mut clients = page.entries.iter().flat_map(|occupant| &occupant.clients);
        if clients.any(|client| client.split('/').next() == Some(user.as_str())) {
            return Ok(true);
        }
        after = page.next;
        if after.is_none() {
            let members = operator::all_members(node, room).await?;
            return Ok(members.iter().any(|it| it.user == *user && it.affiliation >= Affiliation::Member));
        }
    }
}

/// Accepts or declines an invitation. Returns `false` if the message is not one. After an error, it stays in the inbox.
pub(super) async fn accept_invitation(
    node: &Arc<NodeContext>,
    bot: &Bot,
    stanza: &Stanza,
) -> Result<bool, StorageError> {
    let is_from_room = stanza.from().is_some_and(|from| from.is_bare() && is_room(node, from));
    let Some(Invitation { room, inviter, password, is_mediated }) = Invitation::parse(stanza, is_from_room)
    else {
        return Ok(false);
    };
    let decline = |reason: &str| {
        bot.plugin
            .diagnostics
            .log(true, &format!("{} has declined an invitation to {room}: {reason}", bot.user));
        Ok(true)
    };

    if room.node().is_none() || !is_room(node, &room) || !bot.plugin.covers(&node.config(), &room) {
        return decline("it is not a room of this server in one of the plug-in's domains");
    }

    let user = inviter.to_bare();
    let service = room.domain().as_str();
    let is_admin = node.is_admin_of(&user, service);
    // The API sends direct invitations from the domain that the room belongs to.
    let is_server = node.serves(user.as_str())
        && node.config().rooms_service(user.as_str()).is_some_and(|own| own == service);
    let is_trusted = is_mediated || is_server || node.is_service_admin(&inviter, service);
    // A remote server can make up any number of users.
    let inviter = if node.is_remote(&inviter) { inviter.domain().to_string() } else { user.to_string() };

    let rooms = memberships(node, &bot.user).await?;
    if rooms.contains_key(&room) {
        // The room has not checked the password of a direct invitation, and a wrong one would lock the bot out.
        if !is_mediated {
            return Ok(true);
        }
    } else if rooms.len() >= node.config().rooms.joined_per_session {
        return decline("it has reached rooms.joined_per_session");
    } else if !is_admin && rooms.values().filter(|it| it.inviter == inviter).count() >= MAX_ROOMS_PER_INVITER
    {
        return decline(&format!("{inviter} has already invited it to {MAX_ROOMS_PER_INVITER} rooms"));
    }

    if !is_trusted {
        match belongs_to(node, &room, &user).await {
            Ok(true) => {}
            Ok(false) => return decline(&format!("{user} is neither an occupant nor a member of the room")),
            Err(RoomError::Storage(error)) => return Err(error),
            Err(error) => return decline(&error.to_string()),
        }
    }
    // The room has checked a mediated invitation.
    if !is_mediated && !excluded_bots(node, &room, vec![bot.user.clone()]).await?.is_empty() {
        if !is_server {
            tell(node, bot, user, &exclusion_text(&bot.user)).await;
        }
        return decline("the group has recent encrypted messages");
    }

    let value = serde_json::to_vec(&Membership { inviter, password }).unwrap_or_default();
    let row =
        PutPrivate { user: bot.user.clone(), namespace: ROOMS.to_owned(), key: room.to_string(), value };
    match node.storage.run(row).await {
        Err(StorageError::TooLarge { .. }) => return decline("the password is too long"),
        result => result?,
    }
    bot.invited.notify_one();
    Ok(true)
}

/// Sends a chat message from the bot to an inviter.
async fn tell(node: &Arc<NodeContext>, bot: &Bot, inviter: BareJid, text: &str) {
    let Some(id) = random_id(node) else { return };
    let kind = MessageType::Chat;
    let body = Element::builder("body", ns::CLIENT).append(text);
    let mut message = Element::builder("message", ns::CLIENT).append(body).build();
    message.set(name!("id"), id.to_string());
    message.set(name!("type"), kind.name());
    let stanza =
        Stanza::from_parts(Kind::Message(kind), Some(bot.user.clone().into()), Some(inviter.into()), message);
    let submission =
        Submission { stanza, id, application: bot.plugin.head.id, key: None, is_delivered: false };
    if let Err(error) = Box::pin(submit(node, submission)).await {
        bot.plugin
            .diagnostics
            .log(true, &format!("{} cannot explain why it declines an invitation: {error}", bot.user));
    }
}

/// Ends all memberships of a bot, and forgets its invitations.
pub(super) async fn leave_all(node: &Arc<NodeContext>, bot: &BareJid) -> Result<(), RoomError> {
    let change = Change::Affiliate { user: bot.clone(), affiliation: Affiliation::None, reason: None };
    for room in node.storage.list(ListRoomsOfUser { user: bot.clone(), after: None }).await? {
        match Box::pin(operator::change(node, &room, &change, "the removal of a plug-in")).await {
            Ok(()) => {}
            // A temporary room ends when the bot leaves it last.
            Err(error) if error.is_room_gone() => {}
            Err(error @ (RoomError::Storage(_) | RoomError::Unanswered(_))) => return Err(error),
            // For example, the bot is the only owner. A retry would fail again, and the plug-in could never be removed.
            Err(error) => warn!(jid = %bot, to = %room, %error, "a removed bot stays a member of a room"),
        }
    }
    for room in memberships(node, bot).await?.into_keys() {
        let row = DeletePrivate { user: bot.clone(), namespace: ROOMS.to_owned(), key: room.to_string() };
        node.storage.run(row).await?;
    }
    Ok(())
}

/// The nickname that the bot asks for first.
pub(super) fn nick(bot: &Bot) -> &str {
    bot.name.as_deref().unwrap_or_else(|| local_part(&bot.user))
}

fn local_part(user: &BareJid) -> &str {
    user.node().map_or("", |name| name.as_str())
}

fn has_status(presence: &Stanza, status: Status) -> bool {
    let x = presence.element().get_child("x", ns::MUC_USER);
    let code = (status as u16).to_string();
    x.into_iter()
        .flat_map(Element::children)
        .any(|child| child.name() == "status" && child.attr("code") == Some(&code))
}

/// Whether a stanza from a room is the recipient's own presence, or the refusal of it.
pub(super) fn is_about_self(stanza: &Stanza) -> bool {
    match stanza.kind() {
        Kind::Presence(PresenceType::Error) => true,
        Kind::Presence(_) => has_status(stanza, Status::OwnPresence),
        _ => false,
    }
}

/// The bot as an occupant of one room.
#[derive(Default)]
struct Occupant {
    password: Option<String>,
    has_joined: bool,
    /// How many nicknames belonged to others.
    conflicts: u32,
    /// Whether the room has refused the display name as a nickname.
    is_name_refused: bool,
}

/// The rooms of one session.
pub(super) struct Occupancy<'a> {
    node: &'a NodeContext,
    bot: &'a Profile,
    occupants: BTreeMap<BareJid, Occupant>,
    /// Whether the store may have more rooms.
    is_outdated: bool,
}

impl<'a> Occupancy<'a> {
    pub(super) fn new(node: &'a NodeContext, bot: &'a Profile) -> Self {
        Occupancy { node, bot, occupants: BTreeMap::new(), is_outdated: true }
    }

    /// The requests to enter the rooms that the bot is missing from.
    pub(super) async fn joins(&mut self, was_invited: bool) -> Vec<Element> {
        self.is_outdated |= was_invited;
        if self.is_outdated {
            match memberships(self.node, &self.bot.user).await {
                Ok(rooms) => {
                    for (room, Membership { password, .. }) in rooms {
                        self.occupants.entry(room).or_default().password = password;
                    }
                    self.is_outdated = false;
                }
                Err(error) => debug!(jid = %self.bot.user, %error, "cannot read a bot's rooms; retrying"),
            }
        }
        self.occupants
            .iter()
            .filter(|(_, occupant)| !occupant.has_joined)
            .map(|(room, occupant)| occupant.join(self.bot, room))
            .collect()
    }

    /// Handles presence that is [about the bot](is_about_self). Returns the next request, if it is due immediately.
    pub(super) async fn update(&mut self, presence: &Stanza) -> Option<Element> {
        let room = presence.from()?.to_bare();
        let occupant = self.occupants.get_mut(&room)?;
        // Each invitation repeats the unanswered requests, so a nickname can be refused again after the bot has given it up.
        let refuses_nick = matches!(
            presence.error_condition(),
            Some(StanzaCondition::Conflict | StanzaCondition::JidMalformed)
        );
        if refuses_nick && presence.from() != Jid::new(&occupant.address(self.bot, &room)).ok().as_ref() {
            return None;
        }

        occupant.has_joined = presence.kind() == Kind::Presence(PresenceType::Available);
        let is_destroyed = || {
            presence
                .element()
                .get_child("x", ns::MUC_USER)
                .is_some_and(|x| x.has_child("destroy", ns::MUC_USER))
        };
        let removals = [Status::Kicked, Status::Banned, Status::MembershipRevoked, Status::NowMembersOnly];
        let reason = match presence.error_condition() {
            Some(StanzaCondition::Conflict) => {
                occupant.conflicts += 1;
                return Some(occupant.join(self.bot, &room));
            }
            Some(StanzaCondition::JidMalformed) if !occupant.is_name_refused => {
                occupant.is_name_refused = true;
                return Some(occupant.join(self.bot, &room));
            }
            Some(condition) if is_temporary(condition) => return None,
            Some(condition) => format!("it was refused with {}", condition.name()),
            // XEP-0045 §11.1: after a technical problem or a shutdown, the bot enters again.
            None if occupant.has_joined || has_status(presence, Status::Failure) => return None,
            None if is_destroyed() => "the room was destroyed".to_owned(),
            None if removals.into_iter().any(|status| has_status(presence, status)) => {
                "it was removed".to_owned()
            }
            None => return None,
        };

        self.occupants.remove(&room);
        let user = &self.bot.user;
        self.bot
            .diagnostics
            .log(false, &format!("{user} stays out of {room} until it is invited again: {reason}"));
        let row = DeletePrivate { user: user.clone(), namespace: ROOMS.to_owned(), key: room.to_string() };
        if let Err(error) = self.node.storage.run(row).await {
            warn!(jid = %user, to = %room, %error, "cannot delete a bot's invitation: it may enter the room again");
        }
        None
    }
}

/// Whether a refusal can pass without a new invitation: the room is full or moving, or a limit or an outage applies.
fn is_temporary(condition: StanzaCondition) -> bool {
    use StanzaCondition::{
        InternalServerError, PolicyViolation, RemoteServerTimeout, ResourceConstraint, ServiceUnavailable,
    };

    matches!(
        condition,
        InternalServerError | PolicyViolation | RemoteServerTimeout | ResourceConstraint | ServiceUnavailable
    )
}

impl Occupant {
    /// The occupant address that the bot currently asks for.
    fn address(&self, bot: &Profile, room: &BareJid) -> String {
        let name =
            bot.name.as_deref().filter(|name| !self.is_name_refused && room.with_resource_str(name).is_ok());
        let name = name.unwrap_or_else(|| local_part(&bot.user));
        match self.conflicts {
            0 => format!("{room}/{name}"),
            conflicts => format!("{room}/{name} ({})", conflicts + 1),
        }
    }

    /// XEP-0045 §7.2.1. The bot wants no history, and must not create a room that has disappeared.
    fn join(&self, bot: &Profile, room: &BareJid) -> Element {
        let history = Element::builder("history", ns::MUC).set(name!("maxstanzas"), "0");
        let password =
            self.password.as_deref().map(|password| Element::builder("password", ns::MUC).append(password));
        Element::builder("presence", ns::CLIENT)
            .set(name!("to"), self.address(bot, room))
            .append(Element::builder("x", ns::MUC).append(history).append_all(password))
            .append(Element::bare("join-only", JOIN_ONLY))
            .build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(from: &str, kind: &str, content: &str, is_from_room: bool) -> Option<Invitation> {
        let xml = format!("<message xmlns='jabber:client' from='{from}' type='{kind}'>{content}</message>");
        Invitation::parse(&Stanza::parse(xml.parse().unwrap()).unwrap(), is_from_room)
    }

    #[test]
    fn only_a_room_can_name_the_inviter() {
        let content =
            format!("<x xmlns='{}'><invite from='ann@d'/><password>open</password></x>", ns::MUC_USER);
        let mediated = parse("r@c", "normal", &content, true).unwrap();
        assert!(mediated.is_mediated);
        assert_eq!(mediated.inviter.as_str(), "ann@d");
        assert_eq!(mediated.password.as_deref(), Some("open"));
        let forged = parse("eve@d/x", "normal", &content, false).unwrap();
        assert!(!forged.is_mediated);
        assert_eq!(forged.inviter.as_str(), "eve@d/x");
    }

    #[test]
    fn a_direct_invitation_needs_a_room_and_a_personal_message() {
        let content = "<x xmlns='jabber:x:conference' jid='r@c'/>";
        let direct = parse("ann@d/x", "chat", content, false).unwrap();
        assert_eq!(direct.room.as_str(), "r@c");
        assert!(!direct.is_mediated);
        assert!(parse("r@c/ann", "groupchat", content, false).is_none());
        assert!(parse("ann@d/x", "chat", "<x xmlns='jabber:x:conference'/>", false).is_none());
    }
}
