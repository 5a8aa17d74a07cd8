//! The leader of `store` holds the proposals of several nodes.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_proposals_are_applied_once_and_in_order_while_the_leader_changes() {
    const WRITES: usize = 100;
    let (nodes, _dirs, _ca) = cluster().await;
    let command = |node: &Node, number: usize| Bytes::from(format!("{} {number}", node.id));

    let writers = join_all(nodes.iter().map(async |node| {
        let mut positions = Vec::new();
        for number in 0..WRITES {
            let reply = node
                .store_group
                .proposer
                .propose(Urgency::Now, command(node, number), TIMEOUT)
                .await
                .unwrap();
            positions.push(std::str::from_utf8(&reply).unwrap().parse::<usize>().unwrap());
            // A node that proposes back to back would not be held.
            tokio::time::sleep(Duration::from_millis(15)).await;
        }
        positions
    }));
    let transfers = async {
        for rows in [WRITES, 2 * WRITES] {
            let mut applied = nodes[0].store_group.applied.clone();
            applied.wait_for(|_| nodes[0].rows.0.lock().0.len() >= rows).await.unwrap();
            let leader = &nodes[agreed_leader(&nodes).await].store_group;
            // On a busy machine, the same node may be elected again.
            let _ = tokio::time::timeout(Duration::from_secs(5), leader.transfer_leadership()).await;
        }
    };
    let (positions, ()) = tokio::join!(writers, transfers);

    for replica in &nodes {
        assert!(replica.store_group.barrier.pass(TIMEOUT).await);
        let rows = replica.rows.0.lock().0.clone();
        assert_eq!(rows.len(), nodes.len() * WRITES);
        for (node, positions) in nodes.iter().zip(&positions) {
            assert!(positions.is_sorted());
            for (number, position) in positions.iter().enumerate() {
                assert_eq!(rows[position - 1], command(node, number), "each node gets its own replies");
            }
        }
    }
}
