//! The results of commands, with a permanent encoding (`tagged.rs`). A new type of result gets a row in [`Reply`] and in `outcomes!`.

use althing_cluster::wire;
use althing_proto::jid::BareJid;
use althing_proto::privacy::{PrivacyChanged, PrivacyError};
use althing_proto::roster::RosterError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::embedded::fault::Fault;
use crate::error::StorageError;
use crate::outcomes::{
    Changed, ContactChanged, DrainedRows, GroupMemberOutcome, GroupMembersChanged, GroupRostersUpdated,
    Imported, InvitationRefusal, ItemsChanged, OwnerOutcome, Purged, RestoreRefusal, RoomCopiesStored, Swept,
    Withdrawal,
};
use crate::tagged::tagged;

/// The values of `what` in [`StorageError::TooLarge`]. A reply from another node is mapped to one of them.
const SIZED: [&str; 9] =
    ["namespace", "key", "value", "document", "name", "note", "word", "entry", "message"];
const SIZED_LISTS: [&str; 6] = [
    "list of words",
    "list of logouts",
    "list of owners",
    "list of takers",
    "list of ids",
    "list of preferences",
];

/// The content of [`Reply::TooLarge`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TooLarge {
    /// What is too large, such as `namespace`, `key` or `value`.
    pub what: String,
    /// Its size in bytes.
    pub size: u64,
    /// The limit in bytes.
    pub limit: u64,
}

/// The content of [`Reply::Full`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Full {
    /// What the limit counts: `rows`, `bytes`, `messages`.
    pub what: String,
    /// The limit.
    pub limit: u64,
}

tagged! {
    /// The result of a command.
    pub enum Reply {
        /// Whether the command found the rows that it was to change.
        1 Done(bool),
        /// The outcome of a roster change, or the reason why it is not allowed.
        2 Roster(Result<Box<Changed>, RosterError>),
        /// The user has no account. Nothing was done.
        3 UnknownUser(BareJid),
        /// A name or value exceeds the store's limit. Nothing was done.
        4 TooLarge(TooLarge),
        /// The result is unknown, or no longer known.
        6 Lost(()),
        /// The user has reached a limit. Nothing was done.
        20 Full(Full),
        /// The document was replaced. The number counts its versions.
        21 Revision(u64),
        /// The outcome of a change of privacy lists, or the reason why it is not allowed.
        30 Privacy(Result<Box<PrivacyChanged>, PrivacyError>),
        /// For each owner, whether the message was stored.
        50 OwnerOutcome(Vec<OwnerOutcome>),
        /// The numbers of the messages that are now pending for the session.
        51 Drained(DrainedRows),
        /// A number of rows or messages.
        52 Count(u32),
        /// How many messages were deleted from an inbox, and where the next step continues.
        53 Purged(Purged),
        /// How many expired messages were deleted.
        54 Swept(Swept),
        /// The secret that is in use.
        80 Secret([u8; 32]),
        /// Indexes of elements in the list that the command contained.
        90 Indexes(Vec<u32>),
        /// Nothing was done, because of a backup that is being restored.
        130 NotRestored(RestoreRefusal),
        /// The rows of the outboxes with the unavailable presence of a session.
        250 Withdrawn(Vec<Withdrawal>),
        /// The outcome of a change of the members of a shared roster group.
        322 GroupMember(GroupMemberOutcome),
        /// The roster items that a shared roster group has changed.
        323 GroupRosters(GroupRostersUpdated),
        /// The outcome of a change of several members of a shared roster group.
        550 GroupMembers(GroupMembersChanged),
        /// The outcome of a change of pubsub items.
        176 ItemsChanged(ItemsChanged),
        /// The outcome of a step of a room for each outbox; `None` if the room has another revision.
        270 RoomSent(Option<Vec<RoomCopiesStored>>),
        /// The result of each entry of an import.
        340 Imported(Vec<Imported>),
        /// The change of the inviter's roster, or the reason why an invitation was not created or used.
        310 Invitation(Result<Box<Option<Changed>>, InvitationRefusal>),
        /// The changes of the rosters of two contacts, or the reason why they are not allowed.
        440 Contact(Result<Box<ContactChanged>, RosterError>),
    }
}

/// The result type of a change.
pub trait Outcome: Sized + Send {
    /// Converts the result into a reply.
    fn into_reply(self) -> Reply;

    /// Extracts the result from a reply.
    ///
    /// # Errors
    /// The error that the reply contains instead.
    fn of_reply(reply: Reply) -> Result<Self, StorageError>;
}

macro_rules! outcomes {
    ($($kind:ident($outcome:ty),)*) => {
        $(impl Outcome for $outcome {
            fn into_reply(self) -> Reply {
                Reply::$kind(self)
            }

            fn of_reply(reply: Reply) -> Result<Self, StorageError> {
                match reply {
                    Reply::$kind(outcome) => Ok(outcome),
                    other => Err(other.refusal()),
                }
            }
        })*
    };
}

outcomes! {
    Done(bool),
    OwnerOutcome(Vec<OwnerOutcome>),
    Drained(DrainedRows),
    Count(u32),
    Purged(Purged),
    Swept(Swept),
    Secret([u8; 32]),
    Indexes(Vec<u32>),
    Withdrawn(Vec<Withdrawal>),
    GroupMember(GroupMemberOutcome),
    GroupRosters(GroupRostersUpdated),
    GroupMembers(GroupMembersChanged),
    ItemsChanged(ItemsChanged),
    Imported(Vec<Imported>),
    RoomSent(Option<Vec<RoomCopiesStored>>),
}

/// The outcomes that are boxed because they are large. Each may also be the reason why the change is not allowed.
macro_rules! boxed_outcomes {
    ($($kind:ident($changed:ty, $error:ty),)*) => {
        $(impl Outcome for Result<$changed, $error> {
            fn into_reply(self) -> Reply {
                Reply::$kind(self.map(Box::new))
            }

            fn of_reply(reply: Reply) -> Result<Self, StorageError> {
                match reply {
                    Reply::$kind(outcome) => Ok(outcome.map(|changed| *changed)),
                    other => Err(other.refusal()),
                }
            }
        })*
    };
}

boxed_outcomes! {
    Roster(Changed, RosterError),
    Contact(ContactChanged, RosterError),
    Privacy(PrivacyChanged, PrivacyError),
    Invitation(Option<Changed>, InvitationRefusal),
}

/// A change without a result.
impl Outcome for () {
    fn into_reply(self) -> Reply {
        Reply::Done(true)
    }

    fn of_reply(reply: Reply) -> Result<Self, StorageError> {
        bool::of_reply(reply).map(|_done| ())
    }
}

/// The new revision of a document; `None` if another upload has replaced this one.
impl Outcome for Option<u64> {
    fn into_reply(self) -> Reply {
        self.map_or(Reply::Done(false), Reply::Revision)
    }

    fn of_reply(reply: Reply) -> Result<Self, StorageError> {
        match reply {
            Reply::Revision(revision) => Ok(Some(revision)),
            other => bool::of_reply(other).map(|_ended| None),
        }
    }
}

impl Reply {
    /// The reply for a result without a row of its own: [`Reply::Indexes`] with one index for each byte of its encoding.
    pub(crate) fn pack(outcome: &impl Serialize) -> Reply {
        wire::encode(outcome)
            .map_or(Reply::Lost(()), |bytes| Reply::Indexes(bytes.into_iter().map(u32::from).collect()))
    }

    /// The reverse of [`pack`](Self::pack).
    pub(crate) fn unpack<T: DeserializeOwned>(self) -> Result<T, StorageError> {
        let bytes: Option<Vec<u8>> =
            Vec::<u32>::of_reply(self)?.into_iter().map(|byte| u8::try_from(byte).ok()).collect();
        bytes.and_then(|bytes| wire::decode(&bytes).ok()).ok_or(StorageError::Unknown)
    }

    /// The reply for an error that the request has caused; `None` for failures of the store itself.
    pub(crate) fn of(error: &StorageError) -> Option<Reply> {
        let bytes = |size: usize| u64::try_from(size).unwrap_or(u64::MAX);
        match error {
            StorageError::UnknownUser { user } => Some(Reply::UnknownUser(user.clone())),
            StorageError::TooLarge { what, size, limit } => Some(Reply::TooLarge(TooLarge {
                what: (*what).to_owned(),
                size: bytes(*size),
                limit: bytes(*limit),
            })),
            StorageError::Unknown => Some(Reply::Lost(())),
            StorageError::Restoring => Some(Reply::NotRestored(RestoreRefusal::Restoring)),
            StorageError::Full { what, limit } => {
                Some(Reply::Full(Full { what: (*what).to_owned(), limit: *limit }))
            }
            _ => None,
        }
    }

    pub(crate) fn refusal(self) -> StorageError {
        let bytes = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
        match self {
            Reply::UnknownUser(user) => StorageError::UnknownUser { user },
            Reply::TooLarge(TooLarge { what, size, limit }) => {
                let known = SIZED.iter().chain(&SIZED_LISTS);
                let known = known.into_iter().find(|known| **known == what);
                let what = known.copied().unwrap_or("part");
                StorageError::TooLarge { what, size: bytes(size), limit: bytes(limit) }
            }
            Reply::Full(Full { what, limit }) => {
                let known = ["rows", "bytes", "messages"].into_iter().find(|known| *known == what);
                StorageError::Full { what: known.unwrap_or("parts"), limit }
            }
            Reply::NotRestored(why) => why.refusal(),
            // A reply of another kind says nothing about the result of this command.
            _ => StorageError::Unknown,
        }
    }
}

/// Why a change was not made.
#[derive(Debug)]
pub enum Refusal {
    /// The store refuses the change with this reply and continues to work.
    Reply(Reply),
    /// The store has failed and must not write any more.
    Fault(Fault),
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Refusal::Fault(fault)
    }
}

impl From<StorageError> for Refusal {
    fn from(error: StorageError) -> Self {
        Refusal::Reply(Reply::of(&error).unwrap_or(Reply::Lost(())))
    }
}

impl From<RestoreRefusal> for Refusal {
    fn from(refusal: RestoreRefusal) -> Self {
        Refusal::Reply(Reply::NotRestored(refusal))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::Jid;
    use althing_proto::privacy::BlockDelta;
    use althing_proto::roster::{PresenceChange, RosterOutcome, SubscriptionKind};

    use super::super::tagged::assert_golden;
    use super::*;

    fn samples() -> Vec<(&'static str, Reply)> {
        let outcome = RosterOutcome {
            item: None,
            push: true,
            route: false,
            reply: Some(SubscriptionKind::Subscribed),
            cancel: vec![SubscriptionKind::Unsubscribe],
            presence: PresenceChange { contact_lost: true, ..PresenceChange::default() },
        };
        let changed = Changed { version: 9, outcome };
        let too_large = TooLarge { what: "key".to_owned(), size: 300, limit: 7 };
        let privacy = PrivacyChanged {
            version: 9,
            changed: true,
            list: 2,
            default: Some(2),
            edited: Some("elist".to_owned()),
            blocks: BlockDelta::Unblocked(vec![Jid::new("b@c").unwrap()]),
            reload: false,
        };
        vec![
            ("000101", Reply::Done(true)),
            ("000200090001000101010200010000", Reply::Roster(Ok(Box::new(changed)))),
            ("00020106", Reply::Roster(Err(RosterError::RosterFull))),
            ("0003036a4064", Reply::UnknownUser(BareJid::new("j@d").unwrap())),
            ("0004036b6579fb2c0107", Reply::TooLarge(too_large)),
            ("0006", Reply::Lost(())),
            ("001507", Reply::Revision(7)),
            ("001404726f777309", Reply::Full(Full { what: "rows".to_owned(), limit: 9 })),
            ("001e0009010201020105656c69737402010362406300", Reply::Privacy(Ok(Box::new(privacy)))),
            ("008201", Reply::NotRestored(RestoreRefusal::Occupied)),
            ("001e0104", Reply::Privacy(Err(PrivacyError::InUse))),
        ]
    }

    #[test]
    fn golden_bytes() {
        assert_golden!(Reply, samples());
    }

    #[test]
    fn what_was_asked_wrongly_crosses_the_wire_as_it_was() {
        let user = BareJid::new("j@d").unwrap();
        for error in [
            StorageError::UnknownUser { user },
            StorageError::TooLarge { what: "value", size: 70_000, limit: 65_536 },
            StorageError::Unknown,
            StorageError::Full { what: "bytes", limit: 9 },
        ] {
            assert_eq!(bool::of_reply(Reply::of(&error).unwrap()), Err(error));
        }
        assert_eq!(Reply::of(&StorageError::Busy), None);
    }
}
