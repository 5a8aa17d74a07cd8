//! Nodes and items in each kind of store.

use althing_proto::pubsub::{AccessModel, ItemReply, MAX_ITEMS, NodeOptions};

use super::*;
use crate::conformance::{on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{Answer, Command, Imported, ItemsChanged, LoadDocument, MeasureAccount, Query, Reply, Storage};

const NODE: &str = "urn:xmpp:bookmarks:1";

fn juliet() -> BareJid {
    BareJid::new("juliet@example.com").unwrap()
}

fn put(owner: BareJid, node: &str, seen: Option<u64>, max_items: u32) -> PutPubsubNode {
    let config = NodeConfig { max_items, ..NodeConfig::default() };
    let (affiliations, creator) = (Vec::new(), None);
    let node = node.to_owned();
    PutPubsubNode { owner, node, seen, config, affiliations, creator, limit: 3, most_items: 200 }
}

fn item(id: &str) -> PubsubItem {
    let payload = Bytes::from(format!("<x xmlns='urn:x'>{id}</x>"));
    let publisher = Jid::new("juliet@example.com/balcony").unwrap();
    PubsubItem {
        id: id.to_owned(),
        publisher,
        stamp: Timestamp::from_millis(5),
        payload,
        document_bytes: 0,
        number: 0,
    }
}

fn published(owner: BareJid, seen: u64, item: PubsubItem, limit: u64) -> PublishItem {
    let node = NODE.to_owned();
    PublishItem { owner, node, seen, item, upload: None, limit, most_items: 200 }
}

async fn publish_any(storage: &Storage, change: PublishItem) -> Result<bool, StorageError> {
    Ok(storage.change_items(PubsubChange::Publish(change)).await?.is_done)
}

async fn publish(storage: &Storage, seen: u64, id: &str) -> bool {
    storage.run(published(juliet(), seen, item(id), 2_000)).await.unwrap()
}

async fn ids(storage: &Storage, choice: ItemChoice) -> Vec<String> {
    let read = ReadItems { owner: juliet(), node: NODE.to_owned(), choice };
    storage.ask(read).await.unwrap().into_iter().map(|item| item.id).collect()
}

on_every_backend!(
    items_are_read_in_the_order_of_publication,
    a_change_applies_only_to_the_node_that_was_seen,
    a_node_keeps_as_many_items_as_it_may,
    large_payloads_are_published_completely_or_not_at_all,
    simultaneous_uploads_of_an_item_leave_one_of_them,
    a_service_counts_what_each_creator_uses,
    last_items_are_found_for_several_owners,
    names_that_are_too_long_for_a_row_stop_nothing,
    large_last_items_are_continued,
    the_last_item_is_the_newest_that_is_left,
    changes_of_items_have_increasing_positions,
    many_items_are_deleted_in_steps,
    options_stay_with_their_node_and_expire_its_items,
    added_options_stay_with_their_node,
);

/// A client chooses the names in a request. With 64 KiB, an attribute is as long as it can be.
async fn names_that_are_too_long_for_a_row_stop_nothing(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
    assert!(publish(&storage, 1, "a").await);
    let long = "x".repeat(65_530);
    let ids = Some(vec![long.clone()]);
    let retract = RetractItems { owner: juliet(), node: NODE.to_owned(), ids, publisher: None };
    assert_eq!(storage.run(retract).await, Ok(vec![]));
    assert_eq!(storage.run(DeletePubsubNode { owner: juliet(), node: long.clone() }).await, Ok(false));
    assert_eq!(storage.ask(GetPubsubNode { owner: juliet(), node: long.clone() }).await, Ok(None));
    let read = ReadItems { owner: juliet(), node: long, choice: ItemChoice::First { after: None, limit: 9 } };
    assert_eq!(storage.ask(read).await, Ok(vec![]));
    assert!(publish(&storage, 1, "b").await, "the store still works");
}

async fn the_last_item_is_the_newest_that_is_left(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
    for id in ["a", "b", "c"] {
        assert!(publish(&storage, 1, id).await);
    }
    for id in ["c", "b", "a"] {
        for others in [0, super::MAX_NODES_BY_NAME] {
            let nodes =
                (0..others).map(|number| number.to_string()).chain([NODE; 2].map(str::to_owned)).collect();
            let found = storage.ask(ReadLastItems { owners: vec![juliet()], nodes }).await.unwrap();
            assert_eq!(found.iter().map(|last| last.item.id.as_str()).collect::<Vec<_>>(), [id]);
        }
        let ids = Some(vec![id.to_owned()]);
        storage
            .run(RetractItems { owner: juliet(), node: NODE.to_owned(), ids, publisher: None })
            .await
            .unwrap();
    }
}

async fn items_are_read_in_the_order_of_publication(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, MAX_ITEMS)).await.unwrap());
    // A node whose name begins with that of the other.
    assert!(storage.run(put(juliet(), "urn:xmpp:bookmarks:10", None, 1)).await.unwrap());
    for id in ["a", "b", "c", "d", "b"] {
        assert!(publish(&storage, 1, id).await);
    }
    let first = |after, limit| ItemChoice::First { after, limit };
    let last = |before, limit| ItemChoice::Last { before, limit };
    assert_eq!(ids(&storage, first(None, 9)).await, ["a", "c", "d", "b"]);
    assert_eq!(ids(&storage, first(Some(1), 2)).await, ["c", "d"]);
    // The second item has been published again.
    assert_eq!(ids(&storage, first(Some(2), 2)).await, ["c", "d"]);
    assert!(ids(&storage, first(Some(u64::MAX), 2)).await.is_empty());
    assert_eq!(ids(&storage, last(None, 2)).await, ["d", "b"]);
    assert_eq!(ids(&storage, last(Some(4), 9)).await, ["a", "c"]);
    assert!(ids(&storage, last(Some(0), 9)).await.is_empty());
    let some = ["d", "gone", "a"].map(str::to_owned).to_vec();
    assert_eq!(ids(&storage, ItemChoice::Ids(some.clone())).await, ["d", "a"]);
    let retract = |ids| RetractItems { owner: juliet(), node: NODE.to_owned(), ids, publisher: None };
    let by = |user: BareJid| RetractItems { publisher: Some(user), ..retract(Some(some.clone())) };
    assert_eq!(storage.run(by(BareJid::new("romeo@example.net").unwrap())).await, Ok(vec![]));
    assert_eq!(storage.run(by(juliet())).await, Ok(vec![0, 2]));
    assert_eq!(ids(&storage, first(None, 9)).await, ["c", "b"]);
    assert_eq!(storage.run(retract(None)).await, Ok(vec![]));
    assert!(ids(&storage, first(None, 9)).await.is_empty());
}

async fn a_change_applies_only_to_the_node_that_was_seen(storage: Storage) {
    with_users(&storage).await;
    assert!(!publish(&storage, 1, "a").await, "there is no node");
    assert!(storage.run(put(juliet(), NODE, None, 1)).await.unwrap());
    assert!(!storage.run(put(juliet(), NODE, None, 1)).await.unwrap());
    assert!(storage.run(put(juliet(), NODE, Some(1), 2)).await.unwrap());
    assert!(!publish(&storage, 1, "a").await && publish(&storage, 2, "a").await);
    let get = GetPubsubNode { owner: juliet(), node: NODE.to_owned() };
    let node = storage.ask(get.clone()).await.unwrap().unwrap();
    assert_eq!((node.revision, node.items, node.last, node.config.max_items), (2, 1, 1, 2));
    for name in ["b", "c"] {
        assert!(storage.run(put(juliet(), name, None, 1)).await.unwrap());
    }
    let full = storage.run(put(juliet(), "d", None, 1)).await;
    assert_eq!(full, Err(StorageError::Full { what: "rows", limit: 3 }));
    let nobody = BareJid::new("nobody@example.com").unwrap();
    let unknown = storage.run(put(nobody.clone(), "d", None, 1)).await;
    assert_eq!(unknown, Err(StorageError::UnknownUser { user: nobody }));
    let nodes = storage.list(ListPubsubNodes::of(&juliet())).await.unwrap();
    assert_eq!(nodes.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["b", "c", NODE]);
    let delete = DeletePubsubNode { owner: juliet(), node: NODE.to_owned() };
    assert_eq!(storage.run(delete.clone()).await, Ok(true));
    assert_eq!((storage.run(delete).await, storage.ask(get).await), (Ok(false), Ok(None)));
}

async fn a_node_keeps_as_many_items_as_it_may(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
    for id in ["a", "b", "c", "d"] {
        assert!(publish(&storage, 1, id).await);
    }
    for id in ["b", "c", "d"] {
        assert!(publish(&storage, 1, id).await);
    }
    let all = || ItemChoice::First { after: None, limit: 9 };
    assert_eq!(ids(&storage, all()).await, ["b", "c", "d"]);
    // The limit of the server applies, too, and does not change the configuration.
    assert!(storage.run(put(juliet(), NODE, Some(1), MAX_ITEMS)).await.unwrap());
    let limited = PublishItem { most_items: 2, ..published(juliet(), 2, item("e"), 20_000) };
    assert!(storage.run(limited).await.unwrap());
    assert_eq!(ids(&storage, all()).await, ["d", "e"]);
    let node = GetPubsubNode { owner: juliet(), node: NODE.to_owned() };
    assert_eq!(storage.ask(node).await.unwrap().unwrap().config.max_items, MAX_ITEMS);
    let limited = PutPubsubNode { most_items: 1, ..put(juliet(), NODE, Some(2), 2) };
    assert!(storage.run(limited).await.unwrap());
    assert_eq!(ids(&storage, all()).await, ["e"]);
}

/// A payload that needs several changes replaces the old one only together with its item.
async fn large_payloads_are_published_completely_or_not_at_all(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
    let large = |letter: u8, size| PubsubItem { payload: vec![letter; size].into(), ..item("large") };
    let load = LoadDocument { user: juliet(), document: PubsubItem::document(NODE, "large") };
    let full = StorageError::Full { what: "bytes", limit: 150_000 };
    let refused = publish_any(&storage, published(juliet(), 1, large(b'a', 160_000), 150_000)).await;
    assert_eq!((refused, storage.ask(load.clone()).await), (Err(full.clone()), Ok(None)));
    for size in [130_000, 140_000] {
        let new = published(juliet(), 1, large(b'b', size), 150_000);
        assert_eq!(publish_any(&storage, new).await, Ok(true));
    }
    let refused = publish_any(&storage, published(juliet(), 1, large(b'c', 160_000), 150_000)).await;
    assert_eq!(refused, Err(full));
    assert_eq!(publish_any(&storage, published(juliet(), 7, large(b'c', 60_000), 150_000)).await, Ok(false));
    let kept = storage.ask(load.clone()).await.unwrap().unwrap();
    assert_eq!(kept.content, vec![b'b'; 140_000]);
    let usage = MeasureAccount { user: juliet() };
    let before = storage.ask(usage.clone()).await.unwrap();
    assert!(publish_any(&storage, published(juliet(), 1, large(b'd', 300_000), 150_000)).await.is_err());
    assert_eq!(storage.ask(usage).await.unwrap(), before, "nothing is left of what was refused");
    let retract = RetractItems { owner: juliet(), node: NODE.to_owned(), ids: None, publisher: None };
    assert_eq!(storage.run(retract).await, Ok(vec![]));
    assert_eq!(storage.ask(load).await, Ok(None));
}

async fn simultaneous_uploads_of_an_item_leave_one_of_them(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
    let (owner, node, id) = (juliet, || NODE.to_owned(), || "large".to_owned());
    let part = |upload, part| PutItemPart {
        owner: owner(),
        node: node(),
        item: id(),
        upload,
        part,
        bytes: vec![b'0' + upload as u8; 9].into(),
    };
    for upload in [1, 2, 3] {
        assert_eq!(storage.run(part(upload, 0)).await, Ok(true));
    }
    let drop = |upload| DropItemParts { owner: owner(), node: node(), item: id(), upload };
    assert_eq!(storage.run(drop(2)).await, Ok(true));
    assert_eq!(storage.run(part(2, 1)).await, Ok(false));
    let last = PubsubItem { payload: Bytes::from_static(b"1"), document_bytes: 10, ..item("large") };
    let upload = Some(ItemUpload { number: 1, parts: 1 });
    let complete = PublishItem { upload, ..published(juliet(), 1, last, 1_000) };
    assert_eq!(storage.run(complete).await, Ok(true));
    assert_eq!(storage.run(part(3, 1)).await, Ok(false), "the complete upload cancels others");
    for upload in [1, 3] {
        assert_eq!(storage.run(drop(upload)).await, Ok(true));
    }
    let load = LoadDocument { user: juliet(), document: PubsubItem::document(NODE, "large") };
    assert_eq!(storage.ask(load).await.unwrap().unwrap().content, "1111111111");
}

async fn a_service_counts_what_each_creator_uses(storage: Storage) {
    let service = || BareJid::new("pubsub.example.com").unwrap();
    let of = |creator: &str, node: &str| PutPubsubNode {
        creator: Some(BareJid::new(creator).unwrap()),
        limit: 1,
        ..put(service(), node, None, 1)
    };
    assert_eq!(storage.run(of("a@b", NODE)).await, Ok(true));
    let full = Err(StorageError::Full { what: "rows", limit: 1 });
    assert_eq!(storage.run(of("a@b", "second")).await, full);
    assert_eq!(storage.run(of("c@d", "other")).await, Ok(true));
    assert_eq!(storage.run(published(service(), 1, item("a"), 400)).await, Ok(true));
    let full = Err(StorageError::Full { what: "bytes", limit: 400 });
    let large = PubsubItem { payload: vec![b'x'; 400].into(), ..item("a") };
    assert_eq!(storage.run(published(service(), 1, large, 400)).await, full);
    // An item without a payload uses space too.
    let named = PubsubItem { payload: Bytes::new(), ..item(&"x".repeat(200)) };
    assert_eq!(storage.run(published(service(), 1, named, 400)).await, full);
    let delete = DeletePubsubNode { owner: service(), node: NODE.to_owned() };
    assert_eq!(storage.run(delete).await, Ok(true));
    assert_eq!(storage.run(of("a@b", "second")).await, Ok(true));
}

async fn last_items_are_found_for_several_owners(storage: Storage) {
    with_users(&storage).await;
    let service = BareJid::new("pubsub.example.com").unwrap();
    for owner in [juliet(), service.clone()] {
        assert!(storage.run(put(owner.clone(), NODE, None, 2)).await.unwrap());
        for id in ["a", "b"] {
            assert!(storage.run(published(owner.clone(), 1, item(id), 2_000)).await.unwrap());
        }
    }
    let (owners, nodes) = (vec![service.clone(), juliet()], vec!["other".to_owned(), NODE.to_owned()]);
    let found = storage.ask(ReadLastItems { owners, nodes }).await.unwrap();
    let found: Vec<_> = found.into_iter().map(|last| (last.owner, last.item.id)).collect();
    assert_eq!(found, [(service, "b".to_owned()), (juliet(), "b".to_owned())]);
}

async fn large_last_items_are_continued(storage: Storage) {
    let owners = ["b.example.com", "a.example.com"].map(|name| BareJid::new(name).unwrap());
    let nodes: Vec<String> = (10..25).map(|number| format!("n{number}")).collect();
    let mut all = Vec::new();
    for (owner, node) in owners.iter().flat_map(|owner| nodes.iter().map(move |node| (owner, node))) {
        storage.run(PutPubsubNode { limit: 99, ..put(owner.clone(), node, None, 1) }).await.unwrap();
        let large = PubsubItem { payload: vec![b'x'; MAX_ITEM_BYTES].into(), ..item("a") };
        let change = PublishItem { node: node.clone(), ..published(owner.clone(), 1, large, u64::MAX) };
        assert_eq!(storage.run(change).await, Ok(true));
        all.push((owner.clone(), node.clone()));
    }
    let (mut queries, mut found) = (vec![ReadLastItems { owners: owners.into(), nodes }], Vec::new());
    while let Some(query) = queries.pop() {
        let page = storage.ask(query.clone()).await.unwrap();
        assert!(page.len() < all.len());
        queries.extend(query.rest(&page).into_iter().rev());
        found.extend(page.into_iter().map(|last| (last.owner, last.name)));
    }
    assert_eq!(found, all);
}

async fn publish_in_order(storage: &Storage, seen: u64, id: &str) -> ItemsChanged {
    let change = PubsubChange::Publish(published(juliet(), seen, item(id), u64::MAX));
    storage.change_items(change).await.unwrap()
}

/// Also across the deletion of a node, whose items are numbered from 1 again.
async fn changes_of_items_have_increasing_positions(storage: Storage) {
    with_users(&storage).await;
    let node = || NODE.to_owned();
    let mut positions = Vec::new();
    for _ in 0..2 {
        assert!(storage.run(put(juliet(), NODE, None, 2)).await.unwrap());
        for id in ["a", "b", "c"] {
            positions.push(publish_in_order(&storage, 1, id).await.position);
        }
        assert_eq!(publish_in_order(&storage, 9, "d").await, ItemsChanged::default());
        assert_eq!(ids(&storage, ItemChoice::First { after: None, limit: 9 }).await, ["b", "c"]);
        let ids = Some(vec!["a".to_owned(), "b".to_owned()]);
        let retract = RetractItems { owner: juliet(), node: node(), ids, publisher: None };
        let retracted = storage.change_items(PubsubChange::Retract(retract)).await.unwrap();
        assert_eq!(retracted.retracted, [1]);
        let delete = PubsubChange::Delete(DeletePubsubNode { owner: juliet(), node: node() });
        positions.extend([retracted.position, storage.change_items(delete).await.unwrap().position]);
    }
    let start = super::positions::COUNTER.headroom;
    assert_eq!(positions, (start + 1..=start + 10).map(Some).collect::<Vec<_>>());
    let owners = vec![juliet(), BareJid::new("romeo@example.com").unwrap()];
    assert_eq!(storage.ask(GetPubsubPositions { owners }).await, Ok(vec![start + 10, 0]));
    assert_eq!(storage.ask(GetPubsubPosition {}).await, Ok(0), "the shared row is not written");
}

async fn many_items_are_deleted_in_steps(storage: Storage) {
    with_users(&storage).await;
    assert!(storage.run(put(juliet(), NODE, None, MAX_ITEMS)).await.unwrap());
    let count = ITEMS_PER_STEP + 10;
    let publications = (0..count).map(|number| {
        let change = published(juliet(), 1, item(&number.to_string()), u64::MAX);
        storage.run(PublishItem { most_items: count, ..change })
    });
    futures_util::future::try_join_all(publications).await.unwrap();
    let all = || ItemChoice::First { after: None, limit: count };
    let before = ids(&storage, all()).await;
    let options = NodeOptions::default();
    assert_eq!(storage.run(ConfigureNode { node: put(juliet(), NODE, Some(1), 2), options }).await, Ok(true));
    assert_eq!(ids(&storage, all()).await.len(), 10);
    let trim = |seen| TrimItems { owner: juliet(), node: NODE.to_owned(), seen, keep: 2, now: None };
    assert_eq!((storage.run(trim(1)).await, storage.run(trim(2)).await), (Ok(0), Ok(8)));
    assert_eq!(ids(&storage, all()).await, before[before.len() - 2..]);
    assert!(ids(&storage, ItemChoice::Last { before: Some(3), limit: 9 }).await.is_empty());
}

async fn options_stay_with_their_node_and_expire_its_items(storage: Storage) {
    with_users(&storage).await;
    let (node, at) = (|| NODE.to_owned(), Timestamp::from_millis);
    let options = NodeOptions { item_expire_s: Some(2), ..NodeOptions::default() };
    assert_eq!(storage.run(ConfigureNode { node: put(juliet(), NODE, None, 9), options }).await, Ok(true));
    let stale = ConfigureNode { node: put(juliet(), NODE, None, 9), options: NodeOptions::default() };
    assert_eq!(storage.run(stale).await, Ok(false));
    let found = storage.ask(GetConfiguredNode { owner: juliet(), node: node() }).await.unwrap();
    assert_eq!(found.map(|(_, options)| options), Some(options));
    for (id, stamp) in [("old", at(1_000)), ("new", at(5_000))] {
        storage.run(published(juliet(), 1, PubsubItem { stamp, ..item(id) }, 2_000)).await.unwrap();
    }
    let name = NodeName { owner: juliet(), node: node() };
    let expired = async |now| storage.ask(FindExpiredItems { after: None, now }).await.unwrap().nodes;
    assert_eq!((expired(at(2_999)).await, expired(at(3_000)).await), (vec![], vec![name.clone()]));
    let trim = TrimItems { owner: juliet(), node: node(), seen: 1, keep: 0, now: Some(at(3_000)) };
    assert_eq!(storage.run(trim).await, Ok(1));
    assert_eq!(ids(&storage, ItemChoice::First { after: None, limit: 9 }).await, ["new"]);
    assert_eq!(storage.run(DeletePubsubNode { owner: juliet(), node: node() }).await, Ok(true));
    assert_eq!(storage.ask(GetNodeOptions { nodes: vec![name] }).await, Ok(vec![NodeOptions::default()]));
}

fn normal_notifications() -> AddedNodeOptions {
    AddedNodeOptions { has_normal_notifications: true, ..AddedNodeOptions::default() }
}

async fn added_options_stay_with_their_node(storage: Storage) {
    with_users(&storage).await;
    let name = || NodeName { owner: juliet(), node: NODE.to_owned() };
    let stored = async || storage.ask(GetAddedNodeOptions { nodes: vec![name()] }).await.unwrap();
    let configure =
        |seen| ConfigureNode { node: put(juliet(), NODE, seen, 9), options: NodeOptions::default() };
    let reset = |seen| ConfigureWholeNode { node: configure(seen), added: AddedNodeOptions::default() };
    let import =
        |access| ImportNodeOptions { name: name(), creator: None, access, added: normal_notifications() };

    assert_eq!(storage.run(configure(None)).await, Ok(true));
    assert_eq!(storage.run(import(AccessModel::Open)).await, Ok(vec![Imported::Conflict]));
    assert_eq!(storage.run(import(AccessModel::Presence)).await, Ok(vec![Imported::Added]));
    assert_eq!(storage.run(configure(Some(1))).await, Ok(true));
    assert_eq!(storage.run(reset(Some(1))).await, Ok(false));
    assert_eq!(stored().await, [normal_notifications()]);

    assert_eq!(storage.run(DeletePubsubNode { owner: juliet(), node: NODE.to_owned() }).await, Ok(true));
    assert_eq!(stored().await, [AddedNodeOptions::default()]);
    assert_eq!(storage.run(reset(None)).await, Ok(true));
    assert_eq!(storage.run(import(AccessModel::Presence)).await, Ok(vec![Imported::Conflict]));
}

#[test]
fn golden_bytes_of_added_options() {
    let name = || NodeName { owner: BareJid::new("j@d").unwrap(), node: "n".to_owned() };
    let added = || AddedNodeOptions {
        max_payload_bytes: Some(9),
        language: "de".to_owned(),
        contacts: vec!["j@d".to_owned()],
        ..normal_notifications()
    };
    let node = ConfigureNode { node: put(name().owner, "n", Some(1), 2), options: NodeOptions::default() };
    let commands: [(&str, Command); 2] = [
        (
            "0564036a4064016e01010000000100000201010100000102000003c8000000010000010902646501036a4064",
            ConfigureWholeNode { node, added: added() }.into(),
        ),
        (
            "0565036a4064016e0000010000010902646501036a4064",
            ImportNodeOptions { name: name(), creator: None, access: AccessModel::Open, added: added() }
                .into(),
        ),
    ];
    assert_golden!(Command, commands);
    assert_golden!(Query, [("056401036a4064016e", Query::from(GetAddedNodeOptions { nodes: vec![name()] }))]);
}

#[test]
fn golden_bytes_of_options_and_positions() {
    let (owner, node) = (|| BareJid::new("j@d").unwrap(), || "n".to_owned());
    let reply = ItemReply::Publisher;
    let options = NodeOptions { item_expire_s: Some(9), reply, notifies_subscriptions: true };
    let change = PubsubChange::Delete(DeletePubsubNode { owner: owner(), node: node() });
    let now = Timestamp::from_millis(5);
    let trim = TrimItems { owner: owner(), node: node(), seen: 1, keep: 2, now: Some(now) };
    let commands = [
        ("00b002036a4064016e", Command::ChangeItems(ChangeItems { change })),
        (
            "00b1036a4064016e01010000000100000201010100000102000003c801090201",
            Command::ConfigureNode(ConfigureNode { node: put(owner(), "n", Some(1), 2), options }),
        ),
        ("00b2036a4064016e01020105", Command::TrimItems(trim)),
    ];
    assert_golden!(Command, commands);
    let name = || NodeName { owner: owner(), node: node() };
    let questions = [
        ("00b0036a4064016e", Query::GetConfiguredNode(GetConfiguredNode { owner: owner(), node: node() })),
        ("00b101036a4064016e", Query::GetNodeOptions(GetNodeOptions { nodes: vec![name()] })),
        ("00b2", Query::GetPubsubPosition(GetPubsubPosition {})),
        ("00b700", Query::GetPubsubPositions(GetPubsubPositions { owners: Vec::new() })),
        ("00b301036a4064016e05", Query::FindExpiredItems(FindExpiredItems { after: Some(name()), now })),
    ];
    assert_golden!(Query, questions);
    let expired = ExpiredNodes { nodes: vec![name()], next: None };
    assert_golden!(Answer, [("00b301036a4064016e00", Answer::FindExpiredItems(expired))]);
    let changed = ItemsChanged { is_done: true, position: Some(7), retracted: vec![1], subscriptions: 2 };
    assert_golden!(Reply, [("00b0010107010102", Reply::ItemsChanged(changed))]);
}

#[test]
fn golden_bytes() {
    let owner = || BareJid::new("j@d").unwrap();
    let node = || "n".to_owned();
    let small = PubsubItem { id: "i".to_owned(), payload: Bytes::from_static(b"x"), ..item("i") };
    let commands = [
        (
            "00aa036a4064016e01010000000100000201010100000102000003c8",
            Command::PutPubsubNode(put(owner(), "n", Some(1), 2)),
        ),
        (
            "00ab036a4064016e0101691a6a756c696574406578616d706c652e636f6d2f62616c636f6e79050178000001050209c8",
            Command::PublishItem(PublishItem {
                owner: owner(),
                node: node(),
                seen: 1,
                item: small,
                upload: Some(ItemUpload { number: 5, parts: 2 }),
                limit: 9,
                most_items: 200,
            }),
        ),
        (
            "00ac036a4064016e0000",
            Command::RetractItems(RetractItems { owner: owner(), node: node(), ids: None, publisher: None }),
        ),
        ("00ad036a4064016e", Command::DeletePubsubNode(DeletePubsubNode { owner: owner(), node: node() })),
        (
            "00ae036a4064016e016905010178",
            Command::PutItemPart(PutItemPart {
                owner: owner(),
                node: node(),
                item: "i".to_owned(),
                upload: 5,
                part: 1,
                bytes: Bytes::from_static(b"x"),
            }),
        ),
        (
            "00af036a4064016e016905",
            Command::DropItemParts(DropItemParts {
                owner: owner(),
                node: node(),
                item: "i".to_owned(),
                upload: 5,
            }),
        ),
    ];
    assert_golden!(Command, commands);
    let choice = ItemChoice::Last { before: None, limit: 1 };
    let questions = [
        ("00aa036a4064016e", Query::GetPubsubNode(GetPubsubNode { owner: owner(), node: node() })),
        ("00ab036a406400fdffffffffffffffff", Query::ListPubsubNodes(ListPubsubNodes::of(&owner()))),
        ("00ac036a4064016e010001", Query::ReadItems(ReadItems { owner: owner(), node: node(), choice })),
        (
            "00ad01036a406401016e",
            Query::ReadLastItems(ReadLastItems { owners: vec![owner()], nodes: vec![node()] }),
        ),
    ];
    assert_golden!(Query, questions);
    let answers = [(
        "00aa0100000001000001010101000001020000000000000000",
        Answer::GetPubsubNode(Some(PubsubNode::default())),
    )];
    assert_golden!(Answer, answers);
}
