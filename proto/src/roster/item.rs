//! A roster item, including the parts that clients do not see (RFC 6121 §2.1.2).

use serde::{Deserialize, Serialize};

use super::subscription::{State, SubscriptionKind};
use crate::jid::BareJid;

/// Maximum length of a name and of a group name, in bytes. RFC 6121 §2.3.3 leaves the limit to the server; this is the
/// limit for the parts of a JID (RFC 7622 §3.1).
pub const MAX_TEXT_BYTES: usize = 1_023;

/// Maximum number of groups of an item.
pub const MAX_GROUPS: usize = 64;

/// Maximum length in bytes of the stanza that is stored for a pending subscription request. The server refuses a longer
/// one. If a node of an earlier release has accepted it, it is replaced by a request without extended content.
pub const MAX_REQUEST_BYTES: usize = 4_096;

/// The direction of presence between owner and contact (RFC 6121 §2.1.2.5), from the point of view of the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum Subscription {
    /// Neither side receives the other's presence.
    #[default]
    None,
    /// The owner receives the contact's presence.
    To,
    /// The contact receives the owner's presence.
    From,
    /// Both sides receive each other's presence.
    Both,
}

impl Subscription {
    /// The subscription that consists of these two directions.
    pub const fn new(to: bool, from: bool) -> Self {
        match (to, from) {
            (false, false) => Subscription::None,
            (true, false) => Subscription::To,
            (false, true) => Subscription::From,
            (true, true) => Subscription::Both,
        }
    }

    /// Whether the owner receives the contact's presence.
    pub const fn is_to(self) -> bool {
        matches!(self, Subscription::To | Subscription::Both)
    }

    /// Whether the contact receives the owner's presence.
    pub const fn is_from(self) -> bool {
        matches!(self, Subscription::From | Subscription::Both)
    }

    /// The value of the `subscription` attribute.
    pub const fn as_str(self) -> &'static str {
        match self {
            Subscription::None => "none",
            Subscription::To => "to",
            Subscription::From => "from",
            Subscription::Both => "both",
        }
    }
}

/// The roster entry for a contact. Some fields are only for the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterItem {
    /// The contact.
    pub jid: BareJid,
    /// The owner's name for the contact (§2.1.2.4).
    pub name: Option<String>,
    /// The owner's groups, in the order given (§2.1.2.6); no two are equal.
    pub groups: Vec<String>,
    /// The direction of presence (§2.1.2.5).
    pub subscription: Subscription,
    /// Whether the owner's request waits for the contact's answer: `ask='subscribe'` (§2.1.2.2).
    pub ask: bool,
    /// Whether the owner has approved a future request of the contact: `approved='true'` (§3.4).
    pub approved: bool,
    /// The contact's request if it waits for the owner's answer. The complete presence stanza is stored, because it is
    /// delivered again each time the owner comes online (§3.1.3). At most [`MAX_REQUEST_BYTES`].
    pub pending_in: Option<Vec<u8>>,
    /// Whether clients see the contact in the roster. An item that only exists for a pending request of the contact is
    /// not listed: no roster result or push contains it (§3.1.3, Appendix A.1).
    pub listed: bool,
}

impl RosterItem {
    /// A listed item in the state "None".
    pub fn new(jid: BareJid) -> Self {
        RosterItem {
            jid,
            name: None,
            groups: Vec::new(),
            subscription: Subscription::None,
            ask: false,
            approved: false,
            pending_in: None,
            listed: true,
        }
    }

    /// The state of the subscription (Appendix A.1).
    pub const fn state(&self) -> State {
        State {
            to: self.subscription.is_to(),
            from: self.subscription.is_from(),
            pending_out: self.ask,
            pending_in: self.pending_in.is_some(),
        }
    }

    /// The stanzas that the owner's server sends to the contact to end all subscriptions and pending requests between
    /// them (§2.5.2).
    pub fn cancellations(&self) -> impl Iterator<Item = SubscriptionKind> + use<> {
        let State { to, from, pending_out, pending_in } = self.state();
        let ends = [
            (to || pending_out, SubscriptionKind::Unsubscribe),
            (from || pending_in, SubscriptionKind::Unsubscribed),
        ];
        ends.into_iter().filter_map(|(due, kind)| due.then_some(kind))
    }

    /// Whether both items look the same in roster results and pushes. Pending requests of the contact are never shown.
    pub(crate) fn looks_like(&self, other: &RosterItem) -> bool {
        self.listed == other.listed
            && (!self.listed
                || (self.jid == other.jid
                    && self.name == other.name
                    && self.groups == other.groups
                    && self.subscription == other.subscription
                    && self.ask == other.ask
                    && self.approved == other.approved))
    }
}
