//! PURE: roles, affiliations and status codes of chat rooms (XEP-0045), and the elements that carry them.

use minidom::Element;
use serde::{Deserialize, Serialize};

use crate::jid::FullJid;
use crate::named_enum::named_enum;
use crate::ns;
use crate::stanza::{Kind, PresenceType, Stanza};
use crate::xml::build::BuilderExt;
use crate::xml::name;

named_enum! {
    /// The rights of an occupant during one visit (§5.1), from the lowest to the highest.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    Role {
        /// Not in the room.
        None = "none",
        /// Cannot send messages to all.
        Visitor = "visitor",
        /// Can send messages to all.
        Participant = "participant",
        /// Can kick occupants, and grant and revoke voice.
        Moderator = "moderator",
    }
}

named_enum! {
    /// The lasting rights of a user in a room (§5.2), from the lowest to the highest.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    Affiliation {
        /// Banned.
        Outcast = "outcast",
        /// No affiliation.
        None = "none",
        /// Can enter a members-only room, and has voice in a moderated one.
        Member = "member",
        /// Can ban users and appoint members and moderators.
        Admin = "admin",
        /// Can configure and destroy the room, and appoint admins and owners.
        Owner = "owner",
    }
}

/// A status code (§16.6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// All occupants see the user's real address.
    NonAnonymous = 100,
    /// The affiliation of a user who is not in the room has changed.
    AffiliationChanged = 101,
    /// The configuration has changed.
    Reconfigured = 104,
    /// The presence is that of its receiver.
    OwnPresence = 110,
    /// Strangers can read the messages of the room.
    Logged = 170,
    /// Strangers cannot read them any more.
    NotLogged = 171,
    /// From now on, all occupants see real addresses.
    NowNonAnonymous = 172,
    /// From now on, only moderators see real addresses.
    NowSemiAnonymous = 173,
    /// The room is new.
    Created = 201,
    /// The room has changed the requested nickname.
    NickModified = 210,
    /// The occupant is banned.
    Banned = 301,
    /// The occupant has a new nickname.
    NickChanged = 303,
    /// The occupant was kicked.
    Kicked = 307,
    /// The occupant was removed with the membership.
    MembershipRevoked = 321,
    /// The occupant was removed because the room is members-only now.
    NowMembersOnly = 322,
    /// The occupant was removed because the service ends.
    Shutdown = 332,
    /// The occupant was removed because of a technical problem.
    Failure = 333,
}

/// The `<x/>` element by which a room informs its users.
pub fn user_element(children: impl IntoIterator<Item = Element>, codes: &[Status]) -> Element {
    let status = |code: &Status| {
        Element::builder("status", ns::MUC_USER).set(name!("code"), (*code as u16).to_string()).build()
    };
    Element::builder("x", ns::MUC_USER).append_all(children).append_all(codes.iter().map(status)).build()
}

/// The presence for a client that wrongly takes itself for the `occupant` (§7.2.18). Clients then join again.
pub fn not_in_room(occupant: &FullJid) -> Stanza {
    let item = Element::builder("item", ns::MUC_USER)
        .set(name!("affiliation"), Affiliation::None.name())
        .set(name!("role"), Role::None.name())
        .append(Element::builder("reason", ns::MUC_USER).append("You are not in the room. Join it again."));
    let element = Element::builder("presence", ns::CLIENT)
        .set(name!("type"), PresenceType::Unavailable.name())
        .append(user_element([item.build()], &[Status::OwnPresence, Status::Kicked, Status::Failure]));
    let kind = Kind::Presence(PresenceType::Unavailable);
    Stanza::from_parts(kind, Some(occupant.clone().into()), None, element.build())
}
