//! Nodes with more sessions without a connection than one page, query or group takes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use althing_cluster::node_id::Incarnation;
use althing_cluster::task::GiveStream;
use althing_engine::session::sleepers::keep_budget;
use althing_engine::session::transfer::handoff::{move_sleeper, take};
use althing_storage::MAX_MAILBOXES;

use super::left::{lose, store_pending_message};
use super::support::{Client, Node, cluster, message};
use crate::stop::{self, SESSIONS_PER_ENDING_GROUP};

/// Timeout for what must happen.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Sessions of the users `s0`, `s1` and so on, each with the id of its stream.
async fn sleepers(node: &Node, count: usize) -> Vec<(Client, String)> {
    let mut sleepers = Vec::new();
    for number in 0..count {
        let mut client = node.bind(&format!("s{number}"), "r").await;
        let id = client.enable(300).await;
        assert!(client.session.detach().await);
        sleepers.push((client, id));
    }
    sleepers
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TEST_TIMEOUT, waiting).await.unwrap();
}

#[actix_rt::test]
async fn after_a_crash_connected_clients_do_not_wait_for_the_checks_of_sleepers() {
    let (log, mut nodes) = cluster(2).await;
    let _sleepers = sleepers(&nodes[0], 4 * MAX_MAILBOXES).await;
    let mut clients = Vec::new();
    for number in 0..20 {
        let user = format!("a{number}");
        let client = nodes[0].bind(&user, "r").await;
        client.send("<presence id='p'/>").await;
        store_pending_message(&nodes[1], &user, client.session.index, number).await;
        clients.push(client);
    }
    let (node, store) = (Arc::clone(&nodes[0].context), Arc::clone(&nodes[0].store));
    let (mut held, losses) = (store.mailboxes.lock().await, node.routes.losses());
    lose(&log, &mut nodes[1]);
    until(|| node.routes.losses() > losses && node.announced_losses().is_all(&node)).await;
    for session in node.sessions.all() {
        session.caught_up().await;
    }
    // The store answers the query that may have begun already, and one more.
    while store.of_mailboxes.load(Ordering::SeqCst) < 3 {
        drop(held);
        held = store.mailboxes.lock().await;
        sleep(POLL_INTERVAL).await;
    }
    for client in &mut clients {
        client.until("</message>", 1).await;
    }
}

#[actix_rt::test]
async fn the_budget_ends_the_largest_sleeper_and_forgets_those_that_have_left() {
    let (_log, nodes) = cluster(1).await;
    let node = &nodes[0].context;
    node.configure(|config| config.push.sleep_bytes = 65_536);
    let (sleepers, bob) = (sleepers(&nodes[0], 1_100).await, nodes[0].bind("b", "r").await);
    for (number, bytes) in [(0, 20_000), (1_099, 50_000)] {
        let body = format!("<body>{}</body>", "x".repeat(bytes));
        bob.send(&format!("<message to='s{number}@localhost/r' type='headline'>{body}</message>")).await;
    }
    actix_rt::spawn(keep_budget(Arc::clone(node)));
    until(|| node.sessions.get(sleepers[1_099].0.session.index).is_none()).await;
    assert_eq!(node.sessions.all().len(), 1_100);
    nodes[0].resume("s0", &sleepers[0].1, 0).await.unwrap().0.until("</message>", 1).await;
    until(|| node.sleepers().held_bytes() == 0).await;
}

#[actix_rt::test]
async fn a_drain_moves_connected_sessions_first_and_then_all_sleepers() {
    let (_log, nodes) = cluster(2).await;
    let sleepers = sleepers(&nodes[0], 200).await;
    let mut alice = nodes[0].bind("a", "r").await;
    alice.enable(300).await;
    stop::hand_over_paced(&nodes[0].context).await;
    let moved = nodes[1].context.sessions.all();
    assert_eq!((moved.len(), &moved[0].jid), (201, &alice.session.jid));
    nodes[1].resume("s199", &sleepers[199].1, 0).await.unwrap();
}

#[actix_rt::test]
async fn a_single_node_ends_its_sessions_in_groups() {
    let (_log, nodes) = cluster(1).await;
    let sleepers = sleepers(&nodes[0], SESSIONS_PER_ENDING_GROUP + 1).await;
    let (node, last) = (&nodes[0].context, &sleepers[SESSIONS_PER_ENDING_GROUP].0.session);
    node.stopping.send_replace(true);
    let watching = async {
        while node.sessions.len() == sleepers.len() {
            assert!(!last.pressure().is_ending());
            yield_now().await;
        }
    };
    tokio::join!(stop::end_sessions(node), watching);
    until(|| node.sessions.is_empty()).await;
}

#[actix_rt::test]
async fn a_sleeper_stays_if_its_target_refuses_it_or_is_down() {
    let (log, mut nodes) = cluster(3).await;
    let (sleepers, bob) = (sleepers(&nodes[0], 2).await, nodes[0].bind("b", "r").await);
    nodes[1].context.stopping.send_replace(true);
    lose(&log, &mut nodes[2]);
    for (number, (sleeper, id)) in sleepers.iter().enumerate() {
        bob.send(&message(sleeper.session.jid.as_str(), "headline", 1)).await;
        let to = (nodes[1 + number].context.node_id, Incarnation(1));
        assert!(!move_sleeper(Arc::clone(&nodes[0].context), Arc::clone(&sleeper.session), to).await);
        nodes[0].resume(&format!("s{number}"), id, 0).await.unwrap().0.until("id='n1'", 1).await;
    }
}

#[actix_rt::test]
async fn a_sleeper_moves_on_if_its_target_starts_to_drain_during_the_transfer() {
    let (_log, nodes) = cluster(3).await;
    let (sleeper, id) = sleepers(&nodes[0], 1).await.remove(0);
    let (jid, target) = (&sleeper.session.jid, &nodes[1].context);
    for node in &nodes {
        node.context.has_account(&jid.to_bare()).await;
    }
    let to = (target.node_id, Incarnation(1));
    let handed = sleeper.session.give(to, oneshot::channel().1, Instant::now()).await.unwrap();
    let session = handed.encode().unwrap();
    let is_on_target = || target.routes.locate(jid).is_some_and(|route| route.node == target.node_id);
    until(is_on_target).await;

    let task = GiveStream { jid: jid.clone(), owner: handed.index, sent: 0, session };
    let mut taking = Box::pin(take(target, task));
    assert_eq!(taking.as_mut().now_or_never(), None);
    target.stopping.send_replace(true);
    assert!(taking.await);

    until(|| !is_on_target()).await;
    nodes[2].resume("s0", &id, 0).await.unwrap();
}

#[actix_rt::test]
async fn a_sleeper_survives_a_store_failure_on_its_new_node() {
    let (_log, nodes) = cluster(2).await;
    let (sleeper, id) = sleepers(&nodes[0], 1).await.remove(0);
    nodes[1].delays.fails_query.store(true, Ordering::SeqCst);
    let to = (nodes[1].context.node_id, Incarnation(1));
    assert!(move_sleeper(Arc::clone(&nodes[0].context), Arc::clone(&sleeper.session), to).await);
    assert!(nodes[1].resume("s0", &id, 0).await.unwrap().0.outbox.is_open());
}
