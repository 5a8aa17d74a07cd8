//! Stored messages: the inbox has the messages that wait for their owner, the archive those that the owner can query.
//! Both refer to the same text.
//!
//! One command stores a message for all its owners, normally sender and receiver. Its id ([`StanzaId`]) is assigned
//! before. A repeated command with the same id stores nothing twice.
//!
//! Each owner numbers its messages (`seq`) in the order in which they are committed. Archive and inbox are sorted by
//! these numbers, so a client that has read up to a number has missed no message before it.
//!
//! - The text is stored once. A copy per owner would save one of a chat message's seven rows, but duplicate the text.
//! - The text row lists the owners, so lookups and deduplication by stanza-id need no separate index.
//! - Keying only by account and number would need fewer rows. However, existing stanza-ids must stay valid and replicas of
//!   different releases exchange snapshots, so the store would have to support both layouts.
//! - Totals are updated with each message, so no change has to count or scan rows.
//! - The inbox row of a delivery receipt or chat marker has size 0. One more row per account counts these rows, for their
//!   separate quota. The events for an offline subscriber of a room work alike, with the highest bit of the size as their mark.
//! - An inbox row lists the sessions that the message is being delivered to. Reading the inbox also returns messages that were in
//!   transit to sessions that have ended, so a session needs no cleanup when it ends.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use althing_cluster::wire;
use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::accounts::{BEING_DELETED, DISABLED};
use super::archive::{ArchiveDefault, ArchivePreferences, ArchiveRow, find_archived};
use super::events::{self, Fact};
use super::groups::{derived_groups_key, roster_item, visible_keys};
use super::inbox::{AcknowledgeMessages, DeliverySession, InboxAck, InboxRow, InboxSummary, find_waiting};
use super::privacy::denies_messages;
use super::retention::SweepRules;
use super::rosters::item_key;
use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::keyspace::{Key, Keyspace, RowContent, push_user};
use crate::outcomes::OwnerOutcome;

/// `c` id: the [`BodyHead`] and the text.
pub(crate) const MESSAGES: Keyspace = Keyspace::of_ids(b'c', RowContent::Data).cold();
/// `k` id: one bit for each owner that has deleted the message. So the large text is written only once.
const RELEASED: Keyspace = Keyspace::of_ids(b'k', RowContent::Data);
/// `u` user: the [`MailboxTotals`].
pub(crate) const MAILBOXES: Keyspace = Keyspace::of_users(b'u', RowContent::Data);
/// `e` user number: an [`ArchiveRow`].
pub(crate) const ARCHIVES: Keyspace = Keyspace::of_users_with_more(b'e', RowContent::Data).cold();
/// `f` user contact number: empty. The index of an archive by contact.
pub(crate) const ARCHIVES_WITH: Keyspace = Keyspace::of_users_with_more(b'f', RowContent::Data).cold();
/// `n` user [`MessageName`] number: empty. The index of an archive by the `id` that the client chose.
const ARCHIVES_BY_NAME: Keyspace = Keyspace::of_users_with_more(b'n', RowContent::Data).cold();
/// `g` user: the [`ArchivePreferences`].
pub(crate) const ARCHIVE_PREFERENCES: Keyspace = Keyspace::of_users(b'g', RowContent::Data);
/// `i` user number: an [`InboxRow`].
pub(crate) const INBOXES: Keyspace =
    Keyspace::of_users_with_more(b'i', RowContent::Data).restored(restored_waiting).with_sessions();
/// 0xa0 user, contact or room: the id of the last read message (`read_positions.rs`).
const READ_POSITIONS: Keyspace = Keyspace::of_users(0xa0, RowContent::Data);

pub(crate) const ROWS: &[Keyspace] = &[
    MESSAGES,
    RELEASED,
    MAILBOXES,
    ARCHIVES,
    ARCHIVES_WITH,
    ARCHIVES_BY_NAME,
    ARCHIVE_PREFERENCES,
    INBOXES,
    READ_POSITIONS,
];

/// Removes the sessions for which a message is pending, because none of them exists after a restore.
fn restored_waiting(key: &[u8], value: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    let mut row: InboxRow = decode(key, value)?;
    row.sessions.clear();
    wire::encode(&row).map(Some).map_err(|error| Fault::row(key, &error))
}

fn id_key(kind: &Keyspace, id: StanzaId) -> Key {
    kind.prefix().with_bytes(id.as_bytes())
}

/// The key of the text of a message.
pub(crate) fn text_key(id: StanzaId) -> Key {
    id_key(&MESSAGES, id)
}

/// The key of an archived message in the index by contact. The resource of the contact does not count.
pub(crate) fn contact_index_key(user: &BareJid, with: &Jid, seq: u64) -> Key {
    ARCHIVES_WITH.key(user).with_user(with).with_number(seq)
}

/// The key of an archived message in the index by the `id` that the client chose.
pub(crate) fn name_index_key(user: &BareJid, name: MessageName, seq: u64) -> Key {
    ARCHIVES_BY_NAME.numbered(user, name.0).with_number(seq)
}

/// The key of a conversation's read position.
pub(crate) fn read_position_key(user: &BareJid, with: &BareJid) -> Vec<u8> {
    let mut key = READ_POSITIONS.of(user);
    push_user(&mut key, with);
    key
}

/// Largest ordinary message, in bytes of XML. Each share of an inbox has space for one, and no tombstone is larger.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Largest message that is stored, in bytes of XML. It holds a stanza of the default limit, 256 KiB, with the server's additions, even
/// if escaping turns each character into six (`&apos;`).
pub const MAX_LARGE_MESSAGE_BYTES: usize = 6 * (256 << 10) + (64 << 10);
/// Maximum number of owners of a message.
pub const MAX_OWNERS: usize = 16;
/// Maximum size of the messages of a page, in bytes. A page ends there, whatever its limit, but always has at least one
/// message.
pub const MAX_PAGE_BYTES: usize = 1 << 20;
/// Maximum number of messages of a page, and of ids in one query or change.
pub const MAX_PAGE: usize = 500;
/// Maximum number of addresses in both lists of [`ArchivePreferences`] together.
pub const MAX_PREFERENCES: usize = 500;
/// Maximum size of these addresses, in bytes.
pub(crate) const MAX_PREFERENCE_BYTES: usize = 32 << 10;
/// Maximum number of devices of an account for which messages wait. A new device replaces the one that was last seen
/// longest ago.
pub const MAX_DEVICES: usize = 16;

/// The size up to which a filter or a plug-in may enlarge a message of `bytes`: by 64 KiB, as far as it is still stored.
pub fn max_rewritten_bytes(bytes: usize) -> usize {
    (bytes + (64 << 10)).min(MAX_LARGE_MESSAGE_BYTES).max(bytes)
}

/// A device of an account: a hash of the name that the client gives it, or of its resource. No device has the id 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeviceId(pub u64);

/// The capacity of an inbox. Messages that are being delivered count too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxQuota {
    /// Maximum number of messages.
    pub messages: u32,
    /// Maximum size of their XML, in bytes.
    pub bytes: u64,
}

impl InboxQuota {
    /// Admits every message.
    pub(crate) const UNLIMITED: InboxQuota = InboxQuota { messages: u32::MAX, bytes: u64::MAX };
}

/// How a message waits in the inbox of its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxDelivery {
    /// The sessions to which the message is being delivered at the same time: it is *pending* for them. Without any,
    /// the message is *offline*.
    pub sessions: Vec<DeliverySession>,
    /// When the message expires and the sweep deletes it.
    pub expires: Timestamp,
    /// The capacity of the inbox. In a full inbox a message is stored only if it is being delivered to a session, and
    /// it does not wait for other devices.
    pub quota: InboxQuota,
    /// Whether the message waits for each device that the account has now ([`RecordDevice`]), or only for the first
    /// session that reads the inbox.
    pub each_device: bool,
}

/// An owner of a message, and where the message is stored for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageOwner {
    /// The account.
    pub owner: BareJid,
    /// The other party: the receiver if the owner sent the message, else the sender.
    pub peer: Jid,
    /// Whether the owner sent it.
    pub outgoing: bool,
    /// Whether the message goes into the archive if the owner has set no [`ArchivePreferences`]. `None`: it is not
    /// archived, whatever the owner has set.
    pub archive: Option<ArchiveDefault>,
    /// How the message waits in the inbox; `None` if it does not.
    pub inbox: Option<InboxDelivery>,
}

/// A hash of the `id` attribute that a client chose for its message, and of the other party. Two messages may have the
/// same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageName(pub u64);

impl MessageName {
    /// The hash for a message to `peer`, without the resource, with the attribute `id`.
    pub fn of(peer: &BareJid, id: &str) -> MessageName {
        // FNV-1a, which gives the same value on every node and in every release. It is no cryptographic hash, but a
        // client that creates a collision only slows down its own search.
        let bytes = peer.as_str().bytes().chain([0]).chain(id.bytes());
        let hash = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        MessageName(bytes.fold(0xcbf2_9ce4_8422_2325, hash))
    }
}

impl MessageOwner {
    /// Whether the owner receives the message, and no session takes it. Only then can the account be disabled.
    pub(crate) fn is_absent_recipient(&self) -> bool {
        !self.outgoing && self.inbox.as_ref().is_none_or(|inbox| inbox.sessions.is_empty())
    }

    /// Whether the owner's block list applies to the message. It does not apply to messages that the owner sent, nor to
    /// those of services.
    pub(crate) fn may_be_blocked(&self) -> bool {
        !self.outgoing && self.peer.node().is_some() && self.peer.to_bare() != self.owner
    }

    /// Whether the owner sent the message, possibly to itself.
    pub(crate) fn is_sender(&self) -> bool {
        self.outgoing || self.peer.to_bare() == self.owner
    }
}

/// A message to be stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMessage {
    /// Its id.
    pub id: StanzaId,
    /// When the server received the message. In an archive, a stamp earlier than that of the previous message is
    /// replaced by that one.
    pub stamp: Timestamp,
    /// The stanza as an XML element that declares its own namespaces; at most [`MAX_LARGE_MESSAGE_BYTES`].
    pub xml: Bytes,
    /// The owners; at most [`MAX_OWNERS`], each once.
    pub owners: Vec<MessageOwner>,
    /// The name by which the sender finds the message in its archive ([`ArchiveQuery::name`]).
    pub name: Option<MessageName>,
}

impl Apply for StoreMessage {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        within("message", self.xml.len(), MAX_LARGE_MESSAGE_BYTES)?;
        within("list of owners", self.owners.len(), MAX_OWNERS)?;
        let sessions = self.owners.iter().filter_map(|owner| owner.inbox.as_ref());
        sessions
            .map(|inbox| inbox.sessions.len())
            .try_for_each(|count| within("list of takers", count, MAX_PAGE))
    }

    /// A message that no owner stores only waits for earlier messages, and takes no space.
    fn needed_space(&self) -> SpaceLevel {
        let is_stored = self.owners.iter().any(|owner| owner.archive.is_some() || owner.inbox.is_some());
        if is_stored { SpaceLevel::Enough } else { SpaceLevel::Routes }
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.push(text_key(self.id).to_vec());
        for owner in &self.owners {
            let user = &owner.owner;
            keys.push(MAILBOXES.of(user));
            if owner.is_absent_recipient() {
                keys.push(DISABLED.of(user));
            }
            if owner.may_be_blocked() {
                keys.push(super::privacy::PRIVACY.of(user));
            }
            if !owner.is_sender() {
                keys.push(super::push::LEDGERS.of(user));
            }
            if owner.archive == Some(ArchiveDefault::Roster) {
                keys.extend([item_key(user, &owner.peer.to_bare()), derived_groups_key(user)]);
                keys.extend(visible_keys(user.domain().as_str()));
            }
        }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        Scope::of(rows, |scope| scope.store_message(&self))
    }
}

impl Scope<'_, '_, '_> {
    pub(crate) fn store_message(&mut self, message: &StoreMessage) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreMessage { id, stamp, xml, owners, name } = message;
        let size = u32::try_from(xml.len()).unwrap_or(u32::MAX);
        let key = id_key(&MESSAGES, *id);
        let before = self.get(&key)?;
        let (mut body, text) = match &before {
            Some(row) => BodyHead::split(&key, row)?,
            None => (BodyHead::default(), xml.as_ref()),
        };
        let known = body.owners.len();

        let mut outcomes = Vec::with_capacity(owners.len());
        for owner in owners {
            let user = &owner.owner;
            if let Some(seq) = body.seq(user) {
                outcomes.push(OwnerOutcome::At(seq));
                continue;
            }
            if self.head(user)?.is_none() {
                outcomes.push(OwnerOutcome::UnknownUser);
                continue;
            }
            let is_disabled = owner.is_absent_recipient() && self.has(&DISABLED.key(user))?;
            let is_notified = !owner.is_sender() && !is_disabled;
            if !owner.outgoing && self.refuses(owner, is_disabled)? {
                outcomes.push(OwnerOutcome::Refused);
                continue;
            }

            let inbox =
                owner.inbox.as_ref().map(|inbox| self.exempt_other_quotas(user, inbox)).transpose()?;
            let Some(head) = self.head(user)? else { continue };
            inbox.as_deref().map_or(Ok(()), |inbox| head.takes(inbox, xml.len()))?;
            let preferences = head.preferences;
            let archives = self.archives(owner, preferences)?;
            if (!archives && owner.inbox.is_none()) || body.owners.len() >= MAX_TEXT_OWNERS {
                outcomes.push(OwnerOutcome::Skipped);
                continue;
            }

            let Some(head) = self.head(user)? else { continue };
            let seq = head.take_number();
            let stamped = archives.then(|| head.archive(*stamp, size));
            let waiting = inbox.as_deref().map(|inbox| {
                let row = InboxRow::new(*id, *stamp, size, owner, inbox, head);
                head.wait(&row);
                row
            });

            if let Some(stamp) = stamped {
                let with = owner.peer.clone();
                let outgoing = owner.outgoing;
                self.put_bytes(contact_index_key(user, &with, seq), "");
                let name = if owner.is_sender() { *name } else { None };
                if let Some(name) = name {
                    self.put_bytes(name_index_key(user, name, seq), "");
                }
                let row = ArchiveRow { id: *id, stamp, with, outgoing, size, name };
                self.put(ARCHIVES.numbered(user, seq), &row)?;
            }
            if let Some(row) = waiting {
                self.put(INBOXES.numbered(user, seq), &row)?;
                if is_notified {
                    events::watch_inbox(self, *id, owner, seq)?;
                }
            }
            if is_notified && self.owes_push {
                super::push::owe_message(self, user, seq, *stamp)?;
            }

            body.owners.push((user.clone(), seq));
            outcomes.push(OwnerOutcome::At(seq));
        }

        if body.owners.len() > known {
            let row = body.join(&key, text)?;
            self.put_bytes(key, row);
            if let (0, Some(first), Some(last)) = (known, owners.first(), owners.last()) {
                // An owner knows the resource only of the other party.
                events::record_at(self, Some(*stamp), || Fact::MessageStored {
                    id: *id,
                    from: if last.outgoing { last.owner.clone().into() } else { last.peer.clone() },
                    to: if first.outgoing { first.peer.clone() } else { first.owner.clone().into() },
                    users: body.users(),
                })?;
            }
        }
        Ok(outcomes)
    }

    /// Whether the owner refuses the message: the account is being deleted, or has blocked the sender. Earlier releases refuse
    /// it for every disabled account.
    fn refuses(&self, owner: &MessageOwner, is_disabled: bool) -> Result<bool, Fault> {
        if is_disabled && (!self.has_life_cycle || self.get(&BEING_DELETED.of(&owner.owner))?.is_some()) {
            return Ok(true);
        }
        Ok(owner.may_be_blocked() && denies_messages(self, &owner.owner, &owner.peer)?)
    }

    /// Whether the message goes into the owner's archive.
    pub(crate) fn archives(
        &self,
        owner: &MessageOwner,
        preferences: PreferencesSummary,
    ) -> Result<bool, Fault> {
        let Some(default) = owner.archive else { return Ok(false) };
        let policy = match preferences {
            PreferencesSummary::Unset => default,
            PreferencesSummary::Plain(policy) => policy,
            PreferencesSummary::Lists => {
                let lists: Option<ArchivePreferences> = self.read(&ARCHIVE_PREFERENCES.of(&owner.owner))?;
                lists.map_or(default, |lists| lists.of(&owner.peer))
            }
        };
        Ok(match policy {
            ArchiveDefault::Always => true,
            ArchiveDefault::Never => false,
            ArchiveDefault::Roster => {
                let item = roster_item(&**self, &owner.owner, &owner.peer.to_bare())?;
                item.is_some_and(|item| item.listed)
            }
        })
    }
}

/// Replaces the text of a message by a tombstone (XEP-0424 §5), for all its owners. Its id and its numbers stay.
/// Returns `false` if there is no such message, if `sender` did not send it, or if it is already retracted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetractMessage {
    /// The user who must have sent the message.
    pub sender: BareJid,
    /// The message.
    pub id: StanzaId,
    /// The new text.
    pub tombstone: Bytes,
}

impl Apply for RetractMessage {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("message", self.tombstone.len(), MAX_MESSAGE_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = id_key(&MESSAGES, self.id);
        let Some(row) = rows.get(&key)? else { return Ok(false) };
        let (mut body, _) = BodyHead::split(&key, &row)?;
        let mut is_sender = false;
        for (owner, _) in &body.owners {
            is_sender |=
                find_archived(rows, owner, self.id)?.is_some_and(|(_, row)| row.is_of(owner, &self.sender));
            is_sender |=
                find_waiting(rows, owner, self.id)?.is_some_and(|(_, row)| row.from.to_bare() == self.sender);
        }
        if body.retracted || !is_sender {
            return Ok(false);
        }
        body.retracted = true;
        rows.put_bytes(key.clone(), body.join(&key, &self.tombstone)?);
        events::record(rows, || Fact::MessageRetracted {
            id: self.id,
            from: self.sender.clone(),
            users: body.users(),
        })?;
        // The retraction itself waits in the inbox, so the retracted message need not be delivered any more.
        let messages = body.owners.into_iter().map(|(user, _)| InboxAck { user, id: self.id, device: None });
        AcknowledgeMessages { messages: messages.collect() }.apply(rows).map(|_count| true)
    }
}

/// The totals of an account's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MailboxTotals {
    /// The number of the next message.
    pub(crate) next: u64,
    /// The time stamp of the last archived message.
    pub(crate) stamp: Timestamp,
    pub(crate) archived: u64,
    pub(crate) archived_bytes: u64,
    pub(crate) waiting: u32,
    pub(crate) waiting_bytes: u64,
    /// No waiting message expires before this time.
    pub(crate) expires: Timestamp,
    /// The archive preferences of the account, if they fit into this value.
    pub(crate) preferences: PreferencesSummary,
    pub(crate) devices: Vec<(DeviceId, Timestamp)>,
}

/// A summary of the archive preferences of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PreferencesSummary {
    /// The account has set no preferences.
    Unset,
    /// Only a default, without lists of addresses.
    Plain(ArchiveDefault),
    /// There are lists. They have to be read from their own row.
    Lists,
}

impl Default for MailboxTotals {
    fn default() -> Self {
        MailboxTotals {
            next: 1,
            stamp: Timestamp::from_millis(0),
            archived: 0,
            archived_bytes: 0,
            waiting: 0,
            waiting_bytes: 0,
            expires: Timestamp::from_millis(u64::MAX),
            preferences: PreferencesSummary::Unset,
            devices: Vec::new(),
        }
    }
}

impl MailboxTotals {
    /// Checks whether the inbox has capacity for one more message of `size` bytes.
    pub(crate) fn admits(&self, quota: InboxQuota, size: usize) -> Result<(), StorageError> {
        let bytes = self.waiting_bytes.saturating_add(u64::try_from(size).unwrap_or(u64::MAX));
        if self.waiting >= quota.messages {
            return Err(StorageError::Full { what: "messages", limit: u64::from(quota.messages) });
        }
        if bytes > quota.bytes {
            return Err(StorageError::Full { what: "bytes", limit: quota.bytes });
        }
        Ok(())
    }

    /// Checks whether a message of `size` bytes can be added to the inbox. A message that is being delivered to a
    /// session is always accepted: other limits apply to the messages in delivery.
    pub(crate) fn takes(&self, inbox: &InboxDelivery, size: usize) -> Result<(), StorageError> {
        self.admits(inbox.quota, size)
            .or_else(|full| if inbox.sessions.is_empty() { Err(full) } else { Ok(()) })
    }

    /// Assigns the next number.
    pub(crate) fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Adds an archived message. Returns its time in the archive.
    pub(crate) fn archive(&mut self, stamp: Timestamp, size: u32) -> Timestamp {
        self.stamp = self.stamp.max(stamp);
        self.archived += 1;
        self.archived_bytes += u64::from(size);
        self.stamp
    }

    /// Subtracts a deleted message of the archive.
    pub(crate) fn unarchive(&mut self, size: u32) {
        self.archived = self.archived.saturating_sub(1);
        self.archived_bytes = self.archived_bytes.saturating_sub(u64::from(size));
    }

    /// Adds a message of the inbox.
    pub(crate) fn wait(&mut self, row: &InboxRow) {
        self.waiting += 1;
        self.waiting_bytes += u64::from(row.size);
        self.expires = self.expires.min(row.expires);
    }

    /// Subtracts a message that has left the inbox.
    pub(crate) fn arrive(&mut self, size: u32) {
        self.waiting = self.waiting.saturating_sub(1);
        self.waiting_bytes = self.waiting_bytes.saturating_sub(u64::from(size));
        if self.waiting == 0 {
            self.expires = Timestamp::from_millis(u64::MAX);
        }
    }

    /// Number and size of the messages in the inbox.
    pub(crate) fn summary(&self) -> InboxSummary {
        InboxSummary { messages: self.waiting, bytes: self.waiting_bytes }
    }

    /// Records that a device was connected. Returns whether this has changed the list of devices.
    pub(crate) fn note_device(&mut self, device: DeviceId, seen: Timestamp, forget: Timestamp) -> bool {
        let before = self.devices.clone();
        self.devices.retain(|(known, at)| *known != device && *at >= forget);
        self.devices.push((device, seen));
        if self.devices.len() > MAX_DEVICES {
            self.devices.sort_by_key(|(device, at)| (*at, *device));
            self.devices.remove(0);
        }
        self.devices.sort_unstable();
        self.devices != before
    }

    /// Whether the account has expired messages. `oldest` is the time of the first archived message.
    pub(crate) fn is_due(&self, rules: &SweepRules, oldest: Option<Timestamp>) -> bool {
        (self.waiting > 0 && self.expires <= rules.now)
            || oldest.is_some_and(|oldest| self.is_archived_too_long(rules, oldest))
    }

    /// Whether the oldest archived message has expired.
    pub(crate) fn is_archived_too_long(&self, rules: &SweepRules, oldest: Timestamp) -> bool {
        rules.archive_before.is_some_and(|before| oldest < before)
            || rules.archive_bytes.is_some_and(|most| self.archived_bytes > most)
    }
}

/// Changes the totals of an account.
pub(crate) fn change_totals(
    rows: &mut Tx<'_, '_>,
    user: BareJid,
    change: impl FnOnce(&mut MailboxTotals),
) -> Result<(), Refusal> {
    Scope::of(rows, |rows| Ok(rows.head(&user)?.map(change).ok_or(StorageError::UnknownUser { user })?))
}

/// The rows as seen by one change, with the totals of the accounts that it changes. These are written once, at its end.
pub(crate) struct Scope<'t, 'a, 'v> {
    rows: &'t mut Tx<'a, 'v>,
    /// The totals of each user, as stored and as changed; `None` if there is no account.
    heads: BTreeMap<BareJid, Option<(Option<MailboxTotals>, MailboxTotals)>>,
}

impl<'a, 'v> Deref for Scope<'_, 'a, 'v> {
    type Target = Tx<'a, 'v>;

    fn deref(&self) -> &Self::Target {
        self.rows
    }
}

impl DerefMut for Scope<'_, '_, '_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.rows
    }
}

impl<'t, 'a, 'v> Scope<'t, 'a, 'v> {
    /// Applies a change, and writes the new totals.
    pub(crate) fn of<T, E: From<Fault>>(
        rows: &'t mut Tx<'a, 'v>,
        change: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut scope = Scope { rows, heads: BTreeMap::new() };
        let changed = change(&mut scope)?;
        for (user, head) in std::mem::take(&mut scope.heads) {
            if let Some((before, now)) = head
                && before.as_ref() != Some(&now)
            {
                scope.put(MAILBOXES.key(&user), &now)?;
            }
        }
        Ok(changed)
    }

    /// The totals of `user`; `None` if there is no account.
    pub(crate) fn head(&mut self, user: &BareJid) -> Result<Option<&mut MailboxTotals>, Fault> {
        if !self.heads.contains_key(user) {
            let before: Option<MailboxTotals> = self.read(&MAILBOXES.key(user))?;
            // The totals are deleted with the account, so if there are totals, there is an account.
            let head = match before {
                Some(head) => Some((Some(head.clone()), head)),
                None => self.has_account(user)?.then(|| (None, MailboxTotals::default())),
            };
            self.heads.insert(user.clone(), head);
        }
        Ok(self.heads.get_mut(user).and_then(Option::as_mut).map(|(_, now)| now))
    }

    /// Deletes a message from the inbox.
    pub(crate) fn take_waiting(&mut self, user: &BareJid, seq: u64, row: &InboxRow) -> Result<(), Fault> {
        self.remove(INBOXES.numbered(user, seq));
        if let Some(head) = self.head(user)? {
            // The totals do not include the size of events.
            head.arrive(if row.is_event() { 0 } else { row.size });
        }
        if row.is_event() {
            self.uncount_event(user, row)?;
        }
        if row.is_receipt() {
            self.uncount_receipt(user)?;
        }
        self.release_text(user, seq, row.id)
    }

    /// Deletes a message from the archive.
    pub(crate) fn take_archived(&mut self, user: &BareJid, seq: u64, row: &ArchiveRow) -> Result<(), Fault> {
        self.remove(ARCHIVES.numbered(user, seq));
        self.remove(contact_index_key(user, &row.with, seq));
        let position = read_position_key(user, &row.with.to_bare());
        if self.read::<StanzaId>(&position)? == Some(row.id) {
            self.remove(position);
        }
        if let Some(name) = row.name {
            self.remove(name_index_key(user, name, seq));
        }
        if let Some(head) = self.head(user)? {
            head.unarchive(row.size);
        }
        self.release_text(user, seq, row.id)
    }

    /// Records that `user` has deleted the message, if it is neither in the archive nor in the inbox any more. The text
    /// is deleted with its last owner.
    fn release_text(&mut self, user: &BareJid, seq: u64, id: StanzaId) -> Result<(), Fault> {
        if self.has(&ARCHIVES.numbered(user, seq))? || self.has(&INBOXES.numbered(user, seq))? {
            return Ok(());
        }
        let key = id_key(&MESSAGES, id);
        let Some(row) = self.get(&key)? else { return Ok(()) };
        let (body, _) = BodyHead::split(&key, &row)?;
        let Some(bit) = body.bit(user, seq) else { return Ok(()) };
        let released = id_key(&RELEASED, id);
        let before: Option<u64> = self.read(&released)?;
        let now = before.unwrap_or(0) | bit;
        if now != body.all() {
            return self.put(released, &now);
        }
        if before.is_some() {
            self.remove(released);
        }
        self.remove(key);
        Ok(())
    }
}

/// The data before a text. The row has the length of this head (two bytes), the head and the text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct BodyHead {
    /// Whether the text is a tombstone.
    pub(crate) retracted: bool,
    /// The owners of the message with their numbers, including those that have deleted it.
    pub(crate) owners: Vec<(BareJid, u64)>,
}

/// Maximum number of owners of a text. The row for owners that have deleted the message has one bit for each.
pub(crate) const MAX_TEXT_OWNERS: usize = 64;

impl BodyHead {
    /// Splits a row at `key` into head and text.
    pub(crate) fn split<'a>(key: &[u8], row: &'a Bytes) -> Result<(BodyHead, &'a [u8]), Fault> {
        let (head, text) = parts(key, row)?;
        Ok((wire::decode(head).map_err(|error| Fault::row(key, &error))?, text))
    }

    /// The row of this head with `text`.
    pub(crate) fn join(&self, key: &[u8], text: &[u8]) -> Result<Bytes, Fault> {
        let encoded = wire::encode_borrowed(self).map_err(|error| Fault::row(key, &error))?;
        let head = encoded.as_ref();
        let length = u16::try_from(head.len())
            .map_err(|_| Fault::Row("the message has too many owners for one row".to_owned()))?;
        Ok([&length.to_be_bytes(), head, text].concat().into())
    }

    fn users(&self) -> Vec<BareJid> {
        self.owners.iter().map(|(user, _)| user.clone()).collect()
    }

    /// The number of the message for `user`, even if the user has deleted it.
    pub(crate) fn seq(&self, user: &BareJid) -> Option<u64> {
        self.owners.iter().find(|(owner, _)| owner == user).map(|(_, seq)| *seq)
    }

    /// As [`seq`](Self::seq), but reads the bytes of a row. The addresses are only compared, because parsing them would
    /// take longer than all the rest.
    pub(crate) fn seq_in_row(key: &[u8], row: &[u8], user: &BareJid) -> Result<Option<u64>, Fault> {
        let (head, _) = parts(key, row)?;
        let (_, owners): (bool, Vec<(&str, u64)>) =
            wire::decode(head).map_err(|error| Fault::row(key, &error))?;
        let user = user.stored();
        Ok(owners.into_iter().find(|(owner, _)| *owner == &*user).map(|(_, seq)| seq))
    }

    /// The bit of `user` in the row for owners that have deleted the message; `None` if the user does not have it under
    /// the number `seq`.
    pub(crate) fn bit(&self, user: &BareJid, seq: u64) -> Option<u64> {
        let index = self.owners.iter().position(|(owner, number)| owner == user && *number == seq)?;
        u32::try_from(index).ok().and_then(|index| 1_u64.checked_shl(index))
    }

    /// The bits of all owners.
    pub(crate) fn all(&self) -> u64 {
        match u32::try_from(self.owners.len()) {
            Ok(count) if count < u64::BITS => (1 << count) - 1,
            _ => u64::MAX,
        }
    }
}

/// Splits a row into the bytes of the head and the text.
fn parts<'a>(key: &[u8], row: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), Fault> {
    let damaged = || Fault::Row(format!("the row {:?} has no head", String::from_utf8_lossy(key)));
    let (length, rest) = row.split_first_chunk::<2>().ok_or_else(damaged)?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length))).ok_or_else(damaged)
}

/// The number of the message for `user`, even if the user has deleted it.
pub(crate) fn number_of(tree: &impl ReadRows, user: &BareJid, id: StanzaId) -> Result<Option<u64>, Fault> {
    let key = id_key(&MESSAGES, id);
    tree.with_row(&key, |row| BodyHead::seq_in_row(&key, row, user))?.unwrap_or(Ok(None))
}

/// The text of a message, and whether it is a tombstone.
pub(crate) fn text_of(tree: &Tree, id: StanzaId) -> Result<Option<(Bytes, bool)>, Fault> {
    let key = id_key(&MESSAGES, id);
    let Some(stored) = tree.get(&key)? else { return Ok(None) };
    let (head, text) = BodyHead::split(&key, &stored)?;
    Ok(Some((stored.slice_ref(text), head.retracted)))
}

/// How many messages and bytes a page has.
#[derive(Debug, Default)]
pub(crate) struct PageFill {
    messages: usize,
    bytes: usize,
}

impl PageFill {
    /// Adds a message of `size` bytes if it fits on the page of at most `limit` messages. Returns whether it fits.
    pub(crate) fn takes(&mut self, limit: u32, size: usize) -> bool {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).min(MAX_PAGE);
        let fits = self.messages == 0 || self.bytes + size <= MAX_PAGE_BYTES;
        let taken = self.messages < limit && fits;
        if taken {
            self.messages += 1;
            self.bytes += size;
        }
        taken
    }
}

#[cfg(test)]
mod golden;
#[cfg(test)]
pub(crate) mod tests;
