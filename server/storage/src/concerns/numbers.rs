//! Reads the messages of an account by their numbers, the order in which its sessions receive them.

use std::collections::BTreeMap;

use althing_cluster::delays;
use althing_cluster::routes::BindIndex;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::archive::ArchiveRow;
use super::inbox::InboxRow;
use super::messages::{ARCHIVES, INBOXES, MAILBOXES, MailboxTotals, PageFill, text_of};
use crate::MAX_PAGE;
use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::keyspace::{Keyspace, number_in};

/// This concern only reads the rows of messages.
pub(crate) const ROWS: &[Keyspace] = &[];

/// The number of the last message of an account, even if the message is already deleted; 0 if there was none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLastNumber {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetLastNumber {
    type Answer = u64;

    fn read(&self, rows: &Rows) -> Result<u64, Fault> {
        let head: Option<MailboxTotals> = rows.read(&MAILBOXES.of(&self.user))?;
        Ok(head.map_or(0, |head| head.next - 1))
    }
}

/// Maximum number of accounts in a [`GetMailboxes`].
pub const MAX_MAILBOXES: usize = 512;

/// The [`Mailbox`] of each of these accounts, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetMailboxes {
    /// The users; at most [`MAX_MAILBOXES`].
    pub users: Vec<BareJid>,
}

/// What a session needs to find out whether it has missed messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Mailbox {
    /// As [`GetLastNumber`].
    pub last: u64,
    /// Number of messages in the inbox.
    pub pending: u32,
}

impl Lookup for GetMailboxes {
    type Answer = Vec<Mailbox>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of accounts", self.users.len(), MAX_MAILBOXES)
    }

    fn read(&self, rows: &Rows) -> Result<Vec<Mailbox>, Fault> {
        let mailbox = |user: &BareJid| {
            let head: Option<MailboxTotals> = rows.read(&MAILBOXES.of(user))?;
            let mailbox = head.map(|head| Mailbox { last: head.next - 1, pending: head.summary().messages });
            Ok(mailbox.unwrap_or_default())
        };
        self.users.iter().map(mailbox).collect()
    }
}

/// The messages with these numbers that are still in the archive or in the inbox, page by page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadNumbers {
    /// The user.
    pub user: BareJid,
    /// The first number.
    pub first: u64,
    /// The last number.
    pub last: u64,
}

/// A page of messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NumberedPage {
    /// The messages, sorted by number, without retracted ones.
    pub messages: Vec<NumberedMessage>,
    /// The page covers all numbers up to this one. The next page begins after it.
    pub through: u64,
}

/// A message of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedMessage {
    /// Its number.
    pub number: u64,
    /// Its id.
    pub id: StanzaId,
    /// When the server received it.
    pub stamp: Timestamp,
    /// The stanza.
    pub xml: Bytes,
    /// Whether the account sent it to another one.
    pub sent: bool,
    /// The sessions to which it is being delivered; `None` if it is not in the inbox.
    pub owed: Option<Vec<BindIndex>>,
}

/// The rows of a message in the archive and in the inbox.
type Found = (Option<ArchiveRow>, Option<InboxRow>);

impl Lookup for ReadNumbers {
    type Answer = NumberedPage;

    fn read(&self, rows: &Rows) -> Result<NumberedPage, Fault> {
        rows.between_batches(|tree| {
            let (found, through) = self.find(tree)?;
            let mut page = NumberedPage { messages: Vec::new(), through };
            let mut fill = PageFill::default();
            for (number, found) in found {
                let Some(Summary { id, stamp, sent }) = summary(&found) else { continue };
                let Some((xml, false)) = text_of(tree, id)? else { continue };
                if !fill.takes(delays::size(MAX_PAGE) as u32, xml.len()) {
                    page.through = number - 1;
                    break;
                }
                let owed =
                    found.1.map(|row| row.sessions.iter().map(|(recipient, _)| recipient.bind).collect());
                page.messages.push(NumberedMessage { number, id, stamp, xml, sent, owed });
            }
            Ok(page)
        })
    }
}

/// What the archive and the inbox both record about a message.
struct Summary {
    id: StanzaId,
    stamp: Timestamp,
    /// Whether the account sent it to another one.
    sent: bool,
}

fn summary((archived, waiting): &Found) -> Option<Summary> {
    match (archived, waiting) {
        (Some(row), _) => Some(Summary { id: row.id, stamp: row.stamp, sent: row.outgoing }),
        (None, Some(row)) => Some(Summary { id: row.id, stamp: row.stamp, sent: false }),
        (None, None) => None,
    }
}

impl ReadNumbers {
    /// The rows with these numbers, and the last number up to which they are complete.
    fn find(&self, tree: &Tree) -> Result<(BTreeMap<u64, Found>, u64), Fault> {
        let mut found = BTreeMap::<u64, Found>::new();
        let mut through = self.last;
        if self.first > self.last {
            return Ok((found, through));
        }

        let rows = |kind: Keyspace| {
            tree.range(kind.numbered(&self.user, self.first)..=kind.numbered(&self.user, self.last))
                .expecting(MAX_PAGE)
                .take(MAX_PAGE)
        };
        let mut count = 0;
        for row in rows(ARCHIVES) {
            let (key, value) = row?;
            let number = number_in(&key)?;
            found.entry(number).or_default().0 = Some(decode(&key, &value)?);
            count += 1;
            through = if count == MAX_PAGE { number } else { through };
        }

        count = 0;
        for row in rows(INBOXES) {
            let (key, value) = row?;
            let number = number_in(&key)?;
            found.entry(number).or_default().1 = Some(decode(&key, &value)?);
            count += 1;
            through = if count == MAX_PAGE { through.min(number) } else { through };
        }

        found.retain(|number, _| *number <= through);
        Ok((found, through))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::Jid;

    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{
        AcknowledgeMessages, Answer, ArchiveDefault, DeliverySession, InboxAck, InboxDelivery, InboxQuota,
        MessageOwner, Query, Storage, StoreMessage,
    };

    fn juliet() -> BareJid {
        BareJid::new("juliet@example.com").unwrap()
    }

    fn id(number: u8) -> StanzaId {
        StanzaId::from_bytes([number; 16])
    }

    /// Stores a message of this size in the archive, in the inbox, or both.
    async fn keep(storage: &Storage, number: u8, archive: bool, owed: Option<BindIndex>, bytes: usize) {
        let quota = InboxQuota { messages: 1_000, bytes: 1 << 30 };
        let inbox = owed.map(|bind| InboxDelivery {
            sessions: vec![DeliverySession { bind, device: None }],
            expires: Timestamp::from_millis(u64::MAX / 2),
            quota,
            each_device: false,
        });
        let owner = MessageOwner {
            owner: juliet(),
            peer: Jid::new("romeo@example.com/x").unwrap(),
            outgoing: number.is_multiple_of(2),
            archive: archive.then_some(ArchiveDefault::Always),
            inbox,
        };
        let xml = vec![b'x'; bytes].into();
        let stamp = Timestamp::from_millis(u64::from(number));
        storage
            .store_message(StoreMessage { id: id(number), stamp, xml, owners: vec![owner], name: None })
            .await
            .unwrap();
    }

    async fn read(storage: &Storage, first: u64, last: u64) -> (Vec<u64>, u64) {
        let page = storage.ask(ReadNumbers { user: juliet(), first, last }).await.unwrap();
        (page.messages.iter().map(|message| message.number).collect(), page.through)
    }

    on_every_backend!(messages_are_found_by_number_wherever_they_are, a_page_says_how_far_it_goes);

    async fn messages_are_found_by_number_wherever_they_are(storage: Storage) {
        with_users(&storage).await;
        assert_eq!(storage.ask(GetLastNumber { user: juliet() }).await, Ok(0));
        keep(&storage, 1, true, Some(BindIndex(7)), 1).await;
        keep(&storage, 2, true, None, 1).await;
        keep(&storage, 3, false, Some(BindIndex(8)), 1).await;
        keep(&storage, 4, false, None, 1).await;
        assert_eq!(storage.ask(GetLastNumber { user: juliet() }).await, Ok(3), "the last is kept nowhere");
        let users = vec![BareJid::new("nobody@example.com").unwrap(), juliet()];
        let mailboxes = vec![Mailbox::default(), Mailbox { last: 3, pending: 2 }];
        assert_eq!(storage.ask(GetMailboxes { users }).await, Ok(mailboxes));
        let page = storage.ask(ReadNumbers { user: juliet(), first: 1, last: 9 }).await.unwrap();
        let found: Vec<_> = page
            .messages
            .iter()
            .map(|message| (message.number, message.id, message.sent, message.owed.clone()))
            .collect();
        let owed = |bind| Some(vec![BindIndex(bind)]);
        assert_eq!(found, [(1, id(1), false, owed(7)), (2, id(2), true, None), (3, id(3), false, owed(8))]);
        let arrived = InboxAck { user: juliet(), id: id(3), device: None };
        storage.run(AcknowledgeMessages { messages: vec![arrived] }).await.unwrap();
        assert_eq!(read(&storage, 2, 3).await, (vec![2], 3));
        assert_eq!(read(&storage, 3, 2).await, (vec![], 2));
    }

    async fn a_page_says_how_far_it_goes(storage: Storage) {
        with_users(&storage).await;
        for number in 1..=20 {
            keep(&storage, number, true, None, 60 << 10).await;
        }
        let (first, through) = read(&storage, 1, 20).await;
        assert!(through > 10 && through < 20 && first == (1..=through).collect::<Vec<_>>(), "{through}");
        assert_eq!(read(&storage, through + 1, 20).await, ((through + 1..=20).collect(), 20));
    }

    #[test]
    fn golden_bytes() {
        let user = || BareJid::new("j@d").unwrap();
        let questions = [
            ("0096036a4064", Query::GetLastNumber(GetLastNumber { user: user() })),
            ("0097036a40640109", Query::ReadNumbers(ReadNumbers { user: user(), first: 1, last: 9 })),
            ("00dc01036a4064", Query::GetMailboxes(GetMailboxes { users: vec![user()] })),
        ];
        assert_golden!(Query, questions);
        let message = NumberedMessage {
            number: 5,
            id: id(1),
            stamp: Timestamp::from_millis(7),
            xml: Bytes::from_static(b"x"),
            sent: true,
            owed: Some(vec![BindIndex(3)]),
        };
        let answers = [
            ("009605", Answer::GetLastNumber(5)),
            ("00dc010502", Answer::GetMailboxes(vec![Mailbox { last: 5, pending: 2 }])),
            (
                "00970105010101010101010101010101010101010701780101010309",
                Answer::ReadNumbers(NumberedPage { messages: vec![message], through: 9 }),
            ),
        ];
        assert_golden!(Answer, answers);
    }
}
