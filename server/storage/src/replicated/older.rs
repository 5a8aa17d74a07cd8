//! Reads messages by number from replicas of release 0.1.0, which do not know these queries.
//!
//! A node needs this during a rolling upgrade if it has no replica, or while its replica is behind. Its sessions could not put
//! messages into order otherwise.

use althing_proto::jid::BareJid;
use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{Replicated, unknown_elsewhere};
use crate::concerns::messages::PageFill;
use crate::{
    Answer, Asked, GetArchiveEnds, GetInboxSummary, GetLastNumber, InboxEntry, InboxMessage, ListInbox,
    MAX_PAGE, Mailbox, MessageOwner, NumberedMessage, NumberedPage, Outcome as _, OwnerOutcome, Query,
    ReadInbox, ReadNumbers, StorageBackend as _, StorageError, StoreMessage,
};

/// Number of accounts whose mailboxes are read from older replicas at the same time.
const MAILBOXES_AT_ONCE: usize = 32;

impl Replicated {
    /// Answers a query by means of older ones, if that is possible.
    pub(super) async fn ask_older_replicas(&self, query: Query) -> Result<Answer, StorageError> {
        match query {
            Query::GetLastNumber(query) => self.last_number(&query.user).await.map(Answer::GetLastNumber),
            Query::ReadNumbers(query) => self.read_pending(query).await.map(Answer::ReadNumbers),
            Query::GetMailboxes(query) => self.mailboxes(&query.users).await.map(Answer::GetMailboxes),
            other => Err(unknown_elsewhere(other.name())),
        }
    }

    async fn answer_to<Q: Asked>(&self, question: Q) -> Result<Q::Answer, StorageError> {
        Q::answer(self.ask(question.into()).await?).ok_or(StorageError::Unknown)
    }

    async fn inbox_after(&self, user: &BareJid, after: u64) -> Result<Vec<InboxEntry>, StorageError> {
        self.answer_to(ListInbox { user: user.clone(), device: None, after: Some(after), limit: u32::MAX })
            .await
    }

    /// As [`GetMailboxes`](crate::GetMailboxes), with two queries for each account.
    async fn mailboxes(&self, users: &[BareJid]) -> Result<Vec<Mailbox>, StorageError> {
        let mut mailboxes = Vec::with_capacity(users.len());
        for some in users.chunks(MAILBOXES_AT_ONCE) {
            let reads: Vec<_> = some.iter().map(|user| self.mailbox(user)).collect();
            mailboxes.extend(try_join_all(reads).await?);
        }
        Ok(mailboxes)
    }

    async fn mailbox(&self, user: &BareJid) -> Result<Mailbox, StorageError> {
        let last = self.answer_to(GetLastNumber { user: user.clone() }).await?;
        Ok(Mailbox { last, pending: self.answer_to(GetInboxSummary { user: user.clone() }).await?.messages })
    }

    /// The number of the last message that the archive or the inbox still has.
    async fn last_number(&self, user: &BareJid) -> Result<u64, StorageError> {
        let mut last = 0;
        if let Some((id, stamp)) =
            self.answer_to(GetArchiveEnds { user: user.clone() }).await?.map(|ends| ends.last)
        {
            // No older query returns the number of an archived message. A repeated command does, and changes nothing.
            let (owner, peer) = (user.clone(), user.clone().into());
            let owners = vec![MessageOwner { owner, peer, outgoing: true, archive: None, inbox: None }];
            let repeated = StoreMessage { id, stamp, xml: Bytes::new(), owners, name: None };
            if let [OwnerOutcome::At(number)] =
                Vec::<OwnerOutcome>::of_reply(self.run(repeated.into()).await?)?[..]
            {
                last = number;
            }
        }
        loop {
            let entries = self.inbox_after(user, last).await?;
            last = entries.last().map_or(last, |entry| entry.seq);
            if entries.len() < MAX_PAGE {
                return Ok(last);
            }
        }
    }

    /// As [`ReadNumbers`], but without the messages that are only in the archive.
    async fn read_pending(
        &self,
        ReadNumbers { user, first, last }: ReadNumbers,
    ) -> Result<NumberedPage, StorageError> {
        let mut entries = self.inbox_after(&user, first.saturating_sub(1)).await?;
        let mut fill = PageFill::default();
        // The last entry of a full list never fits, so it ends the page.
        let beyond = entries.iter().find(|entry| !fill.takes(MAX_PAGE as u32 - 1, entry.size as usize));
        let through = beyond.map_or(last, |entry| last.min(entry.seq - 1));
        entries.retain(|entry| entry.seq <= through);
        let seqs = entries.iter().map(|entry| entry.seq).collect();
        let texts = self.answer_to(ReadInbox { user, seqs }).await?;
        let messages = texts.into_iter().filter_map(|InboxMessage { id, seq, stamp, xml, retracted }| {
            let entry = entries.iter().find(|entry| entry.seq == seq && !retracted)?;
            let owed = Some(entry.sessions.iter().map(|recipient| recipient.bind).collect());
            Some(NumberedMessage { number: seq, id, stamp, xml, sent: false, owed })
        });
        Ok(NumberedPage { messages: messages.collect(), through })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::fake::{Cluster, Outside};
    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, message};
    use crate::conformance::{jid, with_users};
    use crate::{GetLastNumber, Storage};

    #[tokio::test]
    async fn a_node_reads_messages_by_number_from_replicas_of_the_first_release() {
        let cluster = Cluster::start(1);
        let replica = Storage::replicated(cluster.nodes[0].clone());
        let log = Arc::new(Outside { version: 1, ..cluster.outside() });
        let node = Storage::replicated(Arc::new(Replicated::new(log, None, cluster.links.clone())));
        with_users(&replica).await;
        let last = async |user| node.ask(GetLastNumber { user: jid(user) }).await.unwrap();
        assert_eq!(last(JULIET).await, 0);
        // The first messages fill more than a page by their size, the others by their number. Only the first are archived.
        let stored: Vec<_> = (1..=600)
            .map(|number| {
                let mut message = message(number, if number <= 20 { 60 << 10 } else { 0 });
                message.owners.iter_mut().filter(|_| number > 20).for_each(|owner| owner.archive = None);
                replica.store_message(message)
            })
            .collect();
        for message in stored {
            message.await.unwrap();
        }
        assert_eq!((last(ROMEO).await, last(JULIET).await), (20, 600));
        let read = async |storage: &Storage| {
            let (mut messages, mut first) = (Vec::new(), 2);
            while first <= 590 {
                let page = storage.ask(ReadNumbers { user: jid(JULIET), first, last: 590 }).await.unwrap();
                first = page.through + 1;
                messages.extend(page.messages);
            }
            messages
        };
        let messages = read(&node).await;
        assert!(messages.iter().map(|message| message.number).eq(2..=590));
        assert_eq!(messages, read(&replica).await);
    }
}
