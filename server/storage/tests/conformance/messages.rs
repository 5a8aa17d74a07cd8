//! Conformance tests for stored messages: which ones wait in the inbox, and how long.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::PrivacyChange;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;

use super::super::{PrivacyLimits, Storage, StorageError};
use super::{account, jid, with_users};
use crate::*;
use crate::{ChangePrivacy, CreateAccount, DeleteAccount, SetDisabled};

pub(crate) const ROMEO: &str = "romeo@example.com";
pub(crate) const JULIET: &str = "juliet@example.com";

pub(crate) fn id(number: u64) -> StanzaId {
    StanzaId::derived(b"test", &[&number.to_be_bytes()])
}

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

/// A message from romeo to juliet, in the archives of both and in the inbox of juliet. It expires 1,000 ms after its
/// time stamp.
pub(crate) fn message(number: u64, size: usize) -> StoreMessage {
    let (romeo, juliet) = (jid(ROMEO), jid(JULIET));
    let full = |user: &str| Jid::new(&format!("{user}/orchard")).unwrap();
    let text = format!("<message id='{number}'/>");
    let quota = InboxQuota { messages: 1_000, bytes: 100 << 20 };
    let inbox =
        InboxDelivery { sessions: Vec::new(), expires: at(number + 1_000), quota, each_device: false };
    let (always, owner) = (Some(ArchiveDefault::Always), juliet.clone());
    StoreMessage {
        name: Some(MessageName(number % 7)),
        id: id(number),
        stamp: at(number),
        xml: [text.as_bytes(), &vec![b' '; size.saturating_sub(text.len())]].concat().into(),
        owners: vec![
            MessageOwner { owner: romeo, peer: juliet.into(), outgoing: true, archive: always, inbox: None },
            MessageOwner { owner, peer: full(ROMEO), outgoing: false, archive: always, inbox: Some(inbox) },
        ],
    }
}

fn waiting(message: &mut StoreMessage) -> &mut InboxDelivery {
    message.owners.last_mut().unwrap().inbox.as_mut().unwrap()
}

pub(crate) async fn keep(storage: &Storage, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        storage.store_message(message(number, 0)).await.unwrap();
    }
}

fn recipient(bind: u64) -> DeliverySession {
    DeliverySession { bind: BindIndex(bind), device: None }
}

fn drain(bind: u64, pass: u32, live: &[u64]) -> InboxRead {
    let live = live.iter().map(|bind| BindIndex(*bind)).collect();
    InboxRead { recipient: recipient(bind), pass, live, after: None, limit: 100 }
}

/// Makes the next messages of an inbox pending for a session, and reads them.
pub(crate) async fn drain_inbox(
    storage: &Storage,
    user: &BareJid,
    drain: InboxRead,
) -> Result<Drained, StorageError> {
    let DrainedRows { seqs, next } = storage.run(ClaimInbox { user: user.clone(), drain }).await?;
    let messages = storage.ask(ReadInbox { user: user.clone(), seqs }).await?;
    Ok(Drained { messages, next })
}

async fn drained(storage: &Storage, drain: InboxRead) -> Vec<StanzaId> {
    let Drained { messages, next } = drain_inbox(storage, &jid(JULIET), drain).await.unwrap();
    assert_eq!(next, None);
    messages.into_iter().map(|message| message.id).collect()
}

fn acknowledge(number: u64) -> InboxAck {
    InboxAck { user: jid(JULIET), id: id(number), device: None }
}

pub(crate) async fn archived(storage: &Storage, user: &str) -> Vec<StanzaId> {
    let query = ArchiveQuery { limit: 100, ..ArchiveQuery::default() };
    let page = storage.ask(ReadArchive { user: jid(user), query }).await.unwrap().unwrap();
    assert_eq!(page.count, Some(page.messages.len() as u64));
    page.messages.into_iter().map(|message| message.id).collect()
}

async fn listed(storage: &Storage) -> Vec<StanzaId> {
    let list =
        storage.ask(ListInbox { user: jid(JULIET), device: None, after: None, limit: 100 }).await.unwrap();
    list.into_iter().map(|entry| entry.id).collect()
}

pub(crate) fn ids(numbers: impl IntoIterator<Item = u64>) -> Vec<StanzaId> {
    numbers.into_iter().map(id).collect()
}

/// A message is found by its id, and the messages of a user by the user.
pub(crate) async fn a_message_is_kept_once_for_all_its_owners(storage: Storage) {
    with_users(&storage).await;
    assert_eq!(
        storage.store_message(message(1, 0)).await,
        Ok(vec![OwnerOutcome::At(1), OwnerOutcome::At(1)])
    );
    let mut second = message(2, 0);
    let nobody = MessageOwner { owner: jid("nobody@example.com"), ..second.owners[0].clone() };
    second.owners[0].archive = None;
    second.owners.push(nobody);
    let kept = vec![OwnerOutcome::Skipped, OwnerOutcome::At(2), OwnerOutcome::UnknownUser];
    assert_eq!(storage.store_message(second).await, Ok(kept));
    // The same id again with another text: the message is only added for the owner that did not have it.
    let again = StoreMessage { xml: "<other/>".into(), ..message(2, 0) };
    assert_eq!(storage.store_message(again).await, Ok(vec![OwnerOutcome::At(2), OwnerOutcome::At(2)]));
    assert_eq!(archived(&storage, ROMEO).await, ids([1, 2]));
    assert_eq!(archived(&storage, JULIET).await, ids([1, 2]));
    let entries =
        storage.ask(ListInbox { user: jid(JULIET), device: None, after: None, limit: 9 }).await.unwrap();
    assert_eq!(
        entries.iter().map(|entry| (entry.id, entry.seq)).collect::<Vec<_>>(),
        [(id(1), 1), (id(2), 2)]
    );
    let first = &entries[0];
    assert_eq!(
        (first.from.as_str(), first.stamp, first.expires),
        ("romeo@example.com/orchard", at(1), at(1_001))
    );
    assert_eq!(usize::try_from(first.size).unwrap(), message(1, 0).xml.len());
    assert!(first.sessions.is_empty() && first.devices.is_empty());
    let waiting = storage.ask(GetInboxMessage { user: jid(JULIET), id: id(2) }).await.unwrap().unwrap();
    assert_eq!((waiting.xml, waiting.stamp, waiting.seq), (message(2, 0).xml, at(2), 2));
    assert_eq!(
        storage.ask(GetInboxMessage { user: jid(ROMEO), id: id(2) }).await,
        Ok(None),
        "it waits for juliet"
    );
    assert_eq!(storage.ask(GetInboxMessage { user: jid(JULIET), id: id(3) }).await, Ok(None));
}

/// The inbox is limited in number and size.
pub(crate) async fn a_full_inbox_takes_nothing(storage: Storage) {
    with_users(&storage).await;
    let kept = |number, messages, bytes| {
        let mut new = message(number, 100);
        waiting(&mut new).quota = InboxQuota { messages, bytes };
        storage.store_message(new)
    };
    assert!(kept(1, 2, 200).await.is_ok() && kept(2, 2, 200).await.is_ok());
    assert_eq!(kept(3, 2, 1_000).await, Err(StorageError::Full { what: "messages", limit: 2 }));
    assert_eq!(kept(3, 9, 299).await, Err(StorageError::Full { what: "bytes", limit: 299 }));
    assert!(kept(2, 2, 200).await.is_ok(), "it is there");
    assert_eq!(archived(&storage, ROMEO).await, ids([1, 2]), "nor for the others");
    let summary = storage.ask(GetInboxSummary { user: jid(JULIET) }).await;
    assert_eq!(summary, Ok(InboxSummary { messages: 2, bytes: 200 }));
    assert_eq!(storage.run(AcknowledgeMessages { messages: vec![acknowledge(1)] }).await, Ok(1));
    assert!(kept(3, 2, 200).await.is_ok());
}

/// Messages are read in the order in which they were stored. Acknowledged ones are deleted, and a second
/// acknowledgement has no effect.
pub(crate) async fn what_waits_is_taken_in_order_and_goes_when_it_has_arrived(storage: Storage) {
    with_users(&storage).await;
    keep(&storage, [5, 3, 4]).await;
    assert_eq!(drained(&storage, drain(7, 1, &[7])).await, ids([5, 3, 4]));
    assert_eq!(drained(&storage, drain(7, 1, &[7])).await, ids([5, 3, 4]), "the answer was lost");
    assert_eq!(drained(&storage, drain(7, 2, &[7])).await, ids([]), "they are on their way");
    assert_eq!(drained(&storage, drain(8, 1, &[7, 8])).await, ids([]));
    assert_eq!(
        storage
            .run(AcknowledgeMessages { messages: vec![acknowledge(5), acknowledge(5), acknowledge(9)] })
            .await,
        Ok(1)
    );
    assert_eq!(storage.run(AcknowledgeMessages { messages: vec![acknowledge(5)] }).await, Ok(0));
    // The session has ended, and nothing had to be cleaned up.
    assert_eq!(drained(&storage, drain(8, 2, &[8])).await, ids([3, 4]));
    storage
        .run(ReleaseMessages { messages: vec![(jid(JULIET), id(3)), (jid(JULIET), id(5))] })
        .await
        .unwrap();
    assert_eq!(drained(&storage, drain(8, 3, &[8])).await, ids([3]));
    assert_eq!(
        storage.run(AcknowledgeMessages { messages: vec![acknowledge(4), acknowledge(3)] }).await,
        Ok(2)
    );
    assert_eq!(listed(&storage).await, ids([]));
    assert_eq!(storage.ask(GetInboxSummary { user: jid(JULIET) }).await, Ok(InboxSummary::default()));
    assert_eq!(archived(&storage, JULIET).await, ids([5, 3, 4]), "the archive has them still");
}

/// A message that was pending for an ended session is read by another one.
pub(crate) async fn what_is_pending_for_the_living_is_left_alone(storage: Storage) {
    with_users(&storage).await;
    for (number, sessions) in [(1, vec![1, 2]), (2, vec![1]), (3, vec![])] {
        let mut new = message(number, 0);
        waiting(&mut new).sessions = sessions.into_iter().map(recipient).collect();
        storage.store_message(new).await.unwrap();
    }
    assert_eq!(drained(&storage, drain(3, 1, &[2, 3])).await, ids([2, 3]));
    let entries =
        storage.ask(ListInbox { user: jid(JULIET), device: None, after: None, limit: 9 }).await.unwrap();
    let sessions: Vec<_> = entries.into_iter().map(|entry| entry.sessions).collect();
    assert_eq!(sessions, [vec![recipient(1), recipient(2)], vec![recipient(3)], vec![recipient(3)]]);
}

/// A message that is acknowledged before it is stored is unknown, and has to be acknowledged again. A message that is
/// only in the archive is put into the inbox on request.
pub(crate) async fn what_arrives_early_is_told_apart(storage: Storage) {
    with_users(&storage).await;
    keep(&storage, [1]).await;
    assert_eq!(
        storage.run(AcknowledgeEarlyMessages { messages: vec![acknowledge(1), acknowledge(2)] }).await,
        Ok(vec![1])
    );
    assert_eq!(
        storage.run(AcknowledgeEarlyMessages { messages: vec![acknowledge(1)] }).await,
        Ok(vec![]),
        "she has it in her archive"
    );
    let mut early = message(2, 0);
    waiting(&mut early).sessions = vec![recipient(7)];
    storage.store_message(early).await.unwrap();
    assert_eq!(listed(&storage).await, ids([2]));
    assert_eq!(storage.run(AcknowledgeEarlyMessages { messages: vec![acknowledge(2)] }).await, Ok(vec![]));
    assert_eq!(listed(&storage).await, ids([]));

    let inbox = waiting(&mut message(3, 0)).clone();
    let full = InboxDelivery { quota: InboxQuota { messages: 0, bytes: 0 }, ..inbox.clone() };
    let juliet = jid(JULIET);
    let offline = async |number: u64, inbox: &InboxDelivery| {
        storage.run(MoveToInbox { user: juliet.clone(), id: id(number), inbox: inbox.clone() }).await
    };
    assert_eq!(offline(3, &inbox).await, Ok(false));
    assert!(matches!(offline(1, &full).await, Err(StorageError::Full { .. })));
    assert_eq!(offline(1, &inbox).await, Ok(true));
    let entries =
        storage.ask(ListInbox { user: juliet.clone(), device: None, after: None, limit: 9 }).await.unwrap();
    assert_eq!((entries.len(), entries[0].id, entries[0].seq), (1, id(1), 1));
    assert_eq!((entries[0].from.as_str(), entries[0].stamp), ("romeo@example.com/orchard", at(1)));
    assert_eq!(drained(&storage, drain(8, 1, &[8])).await, ids([1]));
    assert_eq!(offline(1, &full).await, Ok(true), "it is free again");
    assert_eq!(drained(&storage, drain(9, 1, &[8, 9])).await, ids([1]));
    assert_eq!(archived(&storage, JULIET).await, ids([1, 2]));
}

/// Messages of blocked senders, unlike those to a disabled account, are stored neither in the inbox nor in the archive. The change
/// that stores the message decides this.
pub(crate) async fn what_is_not_wanted_is_not_kept(storage: Storage) {
    with_users(&storage).await;
    let juliet = jid(JULIET);
    let since = |since| storage.run(SetDisabled { user: juliet.clone(), since });
    since(Some(at(1))).await.unwrap();
    assert_eq!(storage.store_message(message(1, 0)).await, Ok(vec![OwnerOutcome::At(1); 2]));
    since(None).await.unwrap();
    let limits = PrivacyLimits { entries: 9, entry_bytes: 900, lists: 2, items: 2 };
    let block = PrivacyChange::Block(vec![jid(ROMEO).into()]);
    storage.run(ChangePrivacy { owner: juliet.clone(), change: block, limits }).await.unwrap().unwrap();
    let mut live = message(2, 0);
    waiting(&mut live).sessions = vec![recipient(7)];
    assert_eq!(storage.store_message(live).await, Ok(vec![OwnerOutcome::At(2), OwnerOutcome::Refused]));
    let mut own = message(3, 0);
    own.owners.remove(0);
    own.owners[0].peer = Jid::new("juliet@example.com/balcony").unwrap();
    assert_eq!(storage.store_message(own).await, Ok(vec![OwnerOutcome::At(2)]), "nobody blocks oneself");
    assert_eq!(archived(&storage, JULIET).await, ids([1, 3]));
}

pub(crate) async fn a_long_inbox_is_taken_by_pages(storage: Storage) {
    with_users(&storage).await;
    keep(&storage, 1..=25).await;
    let (mut after, mut found, mut pages) = (None, Vec::new(), 0);
    loop {
        let page = InboxRead { after, limit: 10, ..drain(1, 1, &[1]) };
        let Drained { messages, next } = drain_inbox(&storage, &jid(JULIET), page.clone()).await.unwrap();
        let again = drain_inbox(&storage, &jid(JULIET), page).await.unwrap();
        assert_eq!(again.messages, messages);
        found.extend(messages.into_iter().map(|message| message.id));
        pages += 1;
        after = next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!((found, pages), (ids(1..=25), 3));
    let list =
        storage.ask(ListInbox { user: jid(JULIET), device: None, after: Some(20), limit: 3 }).await.unwrap();
    assert_eq!(list.iter().map(|entry| entry.seq).collect::<Vec<_>>(), [21, 22, 23]);
    // The size of a page in bytes is limited.
    let large = MAX_MESSAGE_BYTES as u64;
    for number in 101..=120 {
        storage.store_message(message(number, MAX_MESSAGE_BYTES)).await.unwrap();
    }
    let page = drain_inbox(&storage, &jid(JULIET), drain(1, 2, &[1])).await.unwrap();
    assert_eq!(page.messages.len() as u64, MAX_PAGE_BYTES as u64 / large);
    assert_eq!(page.next, Some(25 + MAX_PAGE_BYTES as u64 / large));
}

/// A message that one device has received still waits for the other one.
pub(crate) async fn each_device_gets_what_waits(storage: Storage) {
    with_users(&storage).await;
    let (juliet, phone, desk) = (jid(JULIET), DeviceId(1), DeviceId(2));
    for device in [phone, desk] {
        storage.run(RecordDevice { user: juliet.clone(), device, seen: at(5), forget: at(0) }).await.unwrap();
    }
    let mut new = message(1, 0);
    waiting(&mut new).each_device = true;
    storage.store_message(new).await.unwrap();
    keep(&storage, [2]).await;
    let of = |bind, device| {
        let drain = drain(bind, 1, &[bind, 9]);
        InboxRead { recipient: DeliverySession { bind: BindIndex(bind), device: Some(device) }, ..drain }
    };
    assert_eq!(drained(&storage, of(1, phone)).await, ids([1, 2]));
    let acknowledge = |number, device| InboxAck { device: Some(device), ..acknowledge(number) };
    assert_eq!(
        storage
            .run(AcknowledgeMessages {
                messages: vec![acknowledge(1, phone), acknowledge(2, phone), acknowledge(1, phone)]
            })
            .await,
        Ok(2)
    );
    let left = async |device| {
        storage
            .ask(ListInbox { user: juliet.clone(), device: Some(device), after: None, limit: 9 })
            .await
            .unwrap()
            .len()
    };
    assert_eq!((left(phone).await, left(desk).await), (0, 1));
    assert_eq!(drained(&storage, of(2, desk)).await, ids([1]));
    assert_eq!(drained(&storage, of(3, DeviceId(3))).await, ids([]), "it was not there then");
    assert_eq!(storage.run(AcknowledgeMessages { messages: vec![acknowledge(1, desk)] }).await, Ok(1));
    assert_eq!(storage.ask(GetInboxSummary { user: juliet.clone() }).await, Ok(InboxSummary::default()));
}

/// In a full inbox a message is stored if it is being delivered to a session, but it does not wait for other
/// devices. Other messages are refused.
pub(crate) async fn a_full_inbox_accepts_messages_for_online_sessions(storage: Storage) {
    with_users(&storage).await;
    let (juliet, phone, desk) = (jid(JULIET), DeviceId(1), DeviceId(2));
    for device in [phone, desk] {
        storage.run(RecordDevice { user: juliet.clone(), device, seen: at(5), forget: at(0) }).await.unwrap();
    }
    for number in 1..=3 {
        let mut new = message(number, 0);
        let inbox = waiting(&mut new);
        (inbox.each_device, inbox.quota.messages) = (true, 2);
        inbox.sessions = vec![DeliverySession { bind: BindIndex(7), device: Some(phone) }];
        storage.store_message(new.clone()).await.unwrap();
        waiting(&mut new).sessions.clear();
        new.id = id(number + 10);
        let full = storage.store_message(new).await;
        assert_eq!(full.is_err(), number > 1, "{number}: {full:?}");
    }
    assert_eq!(listed(&storage).await, ids([1, 11, 2, 3]));
    let left = async |device| {
        storage
            .ask(ListInbox { user: juliet.clone(), device: Some(device), after: None, limit: 9 })
            .await
            .unwrap()
            .len()
    };
    assert_eq!((left(phone).await, left(desk).await), (4, 4), "whoever comes may take what nobody gets");
    let acknowledge = |number| InboxAck { device: Some(phone), ..acknowledge(number) };
    assert_eq!(
        storage.run(AcknowledgeMessages { messages: [1, 11, 2, 3].map(acknowledge).into() }).await,
        Ok(4)
    );
    assert_eq!((left(phone).await, left(desk).await), (0, 2));
    assert_eq!(listed(&storage).await, ids([1, 11]));
}

/// XEP-0013 §2.6: all messages are removed, except those that are being delivered.
pub(crate) async fn an_inbox_is_purged(storage: Storage) {
    with_users(&storage).await;
    let mut new = message(500, 0);
    waiting(&mut new).sessions = vec![recipient(7)];
    keep(&storage, 1..=300).await;
    storage.store_message(new).await.unwrap();
    assert_eq!(storage.purge_inbox(&jid(JULIET), None, vec![BindIndex(7)]).await, Ok(300));
    assert_eq!(listed(&storage).await, ids([500]));
    assert_eq!(storage.purge_inbox(&jid(JULIET), Some(DeviceId(1)), Vec::new()).await, Ok(1));
    assert_eq!(storage.purge_inbox(&jid("nobody@example.com"), None, Vec::new()).await, Ok(0));
    assert_eq!(storage.ask(GetInboxSummary { user: jid(JULIET) }).await, Ok(InboxSummary::default()));
}

/// Expired messages are deleted, according to the time in the command.
pub(crate) async fn what_is_kept_for_too_long_goes(storage: Storage) {
    with_users(&storage).await;
    keep(&storage, [1, 2, 300, 301]).await;
    let rules = |now, archive_before: Option<u64>| SweepRules {
        now: at(now),
        archive_before: archive_before.map(at),
        archive_bytes: None,
    };
    let due = async |rules| {
        let Due { users, next } = storage
            .ask(FindDue { domain: "example.com".to_owned(), after: None, rules, look: 10 })
            .await
            .unwrap();
        assert_eq!(next, None);
        users.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(due(rules(1_000, None)).await, [""; 0]);
    assert_eq!(due(rules(1_001, None)).await, [JULIET]);
    let sweep = async |user: &str, rules, limit| {
        storage.run(SweepMessages { user: jid(user), rules, limit }).await.unwrap()
    };
    assert_eq!(sweep(JULIET, rules(1_002, None), 9).await, Swept { inbox: 2, archive: 0, more: false });
    assert_eq!(listed(&storage).await, ids([300, 301]));
    assert_eq!(due(rules(1_002, None)).await, [""; 0]);

    assert_eq!(due(rules(1_002, Some(3))).await, [JULIET, ROMEO]);
    assert_eq!(sweep(ROMEO, rules(1_002, Some(3)), 1).await, Swept { inbox: 0, archive: 1, more: true });
    assert_eq!(archived(&storage, ROMEO).await, ids([2, 300, 301]));
    assert_eq!(archived(&storage, JULIET).await, ids([1, 2, 300, 301]), "it is hers still");
    assert_eq!(sweep(ROMEO, rules(1_002, Some(3)), 9).await, Swept { inbox: 0, archive: 1, more: false });
    assert_eq!(archived(&storage, ROMEO).await, ids([300, 301]));

    // The archive exceeds its size limit, and the inbox has expired messages. They are deleted in steps, and the newest
    // message that fits stays.
    let size = message(300, 0).xml.len() as u64;
    let last = SweepRules { archive_bytes: Some(size), ..rules(2_000, Some(2)) };
    assert_eq!(due(last).await, [JULIET, ROMEO]);
    assert_eq!(sweep(JULIET, last, 3).await, Swept { inbox: 2, archive: 1, more: true });
    assert_eq!(sweep(JULIET, last, 3).await, Swept { inbox: 0, archive: 2, more: false });
    assert_eq!((listed(&storage).await, archived(&storage, JULIET).await), (ids([]), ids([301])));
    assert_eq!(sweep("nobody@example.com", last, 3).await, Swept::default());
}

/// Users with expired messages are found page by page.
pub(crate) async fn the_sweep_looks_at_some_users_at_a_time(storage: Storage) {
    let users: Vec<BareJid> = (0..25).map(|number| jid(&format!("user{number:02}@example.com"))).collect();
    for (number, user) in users.iter().enumerate() {
        storage.run(CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
        let mut new = message(number as u64, 0);
        new.owners.remove(0);
        new.owners[0].owner = user.clone();
        waiting(&mut new).expires = at(if number.is_multiple_of(5) { 10 } else { 20 });
        storage.store_message(new).await.unwrap();
    }
    let rules = SweepRules { now: at(15), archive_before: None, archive_bytes: None };
    let (mut after, mut found) = (None, Vec::new());
    loop {
        let due = storage
            .ask(FindDue {
                domain: "example.com".to_owned(),
                after: after.as_ref().cloned(),
                rules,
                look: 10,
            })
            .await
            .unwrap();
        found.extend(due.users);
        after = due.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(found, users.into_iter().step_by(5).collect::<Vec<_>>());
    assert_eq!(
        storage.ask(FindDue { domain: "example".to_owned(), after: None, rules, look: 10 }).await,
        Ok(Due::default())
    );
}

pub(crate) async fn messages_go_with_the_account(storage: Storage) {
    with_users(&storage).await;
    keep(&storage, 1..=450).await;
    assert_eq!(
        storage.run(AcknowledgeMessages { messages: (1..=100).map(acknowledge).collect() }).await,
        Ok(100)
    );
    storage
        .run(RecordDevice { user: jid(JULIET), device: DeviceId(1), seen: at(1), forget: at(0) })
        .await
        .unwrap();
    let juliet = jid(JULIET);
    let (deleted, created) = tokio::join!(
        storage.run(DeleteAccount { user: juliet.clone() }),
        storage.run(CreateAccount { user: juliet.clone(), account: account(7) })
    );
    assert_eq!((deleted, created), (Ok(true), Ok(true)));
    assert_eq!((listed(&storage).await, archived(&storage, JULIET).await), (ids([]), ids([])));
    assert_eq!(storage.ask(GetInboxSummary { user: jid(JULIET) }).await, Ok(InboxSummary::default()));
    assert_eq!(
        storage.ask(GetArchiveEnds { user: jid(ROMEO) }).await.unwrap().unwrap().first,
        (id(1), at(1))
    );
    assert_eq!(
        storage.store_message(message(451, 0)).await,
        Ok(vec![OwnerOutcome::At(451), OwnerOutcome::At(1)]),
        "the count begins anew"
    );
    assert_eq!(storage.ask(GetInboxMessage { user: jid(JULIET), id: id(1) }).await, Ok(None));
}

pub(crate) async fn messages_are_bounded(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.store_message(message(1, crate::MAX_LARGE_MESSAGE_BYTES)).await.is_ok());
    let mut crowded = message(2, 0);
    crowded.owners = vec![crowded.owners[0].clone(); MAX_OWNERS + 1];
    let too_large = |refused: &StorageError| matches!(refused, StorageError::TooLarge { .. });
    for refused in [
        storage.store_message(message(2, crate::MAX_LARGE_MESSAGE_BYTES + 1)).await.unwrap_err(),
        storage.store_message(crowded).await.unwrap_err(),
        storage.run(AcknowledgeMessages { messages: vec![acknowledge(1); MAX_PAGE + 1] }).await.unwrap_err(),
        storage
            .run(ReleaseMessages { messages: vec![(jid(JULIET), id(1)); MAX_PAGE + 1] })
            .await
            .unwrap_err(),
        storage
            .run(RetractMessage {
                sender: jid(ROMEO),
                id: id(1),
                tombstone: vec![0; MAX_MESSAGE_BYTES + 1].into(),
            })
            .await
            .unwrap_err(),
    ] {
        assert!(too_large(&refused), "{refused:?}");
    }
    let nobody = jid("nobody@example.com");
    let refused = storage
        .run(RecordDevice { user: nobody.clone(), device: DeviceId(1), seen: at(1), forget: at(0) })
        .await;
    assert_eq!(refused, Err(StorageError::UnknownUser { user: nobody.clone() }));
    assert_eq!(drain_inbox(&storage, &nobody, drain(1, 1, &[1])).await, Ok(Drained::default()));
    assert_eq!(listed(&storage).await, ids([1]));
}
