//! Messages that were stored for a session and have not reached it. Another session gets them when the session or its node is
//! lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_cluster::node_id::Incarnation;
use althing_cluster::routes::BindIndex;
use althing_cluster::routes::command::{NodeDown, NodeLeft, NodeUp};
use althing_cluster::task::{NotifyMessage, ReadRelease};
use althing_engine::session::handle::EndReason;
use althing_engine::session::transfer::handoff::Handoff;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{DeliverySession, InboxDelivery, InboxQuota, MessageOwner, StoreMessage};

use super::log::Log;
use super::support::{Client, Node, cluster, message};

/// Timeout for what must happen.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// Stores a message for `user@localhost` that is pending for the session `bind`.
pub(super) async fn store_pending_message(node: &Node, user: &str, bind: BindIndex, number: usize) {
    let owner = BareJid::new(&format!("{user}@localhost")).unwrap();
    let from = "xmlns='jabber:client' from='x@localhost/r'";
    let xml = message(&format!("{user}@localhost"), "chat", number).replacen(' ', &format!(" {from} "), 1);
    let now = node.context.now();
    let inbox = InboxDelivery {
        sessions: vec![DeliverySession { bind, device: None }],
        expires: now.after(Duration::from_secs(1_000)),
        quota: InboxQuota { messages: 9, bytes: 9_999 },
        each_device: false,
    };
    let peer = BareJid::new("x@localhost").unwrap().into();
    let owner = MessageOwner { owner, peer, outgoing: false, archive: None, inbox: Some(inbox) };
    let id = StanzaId::from_bytes([u8::try_from(number).unwrap(); 16]);
    let kept = StoreMessage { name: None, id, stamp: now, xml: xml.into(), owners: vec![owner] };
    node.context.storage.store_message(kept).await.unwrap();
}

/// Stops a node and declares it down.
pub(super) fn lose(log: &Log, node: &mut Node) {
    let lost = node.context.node_id;
    node.stop();
    log.append(None, NodeDown { node: lost, incarnation: Incarnation(1) });
}

/// Takes longer than anything that does not wait for other events: the node sends many requests to itself.
async fn busy(node: &Node) {
    for _ in 0..50 {
        let asked = node.context.links.request(node.context.node_id, ReadRelease {}, TEST_TIMEOUT);
        asked.await.unwrap();
    }
}

/// A session was transferred to another node, and its client has not resumed it. When the session ends, messages that were
/// pending for its predecessor go to the account's other sessions.
#[actix_rt::test]
async fn what_a_session_has_taken_over_is_for_others_when_it_ends() {
    let (_log, nodes) = cluster(2).await;
    let (mut phone, mut desk) = (nodes[0].bind("a", "phone").await, nodes[1].bind("a", "desk").await);
    for client in [&phone, &desk] {
        client.send("<presence id='p'/>").await;
    }
    phone.enable(200).await;
    assert!(phone.session.detach().await);
    store_pending_message(&nodes[0], "a", phone.session.index, 1).await;
    assert!(Handoff::new(&nodes[0].context, TEST_TIMEOUT).give(&phone.session).await);
    let route = nodes[1].context.routes.locate(&phone.session.jid).unwrap();
    assert_ne!(route.index, phone.session.index);
    nodes[1].context.sessions.added(route.index).await.end(EndReason::ClientGone).await;
    desk.until("id='n1'", 1).await;
}

/// A node stores a message and fails before it has notified the receiver. The message is delivered, even if the node had no
/// session.
#[actix_rt::test]
async fn what_a_node_without_sessions_has_kept_and_not_brought_is_looked_for() {
    let (log, mut nodes) = cluster(2).await;
    let mut alice = nodes[0].bind("a", "r").await;
    alice.send("<presence id='p'/>").await;
    store_pending_message(&nodes[1], "a", alice.session.index, 1).await;
    lose(&log, &mut nodes[1]);
    alice.until("id='n1'", 1).await;
}

/// R21: a message that a lost node had stored arrives before messages that are sent later. This also holds if the receiver's
/// client is disconnected, and for the node on which it resumes its stream.
#[actix_rt::test]
async fn r21_what_a_lost_node_had_kept_comes_before_what_is_written_later() {
    let (log, mut nodes) = cluster(3).await;
    let mut phone = nodes[0].bind("a", "r").await;
    let stream = phone.enable(200).await;
    phone.send("<presence id='p'/>").await;
    let bob = nodes[2].bind("b", "r").await;
    phone.until("id='p'", 1).await;
    assert!(phone.session.detach().await);
    store_pending_message(&nodes[1], "a", phone.session.index, 1).await;
    nodes[0].view.hold_losses(true);
    lose(&log, &mut nodes[1]);
    // The sessions of the first node are not notified of the loss yet, so a new message has to wait.
    let own = &nodes[0].context;
    assert!(!own.announced_losses().is_all(own));
    let before = nodes[0].tasks.count(NotifyMessage::ROW);
    bob.send(&message("a@localhost/r", "chat", 2)).await;
    while nodes[0].tasks.count(NotifyMessage::ROW) == before {
        tokio::task::yield_now().await;
    }
    busy(&nodes[2]).await;
    nodes[0].view.hold_losses(false);
    tokio::time::timeout(TEST_TIMEOUT, own.announced_losses().all(own)).await.expect("the sessions are told");
    bob.send(&message("a@localhost/r", "chat", 3)).await;
    let (mut again, _) = nodes[2].resume("a", &stream, 0).await.unwrap();
    again.until("id='n3'", 1).await;
    assert_eq!(again.ids(), [1, 2, 3]);
}

/// R21: the messages of a new session arrive after those that a lost node had stored for the same user, whoever receives them.
/// The bind therefore waits until the sessions of its node are notified of the loss. A node that stops does not notify its
/// sessions any more, and nothing waits for this.
#[actix_rt::test]
async fn r21_a_bind_waits_until_a_loss_is_told() {
    let (log, mut nodes) = cluster(3).await;
    nodes[0].view.hold_losses(true);
    lose(&log, &mut nodes[1]);
    let own = Arc::clone(&nodes[0].context);
    let mut bind = Box::pin(nodes[0].bind("b", "r"));
    while own.sessions.is_empty() {
        assert!(futures_util::poll!(&mut bind).is_pending());
        tokio::task::yield_now().await;
    }
    for _ in 0..10 {
        busy(&nodes[2]).await;
        assert!(futures_util::poll!(&mut bind).is_pending(), "nobody has heard of the loss");
    }
    nodes[0].view.hold_losses(false);
    let bob = tokio::time::timeout(TEST_TIMEOUT, bind).await.expect("it is bound");
    assert!(own.announced_losses().is_all(&own));
    drop(bob);

    nodes[0].view.hold_losses(true);
    lose(&log, &mut nodes[2]);
    assert!(!own.announced_losses().is_all(&own));
    own.stopping.send_replace(true);
    assert!(own.announced_losses().is_all(&own), "it stops");
}

/// Waits until the sessions have reacted to all losses. Returns the number of queries that their node has sent so far.
async fn queries_when_idle(node: &Node, clients: &mut [Client], round: usize) -> usize {
    tokio::time::timeout(TEST_TIMEOUT, node.context.announced_losses().all(&node.context)).await.unwrap();
    for index in 0..clients.len() {
        // Another session's headline is not stored, but waits while the session checks the store.
        let headline = message(clients[index].session.jid.as_str(), "headline", round);
        clients[(index + 1) % clients.len()].send(&headline).await;
        clients[index].until(&format!("id='n{round}'"), 1).await;
    }
    node.store.queries.load(Ordering::SeqCst)
}

#[actix_rt::test]
async fn an_orderly_restart_costs_no_query_and_a_crash_a_few() {
    const SESSIONS: usize = 100;
    let (log, mut nodes) = cluster(3).await;
    let mut clients = Vec::new();
    for number in 0..SESSIONS {
        let client = nodes[0].bind(&format!("u{number}"), "r").await;
        client.send("<presence id='p'/>").await;
        clients.push(client);
    }
    let before = queries_when_idle(&nodes[0], &mut clients, 1).await;
    let node = nodes[1].context.node_id;
    nodes[1].stop();
    log.append(None, NodeLeft { node, incarnation: Incarnation(1) });
    assert_eq!(queries_when_idle(&nodes[0], &mut clients, 2).await, before, "the stop");
    log.append(None, NodeUp { node, incarnation: Incarnation(2) });
    assert_eq!(queries_when_idle(&nodes[0], &mut clients, 3).await, before, "the start");
    lose(&log, &mut nodes[2]);
    let queries = queries_when_idle(&nodes[0], &mut clients, 4).await - before;
    assert!((1..SESSIONS / 2).contains(&queries), "{queries} queries after the crash");
}

/// R21: the store answers slowly, and a second node crashes after the query. The session asks again, and so finds what that node
/// has stored. A headline that arrives meanwhile is not lost.
#[actix_rt::test]
async fn r21_a_crash_during_the_check_causes_another_check() {
    let (log, mut nodes) = cluster(3).await;
    let mut alice = [nodes[0].bind("a", "r").await];
    let bob = nodes[0].bind("b", "r").await;
    alice[0].send("<presence id='p'/>").await;
    queries_when_idle(&nodes[0], &mut alice, 0).await;
    let (store, own) = (Arc::clone(&nodes[0].store), Arc::clone(&nodes[0].context));
    let slow = store.mailboxes.lock().await;
    lose(&log, &mut nodes[1]);
    own.announced_losses().all(&own).await;
    alice[0].session.caught_up().await;
    while store.of_mailboxes.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    store_pending_message(&nodes[2], "a", alice[0].session.index, 1).await;
    lose(&log, &mut nodes[2]);
    own.announced_losses().all(&own).await;
    bob.send(&message("a@localhost/r", "headline", 2)).await;
    alice[0].session.caught_up().await;
    drop(slow);
    alice[0].until("id='n2'", 1).await;
    alice[0].until("id='n1'", 1).await;
    assert_eq!(alice[0].ids().len(), 3, "each once");
}

/// The other nodes would not look for this message after an orderly stop.
#[actix_rt::test]
async fn a_stop_is_not_orderly_while_a_stored_message_is_not_announced() {
    let (_log, nodes) = cluster(2).await;
    let (mut alice, bob) = (nodes[0].bind("a", "r").await, nodes[1].bind("b", "r").await);
    let in_flight = &nodes[1].context.routing().in_flight;
    assert!(!in_flight.has_unannounced());
    nodes[0].view.lag(true);
    nodes[1].bind("c", "r").await;
    bob.send(&message("a@localhost/r", "chat", 1)).await;
    busy(&nodes[1]).await;
    assert!(in_flight.has_unannounced(), "the first node has not executed the notification");
    nodes[0].view.lag(false);
    alice.until("id='n1'", 1).await;
    let announced = async {
        while in_flight.has_unannounced() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, announced).await.expect("nothing is left to do");
}
