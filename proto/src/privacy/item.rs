//! PURE: a rule of a privacy list (XEP-0016 §2.1).

use serde::{Deserialize, Serialize};

use crate::jid::Jid;
use crate::roster::Subscription;
use crate::stanza::{Kind, PresenceType};

/// A set of stanza kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kinds(u8);

impl Kinds {
    /// The empty set.
    pub const NONE: Kinds = Kinds(0);
    /// Messages to the user.
    pub const MESSAGE: Kinds = Kinds(1);
    /// IQs to the user.
    pub const IQ: Kinds = Kinds(2);
    /// Available and unavailable presence to the user. Other presence types belong to [`OTHER`](Self::OTHER).
    pub const PRESENCE_IN: Kinds = Kinds(4);
    /// Available and unavailable presence from the user. Other presence types belong to [`OTHER`](Self::OTHER).
    pub const PRESENCE_OUT: Kinds = Kinds(8);
    /// Stanzas to which only rules without kinds apply: subscription requests, probes, and the user's messages and IQs.
    pub const OTHER: Kinds = Kinds(16);
    /// All kinds. Rules without kinds apply to them (§2.13).
    pub const ALL: Kinds = Kinds(31);

    /// All sets with a single kind.
    pub const EACH: [Kinds; 5] =
        [Kinds::MESSAGE, Kinds::IQ, Kinds::PRESENCE_IN, Kinds::PRESENCE_OUT, Kinds::OTHER];

    /// The union of both sets.
    pub const fn or(self, other: Kinds) -> Kinds {
        Kinds(self.0 | other.0)
    }

    /// The kinds in this set that are not in `other`.
    pub const fn without(self, other: Kinds) -> Kinds {
        Kinds(self.0 & !other.0)
    }

    /// Whether the sets have a common kind.
    pub const fn meets(self, other: Kinds) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The kind of a stanza that is sent to the user.
    pub const fn inbound(kind: Kind) -> Kinds {
        match kind {
            Kind::Message(_) => Kinds::MESSAGE,
            Kind::Iq(_) => Kinds::IQ,
            Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => Kinds::PRESENCE_IN,
            Kind::Presence(_) => Kinds::OTHER,
        }
    }

    /// The kind of a stanza that the user has sent.
    pub const fn outbound(kind: Kind) -> Kinds {
        match kind {
            Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => Kinds::PRESENCE_OUT,
            _ => Kinds::OTHER,
        }
    }
}

/// The peers to which a rule applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// All peers. Such a rule is the fall-through at the end of a list.
    Any,
    /// An address, and all addresses that it covers ([`keys_of`](super::keys_of)).
    Jid(Jid),
    /// The contacts in a roster group.
    Group(String),
    /// All peers with exactly this subscription. Strangers have [`Subscription::None`].
    Subscription(Subscription),
}

/// A rule of a privacy list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The position in the list. Rules are checked in ascending order.
    pub order: u32,
    /// The peers to which the rule applies.
    pub subject: Subject,
    /// Whether the rule allows the stanza.
    pub allow: bool,
    /// The stanza kinds to which the rule applies.
    pub kinds: Kinds,
}

impl Item {
    /// The address, if the rule blocks it completely, as an entry of the block list does (XEP-0191 §5).
    pub fn blocked(&self) -> Option<&Jid> {
        match &self.subject {
            Subject::Jid(jid) if !self.allow && self.kinds == Kinds::ALL => Some(jid),
            _ => None,
        }
    }

    /// Whether the rule applies to this peer.
    pub fn is_about(&self, peer: &Jid, subscription: Subscription, groups: &[String]) -> bool {
        match &self.subject {
            Subject::Any => true,
            Subject::Jid(jid) => stands_for(jid, peer),
            Subject::Group(group) => groups.contains(group),
            Subject::Subscription(wanted) => *wanted == subscription,
        }
    }
}

/// Whether the address in a rule covers `peer` (§2.1). Missing parts of the address match everything.
fn stands_for(jid: &Jid, peer: &Jid) -> bool {
    let node = jid.node().is_none_or(|node| peer.node() == Some(node));
    let resource = jid.resource().is_none_or(|resource| peer.resource() == Some(resource));
    // `domain/resource` only matches addresses without a local part.
    let whole = jid.node().is_some() || jid.resource().is_none() || peer.node().is_none();
    jid.domain() == peer.domain() && node && resource && whole
}

#[cfg(test)]
mod tests {
    use super::*;

    /// XEP-0016 §2.1, XEP-0191 §6: the addresses that each form covers.
    #[test]
    fn an_address_stands_for_what_it_does_not_name() {
        for (rule, met, not) in [
            ("a@b/c", vec!["a@b/c"], vec!["a@b", "a@b/d", "b/c", "b"]),
            ("a@b", vec!["a@b", "a@b/c"], vec!["x@b", "b", "a@c"]),
            ("b/c", vec!["b/c"], vec!["b", "a@b", "a@b/c"]),
            ("b", vec!["b", "b/c", "a@b", "a@b/c"], vec!["x.b", "a@x"]),
        ] {
            let rule = Jid::new(rule).unwrap();
            for (peers, expected) in [(met, true), (not, false)] {
                for peer in peers {
                    assert_eq!(stands_for(&rule, &Jid::new(peer).unwrap()), expected, "{rule} {peer}");
                }
            }
        }
    }

    #[test]
    fn kinds_are_told_by_direction() {
        let presence = Kind::Presence;
        assert_eq!(Kinds::inbound(presence(PresenceType::Unavailable)), Kinds::PRESENCE_IN);
        assert_eq!(Kinds::inbound(presence(PresenceType::Subscribe)), Kinds::OTHER);
        assert_eq!(Kinds::outbound(presence(PresenceType::Available)), Kinds::PRESENCE_OUT);
        assert_eq!(Kinds::outbound(Kind::Iq(crate::stanza::IqType::Get)), Kinds::OTHER);
        assert!(Kinds::EACH.iter().fold(Kinds::NONE, |all, one| all.or(*one)) == Kinds::ALL);
    }
}
