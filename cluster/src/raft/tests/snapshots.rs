//! Tests of a node that needs a snapshot, and of the cost for the leader while the node cannot accept one.

use openraft::metrics::RaftMetrics;

use super::*;
use crate::raft::compaction::LogLimits;

/// A cluster whose leader has deleted the first rows from its log, and a new node that is not a member yet.
struct Newcomer {
    nodes: Vec<Node>,
    leader: usize,
    newcomer: Node,
    _dirs: Vec<TempDir>,
}

const ROWS: usize = 50;

impl Newcomer {
    async fn new() -> Self {
        let (nodes, mut dirs, ca) = cluster().await;
        let leader = keep_leader(&nodes).await;
        for _ in 0..ROWS {
            nodes[leader]
                .store_group
                .proposer
                .propose(Urgency::Now, vec![b'x'; 50_000].into(), TIMEOUT)
                .await
                .unwrap();
        }
        let raft = &nodes[leader].store_group.raft;
        let last = nodes[leader].store_group.metrics().last_log_index.unwrap();
        raft.trigger().snapshot().await.unwrap();
        let is_built =
            |metrics: &RaftMetrics<StoreGroup>| metrics.snapshot.is_some_and(|id| id.index >= last);
        raft.wait(Some(TIMEOUT)).metrics(is_built, "snapshot built").await.unwrap();
        raft.trigger().purge_log(last).await.unwrap();
        let is_cut = |metrics: &RaftMetrics<StoreGroup>| metrics.purged.is_some_and(|id| id.index >= last);
        raft.wait(Some(TIMEOUT)).metrics(is_cut, "log cut off").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let newcomer = start(4, 1, &ca, dir.path(), Rows::default()).await;
        dirs.push(dir);
        Newcomer { nodes, leader, newcomer, _dirs: dirs }
    }

    fn leader(&self) -> &Node {
        &self.nodes[self.leader]
    }

    async fn join(&self) {
        let (id, raft) = (self.newcomer.id, &self.leader().store_group.raft);
        let join = async {
            // A leader that a majority has not confirmed recently refuses changes.
            while raft.add_learner(id, self.newcomer.member.clone(), false).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, join).await.expect("the newcomer joins");
    }

    /// Waits until the leader has failed to send a snapshot this many times.
    async fn failed(&self, times: u64) {
        let enough = async {
            while self.leader().store_group.numbers().snapshot_failures < times {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, enough).await.expect("nobody has tried so often");
    }

    /// How often the leader has copied its store.
    fn copies(&self) -> usize {
        self.leader().rows.1.load(Ordering::SeqCst)
    }

    async fn has_all(&self) {
        assert!(self.newcomer.store_group.barrier.pass(TIMEOUT).await);
        assert_eq!(self.newcomer.rows.0.lock().0.len(), ROWS);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_gets_snapshots_of_what_the_log_no_longer_has() {
    let cluster = Newcomer::new().await;
    cluster.join().await;
    cluster.has_all().await;
    assert_eq!(cluster.leader().store_group.numbers().snapshot_failures, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_is_full_costs_the_leader_no_copy_and_gets_one_when_there_is_space() {
    let cluster = Newcomer::new().await;
    cluster.newcomer.disk.set_spare(0);
    cluster.join().await;
    cluster.failed(2).await;
    cluster.newcomer.disk.set(SpaceLevel::Nothing);
    cluster.failed(4).await;
    assert_eq!(cluster.copies(), 0);
    cluster.newcomer.disk.set_spare(20_000_000);
    cluster.newcomer.disk.set(SpaceLevel::Enough);
    cluster.has_all().await;
    assert_eq!(cluster.copies(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_too_little_space_costs_the_leader_one_copy() {
    let cluster = Newcomer::new().await;
    cluster.newcomer.disk.set_spare(2_000_000);
    cluster.join().await;
    cluster.failed(4).await;
    assert_eq!(cluster.copies(), 1, "from then on it is known how large it is");
    cluster.newcomer.disk.set_spare(20_000_000);
    cluster.has_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_short_makes_no_copy() {
    let cluster = Newcomer::new().await;
    cluster.leader().disk.set_spare(1_000_000);
    cluster.join().await;
    cluster.failed(3).await;
    assert_eq!(cluster.copies(), 0);
    cluster.leader().disk.set_spare(20_000_000);
    cluster.has_all().await;
}

impl Newcomer {
    /// Lets the newcomer take `per_row` for each row of a snapshot, and makes the other nodes cut their logs often.
    fn slow_down(&self, per_row: Duration, change: impl Fn(&mut LogLimits)) {
        *self.newcomer.rows.3.lock() = per_row;
        for node in &self.nodes {
            let limits = &mut node.store_group.compaction.lock().limits;
            (limits.snapshot_entries, limits.kept_entries) = (5, 2);
            limits.tail_bytes = 0;
            change(limits);
        }
    }

    /// Writes rows until `is_done`. Returns their number.
    async fn write_until(&self, is_done: impl Fn() -> bool) -> usize {
        let write = async {
            let mut rows = 0;
            while !is_done() {
                self.leader()
                    .store_group
                    .proposer
                    .propose(Urgency::Now, "more".into(), TIMEOUT)
                    .await
                    .unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
                rows += 1;
            }
            rows
        };
        tokio::time::timeout(TIMEOUT, write).await.expect("the writes end")
    }

    /// How often any node has copied its store.
    fn all_copies(&self) -> usize {
        self.nodes.iter().map(|node| node.rows.1.load(Ordering::SeqCst)).sum()
    }

    /// Whether the newcomer applies entries from the log, after the index of its snapshot.
    fn follows_log(&self) -> bool {
        let metrics = self.newcomer.store_group.metrics();
        metrics.purged.is_some() && metrics.last_applied > metrics.snapshot
    }
}

/// The installation takes twice as long as the leader waits without progress, and the log is due to be cut many times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_newcomer_needs_one_snapshot_while_writes_go_on() {
    let cluster = Newcomer::new().await;
    cluster.slow_down(Duration::from_millis(120), |limits| limits.stall = Duration::from_secs(3));
    cluster.join().await;
    let written = cluster.write_until(|| cluster.follows_log() || cluster.all_copies() > 1).await;
    assert!(written > 10, "only {written} rows were written meanwhile");
    assert!(cluster.newcomer.store_group.barrier.pass(TIMEOUT).await);
    assert_eq!(cluster.newcomer.rows.0.lock().0.len(), ROWS + written);
    assert_eq!((cluster.all_copies(), cluster.leader().store_group.numbers().snapshot_failures), (1, 0));
    // The log is not held any longer.
    let joined = cluster.leader().store_group.metrics().last_applied;
    cluster.write_until(|| cluster.leader().store_group.metrics().purged > joined).await;
}

/// This is also what happens to each slow newcomer if the log is not held.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_becomes_short_cuts_its_log_and_sends_another_snapshot() {
    let cluster = Newcomer::new().await;
    cluster.slow_down(Duration::from_secs(1), |_| ());
    cluster.join().await;
    let mut written = cluster.write_until(|| !cluster.newcomer.rows.0.lock().0.is_empty()).await;
    let sent = cluster.leader().store_group.metrics().last_applied;
    cluster.leader().disk.set_spare(100);
    written += cluster.write_until(|| cluster.leader().store_group.metrics().purged > sent).await;
    cluster.leader().disk.set_spare(20_000_000);
    *cluster.newcomer.rows.3.lock() = Duration::ZERO;
    assert!(cluster.newcomer.store_group.barrier.pass(TIMEOUT).await);
    assert_eq!((cluster.newcomer.rows.0.lock().0.len(), cluster.all_copies()), (ROWS + written, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installation_without_progress_is_given_up() {
    let cluster = Newcomer::new().await;
    cluster.slow_down(2 * TIMEOUT, |limits| limits.stall = Duration::from_secs(1));
    cluster.join().await;
    cluster.failed(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installation_outlasts_the_connection() {
    let cluster = Newcomer::new().await;
    cluster.slow_down(Duration::from_secs(1), |_| ());
    cluster.join().await;
    let written = cluster.write_until(|| !cluster.newcomer.rows.0.lock().0.is_empty()).await;
    let links = &cluster.leader().links;
    drop(links.add_peer(&links.peer(cluster.newcomer.id).unwrap()));
    *cluster.newcomer.rows.3.lock() = Duration::ZERO;
    let written = written + cluster.write_until(|| cluster.follows_log()).await;
    assert!(cluster.newcomer.store_group.barrier.pass(TIMEOUT).await);
    assert_eq!((cluster.newcomer.rows.0.lock().0.len(), cluster.all_copies()), (ROWS + written, 1));
}
