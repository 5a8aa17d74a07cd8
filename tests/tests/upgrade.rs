//! A rolling upgrade: the nodes of a cluster change from an earlier release to this one, one after another, while
//! clients exchange messages.
//!
//! `ALTHING_RELEASED=BINARY cargo test -p althing-tests --test upgrade` needs the binary of the earlier release.
//! Without it, the test is skipped.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "the whole file is a test")]

use std::cell::Cell;
use std::path::PathBuf;

use althing_tests::cluster::TestCluster;
use althing_tests::converse::{Speaker, round};
use althing_tests::login::newcomer;
use anyhow::Result;

/// Number of messages in each direction before both sides wait for each other.
const ROUND: usize = 100;

/// Number of short conversations between an upgraded node and each other node.
const NEW_SESSIONS: usize = 8;

async fn speakers(cluster: &TestCluster, first: usize, second: usize) -> Result<(Speaker, Speaker)> {
    let alice = newcomer(&cluster.endpoint(first), "alice").await?;
    let bob = newcomer(&cluster.endpoint(second), "bob").await?;
    let (to_alice, to_bob) = (alice.jid().to_owned(), bob.jid().to_owned());
    Ok((Speaker::new(alice, to_bob), Speaker::new(bob, to_alice)))
}

async fn upgrade(cluster: &mut TestCluster, node: usize) -> Result<()> {
    cluster.node_mut(node).terminate().await?;
    cluster.node_mut(node).set_binary(None);
    cluster.node_mut(node).restart().await?;
    cluster.until_settled().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_upgraded_node_by_node_while_clients_talk() {
    let Some(released) = std::env::var_os("ALTHING_RELEASED").map(PathBuf::from) else {
        println!("skipped: ALTHING_RELEASED names no binary of an earlier release");
        return;
    };
    let mut cluster = TestCluster::prepare(3, "").await.unwrap();
    for node in cluster.nodes_mut() {
        node.set_binary(Some(released.clone()));
    }
    cluster.start_all().await.unwrap();
    for node in 0..3 {
        let others = cluster.others(node);
        let (mut alice, mut bob) = speakers(&cluster, others[0], others[1]).await.unwrap();
        let is_upgraded = Cell::new(false);
        let upgrading = async {
            upgrade(&mut cluster, node).await?;
            is_upgraded.set(true);
            Ok(())
        };
        let talking = async {
            while !is_upgraded.get() {
                round(&mut alice, &mut bob, ROUND).await?;
            }
            Ok(())
        };
        let done: Result<((), ())> = tokio::try_join!(upgrading, talking);
        done.unwrap();
        println!("node {node} is upgraded, {} messages each way meanwhile", alice.received());
        for other in others {
            // The first messages to a new session may be routed before the sender's node knows it.
            for _ in 0..NEW_SESSIONS {
                let (mut alice, mut bob) = speakers(&cluster, node, other).await.unwrap();
                round(&mut alice, &mut bob, ROUND).await.unwrap();
            }
            let (mut alice, mut bob) = speakers(&cluster, node, other).await.unwrap();
            round(&mut alice, &mut bob, 10 * ROUND).await.unwrap();
            alice.finish().await.unwrap();
            bob.finish().await.unwrap();
        }
    }
}
