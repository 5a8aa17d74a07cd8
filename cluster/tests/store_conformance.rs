//! Tests of the Raft log and of the state machine of `routes`: openraft's own test suite, closing and opening again,
//! and a process that is killed.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use althing_cluster::disk::Gate;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::raft::{LogOptions, LogStore, RouteGroup, RouteStateMachine};
use althing_cluster::routes::command::{Bind, NodeUp, RouteBatch};
use althing_proto::jid::FullJid;
use futures_util::stream;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use tempfile::TempDir;

type Log = LogStore<RouteGroup>;

/// The environment variable with the log directory, for the process that is to be killed.
const VICTIM: &str = "ALTHING_TEST_LOG_OF_VICTIM";
/// The environment variable that makes this process convert the log to segments.
const VICTIM_CONVERTS: &str = "ALTHING_TEST_VICTIM_CONVERTS";

/// The files of a log.
#[derive(Clone, Copy)]
enum Stores {
    Database,
    Segments,
}

impl Stores {
    fn open(self, dir: &Path) -> Log {
        // So few entries stay in memory that nearly all are read from disk.
        let uses_segments = matches!(self, Stores::Segments);
        LogStore::open(
            dir,
            LogOptions { cache_bytes: 1 << 20, tail_bytes: 100, uses_segments },
            Gate::default(),
        )
        .unwrap()
    }
}

impl StoreBuilder<RouteGroup, Log, RouteStateMachine, TempDir> for Stores {
    async fn build(&self) -> Result<(TempDir, Log, RouteStateMachine), StorageError<RouteGroup>> {
        let dir = tempfile::tempdir().unwrap();
        let log = self.open(dir.path());
        let machine = RouteStateMachine::open(dir.path()).unwrap();
        Ok((dir, log, machine))
    }
}

/// Opens a log without converting it.
fn open(dir: &Path) -> Log {
    Stores::Database.open(dir)
}

fn id(index: u64) -> LogIdOf<RouteGroup> {
    LogIdOf::<RouteGroup>::new(LeaderId { term: 1, node_id: NodeId::new(7) }, index)
}

fn vote(term: u64) -> VoteOf<RouteGroup> {
    VoteOf::<RouteGroup>::new(term, NodeId::new(7))
}

/// The entry at `index`, which binds a session whose resource is the index.
fn entry(index: u64) -> EntryOf<RouteGroup> {
    let (node, incarnation) = (NodeId::new(7), Incarnation(1));
    let jid = FullJid::new(&format!("u@d/{index}")).unwrap();
    let batch = match index {
        0 => vec![NodeUp { node, incarnation }.into()],
        _ => vec![Bind { jid, node, incarnation }.into()],
    };
    EntryOf::<RouteGroup> {
        log_id: id(index),
        payload: EntryPayload::Normal(RouteBatch::new(batch).unwrap()),
    }
}

async fn indices(log: &mut Log) -> Vec<u64> {
    let entries = log.get_log_reader().await.try_get_log_entries(..).await.unwrap();
    assert!(entries.iter().all(|found| *found == entry(found.log_id.index)));
    entries.iter().map(|found| found.log_id.index).collect()
}

/// The suite sleeps after purges and snapshots, which are complete when they return here.
#[tokio::test(start_paused = true)]
async fn the_suite_of_openraft_passes() {
    Suite::test_all(Stores::Database).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_suite_of_openraft_passes_on_segments() {
    Suite::test_all(Stores::Segments).await.unwrap();
}

#[tokio::test]
async fn what_was_answered_is_there_when_opened_again() {
    write_and_open_again(Stores::Database).await;
    write_and_open_again(Stores::Segments).await;
}

async fn write_and_open_again(stores: Stores) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = stores.open(dir.path());
    log.save_vote(&vote(3)).await.unwrap();
    log.blocking_append((0..3_000).map(entry)).await.unwrap();
    log.save_committed(Some(id(2_000))).await.unwrap();
    log.truncate_after(Some(id(2_499))).await.unwrap();
    log.purge(id(1_499)).await.unwrap();
    assert_eq!(indices(&mut log).await, (1_500..2_500).collect::<Vec<_>>());
    drop(log);

    let mut log = open(dir.path());
    assert_eq!(log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(3)));
    assert_eq!(log.read_committed().await.unwrap(), Some(id(2_000)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1_499)), Some(id(2_499))));
    assert_eq!(indices(&mut log).await, (1_500..2_500).collect::<Vec<_>>());
    // The log continues after its last entry. A purge beyond the end leaves no entries.
    log.blocking_append([entry(2_500)]).await.unwrap();
    log.purge(id(9_000)).await.unwrap();
    drop(log);
    let mut log = open(dir.path());
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(9_000)));
    assert!(indices(&mut log).await.is_empty());
}

#[tokio::test]
async fn a_long_answer_to_a_follower_is_cut_but_never_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    let one = entry(1).payload;
    let EntryPayload::Normal(batch) = one else { panic!("no batch") };
    let many = RouteBatch::new(vec![batch.into_commands().remove(0); 4_000]).unwrap();
    let large = (0..100)
        .map(|at| EntryOf::<RouteGroup> { log_id: id(at), payload: EntryPayload::Normal(many.clone()) });
    log.blocking_append(large).await.unwrap();
    let mut reader = log.get_log_reader().await;
    let mut next = 0;
    while next < 100 {
        let some = reader.limited_get_log_entries(next, 100).await.unwrap();
        assert!(!some.is_empty() && some.len() < 60);
        for found in some {
            assert_eq!(found.log_id.index, next);
            next += 1;
        }
    }
}

#[test]
fn a_log_that_lost_its_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    let error =
        LogStore::<RouteGroup>::open(dir.path(), LogOptions::default(), Gate::default()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

/// This is not a separate test. In the process that [`a_killed_process_has_lost_nothing_answered`] starts, it appends
/// entries until it is killed, and prints those that were confirmed.
#[tokio::test]
async fn victim() {
    let Some(dir) = std::env::var_os(VICTIM) else { return };
    let stores =
        if std::env::var_os(VICTIM_CONVERTS).is_some() { Stores::Segments } else { Stores::Database };
    let mut log = stores.open(Path::new(&dir));
    let mut out = io::stdout();
    let first = log.get_log_state().await.unwrap().last_log_id.map_or(0, |last| last.index + 1);
    for index in first..=u64::MAX {
        log.save_vote(&vote(index)).await.unwrap();
        log.blocking_append([entry(index)]).await.unwrap();
        if index % 10 == 9 {
            log.purge(id(index - 5)).await.unwrap();
        }
        writeln!(out, "\nanswered {index}").unwrap();
        out.flush().unwrap();
    }
}

fn start_victim(dir: &Path, stores: Stores) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "store_conformance::victim", "--nocapture"]).env(VICTIM, dir);
    if matches!(stores, Stores::Segments) {
        command.env(VICTIM_CONVERTS, "1");
    }
    command.stdout(Stdio::piped()).spawn().unwrap()
}

#[tokio::test]
async fn a_process_that_is_killed_during_the_conversion_has_lost_nothing() {
    const ENTRIES: u64 = 2_000;
    // Each of these appears when a step begins.
    for sign in ["segments", "segments/000000000000.segment", "log.converted"] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path());
        log.save_vote(&vote(3)).await.unwrap();
        log.blocking_append((0..ENTRIES).map(entry)).await.unwrap();
        drop(log);

        let mut child = start_victim(dir.path(), Stores::Segments);
        // A short step can go unseen, but not the first write after the conversion.
        let count = || std::fs::read(dir.path().join("log.flushes")).unwrap();
        let before = count();
        while !dir.path().join(sign).exists() && count() == before {
            assert!(child.try_wait().unwrap().is_none(), "the victim died early");
        }
        child.kill().unwrap();
        child.wait().unwrap();

        let mut log = Stores::Segments.open(dir.path());
        let state = log.get_log_state().await.unwrap();
        let last = state.last_log_id.unwrap().index;
        // The victim only purges entries after it has appended some.
        let first = state.last_purged_log_id.map_or(0, |id| id.index + 1);
        assert!(last + 1 >= ENTRIES && (first == 0 || last >= ENTRIES), "{sign}: {first} to {last}");
        assert_eq!(indices(&mut log).await, (first..=last).collect::<Vec<_>>(), "{sign}");
        assert!(log.get_log_reader().await.read_vote().await.unwrap() >= Some(vote(3)), "{sign}");
        assert!(dir.path().join("segments").exists() && !dir.path().join("log.converted").exists(), "{sign}");
    }
}

#[tokio::test]
async fn a_killed_process_has_lost_nothing_answered() {
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=6_u64 {
        let stores = if round < 4 { Stores::Database } else { Stores::Segments };
        let mut child = start_victim(dir.path(), stores);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut answered = lines
            .map_while(Result::ok)
            .filter_map(|line| line.strip_prefix("answered ").and_then(|index| index.parse::<u64>().ok()));
        let seen = answered.find(|index| *index >= round * 37).expect("the victim died early");
        child.kill().unwrap();
        child.wait().unwrap();
        let answered = answered.last().unwrap_or(seen);

        let mut log = open(dir.path());
        let state = log.get_log_state().await.unwrap();
        let (last, purged) = (state.last_log_id.unwrap().index, state.last_purged_log_id.unwrap().index);
        assert!(last >= answered, "{answered} was answered, {last} is there");
        assert!(purged + 15 >= answered, "purged through {purged} only");
        assert_eq!(indices(&mut log).await, (purged + 1..=last).collect::<Vec<_>>());
        let saved = log.get_log_reader().await.read_vote().await.unwrap().unwrap();
        assert!(saved >= vote(answered));
    }
    assert!(dir.path().join("segments").exists());
}

#[tokio::test]
async fn a_restarted_machine_begins_with_its_snapshot_and_a_newcomer_with_another_s() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = RouteStateMachine::open(dir.path()).unwrap();
    machine.apply(stream::iter((0..50).map(|at| Ok((entry(at), None))))).await.unwrap();
    let routes = machine.routes();
    assert!(routes.wait_for(49).await);
    let mut builder = machine.get_snapshot_builder().await;
    // Entries that are applied while the snapshot is being built are not part of it.
    machine.apply(stream::iter([Ok((entry(50), None))])).await.unwrap();
    let built = builder.build_snapshot().await.unwrap();
    let althing_cluster::raft::RouteSnapshot::Table(table) = &built.snapshot else {
        panic!("it has no table")
    };
    assert_eq!((table.sessions(), routes.sessions()), (49, 50));
    assert_eq!(built.meta.last_log_id, Some(id(49)));
    drop(machine);

    let mut machine = RouteStateMachine::open(dir.path()).unwrap();
    let found = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(found.meta, built.meta);
    let elsewhere = tempfile::tempdir().unwrap();
    let mut newcomer = RouteStateMachine::open(elsewhere.path()).unwrap();
    newcomer.install_snapshot(&found.meta, found.snapshot).await.unwrap();
    let routes = newcomer.routes();
    assert_eq!((routes.sessions(), routes.index()), (49, 49));
    assert_eq!(routes.locate(&FullJid::new("u@d/7").unwrap()).map(|route| route.node), Some(NodeId::new(7)));
    assert_eq!(newcomer.applied_state().await.unwrap().0, Some(id(49)));
}

/// The error that an operator gets when the log is opened.
fn refusal(dir: &Path) -> String {
    let error = LogStore::<RouteGroup>::open(dir, LogOptions::default(), Gate::default())
        .err()
        .expect("it was opened");
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    let text = error.to_string();
    assert!(text.contains(dir.to_str().unwrap()) && text.contains("empty node.data_dir"), "{text}");
    text
}

#[tokio::test]
async fn a_log_that_lacks_an_entry_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    log.blocking_append((0..100).map(entry)).await.unwrap();
    log.purge(id(9)).await.unwrap();
    drop(log);
    // This waits until the log is closed.
    drop(open(dir.path()));
    let db = loop {
        match sled::open(dir.path().join("log")) {
            Ok(db) => break db,
            Err(_) => tokio::task::yield_now().await,
        }
    };
    let (key, _) = db.iter().map(Result::unwrap).find(|(key, _)| key.ends_with(&[0, 50])).unwrap();
    db.remove(key).unwrap();
    drop(db);
    assert!(refusal(dir.path()).contains("entry 50"));
}

#[tokio::test]
async fn a_log_that_has_lost_what_was_acknowledged_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (log_dir, older) = (dir.path().join("log"), dir.path().join("older"));
    let mut log = open(dir.path());
    log.blocking_append((0..10).map(entry)).await.unwrap();
    drop(log);
    // This waits until the log is closed.
    drop(open(dir.path()));
    copy(&log_dir, &older);
    let mut log = open(dir.path());
    log.save_vote(&vote(3)).await.unwrap();
    drop(log);
    drop(open(dir.path()));
    std::fs::remove_dir_all(&log_dir).unwrap();
    copy(&older, &log_dir);
    assert!(refusal(dir.path()).contains("votes"));
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (path, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() { copy(&path, &to) } else { assert!(std::fs::copy(path, to).is_ok()) }
    }
}
