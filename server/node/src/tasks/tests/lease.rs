//! A node without a lease does nothing until it has one again, or closes its sessions.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, duplex};

use althing_base::metrics::Waiting;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::queues::client_queue::Entry;
use althing_cluster::executor::TaskRefusal;
use althing_cluster::lease::{Lease, LeaseState, LeaseTimes, boot_time};
use althing_cluster::link::LinkError;
use althing_cluster::node_id::Incarnation;
use althing_cluster::routes::command::{NodeDown, NodeUp};
use althing_cluster::task::{DeliverStanza, NotifyMessage, ReadRelease};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::deliver::Receiver;
use althing_engine::routing::nodes::transit;
use althing_engine::routing::nodes::transit::InFlightStanza;
use althing_engine::session::node_loss;
use althing_engine::session::outbox::Outbox;
use althing_engine::session::pressure::Pressure;
use althing_net::connection;
use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;
use althing_proto::stream::Framing;

use super::log::Log;
use super::support::{Node, cluster_with, message};

pub(super) const LONG: Duration = Duration::from_mins(10);

/// A lease that is granted for `time` from now on.
pub(super) fn granted(close: Duration, time: Duration) -> Lease {
    let lease = Lease::new(LeaseTimes { suspend: LONG, close, down: LONG * 3 });
    lease.begin_anew();
    lease.grant(boot_time(), time);
    lease
}

/// Waits until `so` returns true. A lease and a task send no notifications, so this function polls.
async fn wait_until(what: &str, so: impl Fn() -> bool) {
    let look = async {
        while !so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), look).await.expect(what);
}

async fn until(lease: &Lease, standing: LeaseState) {
    wait_until("another standing of the lease", || lease.state() == standing).await;
}

async fn was_asked_to_deliver(node: &Node) {
    wait_until("a stanza that another node has sent", || node.tasks.count(DeliverStanza::ROW) > 0).await;
}

/// Grants the lease again. The other nodes see a new incarnation of the node.
pub(super) fn renew_lease(lease: &Lease, log: &Log, node: &NodeContext) {
    log.append(None, NodeUp { node: node.node_id, incarnation: Incarnation(2) });
    node.links.set_incarnation(Incarnation(2));
    lease.begin_anew();
    lease.grant(boot_time(), LONG);
}

/// Two nodes. The second one has the given lease.
async fn two(lease: &Lease) -> (Node, Node) {
    let (_log, mut nodes) =
        cluster_with(2, |number| if number == 2 { lease.clone() } else { Lease::always() }).await;
    let second = nodes.pop().unwrap();
    (nodes.pop().unwrap(), second)
}

#[actix_rt::test]
async fn while_a_node_is_suspended_nothing_moves_and_then_it_goes_on() {
    let lease = granted(LONG * 2, Duration::from_secs(1));
    let renewed = lease.clone();
    let renewing = actix_rt::spawn(async move {
        loop {
            renewed.grant(boot_time(), Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let (first, second) = two(&lease).await;
    let (mut a, mut b) = (first.bind("a", "r").await, second.bind("b", "r").await);
    renewing.abort();
    until(&lease, LeaseState::Suspended).await;

    a.send(&message("b@localhost/r", "normal", 1)).await;
    let from_b = message("a@localhost/r", "normal", 2);
    let mut sending = Box::pin(b.send(&from_b));
    let bind = second.bind("c", "r");
    tokio::pin!(bind);
    // The task has arrived, but does not run. The client's stanza is not processed, and no resource is bound.
    while second.tasks.count(NotifyMessage::ROW) == 0 {
        assert!(tokio::time::timeout(Duration::from_millis(5), &mut sending).await.is_err());
        assert!(tokio::time::timeout(Duration::from_millis(5), &mut bind).await.is_err());
    }
    assert_eq!(first.tasks.count(NotifyMessage::ROW), 0);
    assert_eq!((second.context.sessions.len(), second.context.routes.sessions()), (1, 2));

    lease.grant(boot_time(), LONG);
    sending.as_mut().await;
    drop(sending);
    assert!(bind.await.outbox.is_open());
    a.until("id='n2'", 1).await;
    b.until("id='n1'", 1).await;
}

/// A node that has lost its lease closes its streams. It sends no unavailable presence and removes no route.
#[actix_rt::test]
async fn a_lost_lease_closes_the_sessions_and_nothing_else() {
    let lease = granted(LONG * 2, LONG);
    let (first, second) = two(&lease).await;
    actix_rt::spawn(node_loss::watch(Arc::clone(&second.context)));
    let (mut here, mut there) = (first.bind("b", "here").await, second.bind("b", "there").await);
    here.send("<presence />").await;
    there.send("<presence />").await;
    here.until("from='b@localhost/there'", 1).await;
    lease.lose();
    there.until("</stream:stream>", 1).await;
    assert!(there.read.contains("<system-shutdown "), "{}", there.read);
    assert_eq!((second.context.sessions.len(), second.context.routes.sessions()), (0, 2));
    here.send(&message("b@localhost/here", "normal", 1)).await;
    here.until("id='n1'", 1).await;
    assert!(!here.read.contains("unavailable"), "{}", here.read);

    let ask = first.context.links.request(second.context.node_id, ReadRelease {}, LONG).await;
    assert_eq!(ask, Err(LinkError::Refused(TaskRefusal::Suspended)));
}

/// The other nodes refused a stanza because they had declared this node down. It is sent again as soon as the node is back: since
/// the refusal was explicit, there is nothing to wait for.
#[actix_rt::test]
async fn what_was_refused_to_a_node_that_was_declared_down_goes_on_when_it_is_back() {
    let lease = granted(LONG * 2, LONG);
    let (log, mut nodes) =
        cluster_with(2, |number| if number == 1 { lease.clone() } else { Lease::always() }).await;
    let (second, first) = (nodes.pop().unwrap(), nodes.pop().unwrap());
    let mut b = second.bind("b", "r").await;
    let (context, own) = (Arc::clone(&first.context), first.context.node_id);
    lease.lose();
    log.append(None, NodeDown { node: own, incarnation: Incarnation(1) });
    let to = b.session.jid.clone();
    let xml = message("b@localhost/r", "normal", 1).replacen(' ', " xmlns='jabber:client' ", 1);
    let stanza = Stanza::received(xml.parse().unwrap(), &FullJid::new("a@localhost/r").unwrap()).unwrap();
    let incoming = InFlightStanza::new(&context, stanza, OtherReceivers::Alone);
    let route = context.routes.locate(&to).unwrap();
    assert!(transit::send(&context, &Receiver { jid: to.clone(), route }, incoming).is_ok());
    was_asked_to_deliver(&second).await;
    assert!(!b.read.contains("id='n1'"), "{}", b.read);

    renew_lease(&lease, &log, &context);
    let soon = Duration::from_secs(10);
    tokio::time::timeout(soon, b.until("id='n1'", 1)).await.expect("it waits for nothing");
}

/// A stanza from before the loss of the lease is not sent again when the node is back. Another node has told the client which
/// stanzas were handled, and the client sends the others there. A second copy would arrive after later stanzas.
#[actix_rt::test]
async fn what_was_sent_before_a_loss_is_left_when_the_node_is_back() {
    let lease = granted(LONG * 2, LONG);
    let (log, mut nodes) =
        cluster_with(2, |number| if number == 1 { lease.clone() } else { Lease::always() }).await;
    let (second, first) = (nodes.pop().unwrap(), nodes.pop().unwrap());
    let mut b = second.bind("b", "r").await;
    let (context, own) = (Arc::clone(&first.context), first.context.node_id);
    let to = b.session.jid.clone();
    let route = context.routes.locate(&to).unwrap();
    let incoming = |number| {
        let xml = message("b@localhost/r", "normal", number).replacen(' ', " xmlns='jabber:client' ", 1);
        let from = FullJid::new("a@localhost/r").unwrap();
        let stanza = Stanza::received(xml.parse().unwrap(), &from).unwrap();
        InFlightStanza::new(&context, stanza, OtherReceivers::Alone)
    };
    let before = incoming(1);
    lease.lose();
    log.append(None, NodeDown { node: own, incarnation: Incarnation(1) });
    assert!(transit::send(&context, &Receiver { jid: to.clone(), route }, before).is_ok());
    was_asked_to_deliver(&second).await;
    renew_lease(&lease, &log, &context);
    assert!(transit::send(&context, &Receiver { jid: to.clone(), route }, incoming(2)).is_ok());
    b.until("id='n2'", 1).await;
    assert_eq!(b.ids(), [2]);
}

/// The lease is granted again before anything has noticed its loss. The sessions from before the loss end anyway.
#[actix_rt::test]
async fn a_loss_that_nobody_saw_ends_the_sessions_of_before_and_no_other() {
    let lease = granted(LONG * 2, LONG);
    let (first, second) = two(&lease).await;
    let (a, mut b) = (first.bind("a", "r").await, second.bind("b", "r").await);
    let mut idle = second.bind("b", "idle").await;
    lease.lose();
    lease.begin_anew();
    lease.grant(boot_time(), LONG);
    let mut later = second.bind("c", "r").await;
    // One session ends when the next stanza arrives, the other by the task that watches the lease.
    a.send(&message("b@localhost/r", "normal", 1)).await;
    b.until("</stream:stream>", 1).await;
    assert!(!b.read.contains("id='n1'"), "{}", b.read);
    actix_rt::spawn(node_loss::watch(Arc::clone(&second.context)));
    idle.until("</stream:stream>", 1).await;
    assert!(later.outbox.is_open());
    a.send(&message("c@localhost/r", "normal", 2)).await;
    later.until("id='n2'", 1).await;
}

#[actix_rt::test]
async fn a_suspended_node_writes_nothing() {
    let lease = granted(LONG * 2, Duration::ZERO);
    let mut node = crate::testing::context();
    node.lease = lease.clone();
    let outbox =
        Rc::new(Outbox::new(1_000, Arc::new(Pressure::new(1_000)), Framing::Tcp, Waiting::for_tests()));
    let (near, mut far) = duplex(1_000);
    outbox.push(Entry::Stanza(None), Bytes::from_static(b"word")).unwrap();
    let writing = connection::writer::run(&node, near, Rc::clone(&outbox), None);
    let reading = async {
        let mut word = [0; 4];
        let early = tokio::time::timeout(Duration::from_millis(50), far.read_exact(&mut word)).await;
        assert!(early.is_err(), "written without a lease");
        lease.grant(boot_time(), LONG);
        far.read_exact(&mut word).await.unwrap();
        outbox.close(Bytes::new());
    };
    tokio::join!(writing, reading);
}
