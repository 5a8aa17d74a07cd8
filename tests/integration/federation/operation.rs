//! Operations on a server that federates: turning it off, backups, load balancers, IPv6, and draining nodes.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use althing_proto::ns;
use althing_tests::cluster::LONG_LEASES;
use althing_tests::federation::{
    NORTH, Network, PEER, PORT, PORT_TLS, REFUSED, SOUTH, body_of, chat, server_and_peer,
};
use althing_tests::skip::skip;
use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket};

use crate::outbox::{error_for, next_body, until_link};

#[tokio::test]
async fn waiting_messages_fail_when_their_domain_is_blocked_or_federation_is_turned_off() {
    let (mut north, peer) = server_and_peer(1, "[federation]\nconnect_timeout_s = 600").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&chat("bob@peer.test", "blocked")).await.unwrap();
    alice.send(&chat("bob@refused.test", "off")).await.unwrap();
    let _silent = peer.accept_tcp().await.unwrap();
    north.reconfigure("[federation]\nblock = ['peer.test']").unwrap();
    assert_eq!(north.node(0).reload().await.unwrap().0, 0);
    let error = error_for(&mut alice, "blocked").await;
    assert!(error.starts_with("remote-server-not-found") && error.contains("does not federate"), "{error}");

    until_link(&north, 0, REFUSED, |link| link["stored"] == 1).await;
    alice.close().await.unwrap();
    north.reconfigure("[federation]\nenabled = false").unwrap();
    assert!(north.node_mut(0).terminate().await.unwrap());
    north.start_all().await.unwrap();
    let mut alice = north.connect(0, "alice", "other").await.unwrap();
    alice.send("<presence/>").await.unwrap();
    let error = error_for(&mut alice, "off").await;
    assert!(error.starts_with("remote-server-not-found") && error.contains("does not federate"), "{error}");
}

#[tokio::test]
async fn slow_a_restored_server_sends_the_outboxes_of_its_backup() {
    let network = Network::new(&[(NORTH, 1), (PEER, 1)]).unwrap();
    let mut north = network.start(NORTH, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&["one", "two"].map(|text| chat("bob@peer.test", text)).concat()).await.unwrap();
    until_link(&north, 0, PEER, |link| link["stored"] == 2 && link["failure"].is_string()).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let (code, output) = north.node(0).run(&["backup", &file]).await.unwrap();
    assert_eq!(code, 0, "{output}");

    north.kill_all().unwrap();
    std::fs::remove_dir_all(north.node(0).setup().data()).unwrap();
    if let Some(database) = &north.node(0).setup().database {
        database.clear();
    }
    north.start_all().await.unwrap();
    let peer = network.peer(PEER).await.unwrap();
    let (code, output) = north.node(0).run(&["restore", &file]).await.unwrap();
    assert_eq!(code, 0, "{output}");
    until_link(&north, 0, PEER, |link| link["node"].is_string()).await;
    // A new row gets a number after the restored ones.
    let mut alice = north.connect(0, "alice", "other").await.unwrap();
    alice.send(&chat("bob@peer.test", "three")).await.unwrap();
    let mut stream = peer.accept().await.unwrap();
    for text in ["one", "two", "three"] {
        let message = stream.recv_until(|stanza| stanza.name() == "message").await.unwrap();
        assert_eq!(body_of(&message).as_deref(), Some(text));
    }
}

/// Forwards connections from the same port of `own` to `target`, each after a PROXY header that names a server at 203.0.113.9.
async fn start_balancer(own: IpAddr, target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((own, target.port())).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((own, 0).into()).unwrap();
            let mut node = socket.connect(target).await.unwrap();
            node.write_all(b"PROXY TCP4 203.0.113.9 192.0.2.1 4711 5269\r\n").await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut caller, &mut node).await });
        }
    });
    address
}

#[tokio::test]
async fn servers_behind_a_load_balancer_are_known_and_counted_by_their_own_addresses() {
    let network = Network::new(&[(NORTH, 1), (PEER, 1), (REFUSED, 1)]).unwrap();
    let own = network.addresses(REFUSED).unwrap()[0];
    let overlay = format!("[listen]\nproxy_protocol = ['{own}']\n[federation]\nconnections_per_ip = 2");
    let (north, peer) = (network.start(NORTH, &overlay).await.unwrap(), network.peer(PEER).await.unwrap());
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut streams = Vec::new();
    for port in [PORT, PORT_TLS] {
        let balancer = start_balancer(own, (north.address(0).ip(), port).into()).await;
        let mut stream = peer.call_as(PEER, NORTH, balancer).await.unwrap();
        let message =
            format!("<message from='bob@{PEER}' to='{}'><body>{port}</body></message>", alice.jid());
        stream.send(&message).await.unwrap();
        assert_eq!(next_body(&mut alice).await, port.to_string());
        streams.push(stream);
    }
    let link = until_link(&north, 0, PEER, |link| link["incoming"][1].is_object()).await;
    assert!((0..2).all(|index| link["incoming"][index]["peer"] == "203.0.113.9:4711"), "{link}");
    assert!(peer.call_as(PEER, NORTH, (own, PORT).into()).await.is_err(), "a third stream of that address");
    // Other addresses connect without a header.
    peer.call(&north).await.unwrap();
}

#[tokio::test]
async fn servers_federate_over_ipv6() {
    let reserve = || std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0));
    let (Ok(plain), Ok(direct)) = (reserve(), reserve()) else {
        return skip("this machine has no IPv6 address ::1");
    };
    let [plain, direct] = [plain, direct].map(|listener| listener.local_addr().unwrap());
    let network = Network::new(&[(NORTH, 1), (SOUTH, 1)]).unwrap();
    // Dialback makes one more connection in each direction.
    network.certify(NORTH, NORTH, false).unwrap();
    let overlays = [
        format!("[federation]\nlisten = ['{plain}']\nhosts = ['{SOUTH}=tls://{direct}']"),
        format!(
            "[federation]\nlisten_tls = ['{direct}']\nhosts = ['{NORTH}={plain}']\ninsecure_domains = ['{NORTH}']"
        ),
    ];
    let (north, south) = tokio::join!(network.start(NORTH, &overlays[0]), network.start(SOUTH, &overlays[1]));
    let (north, south) = (north.unwrap(), south.unwrap());
    let (mut alice, mut bob) =
        (north.online(0, "alice").await.unwrap(), south.online(0, "bob").await.unwrap());
    alice.send(&chat(bob.jid(), "question")).await.unwrap();
    assert_eq!(next_body(&mut bob).await, "question");
    bob.send(&chat(alice.jid(), "answer")).await.unwrap();
    assert_eq!(next_body(&mut alice).await, "answer");
    let link = until_link(&north, 0, SOUTH, |link| link["outgoing"].is_object()).await;
    assert_eq!(link["outgoing"]["peer"], direct.to_string());
    assert!(link["incoming"][0]["peer"].as_str().unwrap().starts_with("[::1]:"), "{link}");
}

#[tokio::test]
async fn slow_the_return_of_a_lost_server_is_noticed_after_its_pair_has_moved() {
    let network = Network::new(&[(NORTH, 3), (PEER, 1)]).unwrap();
    let overlay = format!("[federation]\nlost_after_s = 1\nrequest_timeout_s = 1\n{LONG_LEASES}");
    let north = network.start(NORTH, &overlay).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.iq("get", Some(PEER), &format!("<ping xmlns='{}'/>", ns::PING)).await.unwrap();
    alice.close().await.unwrap();
    let is_lost = |link: &Value| link["lost"] == true && link["unstored"] == 0;
    let first = until_link(&north, 0, PEER, is_lost).await["node"].clone();
    let host: usize = first.as_str().unwrap().trim_start_matches("node-").parse().unwrap();
    let other = (host + 1) % 3;
    let (code, output) = north.node(host).run(&["drain"]).await.unwrap();
    assert_eq!(code, 0, "{output}");
    until_link(&north, other, PEER, |link| is_lost(link) && link["node"] != first).await;

    // No stanza waits, so only the outage makes the new sender call.
    let peer = network.peer(PEER).await.unwrap();
    let _stream = peer.accept().await.unwrap();
    until_link(&north, other, PEER, |link| link["lost"] == false && link["outgoing"].is_object()).await;
}
