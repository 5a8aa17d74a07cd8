//! One server gets only a share of what all users need, however many addresses it has.

use althing_proto::ns;
use althing_tests::client::{Client, stanza_error};
use althing_tests::federation::{NORTH, Network, PEER, REFUSED, SOUTH, body_of, chat, server_and_peer};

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
    north.until_metric(REFUSALS, |n| n >= 10.0).await.unwrap();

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

/// Sends presence, requests and headlines of 100 kB each, to these domains in turn. Returns the number of megabytes that were accepted.
async fn flood(client: &mut Client, domains: &[String], megabytes: usize) -> usize {
    let (text, mut accepted) = ("x".repeat(100_000), 10 * megabytes);
    for (n, domain) in domains.iter().cycle().take(10 * megabytes).enumerate() {
        let stanza = match n % 3 {
            0 => format!("<presence to='bob@{domain}/a'><status>{text}</status></presence>"),
            1 => {
                format!("<iq type='set' id='{n}' to='{domain}'><data xmlns='urn:example'>{text}</data></iq>")
            }
            _ => format!("<message type='headline' to='bob@{domain}'><body>{text}</body></message>"),
        };
        let ping = format!("<iq type='get' id='ping' to='{NORTH}'><ping xmlns='{}'/></iq>", ns::PING);
        client.send(&(stanza + &ping)).await.unwrap();
        loop {
            let answer = client.recv().await.unwrap();
            if answer.attr("id") == Some("ping") {
                break;
            }
            assert_eq!(stanza_error(&answer).unwrap(), "resource-constraint");
            accepted -= 1;
        }
    }
    accepted / 10
}

#[tokio::test]
async fn slow_servers_that_read_nothing_or_are_down_take_bounded_memory() {
    let (north, peer) = server_and_peer(1, "[federation]\nrequest_timeout_s = 600").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&chat("bob@peer.test", "first")).await.unwrap();
    let _unread = peer.accept().await.unwrap();
    let before = north.node(0).resident().unwrap();
    // The node keeps 20 MiB for one pair, and the sockets take some more.
    let accepted = flood(&mut alice, &[PEER.to_owned()], 60).await;
    assert!((16..40).contains(&accepted), "{accepted} MB for a server that reads nothing");
    // Without a stream, all subdomains together get 16 MiB.
    let dead: Vec<String> = (0..50).map(|n| format!("s{n}.{REFUSED}")).collect();
    let accepted = flood(&mut alice, &dead, 60).await;
    assert!((12..24).contains(&accepted), "{accepted} MB for servers that are down");
    let growth = north.node(0).resident().unwrap().saturating_sub(before);
    assert!(growth < 100 << 20, "the node has grown by {growth} bytes");
}
