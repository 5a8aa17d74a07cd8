//! PURE: which presence of a chat room (XEP-0045) a client needs one by one, and which only describes a state.

use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::xml::Element;

/// §15.6.2: the presence is about its receiver.
const SELF: &str = "110";
/// §15.6.2: the occupant has a new nickname.
const NEW_NICKNAME: &str = "303";
/// §15.6.2: the occupant is banned, kicked, no member any more, no member of a room that now demands it, or the service stops.
const REMOVALS: [&str; 5] = ["301", "307", "321", "322", "332"];
/// §15.6.2: the occupant has left because of an error. Some servers add the code of a kick.
const ERROR: &str = "333";

/// The meaning of an occupant's presence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OccupantPresence<'a> {
    /// Another occupant is in the room. Only its latest presence is needed.
    Present,
    /// Another occupant has left.
    Left {
        /// Whether the presence has the real address of a member. Clients encrypt for absent members too.
        names_member: bool,
    },
    /// Another occupant was removed. Clients show the reason.
    Removed,
    /// Another occupant has changed its nickname to this one (§7.6).
    Renamed(&'a str),
    /// The presence is about its receiver, and follows those of all other occupants (§7.2.2).
    Own {
        /// Whether the receiver is no longer in the room.
        has_left: bool,
    },
}

impl<'a> OccupantPresence<'a> {
    /// `None` if the stanza is no presence of an occupant.
    pub fn of(stanza: &'a Stanza) -> Option<Self> {
        let is_available = match stanza.kind() {
            Kind::Presence(PresenceType::Available) => true,
            Kind::Presence(PresenceType::Unavailable) => false,
            _ => return None,
        };
        stanza.from()?.resource()?;
        let x = stanza.element().get_child("x", ns::MUC_USER)?;
        let has = |code: &str| {
            x.children().any(|child| child.is("status", ns::MUC_USER) && child.attr("code") == Some(code))
        };
        let item = x.get_child("item", ns::MUC_USER);
        Some(if has(SELF) || x.has_child("destroy", ns::MUC_USER) {
            OccupantPresence::Own { has_left: !is_available && !has(NEW_NICKNAME) }
        } else if is_available {
            OccupantPresence::Present
        } else if has(NEW_NICKNAME) {
            OccupantPresence::Renamed(item.and_then(|item| item.attr("nick")).unwrap_or_default())
        } else if REMOVALS.into_iter().any(has) && !has(ERROR) {
            OccupantPresence::Removed
        } else {
            OccupantPresence::Left { names_member: item.is_some_and(names_member) }
        })
    }

    /// Whether the stanza is the presence of another occupant than its receiver. Such a presence never ends a session.
    pub fn is_of_other(stanza: &Stanza) -> bool {
        OccupantPresence::of(stanza).is_some_and(|presence| !matches!(presence, OccupantPresence::Own { .. }))
    }
}

fn names_member(item: &Element) -> bool {
    item.attr("jid").is_some() && matches!(item.attr("affiliation"), Some("member" | "admin" | "owner"))
}

#[cfg(test)]
mod tests {
    use super::OccupantPresence::{Left, Own, Present, Removed, Renamed};
    use super::*;

    #[test]
    fn status_codes_tell_events_from_state() {
        let gone = "type='unavailable'";
        for (kind, content, expected) in [
            ("", "<status code='100'/>", Some(Present)),
            ("", "<status code='110'/>", Some(Own { has_left: false })),
            (gone, "<item affiliation='member'/>", Some(Left { names_member: false })),
            (gone, "<item affiliation='member' jid='a@b'/>", Some(Left { names_member: true })),
            (gone, "<status code='307'/><status code='333'/>", Some(Left { names_member: false })),
            (gone, "<status code='307'/>", Some(Removed)),
            (gone, "<item nick='new'/><status code='303'/>", Some(Renamed("new"))),
            (gone, "<status code='303'/><status code='110'/>", Some(Own { has_left: false })),
            (gone, "<destroy/>", Some(Own { has_left: true })),
            ("type='subscribe'", "", None),
        ] {
            let xml =
                format!("<presence from='r@c/n' {kind}><x xmlns='{}'>{content}</x></presence>", ns::MUC_USER);
            assert_eq!(OccupantPresence::of(&Stanza::from_own(xml.as_bytes()).unwrap()), expected, "{xml}");
        }
    }
}
