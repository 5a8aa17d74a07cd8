//! A single server becomes a cluster. The other nodes get all its data, also if it crashes on the way.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::time::Duration;

use althing_tests::admin;
use althing_tests::cluster::{SHORT_TIMES, TestCluster};
use althing_tests::deadline::step;
use althing_tests::friends::{add_contact, roster};
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::offline::{Writer, take};
use althing_tests::resumption::Resumable;
use althing_tests::rooms;
use serde_json::json;

const MESSAGES: usize = 20;

/// Creates an account with a contact and waiting messages. Returns it with its roster.
async fn fill(cluster: &TestCluster) -> (Account, Vec<String>) {
    let (endpoint, alice) = (cluster.endpoint(0), Account::fresh("alice"));
    register_at(&endpoint, &alice).await.unwrap();
    let mut client = connect(&endpoint, &alice, "phone").await.unwrap();
    add_contact(&mut client, "romeo@example.net", "name='Romeo'></item>").await.unwrap();
    let (contacts, to) = (roster(&mut client).await.unwrap(), client.bare().to_owned());
    client.close().await.unwrap();
    Writer::connect(&endpoint, step()).await.unwrap().write(&to, 0..MESSAGES).await.unwrap();
    (alice, contacts)
}

/// Kills the former single server, so that only the copies of the others can answer.
async fn check_without_founder(cluster: &mut TestCluster, (alice, contacts): &(Account, Vec<String>)) {
    cluster.node_mut(0).kill().unwrap();
    cluster.until_settled().await.unwrap();
    for node in [1, 2] {
        let mut client = connect(&cluster.endpoint(node), alice, "desk").await.unwrap();
        assert_eq!(&roster(&mut client).await.unwrap(), contacts, "at node-{node}");
        client.close().await.unwrap();
    }
    take(&cluster.endpoint(2), alice, MESSAGES, step()).await.unwrap();
}

/// C3: one node becomes three and then five.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c3_a_single_server_becomes_a_cluster_with_its_data() {
    let mut cluster = TestCluster::start_single(5, SHORT_TIMES).await.unwrap();
    let data = fill(&cluster).await;
    // These sessions are still in the rows after a crash, with bind indexes that are higher than any of the cluster.
    let bob = Account::fresh("bob");
    register_at(&cluster.endpoint(0), &bob).await.unwrap();
    let mut client = connect(&cluster.endpoint(0), &bob, "phone").await.unwrap();
    Resumable::enable(&mut client, &bob).await.unwrap();
    let mut owner = newcomer(&cluster.endpoint(0), "owner").await.unwrap();
    rooms::create(&mut owner, 0).await.unwrap();
    rooms::join(&mut owner, 0, "ghost").await.unwrap();
    cluster.node_mut(0).kill().unwrap();
    cluster.enable_cluster(3).unwrap();
    cluster.nodes_mut()[..3].iter_mut().try_for_each(|node| node.spawn()).unwrap();
    cluster.node(0).until_cluster_init().await.unwrap();
    cluster.until_settled().await.unwrap();
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();

    check_without_founder(&mut cluster, &data).await;
    cluster.start_all().await.unwrap();
    let mut client = connect(&cluster.endpoint(4), &bob, "phone").await.unwrap();
    assert!(rooms::join(&mut client, 0, "ghost").await.unwrap().is_empty());
    let mut writer = Writer::with(connect(&cluster.endpoint(3), &bob, "desk").await.unwrap()).await.unwrap();
    writer.write(&data.0.bare(client.domain()), 0..3).await.unwrap();
    take(&cluster.endpoint(0), &data.0, 3, step()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_from_a_server_that_stopped_in_order_survives_its_founder() {
    let mut cluster = TestCluster::start_single(3, SHORT_TIMES).await.unwrap();
    let data = fill(&cluster).await;
    cluster.become_cluster(3).await.unwrap();
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();
    check_without_founder(&mut cluster, &data).await;
}

/// The node is killed later and later after the command, until it has come so far that it continues by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_during_the_command_loses_nothing() {
    let mut cluster = TestCluster::start_single(3, SHORT_TIMES).await.unwrap();
    let data = fill(&cluster).await;
    cluster.node_mut(0).terminate().await.unwrap();
    cluster.enable_cluster(1).unwrap();
    let (directory, request) = (cluster.node(0).setup().data(), json!({"request": "cluster_init.1"}));
    let mut delay = Duration::from_micros(500);
    loop {
        cluster.node_mut(0).spawn().unwrap();
        cluster.wait_until(step(), "the admin socket", |view| view[0].is_some()).await.unwrap();
        let awaited = cluster.status(0).await.unwrap().waiting_for.unwrap_or_default();
        if !awaited.contains("`althing cluster init` on this node") {
            break;
        }
        let answered = tokio::time::timeout(delay, admin::ask(&directory, &request)).await.is_ok();
        eprintln!("killed after {delay:?}; answered: {answered}");
        cluster.node_mut(0).kill().unwrap();
        delay = delay * 5 / 4;
    }
    cluster.start_all().await.unwrap();
    cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await.unwrap();
    check_without_founder(&mut cluster, &data).await;
}
