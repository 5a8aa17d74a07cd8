//! Delivery receipts (XEP-0184) and chat markers (XEP-0333) in an inbox. Each message that a user sends causes several of them, so
//! they have a quota of their own, and count against neither the inbox quota nor their sender's share.
//!
//! They are ordinary inbox rows, so they keep their order among the messages. Their rows have the size 0, which no stanza has.

use std::borrow::Cow;

use althing_proto::stanza_id::StanzaId;

use super::inbox::{InboxRow, InboxSummary, find_waiting};
use super::messages::{
    INBOXES, InboxDelivery, InboxQuota, MAILBOXES, MailboxTotals, MessageOwner, Scope, StoreMessage,
};
use super::sends::{MessageChange, SendKey, StoreMessageOnce};
use super::shares::{InboxShares, is_stranger};
use super::streams::{Handled, StoreStreamMessage, stream_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::OwnerOutcome;

/// `"` user: the number of receipts in the inbox, unless it is 0. `rooms/event_quota.rs` has a numbered row here too.
pub(crate) const COUNTS: Keyspace = Keyspace::of_users(b'"', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[COUNTS];

/// Maximum size of a receipt in bytes. A larger one counts as a message.
pub(crate) const MAX_RECEIPT_BYTES: usize = 2 << 10;

/// As [`StoreMessage`], for a receipt. An inbox holds as many receipts as messages. Beyond that, a receipt for an absent user is
/// only archived. If the user does not archive it either, the change fails with [`StorageError::Full`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreReceipt {
    /// The receipt; at most [`MAX_RECEIPT_BYTES`].
    pub message: StoreMessage,
    /// For a client, see [`StoreStreamMessage::handled`].
    pub handled: Option<Handled>,
    /// For an application, see [`StoreMessageOnce::key`].
    pub key: Option<SendKey>,
    /// Strangers can add receipts only until their share of the quota is in use.
    pub shares: InboxShares,
}

impl Apply for StoreReceipt {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        within("message", self.message.xml.len(), MAX_RECEIPT_BYTES)?;
        self.message.check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.handled.iter().map(|handled| stream_key(&handled.key.jid).to_vec()));
        keys.extend(recipients(&self.message).map(|user| COUNTS.of(user)));
        self.message.wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreReceipt { mut message, handled, key, shares } = self;
        rows.owes_push = false;
        for owner in &mut message.owners {
            Scope::of(rows, |scope| scope.apply_receipt_quota(owner, shares))?;
        }
        let id = message.id;
        let users = Vec::from_iter(recipients(&message).cloned());
        let outcomes = match (key, handled) {
            (Some(key), _) => StoreMessageOnce { key, change: MessageChange::Plain(message) }.apply(rows),
            (None, Some(handled)) => StoreStreamMessage { message, handled }.apply(rows),
            (None, None) => message.apply(rows),
        }?;
        for user in &users {
            Scope::of(rows, |scope| scope.mark_as_receipt(user, id))?;
        }
        Ok(outcomes)
    }
}

/// How much of its two quotas an inbox uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInboxUsage {
    /// The owner of the inbox.
    pub user: BareJid,
}

/// The response to [`GetInboxUsage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxUsage {
    /// The pending messages, without receipts.
    pub pending: InboxSummary,
    /// Number of pending receipts.
    pub receipts: u32,
}

impl Lookup for GetInboxUsage {
    type Answer = InboxUsage;

    fn read(&self, rows: &Rows) -> Result<InboxUsage, Fault> {
        rows.between_batches(|tree| {
            let mut pending =
                tree.read::<MailboxTotals>(&MAILBOXES.of(&self.user))?.unwrap_or_default().summary();
            let receipts = tree.read::<u32>(&COUNTS.of(&self.user))?.unwrap_or(0);
            pending.messages = pending.messages.saturating_sub(receipts);
            Ok(InboxUsage { pending, receipts })
        })
    }
}

/// The users whose inboxes get the message.
fn recipients(message: &StoreMessage) -> impl Iterator<Item = &BareJid> {
    message.owners.iter().filter(|owner| owner.inbox.is_some()).map(|owner| &owner.owner)
}

impl InboxRow {
    /// Whether a [`StoreReceipt`] has written the row.
    pub(crate) fn is_receipt(&self) -> bool {
        self.size == 0
    }
}

impl Scope<'_, '_, '_> {
    /// Raises the quota by the number of receipts and room events, which the totals of an inbox include. They are read only if it matters.
    pub(crate) fn exempt_other_quotas<'i>(
        &mut self,
        user: &BareJid,
        inbox: &'i InboxDelivery,
    ) -> Result<Cow<'i, InboxDelivery>, Fault> {
        let limit = inbox.quota.messages;
        let mut inbox = Cow::Borrowed(inbox);
        if limit > 0 && self.head(user)?.is_some_and(|head| head.waiting >= limit) {
            let exempt = self.receipt_count(user)?.saturating_add(self.event_usage(user)?.messages);
            inbox.to_mut().quota.messages = limit.saturating_add(exempt);
        }
        Ok(inbox)
    }

    /// Subtracts a receipt that has left the inbox.
    pub(crate) fn uncount_receipt(&mut self, user: &BareJid) -> Result<(), Fault> {
        match self.receipt_count(user)? {
            0 => {}
            1 => self.remove(COUNTS.of(user)),
            count => self.put(COUNTS.of(user), &(count - 1))?,
        }
        Ok(())
    }

    fn receipt_count(&self, user: &BareJid) -> Result<u32, Fault> {
        Ok(self.read(&COUNTS.of(user))?.unwrap_or(0))
    }

    /// Replaces the message quota of `owner` by the decision for a receipt.
    fn apply_receipt_quota(&mut self, owner: &mut MessageOwner, shares: InboxShares) -> Result<(), Fault> {
        let Some(mut inbox) = owner.inbox.take() else { return Ok(()) };
        let count = u64::from(self.receipt_count(&owner.owner)?);
        let limit = u64::from(inbox.quota.messages);
        let is_full = count >= limit
            || count * 100 >= limit * u64::from(shares.strangers)
                && is_stranger(self, &owner.owner, &owner.peer.to_bare())?;
        if is_full
            && inbox.sessions.is_empty()
            && let Some(preferences) = self.head(&owner.owner)?.map(|head| head.preferences)
            && self.archives(owner, preferences)?
        {
            return Ok(());
        }
        inbox.quota = if is_full { InboxQuota::default() } else { InboxQuota::UNLIMITED };
        owner.inbox = Some(inbox);
        Ok(())
    }

    /// Turns a pending message into a receipt, unless an earlier attempt has done so.
    fn mark_as_receipt(&mut self, user: &BareJid, id: StanzaId) -> Result<(), Fault> {
        let found = find_waiting(&**self, user, id)?.filter(|(_, row)| !row.is_receipt());
        let Some((seq, row)) = found else { return Ok(()) };
        let count = self.receipt_count(user)?;
        let Some(head) = self.head(user)? else { return Ok(()) };
        head.waiting_bytes = head.waiting_bytes.saturating_sub(row.size.into());
        let count = count.saturating_add(1).min(head.waiting);
        self.put(COUNTS.of(user), &count)?;
        self.put(INBOXES.numbered(user, seq), &InboxRow { size: 0, ..row })
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::conformance::messages::{JULIET, id, message};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Command, DeliverySession, DeviceId, GetInboxSummary, ListInbox, RecordDevice, Storage};

    on_every_backend!(receipts_and_messages_have_separate_quotas, receipts_for_an_absent_device_are_bounded);

    /// A message for an inbox that holds two.
    fn text(number: u64) -> StoreMessage {
        let mut message = message(number, 0);
        message.owners[1].inbox.as_mut().unwrap().quota.messages = 2;
        message
    }

    fn receipt(message: StoreMessage) -> StoreReceipt {
        StoreReceipt { message, handled: None, key: None, shares: InboxShares::UNLIMITED }
    }

    async fn receipts_and_messages_have_separate_quotas(storage: Storage) {
        with_users(&storage).await;
        let summary = async || storage.ask(GetInboxSummary { user: jid(JULIET) }).await.unwrap();
        for round in [0, 10] {
            // The first one is retried, and the last one is only archived.
            for number in [1, 1, 2, 3] {
                storage.run(receipt(text(round + number))).await.unwrap();
            }
            assert_eq!(summary().await, InboxSummary { messages: 2, bytes: 0 });
            let mut unarchived = text(round + 4);
            unarchived.owners[1].archive = None;
            assert!(matches!(storage.run(receipt(unarchived)).await, Err(StorageError::Full { .. })));
            for (number, fits) in [(5, true), (6, true), (7, false)] {
                assert_eq!(storage.run(text(round + number)).await.is_ok(), fits);
            }
            assert_eq!(storage.purge_inbox(&jid(JULIET), None, Vec::new()).await, Ok(4));
        }
    }

    async fn receipts_for_an_absent_device_are_bounded(storage: Storage) {
        with_users(&storage).await;
        let user = jid(JULIET);
        let seen = Timestamp::from_millis(0);
        storage
            .run(RecordDevice { user: user.clone(), device: DeviceId(1), seen, forget: seen })
            .await
            .unwrap();
        for number in 1..=4 {
            let mut message = text(number);
            let inbox = message.owners[1].inbox.as_mut().unwrap();
            inbox.each_device = true;
            inbox.sessions = vec![DeliverySession { bind: BindIndex(1), device: Some(DeviceId(2)) }];
            let stored =
                if number < 4 { storage.run(receipt(message)).await } else { storage.run(message).await };
            stored.unwrap();
        }
        let entries = storage.ask(ListInbox { user, device: None, after: None, limit: 9 }).await.unwrap();
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.devices.len())), [1, 1, 0, 1]);
    }

    #[test]
    fn golden_bytes() {
        let stamp = Timestamp::from_millis(5);
        let xml = "x".into();
        let message = StoreMessage { id: id(1), stamp, xml, owners: Vec::new(), name: None };
        let command = Command::from(receipt(message));
        assert_eq!(command.since(), 6);
        assert_golden!(Command, [(format!("02a8{}050178000000006464", id(1)), command)]);
    }
}
