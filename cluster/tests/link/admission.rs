//! Tests of which nodes are admitted and which are refused.

use althing_cluster::link::frame::Lane;
use althing_cluster::link::hello::{ClusterId, Refusal, VERSION_MAX, VERSION_MIN};
use althing_cluster::link::{ConnectError, Peer};
use althing_cluster::node_id::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::support::{Ca, Node, Setup, TIMEOUT, note};

/// Connects to `b`, and returns the reason why that fails. `b` must not have executed anything.
async fn refusal(a: &Node, b: &Node, peer: &Peer) -> ConnectError {
    a.links.add_peer(peer);
    a.links.send(peer.node, note("x")).unwrap();
    let give_up = std::time::Instant::now() + TIMEOUT;
    loop {
        let lane = a.links.status(peer.node).into_iter().find(|lane| lane.lane == Lane::Tasks).unwrap();
        assert_eq!(lane.version, None);
        if let Some(error) = lane.error {
            assert!(b.recorder.texts().is_empty());
            return error;
        }
        assert!(std::time::Instant::now() < give_up);
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_clusters_certificates_are_refused_by_both_sides() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let b = Node::start(2, &ours).await;
    let a = Node::start(1, &theirs).await;
    let error = refusal(&a, &b, &b.at(b.address)).await;
    assert!(
        matches!(&error, ConnectError::Tls(why) if why.contains("signed by a different CA")),
        "{error:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_certificate_of_the_cluster_is_refused_by_the_server() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let b = Node::start(2, &ours).await;
    // The node trusts the cluster's CA, but its own certificate is from another CA.
    let mut setup = Setup::new(1, &ours);
    setup.tls = theirs.tls_trusting("node-1", &ours);
    let a = setup.start().await;
    let error = refusal(&a, &b, &b.at(b.address)).await;
    assert!(matches!(&error, ConnectError::Tls(_) | ConnectError::Io { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_the_certificate_does_not_bear_is_refused() {
    let ca = Ca::new();
    let b = Node::start(2, &ca).await;

    // The dialing side checks the name of the node that it wants to reach.
    let a = Node::start(1, &ca).await;
    let called = Peer { name: "node-3".to_owned(), ..b.at(b.address) };
    let error = refusal(&a, &b, &called).await;
    assert!(matches!(&error, ConnectError::Tls(why) if why.contains("not valid for name")), "{error:?}");

    // The accepting side checks the name in the hello.
    let mut setup = Setup::new(1, &ca);
    setup.hello.name = "node-3".to_owned();
    let a = setup.start().await;
    assert_eq!(refusal(&a, &b, &b.at(b.address)).await, ConnectError::Refused(Refusal::WrongName));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_node_or_version_is_refused() {
    let ca = Ca::new();
    let b = Node::start(2, &ca).await;

    let mut setup = Setup::new(1, &ca);
    setup.hello.cluster = ClusterId(9);
    let a = setup.start().await;
    assert_eq!(refusal(&a, &b, &b.at(b.address)).await, ConnectError::Refused(Refusal::OtherCluster));

    let mut setup = Setup::new(1, &ca);
    (setup.hello.min, setup.hello.max) = (VERSION_MAX + 1, VERSION_MAX + 2);
    let a = setup.start().await;
    let versions = Refusal::Version { min: VERSION_MIN, max: VERSION_MAX };
    assert_eq!(refusal(&a, &b, &b.at(b.address)).await, ConnectError::Refused(versions));

    let a = Node::start(1, &ca).await;
    let other = Peer { node: NodeId::new(3), ..b.at(b.address) };
    assert_eq!(refusal(&a, &b, &other).await, ConnectError::NotAccepted(Refusal::WrongNode));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_below_the_minimum_version_is_refused_in_both_directions() {
    let ca = Ca::new();
    let of_versions = |number, max| {
        let mut setup = Setup::new(number, &ca);
        (setup.hello.min, setup.hello.max) = (3, max);
        setup.start()
    };
    let own = Node::start(1, &ca).await;
    let older = of_versions(2, VERSION_MIN - 1).await;
    let oldest = of_versions(3, VERSION_MIN).await;

    let refused = |min, max| ConnectError::Refused(Refusal::Version { min, max });
    assert_eq!(refusal(&older, &own, &own.at(own.address)).await, refused(VERSION_MIN, VERSION_MAX));
    assert_eq!(refusal(&own, &older, &older.at(older.address)).await, refused(3, VERSION_MIN - 1));
    assert_eq!(own.links.spoken(), VERSION_MIN, "the refused node holds no feature back");

    for (from, to) in [(&own, &oldest), (&oldest, &own)] {
        from.dial(to);
        from.until(to, |lane| lane.version == Some(VERSION_MIN)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_closed_and_harms_nobody() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    a.dial(&b);
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 4096], &[22, 3, 1, 255, 255]] {
        let mut stream = TcpStream::connect(b.address).await.unwrap();
        let _ = stream.write_all(garbage).await;
        let _ = stream.shutdown().await;
        let mut rest = Vec::new();
        // The connection is closed or reset, so reading ends in both cases.
        let end = stream.read_to_end(&mut rest);
        let _ = tokio::time::timeout(TIMEOUT, end).await.expect("still open");
    }
    a.links.send(b.id, note("x")).unwrap();
    b.recorder.count(1).await;
}
