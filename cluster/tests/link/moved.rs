//! Tests of a peer whose advertised address is outdated, as when a DNS cache still has the old one.
//!
//! Nodes listen and call from 127.0.0.1. The outdated address is 127.0.0.9 with the same port.

use std::net::SocketAddr;
use std::time::Duration;

use althing_cluster::link::frame::Lane;
use althing_cluster::link::{ConnectError, LinkTimes};
use althing_cluster::members::dead::is_known_dead;
use althing_cluster::node_id::Incarnation;
use tokio::net::TcpListener;

use super::support::{Ca, Node, Proxy, Setup, TIMEOUT, note, reserve_address, until};

/// Longer than any test, so a node that waits for this fails.
const HOUR: Duration = Duration::from_hours(1);

fn outdated(node: &Node) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 9], node.address.port()))
}

/// A node that neither gives up an attempt nor begins another one by itself.
async fn start_without_retries(ca: &Ca) -> Node {
    let mut setup = Setup::new(1, ca);
    setup.times = LinkTimes { connect: HOUR, backoff_min: HOUR, backoff_max: HOUR, ..setup.times };
    setup.start().await
}

async fn until_all_lanes(from: &Node, to: &Node, is_up: bool) {
    for lane in Lane::KEPT {
        from.until_lane(to, lane, |lane| lane.version.is_some() == is_up).await;
    }
}

/// What the leader asks before it declares a node down.
async fn is_dead(from: &Node, peer: althing_cluster::node_id::NodeId) -> bool {
    let Some(address) = from.links.process_address(peer) else { return false };
    is_known_dead(&from.links.status(peer), &address.to_string()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_calls_is_reached_although_its_old_address_refuses() {
    let ca = Ca::new();
    let (a, b) = (start_without_retries(&ca).await, Node::start(2, &ca).await);
    a.links.add_peer(&b.at(outdated(&b)));
    a.until(&b, |lane| matches!(lane.error, Some(ConnectError::Io { .. }))).await;
    a.links.send(b.id, note("waited")).unwrap();
    b.dial(&a);
    b.recorder.count(1).await;
    assert_eq!(b.recorder.texts(), ["waited"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_address_that_never_answers_delays_neither_links_nor_questions() {
    let ca = Ca::new();
    let (a, b) = (start_without_retries(&ca).await, Node::start(2, &ca).await);
    let silent = TcpListener::bind(outdated(&b)).await.unwrap();
    a.links.add_peer(&b.at(outdated(&b)));
    let _attempt = silent.accept().await.unwrap();
    b.links.discover(&a.name, &a.address.to_string(), "who".into(), TIMEOUT).await.unwrap();
    until_all_lanes(&a, &b, true).await;
    a.links.discover(&b.name, &outdated(&b).to_string(), "who".into(), TIMEOUT).await.unwrap();
}

/// Behind a NAT, the address from which a node calls belongs to another machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_guess_does_no_harm() {
    let ca = Ca::new();
    let (a, other) = (Node::start(1, &ca).await, Node::start(3, &ca).await);
    let b = Setup::new(2, &ca).start_at(outdated(&other)).await;
    b.dial(&a);
    until_all_lanes(&b, &a, true).await;
    let (peer, address) = (b.at(b.address), b.address);
    drop(b);
    a.links.add_peer(&peer);
    a.links.send(peer.node, note("for b")).unwrap();
    until("failed attempts", async || a.links.status(peer.node).iter().all(|lane| lane.error.is_some()))
        .await;
    let b = Setup::new(2, &ca).start_at(address).await;
    b.recorder.count(1).await;
    assert!(other.recorder.texts().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_peer_is_not_dead_because_its_old_address_refuses() {
    let ca = Ca::new();
    let (a, old) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    a.dial(&old);
    until_all_lanes(&a, &old, true).await;
    let id = old.id;
    drop(old);
    until("the end of the process", async || is_dead(&a, id).await).await;

    // At another port, so no guess finds it.
    let mut setup = Setup::new(2, &ca);
    setup.hello.incarnation = Incarnation(2);
    let new = setup.start_at(SocketAddr::from(([127, 0, 0, 9], reserve_address().port()))).await;
    new.links.discover(&a.name, &a.address.to_string(), "who".into(), TIMEOUT).await.unwrap();
    assert!(!is_dead(&a, id).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_is_connected_is_not_dead_because_its_proxy_has_ended() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    let proxy = Proxy::before(b.address).await;
    a.links.add_peer(&b.at(proxy.address));
    b.dial(&a);
    until_all_lanes(&a, &b, true).await;
    until_all_lanes(&b, &a, true).await;
    drop(proxy);
    until_all_lanes(&a, &b, false).await;
    assert!(!is_dead(&a, b.id).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_peer_is_noticed_at_the_address_that_has_answered() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    let _silent = TcpListener::bind(outdated(&b)).await.unwrap();
    a.links.add_peer(&b.at(outdated(&b)));
    b.dial(&a);
    until_all_lanes(&a, &b, true).await;
    let id = b.id;
    drop(b);
    until("the end of the process", async || is_dead(&a, id).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_certificates_are_used_for_new_connections() {
    let (old, new) = (Ca::new(), Ca::new());
    let setup = Setup::new(1, &old);
    let tls = setup.tls.clone();
    let (a, b) = (setup.start().await, Node::start(2, &new).await);
    a.dial(&b);
    b.dial(&a);
    a.until(&b, |lane| matches!(lane.error, Some(ConnectError::Tls(_)))).await;
    tls.replace(&new.tls(&a.name));
    until_all_lanes(&a, &b, true).await;
    until_all_lanes(&b, &a, true).await;
}
