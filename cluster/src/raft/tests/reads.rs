//! Tests of linearizable reads that cause no request of their own.

use super::*;
use crate::raft::leader::leased_read_index;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_joins_the_next_request_sees_all_earlier_writes() {
    let (nodes, _dirs, _ca) = cluster().await;
    let leader = keep_leader(&nodes).await;
    let follower = &nodes[(leader + 1) % nodes.len()];
    let barrier = &follower.store_group.barrier;
    assert!(!barrier.join_next_request(Duration::from_millis(50)).await, "it has caused a request");

    for written in 1..=20 {
        nodes[leader].store_group.proposer.propose(Urgency::Now, "row".into(), TIMEOUT).await.unwrap();
        let joining = async {
            assert!(barrier.join_next_request(TIMEOUT).await);
            assert_eq!(follower.rows.0.lock().0.len(), written);
        };
        let ((), has_passed) = tokio::join!(biased; joining, barrier.pass(TIMEOUT));
        assert!(has_passed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_reads_alone_only_while_a_quorum_confirms_it() {
    let (nodes, _dirs, _ca) = cluster().await;
    let leader = &nodes[keep_leader(&nodes).await];
    let until_lease_is = async |is_valid: bool| {
        while leased_read_index(&leader.store_group.raft).is_some() != is_valid {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, until_lease_is(true)).await.expect("the leader has no lease");

    for follower in nodes.iter().filter(|node| node.id != leader.id) {
        assert_eq!(leased_read_index(&follower.store_group.raft), None);
        follower.store_group.raft.shutdown().await.unwrap();
    }
    tokio::time::timeout(TIMEOUT, until_lease_is(false)).await.expect("the lease does not end");
    assert!(!leader.store_group.barrier.pass(Duration::from_millis(200)).await);
}
