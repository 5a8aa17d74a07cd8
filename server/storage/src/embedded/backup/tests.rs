//! Tests of backup and restore: which rows are restored, which are left out, and what is refused during a restore.

use std::sync::Arc;

use althing_cluster::routes::BindIndex;
use althing_cluster::store_log::Replica as _;
use althing_proto::privacy::{Connected, PrivacyChange, SessionKey};
use althing_proto::stanza_id::StanzaId;

use super::super::super::conformance::messages::{JULIET, drain_inbox, id, message};
use super::super::super::conformance::{account, change, jid, named, run};
use super::super::super::{EmbeddedOptions, PrivacyLimits, RosterUpdates, Storage};
use super::super::EmbeddedReplica;
use super::super::tests::with_rows;
use super::*;
use crate::StorageError;
use crate::embedded::Embedded;
use crate::keyspace::user;
use crate::tagged::assert_golden;
use crate::{
    ChangePrivacy, Command, CreateAccount, DeleteAccount, DeliverySession, GetAccount, GetInboxSummary,
    GetRosterUpdates, InboxRead, LoadRoster, MakeStreamSecret,
};

fn open(dir: &std::path::Path) -> Storage {
    Storage::open_embedded(dir, EmbeddedOptions { cache_bytes: 8 << 20, ..EmbeddedOptions::default() })
        .unwrap()
}

fn drain(bind: u64, live: &[u64]) -> InboxRead {
    let live = live.iter().map(|bind| BindIndex(*bind)).collect();
    let recipient = DeliverySession { bind: BindIndex(bind), device: None };
    InboxRead { recipient, pass: 1, live, after: None, limit: 100 }
}

async fn taken_by(storage: &Storage, drain: InboxRead) -> Vec<StanzaId> {
    let drained = drain_inbox(storage, &jid(JULIET), drain).await.unwrap();
    drained.messages.into_iter().map(|message| message.id).collect()
}

/// Creates two users, a roster, 40 messages with one pending for a session, an active privacy list, and the stream
/// secret.
async fn fill(storage: &Storage) {
    for (user, number) in [(JULIET, 1), ("romeo@example.com", 2)] {
        storage.run(CreateAccount { user: jid(user), account: account(number) }).await.unwrap();
    }
    change(storage, JULIET, "nurse@example.com", named("Nurse")).await.unwrap();
    for number in 1..=40 {
        storage.store_message(message(number, 9_000)).await.unwrap();
    }
    assert_eq!(taken_by(storage, InboxRead { limit: 1, ..drain(77, &[77]) }).await, [id(1)]);
    let sessions = || Connected { own: SessionKey { start: 0, bind: 77 }, others: Vec::new(), latest: 77 };
    let peer = jid("tybalt@example.com").into();
    let edit = PrivacyChange::Block(vec![peer]);
    let limits = PrivacyLimits { entries: 9, entry_bytes: 900, lists: 9, items: 9 };
    for step in [edit, PrivacyChange::SetActive { name: Some("blocked".to_owned()), sessions: sessions() }] {
        storage.run(ChangePrivacy { owner: jid(JULIET), change: step, limits }).await.unwrap().unwrap();
    }
    storage.run(MakeStreamSecret([5; 32])).await.unwrap();
}

async fn all(storage: &Storage) -> Vec<Bytes> {
    let mut reader = storage.engine.read_rows().await.unwrap();
    let mut parts = Vec::new();
    while let Some(rows) = reader.next().await.unwrap() {
        parts.extend(split_rows(&rows, PART_BYTES).unwrap().parts);
    }
    parts
}

async fn put_back(storage: &Storage, id: u64, parts: Vec<Bytes>) {
    while !storage.run(BeginRestore { id }).await.unwrap() {}
    for rows in parts {
        assert!(rows.len() <= PART_BYTES);
        assert!(storage.run(RestoreRows { id, rows }).await.unwrap());
    }
    // The step is repeated, as if its answer had been lost.
    for _ in 0..2 {
        assert!(storage.run(FinishRestore { id }).await.unwrap());
    }
}

fn rows(dir: &std::path::Path) -> Vec<(Vec<u8>, Vec<u8>)> {
    with_rows(dir, |tree| {
        let rows = tree.iter().map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap());
        // Records of streams, rows about the store itself, and versions of rosters differ between servers.
        let is_of_the_server = |key: &[u8]| matches!(key[0], b't' | b'm');
        let is_version = |key: &[u8]| key[0] == b'h' || key[0] == b'r' && user(key).is_some();
        rows.filter(|(key, _)| !is_of_the_server(key) && !is_version(key)).collect()
    })
}

#[tokio::test]
async fn all_that_users_have_comes_along_and_nothing_of_the_server_that_had_it() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(other.path()));
    fill(&from).await;
    let secret = to.run(MakeStreamSecret([9; 32])).await.unwrap();
    let parts = all(&from).await;
    assert!(parts.len() > 4, "many commands");
    put_back(&to, 1, parts).await;
    assert_eq!(to.ask(GetAccount { user: jid(JULIET) }).await.unwrap(), Some(account(1)));
    assert_eq!(to.run(MakeStreamSecret([8; 32])).await.unwrap(), secret, "running nodes know it by heart");
    // The first message was pending for a session. On this server, another session may have the same bind index.
    let waits = taken_by(&to, drain(5, &[5, 77])).await;
    assert_eq!(waits, (1..=40).map(id).collect::<Vec<_>>());
    from.close().await.unwrap();
    to.close().await.unwrap();
    let (from, to) = (rows(one.path()), rows(other.path()));
    let keys = |rows: &[(Vec<u8>, Vec<u8>)]| rows.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>();
    assert_eq!(keys(&from), keys(&to));
    let differ = from.iter().zip(&to).filter(|(one, other)| one != other).map(|((key, _), _)| key);
    let differ: Vec<_> = differ.filter(|key| key[0] != b'i').collect();
    assert!(differ.len() == 1 && differ[0][0] == b'b' && user(differ[0]).is_some(), "{differ:?}");
}

#[tokio::test]
async fn rows_that_found_a_cluster_lose_their_sessions_and_nothing_else() {
    let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (single, restored) = (open(one.path()), open(other.path()));
    fill(&single).await;
    put_back(&restored, 1, all(&single).await).await;
    single.close().await.unwrap();
    restored.close().await.unwrap();
    assert_ne!(rows(one.path()), rows(other.path()));
    // Twice, as after a crash.
    for _ in 0..2 {
        let store = Arc::new(Embedded::open(one.path(), EmbeddedOptions::default()).unwrap());
        EmbeddedReplica::new(Arc::clone(&store)).clear_sessions().await.unwrap();
        store.close().await.unwrap();
        assert_eq!(rows(one.path()), rows(other.path()));
    }
}

/// A client may know versions of its roster that are newer than the backup. The restored roster must not reuse them for
/// other changes (RFC 6121 §2.6).
#[tokio::test]
async fn what_a_client_knows_of_a_roster_from_before_a_restore_is_no_version_of_it() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [from, one, other] = [0, 1, 2].map(|number| open(dirs[number].path()));
    fill(&from).await;
    let romeo = "romeo@example.com";
    let parts = all(&from).await;
    let mut known = Vec::new();
    for owner in [JULIET, romeo] {
        let lost = change(&from, owner, "lost@example.com", named("Lost")).await.unwrap();
        known.push((owner, lost.version, 1));
    }
    put_back(&one, 7, parts.clone()).await;
    for owner in [JULIET, romeo] {
        let lost = change(&one, owner, "lost-too@example.com", named("Lost")).await.unwrap();
        known.push((owner, lost.version, 1));
    }
    put_back(&other, 8, parts).await;
    for owner in [JULIET, romeo] {
        change(&other, owner, "friar@example.com", named("Friar")).await.unwrap();
    }
    for (owner, version, most) in known {
        let updates = other.ask(GetRosterUpdates { owner: jid(owner), version, most }).await.unwrap();
        let RosterUpdates::Whole(roster) = updates else {
            panic!("{owner} is told of changes since {version}: {updates:?}")
        };
        assert_eq!(roster.items.len(), if owner == JULIET { 2 } else { 1 });
    }
    // Versions of the restored roster work as usual.
    let version = other.ask(LoadRoster { owner: jid(JULIET) }).await.unwrap().version;
    change(&other, JULIET, "paris@example.com", named("Paris")).await.unwrap();
    let updates = other.ask(GetRosterUpdates { owner: jid(JULIET), version, most: 9 }).await.unwrap();
    assert!(!matches!(updates, RosterUpdates::Whole(_)), "{updates:?}");
}

/// A `Begin` step whose answer was lost is repeated, and may arrive late.
#[tokio::test]
async fn a_late_beginning_takes_nothing_away() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(other.path()));
    fill(&from).await;
    let parts = all(&from).await;
    while !to.run(BeginRestore { id: 4 }).await.unwrap() {}
    for (number, rows) in parts.into_iter().enumerate() {
        to.run(RestoreRows { id: 4, rows }).await.unwrap();
        if number == 1 {
            assert!(to.run(BeginRestore { id: 4 }).await.unwrap());
        }
    }
    let accounts = all(&from).await.remove(0);
    to.run(RestoreRows { id: 4, rows: accounts }).await.unwrap();
    to.run(FinishRestore { id: 4 }).await.unwrap();
    assert_eq!(to.ask(GetAccount { user: jid(JULIET) }).await.unwrap(), Some(account(1)));
    let version =
        async |storage: &Storage| storage.ask(LoadRoster { owner: jid(JULIET) }).await.unwrap().version;
    let (before, after) = (version(&from).await, version(&to).await);
    assert_eq!(after % (1 << 42), before, "its accounts came twice");
    assert_eq!(to.ask(GetInboxSummary { user: jid(JULIET) }).await.unwrap().messages, 40);
}

#[tokio::test]
async fn changes_meanwhile_are_not_in_it() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    fill(&storage).await;
    let before: usize = all(&storage).await.iter().map(Bytes::len).sum();
    let mut reader = storage.engine.read_rows().await.unwrap();
    let second = storage.engine.read_rows().await.err().unwrap().to_string();
    assert!(second.contains("another backup is in progress"), "{second}");
    storage.run(DeleteAccount { user: jid(JULIET) }).await.unwrap();
    storage.run(CreateAccount { user: jid("late@example.com"), account: account(3) }).await.unwrap();
    let mut during = 0;
    while let Some(rows) = reader.next().await.unwrap() {
        during += split_rows(&rows, PART_BYTES).unwrap().parts.iter().map(Bytes::len).sum::<usize>();
    }
    assert_eq!(during, before);
}

/// A replica that needs a snapshot does not wait for a slow backup, nor the other way round.
#[tokio::test]
async fn a_backup_and_a_snapshot_for_a_replica_are_read_at_the_same_time() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(Embedded::open(dir.path(), EmbeddedOptions::default()).unwrap());
    let replica = EmbeddedReplica::new(Arc::clone(&store));
    run(&store, CreateAccount { user: jid(JULIET), account: account(1) }).await.unwrap();
    let mut backup = Arc::clone(&store).read_rows().await.unwrap();
    run(&store, CreateAccount { user: jid("romeo@example.com"), account: account(2) }).await.unwrap();
    let mut snapshot = replica.read_rows().await.unwrap();
    run(&store, CreateAccount { user: jid("nurse@example.com"), account: account(3) }).await.unwrap();
    let accounts = |rows: Option<Bytes>| split_rows(&rows.unwrap(), PART_BYTES).unwrap().accounts;
    assert_eq!(accounts(snapshot.next().await.unwrap()), 2);
    assert_eq!(accounts(backup.next().await.unwrap()), 1);
    assert_eq!((backup.next().await.unwrap(), snapshot.next().await.unwrap()), (None, None));
}

#[tokio::test]
async fn a_store_is_never_half_there() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(other.path()));
    fill(&from).await;
    let parts = all(&from).await;
    // A store with accounts refuses a restore.
    let refused = from.run(BeginRestore { id: 1 }).await.unwrap_err().to_string();
    assert!(refused.contains("has accounts"), "{refused}");
    while !to.run(BeginRestore { id: 1 }).await.unwrap() {}
    to.run(RestoreRows { id: 1, rows: parts[0].clone() }).await.unwrap();
    for _ in 0..2 {
        assert_eq!(to.ask(GetAccount { user: jid(JULIET) }).await, Err(StorageError::Restoring));
        assert_eq!(
            to.run(CreateAccount { user: jid("x@example.com"), account: account(1) }).await,
            Err(StorageError::Restoring)
        );
        assert!(to.engine.is_restoring());
        assert_eq!(to.engine.read_rows().await.err(), Some(StorageError::Restoring));
    }
    to.close().await.unwrap();
    // The restore continues after a restart, and another restore can replace it.
    let to = open(other.path());
    assert_eq!(to.ask(GetAccount { user: jid(JULIET) }).await, Err(StorageError::Restoring));
    while !to.run(BeginRestore { id: 2 }).await.unwrap() {}
    let late = to.run(RestoreRows { id: 1, rows: parts[0].clone() }).await.unwrap_err().to_string();
    assert!(late.contains("another restore"), "{late}");
    assert!(to.run(FinishRestore { id: 1 }).await.is_err());
    put_back(&to, 2, parts).await;
    assert!(!to.engine.is_restoring());
    assert_eq!(to.ask(GetAccount { user: jid(JULIET) }).await.unwrap(), Some(account(1)));
    assert!(to.run(BeginRestore { id: 3 }).await.is_err());
}

/// Replicas of different releases, and retries that overtake each other, must arrive at the same rows.
#[tokio::test]
async fn the_size_order_and_repetition_of_parts_do_not_matter() {
    let dir = tempfile::tempdir().unwrap();
    let from = open(dir.path());
    fill(&from).await;
    let backup = Bytes::from(all(&from).await.concat());
    let mut results = Vec::new();
    for (part_bytes, is_reversed) in [(1, false), (1, true), (PART_BYTES, true), (LARGE_PART_BYTES, false)] {
        let mut parts = split_rows(&backup, part_bytes).unwrap().parts;
        assert_eq!(parts.concat(), backup);
        if is_reversed {
            parts.reverse();
        }
        let dir = tempfile::tempdir().unwrap();
        let to = Storage::open_embedded(dir.path(), EmbeddedOptions::default()).unwrap();
        to.run(BeginRestore { id: 1 }).await.unwrap();
        let commands =
            parts.iter().chain(&parts[..1]).map(|rows| to.run(RestoreRows { id: 1, rows: rows.clone() }));
        futures_util::future::try_join_all(commands).await.unwrap();
        to.run(FinishRestore { id: 1 }).await.unwrap();
        results.push(all(&to).await.concat());
        to.close().await.unwrap();
    }
    assert!(results.iter().all(|rows| *rows == results[0]));
}

#[tokio::test]
async fn the_restore_of_one_user_unpacks_no_other_archive() {
    let dir = tempfile::tempdir().unwrap();
    let from = open(dir.path());
    fill(&from).await;
    let parts = all(&from).await;
    let select = |user| {
        let mut filter = selection::ArchiveFilter::new(&[jid(user)]);
        Vec::from_iter(parts.iter().filter_map(|part| filter.select(part).unwrap()))
    };
    assert!(select("nurse@example.com").concat().len() < parts.concat().len() / 10);
    let to = Storage::memory();
    put_back(&to, 1, select(JULIET)).await;
    let archive = async |storage: &Storage, user| {
        let query = crate::ArchiveQuery { limit: 50, ..Default::default() };
        storage.ask(crate::ReadArchive { user: jid(user), query }).await.unwrap().unwrap().messages
    };
    assert!(!archive(&to, JULIET).await.is_empty());
    assert_eq!(archive(&to, JULIET).await, archive(&from, JULIET).await);
    assert_eq!(archive(&to, "romeo@example.com").await, []);
}

#[test]
fn golden_bytes() {
    let commands = [
        ("008207", Command::BeginRestore(BeginRestore { id: 7 })),
        ("008307026162", Command::RestoreRows(RestoreRows { id: 7, rows: Bytes::from_static(b"ab") })),
        ("008407", Command::FinishRestore(FinishRestore { id: 7 })),
    ];
    assert_golden!(Command, commands);
}
