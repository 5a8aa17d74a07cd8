//! Tests of the long tail of the store's log (promise 27).

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::raft::compaction::drop_tail;

const ROWS: usize = 60;
const TEXT: &str = "private.";

/// Three replicas that take snapshots often.
struct Site {
    nodes: Vec<Node>,
    dirs: Vec<TempDir>,
    ca: Ca,
}

async fn until(what: &str, is_done: impl Fn() -> bool) {
    let done = async {
        while !is_done() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, done).await.expect(what);
}

impl Site {
    async fn new() -> Self {
        let (nodes, dirs, ca) = cluster().await;
        for node in &nodes {
            let limits = &mut node.store_group.compaction.lock().limits;
            limits.snapshot_entries = 5;
            limits.kept_entries = 2;
        }
        Site { nodes, dirs, ca }
    }

    /// Fills several segments, and waits until the running replicas could purge them.
    async fn write(&self, through: usize) {
        let group = &self.nodes[through].store_group;
        let has_space =
            |node: &usize| crate::disk::Disk::look(&*self.nodes[*node].disk) == SpaceLevel::Enough;
        let running: Vec<usize> = (0..3).filter(has_space).collect();
        for row in 0..ROWS {
            let label = format!("row {row}:");
            group
                .proposer
                .propose(Urgency::Now, format!("{label}{}", TEXT.repeat(250)).into(), TIMEOUT)
                .await
                .unwrap();
            // A lagging replica would flush many rows into one segment, or get them in a snapshot.
            let is_logged = |node: &usize| !self.files_with(*node, &label).is_empty();
            until("each replica logs the row", || running.iter().all(is_logged)).await;
        }
        for node in running.iter().map(|node| &self.nodes[*node]) {
            assert!(node.store_group.barrier.pass(TIMEOUT).await);
            until("a snapshot is taken", || {
                let metrics = node.store_group.metrics();
                metrics.purged.is_some() && metrics.snapshot.map(|id| id.index + 5) > metrics.last_log_index
            })
            .await;
        }
    }

    /// Writes while a follower refuses all entries. Returns the positions of the leader and of that follower.
    async fn write_during_outage(&self) -> (usize, usize) {
        let leader = keep_leader(&self.nodes).await;
        let absent = (leader + 1) % 3;
        self.nodes[absent].disk.set(SpaceLevel::Routes);
        self.write(leader).await;
        (leader, absent)
    }

    /// Ends an outage. Returns the number of snapshots that the node needed.
    async fn bring_back(&self, absent: usize) -> usize {
        self.nodes[absent].disk.set(SpaceLevel::Enough);
        until("the node catches up", || self.nodes[absent].rows.0.lock().0.len() == ROWS).await;
        self.nodes.iter().map(|node| node.rows.1.load(Ordering::SeqCst)).sum()
    }

    /// The files of a node's log that contain rows, oldest first.
    fn files_with_rows(&self, node: usize) -> Vec<PathBuf> {
        self.files_with(node, TEXT)
    }

    fn files_with(&self, node: usize, text: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.dirs[node].path().join("store/segments")).unwrap();
        let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
        paths.retain(|path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text));
        paths.sort();
        paths
    }

    /// Stops a node's store group, and returns a copy of its rows.
    async fn stop(&self, node: usize) -> Rows {
        self.nodes[node].store_group.raft.shutdown().await.unwrap();
        let rows = Rows::default();
        *rows.0.lock() = self.nodes[node].rows.0.lock().clone();
        rows
    }
}

fn damage(file: &Path) {
    fs::write(file, vec![0; fs::read(file).unwrap().len()]).unwrap();
}

/// Promise 27.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_returns_after_an_outage_and_an_election_without_a_snapshot() {
    let site = Site::new().await;
    let (leader, absent) = site.write_during_outage().await;
    site.stop(leader).await;
    site.nodes[(leader + 2) % 3].store_group.raft.runtime_config().elect(true);
    assert_eq!(site.bring_back(absent).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_replica_deletes_expired_entries_from_its_files() {
    let site = Site::new().await;
    site.write(0).await;
    for node in &site.nodes {
        node.store_group.compaction.lock().limits.tail_age = Duration::from_secs(1);
    }
    until("the entries expire", || (0..3).all(|node| site.files_with_rows(node).is_empty())).await;
    site.nodes[0].store_group.proposer.propose(Urgency::Now, "more".into(), TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tail_gives_way_to_other_data_and_to_a_snapshot() {
    let site = Site::new().await;
    site.write(0).await;
    assert!((0..3).all(|node| site.files_with_rows(node).len() > 3));
    site.nodes[0].disk.set_spare(1_000);
    drop_tail(&site.nodes[1].store_group.compaction).await;
    until("the tail shrinks", || (0..2).all(|node| site.files_with_rows(node).len() <= 2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_damaged_tail_sends_a_snapshot_and_keeps_running() {
    let site = Site::new().await;
    let (leader, absent) = site.write_during_outage().await;
    let file = &site.files_with_rows(leader)[2];
    damage(file);
    assert_eq!(site.bring_back(absent).await, 1);
    until("the damaged file is deleted", || !file.exists()).await;
    site.nodes[leader].store_group.proposer.propose(Urgency::Now, "more".into(), TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_with_a_damaged_log_only_if_it_has_applied_those_entries() {
    let site = Site::new().await;
    site.write(0).await;
    let harms: [fn(&Path); 2] = [damage, |file| fs::remove_file(file).unwrap()];
    for (node, harm) in harms.into_iter().enumerate() {
        let rows = site.stop(node).await;
        harm(&site.files_with_rows(node)[0]);
        let store = site.dirs[node].path().join("store");
        let mut empty = StoreMachine::open(Arc::new(Rows::default()), &store).await.unwrap();
        let opened =
            LogStore::open_repairing(store.clone(), LogOptions::default(), Gate::default(), &mut empty);
        let error = opened.await.err().unwrap();
        assert!(error.to_string().contains("empty node.data_dir"), "{error}");
        // The old process still has the log of the routes open.
        let dir = tempfile::tempdir().unwrap();
        fs::rename(store, dir.path().join("store")).unwrap();
        let restarted = start(node as u64 + 1, 2, &site.ca, dir.path(), rows).await;
        until("the tail is dropped", || {
            restarted.store_group.metrics().purged.is_some_and(|id| id.index > ROWS as u64)
        })
        .await;
    }
}
