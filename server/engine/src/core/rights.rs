//! PURE: the rights that a session has from its login, and the stanzas that they allow.
//!
//! Chat access is an allowlist, so a new feature is unavailable to it until it is added here.

use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::pubsub::notified_node;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

/// The namespace of the element that keeps a presence from creating a room. The room may be on another node than the session.
pub const JOIN_ONLY: &str = "urn:althing:join-only";

/// XEP-0430.
const INBOX: &str = "urn:xmpp:inbox:1";
/// XEP-0357.
const PUSH: &str = "urn:xmpp:push:0";
/// The query for the server's Web Push key.
pub const WEB_PUSH_KEY: &str = "urn:althing:web-push:0";
/// The request to delete an uploaded file.
pub const FILE_DELETION: &str = "urn:althing:upload:0";
/// The request for the notification settings of local rooms, and the PEP node that announces their changes.
pub const NOTIFY_SETTINGS: &str = "urn:althing:notify:0";
/// XEP-0494.
const CLIENT_ACCESS: &str = "urn:xmpp:cam:0";
/// XEP-0490.
const READ_POSITIONS: &str = "urn:xmpp:mds:displayed:0";

/// The PEP nodes that chat access can read. Others may hold secrets, such as the room passwords in bookmarks.
const CHAT_NODES: [&str; 5] = [
    READ_POSITIONS,
    NOTIFY_SETTINGS,
    "urn:xmpp:avatar:data",
    "urn:xmpp:avatar:metadata",
    "http://jabber.org/protocol/nick",
];

/// The ad-hoc commands that create, change, revoke or restore credentials.
const CREDENTIAL_COMMANDS: [&str; 8] = [
    "urn:althing:commands:reset-link",
    "urn:althing:commands:devices-revoke",
    "urn:althing:commands:user-devices-revoke",
    "http://jabber.org/protocol/admin#change-user-password",
    "http://jabber.org/protocol/admin#delete-user",
    "http://jabber.org/protocol/admin#add-user",
    "http://jabber.org/protocol/admin#disable-user",
    "http://jabber.org/protocol/admin#reenable-user",
];

/// The levels of access, in ascending order. Nodes exchange their positions, which therefore never change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    /// A login token for chatting only.
    Chat,
    /// Any other login token. It cannot manage credentials or delete the account.
    Token,
    /// The user's own credentials.
    #[default]
    Owner,
}

/// The rights of a session. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// The level of access.
    pub access: Access,
    /// The id of the API key that issued the login token. The session ends when this key is revoked.
    pub key: Option<u64>,
}

impl Rights {
    /// The rights after `login` has resumed the session. The session adopts the login's key, so that it survives a key rotation.
    pub(crate) fn resumed_by(self, login: Rights) -> Rights {
        Rights { access: self.access.min(login.access), key: login.key.or(self.key) }
    }

    /// Whether the session has used a login token.
    pub fn is_of_token(self) -> bool {
        self.access < Access::Owner
    }

    /// Whether the session may read the PEP node `name`, and be notified of its items.
    pub fn may_read_node(self, name: &str) -> bool {
        self.access > Access::Chat || CHAT_NODES.contains(&name)
    }

    /// Whether `stanza` is a PEP notification that the session may not read. A subscription of the bare JID reaches all sessions.
    pub(crate) fn hides(self, stanza: &Stanza) -> bool {
        // A room wraps its messages for subscribers (MucSub) in notifications, but they are chat.
        let is_of_room = |name: &str| name.starts_with("urn:xmpp:mucsub:nodes:");
        self.access == Access::Chat
            && matches!(stanza.kind(), Kind::Message(MessageType::Headline | MessageType::Normal))
            && stanza.from().is_some_and(|from| from.node().is_some())
            && notified_node(stanza).is_some_and(|name| !self.may_read_node(name) && !is_of_room(name))
    }

    /// The error for a stanza that the session's client may not send.
    pub fn refusal(self, config: &Config, stanza: &Stanza) -> Option<StanzaError> {
        let text = match self.access {
            Access::Chat if !is_for_chat(config, stanza) => "this login token allows only chatting",
            Access::Token if manages_credentials(config, stanza) => {
                "a login token cannot manage credentials or delete accounts: log in with the password"
            }
            Access::Chat | Access::Token | Access::Owner => return None,
        };
        Some(StanzaError::new(StanzaCondition::Forbidden, text))
    }

    /// Adds [`JOIN_ONLY`] to presence for a room, if the session may not create rooms.
    pub fn restrict(self, config: &Config, stanza: Stanza) -> Stanza {
        let is_restricted = self.access == Access::Chat
            && stanza.kind() == Kind::Presence(PresenceType::Available)
            && stanza.to().is_some_and(|to| is_for_rooms(config, to));
        if is_restricted { stanza.with_child(Element::bare("join-only", JOIN_ONLY)) } else { stanza }
    }
}

fn is_for_rooms(config: &Config, to: &Jid) -> bool {
    config.rooms_host(to.domain().as_str()).is_some()
}

fn manages_credentials(config: &Config, stanza: &Stanza) -> bool {
    // Rooms and gateways use the same namespace for their own registrations.
    let is_local = stanza.to().is_none_or(|to| config.serves(to.domain().as_str()));
    let manages = |child: &Element| {
        child.has_ns(ns::REGISTER)
            || child.has_ns(CLIENT_ACCESS)
            || (child.has_ns(ns::COMMANDS)
                && child.attr("node").is_some_and(|node| CREDENTIAL_COMMANDS.contains(&node)))
    };
    stanza.kind() == Kind::Iq(IqType::Set) && is_local && stanza.element().children().any(manages)
}

fn is_for_chat(config: &Config, stanza: &Stanza) -> bool {
    let mut children = stanza.element().children();
    match stanza.kind() {
        Kind::Message(_) => !children.any(grants_access),
        // A remote service, a component or the multicast service could create a room for the presence.
        Kind::Presence(PresenceType::Available) => stanza.to().is_none_or(|to| {
            is_for_rooms(config, to) || (to.node().is_some() && config.serves(to.domain().as_str()))
        }),
        Kind::Presence(kind) => !kind.is_subscription(),
        Kind::Iq(IqType::Get) => children.all(is_chat_query),
        Kind::Iq(IqType::Set) => children.all(|payload| is_chat_change(stanza, payload)),
        Kind::Iq(IqType::Result | IqType::Error) => true,
    }
}

/// Whether a child of a message can grant membership (XEP-0045 §7.8.2), voice (§8.6) or a subscription (XEP-0060 §8.6).
fn grants_access(child: &Element) -> bool {
    child.has_ns(ns::DATA_FORMS) || (child.has_ns(ns::MUC_USER) && child.has_child("invite", ns::MUC_USER))
}

fn is_chat_query(payload: &Element) -> bool {
    match payload.ns().as_str() {
        ns::PING | ns::TIME | ns::DISCO_INFO | ns::ROSTER | ns::VCARD | ns::MAM | ns::UPLOAD | INBOX => true,
        ns::BLOCKING | ns::MUC_ADMIN | WEB_PUSH_KEY | ns::LEGACY_MAM | ns::LEGACY_UPLOAD => true,
        NOTIFY_SETTINGS => true,
        ns::DISCO_ITEMS => payload.attr("node").is_none(),
        ns::PUBSUB => payload.children().all(|child| {
            child.is("items", ns::PUBSUB) && child.attr("node").is_some_and(|node| CHAT_NODES.contains(&node))
        }),
        _ => false,
    }
}

fn is_chat_change(stanza: &Stanza, payload: &Element) -> bool {
    match payload.ns().as_str() {
        ns::SESSION | ns::CARBONS | ns::BLOCKING | FILE_DELETION | NOTIFY_SETTINGS => true,
        ns::MAM | ns::LEGACY_MAM => payload.name() == "query",
        // Only the services that the server calls itself. Without a node, it could remove the registrations of other devices.
        PUSH => {
            payload.attr("node").is_some_and(|node| !node.is_empty())
                && stanza.from().is_some_and(|from| payload.attr("jid") == Some(from.domain().as_str()))
        }
        ns::PUBSUB => {
            let is_own = stanza.to().is_none_or(|to| stanza.from().is_some_and(|from| *to == from.to_bare()));
            let is_position = |child: &Element| {
                child.is("publish-options", ns::PUBSUB)
                    || (child.is("publish", ns::PUBSUB) && child.attr("node") == Some(READ_POSITIONS))
            };
            is_own && payload.children().all(is_position)
        }
        _ => false,
    }
}
