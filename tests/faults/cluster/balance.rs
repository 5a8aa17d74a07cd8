//! A node with too many sessions makes clients resume their streams elsewhere.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use althing_tests::client::{Client, Event};
use althing_tests::cluster::{TestCluster, loopback_hosts};
use althing_tests::deadline::within;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::POLL;
use althing_tests::resumption::Resumable;
use futures_util::future::try_join_all;

/// A node of a small cluster keeps this number of sessions.
const KEPT: usize = 100;
/// The number of clients that have to move.
const SURPLUS: usize = 3;

/// Logs in with a new account. The result can resume its stream if `resumable`.
async fn log_in(endpoint: &Endpoint, resumable: bool, idle: bool) -> (Client, Option<Resumable>) {
    let account = Account::fresh("user");
    register_at(endpoint, &account).await.unwrap();
    let mut client = connect(endpoint, &account, "phone").await.unwrap();
    let ticket = if resumable { Some(Resumable::enable(&mut client, &account).await.unwrap()) } else { None };
    if idle {
        client.send("<inactive xmlns='urn:xmpp:csi:0'/>").await.unwrap();
    }
    (client, ticket)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_clients_of_a_crowded_node_resume_elsewhere_and_others_keep_their_connections() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let (crowded, other) = (cluster.endpoint(0), cluster.endpoint(1));
    // The oldest connections are closed first, so these two would be.
    let (mut active, _) = log_in(&crowded, true, false).await;
    let (mut without_resumption, _) = log_in(&crowded, false, true).await;
    let mut idle = Vec::new();
    for _ in 2..KEPT + SURPLUS {
        idle.push(log_in(&crowded, true, true).await);
    }

    let mut moved = Vec::new();
    for (client, ticket) in &mut idle[..SURPLUS] {
        let end = client.event().await;
        assert!(matches!(end, Ok(Event::Eof)), "not like a lost connection: {end:?}");
        let to = client.jid().to_owned();
        active
            .send(&format!("<message to='{to}' type='chat' id='meanwhile'><body>Hello</body></message>"))
            .await
            .unwrap();
        let mut client = ticket.as_ref().unwrap().resume(&other, 0).await.unwrap();
        client.recv_until(|stanza| stanza.attr("id") == Some("meanwhile")).await.unwrap();
        moved.push(client);
    }
    let counted = within("the metric of moved clients", async {
        while cluster.metric(0, "althing_cluster_balance_moved_total").await? < SURPLUS as f64 {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    });
    counted.await.unwrap();
    assert_eq!(cluster.metric(0, "althing_cluster_balance_closed_total").await.unwrap(), SURPLUS as f64);
    let others = idle[SURPLUS..].iter_mut().map(|(client, _)| client);
    try_join_all(others.chain([&mut active, &mut without_resumption]).map(Client::ping)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_sessions_move_without_their_clients() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let mut tickets = Vec::new();
    for _ in 0..KEPT + SURPLUS {
        tickets.extend(log_in(&cluster.endpoint(0), true, false).await.1);
    }
    let moved = "althing_cluster_balance_moved_total";
    cluster.node(0).until_metric(moved, |sessions| sessions == SURPLUS as f64).await.unwrap();
    cluster.node(0).until_metric("althing_sessions", |sessions| sessions == KEPT as f64).await.unwrap();
    for ticket in tickets {
        ticket.resume(&cluster.endpoint(0), 0).await.unwrap().ping().await.unwrap();
    }
}

/// Promise 33.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_nodes_get_the_sessions_and_no_seat() {
    // Without the setting, all three nodes would become replicas, and have equal shares.
    let overlay = "[cluster]\nclient_nodes = [\"node-2\"]\n";
    let mut cluster = TestCluster::growing(1, &loopback_hosts(3).unwrap(), overlay).await.unwrap();
    cluster.start_all().await.unwrap();
    let mut tickets = Vec::new();
    for _ in 0..KEPT + SURPLUS {
        tickets.extend(log_in(&cluster.endpoint(0), true, false).await.1);
    }

    cluster.node(2).until_metric("althing_sessions", |sessions| sessions == SURPLUS as f64).await.unwrap();
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status.group("routes").unwrap().voters, ["node-0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_clients_of_a_crowded_node_resume_elsewhere_and_get_each_message_once() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let crowded = cluster.endpoint(0);
    // The oldest connections are closed first, so these two would be.
    let (mut sender, _) = log_in(&crowded, false, false).await;
    let (mut caller, _) = log_in(&crowded, true, false).await;
    let call = "<propose xmlns='urn:xmpp:jingle-message:0' id='call'/>";
    caller.send(&format!("<message to='{}' type='chat'>{call}</message>", sender.jid())).await.unwrap();
    let mut busy = Vec::new();
    for _ in 2..KEPT + SURPLUS {
        busy.push(log_in(&crowded, true, false).await);
    }

    let mut moved = Vec::new();
    for (client, ticket) in &mut busy[..SURPLUS] {
        let end = client.event().await;
        assert!(matches!(end, Ok(Event::Eof)), "not like a lost connection: {end:?}");
        let to = client.jid().to_owned();
        let chat =
            |id: &str| format!("<message to='{to}' type='chat' id='{id}'><body>Hello</body></message>");
        sender.send(&chat("meanwhile")).await.unwrap();
        let mut client = ticket.as_ref().unwrap().resume(&cluster.endpoint(1), 0).await.unwrap();
        sender.send(&chat("afterwards")).await.unwrap();

        for id in ["meanwhile", "afterwards"] {
            let message = client.recv_until(|stanza| stanza.name() == "message").await.unwrap();
            assert_eq!(message.attr("id"), Some(id));
        }
        moved.push(client);
    }

    let metric = "althing_cluster_balance_moved_total";
    cluster.node(0).until_metric(metric, |sessions| sessions == SURPLUS as f64).await.unwrap();
    cluster.node(1).until_metric("althing_sessions", |sessions| sessions == SURPLUS as f64).await.unwrap();
    let others = busy[SURPLUS..].iter_mut().map(|(client, _)| client);
    try_join_all(others.chain([&mut sender, &mut caller]).map(Client::ping)).await.unwrap();
}

/// Promise 33.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_sessions_go_to_the_emptiest_node_and_do_not_follow_their_clients_to_a_full_one() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let full = cluster.endpoint(0);
    let mut busy = Vec::new();
    for _ in 0..KEPT + SURPLUS {
        busy.push(log_in(&full, true, false).await);
    }

    // Balancing moves these clients to node 1, and cannot move them again for an hour.
    let mut moved = Vec::new();
    for (client, ticket) in &mut busy[..SURPLUS] {
        let end = client.event().await;
        assert!(matches!(end, Ok(Event::Eof)), "not like a lost connection: {end:?}");
        moved.push(ticket.as_ref().unwrap().resume(&cluster.endpoint(1), 0).await.unwrap());
    }
    let metric = "althing_cluster_balance_sessions{state=\"used\"}";
    cluster.node(1).until_metric(metric, |sessions| sessions == SURPLUS as f64).await.unwrap();

    assert_eq!(cluster.node(1).run(&["drain"]).await.unwrap().0, 0);
    cluster.node(2).until_metric("althing_sessions", |sessions| sessions == SURPLUS as f64).await.unwrap();

    moved.clear();
    for (_, ticket) in &busy[..SURPLUS] {
        moved.push(ticket.as_ref().unwrap().resume(&full, 0).await.unwrap());
    }
    try_join_all(moved.iter_mut().map(Client::ping)).await.unwrap();
    cluster.node(2).until_metric(metric, |sessions| sessions == SURPLUS as f64).await.unwrap();
    cluster.node(0).until_metric("althing_sessions", |sessions| sessions == KEPT as f64).await.unwrap();
}
