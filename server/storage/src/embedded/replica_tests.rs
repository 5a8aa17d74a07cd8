//! Tests that replicas with the same commands have the same rows, for any grouping of the commands, after a crash, and
//! after a snapshot.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use althing_cluster::store_log::{Replica, RowReader, Seal};
use bytes::Bytes;
use proptest::prelude::*;

use super::super::conformance::{account, ask, jid, named, run};
use super::chunk;
use super::samples::{any_command, create, delete, keep, put, roster};
use super::tests::with_rows;
use super::{Embedded, EmbeddedOptions, EmbeddedReplica, keys};
use crate::concerns::accounts::{ACCOUNTS, DELETIONS, DELETIONS_PER_BATCH};
use crate::concerns::messages::tests::assert_whole;
use crate::*;

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

struct Node {
    dir: tempfile::TempDir,
    store: Arc<Embedded>,
    replica: EmbeddedReplica,
}

fn open(dir: &Path) -> (Arc<Embedded>, EmbeddedReplica) {
    let options = EmbeddedOptions { cache_bytes: 8 << 20, readers: 1, ..EmbeddedOptions::default() };
    let store = Arc::new(Embedded::open(dir, options).unwrap());
    (store.clone(), EmbeddedReplica::new(store))
}

/// Uses this number as the mark.
fn seal(mark: usize) -> Seal {
    Box::new(move |_| mark.to_string().into())
}

impl Node {
    fn new() -> Node {
        let dir = tempfile::tempdir().unwrap();
        let (store, replica) = open(dir.path());
        Node { dir, store, replica }
    }

    async fn apply(&self, commands: &[Command], mark: usize) -> Vec<Reply> {
        let commands = commands.iter().map(|command| command.encode().unwrap()).collect();
        let replies = self.replica.apply(commands, seal(mark)).await.unwrap();
        replies.iter().map(|reply| Reply::decode(reply).unwrap()).collect()
    }

    /// Closes the store and opens it again, as a restart of the node does.
    async fn restart(self) -> Node {
        let Node { dir, store, replica } = self;
        store.close().await.unwrap();
        drop((store, replica));
        let (store, replica) = open(dir.path());
        Node { dir, store, replica }
    }

    /// All rows on disk.
    async fn end(self) -> Map {
        self.store.close().await.unwrap();
        with_rows(self.dir.path(), |tree| {
            tree.iter().map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
        })
    }
}

async fn copy(mut from: Box<dyn RowReader>, to: &Node) {
    let mut writer = to.replica.replace_rows().await.unwrap();
    while let Some(rows) = from.next().await.unwrap() {
        writer.write(rows).await.unwrap();
    }
    writer.finish(from.mark().unwrap()).await.unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::conformance::sized(2, 8)))]
    #[test]
    fn replicas_have_the_same_rows(
        commands in prop::collection::vec(any_command(), 1..200),
        group in 1..50_usize,
        other_group in 1..50_usize,
        snapshot_at in 0.0..1.0_f64,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // Enough rows for a snapshot of several chunks.
            let mut all = vec![create("a@example.com"), create("b@example.com"), create("c@example.org")];
            all.extend((0..24).map(|key| put("b@example.com", key, 60_000)));
            all.extend(commands);
            let commands = all;
            let (first, second, late) = (Node::new(), Node::new(), Node::new());
            late.apply(&[create("gone@example.com"), put("gone@example.com", 1, 10)], 1).await;

            let mut replies = Vec::new();
            for (number, commands) in commands.chunks(other_group).enumerate() {
                replies.extend(second.apply(commands, number).await);
            }

            let groups: Vec<_> = commands.chunks(group).collect();
            let taken_after = ((groups.len() as f64) * snapshot_at) as usize + 1;
            let taken_after = taken_after.min(groups.len());
            let frozen = Node::new();
            let mut first_replies = Vec::new();
            for (number, commands) in groups[..taken_after].iter().enumerate() {
                first_replies.extend(first.apply(commands, number).await);
                frozen.apply(commands, number).await;
            }
            // The snapshot is read while the remaining commands are applied.
            let mut reader = first.replica.read_rows().await.unwrap();
            let mut writer = late.replica.replace_rows().await.unwrap();
            let mut read = frozen.end().await;
            read.remove(keys::MARK).unwrap();
            let mut rest = groups.iter().enumerate().skip(taken_after);
            loop {
                let rows = reader.next().await.unwrap();
                if let Some((number, commands)) = rest.next() {
                    first_replies.extend(first.apply(commands, number).await);
                }
                let Some(rows) = rows else { break };
                for (key, value) in chunk::rows(&rows).unwrap() {
                    assert_eq!(read.remove(key).as_deref(), Some(value), "it was another at the mark");
                }
                writer.write(rows).await.unwrap();
            }
            for (number, commands) in rest {
                first_replies.extend(first.apply(commands, number).await);
            }
            assert_eq!(first_replies, replies);
            assert!(read.is_empty(), "rows are missing in the snapshot");

            writer.finish(reader.mark().unwrap()).await.unwrap();
            assert_eq!(late.replica.mark().await.unwrap(), Some((taken_after - 1).to_string().into()));
            for (number, commands) in groups.iter().enumerate().skip(taken_after) {
                late.apply(commands, number).await;
            }
            // The second replica had other groups, so it has another mark.
            second.apply(&[], groups.len() - 1).await;
            let expected = first.end().await;
            assert_whole(&expected);
            assert_eq!(second.end().await, expected);
            assert_eq!(late.end().await, expected);
        });
    }
}

/// An account with very many rows is deleted in several batches. Later commands of the same group, and earlier writes
/// of the group, must not change the result.
#[tokio::test]
async fn a_deletion_in_steps_leaves_the_same_rows() {
    let user = "juliet@example.com";
    let mut commands = vec![create(user), create("romeo@example.com"), roster(user, "x@d", named("X"))];
    commands.extend((0..450).map(|number| keep(number, &[user])));
    commands.extend((0..DELETIONS_PER_BATCH + 500).map(|key| put(user, key, 1)));
    commands.extend([delete(user), create(user), put(user, 9_999, 1), put("romeo@example.com", 1, 1)]);

    let (whole, single, cut) = (Node::new(), Node::new(), Node::new());
    whole.apply(&commands, 1).await;
    let (before, after) = commands.split_at(commands.len() - 4);
    for command in before.chunks(100).chain(after.chunks(1)) {
        single.apply(command, 1).await;
    }
    // A crash after the first batch of the deletion.
    cut.apply(before, 1).await;
    cut.store.close().await.unwrap();
    with_rows(cut.dir.path(), |tree| {
        let user = jid(user);
        tree.remove(ACCOUNTS.of(&user)).unwrap();
        tree.remove(MAILBOXES.of(&user)).unwrap();
        tree.insert(DELETIONS.of(&user), "").unwrap();
        tree.insert(keys::APPLIED_AFTER_MARK, 1_u64.to_be_bytes().to_vec()).unwrap();
    });
    let cut = cut.restart().await;
    assert_eq!(cut.apply(after, 1).await[0], Reply::Lost(()), "it was applied before the crash");

    let expected = whole.end().await;
    assert_eq!(expected.len(), 5, "two accounts, two rows, the mark");
    assert_eq!(single.end().await, expected);
    assert_eq!(cut.end().await, expected);
}

/// A group of commands needs several batches, and a failure prevents the last ones.
#[tokio::test]
async fn what_a_crash_let_through_is_not_applied_twice() {
    let mut commands = vec![create("juliet@example.com"), create("romeo@example.com")];
    for _ in 0..3_000 {
        commands.push(roster("juliet@example.com", "nurse@example.com", named("Nurse")));
    }
    commands.extend((0..100).map(|number| keep(number, &["juliet@example.com", "romeo@example.com"])));
    commands.extend((0..2_100).map(|key| put("juliet@example.com", key, 1)));
    commands.push(Command::SetCredentials(SetCredentials {
        user: jid("romeo@example.com"),
        credentials: account(2).credentials,
    }));
    let healthy = Node::new();
    healthy.apply(&[create("romeo@example.com")], 1).await;
    healthy.apply(&commands, 2).await;

    let node = Node::new();
    node.apply(&[create("romeo@example.com")], 1).await;
    let good = node.replica.flush().await;
    assert!(good.is_ok());
    node.store.close().await.unwrap();
    let romeo = ACCOUNTS.of(&jid("romeo@example.com"));
    let kept = with_rows(node.dir.path(), |tree| {
        let kept = tree.get(&romeo).unwrap().unwrap();
        tree.insert(romeo.clone(), vec![0xff; 2]).unwrap();
        kept
    });
    let node = node.restart().await;
    let encoded = commands.iter().map(|command| command.encode().unwrap()).collect();
    assert!(node.replica.apply(encoded, seal(2)).await.is_err(), "a damaged row stops the replica");
    assert!(matches!(node.store.failure(), Some(StorageError::Corrupt { .. })));
    assert!(node.replica.apply(Vec::new(), seal(3)).await.is_err(), "for good");
    assert!(node.store.close().await.is_err());
    with_rows(node.dir.path(), |tree| {
        assert!(tree.get(keys::APPLIED_AFTER_MARK).unwrap().is_some(), "a part was written");
        tree.insert(romeo, kept).unwrap();
    });
    let (store, replica) = open(node.dir.path());
    let node = Node { dir: node.dir, store, replica };
    assert_eq!(node.replica.mark().await.unwrap(), Some("1".into()));

    // A replica that gets such a state by a snapshot must know how many commands are applied.
    let copied = Node::new();
    copy(node.replica.read_rows().await.unwrap(), &copied).await;
    for node in [&node, &copied] {
        // The commands are grouped differently than before the failure.
        for part in commands.chunks(1_000) {
            node.apply(part, 2).await;
        }
        let loaded = ask(&node.store, LoadRoster { owner: jid("juliet@example.com") }).await.unwrap();
        assert_eq!(loaded.version, 3_001, "from the time of the account, 1, on");
    }
    let expected = healthy.end().await;
    assert_eq!(node.end().await, expected);
    assert_eq!(copied.end().await, expected);
}

#[tokio::test]
async fn mark_and_rows_come_back_together() {
    let node = Node::new();
    assert_eq!(node.replica.mark().await.unwrap(), None);
    node.apply(&[create("juliet@example.com")], 7).await;
    node.replica.flush().await.unwrap();
    let node = node.restart().await;
    assert_eq!(node.replica.mark().await.unwrap(), Some("7".into()));
    assert_eq!(ask(&*node.store, GetAccount { user: jid("juliet@example.com") }).await, Ok(Some(account(1))));
}

#[tokio::test]
async fn a_store_whose_replacement_was_cut_off_is_empty() {
    let node = Node::new();
    let juliet = jid("juliet@example.com");
    node.apply(&[create("juliet@example.com"), put("juliet@example.com", 1, 1)], 1).await;
    let source = Node::new();
    source.apply(&[create("romeo@example.com")], 2).await;
    let rows = source.replica.read_rows().await.unwrap().next().await.unwrap().unwrap();

    let mut writer = node.replica.replace_rows().await.unwrap();
    writer.write(rows).await.unwrap();
    assert_eq!(node.replica.mark().await.unwrap(), None);
    let refused = ask(&*node.store, GetAccount { user: juliet.clone() }).await;
    assert!(matches!(refused, Err(StorageError::Unavailable { .. })), "{refused:?}");
    assert!(node.replica.apply(Vec::new(), seal(9)).await.is_err());
    assert!(node.replica.read_rows().await.is_err());

    drop(writer);
    let node = node.restart().await;
    assert_eq!(node.replica.mark().await.unwrap(), None);
    for user in ["juliet@example.com", "romeo@example.com"] {
        assert_eq!(ask(&*node.store, GetAccount { user: jid(user) }).await, Ok(None));
    }
    assert_eq!(
        ask(
            &*node.store,
            GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k1".to_owned() }
        )
        .await,
        Ok(None)
    );
    node.apply(&[create("juliet@example.com")], 1).await;
    assert!(node.end().await.contains_key(keys::MARK));
}

#[tokio::test]
async fn a_replacement_that_was_left_behind_writes_nothing() {
    let node = Node::new();
    let mut left = node.replica.replace_rows().await.unwrap();
    let new = node.replica.replace_rows().await.unwrap();
    assert!(left.write(Bytes::new()).await.is_err());
    assert!(left.finish("1".into()).await.is_err());
    new.finish("2".into()).await.unwrap();
    assert_eq!(node.replica.mark().await.unwrap(), Some("2".into()));
    assert_eq!(node.store.failure(), None);
}

#[tokio::test]
async fn bytes_that_are_no_rows_are_refused() {
    let node = Node::new();
    let mut writer = node.replica.replace_rows().await.unwrap();
    for bytes in [&b"\0\0\0\x09k"[..], b"\0\0\0\x05mmark\0\0\0\0"] {
        let error = writer.write(Bytes::from_static(bytes)).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn a_replacement_ends_the_snapshots_that_are_being_read() {
    let node = Node::new();
    node.apply(&[create("juliet@example.com")], 1).await;
    let readers = [node.replica.read_rows().await.unwrap(), node.replica.read_rows().await.unwrap()];
    let writer = node.replica.replace_rows().await.unwrap();
    writer.finish("2".into()).await.unwrap();
    for mut reader in readers {
        assert!(reader.next().await.is_err(), "its rows are gone");
    }
    assert_eq!(node.store.failure(), None);
}

#[tokio::test]
async fn the_rows_of_a_single_server_are_told_from_those_of_a_replica() {
    let node = Node::new();
    run(&node.store, CreateAccount { user: jid("romeo@example.com"), account: account(1) }).await.unwrap();
    assert!(node.replica.has_unlogged_rows().await.unwrap());
    node.apply(&[], 1).await;
    assert!(!node.replica.has_unlogged_rows().await.unwrap());
    assert!(!Node::new().replica.has_unlogged_rows().await.unwrap());
}

/// Otherwise its rows would differ from those of the other replicas.
#[tokio::test]
async fn a_change_of_a_later_release_stops_a_replica_before_it_and_costs_nothing() {
    stops_before(Bytes::from_static(b"\xff\xff\x00"), "kind 65535").await;
    // A known kind with more fields, and with fewer.
    let known = put("juliet@example.com", 3, 1);
    let (bytes, kind) = (known.encode().unwrap(), "kind 5:".to_owned());
    stops_before([&bytes[..], b"\x00"].concat().into(), &kind).await;
    stops_before(bytes.slice(..bytes.len() - 1), &kind).await;
}

async fn stops_before(later: Bytes, says: &str) {
    let node = Node::new();
    node.apply(&[create("juliet@example.com")], 1).await;
    let known = put("juliet@example.com", 1, 1).encode().unwrap();
    let refused = node.replica.apply(vec![known, later], seal(2)).await.unwrap_err().to_string();
    assert!(refused.contains(says) && refused.contains("with the release"), "{refused}");
    assert!(node.replica.apply(Vec::new(), seal(3)).await.is_err(), "for good");
    assert!(node.store.close().await.is_err());
    let (store, replica) = open(node.dir.path());
    let node = Node { dir: node.dir, store, replica };
    assert_eq!(node.replica.mark().await.unwrap(), Some("1".into()), "the log is read from there again");
    let commands = [put("juliet@example.com", 1, 1), put("juliet@example.com", 2, 1)];
    let replies = node.apply(&commands, 2).await;
    assert!(replies.iter().all(|reply| *reply == Reply::Done(true)), "{replies:?}");
}
