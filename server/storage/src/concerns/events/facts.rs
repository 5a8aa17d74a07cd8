//! The kinds of events, and what each of them tells.

use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::Affiliation;
use althing_proto::roster::Subscription;
use althing_proto::stanza_id::StanzaId;
use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($kind:ident = $name:literal, $about:literal;)*) => {
        /// A kind of events. Rows have its position, so new kinds are added at the end.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum EventKind { $(#[doc = $about] $kind,)* }

        impl EventKind {
            /// All kinds.
            pub const ALL: &[EventKind] = &[$(EventKind::$kind),*];

            /// The name for operators and applications.
            pub fn name(self) -> &'static str {
                match self { $(EventKind::$kind => $name,)* }
            }

            /// When such an event is written.
            pub fn about(self) -> &'static str {
                match self { $(EventKind::$kind => $about,)* }
            }
        }
    };
}

kinds! {
    AccountCreated = "account.created", "an account was created";
    AccountDeleted = "account.deleted", "an account was deleted";
    AccountDisabled = "account.disabled", "an account was disabled";
    AccountEnabled = "account.enabled", "a disabled account was enabled";
    PasswordChanged = "account.password_changed", "an account has a new password";
    RosterChanged = "roster.changed", "a contact, subscription or subscription request changed";
    MessageStored = "message.stored", "a message was archived, or put into an inbox";
    MessageRetracted = "message.retracted", "a stored message was retracted";
    MessageUndelivered = "message.undelivered", "a message did not reach a user in time";
    RoomCreated = "room.created", "a room was created";
    RoomDestroyed = "room.destroyed", "a room was destroyed, or a temporary one has ended";
    RoomMessage = "room.message", "a room has stored a message";
    RoomRetracted = "room.retracted", "a room message was retracted or moderated";
    RoomAffiliation = "room.affiliation", "a user's affiliation with a room changed";
    RoomJoined = "room.joined", "an occupant joined a room";
    RoomLeft = "room.left", "an occupant left a room";
    ReportFiled = "report.filed", "abuse was reported";
    Audit = "audit.action", "an operator, an administrator or an API key has made a change";
    AccountPresence = "account.presence", "an account is now connected, sleeping or offline";
}

impl EventKind {
    /// The kind with this name.
    pub fn named(name: &str) -> Option<EventKind> {
        EventKind::ALL.iter().copied().find(|kind| kind.name() == name)
    }
}

/// A set of kinds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventKinds(u64);

impl EventKinds {
    /// All kinds, also those of later releases, except [`EventKind::AccountPresence`], which has to be named.
    pub const ALL: EventKinds = EventKinds(u64::MAX);

    /// Marks a set that comes from [`ALL`](Self::ALL), in which the bit for presence does not count. Earlier releases have
    /// stored such sets.
    const WILDCARD: u64 = 1 << 63;

    /// Whether the set has `kind`.
    pub fn contains(self, kind: EventKind) -> bool {
        self.has_number(kind as u8)
    }

    pub(super) fn has_number(self, number: u8) -> bool {
        let is_unnamed = number == EventKind::AccountPresence as u8 && self.0 & Self::WILDCARD != 0;
        !is_unnamed && self.0.checked_shr(number.into()).is_some_and(|bits| bits & 1 == 1)
    }

    /// Whether the set has no kind.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Its kinds that this release knows.
    pub fn iter(self) -> impl Iterator<Item = EventKind> {
        EventKind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }

    /// The union of both sets.
    pub fn with(self, other: EventKinds) -> EventKinds {
        let has_presence = [self, other].iter().any(|kinds| kinds.contains(EventKind::AccountPresence));
        EventKinds((self.0 | other.0) & if has_presence { !Self::WILDCARD } else { u64::MAX })
    }

    /// The kinds that `other` does not have.
    pub fn without(self, other: EventKinds) -> EventKinds {
        EventKinds(self.0 & !other.0)
    }
}

impl From<EventKind> for EventKinds {
    fn from(kind: EventKind) -> Self {
        EventKinds(1 << kind as u8)
    }
}

impl FromIterator<EventKind> for EventKinds {
    fn from_iter<I: IntoIterator<Item = EventKind>>(kinds: I) -> Self {
        kinds.into_iter().map(EventKinds::from).fold(EventKinds::default(), EventKinds::with)
    }
}

/// What an event tells. Fields never change, and new cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each case is described by the kind with its name")]
pub enum Fact {
    AccountCreated(BareJid),
    AccountDeleted(BareJid),
    AccountDisabled(BareJid),
    AccountEnabled(BareJid),
    PasswordChanged(BareJid),
    RosterChanged {
        user: BareJid,
        contact: BareJid,
        /// `None` if the contact is not in the roster.
        subscription: Option<Subscription>,
        /// Whether a request of the user waits for the contact's answer.
        is_pending_out: bool,
        /// Whether a request of the contact waits for the user's answer.
        is_pending_in: bool,
    },
    MessageStored {
        id: StanzaId,
        from: Jid,
        to: Jid,
        /// The accounts that have it.
        users: Vec<BareJid>,
    },
    MessageRetracted {
        id: StanzaId,
        from: BareJid,
        /// The accounts that had it.
        users: Vec<BareJid>,
    },
    MessageUndelivered {
        id: StanzaId,
        /// In a room, the account of the author, or the room itself.
        from: Jid,
        room: Option<BareJid>,
        /// The accounts that it has not reached.
        users: Vec<BareJid>,
    },
    RoomCreated(BareJid),
    RoomDestroyed(BareJid),
    RoomMessage {
        room: BareJid,
        id: StanzaId,
        /// `None` for the room itself.
        author: Option<BareJid>,
        nick: String,
    },
    RoomRetracted {
        room: BareJid,
        id: StanzaId,
        author: Option<BareJid>,
    },
    RoomAffiliation {
        room: BareJid,
        user: BareJid,
        affiliation: Affiliation,
    },
    RoomJoined {
        room: BareJid,
        user: BareJid,
        nick: String,
    },
    RoomLeft {
        room: BareJid,
        user: BareJid,
        nick: String,
    },
    ReportFiled {
        id: String,
        /// The domain of this server whose keys may see the report.
        domain: String,
        /// `None` if a rule has filed it.
        reporter: Option<BareJid>,
        reported: Jid,
        reason: String,
    },
    Audit(AuditedAction),
    /// An action that failed, and the name of its error.
    AuditFailure(AuditedAction, String),
    AccountPresence {
        user: BareJid,
        status: PresenceStatus,
    },
}

/// The status of an account, across all its sessions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PresenceStatus {
    /// It has no session.
    #[default]
    Offline,
    /// All its sessions wait to be resumed.
    Sleeping,
    /// At least one session has a connection.
    Connected,
}

/// A change in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedAction {
    /// The name of the operation.
    pub operation: String,
    /// How the caller has reached the server.
    pub role: String,
    /// The name of the caller.
    pub caller: String,
    /// The node that has performed the operation.
    pub node: String,
    /// The addresses and names that it concerns.
    pub targets: Vec<String>,
}

impl Fact {
    /// Its kind.
    pub fn kind(&self) -> EventKind {
        match self {
            Fact::AccountCreated(_) => EventKind::AccountCreated,
            Fact::AccountDeleted(_) => EventKind::AccountDeleted,
            Fact::AccountDisabled(_) => EventKind::AccountDisabled,
            Fact::AccountEnabled(_) => EventKind::AccountEnabled,
            Fact::PasswordChanged(_) => EventKind::PasswordChanged,
            Fact::RosterChanged { .. } => EventKind::RosterChanged,
            Fact::MessageStored { .. } => EventKind::MessageStored,
            Fact::MessageRetracted { .. } => EventKind::MessageRetracted,
            Fact::MessageUndelivered { .. } => EventKind::MessageUndelivered,
            Fact::RoomCreated(_) => EventKind::RoomCreated,
            Fact::RoomDestroyed(_) => EventKind::RoomDestroyed,
            Fact::RoomMessage { .. } => EventKind::RoomMessage,
            Fact::RoomRetracted { .. } => EventKind::RoomRetracted,
            Fact::RoomAffiliation { .. } => EventKind::RoomAffiliation,
            Fact::RoomJoined { .. } => EventKind::RoomJoined,
            Fact::RoomLeft { .. } => EventKind::RoomLeft,
            Fact::ReportFiled { .. } => EventKind::ReportFiled,
            Fact::Audit(_) | Fact::AuditFailure(..) => EventKind::Audit,
            Fact::AccountPresence { .. } => EventKind::AccountPresence,
        }
    }
}
