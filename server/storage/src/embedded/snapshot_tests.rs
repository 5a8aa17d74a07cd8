//! Tests of snapshots: reading one under writes, and receiving one beside the current rows.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_cluster::store_log::{Replica as _, RowWriter};
use bytes::Bytes;
use proptest::prelude::*;

use super::batch::Batch;
use super::chunk::{self, Chunk};
use super::rows::Rows;
use super::samples::{create, put};
use super::snapshot::{Purpose, Snapshot};
use super::undo::{CurrentRows, Undo};
use super::{Embedded, EmbeddedOptions, EmbeddedReplica, keys};
use crate::conformance::{ask, jid};
use crate::format::LADDER;
use crate::{Command, GetAccount};

struct Node {
    store: Arc<Embedded>,
    replica: EmbeddedReplica,
}

impl Node {
    fn open(dir: &Path, reserve_bytes: u64) -> Node {
        let options = EmbeddedOptions { reserve_bytes, ..EmbeddedOptions::default() };
        let store = Arc::new(Embedded::open(dir, options).unwrap());
        Node { replica: EmbeddedReplica::new(store.clone()), store }
    }

    async fn apply(&self, commands: &[Command]) -> Vec<Bytes> {
        let commands = commands.iter().map(|command| command.encode().unwrap()).collect();
        self.replica.apply(commands, Box::new(|_| "applied".into())).await.unwrap()
    }

    async fn has(&self, user: &str) -> bool {
        ask(&*self.store, GetAccount { user: jid(user) }).await.unwrap().is_some()
    }

    async fn stage(&self) -> Box<dyn RowWriter> {
        self.replica.stage_rows().await.unwrap().unwrap()
    }

    async fn chunks(&self) -> Vec<Bytes> {
        let mut reader = self.replica.read_rows().await.unwrap();
        let mut chunks = Vec::new();
        let mut done_bytes = 0;
        while let Some(chunk) = reader.next().await.unwrap() {
            chunks.push(chunk);
            let progress = reader.progress().unwrap();
            assert!((done_bytes.max(1)..=progress.total_bytes).contains(&progress.done_bytes));
            done_bytes = progress.done_bytes;
        }
        assert!(reader.progress().is_some_and(|progress| progress.done_bytes == progress.total_bytes));
        chunks
    }

    async fn has_newest_format(&self) -> bool {
        self.store.on_writer(|rows| Ok(rows.has_reached(LADDER.at(9)))).await.unwrap()
    }
}

fn chunk_of(keys: &[&[u8]]) -> Bytes {
    let mut chunk = Chunk::default();
    assert!(keys.iter().all(|key| chunk.push(key, b"value").unwrap()));
    chunk.into_bytes().unwrap()
}

#[tokio::test]
async fn the_old_rows_serve_until_the_switch_and_leave_no_trace() {
    let dir = tempfile::tempdir().unwrap();
    let sender = Node::open(&dir.path().join("sender"), 0);
    sender.apply(&[create("new@example.com")]).await;
    sender.apply(&Vec::from_iter((0..40).map(|key| put("new@example.com", key, 60_000)))).await;
    let node = Node::open(dir.path(), 0);
    let mut writer = node.stage().await;
    let _for_another_member = sender.replica.read_rows().await.unwrap();
    for chunk in sender.chunks().await {
        writer.write(chunk).await.unwrap();
        node.apply(&[create("old@example.com")]).await;
    }
    writer.prepare().await.unwrap();
    assert!(node.has("old@example.com").await && !node.has("new@example.com").await);
    assert!(!node.has_newest_format().await);
    let mut reader = node.replica.read_rows().await.unwrap();
    let _unfinished = node.stage().await;

    writer.finish("received".into()).await.unwrap();
    assert_eq!(node.replica.mark().await.unwrap(), Some("received".into()));
    assert!(!node.has("old@example.com").await && node.has("new@example.com").await);
    assert!(reader.next().await.is_err(), "its rows are gone");
    let again = [create("old@example.com")];
    assert_eq!(node.apply(&again).await, sender.apply(&again).await, "the cache has an old row");
    node.store.close().await.unwrap();
    let node = Node::open(dir.path(), 0);
    assert!(node.has_newest_format().await);
    assert!(node.chunks().await == sender.chunks().await);
}

#[tokio::test]
async fn damaged_and_abandoned_snapshots_are_deleted_and_do_not_fail_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path(), 0);
    node.apply(&[create("old@example.com")]).await;
    let keyspaces = || dir.path().join("store-fjall/keyspaces").read_dir().unwrap().count();
    let before = keyspaces();
    let invalid: [&[&[u8]]; 5] = [&[b"b"], &[b"d", b"c"], &[b""], &[keys::MARK], &[&vec![b'x'; 70_000]]];
    for chunk in invalid.map(chunk_of).into_iter().chain([chunk_of(&[b"c"]).slice(..7)]) {
        let mut writer = node.stage().await;
        writer.write(chunk_of(&[b"a", b"b"])).await.unwrap();
        assert_eq!(writer.write(chunk).await.unwrap_err().kind(), ErrorKind::InvalidData);
        assert!(writer.finish("received".into()).await.is_err());
    }
    let mut superseded = node.stage().await;
    superseded.write(chunk_of(&[b"a"])).await.unwrap();
    node.stage().await.prepare().await.unwrap();
    assert!(superseded.finish("received".into()).await.is_err());
    node.stage().await.write(chunk_of(&[b"a"])).await.unwrap();
    let deleted = async {
        while keyspaces() > before {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), deleted).await.unwrap();
    assert!(node.has("old@example.com").await);
    node.store.close().await.unwrap();
}

#[tokio::test]
async fn a_snapshot_does_not_use_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path(), u64::MAX);
    let refused = node.stage().await.write(chunk_of(&[b"a"])).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::StorageFull);
    node.store.close().await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_full_disk_only_delays_the_switch() {
    for name in ["flushed-1", "generation.new"] {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::open(dir.path(), 0);
        node.apply(&[create("old@example.com")]).await;
        let mut writer = node.stage().await;
        writer.write(chunk_of(&[keys::RESTORED])).await.unwrap();
        writer.prepare().await.unwrap();
        let file = dir.path().join("store-fjall").join(name);
        std::os::unix::fs::symlink("/dev/full", &file).unwrap();

        let switch = tokio::spawn(writer.finish("received".into()));
        // The first attempt raises the format.
        while !node.has_newest_format().await {
            assert!(!switch.is_finished());
            tokio::task::yield_now().await;
        }
        assert!(node.has("old@example.com").await);
        assert_eq!(node.replica.mark().await.unwrap(), Some("applied".into()));
        std::fs::remove_file(file).unwrap();
        switch.await.unwrap().unwrap();
        node.store.close().await.unwrap();
        let node = Node::open(dir.path(), 0);
        assert_eq!(node.replica.mark().await.unwrap(), Some("received".into()));
        assert!(!node.has("old@example.com").await);
    }
}

#[tokio::test]
async fn a_snapshot_says_whether_a_backup_is_being_restored() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path(), 0);
    for key in [keys::RESTORING, keys::RESTORED] {
        let mut writer = node.stage().await;
        writer.write(chunk_of(&[key])).await.unwrap();
        writer.finish("received".into()).await.unwrap();
        assert_eq!(node.store.is_restoring(), key == keys::RESTORING);
    }
}

fn batches() -> impl Strategy<Value = Vec<Vec<(u8, Option<u8>)>>> {
    prop::collection::vec(prop::collection::vec((0..60_u8, prop::option::of(0..10_u8)), 0..30), 3..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    /// The writes happen in the middle of a read and in its thread, so a writer that waited for the reader would never return.
    #[test]
    fn writes_during_a_read_neither_wait_nor_show(first in batches(), meanwhile in batches(), spills: bool) {
        let dir = tempfile::tempdir().unwrap();
        let rows = Rows::open(dir.path(), EmbeddedOptions::default(), LADDER).unwrap();
        let batch_of = |writes: Vec<(u8, Option<u8>)>| -> Batch {
            let value = |size: u8| vec![size; usize::from(size) * 15_000].into();
            writes.into_iter().map(|(key, size)| ([key].into(), size.map(value))).collect()
        };
        rows.write(batch_of(first.concat())).unwrap();
        let expected: Vec<_> = rows.tree().iter().map(Result::unwrap).collect();
        let lsm = rows.lsm().unwrap();
        let undo = Undo::begin(7, super::tree::Tree::Fjall(lsm.spill.clone()));
        let undo = if spills { undo.without_memory() } else { undo };
        let (snapshot, _wanted) = Snapshot::begin(undo, Purpose::Replica, lsm);
        let meanwhile = std::cell::RefCell::new(meanwhile);
        let write = || {
            let batch = batch_of(meanwhile.borrow_mut().pop().unwrap_or_default());
            snapshot.preserve(&batch, lsm).unwrap();
            rows.write(batch).unwrap();
        };
        let read = |cursor: Option<&[u8]>| {
            write();
            CurrentRows::read(rows.tree(), cursor).inspect(|_| write())
        };
        let mut found = Vec::new();
        while let Some(chunk) = snapshot.next(lsm, read).unwrap() {
            prop_assert!(chunk.len() <= chunk::MAX_CHUNK);
            for (key, value) in chunk::rows(&chunk).unwrap() {
                found.push((chunk.slice_ref(key), chunk.slice_ref(value)));
            }
        }
        prop_assert!(found == expected);
    }
}

#[test]
fn an_idle_reader_keeps_no_replaced_tables_and_its_old_values_go_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let rows = Rows::open(dir.path(), EmbeddedOptions::default(), LADDER).unwrap();
    let lsm = rows.lsm().unwrap();
    let write = |value: &str| {
        rows.write(BTreeMap::from([("row".into(), Some(value.into()))])).unwrap();
        lsm.rows.keyspace().rotate_memtable_and_wait().unwrap();
    };
    write("value");
    let snapshot = rows.begin_snapshot(Purpose::Backup).unwrap();
    write("later");
    lsm.rows.keyspace().major_compact().unwrap();
    rows.catch_up_snapshots().unwrap();
    let began = std::time::Instant::now();
    while lsm.has_replaced_tables() {
        assert!(began.elapsed() < Duration::from_secs(60), "the replaced tables stay");
        lsm.delete_replaced_tables().unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(rows.next_of_snapshot(snapshot.id).unwrap(), Some(chunk_of(&[b"row"])));

    let spill = lsm.spill.keyspace();
    spill.insert([&snapshot.id.to_be_bytes()[..], b"row"].concat(), "").unwrap();
    spill.rotate_memtable_and_wait().unwrap();
    let spilled_tables = || {
        rows.catch_up_snapshots().and_then(|()| rows.delete_leftovers()).unwrap();
        spill.table_count()
    };
    assert_eq!(spilled_tables(), 1);
    drop(snapshot);
    assert_eq!(spilled_tables(), 0);
}
