//! The metrics of a cluster: all that the reference, the alerts and the dashboard contain exist, and have the right values.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use althing_tests::cluster::TestCluster;
use althing_tests::converse::{Speaker, round};
use althing_tests::login::newcomer;
use althing_tests::metrics_used::{missing, used};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Waits until a node's metric is at least `least`.
async fn until(cluster: &TestCluster, node: usize, series: &str, least: f64) {
    cluster.node(node).until_metric(series, |n| n >= least).await.unwrap();
}

/// C14: each node shows the figures of its route table, links and groups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_of_a_cluster_are_those_of_the_reference_and_move() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    let bob = newcomer(&cluster.endpoint(1), "bob").await.unwrap();
    let (to_alice, to_bob) = (alice.jid().to_owned(), bob.jid().to_owned());
    let (mut alice, mut bob) = (Speaker::new(alice, to_bob), Speaker::new(bob, to_alice));
    round(&mut alice, &mut bob, 50).await.unwrap();

    let mut answers = Vec::new();
    for node in 0..3 {
        answers.push(cluster.node(node).http("/metrics").await.unwrap().1);
    }
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let rows = page.lines().filter(|line| line.starts_with('|'));
    let documented: BTreeSet<&str> =
        rows.filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(documented.len() > 40, "the page cannot be read");
    // Only nodes on PostgreSQL have these, so the page stands in for such a node.
    let is_of_database = |name: &&str| name.starts_with("althing_database_");
    let (of_database, documented): (BTreeSet<&str>, BTreeSet<&str>) =
        documented.into_iter().partition(is_of_database);
    for answer in &answers {
        let types = answer.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        assert_eq!(types.filter(|name| !is_of_database(name)).collect::<BTreeSet<&str>>(), documented);
    }
    answers.extend(of_database.iter().map(|name| format!("{name} 0")));
    let lacking = missing(&used(&root()).unwrap(), &answers);
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));

    for node in 0..3 {
        until(&cluster, node, "althing_routes", 2.0).await;
        until(&cluster, node, "althing_cluster_members", 3.0).await;
        until(&cluster, node, "althing_cluster_serving", 1.0).await;
        until(&cluster, node, "althing_raft_has_leader", 2.0).await;
        until(&cluster, node, "althing_raft_voters{group=\"routes\"}", 3.0).await;
        until(&cluster, node, "althing_link_up", 8.0).await;
    }
    for node in 0..2 {
        until(&cluster, node, "althing_tasks_sent_total{kind=\"NotifyMessage\"}", 50.0).await;
        until(&cluster, node, "althing_tasks_run_total{kind=\"NotifyMessage\",outcome=\"done\"}", 50.0).await;
        until(&cluster, node, "althing_link_frames_total{lane=\"tasks\"}", 50.0).await;
        until(&cluster, node, "althing_link_writes_total{lane=\"routes\"}", 1.0).await;
        until(&cluster, node, "althing_raft_flushes_total{group=\"store\"}", 1.0).await;
        until(&cluster, node, "althing_raft_commands_total{group=\"routes\"}", 1.0).await;
    }
    let leader = cluster.leader().await.unwrap();
    for node in 0..3 {
        let is_right = |leads| (leads == 1.0) == (node == leader);
        cluster.node(node).until_metric("althing_raft_is_leader{group=\"routes\"}", is_right).await.unwrap();
    }

    let lost = cluster.others(leader)[0];
    cluster.node_mut(lost).kill().unwrap();
    until(&cluster, leader, "althing_cluster_nodes_down_total", 1.0).await;
    let alone = cluster.others(leader)[1];
    cluster.node_mut(leader).kill().unwrap();
    until(&cluster, alone, "althing_cluster_suspensions_total", 1.0).await;
    // On a busy machine, the counter may show an earlier suspension.
    cluster.node(alone).until_metric("althing_cluster_serving", |n| n == 0.0).await.unwrap();
}
