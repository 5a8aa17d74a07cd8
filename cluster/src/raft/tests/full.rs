//! Tests of a leader whose disk is full before it can transfer its leadership.

use tokio::task::JoinHandle;

use super::super::yielding::yield_when_low;
use super::*;
use crate::disk::LowNodes;
use crate::upkeep::low_space::DiskReports;

/// Starts three nodes that transfer their leadership as real nodes do. They know that the disks of `low` are low.
async fn yielding(low: &[u64]) -> (Vec<Node>, Vec<TempDir>, Vec<JoinHandle<()>>) {
    let (nodes, dirs, _ca) = cluster().await;
    let heard = Arc::new(LowNodes::default());
    heard.set(low.iter().copied().map(NodeId::new), [], Duration::ZERO);
    let yields = |node: &Node| {
        let disks = DiskReports { disk: Some(node.disk.clone()), low: heard.clone() };
        tokio::spawn(yield_when_low(node.store_group.clone(), node.id, disks))
    };
    let tasks = nodes.iter().map(yields).collect();
    (nodes, dirs, tasks)
}

fn leads(node: &Node) -> bool {
    node.store_group.leader() == Some(node.id)
}

/// Another leader writes the commands that were in progress, also those of the full node's clients. The full node
/// catches up when it has space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_full_at_once_is_followed_by_another() {
    let (nodes, _dirs, _tasks) = yielding(&[]).await;
    let full = &nodes[agreed_leader(&nodes).await];
    let rows: Vec<_> = (0..40).map(|number| Bytes::from(format!("row {number}"))).collect();
    let write = |node: &Node, row: &Bytes| {
        let (proposer, row) = (node.store_group.proposer.clone(), row.clone());
        tokio::spawn(async move { proposer.propose(Urgency::Now, row, TIMEOUT).await })
    };
    write(full, &rows[0]).await.unwrap().unwrap();
    // Some commands are in progress, at the leader and elsewhere, and others follow.
    let mut written: Vec<_> = nodes.iter().zip(&rows[1..]).map(|(node, row)| write(node, row)).collect();
    full.disk.set(SpaceLevel::Routes);
    written.extend(rows[4..].iter().enumerate().map(|(index, row)| write(&nodes[index % 3], row)));
    for reply in join_all(written).await {
        reply.unwrap().expect("a change was given up");
    }
    assert!(!leads(full), "it has no space, and leads");

    full.disk.set(SpaceLevel::Enough);
    assert!(full.store_group.barrier.pass(TIMEOUT).await, "it has not caught up");
    let mut has = full.rows.0.lock().0.clone();
    has.sort();
    let mut wanted = rows;
    wanted.sort();
    assert_eq!(has, wanted);
}

/// The leader cannot write a vote. It does not transfer its leadership, because the other disks are low too, but they
/// have some space left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_byte_left_is_followed_by_another() {
    let (nodes, _dirs, _tasks) = yielding(&[1, 2, 3]).await;
    let full = agreed_leader(&nodes).await;
    nodes[full].disk.set(SpaceLevel::Nothing);
    let others: Vec<_> = nodes.iter().filter(|node| node.id != nodes[full].id).collect();
    for (node, row) in others.iter().zip(["one", "two"]) {
        let reply = node.store_group.proposer.propose(Urgency::Now, row.into(), TIMEOUT).await;
        assert!(reply.is_ok(), "the others write nothing: {reply:?}");
    }
    nodes[full].disk.set(SpaceLevel::Enough);
    assert!(nodes[full].store_group.barrier.pass(TIMEOUT).await, "it has not caught up");
    assert_eq!(nodes[full].rows.0.lock().0, ["one", "two"]);
}
