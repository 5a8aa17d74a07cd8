//! The step of a room that has subscribers (MucSub): its rows and the copies of its messages in their accounts are one commit.
//!
//! So each subscriber has exactly the messages that the room has, in its order, and a room that moves has nothing to repeat.

use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::event_quota::usage_key;
use super::keys::pair_key;
use super::{AFFILIATIONS, CommitRoomAndSend, ListRoomsOfUser, head_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::accounts::DISABLED;
use crate::concerns::archive::ArchiveDefault;
use crate::concerns::inbox::DeliverySession;
use crate::concerns::messages::{
    InboxDelivery, InboxQuota, MAILBOXES, MAX_PAGE, MessageOwner, RetractMessage, Scope, StoreMessage,
    text_key,
};
use crate::concerns::privacy::PRIVACY;
use crate::concerns::push::LEDGERS;
use crate::outcomes::{OwnerOutcome, RoomCopiesStored};
use crate::reply::{Outcome, Reply};

/// As [`CommitRoomAndSend`], and changes the accounts of subscribers. The outcome is `None` if the room has another revision.
///
/// Each text and each account is in the command once, so its size does not grow with their product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitRoomAndCopy {
    /// The step of the room.
    pub step: CommitRoomAndSend,
    /// The accounts that get copies.
    pub accounts: Vec<SubscribedAccount>,
    /// Replacements for copies of earlier steps.
    pub tombstones: Vec<CopiedText>,
    /// The new messages.
    pub messages: Vec<CopiedMessage>,
    /// How a copy waits in an inbox, apart from its sessions; `None` without offline storage.
    pub inbox: Option<InboxDelivery>,
}

/// As [`CommitRoomAndCopy`], but the copies for absent accounts count only against their own quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitRoomWithEventQuota {
    /// The step and its copies.
    pub commit: CommitRoomAndCopy,
    /// The quota of these copies.
    pub quota: InboxQuota,
}

/// An account that gets copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribedAccount {
    /// The account.
    pub user: BareJid,
    /// See [`InboxDelivery::sessions`].
    pub sessions: Vec<DeliverySession>,
    /// See [`MessageOwner::archive`].
    pub archive: Option<ArchiveDefault>,
}

/// A stanza for several accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedText {
    /// Its XML. The address of the account goes between each two parts.
    pub parts: Vec<Bytes>,
    /// For each copy, an index into [`CommitRoomAndCopy::accounts`] and its id.
    pub copies: Vec<(usize, StanzaId)>,
}

/// A new message for several accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedMessage {
    /// Its XML and its copies.
    pub text: CopiedText,
    /// Whether it waits in the inbox.
    pub is_pending: bool,
    /// Whether the accounts archive it.
    pub is_archived: bool,
    /// Whether it is worth a late push notification.
    pub is_alert: bool,
}

/// The outcome of a [`CommitRoomAndCopy`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomCopied {
    /// The results of the copies for other servers.
    pub outboxes: Vec<RoomCopiesStored>,
    /// One for each copy of each message, in order.
    pub copies: Vec<StoredCopy>,
}

/// Where an account has a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCopy {
    /// `None` if it is not stored.
    pub number: Option<u64>,
    /// Whether the inbox was too full for it.
    pub is_inbox_full: bool,
}

impl Outcome for Option<RoomCopied> {
    fn into_reply(self) -> Reply {
        Reply::pack(&self)
    }

    fn of_reply(reply: Reply) -> Result<Self, StorageError> {
        reply.unpack()
    }
}

impl CopiedText {
    fn each_copy<'a>(
        &'a self,
        accounts: &'a [SubscribedAccount],
    ) -> impl Iterator<Item = (&'a SubscribedAccount, StanzaId)> {
        self.copies.iter().filter_map(|(index, id)| Some((accounts.get(*index)?, *id)))
    }

    /// A bare address has no character that XML would escape (RFC 7622 §3.3.1).
    fn xml_for(&self, user: &BareJid) -> Bytes {
        self.parts.join(user.as_str().as_bytes()).into()
    }
}

impl Apply for CommitRoomAndCopy {
    type Outcome = Option<RoomCopied>;

    fn check(&self) -> Result<(), StorageError> {
        self.accounts.iter().try_for_each(|it| within("list of takers", it.sessions.len(), MAX_PAGE))
    }

    fn needed_space(&self) -> SpaceLevel {
        if self.messages.is_empty() { self.step.needed_space() } else { SpaceLevel::Enough }
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.push(head_key(&self.step.step.commit.room));
        let has_alert = self.messages.iter().any(|message| message.is_alert);
        for SubscribedAccount { user, sessions, .. } in &self.accounts {
            keys.extend([MAILBOXES.of(user), PRIVACY.of(user)]);
            keys.extend(sessions.is_empty().then(|| DISABLED.of(user)));
            keys.extend(has_alert.then(|| LEDGERS.of(user)));
        }
        let texts = self.tombstones.iter().chain(self.messages.iter().map(|message| &message.text));
        keys.extend(texts.flat_map(|text| &text.copies).map(|(_, id)| text_key(*id).to_vec()));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        self.apply_with(rows, None)
    }
}

impl Apply for CommitRoomWithEventQuota {
    type Outcome = Option<RoomCopied>;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(&self.commit)
    }

    fn needed_space(&self) -> SpaceLevel {
        Apply::needed_space(&self.commit)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        Apply::wants(&self.commit, keys);
        let absent = self.commit.accounts.iter().filter(|account| account.sessions.is_empty());
        keys.extend(absent.map(|account| usage_key(&account.user)));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        self.commit.apply_with(rows, Some(self.quota))
    }
}

impl CommitRoomAndCopy {
    fn apply_with(
        self,
        rows: &mut Tx<'_, '_>,
        event_quota: Option<InboxQuota>,
    ) -> Result<Option<RoomCopied>, Refusal> {
        let CommitRoomAndCopy { step, accounts, tombstones, messages, inbox } = self;
        let room = step.step.commit.room.clone();
        let stamp = step.stamp;
        let Some(outboxes) = step.apply(rows)? else { return Ok(None) };

        // The event log has the room's message. It needs no further entry for each subscriber.
        rows.is_silent = true;
        for text in &tombstones {
            for (account, id) in text.each_copy(&accounts) {
                let tombstone = text.xml_for(&account.user);
                RetractMessage { sender: room.clone(), id, tombstone }.apply(rows)?;
            }
        }

        let copies = Scope::of(rows, |scope| {
            let mut copies = Vec::new();
            for message in &messages {
                scope.owes_push = message.is_alert;
                for (account, id) in message.text.each_copy(&accounts) {
                    let inbox = if message.is_pending { inbox.as_ref() } else { None };
                    let owner = MessageOwner {
                        owner: account.user.clone(),
                        peer: room.clone().into(),
                        outgoing: false,
                        archive: if message.is_archived { account.archive } else { None },
                        inbox: inbox.map(|it| InboxDelivery { sessions: account.sessions.clone(), ..*it }),
                    };
                    let xml = message.text.xml_for(&account.user);
                    let copy = StoreMessage { id, stamp, xml, owners: vec![owner], name: None };
                    copies.push(store_copy(scope, copy, event_quota)?);
                }
            }
            Ok::<_, Refusal>(copies)
        })?;
        Ok(Some(RoomCopied { outboxes, copies }))
    }
}

/// A full inbox must not stop the room, so such a copy goes only into the archive.
fn store_copy(
    scope: &mut Scope<'_, '_, '_>,
    mut copy: StoreMessage,
    event_quota: Option<InboxQuota>,
) -> Result<StoredCopy, Refusal> {
    let mut is_inbox_full = false;
    let mut event_owner = None;
    for MessageOwner { owner, inbox, .. } in &mut copy.owners {
        let Some(wanted) = inbox.as_mut().filter(|inbox| inbox.sessions.is_empty()) else { continue };
        if let Some(quota) = event_quota {
            is_inbox_full = !scope.event_usage(owner)?.admits(quota, copy.xml.len());
            wanted.quota = InboxQuota::UNLIMITED;
            event_owner = Some(owner.clone());
        } else {
            let wanted = scope.exempt_other_quotas(owner, wanted)?;
            is_inbox_full =
                scope.head(owner)?.is_some_and(|head| head.takes(&wanted, copy.xml.len()).is_err());
        }
        inbox.take_if(|_| is_inbox_full);
    }

    let number = match scope.store_message(&copy)?.as_slice() {
        [OwnerOutcome::At(number)] => Some(*number),
        _ => None,
    };
    if let Some(owner) = event_owner {
        scope.mark_as_event(&owner, copy.id)?;
    }
    Ok(StoredCopy { number, is_inbox_full })
}

/// As [`ListRoomsOfUser`], each room with the row of the user's affiliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRoomMemberships(pub ListRoomsOfUser);

impl Lookup for ListRoomMemberships {
    type Answer = Page<(BareJid, Option<Bytes>)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let Page { rows: rooms, more } = self.0.read(rows)?;
        let with_row = |room: BareJid| {
            let row = rows.get(&pair_key(&AFFILIATIONS, &room, &self.0.user))?;
            Ok((room, row))
        };
        Ok(Page { rows: rooms.into_iter().map(with_row).collect::<Result<_, Fault>>()?, more })
    }
}

impl Paginate for ListRoomMemberships {
    type Row = (BareJid, Option<Bytes>);

    fn after(self, last: Option<&Self::Row>, count: u64) -> Self {
        ListRoomMemberships(self.0.after(last.map(|(room, _)| room), count))
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }
}
