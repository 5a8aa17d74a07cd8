//! Shares of an inbox: neither one sender nor all strangers together can fill it.
//!
//! Only messages for absent users are checked, and only once the inbox is fuller than the smallest share. The inbox is
//! then counted by sender. The count is stored and continued with the next message, so that no change reads a whole inbox
//! again and again. Messages that are being delivered cost nothing here.

use std::time::Duration;

use super::groups::roster_item;
use super::inbox::{MAX_EXAMINED_ROWS, waiting_after};
use super::messages::{InboxQuota, MAILBOXES, MAX_MESSAGE_BYTES, MailboxTotals, MessageName, StoreMessage};
use super::streams::{Handled, StoreStreamMessage};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::OwnerOutcome;

/// `I` user: the [`Tally`] of the inbox.
const TALLIES: Keyspace = Keyspace::of_users(b'I', RowContent::Data).left_out();
pub(crate) const ROWS: &[Keyspace] = &[TALLIES];

/// Maximum number of senders in a tally. A further one takes over the entry with the fewest messages, so the count of a
/// sender can be too high by this fraction of the inbox, but is never too low.
const MAX_SENDERS: usize = 64;

/// An inbox is counted again if this fraction of the counted messages may have left it, or if any may have and the count
/// is older than [`MAX_TALLY_AGE`].
const RECOUNT_FRACTION: u64 = 8;
const MAX_TALLY_AGE: Duration = Duration::from_secs(10);

/// The parts of an inbox's quota that senders can use, in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxShares {
    /// For one contact. One stranger gets this part of `strangers`.
    pub sender: u8,
    /// For all senders together that are not in the roster of the receiver.
    pub strangers: u8,
}

impl InboxShares {
    /// Every sender can fill the whole inbox.
    pub const UNLIMITED: InboxShares = InboxShares { sender: 100, strangers: 100 };

    /// The part of `quota` that one stranger can use.
    pub fn of_one_stranger(self, quota: InboxQuota) -> InboxQuota {
        let Fill { messages, bytes } = Limits::of(quota, self).stranger;
        InboxQuota { messages, bytes }
    }
}

/// As [`StoreMessage`] or [`StoreStreamMessage`], for a receiver without a session. It also fails with
/// [`StorageError::Full`] if the share of the sender is full. Messages beyond a share, which arrived while the receiver had
/// a session, do not count against other senders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOfflineMessage {
    /// The message.
    pub message: StoreMessage,
    /// See [`StoreStreamMessage::handled`].
    pub handled: Option<Handled>,
    /// The shares.
    pub shares: InboxShares,
}

impl Apply for StoreOfflineMessage {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        self.message.check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.handled.iter().map(|handled| super::streams::stream_key(&handled.key.jid).to_vec()));
        self.message.wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreOfflineMessage { mut message, handled, shares } = self;
        let added = Fill { messages: 1, bytes: message.xml.len() as u64 };
        for owner in &mut message.owners {
            let Some(inbox) = &mut owner.inbox else { continue };
            let user = &owner.owner;
            let sender = owner.peer.to_bare();
            let limits = Limits::of(inbox.quota, shares);
            let Some(head) = rows.read::<MailboxTotals>(&MAILBOXES.of(user))? else { continue };
            let waiting = Fill { messages: head.waiting, bytes: head.waiting_bytes };
            if !waiting.plus(added).exceeds(limits.stranger) {
                continue;
            }
            let tally = count(rows, user, &head, message.stamp)?;
            inbox.quota =
                tally.quota_for(sender_id(&sender), is_stranger(rows, user, &sender)?, added, &limits);
        }
        // Otherwise each refused message would count the inbox again.
        rows.keep_writes();
        match handled {
            Some(handled) => StoreStreamMessage { message, handled }.apply(rows),
            None => message.apply(rows),
        }
    }
}

/// A number of messages and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Fill {
    messages: u32,
    bytes: u64,
}

impl Fill {
    fn plus(self, other: Fill) -> Fill {
        Fill {
            messages: self.messages.saturating_add(other.messages),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn beyond(self, limit: Fill) -> Fill {
        Fill {
            messages: self.messages.saturating_sub(limit.messages),
            bytes: self.bytes.saturating_sub(limit.bytes),
        }
    }

    fn exceeds(self, limit: Fill) -> bool {
        self.beyond(limit) != Fill::default()
    }

    /// A part of a limit. It has space for at least one message of [`MAX_MESSAGE_BYTES`].
    fn percent(self, percent: u8) -> Fill {
        let part =
            |whole: u64| u64::try_from(u128::from(whole) * u128::from(percent) / 100).unwrap_or(u64::MAX);
        Fill {
            messages: u32::try_from(part(self.messages.into())).unwrap_or(u32::MAX).max(1),
            bytes: part(self.bytes).max(MAX_MESSAGE_BYTES as u64),
        }
    }
}

/// The quota of an inbox, and its shares.
struct Limits {
    all: Fill,
    contact: Fill,
    strangers: Fill,
    stranger: Fill,
}

impl Limits {
    fn of(quota: InboxQuota, shares: InboxShares) -> Limits {
        let all = Fill { messages: quota.messages, bytes: quota.bytes };
        let strangers = all.percent(shares.strangers);
        Limits {
            all,
            contact: all.percent(shares.sender),
            strangers,
            stranger: strangers.percent(shares.sender),
        }
    }
}

/// The messages of an inbox by sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Tally {
    began: Timestamp,
    /// How many numbers of the account were not in the inbox at that time. This grows when messages leave the inbox.
    absent: u64,
    /// The number of the last message that is counted.
    through: u64,
    counted: u64,
    /// Whether the inbox has more messages than the changes so far could count.
    is_partial: bool,
    strangers: Fill,
    senders: Vec<SenderFill>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SenderFill {
    id: u64,
    is_stranger: bool,
    fill: Fill,
}

impl Tally {
    fn is_outdated(&self, absent: u64, now: Timestamp) -> bool {
        let left = absent.abs_diff(self.absent);
        left.saturating_mul(RECOUNT_FRACTION) > self.counted
            || left > 0 && now.since(self.began) > MAX_TALLY_AGE
    }

    fn add(&mut self, id: u64, is_stranger: bool, added: Fill) {
        self.counted += 1;
        if is_stranger {
            self.strangers = self.strangers.plus(added);
        }
        if self.senders.len() < MAX_SENDERS && self.senders.iter().all(|sender| sender.id != id) {
            self.senders.push(SenderFill { id, is_stranger, fill: Fill::default() });
        }
        let entry = self.senders.iter_mut().min_by_key(|sender| (sender.id != id, sender.fill.messages));
        if let Some(entry) = entry {
            *entry = SenderFill { id, is_stranger, fill: entry.fill.plus(added) };
        }
    }

    /// The quota of the whole inbox that applies to a message of this sender: none if a share is full.
    fn quota_for(&self, id: u64, is_stranger: bool, added: Fill, limits: &Limits) -> InboxQuota {
        let own = self.senders.iter().find(|sender| sender.id == id).map_or(added, |it| it.fill.plus(added));
        let is_full = match is_stranger {
            true => own.exceeds(limits.stranger) || self.strangers.plus(added).exceeds(limits.strangers),
            false => own.exceeds(limits.contact),
        };
        if is_full {
            return InboxQuota::default();
        }
        if self.is_partial && !is_stranger {
            // The rest may be a flood, which must not count against a contact.
            return InboxQuota::UNLIMITED;
        }
        let contacts = self.senders.iter().filter(|sender| !sender.is_stranger);
        let excess = contacts.map(|contact| contact.fill.beyond(limits.contact));
        let Fill { messages, bytes } =
            excess.fold(limits.all.plus(self.strangers.beyond(limits.strangers)), Fill::plus);
        InboxQuota { messages, bytes }
    }
}

/// Brings the tally of an inbox up to date, as far as one change may read.
fn count(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    head: &MailboxTotals,
    now: Timestamp,
) -> Result<Tally, Fault> {
    let absent = head.next.saturating_sub(head.waiting.into());
    let before: Option<Tally> = rows.read(&TALLIES.of(user))?;
    let empty = Tally {
        began: now,
        absent,
        through: 0,
        counted: 0,
        is_partial: false,
        strangers: Fill::default(),
        senders: Vec::new(),
    };
    let mut tally = before.clone().filter(|tally| !tally.is_outdated(absent, now)).unwrap_or(empty);

    let uncounted = waiting_after(rows, user, tally.through, MAX_EXAMINED_ROWS)?;
    tally.is_partial = uncounted.len() == MAX_EXAMINED_ROWS;
    for (seq, row) in uncounted {
        tally.through = seq;
        if row.is_receipt() || row.is_event() {
            tally.counted += 1;
            continue;
        }
        let sender = row.from.to_bare();
        let added = Fill { messages: 1, bytes: row.size.into() };
        tally.add(sender_id(&sender), is_stranger(rows, user, &sender)?, added);
    }

    if before.as_ref() != Some(&tally) {
        rows.put(TALLIES.of(user), &tally)?;
    }
    Ok(tally)
}

fn sender_id(sender: &BareJid) -> u64 {
    MessageName::of(sender, "").0
}

/// Whether `sender` is neither in the roster of `user`, nor that account, nor its server.
pub(super) fn is_stranger(rows: &Tx<'_, '_>, user: &BareJid, sender: &BareJid) -> Result<bool, Fault> {
    if sender == user || sender.node().is_none() && sender.domain() == user.domain() {
        return Ok(false);
    }
    Ok(!roster_item(rows, user, sender)?.is_some_and(|item| item.listed))
}

#[cfg(test)]
mod tests;
