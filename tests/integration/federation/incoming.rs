//! Streams from other servers: authentication, order, acknowledgements, and the limits for strangers.

use std::net::SocketAddr;

use althing_proto::ns;
use althing_tests::client::{Client, Event, stanza_error};
use althing_tests::cluster::SHORT_TIMES;
use althing_tests::component;
use althing_tests::federation::{
    NORTH, Network, PEER, PORT_TLS, Peer, PeerStream, REFUSED, Server, body_of, server_and_peer,
};
use althing_tests::friends::add_contact;
use minidom::Element;

const ALICE: &str = "alice@north.test";
const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";
const ASK: &str = "<r xmlns='urn:xmpp:sm:3'/>";
/// A request that the connection answers at once, whatever the earlier stanzas wait for.
const VERIFY: &str = "<db:verify from='peer.test' to='north.test' id='1'>00</db:verify>";
const PING: &str =
    "<iq type='get' id='last' from='peer.test' to='north.test'><ping xmlns='urn:xmpp:ping'/></iq>";

fn message(from: &str, to: &str, body: &str, more: &str) -> String {
    format!("<message type='chat' from='{from}' to='{to}' id='m'><body>{body}</body>{more}</message>")
}

async fn next_message(client: &mut Client) -> Element {
    client.recv_until(|stanza| stanza.name() == "message").await.unwrap()
}

async fn next_body(client: &mut Client) -> String {
    body_of(&next_message(client).await).unwrap_or_default()
}

fn feature_names(stream: &PeerStream) -> Vec<&str> {
    stream.features.iter().flat_map(Element::children).map(Element::name).collect()
}

/// Claims `from` by dialback, answers the server's verification with `verdict`, and returns the type of the result.
async fn dial_back(peer: &Peer, stream: &mut PeerStream, (from, to): (&str, &str), verdict: &str) -> String {
    stream.send(&format!("<db:result from='{from}' to='{to}'>key</db:result>")).await.unwrap();
    let mut call = peer.accept_tls("<dialback xmlns='urn:xmpp:features:dialback'/>").await.unwrap();
    let request = call.recv_until(|element| element.name() == "verify").await.unwrap();
    assert_eq!((request.attr("id"), request.text().as_str()), (Some(stream.id.as_str()), "key"));
    let answer = format!("<db:verify from='{from}' to='{to}' id='{}' type='{verdict}'/>", stream.id);
    call.send(&answer).await.unwrap();
    stream.recv().await.unwrap().attr("type").unwrap().to_owned()
}

async fn reload_with(server: &mut Server, key: &str) {
    let overlay = server.node(0).setup().overlay.replace("[federation]\n", &format!("[federation]\n{key}\n"));
    server.node_mut(0).rewrite(&overlay).unwrap();
    let (code, text) = server.node(0).reload().await.unwrap();
    assert_eq!(code, 0, "{text}");
}

#[tokio::test]
async fn only_proven_pairs_of_domains_can_send() {
    let network = Network::new(&[(NORTH, 1), (PEER, 1), (REFUSED, 1)]).unwrap();
    network.certify(PEER, PEER, false).unwrap();
    let certified = network.peer(REFUSED).await.unwrap();
    let mut north = network.start(NORTH, "[federation]\ninsecure_domains = ['peer.test']").await.unwrap();
    let peer = network.peer(PEER).await.unwrap();
    let (address, mut alice) = (north.address(0), north.online(0, "alice").await.unwrap());

    let mut plain = PeerStream::connect(PEER, NORTH, address).await.unwrap();
    plain.open().await.unwrap();
    plain.send(VERIFY).await.unwrap();
    assert_eq!(plain.expect_stream_error().await.unwrap(), "policy-violation");

    let direct = SocketAddr::new(address.ip(), PORT_TLS);
    for address in [address, direct] {
        let stream = certified.call_tls(REFUSED, NORTH, address).await.unwrap();
        assert_eq!(feature_names(&stream), ["mechanisms", "dialback", "sm", "limits"]);
    }
    let mut other_name = certified.call_tls(PEER, NORTH, address).await.unwrap();
    assert_eq!(feature_names(&other_name), ["dialback", "sm", "limits"]);
    other_name.send("<db:result from='peer.test' to='north.test' type='valid'/>").await.unwrap();
    other_name.send(&message("eve@peer.test", ALICE, "unproven", "")).await.unwrap();
    assert_eq!(other_name.expect_stream_error().await.unwrap(), "not-authorized");

    let mut stream = peer.call_tls(PEER, NORTH, address).await.unwrap();
    stream.send(&format!("<auth xmlns='{}' mechanism='EXTERNAL'>=</auth>{VERIFY}", ns::SASL)).await.unwrap();
    assert_eq!(stream.recv().await.unwrap().name(), "failure");
    assert_eq!(stream.recv().await.unwrap().attr("type"), Some("invalid"));
    stream.send("<db:result from='conference.north.test' to='north.test'>key</db:result>").await.unwrap();
    assert_eq!(stream.recv().await.unwrap().attr("type"), Some("error"), "our own domain is claimed");
    assert_eq!(dial_back(&peer, &mut stream, (PEER, NORTH), "invalid").await, "invalid");
    assert_eq!(dial_back(&peer, &mut stream, (PEER, NORTH), "valid").await, "valid");
    assert_eq!(dial_back(&peer, &mut stream, ("gateway.peer.test", NORTH), "valid").await, "valid");
    let large = "x".repeat(500_000);
    for (from, body) in [("bob@peer.test", large.as_str()), ("bot@gateway.peer.test", "piggybacked")] {
        stream.send(&message(from, ALICE, body, "")).await.unwrap();
        assert!(next_body(&mut alice).await == body);
    }

    let mut forging = certified.call(&north).await.unwrap();
    forging.send(&message("bob@peer.test", ALICE, "forged", "")).await.unwrap();
    assert_eq!(forging.expect_stream_error().await.unwrap(), "invalid-from");
    let mut relaying = certified.call(&north).await.unwrap();
    relaying.send(&message("bob@refused.test", "bob@peer.test", "relayed", "")).await.unwrap();
    assert_eq!(relaying.expect_stream_error().await.unwrap(), "host-unknown");

    let mut spared = certified.call(&north).await.unwrap();
    reload_with(&mut north, "block = ['peer.test']").await;
    assert_eq!(stream.expect_stream_error().await.unwrap(), "policy-violation");
    assert!(peer.call_tls(PEER, NORTH, address).await.is_err());
    spared.send(&message("bob@refused.test", ALICE, "spared", "")).await.unwrap();
    assert_eq!(next_body(&mut alice).await, "spared");
}

/// Sends a stanza, and waits for its acknowledgement, which has `count`. Those of earlier stanzas may come first.
async fn send_counted(stream: &mut PeerStream, stanza: &str, count: usize) {
    stream.send(&format!("{stanza}{ASK}")).await.unwrap();
    let handled = |answer: &Element| answer.attr("h").unwrap().parse::<usize>().unwrap();
    assert_eq!(handled(&stream.recv_until(|answer| handled(answer) >= count).await.unwrap()), count);
}

#[tokio::test]
async fn a_stanza_that_exceeds_a_limit_fails_alone() {
    let (north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut stream = peer.call(&north).await.unwrap();
    stream.send(ENABLE).await.unwrap();
    assert_eq!(stream.recv().await.unwrap().name(), "enabled");
    let attributes: String = (0..100).map(|n| format!(" a{n}=''")).collect();
    let deep = format!("<x xmlns='urn:test'>{}text{}</x>", "<x>".repeat(5_000), "</x>".repeat(5_000));
    let from = "bob@peer.test/a";
    let stanzas = [
        format!("<presence from='room@peer.test/bob' to='{ALICE}/test'>{deep}</presence>"),
        message("room@peer.test/bob", ALICE, "refused", &deep).replace("'chat'", "'groupchat'"),
        message(from, ALICE, "refused", &deep),
        message(from, ALICE, &"x".repeat(600_000), ""),
        message(from, ALICE, "refused", &format!("<x xmlns='urn:test' a='{}'/>", "x".repeat(70_000))),
        message(from, ALICE, "refused", &format!("<x xmlns='urn:test'{attributes}/><thread>1</thread>")),
        message(from, ALICE, "refused", &format!("<x xmlns='urn:{}'/>", "n".repeat(300))),
        message(from, ALICE, "refused", &format!("<x xmlns='urn:test'>{}</x>", "<y/>".repeat(50_000))),
        message(from, ALICE, "refused", "").replace(" id='m'", &format!(" id='m'{attributes}")),
    ];
    for (index, stanza) in stanzas.iter().enumerate() {
        let next = message(from, ALICE, "next", "");
        send_counted(&mut stream, &format!("{stanza}{next}"), 2 * (index + 1)).await;
        assert_eq!(next_body(&mut alice).await, "next");
    }
    let mut answers = peer.accept().await.unwrap();
    for _ in &stanzas[2..] {
        let answer = answers.recv_confirming(&mut stream, |stanza| stanza.name() != "iq").await.unwrap();
        assert_eq!((answer.attr("to"), answer.attr("id")), (Some(from), Some("m")));
        assert_eq!(stanza_error(&answer).unwrap(), "policy-violation");
    }
    stream
        .send(&format!("<iq type='result' id='big' from='{from}' to='{ALICE}/test'>{deep}</iq>"))
        .await
        .unwrap();
    assert_eq!(stanza_error(&alice.recv().await.unwrap()).unwrap(), "policy-violation");
}

#[tokio::test]
async fn messages_are_committed_once_in_order_and_without_forgeries() {
    let (mut north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut stream = peer.call(&north).await.unwrap();
    let mut gateway = component::attach(&north.endpoint(0), "gateway.north.test").await.unwrap();

    let forged = "<stanza-id xmlns='urn:xmpp:sid:0' by='room@conference.north.test' id='forged'/>\
        <stanza-id xmlns='urn:xmpp:sid:0' by='alice@north.test' id='forged'/>\
        <delay xmlns='urn:xmpp:delay' from='conference.north.test' stamp='2001-01-01T00:00:00Z'>forged</delay>";
    for from in ["bob@peer.test/a", "bob@gateway.north.test/a"] {
        let own = format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{from}' id='own'/>{forged}");
        let state = format!(
            "<message type='chat' from='{from}' to='{ALICE}'><paused xmlns='{}'/></message>",
            ns::CHAT_STATES
        );
        let text: String = (0..20).map(|n| message(from, ALICE, &n.to_string(), &own) + &state).collect();
        match from.contains(PEER) {
            true => stream.send(&text).await.unwrap(),
            false => gateway.send(&text).await.unwrap(),
        }
        for n in 0..20 {
            let stored = next_message(&mut alice).await;
            assert_eq!(body_of(&stored), Some(n.to_string()), "a chat state of {from} has overtaken");
            let xml = String::from(&stored);
            assert!(xml.contains("own") && !xml.contains("forged"), "{xml}");
            assert_eq!(next_body(&mut alice).await, "");
        }
    }

    stream.send(ENABLE).await.unwrap();
    let enabled = stream.recv().await.unwrap();
    assert_eq!((enabled.name(), enabled.attr("resume")), ("enabled", None));
    let origin = "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>";
    let delayed = format!("{origin}<delay xmlns='urn:xmpp:delay' stamp='2001-01-01T00:00:00Z'/>");
    for (count, (body, more)) in [("once", origin), ("once", &delayed), ("other", origin)].iter().enumerate()
    {
        send_counted(&mut stream, &message("bob@peer.test/a", ALICE, body, more), count + 1).await;
    }
    assert_eq!([next_body(&mut alice).await, next_body(&mut alice).await], ["once", "other"]);
    // Addresses that are invalid here count as stanzas, and do not end the stream.
    stream
        .send(&(message("@peer.test", ALICE, "", "") + &message("bob@peer.test", "a b@north.test", "", "")))
        .await
        .unwrap();
    // The certificate proves a further pair without a verification.
    stream.send("<db:result from='peer.test' to='conference.north.test'>key</db:result>").await.unwrap();
    assert_eq!(stream.recv().await.unwrap().attr("type"), Some("valid"));
    let to_room = "<message type='groupchat' from='bob@peer.test/a' to='room@conference.north.test'/>";
    send_counted(&mut stream, to_room, 6).await;

    north.register("carol").await.unwrap();
    let to_carol = |body| message("bob@peer.test/a", "carol@north.test", body, "");
    send_counted(&mut stream, &to_carol("before the crash"), 7).await;
    north.kill_all().unwrap();
    north.start_all().await.unwrap();

    // A stopping node acknowledges what it has, or reads up to the end tag of a peer without acknowledgements.
    let (mut counted, mut uncounted) = (peer.call(&north).await.unwrap(), peer.call(&north).await.unwrap());
    counted.send(&format!("{ENABLE}{}{VERIFY}", to_carol("before the stop"))).await.unwrap();
    counted.recv_until(|element| element.name() == "verify").await.unwrap();
    north.node(0).interrupt().unwrap();
    assert!(matches!(uncounted.event().await.unwrap(), Event::End));
    uncounted.send(&(to_carol("on its way") + "</stream:stream>")).await.unwrap();
    assert_eq!(counted.recv().await.unwrap().attr("h"), Some("1"));
    assert!(matches!(counted.event().await.unwrap(), Event::End));
    drop((counted, uncounted));
    north.node_mut(0).ended().await.unwrap();
    north.start_all().await.unwrap();
    let mut carol = north.connect(0, "carol", "test").await.unwrap();
    carol.send("<presence/>").await.unwrap();
    let mut bodies = [next_body(&mut carol).await, next_body(&mut carol).await, next_body(&mut carol).await];
    bodies.sort();
    assert_eq!(bodies, ["before the crash", "before the stop", "on its way"]);
}

/// Sends stanzas and a ping, and returns the number of refusals before the ping's answer.
async fn refusals(stream: &mut PeerStream, back: &mut PeerStream, stanzas: &str) -> usize {
    stream.send(&format!("{stanzas}{PING}")).await.unwrap();
    let mut count = 0;
    loop {
        let stanza = back.recv_confirming(stream, |_| true).await.unwrap();
        if stanza.attr("id") == Some("last") {
            return count;
        }
        count += usize::from(stanza_error(&stanza).is_ok_and(|name| name == "resource-constraint"));
    }
}

#[tokio::test]
async fn strangers_are_limited_by_domain_and_contacts_are_not() {
    let overlay = "[federation]\nstrangers_per_minute = 2\n[limits]\npending_subscriptions = 8";
    let (north, peer) = server_and_peer(1, overlay).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    add_contact(&mut alice, "friend@peer.test", "/>").await.unwrap();
    let mut stream = peer.call(&north).await.unwrap();
    stream.send(&PING.replace("last", "first")).await.unwrap();
    let mut back = peer.accept().await.unwrap();

    let request = |from: String| format!("<presence type='subscribe' from='{from}' to='{ALICE}'/>");
    let requests: String = (0..6).map(|n| request(format!("r{n}@peer.test"))).collect();
    assert_eq!(refusals(&mut stream, &mut back, &requests).await, 4, "a quarter of 8 is accepted");

    let hello = |from: &str| message(from, ALICE, from, "");
    let known = hello("known@peer.test");
    assert_eq!(refusals(&mut stream, &mut back, &known.repeat(20)).await, 0, "a conversation counts once");
    let many: String = (0..20).map(|n| hello(&format!("s{n}@peer.test"))).collect();
    let refused = refusals(&mut stream, &mut back, &many).await;
    assert!((16..=17).contains(&refused), "3 of 10 first contacts were left, and {refused} were refused");
    let invitation = "<message from='i@peer.test' to='alice@north.test'><x xmlns='jabber:x:conference' jid='r@peer.test'/></message>";
    let join = format!(
        "<presence from='j@peer.test/a' to='room@conference.north.test/j'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    assert_eq!(refusals(&mut stream, &mut back, invitation).await, 1);
    assert_eq!(refusals(&mut stream, &mut back, &(known + &hello("friend@peer.test"))).await, 0);
    alice.recv_until(|stanza| body_of(stanza).as_deref() == Some("friend@peer.test")).await.unwrap();

    let mut to_rooms = peer.call_as(PEER, "conference.north.test", north.address(0)).await.unwrap();
    to_rooms.send(&join).await.unwrap();
    let refusal = peer.accept().await.unwrap().recv().await.unwrap();
    assert_eq!(stanza_error(&refusal).unwrap(), "resource-constraint");

    let mut other = peer.call_as("gateway.peer.test", NORTH, north.address(0)).await.unwrap();
    other.send(&request("new@gateway.peer.test".to_owned())).await.unwrap();
    alice.recv_until(|stanza| stanza.attr("from") == Some("new@gateway.peer.test")).await.unwrap();
}

/// The first stream is read slowly because of its rate. The second one, to the last node, must not overtake it.
async fn flood_and_reconnect(nodes: usize) {
    let (north, peer) = server_and_peer(nodes, "[federation]\nbytes_per_second = 50000").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = north.online(0, "bob").await.unwrap();
    let mut other = peer.call_as("gateway.peer.test", NORTH, north.address(0)).await.unwrap();
    let mut old = peer.call(&north).await.unwrap();
    let padding = format!("<x xmlns='urn:example'>{}</x>", "x".repeat(10_000));
    let flood: String = (0..13).map(|n| message("eve@peer.test", ALICE, &n.to_string(), &padding)).collect();
    old.send(&flood).await.unwrap();
    other.send(&message("bot@gateway.peer.test", "bob@north.test", "unhindered", "")).await.unwrap();
    assert_eq!(next_body(&mut bob).await, "unhindered");

    let mut new = peer.call_as(PEER, NORTH, north.address(nodes - 1)).await.unwrap();
    new.send(&message("eve@peer.test", ALICE, "13", "")).await.unwrap();
    for n in 0..=13 {
        assert_eq!(next_body(&mut alice).await, n.to_string());
    }
    north.until_metric("althing_s2s_incoming_total{event=\"paused\"", |n| n > 0.0).await.unwrap();
}

#[tokio::test]
async fn a_fast_domain_is_slowed_down_and_its_new_stream_overtakes_nothing() {
    flood_and_reconnect(1).await;
}

#[tokio::test]
async fn slow_a_new_stream_to_another_node_overtakes_nothing() {
    flood_and_reconnect(3).await;
}

#[tokio::test]
async fn slow_an_account_that_reads_nothing_does_not_stop_its_stream() {
    let (north, peer) = server_and_peer(1, "[federation]\nbytes_per_second = 0").await.unwrap();
    let (mut alice, _deaf) = (north.online(0, "alice").await.unwrap(), north.online(0, "bob").await.unwrap());
    let mut stream = peer.call(&north).await.unwrap();
    let large = message("eve@peer.test", "bob@north.test", &"x".repeat(8_000), "");
    for _ in 0..2_000 {
        stream.send(&large).await.unwrap();
    }
    stream.send(&message("eve@peer.test", ALICE, "behind them", "")).await.unwrap();
    assert_eq!(next_body(&mut alice).await, "behind them");
}

#[tokio::test]
async fn slow_a_node_without_its_majority_acknowledges_nothing_and_ends_the_stream() {
    let (north, peer) = server_and_peer(3, SHORT_TIMES).await.unwrap();
    north.register("alice").await.unwrap();
    let room = "room@conference.north.test";
    let mut owner = north.online(0, "owner").await.unwrap();
    owner.send(&format!("<presence to='{room}/owner'><x xmlns='{}'/></presence>", ns::MUC)).await.unwrap();
    let instant =
        format!("<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'/></query>", ns::MUC_OWNER);
    assert_eq!(owner.iq("set", Some(room), &instant).await.unwrap().attr("type"), Some("result"));
    let join =
        format!("<presence from='bob@peer.test/a' to='{room}/bob'><x xmlns='{}'/></presence>", ns::MUC);
    let mut streams = Vec::new();
    for (domain, first, second) in [
        (NORTH, message("bob@peer.test", ALICE, "1", ""), message("bob@peer.test", ALICE, "2", "")),
        (
            "conference.north.test",
            join,
            message("bob@peer.test/a", room, "2", "").replace("'chat'", "'groupchat'"),
        ),
    ] {
        let mut stream = peer.call_as(PEER, domain, north.address(0)).await.unwrap();
        stream.send(ENABLE).await.unwrap();
        stream.recv().await.unwrap();
        send_counted(&mut stream, &first, 1).await;
        streams.push((stream, second));
    }
    owner.recv_until(|stanza| stanza.attr("from") == Some(&format!("{room}/bob"))).await.unwrap();
    north.nodes()[1..].iter().for_each(|node| node.pause().unwrap());
    for (stream, second) in &mut streams {
        stream.send(&format!("{second}{ASK}")).await.unwrap();
    }
    for (stream, second) in &mut streams {
        assert_eq!(stream.element().await.unwrap().attr("h"), Some("1"), "{second}");
        assert_eq!(stream.expect_stream_error().await.unwrap(), "system-shutdown");
    }
}
