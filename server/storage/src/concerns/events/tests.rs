//! The event log on each backend.

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;

use super::*;
use crate::conformance::{account, jid, on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{
    AcknowledgeMessages, ArchiveDefault, Command, CreateAccount, InboxAck, InboxDelivery, InboxQuota,
    MessageOwner, Query, SetDisabled, Storage, StoreMessage,
};

on_every_backend!(
    a_stored_message_has_one_event_and_a_refused_one_none,
    pages_cover_both_lanes_and_expiry_makes_a_gap,
    only_a_message_that_still_waits_is_undelivered,
    a_recovery_begins_a_new_epoch,
    a_future_chunk_blocks_neither_delivery_checks_nor_expiry,
);

const JULIET: &str = "juliet@example.com";
const ROMEO: &str = "romeo@example.com";

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn id(number: u8) -> StanzaId {
    StanzaId::from_bytes([number; 16])
}

async fn enable(storage: &Storage, enable: EventKinds) {
    storage.run(SwitchEvents { enable, disable: EventKinds::ALL }).await.unwrap();
}

/// A message from Romeo to Juliet, whose inbox takes two.
fn message(number: u8) -> StoreMessage {
    let quota = InboxQuota { messages: 2, bytes: 1 << 20 };
    let inbox = InboxDelivery { sessions: Vec::new(), expires: at(1 << 60), quota, each_device: false };
    let owner = |owner, peer, inbox: Option<InboxDelivery>| MessageOwner {
        owner: jid(owner),
        peer: Jid::new(peer).unwrap(),
        outgoing: inbox.is_none(),
        archive: Some(ArchiveDefault::Always),
        inbox,
    };
    let owners = vec![owner(ROMEO, JULIET, None), owner(JULIET, ROMEO, Some(inbox))];
    StoreMessage { id: id(number), stamp: at(number.into()), xml: "<message/>".into(), owners, name: None }
}

/// Numbers all events, twice.
async fn number(storage: &Storage, now: u64, origin: u64) {
    let keys = storage.ask(FindNewEvents).await.unwrap().keys;
    let change = NumberEvents { keys, now: at(now), random: now, origin };
    storage.run(change.clone()).await.unwrap();
    assert_eq!(storage.run(change).await, Ok(0));
}

async fn read(storage: &Storage, after: EventCursor, kinds: EventKinds, limit: u32) -> EventPage {
    storage.ask(ReadEvents { after, kinds, limit }).await.unwrap()
}

async fn all(storage: &Storage) -> Vec<LoggedEvent> {
    read(storage, EventCursor::default(), EventKinds::ALL, 500).await.events
}

async fn a_stored_message_has_one_event_and_a_refused_one_none(storage: Storage) {
    enable(&storage, EventKind::MessageStored.into()).await;
    with_users(&storage).await;
    for _ in 0..2 {
        storage.store_message(message(1)).await.unwrap();
    }
    with_cause(Some("shop".to_owned()), storage.run(message(2))).await.unwrap();
    storage.store_message(message(3)).await.unwrap_err();
    assert!(all(&storage).await.is_empty());
    number(&storage, 9, 0).await;
    let event = |number: u8, cause: Option<&str>| LoggedEvent {
        id: EventCursor { epoch: 9, number: number.into() },
        time: at(number.into()),
        cause: cause.map(str::to_owned),
        fact: Fact::MessageStored {
            id: id(number),
            from: jid(ROMEO).into(),
            to: jid(JULIET).into(),
            users: vec![jid(ROMEO), jid(JULIET)],
        },
    };
    assert_eq!(all(&storage).await, [event(1, None), event(2, Some("shop"))]);
    let texts = [1, 3].map(|number| EventText { id: id(number), room: None }).to_vec();
    assert_eq!(storage.ask(ReadEventTexts { texts }).await, Ok(vec![Some("<message/>".into()), None]));
}

async fn a_future_chunk_blocks_neither_delivery_checks_nor_expiry(storage: Storage) {
    with_users(&storage).await;
    enable(&storage, EventKinds::ALL).await;
    for (index, time) in [(1, 1 << 50), (2, 5)] {
        storage.store_message(message(index)).await.unwrap();
        number(&storage, time, 0).await;
    }
    let now = at(9);
    for (before, due) in [(at(5), 1), (at(6), 2)] {
        assert_eq!(storage.ask(FindDueWatches { before, now }).await.unwrap().messages.len(), due);
    }
    let events = all(&storage).await;
    let chunks = storage.ask(FindFutureEvents { after: None, now }).await.unwrap().chunks;
    storage.run(LowerEventTimes { chunks, now }).await.unwrap();
    assert_eq!(all(&storage).await, events);
    storage.run(ExpireEvents { before: at(10), audit_before: at(10), max_bytes: u64::MAX }).await.unwrap();
    assert_eq!(
        storage.ask(GetEventLog).await.unwrap().main,
        EventLane { expired: 2, bytes: 0, oldest: None }
    );
}

#[test]
fn encodings_for_future_times_stay() {
    let change = LowerEventTimes { chunks: vec!["k".into()], now: at(7) };
    assert_golden!(Command, [("035d01016b07", Command::from(change))]);
    let queries: [(&str, Query); 2] = [
        ("035e0007", FindFutureEvents { after: None, now: at(7) }.into()),
        ("035f0507", FindDueWatches { before: at(5), now: at(7) }.into()),
    ];
    assert_golden!(Query, queries);
}

async fn pages_cover_both_lanes_and_expiry_makes_a_gap(storage: Storage) {
    enable(&storage, EventKinds::ALL).await;
    let text = String::new;
    let action =
        AuditedAction { operation: text(), role: text(), caller: text(), node: text(), targets: Vec::new() };
    for round in 1..=3 {
        for user in 0..3 {
            let user = jid(&format!("u{round}{user}@d"));
            storage.run(CreateAccount { user, account: account(1) }).await.unwrap();
        }
        storage.run(RecordAction { action: action.clone(), time: at(round), cause: None }).await.unwrap();
        number(&storage, round, 0).await;
    }
    let whole = all(&storage).await;
    assert!(whole.iter().map(|event| event.id.number).eq(1..=12));
    for limit in 1..=5 {
        let (mut found, mut after) = (Vec::new(), EventCursor::default());
        while after.number < 12 {
            let page = read(&storage, after, EventKinds::ALL, limit).await;
            assert!((1..=limit as usize).contains(&page.events.len()));
            after = EventCursor { epoch: page.log.epoch, number: page.through };
            found.extend(page.events);
        }
        assert_eq!(found, whole);
    }

    let by_age = ExpireEvents { before: at(3), audit_before: at(0), max_bytes: u64::MAX };
    assert_eq!(storage.run(by_age).await, Ok(false));
    let (log, audit) = (storage.ask(GetEventLog).await.unwrap(), EventKind::Audit.into());
    assert!(!log.continues(whole[0].id, EventKinds::ALL) && log.continues(whole[0].id, audit));
    assert_eq!(read(&storage, log.start(audit), audit, 9).await.events.len(), 3);
    let rest = read(&storage, log.start(EventKinds::ALL), EventKinds::ALL, 9).await.events;
    assert!(rest.ends_with(&whole[8..]) && rest.len() <= 6);

    storage.run(ExpireEvents { max_bytes: 0, ..by_age }).await.unwrap();
    let log = storage.ask(GetEventLog).await.unwrap();
    assert_eq!((log.main.bytes, log.audit.bytes, log.start(EventKinds::ALL)), (0, 0, log.end()));
}

async fn only_a_message_that_still_waits_is_undelivered(storage: Storage) {
    with_users(&storage).await;
    enable(&storage, EventKind::MessageUndelivered.into()).await;
    for number in [1, 2] {
        storage.store_message(message(number)).await.unwrap();
    }
    number(&storage, 5, 0).await;
    let messages = vec![InboxAck { user: jid(JULIET), id: id(1), device: None }];
    storage.run(AcknowledgeMessages { messages }).await.unwrap();
    assert!(storage.ask(FindWaitingMessages { before: at(5) }).await.unwrap().chunks.is_empty());
    let WaitingMessages { chunks, messages } =
        storage.ask(FindWaitingMessages { before: at(6) }).await.unwrap();
    for is_first in [true, false] {
        let change = RecordUndelivered { chunks: chunks.clone(), messages: messages.clone() };
        assert_eq!(storage.run(change).await, Ok(is_first));
    }
    number(&storage, 7, 0).await;
    let fact =
        Fact::MessageUndelivered { id: id(2), from: jid(ROMEO).into(), room: None, users: vec![jid(JULIET)] };
    assert!(all(&storage).await.into_iter().map(|event| event.fact).eq([fact]));
}

async fn a_recovery_begins_a_new_epoch(storage: Storage) {
    with_users(&storage).await;
    enable(&storage, EventKinds::ALL).await;
    // A single server, the cluster that is founded from it, and that cluster after a recovery.
    for (now, origin, since) in [(1, 0, Some(at(1))), (2, 70, None), (3, 80, Some(at(3)))] {
        storage.run(SetDisabled { user: jid(JULIET), since }).await.unwrap();
        number(&storage, now, origin).await;
    }
    let ids: Vec<_> = all(&storage).await.iter().map(|event| event.id.to_string()).collect();
    assert_eq!(ids, ["1-1", "1-2", "3-3"]);
    assert!(!storage.ask(GetEventLog).await.unwrap().continues("1-2".parse().unwrap(), EventKinds::ALL));
}

proptest::proptest! {
    #[test]
    fn a_cursor_is_read_as_it_is_written(epoch: u64, number: u64, text: String) {
        let cursor = EventCursor { epoch, number };
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        let _any = text.parse::<EventCursor>();
    }
}

#[test]
fn golden_bytes() {
    let switch = SwitchEvents { enable: EventKind::MessageStored.into(), disable: EventKinds::default() };
    let disable = Command::from(SetDisabled { user: jid("j@d"), since: None });
    let [operation, role, caller, node] = ["a", "b", "c", "d"].map(str::to_owned);
    let action = AuditedAction { operation, role, caller, node, targets: Vec::new() };
    let record = RecordAction { action, time: at(5), cause: None };
    let commands: [(&str, Command); 5] = [
        ("01c801610162016301640005000165", RecordFailedAction { record, outcome: "e".to_owned() }.into()),
        ("01c24000", switch.into()),
        (
            "01c4010161050607",
            NumberEvents { keys: vec!["a".into()], now: at(5), random: 6, origin: 7 }.into(),
        ),
        ("01c5010203", ExpireEvents { before: at(1), audit_before: at(2), max_bytes: 3 }.into()),
        ("01c7016b070028036a406400", with_cause_now(Some("k".to_owned()), || disable.with_current_cause())),
    ];
    assert_golden!(Command, commands);
    assert_eq!([EventKind::RoomMessage as u8, EventKind::Audit as u8], [11, 17]);
}
