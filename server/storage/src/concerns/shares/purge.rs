//! Removes the messages of one sender from the inboxes of all users, for an operator.

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;

use crate::{AcknowledgeMessages, FindDue, InboxAck, ListInbox, Storage, StorageError, SweepRules};

/// Number of accounts that one step examines.
const ACCOUNTS_PER_STEP: u32 = 100;

/// Number of messages that are read, and at most removed, at once.
const MESSAGES_PER_PAGE: u32 = 200;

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
        let due =
            self.ask(FindDue { domain: domain.to_owned(), after, rules, look: ACCOUNTS_PER_STEP }).await?;
        let mut purged = PurgedSender { next: due.next, ..PurgedSender::default() };
        for user in due.users {
            let removed = self.purge_sender_from(&user, sender).await?;
            purged.messages += removed;
            purged.accounts += u64::from(removed > 0);
        }
        Ok(purged)
    }

    async fn purge_sender_from(&self, user: &BareJid, sender: &BareJid) -> Result<u64, StorageError> {
        let (mut after, mut removed) = (None, 0);
        loop {
            let page = self
                .ask(ListInbox { user: user.clone(), device: None, after, limit: MESSAGES_PER_PAGE })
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
            match page.get(MESSAGES_PER_PAGE as usize - 1) {
                Some(last) => after = Some(last.seq),
                None => return Ok(removed),
            }
        }
    }
}
