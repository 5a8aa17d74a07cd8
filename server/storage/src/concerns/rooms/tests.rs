//! Tests of the rows of rooms, on every backend.

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;

use super::*;
use crate::conformance::{on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{
    Answer, ArchiveQuery, ArchivedMessage, Command, DeleteAccount, OutboxLimits, Query, ReadOutbox, Storage,
    UnknownStanzaId,
};

fn jid(text: &str) -> BareJid {
    BareJid::new(text).unwrap()
}

fn commit(room: &str, based_on: Option<u64>, changes: Vec<RoomChange>) -> CommitRoom {
    let head = RoomHead { revision: based_on.unwrap_or(0) + 1, messages: 2..10, ..RoomHead::default() };
    CommitRoom { room: jid(room), based_on, head: Some(head), changes }
}

async fn values(storage: &Storage, room: &str, part: RoomPart) -> Vec<Bytes> {
    let rows = storage.list(ReadRoomRows::new(&jid(room), part)).await.unwrap();
    rows.into_iter().map(|row| row.value).collect()
}

fn id(number: u64) -> StanzaId {
    RoomMessage::id_for(number, b"secret")
}

fn message(number: u64) -> RoomMessage {
    let stamp = Timestamp::from_millis(number / 2 * 10);
    let archived = ArchivedMessage { id: id(number), stamp, xml: "x".into(), retracted: false };
    RoomMessage { archived, author: Some(jid("u@d")), nick: format!("n{}", number % 3), is_history: true }
}

on_every_backend!(
    only_a_commit_on_the_current_revision_changes_a_room,
    a_full_outbox_is_recorded_and_stops_only_its_own_copies,
    copies_are_stored_once_and_a_full_inbox_stops_no_step,
    events_have_a_quota_of_their_own,
    rows_are_read_in_pages_and_only_of_their_room,
    a_page_of_affiliations_does_not_grow_with_the_room,
    an_affiliation_is_found_among_similar_addresses,
    a_user_creates_a_limited_number_of_rooms,
    the_count_of_rooms_includes_those_of_an_older_release,
    tombstones_are_limited_and_end_with_a_new_room_or_their_time,
    an_affiliation_ends_with_its_account_and_a_ban_does_not,
    the_archive_is_searched_by_id_time_and_author,
    public_rooms_are_listed_in_both_directions,
);

async fn only_a_commit_on_the_current_revision_changes_a_room(storage: Storage) {
    for (based_on, value, is_made) in
        [(None, "a", true), (None, "b", false), (Some(1), "c", true), (Some(1), "d", false)]
    {
        let changes = vec![RoomChange::Settings(Some(value.into()))];
        assert_eq!(storage.run(commit("r@c", based_on, changes)).await, Ok(is_made));
    }
    assert_eq!(values(&storage, "r@c", RoomPart::Settings).await, ["c"]);
}

fn pair(domain: &str) -> Pair {
    Pair::of(&jid("c").into(), &jid(domain).into())
}

/// A step with stanzas for one user of each domain. The third of them says that the user has left.
fn sending(based_on: Option<u64>, rows: &[(&str, usize)]) -> CommitRoomAndSend {
    let copies = |(domain, count): &(&str, usize)| RoomCopies {
        pair: pair(domain),
        receivers: vec![jid(&format!("u@{domain}")).into()],
        rows: (0..*count)
            .map(|stanza| RoomCopy { stanza, to: std::iter::once(0..1).collect(), is_last: stanza == 2 })
            .collect(),
    };
    CommitRoomAndSend {
        step: CreateOrEndRoom { commit: commit("r@c", based_on, Vec::new()), tombstone: None },
        stanzas: vec!["a".into(), "b".into(), "c".into()],
        outboxes: rows.iter().map(copies).collect(),
        overflows: Vec::new(),
        stamp: Timestamp::from_millis(1),
        limits: OutboxLimits { rows: 1, bytes: 1 << 20, rows_per_sender: 1 },
    }
}

async fn a_full_outbox_is_recorded_and_stops_only_its_own_copies(storage: Storage) {
    let step = sending(None, &[("full", 3), ("free", 1)]);
    let results = storage.run(step.clone()).await.unwrap().unwrap();
    assert_eq!(results.iter().map(|result| result.is_full).collect::<Vec<_>>(), [true, false]);
    assert_eq!(storage.run(step).await, Ok(None), "a repeated step");
    for (domain, expected) in [("full", vec!["a", "c"]), ("free", vec!["a"])] {
        let page = storage.ask(ReadOutbox { pair: pair(domain), after: 0, through: 100 }).await.unwrap();
        assert_eq!(page.rows.into_iter().map(|(_, row)| row.xml).collect::<Vec<_>>(), expected);
    }
    assert_eq!(storage.ask(GetRoomOverflows { room: jid("r@c") }).await, Ok(vec![pair("full")]));
    storage.run(sending(Some(1), &[])).await.unwrap();
    assert_eq!(storage.ask(GetRoomOverflows { room: jid("r@c") }).await, Ok(Vec::new()));
}

/// A step with the message `number` for one subscriber, whose inbox holds one message.
fn copying(based_on: Option<u64>, user: &str, number: u8) -> CommitRoomAndCopy {
    let text = CopiedText {
        parts: vec!["<".into(), ">".into()],
        copies: vec![(0, StanzaId::from_bytes([number; 16]))],
    };
    CommitRoomAndCopy {
        step: sending(based_on, &[]),
        accounts: vec![SubscribedAccount {
            user: jid(user),
            sessions: Vec::new(),
            archive: Some(crate::ArchiveDefault::Always),
        }],
        tombstones: Vec::new(),
        messages: vec![CopiedMessage { text, is_pending: true, is_archived: true, is_alert: false }],
        inbox: Some(crate::InboxDelivery {
            sessions: Vec::new(),
            expires: Timestamp::from_millis(9),
            quota: crate::InboxQuota { messages: 1, bytes: 100 },
            each_device: false,
        }),
    }
}

async fn copies_are_stored_once_and_a_full_inbox_stops_no_step(storage: Storage) {
    storage
        .run(crate::CreateAccount { user: jid("a@b"), account: crate::conformance::account(1) })
        .await
        .unwrap();
    for (based_on, number, is_inbox_full) in [(None, 1, false), (Some(1), 2, true)] {
        let step = copying(based_on, "a@b", number);
        let copied = storage.run(step.clone()).await.unwrap().unwrap();
        assert_eq!(copied.copies, [StoredCopy { number: Some(number.into()), is_inbox_full }]);
        assert_eq!(storage.run(step).await, Ok(None), "a repeated step");
    }
    let query = ArchiveQuery { limit: 9, ..ArchiveQuery::default() };
    let page = storage.ask(crate::ReadArchive { user: jid("a@b"), query }).await.unwrap().unwrap();
    assert_eq!(page.messages.into_iter().map(|it| it.xml).collect::<Vec<_>>(), ["<a@b>", "<a@b>"]);
}

async fn events_have_a_quota_of_their_own(storage: Storage) {
    let user = jid("a@b");
    storage
        .run(crate::CreateAccount { user: user.clone(), account: crate::conformance::account(1) })
        .await
        .unwrap();
    let quota = crate::InboxQuota { messages: 2, bytes: 100 };
    let is_full = async |number: u8| {
        let commit = copying(u64::from(number).checked_sub(1).filter(|it| *it > 0), "a@b", number);
        storage.run(CommitRoomWithEventQuota { commit, quota }).await.unwrap().unwrap().copies[0]
            .is_inbox_full
    };
    assert_eq!([is_full(1).await, is_full(2).await, is_full(3).await], [false, false, true]);

    let list = crate::ListInbox { user: user.clone(), device: None, after: None, limit: 9 };
    assert_eq!(Vec::from_iter(storage.ask(list).await.unwrap().iter().map(|entry| entry.size)), [5, 5]);

    let delivered = crate::InboxAck { user, id: StanzaId::from_bytes([1; 16]), device: None };
    storage.run(crate::AcknowledgeMessages { messages: vec![delivered] }).await.unwrap();
    assert_eq!([is_full(4).await, is_full(5).await], [false, true]);
}

#[test]
fn golden_bytes_of_subscriptions() {
    let mut copying = copying(None, "a@b", 7);
    copying.step.step.commit.head = None;
    copying.step.stanzas.clear();
    copying.step.limits.bytes = 2;
    assert_golden!(
        Command,
        [(
            "05780372406300000000000000010102010103614062000100000102013c013e010007070707070707070707070707070707010100010009016400",
            Command::from(copying.clone())
        )]
    );
    let quota = crate::InboxQuota { messages: 3, bytes: 4 };
    assert_golden!(
        Command,
        [(
            "05790372406300000000000000010102010103614062000100000102013c013e0100070707070707070707070707070707070101000100090164000304",
            Command::from(CommitRoomWithEventQuota { commit: copying, quota })
        )]
    );
    let list = ListRoomMemberships(ListRoomsOfUser { user: jid("a@b"), after: None });
    assert_golden!(Query, [("05780361406200", Query::from(list))]);
}

/// Creates the room `r@c` with a ban for each user. A row's value is the address.
async fn ban_all(storage: &Storage, users: &[String]) {
    let mut revision = None;
    for chunk in users.chunks(100) {
        let changes = chunk.iter().map(|user| RoomChange::Affiliation {
            user: jid(user),
            value: Some(Bytes::from(user.clone())),
            outlasts_account: true,
        });
        assert!(storage.run(commit("r@c", revision, changes.collect())).await.unwrap());
        revision = Some(revision.unwrap_or(0) + 1);
    }
}

async fn a_page_of_affiliations_does_not_grow_with_the_room(storage: Storage) {
    let users: Vec<String> = (0..MAX_CONTINUED_AFFILIATIONS + 5).map(|n| format!("u{n:05}@d")).collect();
    ban_all(&storage, &users).await;
    let room = jid("r@c");
    let page_after = |key: Bytes| ReadRoomRows::after_key(&room, RoomPart::Affiliations, key);

    let first = storage.ask(page_after(Bytes::new())).await.unwrap();
    assert_eq!((first.rows.len(), first.more), (MAX_CONTINUED_AFFILIATIONS, true));
    let second = storage.ask(page_after(first.rows.last().unwrap().key.clone())).await.unwrap();
    assert!(!second.more);
    let found: Vec<Bytes> = first.rows.into_iter().chain(second.rows).map(|row| row.value).collect();
    assert_eq!(found, users);

    let whole = storage.ask(ReadRoomRows::new(&room, RoomPart::Affiliations)).await.unwrap();
    assert_eq!(whole.rows.len(), users.len(), "a room is loaded with one query");
}

async fn an_affiliation_is_found_among_similar_addresses(storage: Storage) {
    let users = ["d", "a@d", "an@d", "ann@d", "zoë@d", "dd", "an@dd"].map(str::to_owned);
    ban_all(&storage, &users).await;
    for user in users {
        let page = storage.ask(ReadRoomRows::affiliations_from(&jid("r@c"), &jid(&user))).await.unwrap();
        assert_eq!(page.rows[0].value, user);
    }
    let page = storage.ask(ReadRoomRows::affiliations_from(&jid("r@c"), &jid("z@dd"))).await.unwrap();
    assert!(page.rows.is_empty());
}

async fn rows_are_read_in_pages_and_only_of_their_room(storage: Storage) {
    let value = |number: u64| Bytes::from(vec![number as u8; MAX_PAGE_BYTES / 4]);
    for room in ["r@c", "ra@c"] {
        for number in 0..8 {
            let changes = vec![RoomChange::Events(number, Some(value(number)))];
            assert!(storage.run(commit(room, Some(number).filter(|it| *it > 0), changes)).await.unwrap());
        }
    }
    assert!(values(&storage, "r@c", RoomPart::EventsAfter(1)).await.into_iter().eq((2..8).map(value)));
}

async fn a_user_creates_a_limited_number_of_rooms(storage: Storage) {
    let create = |room| commit(room, None, vec![RoomChange::Created { by: jid("u@d"), limit: Some(1) }]);
    assert_eq!(storage.run(create("a@c")).await, Ok(true));
    assert_eq!(storage.run(create("b@c")).await, Err(StorageError::Full { what: "rows", limit: 1 }));
    assert_eq!(storage.ask(GetRoomHead { room: jid("b@c") }).await, Ok(None));
    storage.run(commit("a@c", Some(1), vec![RoomChange::Destroyed(jid("u@d"))])).await.unwrap();
    assert_eq!(storage.run(create("b@c")).await, Ok(true));
}

async fn the_count_of_rooms_includes_those_of_an_older_release(storage: Storage) {
    let created = || vec![RoomChange::Created { by: jid("u@d"), limit: Some(2) }];
    let run = async |commit| storage.run(CreateOrEndRoom { commit, tombstone: None }).await;
    assert_eq!(storage.run(commit("old@c", None, created())).await, Ok(true));
    assert_eq!(run(commit("a@c", None, created())).await, Ok(true));
    assert_eq!(run(commit("a@c", None, created())).await, Ok(false), "a repeated commit");
    assert_eq!(run(commit("b@c", None, created())).await, Err(StorageError::Full { what: "rows", limit: 2 }));
    for revision in [1, 2] {
        let destroyed = vec![RoomChange::Destroyed(jid("u@d"))];
        assert_eq!(run(commit("old@c", Some(revision), destroyed)).await, Ok(true));
    }
    assert_eq!(run(commit("b@c", None, created())).await, Ok(true));
    assert!(run(commit("c@c", None, created())).await.is_err(), "a room is subtracted only once");
}

fn tombstone(creator: &str, since: u64) -> RoomTombstone {
    RoomTombstone {
        since: Timestamp::from_millis(since),
        until: Timestamp::from_millis(since + 10),
        creator: Some(jid(creator)),
        destroyer: None,
        alternative: None,
        reason: Some("r".to_owned()),
    }
}

async fn tombstones_are_limited_and_end_with_a_new_room_or_their_time(storage: Storage) {
    with_users(&storage).await;
    let destroy = async |room: &str, creator, since| {
        let commit = CommitRoom { head: None, ..commit(room, None, Vec::new()) };
        assert!(
            storage
                .run(CreateOrEndRoom { commit, tombstone: Some(tombstone(creator, since)) })
                .await
                .unwrap()
        );
    };
    let stored = async |room| storage.ask(GetRoomTombstone { room: jid(room) }).await.unwrap();
    destroy("other@c", "u@d", 1).await;
    for number in 0..=lifecycle::MAX_TOMBSTONES_PER_CREATOR {
        destroy(&format!("r{number}@c"), "juliet@example.com", 5).await;
    }
    assert_eq!(stored("other@c").await, Some(tombstone("u@d", 1)));
    assert!(stored("r0@c").await.is_none() && stored("r1@c").await.is_some());

    let commit = commit("r1@c", None, vec![RoomChange::Created { by: jid("u@d"), limit: None }]);
    assert!(storage.run(CreateOrEndRoom { commit, tombstone: None }).await.unwrap());
    assert_eq!(stored("r1@c").await, None);

    destroy("late@c", "u@d", 12).await;
    assert!(stored("other@c").await.is_none() && stored("r2@c").await.is_some());
}

async fn an_affiliation_ends_with_its_account_and_a_ban_does_not(storage: Storage) {
    with_users(&storage).await;
    let user = jid("juliet@example.com");
    for (room, outlasts_account) in [("member@c", false), ("banned@c", true)] {
        let change =
            RoomChange::Affiliation { user: user.clone(), value: Some("v".into()), outlasts_account };
        storage.run(commit(room, None, vec![change])).await.unwrap();
    }
    assert_eq!(
        storage.list(ListRoomsOfUser { user: user.clone(), after: None }).await,
        Ok(vec![jid("member@c")])
    );
    storage.run(DeleteAccount { user }).await.unwrap();
    assert!(values(&storage, "member@c", RoomPart::Affiliations).await.is_empty());
    assert_eq!(values(&storage, "banned@c", RoomPart::Affiliations).await, ["v"]);
    assert_eq!(
        storage.run(commit("member@c", Some(1), Vec::new())).await,
        Ok(false),
        "the room has to read its rows"
    );
}

async fn the_archive_is_searched_by_id_time_and_author(storage: Storage) {
    storage.run(commit("r@c", None, (0..10).map(message).map(RoomChange::Message).collect())).await.unwrap();
    let find = async |query| {
        let page = storage.ask(ReadRoomArchive { room: jid("r@c"), query }).await.unwrap()?;
        Ok((page.messages.iter().map(RoomMessage::number).collect::<Vec<_>>(), page.complete, page.count))
    };
    let (any, at) = (
        || ArchiveQuery { limit: 3, ..ArchiveQuery::default() },
        |millis| Some(Timestamp::from_millis(millis)),
    );
    assert_eq!(find(any()).await, Ok((vec![2, 3, 4], false, Some(8))));
    assert_eq!(find(ArchiveQuery { after: vec![id(6)], ..any() }).await, Ok((vec![7, 8, 9], true, Some(8))));
    assert_eq!(
        find(ArchiveQuery { before: vec![id(8)], backwards: true, ..any() }).await,
        Ok((vec![5, 6, 7], false, Some(8)))
    );
    assert_eq!(
        find(ArchiveQuery { start: at(20), end: at(20), ..any() }).await,
        Ok((vec![4, 5], true, Some(2)))
    );
    assert_eq!(find(ArchiveQuery { start: at(30), end: at(10), ..any() }).await, Ok((vec![], true, Some(0))));
    assert_eq!(
        find(ArchiveQuery { with: Jid::new("r@c/n1").ok(), ..any() }).await,
        Ok((vec![4, 7], true, None))
    );
    assert_eq!(find(ArchiveQuery { ids: vec![id(9), id(3)], ..any() }).await, Ok((vec![3, 9], true, None)));
    for unknown in [id(1), id(u64::MAX), RoomMessage::id_for(5, b"guessed")] {
        assert_eq!(find(ArchiveQuery { after: vec![unknown], ..any() }).await, Err(UnknownStanzaId(unknown)));
    }
}

async fn public_rooms_are_listed_in_both_directions(storage: Storage) {
    for room in ["a@c", "b@c", "c@c", "a@b", "a@ca"] {
        storage.run(commit(room, None, vec![RoomChange::Listing(Some(room.to_owned()))])).await.unwrap();
    }
    for (from, backwards, expected) in [
        (None, false, "a@c b@c"),
        (Some("b@c"), false, "c@c"),
        (None, true, "b@c c@c"),
        (Some("b@c"), true, "a@c"),
        (Some("c"), true, ""),
    ] {
        let question = ListPublicRooms { service: "c".to_owned(), from: from.map(jid), backwards, limit: 2 };
        let PublicRooms { rooms, count } = storage.ask(question).await.unwrap();
        let names: Vec<_> = rooms.into_iter().map(|(_, name)| name).collect();
        assert_eq!((names.join(" ").as_str(), count), (expected, from.is_none().then_some(3)));
    }
}

#[test]
fn golden_bytes() {
    let (room, value) = (|| jid("r@c"), || Some(Bytes::from("v")));
    let head = RoomHead {
        revision: 1,
        last_events: 2,
        expired_events: 3,
        messages: 4..5,
        deleted_messages: 6,
        oldest_message: Some(Timestamp::from_millis(7)),
        occupants: 8,
        is_active: true,
        requests: vec![RoomRequestId {
            node: NodeId::new(9),
            started: Timestamp::from_millis(10),
            number: 11,
        }],
    };
    let mut message = message(2);
    message.archived.id = StanzaId::from_bytes([2; 16]);
    let changes = vec![
        RoomChange::Created { by: room(), limit: Some(5) },
        RoomChange::Destroyed(room()),
        RoomChange::Settings(value()),
        RoomChange::Listing(None),
        RoomChange::Vcard(None),
        RoomChange::Affiliation { user: room(), value: value(), outlasts_account: true },
        RoomChange::Occupant("n".to_owned(), None),
        RoomChange::Events(7, None),
        RoomChange::Message(message),
        RoomChange::DeleteMessages(1..2),
    ];
    let golden = concat!(
        "00c8037240630105",
        "010102030405060107080101090a0b",
        "0a",
        "00037240630105",
        "0103724063",
        "02010176",
        "0300",
        "0400",
        "050372406301017601",
        "06016e00",
        "070700",
        "08020202020202020202020202020202020a0178000103754064026e3201",
        "090102",
    );
    assert_golden!(
        Command,
        [(golden, Command::from(CommitRoom { room: room(), based_on: Some(5), head: Some(head), changes }))]
    );
    let commit = CommitRoom { room: room(), based_on: None, head: None, changes: Vec::new() };
    let end = CreateOrEndRoom { commit, tombstone: Some(tombstone("u@d", 1)) };
    assert_golden!(Command, [("00ce0372406300000001010b01037540640000010172", Command::from(end))]);
    let golden = "010e037240630001010000020a000000000000000301610162016301016301640103754064010001000100000101fc0000100001";
    assert_golden!(Command, [(golden, Command::from(sending(None, &[("d", 1)])))]);
    let changes = vec![RoomChange::Mute(room(), value())];
    let mute = CommitRoom { room: room(), based_on: None, head: None, changes };
    assert_golden!(Command, [("00c8037240630000011003724063010176", Command::from(mute))]);
    let queries: [(_, Query); 9] = [
        ("00c9037240630600", ReadRoomRows::new(&room(), RoomPart::Mutes).into()),
        ("010e03724063", GetRoomOverflows { room: room() }.into()),
        ("00ce03724063", GetRoomTombstone { room: room() }.into()),
        ("00c803724063", GetRoomHead { room: room() }.into()),
        ("00c903724063040700", ReadRoomRows::new(&room(), RoomPart::EventsAfter(7)).into()),
        (
            "00ca03724063000000000000000000",
            ReadRoomArchive { room: room(), query: ArchiveQuery::default() }.into(),
        ),
        ("00cb00", ListRooms { after: None }.into()),
        (
            "00cc0163000102",
            ListPublicRooms { service: "c".to_owned(), from: None, backwards: true, limit: 2 }.into(),
        ),
        ("00cd0372406300", ListRoomsOfUser { user: room(), after: None }.into()),
    ];
    assert_golden!(Query, queries);
    let answers = [
        (
            "00c901016b017601",
            Answer::ReadRoomRows(Page {
                rows: vec![RoomRow { key: "k".into(), value: "v".into() }],
                more: true,
            }),
        ),
        (
            "00ca000000010300",
            Answer::ReadRoomArchive(Ok(RoomMessages { count: Some(3), ..RoomMessages::default() })),
        ),
        (
            "00cc0103724063016e00",
            Answer::ListPublicRooms(PublicRooms { rooms: vec![(room(), "n".to_owned())], count: None }),
        ),
    ];
    assert_golden!(Answer, answers);
}
