//! Tests of a node without a seat in the group `store`, and of one that gains and loses it.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use openraft::ChangeMembers;

use super::super::network::dial;
use super::*;

/// Lets `node` follow the leader. It has a seat while `voters` contains it.
fn follow(node: &Node, all: &[Node], voters: &Arc<Mutex<BTreeSet<NodeId>>>) {
    all.iter().for_each(|other| dial::<crate::raft::RouteGroup>(&node.links, other.id, &other.member));
    let (own, voters) = (node.id, voters.clone());
    let others = move || {
        let voters = voters.lock();
        (!voters.contains(&own)).then(|| voters.iter().copied().collect())
    };
    tokio::spawn(node.store_group.search.clone().run::<StoreGroup>(node.links.clone(), others));
}

/// Proposes numbers, 20 at a time, until `done`. Returns their count. The reply to a command is its position in the log.
async fn count_up(node: &Node, done: &AtomicBool) -> usize {
    let mut count = 0;
    while !done.load(Ordering::SeqCst) {
        let propose = |number: usize| {
            node.store_group.proposer.propose(Urgency::Now, number.to_string().into(), TIMEOUT)
        };
        let replies = tokio::task::unconstrained(join_all((count..count + 20).map(propose))).await;
        for reply in replies {
            count += 1;
            assert_eq!(reply, Ok(count.to_string().into()), "lost, doubled or out of order");
        }
    }
    count
}

/// Waits until the leader has applied ten further entries.
async fn progress(leader: &Node) {
    let mut applied = leader.store_group.applied.clone();
    let goal = *applied.borrow() + 10;
    tokio::time::timeout(TIMEOUT, applied.wait_for(|applied| *applied >= goal)).await.unwrap().unwrap();
}

async fn leader_among(nodes: &[Node]) -> &Node {
    loop {
        for node in nodes {
            if node.store_group.read_index().await.is_ok() {
                return node;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Makes `voters` the only members. On a busy machine the leader can change meanwhile.
async fn set_voters(nodes: &[Node], voters: &[Node]) -> BTreeSet<NodeId> {
    let ids: BTreeSet<NodeId> = voters.iter().map(|node| node.id).collect();
    let members = voters.iter().map(|node| (node.id, node.member.clone())).collect();
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::AddNodes(members),
        ChangeMembers::ReplaceAllVoters(ids.clone()),
    ]);
    while leader_among(nodes).await.store_group.raft.change_membership(change.clone(), false).await.is_err() {
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_are_applied_once_and_in_order_while_a_seat_comes_and_goes_and_leaders_change() {
    let (mut nodes, _dirs, ca) = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    nodes.push(start(4, 1, &ca, dir.path(), Rows::default()).await);
    let (three, spare) = (&nodes[..3], &nodes[3]);
    let voters = Arc::new(Mutex::new(three.iter().map(|node| node.id).collect()));
    follow(spare, three, &voters);
    let done = AtomicBool::new(false);
    let changes = async {
        progress(&three[0]).await;
        leader_among(three).await.store_group.transfer_leadership().await;
        progress(&three[0]).await;
        for seated in [&nodes[..], three] {
            let ids = set_voters(&nodes, seated).await;
            *voters.lock() = ids;
            progress(seated.last().unwrap()).await;
        }
        // This is the leader that the spare's own Raft knows.
        leader_among(three).await.store_group.raft.shutdown().await.unwrap();
        let survivor = leader_among(three).await;
        progress(survivor).await;
        done.store(true, Ordering::SeqCst);
        survivor
    };
    let both = async { tokio::join!(count_up(spare, &done), changes) };
    let (count, survivor) = tokio::time::timeout(TIMEOUT, Box::pin(both)).await.unwrap();
    assert!(survivor.store_group.barrier.pass(TIMEOUT).await);
    assert_eq!(survivor.rows.0.lock().0.len(), count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_not_among_the_known_voters_is_found() {
    let (nodes, _dirs, ca) = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let spare = start(4, 1, &ca, dir.path(), Rows::default()).await;
    let leader = leader_among(&nodes).await.id;
    let voters = nodes.iter().map(|node| node.id).filter(|node| *node != leader).collect();
    follow(&spare, &nodes, &Arc::new(Mutex::new(voters)));
    assert_eq!(spare.store_group.proposer.propose(Urgency::Now, "row".into(), TIMEOUT).await, Ok("1".into()));
}
