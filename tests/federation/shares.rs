//! One server gets only a share of what all users need, however many addresses it has.

use althing_proto::ns;
use althing_tests::client::stanza_error;
use althing_tests::federation::{NORTH, Network, PEER, SOUTH, body_of, chat, server_and_peer};

const REFUSALS: &str = "althing_s2s_incoming_total{event=\"stranger_refused\"";

fn presence(from: &str, bytes: usize) -> String {
    format!(
        "<presence from='{from}' to='alice@north.test/test'><status>{}</status></presence>",
        "x".repeat(bytes)
    )
}

#[tokio::test]
async fn presence_of_strangers_does_not_end_a_session_that_lags() {
    let overlay = "[federation]\nbytes_per_second = 0";
    let (north, peer) = server_and_peer(1, overlay).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice
        .send(&format!("<presence to='room@peer.test/alice'><x xmlns='{}'/></presence>", ns::MUC))
        .await
        .unwrap();
    alice.ping().await.unwrap();

    // Alice reads nothing meanwhile.
    let mut stream = peer.call(&north).await.unwrap();
    stream.send("<enable xmlns='urn:xmpp:sm:3'/>").await.unwrap();
    stream.recv().await.unwrap();
    for n in 0..1_000 {
        let bytes = if n % 100 == 0 { 400_000 } else { 12_000 };
        stream.send(&presence(&format!("eve{n}@peer.test/a"), bytes)).await.unwrap();
    }
    stream.send("<r xmlns='urn:xmpp:sm:3'/>").await.unwrap();
    stream.recv_until(|answer| answer.attr("h") == Some("1000")).await.unwrap();
    alice.ping().await.unwrap();
    assert!(north.metric(REFUSALS).await >= 10.0);

    // A stranger reaches a client that keeps up, and the limit for the size does not apply to a room.
    for (from, bytes) in [("eve@peer.test/a", 10), ("room@peer.test/bob", 20_000)] {
        stream.send(&presence(from, bytes)).await.unwrap();
        alice.recv_until(|stanza| stanza.attr("from") == Some(from)).await.unwrap();
    }
}

#[tokio::test]
async fn silent_subdomains_leave_pairs_for_other_servers() {
    let network = Network::new(&[(NORTH, 1), (PEER, 1), (SOUTH, 1)]).unwrap();
    let (_silent, south) = (network.peer(PEER).await.unwrap(), network.peer(SOUTH).await.unwrap());
    let north = network.start(NORTH, "[federation]\npairs_per_node = 40").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    for n in 0..50 {
        let ping = format!("<iq type='get' id='{n}' to='s{n}.peer.test'><ping xmlns='{}'/></iq>", ns::PING);
        alice.send(&ping).await.unwrap();
    }
    for _ in 0..45 {
        let refusal = alice.recv_until(|stanza| stanza.name() == "iq").await.unwrap();
        assert_eq!(stanza_error(&refusal).unwrap(), "resource-constraint");
    }
    alice.send(&chat("bob@south.test", "unhindered")).await.unwrap();
    let message = south.accept().await.unwrap().recv().await.unwrap();
    assert_eq!(body_of(&message).as_deref(), Some("unhindered"));
}
