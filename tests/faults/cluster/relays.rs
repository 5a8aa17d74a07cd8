//! A relayed connection loses its relay, or the node with its session.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_tests::client::Event;
use althing_tests::cluster::{SHORT_TIMES, TestCluster};
use althing_tests::lab::Lab;
use althing_tests::resumable::{Resumable, SM};
use althing_tests::skip::skip;

const OWNER: usize = 0;
const RELAY: usize = 1;
const OTHER: usize = 2;

/// Returns a relayed phone that has received the message `unread` without counting it, and its sender.
async fn start() -> (TestCluster, Resumable, Resumable) {
    let cluster = TestCluster::start(3, "[limits]\nack_timeout_s = 600\n").await.unwrap();
    let mut phone = Resumable::newcomer(&cluster.endpoint(OWNER)).await.unwrap();
    let mut friend = Resumable::newcomer(&cluster.endpoint(OTHER)).await.unwrap();
    phone.resume(&cluster.endpoint(RELAY)).await.unwrap();
    chat(&mut friend, &phone, "unread").await;
    phone.client.recv_until(|stanza| stanza.attr("id") == Some("unread")).await.unwrap();
    (cluster, phone, friend)
}

async fn chat(from: &mut Resumable, to: &Resumable, id: &str) {
    let message =
        format!("<message to='{}' type='chat' id='{id}'><body>{id}</body></message>", to.client.jid());
    from.client.send(&message).await.unwrap();
}

async fn assert_resumes(cluster: &TestCluster, phone: &mut Resumable, friend: &mut Resumable) {
    chat(friend, phone, "meanwhile").await;
    phone.resume(&cluster.endpoint(OTHER)).await.unwrap();
    chat(friend, phone, "after").await;
    for id in ["unread", "meanwhile", "after"] {
        phone.message(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_or_stopped_relay_is_a_lost_connection() {
    for is_killed in [true, false] {
        let (mut cluster, mut phone, mut friend) = start().await;
        if is_killed {
            cluster.node_mut(RELAY).kill().unwrap();
        } else {
            let closing = async {
                while !matches!(phone.client.event().await.unwrap(), Event::Eof) {}
                // Some clients respond like this. The socket may already be gone.
                let _ = phone.client.send("</stream:stream>").await;
            };
            assert!(tokio::join!(cluster.node_mut(RELAY).terminate(), closing).0.unwrap());
        }
        cluster
            .node(OWNER)
            .until_metric("althing_sessions_detached", |sessions| sessions == 1.0)
            .await
            .unwrap();
        assert_resumes(&cluster, &mut phone, &mut friend).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_relay_delivers_nothing_of_a_replaced_connection() {
    let (cluster, mut phone, mut friend) = start().await;
    cluster.node(RELAY).pause().unwrap();
    chat(&mut phone, &friend, "stale").await;
    assert_resumes(&cluster, &mut phone, &mut friend).await;
    cluster.node(RELAY).resume().unwrap();
    cluster.node(RELAY).until_metric("althing_connections", |open| open == 0.0).await.unwrap();
    chat(&mut phone, &friend, "fresh").await;
    friend.message("fresh").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_owner_moves_the_session() {
    let (mut cluster, mut phone, mut friend) = start().await;
    assert!(cluster.node_mut(OWNER).terminate().await.unwrap());
    assert_eq!(phone.client.expect_stream_error().await.unwrap(), "system-shutdown");
    assert_resumes(&cluster, &mut phone, &mut friend).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_closes_the_connection_of_a_killed_owner() {
    let (mut cluster, mut phone, _friend) = start().await;
    cluster.node_mut(OWNER).kill().unwrap();
    while !matches!(phone.client.event().await.unwrap(), Event::Eof) {}
    let (_, failed) = phone.reconnect(&cluster.endpoint(RELAY)).await.unwrap();
    assert!(failed.is("failed", SM) && failed.attr("h") == Some("1"), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_closes_the_connection_of_a_paused_owner() {
    let (cluster, mut phone, _friend) = start().await;
    cluster.node(OWNER).pause().unwrap();
    while !matches!(phone.client.event().await.unwrap(), Event::Eof) {}
    let (_, failed) = phone.reconnect(&cluster.endpoint(RELAY)).await.unwrap();
    assert!(failed.is("failed", SM), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_between_relay_and_owner_is_a_lost_connection() {
    let Some(lab) = Lab::inside() else {
        match Lab::missing() {
            Some(reason) => skip(reason),
            None => Lab::run(3, "relays::a_cut_between_relay_and_owner_is_a_lost_connection").unwrap(),
        }
        return;
    };
    let mut cluster = TestCluster::on_hosts(&lab.hosts(), SHORT_TIMES).await.unwrap();
    cluster.start_all().await.unwrap();
    // Both reach the leader, so they keep their leases and neither is declared down.
    let leader = cluster.leader().await.unwrap();
    let (owner, relay) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut phone = Resumable::newcomer(&cluster.endpoint(owner)).await.unwrap();
    phone.resume(&cluster.endpoint(relay)).await.unwrap();
    cluster.node(relay).until_metric("althing_relayed_connections", |open| open == 1.0).await.unwrap();
    lab.cut(owner, relay).unwrap();
    lab.cut(relay, owner).unwrap();
    while !matches!(phone.client.event().await.unwrap(), Event::Eof) {}
    cluster.node(owner).until_metric("althing_sessions_detached", |sessions| sessions == 1.0).await.unwrap();
    lab.heal().unwrap();
    phone.resume(&cluster.endpoint(leader)).await.unwrap();
    phone.client.ping().await.unwrap();
}
