//! Tests of the shares of an inbox, with a quota of 100 messages.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::Jid;

use super::*;
use crate::conformance::messages::{JULIET, id, message};
use crate::conformance::{change, jid, named, on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{Command, DeliverySession, GetInboxSummary, Storage, StoreOptions};

const SHARES: InboxShares = InboxShares { sender: 50, strangers: 40 };

on_every_backend!(
    strangers_leave_space_for_contacts,
    large_messages_count_by_their_size,
    messages_for_an_ended_session_do_not_count_against_others,
    a_sender_among_many_keeps_its_count,
);

/// Sends messages to Juliet.
struct Senders {
    storage: Storage,
    next: u64,
    size: usize,
    sessions: Vec<DeliverySession>,
    quota: InboxQuota,
}

impl Senders {
    async fn new(storage: Storage) -> Self {
        with_users(&storage).await;
        for contact in ["nurse@example.com", "mother@example.com"] {
            change(&storage, JULIET, contact, named("Capulet")).await.unwrap();
        }
        let quota = InboxQuota { messages: 100, bytes: 1 << 20 };
        Senders { storage, next: 1, size: 0, sessions: Vec::new(), quota }
    }

    fn message(&self, number: u64, sender: &str) -> StoreMessage {
        let mut message = message(number, self.size);
        message.owners.remove(0);
        let receiver = &mut message.owners[0];
        receiver.peer = Jid::new(&format!("{sender}@example.com/{number}")).unwrap();
        let inbox = receiver.inbox.as_mut().unwrap();
        (inbox.quota, inbox.sessions) = (self.quota, self.sessions.clone());
        message
    }

    async fn store(&self, number: u64, sender: &str) -> bool {
        let options = StoreOptions { shares: SHARES, ..StoreOptions::DURABLE };
        match self.storage.store_stream_message(self.message(number, sender), options).await {
            Ok(_) => true,
            Err(StorageError::Full { .. }) => false,
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns how many of `count` messages are stored.
    async fn send(&mut self, sender: &str, count: u64) -> usize {
        let numbers = self.next..self.next + count;
        self.next += count;
        let stored = futures_util::future::join_all(numbers.map(|number| self.store(number, sender))).await;
        stored.into_iter().filter(|is_stored| *is_stored).count()
    }
}

async fn strangers_leave_space_for_contacts(storage: Storage) {
    let mut senders = Senders::new(storage.clone()).await;
    let mut stored = Vec::new();
    for sender in ["spam1", "spam2", "spam3", "nurse", "mother"] {
        stored.push(senders.send(sender, 60).await);
    }
    assert_eq!(stored, [20, 20, 0, 50, 10]);
    assert!(senders.store(1, "spam1").await, "a repeated message is stored already");

    let purged = storage.purge_sender("example.com", &jid("spam1@example.com"), None).await.unwrap();
    assert_eq!((purged.messages, purged.accounts, purged.next), (20, 1, None));
    assert_eq!(storage.ask(GetInboxSummary { user: jid(JULIET) }).await.unwrap().messages, 80);
    assert_eq!((senders.send("spam2", 5).await, senders.send("spam3", 30).await), (0, 20));

    storage.purge_inbox(&jid(JULIET), None, Vec::new()).await.unwrap();
    assert_eq!((senders.send("nurse", 60).await, senders.send("spam2", 30).await), (50, 20));
}

async fn large_messages_count_by_their_size(storage: Storage) {
    let mut senders = Senders { size: 50_000, ..Senders::new(storage).await };
    assert_eq!((senders.send("spam", 10).await, senders.send("nurse", 15).await), (4, 10));
}

/// A phone that waits to resume its stream has a session, and nothing is refused for it.
async fn messages_for_an_ended_session_do_not_count_against_others(storage: Storage) {
    let mut senders = Senders::new(storage).await;
    senders.sessions.push(DeliverySession { bind: BindIndex(1), device: None });
    // More than one change counts.
    for _ in 0..11 {
        assert_eq!(senders.send("spam", 200).await, 200);
    }
    senders.sessions.clear();
    assert_eq!((senders.send("nurse", 60).await, senders.send("spam", 1).await), (50, 0));
}

async fn a_sender_among_many_keeps_its_count(storage: Storage) {
    let quota = InboxQuota { messages: 1_000, bytes: 1 << 20 };
    let mut senders = Senders { quota, ..Senders::new(storage).await };
    let mut stored = 0;
    for other in 0..2 * MAX_SENDERS {
        stored += senders.send("spam", 2).await;
        assert_eq!(senders.send(&format!("other{other}"), 1).await, 1);
    }
    assert_eq!(stored, 200);
}

#[test]
fn golden_bytes() {
    let (stamp, xml) = (Timestamp::from_millis(5), "x".into());
    let message = StoreMessage { id: id(1), stamp, xml, owners: Vec::new(), name: None };
    let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
    let inner = hex(&Command::from(message.clone()).encode().unwrap()[2..]);
    let command = Command::from(StoreOfflineMessage { message, handled: None, shares: SHARES });
    assert_eq!(command.since(), 4);
    assert_golden!(Command, [(format!("003c{inner}003228"), command)]);
}
