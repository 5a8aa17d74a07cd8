//! The members change: nodes join, are drained, are removed, and return with their old disks.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "the whole file is a test")]

use std::time::Duration;

use althing_tests::cluster::{CLOSE, SHORT_TIMES, TestCluster};
use althing_tests::login::{Account, newcomer, register_at};
use althing_tests::offline::{Writer, take};
use althing_tests::{rooms, skip};

const TIMEOUT: Duration = Duration::from_mins(1);
const MESSAGES: usize = 5;

/// A cluster that three nodes found. `size` nodes are prepared.
async fn founded(size: usize, keys: &str) -> TestCluster {
    let overlay = format!("{SHORT_TIMES}{keys}\n");
    TestCluster::founded(size, &overlay).await.unwrap()
}

/// An account that is offline, and the messages that were acknowledged for it.
struct Mailbox {
    owner: Account,
    written: usize,
}

impl Mailbox {
    async fn new(cluster: &TestCluster) -> Mailbox {
        let owner = Account::fresh("owner");
        register_at(&cluster.endpoint(0), &owner).await.unwrap();
        Mailbox { owner, written: 0 }
    }

    async fn write_at(&mut self, cluster: &TestCluster, node: usize) {
        let mut writer = Writer::connect(&cluster.endpoint(node), TIMEOUT).await.unwrap();
        let to = self.owner.bare(writer.client.domain());
        writer.write(&to, self.written..self.written + MESSAGES).await.unwrap();
        self.written += MESSAGES;
    }

    async fn check_at(self, cluster: &TestCluster, node: usize) {
        take(&cluster.endpoint(node), &self.owner, self.written, TIMEOUT).await.unwrap();
    }
}

async fn id_of(cluster: &TestCluster, node: usize) -> String {
    let members = cluster.status(0).await.unwrap().members;
    members.into_iter().find(|member| member.name == format!("node-{node}")).unwrap().id
}

/// Waits until the node says that it waits for `what`.
async fn until_waiting(cluster: &mut TestCluster, node: usize, what: &str) {
    let says = |view: &[Option<althing_tests::admin::ClusterStatus>]| {
        view[node]
            .as_ref()
            .and_then(|status| status.waiting_for.as_ref())
            .is_some_and(|text| text.contains(what))
    };
    cluster.wait_until(TIMEOUT, what, says).await.unwrap();
    assert_eq!(cluster.node(node).http("/readyz").await.unwrap().0, 503);
}

/// C1, C4: seven nodes have three replicas, and a node beyond `cluster.max_members` is refused.
/// Promise 9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_were_scaled_away_are_forgotten_and_may_return() {
    let mut cluster = founded(8, "remove_after_s = 4\nmax_members = 7").await;
    let mut mailbox = Mailbox::new(&cluster).await;
    cluster.start_nodes(&[3, 4, 5, 6]).await.unwrap();
    cluster.until_members(&[0, 1, 2, 3, 4, 5, 6], &[0, 1, 2]).await.unwrap();
    mailbox.write_at(&cluster, 6).await;
    cluster.node_mut(7).spawn().unwrap();
    until_waiting(&mut cluster, 7, "the cluster has 7 members and cluster.max_members is 7").await;
    let old = id_of(&cluster, 3).await;

    for node in [7, 6, 5, 4, 3] {
        cluster.node_mut(node).kill().unwrap();
    }
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();
    let metrics = cluster.node(0).metrics().await.unwrap();
    assert!(!metrics.keys().any(|series| series.contains("node-3")), "{metrics:?}");
    cluster.node_mut(1).kill().unwrap();
    mailbox.write_at(&cluster, 0).await;

    // This node never reaches node-1, and knows all the same that it has rooms.
    cluster.start_nodes(&[3]).await.unwrap();
    assert_ne!(id_of(&cluster, 3).await, old);
    rooms::create(&mut newcomer(&cluster.endpoint(3), "host").await.unwrap(), 0).await.unwrap();
    mailbox.check_at(&cluster, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_takes_the_place_of_a_lost_replica_and_gives_it_back() {
    let mut cluster = founded(4, "remove_after_s = 4").await;
    let mut mailbox = Mailbox::new(&cluster).await;
    cluster.start_nodes(&[3]).await.unwrap();
    mailbox.write_at(&cluster, 3).await;

    cluster.node(1).pause().unwrap();
    cluster.until_members(&[0, 2, 3], &[0, 2, 3]).await.unwrap();
    cluster.node(1).resume().unwrap();
    until_waiting(&mut cluster, 1, "removed from the cluster").await;
    assert_eq!(cluster.node(1).http("/livez").await.unwrap().0, 200);
    cluster.node_mut(0).kill().unwrap();
    mailbox.write_at(&cluster, 2).await;
    cluster.start_nodes(&[0]).await.unwrap();

    assert!(cluster.node_mut(1).terminate().await.unwrap());
    cluster.start_nodes(&[1]).await.unwrap();
    let status = cluster.status(1).await.unwrap();
    assert_eq!(
        status.group("routes").unwrap().voters,
        ["node-0", "node-1", "node-2"],
        "it is ready too early"
    );
    cluster.until_members(&[0, 1, 2, 3], &[0, 1, 2]).await.unwrap();
    mailbox.write_at(&cluster, 3).await;
    mailbox.check_at(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_disk_does_everything_when_it_is_ready() {
    let mut cluster = founded(3, "").await;
    let mut mailbox = Mailbox::new(&cluster).await;
    mailbox.write_at(&cluster, 2).await;
    cluster.node_mut(2).kill().unwrap();
    std::fs::remove_dir_all(cluster.node(2).setup().data()).unwrap();
    cluster.start_nodes(&[2]).await.unwrap();
    cluster.node_mut(0).kill().unwrap();
    mailbox.write_at(&cluster, 2).await;
    rooms::create(&mut newcomer(&cluster.endpoint(2), "host").await.unwrap(), 0).await.unwrap();
    mailbox.check_at(&cluster, 2).await;
}

/// Promise 9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_for_the_majority_and_the_status_tells_the_truth() {
    let mut cluster = founded(3, "").await;
    let status = async |cluster: &TestCluster| cluster.node(0).run(&["cluster", "status"]).await.unwrap();
    let (_, output) = status(&cluster).await;
    assert!(output.contains("3 of 3 members up, 3 of 3 replicas; 1 replica may fail"), "{output}");

    cluster.drain_and_stop(2).await.unwrap();
    let (code, output) = cluster.node(1).run(&["drain", "--timeout", "1"]).await.unwrap();
    assert!(code == 1 && output.contains("waiting for node-2 (down)"), "{output}");
    assert_eq!(cluster.node(1).http("/readyz").await.unwrap().0, 200, "it serves while it waits");
    let (_, output) = status(&cluster).await;
    assert!(output.contains("2 of 3 members up, 2 of 3 replicas; no further replica may fail"), "{output}");

    cluster.node_mut(2).spawn().unwrap();
    cluster.operate(1, &["drain"]).await.unwrap();
    until_waiting(&mut cluster, 1, "drained").await;
    assert!(cluster.node_mut(1).terminate().await.unwrap());
    Mailbox::new(&cluster).await.write_at(&cluster, 2).await;

    cluster.node_mut(2).kill().unwrap();
    cluster
        .wait_until(TIMEOUT, "no lease", |view| view[0].as_ref().is_some_and(|own| !own.serves()))
        .await
        .unwrap();
    let (code, output) = status(&cluster).await;
    assert!(code == 1 && output.contains("1 of 3 members up, 1 of 3 replicas; no quorum"), "{output}");
    assert_eq!(cluster.status(0).await.unwrap().up(), 1, "{output}");

    // Everything stops: nobody waits for the others.
    cluster.start_all().await.unwrap();
    let drains = [0, 1, 2].map(|node| cluster.operate(node, &["drain"]));
    futures_util::future::try_join_all(drains).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stall_of_the_other_replica_does_not_release_a_drain() {
    let mut cluster = founded(3, "").await;
    cluster.drain_and_stop(2).await.unwrap();
    let stall = async {
        cluster.node(0).pause().unwrap();
        while cluster.status(1).await.unwrap().node.standing != "lost" {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let (code, output) = cluster.node(1).run(&["drain", "--timeout", "3"]).await.unwrap();
        assert!(code == 1 && output.contains("may need this node"), "{output}");
        cluster.node(0).resume().unwrap();
        for node in [0, 1] {
            while cluster.node(node).http("/readyz").await.unwrap().0 != 200 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    };
    tokio::select! {
        ended = cluster.node(1).run(&["drain"]) => panic!("the drain has ended: {ended:?}"),
        returned = tokio::time::timeout(TIMEOUT, stall) => returned.unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_shrinks_to_any_one_member_and_grows_again() {
    let mut cluster = founded(3, "").await;
    let mut mailbox = Mailbox::new(&cluster).await;
    let (code, output) = cluster.node(0).run(&["cluster", "remove", "node-9"]).await.unwrap();
    assert!(code == 1 && output.contains("the members are node-0, node-1, node-2"), "{output}");

    let output = cluster.remove(0, 1).await.unwrap();
    assert!(output.contains("no replica may fail"), "{output}");
    cluster.until_members(&[1, 2], &[1]).await.unwrap();
    mailbox.write_at(&cluster, 2).await;
    // The sole voter passes its seat on before it stops, and gets it back.
    cluster.drain_and_stop(1).await.unwrap();
    mailbox.write_at(&cluster, 2).await;
    cluster.start_nodes(&[1]).await.unwrap();
    cluster.until_members(&[1, 2], &[1]).await.unwrap();

    cluster.remove(1, 1).await.unwrap();
    cluster.until_members(&[2], &[2]).await.unwrap();
    let (code, output) = cluster.node(2).run(&["cluster", "remove", "node-2"]).await.unwrap();
    assert!(code == 1 && output.contains("no member besides node-2"), "{output}");
    // The leases from before the change are over after this time.
    tokio::time::sleep(CLOSE).await;
    mailbox.write_at(&cluster, 2).await;
    for node in 0..3 {
        assert!(cluster.node_mut(node).terminate().await.unwrap());
    }
    cluster.start_nodes(&[2]).await.unwrap();
    mailbox.write_at(&cluster, 2).await;

    cluster.start_nodes(&[0, 1]).await.unwrap();
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();
    cluster.node_mut(2).kill().unwrap();
    mailbox.write_at(&cluster, 1).await;
    mailbox.check_at(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_members_of_the_last_release_can_be_removed_after_the_upgrade() {
    let Some(released) = std::env::var_os("ALTHING_RELEASED") else {
        return skip::skip("needs ALTHING_RELEASED");
    };
    let mut cluster = TestCluster::prepare(5, SHORT_TIMES).await.unwrap();
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_binary(Some(released.clone().into())));
    cluster.start_all().await.unwrap();
    let mut mailbox = Mailbox::new(&cluster).await;
    mailbox.write_at(&cluster, 4).await;
    cluster.kill_all().unwrap();
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_binary(None));
    cluster.start_nodes(&[0, 1, 2]).await.unwrap();
    cluster.until_settled().await.unwrap();

    cluster.remove(4, 0).await.unwrap();
    cluster.remove(3, 0).await.unwrap();
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();
    cluster.node_mut(0).kill().unwrap();
    mailbox.write_at(&cluster, 1).await;
    mailbox.check_at(&cluster, 2).await;
}
