//! Long keys, large scans, the number of round trips, and backups.

use althing_proto::pubsub::NodeConfig;
use althing_proto::time::Timestamp;
use althing_storage::embedded::backup::{PART_BYTES, split_rows};
use althing_storage::*;
use futures_util::future::join_all;

use crate::conformance::messages::{JULIET, id, message};
use crate::conformance::{jid, with_users};
use crate::database::{Database, rows_of};

pub fn put(key: String, value: Vec<u8>) -> PutPrivate {
    PutPrivate { user: jid(JULIET), namespace: "'; DROP TABLE althing_hot; --\0".to_owned(), key, value }
}

/// Text that PostgreSQL cannot compress.
pub fn noise(length: usize) -> String {
    let mut random = crate::random::Random(3);
    (0..length).map(|_| char::from(b'!' + random.below(90) as u8)).collect()
}

#[tokio::test]
async fn keys_that_are_too_long_for_the_index_keep_their_order() {
    let Some(database) = Database::create().await else { return };
    let storage = database.node(1).await.storage;
    with_users(&storage).await;
    // Lengths around the limit, and many keys that differ only behind it.
    let around = (2_540..2_560).map(noise);
    let mut keys: Vec<_> = around.chain((0..150).map(|number| format!("{}{number}", noise(4_000)))).collect();
    keys.extend([" ".to_owned(), "~".to_owned()]);
    keys.sort();
    let stored = join_all(keys.iter().map(|key| storage.run(put(key.clone(), vec![0, 255])))).await;
    assert!(stored.iter().all(Result::is_ok));
    let PutPrivate { user, namespace, key, .. } = put(keys.remove(100), Vec::new());
    let deleted = DeletePrivate { user: user.clone(), namespace: namespace.clone(), key };
    assert_eq!(storage.run(deleted).await, Ok(true));
    let listed = storage.list(ListPrivate::of(&user, &namespace, 1_000)).await.unwrap();
    assert!(listed.into_iter().map(|(key, _)| key).eq(keys.iter().cloned()));
    let found = storage.ask(GetPrivate { user, namespace, key: keys[50].clone() }).await;
    assert_eq!(found, Ok(Some(vec![0, 255])));
    assert!(rows_of(&storage).await.is_sorted());
}

#[tokio::test]
async fn requests_may_read_more_than_fits_into_memory_or_a_round_trip() {
    let Some(database) = Database::create().await else { return };
    let storage = database.node(1).await.storage;
    with_users(&storage).await;
    join_all((0..600).map(|number| storage.run(put(format!("{number:03}"), vec![7; 60_000])))).await;
    let usage = storage.ask(MeasureAccount { user: jid(JULIET) }).await.unwrap();
    assert_eq!(usage.iter().find(|usage| usage.concern == "private").unwrap().rows, 600);
    // The values of these changes do not fit into one round trip, and none of them may read as missing.
    let deleted = join_all((0..600).map(|number| {
        let PutPrivate { user, namespace, key, .. } = put(format!("{number:03}"), Vec::new());
        storage.run(DeletePrivate { user, namespace, key })
    }));
    assert!(deleted.await.iter().all(|existed| *existed == Ok(true)));
}

#[tokio::test]
async fn messages_and_pages_need_few_round_trips() {
    let Some(database) = Database::create().await else { return };
    let node = database.node(1).await;
    with_users(&node.storage).await;
    join_all((0..1_000).map(|number| node.storage.store_message(message(number, 0)))).await;
    let trips = || node.database.counters().round_trips + node.database.counters().query_round_trips;
    let mut before = trips();
    let mut taken = || trips() - std::mem::replace(&mut before, trips());
    let acknowledged = (0..250).map(|number| InboxAck { user: jid(JULIET), id: id(number), device: None });
    assert_eq!(node.storage.run(AcknowledgeMessages { messages: acknowledged.collect() }).await, Ok(250));
    assert_eq!(taken(), 3);
    node.storage.store_message(message(1_000, 0)).await.unwrap();
    assert_eq!(taken(), 2);
    node.storage.ask(Login { user: jid(JULIET), documents: vec!["vcard".to_owned()] }).await.unwrap();
    assert_eq!(taken(), 1);
    let page = node.storage.ask(ReadNumbers { user: jid(JULIET), first: 1, last: 250 }).await.unwrap();
    assert_eq!((page.messages.len(), taken()), (250, 2));
    for (start, most) in [(None, 3), (Some(Timestamp::from_millis(300)), 14)] {
        let query = ArchiveQuery { limit: 250, start, ..ArchiveQuery::default() };
        let page = node.storage.ask(ReadArchive { user: jid(JULIET), query }).await.unwrap().unwrap();
        let trips = taken();
        assert!(page.messages.len() == 250 && trips <= most, "{trips}");
    }
}

/// The number of the item is known only after the first snapshot has ended. By then, another one may have replaced it.
#[tokio::test]
async fn a_query_sees_one_state_although_its_first_snapshot_ends() {
    let Some(database) = Database::create().await else { return };
    let storage = database.node(1).await.storage;
    with_users(&storage).await;
    let (owner, node, id) = (jid(JULIET), "node".to_owned(), "id".to_owned());
    let create = PutPubsubNode {
        owner: owner.clone(),
        node: node.clone(),
        seen: None,
        config: NodeConfig::of_account(),
        affiliations: Vec::new(),
        creator: None,
        limit: 1,
        most_items: 1,
    };
    assert_eq!(storage.run(create).await, Ok(true));
    let read =
        ReadItems { owner: owner.clone(), node: node.clone(), choice: ItemChoice::Ids(vec![id.clone()]) };
    let (publisher, stamp) = (owner.clone().into(), Timestamp::from_millis(1));
    let item = PubsubItem { id, publisher, stamp, payload: "<x/>".into(), document_bytes: 0, number: 0 };
    let publish = PublishItem { owner, node, seen: 1, item, upload: None, limit: u64::MAX, most_items: 1 };
    assert_eq!(storage.run(publish.clone()).await, Ok(true));
    let publishing = async {
        for _ in 0..200 {
            assert_eq!(storage.run(publish.clone()).await, Ok(true));
        }
    };
    let reading = async { while storage.ask(read.clone()).await.unwrap().len() == 1 {} };
    tokio::select! {
        () = publishing => {}
        () = reading => panic!("the item is missing"),
    }
}

/// Restores a backup of `from` in `to`. `meanwhile` runs before the last step.
async fn copy(from: &Storage, to: &Storage, meanwhile: impl AsyncFnOnce()) {
    let mut reader = from.engine.read_rows().await.unwrap();
    assert!(matches!(from.engine.read_rows().await, Err(StorageError::Backup { .. })), "one at a time");
    from.store_message(message(9_999, 0)).await.unwrap();
    while !to.run(BeginRestore { id: 1 }).await.unwrap() {}
    while let Some(chunk) = reader.next().await.unwrap() {
        for rows in split_rows(&chunk, PART_BYTES).unwrap().parts {
            to.run(RestoreRows { id: 1, rows }).await.unwrap();
        }
    }
    meanwhile().await;
    to.run(FinishRestore { id: 1 }).await.unwrap();
}

#[tokio::test]
async fn backups_move_rows_in_both_directions() {
    let Some(database) = Database::create().await else { return };
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [first, last] =
        folders.each_ref().map(|dir| Storage::open_embedded(dir.path(), EmbeddedOptions::default()).unwrap());
    with_users(&first).await;
    join_all((0..300).map(|number| first.store_message(message(number, 5_000)))).await;
    let (node, other) = (database.node(1).await, database.node(2).await);
    let ban = Ban {
        network: "192.0.2.0/24".to_owned(),
        since: Timestamp::from_millis(1),
        until: None,
        reason: None,
    };
    other.storage.run(PutBan { ban }).await.unwrap();
    copy(&first, &node.storage, async || {
        assert!(node.storage.engine.is_restoring());
        assert_eq!(other.has("juliet").await, Err(StorageError::Restoring));
        assert_eq!(other.create("tybalt").await, Err(StorageError::Restoring));
        assert!(matches!(other.storage.engine.read_rows().await, Err(StorageError::Restoring)));
    })
    .await;
    assert_eq!(other.storage.ask(ListBans).await, Ok(Vec::new()));
    let rows = rows_of(&node.storage).await;
    copy(&other.storage, &last, async || {}).await;
    assert_eq!(last.ask(GetLastNumber { user: jid(JULIET) }).await, Ok(300), "each backup has one moment");
    assert!(rows_of(&last).await == rows);
    assert!(matches!(node.storage.run(BeginRestore { id: 2 }).await, Err(StorageError::Backup { .. })));
}
