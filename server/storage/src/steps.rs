//! Work that takes several changes or queries, so that other changes run between its steps.
//!
//! To delete an account, the server first spends up to 15 s notifying the account's contacts. It then disables the account and
//! deletes its messages, pubsub nodes, contacts, memberships and uploads in steps. This cancels its subscriptions in all other
//! rosters, so the next owner of the name inherits none. Contacts that were not notified see the change in their next roster
//! version. The last step deletes the remaining rows. If the node fails midway, the node with the lowest id completes the
//! deletion within 10 minutes.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use bytes::Bytes;

use crate::concern::within;
use crate::concerns::documents::{PART_BYTES, new_upload};
use crate::concerns::*;
use crate::outcomes::{DrainedRows, ItemsChanged, Purged};
use crate::{Change, Storage, StorageError};

/// How often an upload is started again after another upload of the same document has cancelled it.
const DOCUMENT_ATTEMPTS: usize = 3;

/// Number of messages that one step of a purge examines. Each of them may change several rows of a batch.
const PURGED_AT_ONCE: u32 = 200;

/// Number of accounts that one step of the purge of a sender examines.
const ACCOUNTS_PER_PURGE_STEP: u32 = 100;

/// Number of messages that the purge of a sender reads, and at most removes, at once.
const PURGED_PAGE_MESSAGES: u32 = 200;

/// The result of one step of [`Storage::purge_sender`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PurgedSender {
    /// Number of removed messages.
    pub messages: u64,
    /// Number of accounts that had some.
    pub accounts: u64,
    /// The last account that was examined, after which the next step continues; `None` after the last step.
    pub next: Option<BareJid>,
}

impl Storage {
    /// Deletes an account as [`DeleteAccount`] does, without delaying other changes. Returns `false` if there is no such
    /// account.
    ///
    /// # Errors
    /// The same as for every write. If the deletion has begun, [`finish_deletions`](Self::finish_deletions) completes it.
    pub async fn delete_account(&self, user: &BareJid, now: Timestamp) -> Result<bool, StorageError> {
        let exists = self.run(BeginDeletion { user: user.clone(), now }).await?;
        while exists && self.run(ContinueDeletion { user: user.clone() }).await? {}
        Ok(exists)
    }

    /// Completes the deletions that a crash or an error has interrupted. Returns their accounts.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn finish_deletions(&self) -> Result<Vec<BareJid>, StorageError> {
        let users = self.ask(ListDeletions).await?;
        for user in &users {
            while self.run(ContinueDeletion { user: user.clone() }).await? {}
        }
        Ok(users)
    }

    /// Stores a document, which replaces the old one. Returns its revision.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`] beyond the limits of [`NewDocument`]; [`StorageError::Busy`] if other uploads of the
    /// same document cancel this one several times.
    pub async fn store_document(
        &self,
        user: &BareJid,
        name: &str,
        new: NewDocument,
    ) -> Result<u64, StorageError> {
        for _ in 0..DOCUMENT_ATTEMPTS {
            if let Some(seal) = self.upload_document(user, name, new.clone()).await?
                && let Some(revision) = self.run(seal).await?
            {
                return Ok(revision);
            }
        }
        Err(StorageError::Busy)
    }

    /// Stores a document if the old one has the revision `seen`, which is 0 for none. Returns the new revision; `None` if the
    /// document was or is being changed by somebody else.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`] beyond the limits of [`NewDocument`].
    pub async fn replace_document(
        &self,
        user: &BareJid,
        name: &str,
        new: NewDocument,
        seen: u64,
    ) -> Result<Option<u64>, StorageError> {
        match self.upload_document(user, name, new).await? {
            Some(seal) => self.run(ReplaceDocument { seal, seen }).await,
            None => Ok(None),
        }
    }

    /// Begins an upload, and returns the change that completes it; `None` if another upload has cancelled this one.
    async fn upload_document(
        &self,
        user: &BareJid,
        name: &str,
        new: NewDocument,
    ) -> Result<Option<SealDocument>, StorageError> {
        let NewDocument { content, note, words, shown } = new;
        within("document", content.len(), MAX_DOCUMENT_BYTES)?;
        let user = user.clone();
        let document = name.to_owned();
        let last = Bytes::new();
        let upload = new_upload();
        let mut seal = SealDocument { user, document, upload, parts: 0, last, note, words, shown };
        seal.check()?;
        Ok(self.put_parts(&mut seal, &content).await?.map(|last| SealDocument { last, ..seal }))
    }

    /// Writes all parts except the last one, which is returned; `None` if another upload has cancelled this one.
    async fn put_parts(
        &self,
        seal: &mut SealDocument,
        content: &Bytes,
    ) -> Result<Option<Bytes>, StorageError> {
        let mut left = content.clone();
        while left.len() > PART_BYTES {
            let user = seal.user.clone();
            let document = seal.document.clone();
            let upload = seal.upload;
            let bytes = left.split_to(PART_BYTES);
            if !self.run(PutPart { user, document, upload, part: seal.parts, bytes }).await? {
                return Ok(None);
            }
            seal.parts += 1;
        }
        Ok(Some(left))
    }

    /// Reads the next messages of an inbox, and makes them pending for the session, by the rule of [`ClaimFromEnded`].
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn drain_from_ended(
        &self,
        user: &BareJid,
        drain: InboxRead,
        ended: EndedSessions,
    ) -> Result<Drained, StorageError> {
        let claim = ClaimInbox { user: user.clone(), drain };
        let DrainedRows { seqs, next } = self.run(ClaimFromEnded { claim, ended }).await?;
        let messages = match seqs.is_empty() {
            true => Vec::new(),
            false => self.ask(ReadInbox { user: user.clone(), seqs }).await?,
        };
        Ok(Drained { messages, next })
    }

    /// Removes all messages from an inbox, as if `device` had received them ([`InboxAck`]).
    /// Messages that are pending for one of the `live` sessions stay. Returns the number of removed messages. This
    /// takes several changes.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn purge_inbox(
        &self,
        user: &BareJid,
        device: Option<DeviceId>,
        live: Vec<BindIndex>,
    ) -> Result<u32, StorageError> {
        self.purge_in_steps(user, device, live, |step| step).await
    }

    /// As [`purge_inbox`](Self::purge_inbox), by the rule of [`PurgeArchived`].
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn purge_archived(
        &self,
        user: &BareJid,
        device: Option<DeviceId>,
        live: Vec<BindIndex>,
    ) -> Result<u32, StorageError> {
        self.purge_in_steps(user, device, live, PurgeArchived).await
    }

    async fn purge_in_steps<C: Change<Outcome = Purged>>(
        &self,
        user: &BareJid,
        device: Option<DeviceId>,
        live: Vec<BindIndex>,
        step: fn(PurgeInbox) -> C,
    ) -> Result<u32, StorageError> {
        let mut after = 0;
        let mut count = 0_u32;
        loop {
            let user = user.clone();
            let live = live.clone();
            let purged =
                self.run(step(PurgeInbox { user, device, live, after, limit: PURGED_AT_ONCE })).await?;
            count = count.saturating_add(purged.count);
            match purged.next {
                Some(next) => after = next,
                None => return Ok(count),
            }
        }
    }

    /// Removes the messages of `sender` from the inboxes of the next accounts of `domain`, those after `after`. If
    /// `sender` is a domain, this applies to all its addresses. The archives keep the messages.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn purge_sender(
        &self,
        domain: &str,
        sender: &BareJid,
        after: Option<BareJid>,
    ) -> Result<PurgedSender, StorageError> {
        // At the end of time, each inbox with a message has an expired one.
        let rules =
            SweepRules { now: Timestamp::from_millis(u64::MAX), archive_before: None, archive_bytes: None };
        let due = self
            .ask(FindDue { domain: domain.to_owned(), after, rules, look: ACCOUNTS_PER_PURGE_STEP })
            .await?;
        let mut purged = PurgedSender { next: due.next, ..PurgedSender::default() };
        for user in due.users {
            let removed = self.purge_sender_from(&user, sender).await?;
            purged.messages += removed;
            purged.accounts += u64::from(removed > 0);
        }
        Ok(purged)
    }

    async fn purge_sender_from(&self, user: &BareJid, sender: &BareJid) -> Result<u64, StorageError> {
        let mut after = None;
        let mut removed = 0;
        loop {
            let page = self
                .ask(ListInbox { user: user.clone(), device: None, after, limit: PURGED_PAGE_MESSAGES })
                .await?;
            let sent = page.iter().filter(|entry| {
                entry.from.domain() == sender.domain()
                    && sender.node().is_none_or(|node| entry.from.node() == Some(node))
            });
            let messages: Vec<_> =
                sent.map(|entry| InboxAck { user: user.clone(), id: entry.id, device: None }).collect();
            if !messages.is_empty() {
                removed += u64::from(self.run(AcknowledgeMessages { messages }).await?);
            }
            match page.get(PURGED_PAGE_MESSAGES as usize - 1) {
                Some(last) => after = Some(last.seq),
                None => return Ok(removed),
            }
        }
    }

    /// Makes a change of items, which gets a position. A payload may have any size up to [`MAX_DOCUMENT_BYTES`].
    ///
    /// # Errors
    /// As for the change.
    pub async fn change_items(&self, change: PubsubChange) -> Result<ItemsChanged, StorageError> {
        match change {
            PubsubChange::Publish(change) if change.item.payload.len() > MAX_ITEM_BYTES => {
                self.publish_in_parts(change).await
            }
            change => self.run(ChangeItems { change }).await,
        }
    }

    /// Runs a [`PublishItem`] whose payload does not fit into one entry of the log.
    async fn publish_in_parts(&self, mut change: PublishItem) -> Result<ItemsChanged, StorageError> {
        let mut left = change.item.payload.clone();
        within("document", left.len(), MAX_DOCUMENT_BYTES)?;
        change.item.document_bytes = u32::try_from(left.len()).unwrap_or(u32::MAX);

        let owner = change.owner.clone();
        let node = change.node.clone();
        let item = change.item.id.clone();
        let mut upload = ItemUpload { number: new_upload(), parts: 0 };
        let published = async {
            while left.len() > PART_BYTES {
                let part = PutItemPart {
                    owner: owner.clone(),
                    node: node.clone(),
                    item: item.clone(),
                    upload: upload.number,
                    part: upload.parts,
                    bytes: left.split_to(PART_BYTES),
                };
                if !self.run(part).await? {
                    return Ok(ItemsChanged::default());
                }
                upload.parts += 1;
            }
            change.item.payload = left;
            change.upload = Some(upload);
            self.run(ChangeItems { change: PubsubChange::Publish(change) }).await
        };
        let published = published.await;

        if !matches!(published, Ok(ItemsChanged { is_done: true, .. })) {
            // If this fails too, the next complete upload for the item deletes them.
            let _ = self.run(DropItemParts { owner, node, item, upload: upload.number }).await;
        }
        published
    }
}
