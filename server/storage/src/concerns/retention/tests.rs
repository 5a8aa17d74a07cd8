//! Tests of what a sweep of a mailbox deletes, and what it spares.
//!
//! Promise 35.

use althing_proto::stanza_id::StanzaId;

use super::*;
use crate::conformance::messages::{JULIET, ROMEO, message};
use crate::conformance::{jid, on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{
    ArchiveDefault, ArchiveQuery, Command, GetInboxSummary, InboxDelivery, InboxQuota, MessageOwner, Query,
    ReadArchive, Storage, StoreMessage, SweepPace,
};

const SPAMMER: &str = "spammer@example.net";
const MESSAGE_BYTES: u64 = 100;

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn rules(archive_bytes: Option<u64>) -> SweepRules {
    SweepRules { now: at(0), archive_before: None, archive_bytes }
}

on_every_backend!(
    mailboxes_are_listed_and_examined_separately,
    a_flood_of_strangers_deletes_only_its_own_excess,
    the_only_copy_of_a_message_waits_as_long_as_an_archived_one_is_kept,
);

async fn mailboxes_are_listed_and_examined_separately(storage: Storage) {
    with_users(&storage).await;
    storage.store_message(message(1, 0)).await.unwrap();
    let list = |after, limit| storage.ask(ListMailboxes { domain: "example.com".to_owned(), after, limit });
    assert_eq!(list(None, 1).await, Ok(Page { rows: vec![jid(JULIET)], more: true }));
    assert_eq!(list(Some(jid(JULIET)), 9).await, Ok(Page { rows: vec![jid(ROMEO)], more: false }));
    for (limit, due) in [(None, Vec::new()), (Some(1), vec![jid(ROMEO)])] {
        let users = vec![jid("nobody@example.com"), jid(ROMEO)];
        assert_eq!(storage.ask(FindDueAmong { users, rules: rules(limit) }).await, Ok(due));
    }
}

fn archived_with(peer: &str, outgoing: bool) -> MessageOwner {
    let archive = Some(ArchiveDefault::Always);
    MessageOwner { owner: jid(JULIET), peer: jid(peer).into(), outgoing, archive, inbox: None }
}

async fn store(storage: &Storage, number: u64, xml: &str, owner: MessageOwner) {
    let id = StanzaId::derived(b"test", &[&number.to_be_bytes()]);
    let xml = format!("{xml:100}").into();
    storage
        .store_message(StoreMessage { id, stamp: at(1), xml, owners: vec![owner], name: None })
        .await
        .unwrap();
}

async fn count_with(storage: &Storage, peer: &str) -> u64 {
    let query = ArchiveQuery { with: Some(jid(peer).into()), ..ArchiveQuery::default() };
    storage.ask(ReadArchive { user: jid(JULIET), query }).await.unwrap().unwrap().count.unwrap()
}

async fn a_flood_of_strangers_deletes_only_its_own_excess(storage: Storage) {
    with_users(&storage).await;
    let sweep = async || {
        storage
            .sweep_messages(
                vec![jid(JULIET)],
                rules(Some(100 * MESSAGE_BYTES)),
                SweepPace::IMMEDIATE,
                |_| false,
                |_| true,
            )
            .await
            .unwrap();
        [count_with(&storage, ROMEO).await, count_with(&storage, SPAMMER).await]
    };
    // Romeo is not in the roster either, but Juliet has replied.
    for number in 0..50 {
        store(&storage, number, "<message/>", archived_with(ROMEO, number == 9)).await;
    }
    for number in 100..400 {
        store(&storage, number, "<message/>", archived_with(SPAMMER, false)).await;
    }
    assert_eq!(sweep().await, [50, 50]);

    // The share does not count against Juliet's own messages.
    for number in 400..450 {
        store(&storage, number, "<message/>", archived_with(ROMEO, true)).await;
    }
    assert_eq!(sweep().await, [100, 40]);

    // Her own excess displaces the oldest messages, which frees the share.
    for number in 450..510 {
        store(&storage, number, "<message/>", archived_with(ROMEO, true)).await;
    }
    assert_eq!(sweep().await, [100, 0]);
    store(&storage, 600, "<message/>", archived_with(SPAMMER, false)).await;
    assert_eq!(sweep().await, [100, 1]);
}

async fn the_only_copy_of_a_message_waits_as_long_as_an_archived_one_is_kept(storage: Storage) {
    with_users(&storage).await;
    let quota = InboxQuota::UNLIMITED;
    let inbox = Some(InboxDelivery { sessions: Vec::new(), expires: at(30), quota, each_device: false });
    let archived = MessageOwner { inbox, ..archived_with(ROMEO, false) };
    let unarchived = MessageOwner { archive: None, ..archived.clone() };
    store(&storage, 1, "<message/>", archived).await;
    store(&storage, 2, "<message/>", unarchived.clone()).await;
    store(&storage, 3, "<message><no-permanent-store xmlns='urn:xmpp:hints'/></message>", unarchived).await;

    // The retention is 365, and the messages have the time 1.
    for (now, left) in [(29_u64, 3), (30, 1), (366, 1), (367, 0)] {
        let rules = SweepRules {
            now: at(now),
            archive_before: Some(at(now.saturating_sub(365))),
            archive_bytes: None,
        };
        let sweep = SweepMessages { user: jid(JULIET), rules, limit: 9 };
        storage.run(SweepMailbox { sweep, keeps_only_copies: true }).await.unwrap();
        let summary = storage.ask(GetInboxSummary { user: jid(JULIET) }).await.unwrap();
        assert_eq!(summary.messages, left, "at {now}");
    }
}

#[test]
fn encodings_stay() {
    let queries: [(&str, Query); 2] = [
        ("003a01640009", ListMailboxes { domain: "d".to_owned(), after: None, limit: 9 }.into()),
        ("003b01036a4064000000", FindDueAmong { users: vec![jid("j@d")], rules: rules(None) }.into()),
    ];
    assert_golden!(Query, queries);

    let sweep = SweepMessages { user: jid("j@d"), rules: rules(None), limit: 9 };
    assert_golden!(
        Command,
        [("0780036a40640000000901", Command::from(SweepMailbox { sweep, keeps_only_copies: true }))]
    );
}
