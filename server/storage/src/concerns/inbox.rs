//! The inbox: offline messages (XEP-0160, XEP-0013), and messages that are being delivered but not yet acknowledged.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::archive::{ArchiveRow, find_archived};
use super::messages::{
    ARCHIVES, DeviceId, INBOXES, InboxDelivery, InboxQuota, MAILBOXES, MAX_PAGE, MailboxTotals, MessageOwner,
    PageFill, Scope, change_totals, number_of, text_key, text_of,
};
use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::keyspace::{Keyspace, number_in};
use crate::outcomes::{DrainedRows, Purged};

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of rows that are examined for one page of the inbox, including those that are skipped.
pub(crate) const MAX_EXAMINED_ROWS: usize = 2_000;

/// The start of an inbox is scanned after this many messages, so that the engine learns to skip the deleted rows. Otherwise
/// the next login would step over those of a whole session at once.
const SCAN_INTERVAL_MESSAGES: u64 = 2_048;

/// How many of an archive's first messages are searched for one that the user has received.
const MAX_EXAMINED_ARCHIVE_ROWS: usize = 64;

/// A session to which messages are being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliverySession {
    /// The bind index of the session.
    pub bind: BindIndex,
    /// The device of the session, if messages wait for each device.
    pub device: Option<DeviceId>,
}

/// A session reads the inbox. The messages become pending for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxRead {
    /// The session.
    pub recipient: DeliverySession,
    /// A number that the session has not used for an earlier reading of the inbox. All pages of one reading have the
    /// same number. A page whose answer was lost is requested again with the same number, and returns the same
    /// messages.
    pub pass: u32,
    /// The bind indexes of all live sessions of the account, including this one. A message is skipped if it is pending
    /// for one of them, unless that session belongs to another device. A message that is pending only for ended
    /// sessions is returned.
    pub live: Vec<BindIndex>,
    /// The number at which the previous page ended; `None` for the first page.
    pub after: Option<u64>,
    /// Maximum number of messages; at most [`MAX_PAGE`].
    pub limit: u32,
}

/// A page of the inbox.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Drained {
    /// The messages, oldest first. They are now pending for the session.
    pub messages: Vec<InboxMessage>,
    /// The value of [`InboxRead::after`] for the next page; `None` after the last page.
    pub next: Option<u64>,
}

/// A waiting message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxMessage {
    /// Its id.
    pub id: StanzaId,
    /// Its number.
    pub seq: u64,
    /// When the server received it (XEP-0203).
    pub stamp: Timestamp,
    /// The stanza; a tombstone if it was retracted.
    pub xml: Bytes,
    /// Whether it was retracted, so that it need not be delivered any more.
    pub retracted: bool,
}

/// A waiting message without its text (XEP-0013 §2.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxEntry {
    /// Its id.
    pub id: StanzaId,
    /// Its number.
    pub seq: u64,
    /// The sender.
    pub from: Jid,
    /// When the server received it.
    pub stamp: Timestamp,
    /// When it expires.
    pub expires: Timestamp,
    /// Size of its XML in bytes; 0 for a [receipt](crate::StoreReceipt).
    pub size: u32,
    /// The sessions for which it is pending, including ended ones.
    pub sessions: Vec<DeliverySession>,
    /// The devices that have not received it. If empty, it waits for the first session that reads the inbox.
    pub devices: Vec<DeviceId>,
}

impl InboxEntry {
    /// Whether the message is being delivered to one of the `live` sessions, as seen by `device`: sessions of other
    /// devices do not count if it waits for each device.
    pub fn is_pending(&self, device: Option<DeviceId>, live: &[BindIndex]) -> bool {
        is_pending(self.sessions.iter(), &self.devices, device, live)
    }
}

/// Whether a message is being delivered to one of the `live` sessions. If it waits for certain `devices`, only sessions
/// of `device` or of an unknown device count.
pub(crate) fn is_pending<'a>(
    mut sessions: impl Iterator<Item = &'a DeliverySession>,
    devices: &[DeviceId],
    device: Option<DeviceId>,
    live: &[BindIndex],
) -> bool {
    sessions.any(|recipient| {
        let same = devices.is_empty() || device.is_none() || recipient.device.is_none();
        (same || recipient.device == device) && live.contains(&recipient.bind)
    })
}

/// The content of an inbox, including pending messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InboxSummary {
    /// Number of messages.
    pub messages: u32,
    /// Size of their XML in bytes, without the [receipts](crate::StoreReceipt).
    pub bytes: u64,
}

impl InboxSummary {
    /// Whether the inbox exceeds the quota.
    pub fn is_beyond(self, quota: InboxQuota) -> bool {
        self.messages > quota.messages || self.bytes > quota.bytes
    }
}

/// A message was received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxAck {
    /// Its owner.
    pub user: BareJid,
    /// Its id.
    pub id: StanzaId,
    /// The device that has received it. A message that waits for each device is deleted when the last one has received
    /// it. `None`: it is deleted at once.
    pub device: Option<DeviceId>,
}

impl InboxAck {
    /// The rows that an acknowledgement reads first.
    pub(crate) fn keys(&self) -> [Vec<u8>; 2] {
        [text_key(self.id).to_vec(), MAILBOXES.of(&self.user)]
    }
}

/// Refuses a command with too many messages.
pub(crate) fn check_ids(count: usize) -> Result<(), StorageError> {
    within("list of ids", count, MAX_PAGE)
}
/// A message of the inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InboxRow {
    pub(crate) id: StanzaId,
    pub(crate) from: Jid,
    pub(crate) stamp: Timestamp,
    pub(crate) expires: Timestamp,
    /// Also marks receipts and room events; see [`bytes`](Self::bytes).
    pub(crate) size: u32,
    /// The sessions for which it is pending, each with the [`pass`](InboxRead::pass) in which it has read the message; 0 if
    /// the message was delivered when it arrived.
    pub(crate) sessions: Vec<(DeliverySession, u32)>,
    /// The devices that have not received it. If empty, it waits for the first session that reads the inbox.
    pub(crate) devices: Vec<DeviceId>,
}

/// The effect of a [`ClaimInbox`] on a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimResult {
    /// The row is skipped: it waits for another device, or is pending for another session.
    Left,
    /// The row becomes pending for the session.
    Taken,
    /// The row was already read in the same pass. It is returned again.
    Again,
}

/// The effect of an acknowledgement on a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Arrived {
    /// The row is deleted.
    Gone,
    /// The row stays for other devices.
    Stays,
    /// The row did not wait for this device.
    Before,
}

impl InboxRow {
    /// The row of a new message. With [`InboxDelivery::each_device`], the message waits for other devices only if the
    /// inbox has capacity.
    pub(crate) fn new(
        id: StanzaId,
        stamp: Timestamp,
        size: u32,
        owner: &MessageOwner,
        inbox: &InboxDelivery,
        head: &MailboxTotals,
    ) -> Self {
        let bytes = usize::try_from(size).unwrap_or(usize::MAX);
        let is_for_each_device = inbox.each_device && head.admits(inbox.quota, bytes).is_ok();
        let devices = head.devices.iter().map(|(device, _)| *device);

        InboxRow {
            id,
            from: if owner.outgoing { owner.owner.clone().into() } else { owner.peer.clone() },
            stamp,
            expires: inbox.expires,
            size,
            sessions: inbox.sessions.iter().map(|recipient| (*recipient, 0)).collect(),
            devices: if is_for_each_device { devices.collect() } else { Vec::new() },
        }
    }

    /// Whether the message waits for this device, or for the first session that reads the inbox.
    pub(crate) fn is_for(&self, device: Option<DeviceId>) -> bool {
        self.devices.is_empty() || device.is_none_or(|device| self.devices.contains(&device))
    }

    /// See [`InboxEntry::is_pending`].
    pub(crate) fn is_pending(&self, device: Option<DeviceId>, live: &[BindIndex]) -> bool {
        is_pending(self.sessions.iter().map(|(recipient, _)| recipient), &self.devices, device, live)
    }

    /// Makes the message pending for the session that reads the inbox, unless another session or device prevents this.
    pub(crate) fn take(&mut self, drain: &InboxRead) -> ClaimResult {
        let device = drain.recipient.device;
        if !self.is_for(device) {
            return ClaimResult::Left;
        }
        if self.sessions.contains(&(drain.recipient, drain.pass)) {
            return ClaimResult::Again;
        }
        if self.is_pending(device, &drain.live) {
            return ClaimResult::Left;
        }
        self.sessions.retain(|(recipient, _)| drain.live.contains(&recipient.bind));
        self.sessions.push((drain.recipient, drain.pass));
        ClaimResult::Taken
    }

    /// Records that `device` has received the message; `None`: that no device needs it any more.
    pub(crate) fn arrive(&mut self, device: Option<DeviceId>) -> Arrived {
        if !self.is_for(device) {
            return Arrived::Before;
        }
        self.devices.retain(|other| Some(*other) != device);
        if device.is_none() || self.devices.is_empty() {
            return Arrived::Gone;
        }
        self.sessions.retain(|(recipient, _)| recipient.device != device);
        Arrived::Stays
    }

    /// The description of the message without its text.
    pub(crate) fn entry(&self, seq: u64) -> InboxEntry {
        InboxEntry {
            id: self.id,
            seq,
            from: self.from.clone(),
            stamp: self.stamp,
            expires: self.expires,
            size: self.bytes(),
            sessions: self.sessions.iter().map(|(recipient, _)| *recipient).collect(),
            devices: self.devices.clone(),
        }
    }
}

/// The message `id` in the inbox of `user`, with its number.
pub(crate) fn find_waiting(
    rows: &impl ReadRows,
    user: &BareJid,
    id: StanzaId,
) -> Result<Option<(u64, InboxRow)>, Fault> {
    let Some(seq) = number_of(rows, user, id)? else { return Ok(None) };
    let row: Option<InboxRow> = rows.read(&INBOXES.numbered(user, seq))?;
    Ok(row.filter(|row| row.id == id).map(|row| (seq, row)))
}

fn read_waiting(tree: &Tree, user: &BareJid, seq: u64) -> Result<Option<InboxMessage>, Fault> {
    let Some(row) = tree.read::<InboxRow>(&INBOXES.numbered(user, seq))? else { return Ok(None) };
    let Some((xml, retracted)) = text_of(tree, row.id)? else { return Ok(None) };
    Ok(Some(InboxMessage { id: row.id, seq, stamp: row.stamp, xml, retracted }))
}

/// The first `limit` messages in the inbox of `user` after the number `after`, with their numbers.
pub(crate) fn waiting_after(
    rows: &Tx<'_, '_>,
    user: &BareJid,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, InboxRow)>, Fault> {
    rows.numbered((&INBOXES, user), after, limit)
}

/// The messages of an inbox after a number, read in pages, so that a change can write between two of them.
pub(crate) struct InboxCursor {
    page: std::vec::IntoIter<(u64, InboxRow)>,
    /// The number after which the next page begins; `None` after the last page.
    after: Option<u64>,
}

impl InboxCursor {
    const PAGE_ROWS: usize = 64;

    /// A cursor before the first message after the number `after`.
    pub(crate) fn after(after: u64) -> Self {
        InboxCursor { page: Vec::new().into_iter(), after: Some(after) }
    }

    /// The next message in the inbox of `user`, with its number.
    pub(crate) fn next(
        &mut self,
        rows: &Tx<'_, '_>,
        user: &BareJid,
    ) -> Result<Option<(u64, InboxRow)>, Fault> {
        if self.page.len() == 0
            && let Some(after) = self.after
        {
            let page = waiting_after(rows, user, after, Self::PAGE_ROWS)?;
            self.after = page.get(Self::PAGE_ROWS - 1).map(|(seq, _)| *seq);
            self.page = page.into_iter();
        }
        Ok(self.page.next())
    }
}

impl Scope<'_, '_, '_> {
    /// Records that a message was received. Returns whether it was waiting for the device; `None` if it is unknown.
    fn acknowledge(&mut self, InboxAck { user, id, device }: &InboxAck) -> Result<Option<bool>, Fault> {
        let Some(seq) = number_of(&**self, user, *id)? else { return Ok(None) };
        self.prefetch(|| ARCHIVES.numbered(user, seq))?;
        let row = self.read::<InboxRow>(&INBOXES.numbered(user, seq))?.filter(|row| row.id == *id);
        row.map_or(Ok(false), |row| self.mark_received(user, seq, row, *device)).map(Some)
    }

    /// Updates the row of a message that `device` has received. Returns whether it was waiting for this device.
    fn mark_received(
        &mut self,
        user: &BareJid,
        seq: u64,
        mut row: InboxRow,
        device: Option<DeviceId>,
    ) -> Result<bool, Fault> {
        match row.arrive(device) {
            Arrived::Before => return Ok(false),
            Arrived::Stays => self.put(INBOXES.numbered(user, seq), &row)?,
            Arrived::Gone => self.take_waiting(user, seq, &row)?,
        }
        if seq.is_multiple_of(SCAN_INTERVAL_MESSAGES) {
            waiting_after(self, user, 0, 1)?;
        }
        Ok(true)
    }
}

/// Makes the next messages of an inbox pending for a session. A page ends early at
/// [`MAX_PAGE_BYTES`](crate::MAX_PAGE_BYTES). The reply has only the numbers of the messages, because the
/// store's Raft group keeps recent replies. [`ReadInbox`] reads the texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimInbox {
    /// The owner of the inbox.
    pub user: BareJid,
    /// The session, and the range of messages.
    pub drain: InboxRead,
}

impl Apply for ClaimInbox {
    type Outcome = DrainedRows;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.drain.live.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<DrainedRows, Refusal> {
        self.claim(rows, |_, _| true)
    }
}

impl ClaimInbox {
    /// Claims a page. It ends before the first message that would be taken from a session for which `is_known` is false.
    fn claim(
        &self,
        rows: &mut Tx<'_, '_>,
        is_known: impl Fn(&BindIndex, u64) -> bool,
    ) -> Result<DrainedRows, Refusal> {
        Scope::of(rows, |rows| {
            let ClaimInbox { user, drain } = self;

            let mut last = drain.after.unwrap_or(0);
            let mut fill = PageFill::default();
            let mut drained = DrainedRows { seqs: Vec::new(), next: None };
            if rows.read::<MailboxTotals>(&MAILBOXES.key(user))?.is_none_or(|head| head.waiting == 0) {
                return Ok(drained);
            }
            let mut inbox = InboxCursor::after(last);
            let mut looked = 0;
            while let Some((seq, mut row)) = inbox.next(rows, user)? {
                let has_new_session = row.sessions.iter().any(|(session, _)| !is_known(&session.bind, seq));
                let take = row.take(drain);
                let fits = take == ClaimResult::Left
                    || fill.takes(drain.limit, usize::try_from(row.bytes()).unwrap_or(usize::MAX));
                if looked == MAX_EXAMINED_ROWS || !fits || take == ClaimResult::Taken && has_new_session {
                    drained.next = Some(last);
                    break;
                }
                (last, looked) = (seq, looked + 1);
                if take != ClaimResult::Left {
                    drained.seqs.push(seq);
                }
                if take == ClaimResult::Taken {
                    rows.put(INBOXES.numbered(user, seq), &row)?;
                }
            }
            Ok(drained)
        })
    }
}

/// As [`ClaimInbox`], but takes messages only from sessions that are known to have ended. Any other session may have bound since the
/// live ones were listed, so the page ends before its message, and the caller lists them again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimFromEnded {
    pub(crate) claim: ClaimInbox,
    pub(crate) ended: EndedSessions,
}

/// The ended sessions that a listing of an inbox has shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedSessions {
    /// At most [`MAX_PAGE`] sessions.
    pub binds: Vec<BindIndex>,
    /// The last listed number. The sessions keep their later messages for now, so the caller knows which ones it has redirected.
    pub listed_to: u64,
}

impl Apply for ClaimFromEnded {
    type Outcome = DrainedRows;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        self.claim.check()?;
        check_ids(self.ended.binds.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<DrainedRows, Refusal> {
        let InboxRead { recipient, live, .. } = &self.claim.drain;
        self.claim.claim(rows, |bind, seq| {
            let has_ended = seq <= self.ended.listed_to && self.ended.binds.contains(bind);
            *bind == recipient.bind || live.contains(bind) || has_ended
        })
    }
}

/// The messages are no longer pending for any session. Messages that are not in an inbox are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseMessages {
    /// The messages, each with its owner.
    pub messages: Vec<(BareJid, StanzaId)>,
}

impl Apply for ReleaseMessages {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.messages.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Scope::of(rows, |rows| {
            for (user, id) in &self.messages {
                if let Some((seq, mut row)) = find_waiting(&**rows, user, *id)?
                    && !row.sessions.is_empty()
                {
                    row.sessions.clear();
                    rows.put(INBOXES.numbered(user, seq), &row)?;
                }
            }
            Ok(())
        })
    }
}

/// Messages of one or more users were received. Returns how many of them were waiting for the given device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeMessages {
    /// The messages.
    pub messages: Vec<InboxAck>,
}

impl Apply for AcknowledgeMessages {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.messages.len())
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.messages.iter().flat_map(InboxAck::keys));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        Scope::of(rows, |rows| {
            let mut count = 0;
            for message in &self.messages {
                count += u32::from(rows.acknowledge(message)? == Some(true));
            }
            Ok(count)
        })
    }
}

/// As [`AcknowledgeMessages`], for messages that may be acknowledged before they are stored. Returns the indexes of unknown
/// messages: they are stored later, or were already deleted by all owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeEarlyMessages {
    /// The messages.
    pub messages: Vec<InboxAck>,
}

impl Apply for AcknowledgeEarlyMessages {
    type Outcome = Vec<u32>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.messages.len())
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.messages.iter().flat_map(InboxAck::keys));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<u32>, Refusal> {
        Scope::of(rows, |rows| {
            let mut unknown = Vec::new();
            for (index, message) in (0_u32..).zip(&self.messages) {
                unknown.extend(rows.acknowledge(message)?.is_none().then_some(index));
            }
            Ok(unknown)
        })
    }
}

/// Puts a message of the archive that no session has received into the inbox. If it is already there, it is no longer
/// pending for any session. Returns `false` if the user has no such message, and fails with [`StorageError::Full`] if
/// the inbox is full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveToInbox {
    /// The owner of the message.
    pub user: BareJid,
    /// The message.
    pub id: StanzaId,
    /// How the message waits in the inbox.
    pub inbox: InboxDelivery,
}

impl Apply for MoveToInbox {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.inbox.sessions.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        Scope::of(rows, |rows| {
            let MoveToInbox { user, id, inbox } = &self;
            if let Some((seq, mut row)) = find_waiting(&**rows, user, *id)? {
                row.sessions.clear();
                rows.put(INBOXES.numbered(user, seq), &row)?;
                return Ok(true);
            }
            let Some((seq, archived)) = find_archived(&**rows, user, *id)? else { return Ok(false) };
            let inbox = rows.exempt_other_quotas(user, inbox)?;
            let Some(head) = rows.head(user)? else { return Ok(false) };
            head.takes(&inbox, usize::try_from(archived.size).unwrap_or(usize::MAX))?;
            let row = archived.waits(user, &inbox, head);
            head.wait(&row);
            rows.put(INBOXES.numbered(user, seq), &row)?;
            Ok(true)
        })
    }
}

/// One step of [`Storage::purge_inbox`](crate::Storage::purge_inbox).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeInbox {
    /// The owner of the inbox.
    pub user: BareJid,
    /// The device for which the messages are removed; `None` for all devices.
    pub device: Option<DeviceId>,
    /// Messages that are pending for one of these sessions stay.
    pub live: Vec<BindIndex>,
    /// The number of the last message that an earlier step has examined.
    pub after: u64,
    /// Maximum number of messages to examine.
    pub limit: u32,
}

impl Apply for PurgeInbox {
    type Outcome = Purged;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.live.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Purged, Refusal> {
        self.purge(rows, |_, _| Ok(true))
    }
}

impl PurgeInbox {
    /// Removes the messages for whose numbers `may_remove` is true.
    fn purge(
        &self,
        rows: &mut Tx<'_, '_>,
        may_remove: impl Fn(&Tx<'_, '_>, u64) -> Result<bool, Fault>,
    ) -> Result<Purged, Refusal> {
        Scope::of(rows, |rows| {
            let PurgeInbox { user, device, live, after, limit } = self;
            let mut purged = Purged { count: 0, next: None };
            let mut last = *after;
            let mut looked = 0;
            let mut inbox = InboxCursor::after(last);
            while let Some((seq, row)) = inbox.next(rows, user)? {
                if looked == *limit {
                    purged.next = Some(last);
                    break;
                }
                (last, looked) = (seq, looked + 1);
                if !row.is_pending(*device, live) && may_remove(rows, seq)? {
                    purged.count += u32::from(rows.mark_received(user, seq, row, *device)?);
                }
            }
            Ok(purged)
        })
    }
}

/// As [`PurgeInbox`], for a client that reads the archive after the last message that it has received. Unarchived messages stay.
/// All stay if the archive has no incoming message that is older than the inbox, because the client then has nowhere to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeArchived(pub(crate) PurgeInbox);

impl Apply for PurgeArchived {
    type Outcome = Purged;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        self.0.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Purged, Refusal> {
        let user = &self.0.user;
        let oldest_pending = waiting_after(rows, user, 0, 1)?.first().map_or(0, |(seq, _)| *seq);
        let archived = rows.numbered::<ArchiveRow>((&ARCHIVES, user), 0, MAX_EXAMINED_ARCHIVE_ROWS)?;
        if !archived.iter().any(|(seq, row)| *seq < oldest_pending && !row.outgoing) {
            return Ok(Purged { count: 0, next: None });
        }
        self.0.purge(rows, |rows, seq| Ok(rows.get(&ARCHIVES.numbered(user, seq))?.is_some()))
    }
}

/// Records that a device was connected. From now on, messages that wait for each device wait for this one too. Devices
/// not seen since `forget` are removed; messages that wait for them are deleted when they expire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDevice {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub device: DeviceId,
    /// The time at which it was connected.
    pub seen: Timestamp,
    /// Devices that were last seen before this time are removed.
    pub forget: Timestamp,
}

impl Apply for RecordDevice {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        change_totals(rows, self.user, |head| {
            head.note_device(self.device, self.seen, self.forget);
        })
    }
}

/// Messages of an inbox by their numbers, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadInbox {
    /// The owner of the inbox.
    pub user: BareJid,
    /// The numbers. Those without a message are skipped.
    pub seqs: Vec<u64>,
}

impl Lookup for ReadInbox {
    type Answer = Vec<InboxMessage>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            let found = self.seqs.iter().take(MAX_PAGE).map(|seq| read_waiting(tree, &self.user, *seq));
            found.filter_map(Result::transpose).collect()
        })
    }
}

/// The messages of an inbox after a number, without their texts, oldest first; at most
/// [`MAX_PAGE`](crate::MAX_PAGE).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListInbox {
    /// The owner of the inbox.
    pub user: BareJid,
    /// Only messages that this device has not received; `None` for all messages.
    pub device: Option<DeviceId>,
    /// The last number of the previous page; `None` for the first page.
    pub after: Option<u64>,
    /// Maximum number of entries.
    pub limit: u32,
}

impl Lookup for ListInbox {
    type Answer = Vec<InboxEntry>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            if tree.read::<MailboxTotals>(&MAILBOXES.key(&self.user))?.is_none_or(|head| head.waiting == 0) {
                return Ok(Vec::new());
            }
            let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(MAX_PAGE);
            let first = INBOXES.numbered(&self.user, self.after.unwrap_or(0).saturating_add(1));
            let mut found = Vec::new();
            for entry in tree.range(first..=INBOXES.numbered(&self.user, u64::MAX)).expecting(limit + 1) {
                if found.len() >= limit {
                    break;
                }
                let (key, value) = entry?;
                let row: InboxRow = decode(&key, &value)?;
                if row.is_for(self.device) {
                    found.push(row.entry(number_in(&key)?));
                }
            }
            Ok(found)
        })
    }
}

/// A message of the inbox by its id. The message stays in the inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInboxMessage {
    /// The owner of the inbox.
    pub user: BareJid,
    /// The message.
    pub id: StanzaId,
}

impl Lookup for GetInboxMessage {
    type Answer = Option<InboxMessage>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            find_waiting(tree, &self.user, self.id)?
                .map_or(Ok(None), |(seq, _)| read_waiting(tree, &self.user, seq))
        })
    }
}

/// Number and size of the messages in an inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInboxSummary {
    /// The owner of the inbox.
    pub user: BareJid,
}

impl Lookup for GetInboxSummary {
    type Answer = InboxSummary;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let head: Option<MailboxTotals> = rows.read(&MAILBOXES.key(&self.user))?;
        Ok(head.map_or_else(InboxSummary::default, |head| head.summary()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concerns::messages::*;
    use crate::conformance::messages::{JULIET, message};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::*;

    on_every_backend!(a_claim_spares_the_message_of_a_session_that_has_just_bound);

    const PHONE: Option<DeviceId> = Some(DeviceId(1));
    const DESK: Option<DeviceId> = Some(DeviceId(2));

    fn row(devices: &[DeviceId]) -> InboxRow {
        InboxRow {
            id: StanzaId::from_bytes([1; 16]),
            from: Jid::new("romeo@example.net/orchard").unwrap(),
            stamp: Timestamp::from_millis(5),
            expires: Timestamp::from_millis(9),
            size: 7,
            sessions: Vec::new(),
            devices: devices.to_vec(),
        }
    }

    fn drain(bind: u64, device: Option<DeviceId>, pass: u32, live: &[u64]) -> InboxRead {
        let recipient = DeliverySession { bind: BindIndex(bind), device };
        let live = live.iter().map(|bind| BindIndex(*bind)).collect();
        InboxRead { recipient, pass, live, after: None, limit: 9 }
    }

    async fn a_claim_spares_the_message_of_a_session_that_has_just_bound(storage: Storage) {
        with_users(&storage).await;
        // Session 1 has ended, 2 reads the inbox, and 3 has bound since the live sessions were listed.
        for (number, bind) in [(1, 1), (2, 3), (3, 1)] {
            let mut message = message(number, 0);
            let session = DeliverySession { bind: BindIndex(bind), device: None };
            message.owners[1].inbox.as_mut().unwrap().sessions = vec![session];
            storage.run(message).await.unwrap();
        }
        let claim = async |read| {
            let ended = EndedSessions { binds: vec![BindIndex(1)], listed_to: 3 };
            let page = storage.drain_from_ended(&jid(JULIET), read, ended).await.unwrap();
            (Vec::from_iter(page.messages.iter().map(|message| message.seq)), page.next)
        };
        assert_eq!(claim(drain(2, None, 1, &[2])).await, (vec![1], Some(1)));
        assert_eq!(claim(InboxRead { after: Some(1), ..drain(2, None, 1, &[2, 3]) }).await, (vec![3], None));
    }

    #[test]
    fn golden_bytes() {
        let claim = ClaimInbox { user: jid("a@b"), drain: drain(2, None, 1, &[2]) };
        let ended = EndedSessions { binds: vec![BindIndex(7)], listed_to: 8 };
        let purge = PurgeInbox { user: jid("a@b"), device: None, live: Vec::new(), after: 4, limit: 5 };
        assert_golden!(
            Command,
            [
                ("05150361406202000101020009010708", Command::from(ClaimFromEnded { claim, ended })),
                ("05160361406200000405", Command::from(PurgeArchived(purge))),
            ]
        );
    }

    #[test]
    fn a_row_is_taken_once_among_the_living() {
        let mut row = row(&[]);
        assert_eq!(row.take(&drain(1, None, 1, &[1, 2])), ClaimResult::Taken);
        assert_eq!(row.take(&drain(1, None, 1, &[1, 2])), ClaimResult::Again, "the answer was lost");
        assert_eq!(row.take(&drain(1, None, 2, &[1, 2])), ClaimResult::Left, "it is on its way");
        assert_eq!(row.take(&drain(2, None, 1, &[1, 2])), ClaimResult::Left);
        assert_eq!(row.take(&drain(2, None, 1, &[2])), ClaimResult::Taken, "the first one is dead");
        assert_eq!(row.sessions.len(), 1);
        assert_eq!(row.arrive(None), Arrived::Gone);
    }

    /// A message that the phone has received still waits for the desktop.
    #[test]
    fn each_device_has_its_own() {
        let mut row = row(&[DeviceId(1), DeviceId(2)]);
        assert_eq!(row.take(&drain(1, PHONE, 1, &[1, 2])), ClaimResult::Taken);
        assert_eq!(row.take(&drain(2, DESK, 1, &[1, 2])), ClaimResult::Taken);
        assert_eq!(
            row.take(&drain(3, PHONE, 1, &[1, 2, 3])),
            ClaimResult::Left,
            "another session of the phone"
        );
        assert_eq!(row.take(&drain(4, Some(DeviceId(4)), 1, &[4])), ClaimResult::Left, "it came later");
        assert_eq!(row.arrive(PHONE), Arrived::Stays);
        assert_eq!(row.arrive(PHONE), Arrived::Before);
        assert_eq!(row.take(&drain(3, PHONE, 1, &[3])), ClaimResult::Left);
        assert_eq!(row.take(&drain(5, DESK, 1, &[5])), ClaimResult::Taken, "the desktop's session is dead");
        assert_eq!(row.arrive(DESK), Arrived::Gone);
    }

    #[test]
    fn devices_are_forgotten_and_bounded() {
        let at = Timestamp::from_millis;
        let mut head = MailboxTotals::default();
        assert!(head.note_device(DeviceId(1), at(5), at(0)));
        assert!(!head.note_device(DeviceId(1), at(5), at(0)));
        assert!(head.note_device(DeviceId(2), at(20), at(10)));
        assert_eq!(head.devices, [(DeviceId(2), at(20))], "the first one was not seen since");
        for device in 3..=18 {
            head.note_device(DeviceId(device), at(device + 20), at(10));
        }
        assert_eq!((head.devices.len(), head.devices[0].0), (MAX_DEVICES, DeviceId(3)));
    }

    #[test]
    fn lists_go_before_the_default_and_resources_before_all() {
        let jid = |text: &str| Jid::new(text).unwrap();
        let preferences = ArchivePreferences {
            default: ArchiveDefault::Roster,
            always: vec![jid("a@b"), jid("c@d/one")],
            never: vec![jid("a@b/loud"), jid("c@d")],
        };
        assert_eq!(preferences.of(&jid("a@b/any")), ArchiveDefault::Always);
        assert_eq!(preferences.of(&jid("a@b/loud")), ArchiveDefault::Never);
        assert_eq!(preferences.of(&jid("c@d/one")), ArchiveDefault::Always);
        assert_eq!(preferences.of(&jid("c@d")), ArchiveDefault::Never);
        assert_eq!(preferences.of(&jid("e@f")), ArchiveDefault::Roster);
    }

    #[test]
    fn a_page_takes_one_message_of_any_size_and_no_more_than_its_bytes() {
        let mut fill = PageFill::default();
        assert!(fill.takes(9, 2 * MAX_PAGE_BYTES) && !fill.takes(9, 1));
        assert!(!PageFill::default().takes(0, 1));
    }
}
