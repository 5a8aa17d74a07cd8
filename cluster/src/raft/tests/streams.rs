//! Tests of streamed snapshots.

use std::io;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::raft::{Transfer, TransferStage};

const ROWS: usize = 30;
const ROW_BYTES: usize = 50_000;
/// The number of rows after which a paused writer waits.
const PAUSED_AT: usize = 10;

/// The staged rows of a test store, and the faults of their writer.
#[derive(Default)]
pub(super) struct Staging {
    pub(super) is_enabled: AtomicBool,
    is_paused: AtomicBool,
    fails: AtomicBool,
    rows: Mutex<Vec<Bytes>>,
}

pub(super) struct StagingWriter(pub(super) Rows);

#[async_trait]
impl RowWriter for StagingWriter {
    async fn write(&mut self, row: Bytes) -> io::Result<()> {
        let staging = &self.0.4;
        if staging.rows.lock().len() == PAUSED_AT {
            until(|| !staging.is_paused.load(Ordering::SeqCst)).await;
            if staging.fails.load(Ordering::SeqCst) {
                return Err(io::Error::other("bad sector"));
            }
        }
        let delay = *self.0.3.lock();
        tokio::time::sleep(delay).await;
        staging.rows.lock().push(row);
        Ok(())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> io::Result<()> {
        *self.0.0.lock() = (self.0.4.rows.lock().clone(), Some(mark));
        Ok(())
    }
}

impl Drop for StagingWriter {
    fn drop(&mut self) {
        self.0.4.rows.lock().clear();
    }
}

async fn until(is_reached: impl Fn() -> bool) {
    let reached = async {
        while !is_reached() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached).await.expect("the condition is reached");
}

/// Three voters whose logs no longer have their rows.
struct Site {
    nodes: Vec<Node>,
    leader: usize,
    dirs: Vec<TempDir>,
    ca: Ca,
}

impl Site {
    async fn new() -> Self {
        let (nodes, dirs, ca) = cluster().await;
        let site = Site { leader: keep_leader(&nodes).await, nodes, dirs, ca };
        let last = site.write_and_snapshot().await;
        for node in &site.nodes {
            node.rows.4.is_enabled.store(true, Ordering::SeqCst);
            node.store_group.raft.trigger().purge_log(last).await.unwrap();
            until(|| node.store_group.metrics().purged.is_some_and(|id| id.index >= last)).await;
        }
        site
    }

    /// Writes rows, and returns the index of the snapshots that all voters take after them.
    async fn write_and_snapshot(&self) -> u64 {
        let group = &self.leader().store_group;
        for number in 0..ROWS {
            group
                .proposer
                .propose(Urgency::Now, vec![number as u8; ROW_BYTES].into(), TIMEOUT)
                .await
                .unwrap();
        }
        let last = *group.applied.borrow();
        for Node { store_group, .. } in &self.nodes {
            assert!(store_group.barrier.pass(TIMEOUT).await);
            store_group.raft.trigger().snapshot().await.unwrap();
            until(|| store_group.metrics().snapshot.is_some_and(|id| id.index >= last)).await;
        }
        last
    }

    fn leader(&self) -> &Node {
        &self.nodes[self.leader]
    }

    async fn add_learner(&mut self, prepare: impl FnOnce(&Node)) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let node = start(self.dirs.len() as u64 + 1, 1, &self.ca, dir.path(), Rows::default()).await;
        self.dirs.push(dir);
        node.rows.4.is_enabled.store(true, Ordering::SeqCst);
        prepare(&node);
        let join = async {
            // A leader that a majority has not confirmed recently refuses changes.
            while self
                .leader()
                .store_group
                .raft
                .add_learner(node.id, node.member.clone(), false)
                .await
                .is_err()
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, join).await.expect("the learner joins");
        node
    }

    /// Adds a learner, and returns in the middle of its transfer.
    async fn add_paused_learner(&mut self) -> Node {
        let node = self.add_learner(|node| node.rows.4.is_paused.store(true, Ordering::SeqCst)).await;
        self.shows(|transfer| {
            transfer.member == node.id && transfer.done_bytes > (PAUSED_AT * ROW_BYTES) as u64
        })
        .await;
        node
    }

    async fn shows(&self, is_meant: impl Fn(&Transfer) -> bool) {
        until(|| self.leader().store_group.transfers().iter().any(&is_meant)).await;
    }

    async fn shows_cause(&self, cause: &str) {
        self.shows(|transfer| transfer.cause.as_deref() == Some(cause)).await;
    }

    /// Lets the transfer continue, and waits until the learner follows the log with the leader's rows.
    async fn complete(&self, node: &Node) {
        node.rows.4.is_paused.store(false, Ordering::SeqCst);
        let group = &self.leader().store_group;
        until(|| *node.store_group.applied.borrow() > 0).await;
        group.proposer.propose(Urgency::Now, "more".into(), TIMEOUT).await.unwrap();
        assert!(node.store_group.barrier.pass(TIMEOUT).await);
        assert!(node.rows.0.lock().0 == self.leader().rows.0.lock().0, "the rows differ");
        assert!(group.transfers().iter().all(|transfer| transfer.member != node.id));
    }

    /// How often the voters have begun to read their rows.
    fn reads(&self) -> usize {
        self.nodes.iter().map(|node| node.rows.1.load(Ordering::SeqCst)).sum()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_are_filled_at_once_by_a_leader_without_room_for_a_copy() {
    let mut site = Site::new().await;
    site.leader().disk.set_spare(1_000_000);
    let learners = [site.add_paused_learner().await, site.add_paused_learner().await];
    for transfer in site.leader().store_group.transfers() {
        assert_eq!(
            (transfer.stage, transfer.total_bytes),
            (TransferStage::Copying, (ROWS * ROW_BYTES) as u64)
        );
        assert!(
            transfer.done_bytes <= ((PAUSED_AT + 5) * ROW_BYTES) as u64,
            "the source runs ahead of the writer"
        );
    }
    for learner in &learners {
        site.complete(learner).await;
    }
    assert_eq!((site.reads(), site.leader().store_group.numbers().snapshot_failures), (2, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_continues_after_a_broken_connection_and_under_the_next_leader() {
    let mut site = Site::new().await;
    let learner = site.add_paused_learner().await;
    let links = &site.leader().links;
    drop(links.add_peer(&links.peer(learner.id).unwrap()));
    // The next leader asks for a later snapshot than the one that is being sent.
    site.write_and_snapshot().await;
    let source = site.leader;
    while site.leader == source {
        let _retried =
            tokio::time::timeout(Duration::from_secs(3), site.leader().store_group.transfer_leadership())
                .await;
        site.leader = keep_leader(&site.nodes).await;
    }
    site.shows(|transfer| transfer.stage == TransferStage::Copying).await;
    site.complete(&learner).await;
    assert_eq!(site.reads(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_stream_shows_its_cause_and_is_retried() {
    let mut site = Site::new().await;
    let learner = site.add_learner(|node| node.disk.set_spare(1 << 20)).await;
    site.shows_cause("its disk has room for 1 MiB, but the store needs about 2 MiB").await;
    site.shows(|transfer| transfer.lacks_space).await;
    learner.rows.4.fails.store(true, Ordering::SeqCst);
    learner.disk.set_spare(2 << 20);
    site.shows_cause("bad sector").await;
    assert!(learner.rows.0.lock().0.is_empty());
    learner.rows.4.fails.store(false, Ordering::SeqCst);
    site.complete(&learner).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_stream_without_progress_times_out() {
    let mut site = Site::new().await;
    site.leader().store_group.compaction.lock().limits.stall = Duration::from_secs(3);
    let slow = site.add_learner(|node| *node.rows.3.lock() = Duration::from_millis(150)).await;
    let stuck = site.add_paused_learner().await;
    site.shows(|transfer| {
        transfer.member == stuck.id && transfer.cause.as_deref() == Some("no progress for 3 s")
    })
    .await;
    site.complete(&slow).await;
    assert_eq!(site.reads(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_stage_rows_gets_a_file() {
    let mut site = Site::new().await;
    let learner = site.add_learner(|node| node.rows.4.is_enabled.store(false, Ordering::SeqCst)).await;
    site.complete(&learner).await;
    assert_eq!(site.reads(), 1);
}
