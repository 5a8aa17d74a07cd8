//! Stanzas for other servers: their order, the outbox, errors for their senders, and the node that sends.

use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::{Client, Security, stanza_error};
use althing_tests::cluster::{LONG_LEASES, SHORT_TIMES};
use althing_tests::component;
use althing_tests::federation::{
    NORTH, Network, PEER, Peer, REFUSED, SOUTH, Server, body_of, chat, server_and_peer, two_servers,
};
use althing_tests::login::bind;
use althing_tests::tls::Versions;
use minidom::Element;
use serde_json::Value;

const BOB: &str = "bob@south.test/test";
const TIMEOUT: Duration = Duration::from_mins(1);
const SM: &str = "urn:xmpp:sm:3";

/// A stanza with this id: a stored message or one of three kinds that are not stored.
fn mixed(to: &str, id: &str, index: usize) -> String {
    match index % 7 {
        1 => format!(
            "<message type='chat' to='{to}' id='{id}'><paused xmlns='{}'/></message>",
            ns::CHAT_STATES
        ),
        3 => format!("<iq type='result' to='{to}' id='{id}'/>"),
        4 => format!("<message type='headline' to='{to}' id='{id}'><body>news</body></message>"),
        _ => chat(to, id),
    }
}

/// The condition and the text of the error for a stanza.
pub(crate) async fn error_for(client: &mut Client, id: &str) -> String {
    let error = client.recv_until(|stanza| stanza.attr("id") == Some(id)).await.unwrap();
    let text =
        error.get_child("error", ns::CLIENT).and_then(|error| error.get_child("text", ns::STANZA_ERRORS));
    format!("{}: {}", stanza_error(&error).unwrap(), text.map(Element::text).unwrap_or_default())
}

pub(crate) async fn next_body(client: &mut Client) -> String {
    body_of(&client.recv_until(|stanza| body_of(stanza).is_some()).await.unwrap()).unwrap()
}

async fn anonymous_client(server: &Server) -> Client {
    let (mut stream, _) = Client::open(&server.endpoint(0), Security::StartTls, Versions::Any).await.unwrap();
    stream.send(&format!("<auth xmlns='{}' mechanism='ANONYMOUS'/>", ns::SASL)).await.unwrap();
    assert!(stream.element().await.unwrap().is("success", ns::SASL));
    stream.restart().await.unwrap();
    let jid = bind(&mut stream, None).await.unwrap();
    stream.bound(jid)
}

/// The link of [`NORTH`] itself in a report, not those of its services.
fn own_link(report: &Value) -> Value {
    let mut links = report["links"].as_array().unwrap().iter();
    links.find(|link| link["local"] == NORTH).cloned().unwrap_or_default()
}

/// Waits until `althing servers --json` has a link to `domain` that `is_wanted` accepts; `null` stands for none.
pub(crate) async fn until_link(
    server: &Server,
    index: usize,
    domain: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let (status, output) = server.node(index).run(&["servers", domain, "--json"]).await.unwrap();
        if let (0, Ok(report)) = (status, serde_json::from_str::<Value>(&output))
            && let link = own_link(&report)
            && is_wanted(&link)
        {
            return link;
        }
        assert!(tokio::time::Instant::now() < deadline, "{output}\n{}", server.node(index).log_end());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The index of the node that sends to [`SOUTH`] over an open stream, with an empty outbox.
async fn sending_node(server: &Server, asked: usize) -> usize {
    let link =
        until_link(server, asked, SOUTH, |link| link["outgoing"].is_object() && link["stored"] == 0).await;
    link["node"].as_str().unwrap().trim_start_matches("node-").parse().unwrap()
}

#[tokio::test]
async fn stored_and_other_stanzas_keep_their_order_from_every_node() {
    const COUNT: usize = 70;
    let (north, peer) = server_and_peer(3, LONG_LEASES).await.unwrap();
    let mut clients = Vec::new();
    for index in 0..3 {
        clients.push(north.online(index, &format!("user{index}")).await.unwrap());
    }
    for (user, client) in clients.iter_mut().enumerate() {
        let stanzas = (0..COUNT).map(|index| mixed("bob@peer.test/r", &format!("u{user}-{index}"), index));
        client.send(&stanzas.collect::<String>()).await.unwrap();
    }
    let (mut stream, mut back) = (peer.accept().await.unwrap(), peer.call(&north).await.unwrap());
    let mut next = [0; 3];
    while next != [COUNT; 3] {
        let stanza =
            stream.recv_confirming(&mut back, |stanza| stanza.attr("to") != Some(PEER)).await.unwrap();
        let (user, index) = stanza.attr("id").unwrap().trim_start_matches('u').split_once('-').unwrap();
        let expected = &mut next[user.parse::<usize>().unwrap()];
        assert_eq!(index, expected.to_string(), "{stanza:?}");
        *expected += 1;
    }
    let confirming = stream.recv_confirming(&mut back, |_| false);
    let is_done = |link: &Value| link["stored"] == 0 && link["unstored"] == 0 && link["outgoing"].is_object();
    tokio::select! {
        ended = confirming => panic!("{ended:?}"),
        link = until_link(&north, 1, PEER, is_done) => assert_eq!(link["incoming"].as_array().unwrap().len(), 1),
    }
    // One stream serves the pair.
    north.until_metric("althing_s2s_connection_attempts_total", |n| n == 1.0).await.unwrap();
}

/// Promise 10.
#[tokio::test]
async fn acknowledged_messages_wait_for_the_other_server_across_a_crash() {
    let network = Network::new(&[(NORTH, 1), (SOUTH, 1)]).unwrap();
    let mut north = network.start(NORTH, "[federation]\nidle_timeout_s = 1").await.unwrap();
    let mut south = network.start(SOUTH, "").await.unwrap();
    south.register("bob").await.unwrap();
    south.kill_all().unwrap();

    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&format!("<enable xmlns='{SM}' resume='true'/>")).await.unwrap();
    let text = "x".repeat(260_000);
    let large = format!("<message type='chat' to='{BOB}'><body>{text}</body></message>");
    let subscribe = "<presence type='subscribe' to='bob@south.test'/>";
    alice.send(&[chat(BOB, "first"), large, subscribe.to_owned(), chat(BOB, "last")].concat()).await.unwrap();
    alice.send(&format!("<r xmlns='{SM}'/>")).await.unwrap();
    alice.recv_until(|element| element.is("a", SM) && element.attr("h") == Some("4")).await.unwrap();
    north.kill_all().unwrap();

    north.start_all().await.unwrap();
    until_link(&north, 0, SOUTH, |link| link["stored"] == 4 && link["failure"].is_string()).await;
    south.start_all().await.unwrap();
    // The idle stream is closed, and nothing of the pair stays.
    until_link(&north, 0, SOUTH, |link| link["stored"] != 4 && link["node"].is_null()).await;
    let mut bob = south.connect(0, "bob", "test").await.unwrap();
    bob.send("<presence/>").await.unwrap();
    let (mut bodies, mut is_asked) = (Vec::new(), false);
    while bodies.len() < 3 || !is_asked {
        let stanza = bob.recv().await.unwrap();
        is_asked |= stanza.attr("type") == Some("subscribe");
        bodies.extend(body_of(&stanza));
    }
    assert_eq!(bodies, ["first", text.as_str(), "last"]);
    north.until_metric("althing_s2s_outgoing_stanzas_total{outcome=\"sent\"", |n| n == 4.0).await.unwrap();
}

/// Without its entry in `federation.hosts`, the domain has no permitted address, as if DNS had none.
#[tokio::test]
async fn a_domain_that_loses_its_address_in_an_outage_keeps_its_outbox() {
    let network = Network::new(&[(NORTH, 1), (REFUSED, 1)]).unwrap();
    let domain = network.addresses(REFUSED).unwrap()[0].to_string();
    let mut north =
        network.start(NORTH, &format!("[federation]\nhosts = ['{domain}={domain}:5269']")).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&chat(&format!("bob@{domain}"), "waits")).await.unwrap();
    until_link(&north, 0, &domain, |link| link["failure"].is_string()).await;
    north.reconfigure("[federation]\nhosts = []").unwrap();
    assert_eq!(north.node(0).reload().await.unwrap().0, 0);
    let has_no_address =
        |link: &Value| link["failure"].as_str().is_some_and(|text| text.contains("no public address"));
    until_link(&north, 0, &domain, has_no_address).await;
    // Only a sender that has kept the message tries again.
    while north.metric("althing_s2s_connection_attempts_total{outcome=\"forbidden\"").await < 2.0 {
        assert_eq!(until_link(&north, 0, &domain, |_| true).await["stored"], 1);
        tokio::time::sleep(Duration::from_millis(250)).await;
    }

    north.reconfigure(&format!("[federation]\nblock = ['{domain}']")).unwrap();
    assert_eq!(north.node(0).reload().await.unwrap().0, 0);
    assert!(error_for(&mut alice, "waits").await.contains("does not federate"));
}

#[tokio::test]
async fn senders_learn_why_their_stanzas_have_not_arrived() {
    let overlay = "[federation]\nrequest_timeout_s = 1\nmessage_timeout_s = 3\noutbox_messages_per_sender = 2\n\
                   block = [\"blocked.test\"]\n[auth]\nanonymous_hosts = [\"north.test\"]";
    let (mut north, _peer) = server_and_peer(1, overlay).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let to = format!("bob@{REFUSED}");
    alice.send(&chat("bob@rooms.blocked.test", "blocked")).await.unwrap();
    assert!(error_for(&mut alice, "blocked").await.starts_with("not-allowed"));
    // A permanent failure needs no timeout: loopback addresses are no permitted targets.
    alice.send(&chat(&format!("bob@{}", north.address(0).ip()), "private")).await.unwrap();
    assert!(error_for(&mut alice, "private").await.starts_with("remote-server-not-found"));
    north
        .until_metric("althing_s2s_connection_attempts_total{outcome=\"forbidden\"", |n| n == 1.0)
        .await
        .unwrap();
    let mut visitor = anonymous_client(&north).await;
    visitor.send(&chat(&to, "anonymous")).await.unwrap();
    assert!(error_for(&mut visitor, "anonymous").await.starts_with("not-allowed: anonymous users"));
    let mut gateway = component::attach(&north.endpoint(0), "gateway.north.test").await.unwrap();
    let message =
        format!("<message from='bot@gateway.north.test' to='{to}' id='bot'><body>hi</body></message>");
    gateway.send(&message).await.unwrap();
    // Each `<` takes four bytes on the stream.
    let body = format!("<![CDATA[{}]]>", "<".repeat(200_000));
    alice.send(&format!("<message to='{to}' id='large'><body>{body}</body></message>")).await.unwrap();
    assert!(error_for(&mut alice, "large").await.starts_with("policy-violation"));

    let request = format!("<iq type='get' to='{REFUSED}' id='request'><ping xmlns='{}'/></iq>", ns::PING);
    alice.send(&[chat(&to, "one"), chat(&to, "two"), chat(&to, "three"), request].concat()).await.unwrap();
    assert!(error_for(&mut alice, "three").await.starts_with("resource-constraint: too many stanzas"));
    for id in ["request", "one", "two"] {
        let error = error_for(&mut alice, id).await;
        assert!(error.starts_with("remote-server-timeout: refused.test cannot be reached: "), "{error}");
    }

    let error = gateway.element().await.unwrap();
    assert_eq!((error.attr("id"), error.attr("type")), (Some("bot"), Some("error")));

    // The error waits for a sender that has left, also across a crash.
    alice.send(&chat(&to, "absent")).await.unwrap();
    alice.ping().await.unwrap();
    alice.close().await.unwrap();
    until_link(&north, 0, REFUSED, |link| link["stored"] == 0).await;
    north.kill_all().unwrap();
    north.start_all().await.unwrap();
    let mut alice = north.connect(0, "alice", "other").await.unwrap();
    alice.send("<presence/>").await.unwrap();
    assert!(error_for(&mut alice, "absent").await.starts_with("remote-server-timeout"));
}

/// Sends stanzas on a new stream, and waits for the acknowledgement of `count`.
async fn send_acknowledged(peer: &Peer, server: &Server, stanzas: &str, count: &str) {
    let mut stream = peer.call(server).await.unwrap();
    stream.send(&format!("<enable xmlns='{SM}'/>{stanzas}<r xmlns='{SM}'/>")).await.unwrap();
    stream.recv_until(|answer| answer.attr("h") == Some(count)).await.unwrap();
}

#[tokio::test]
async fn the_error_for_a_refused_message_survives_a_crash_of_either_server() {
    let (mut north, peer) = server_and_peer(1, "[offline]\nmessages = 2").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&["sent", "long"].map(|id| chat("bob@peer.test", id)).concat()).await.unwrap();
    alice.ping().await.unwrap();
    alice.close().await.unwrap();
    // A session ends a moment after its stream, and until then the errors would be addressed to it.
    north.node(0).until_metric("althing_sessions", |sessions| sessions == 0.0).await.unwrap();
    let error = |id: &str| {
        format!(
            "<message type='error' from='bob@peer.test' to='alice@north.test/test' id='{id}'>\
             <error type='wait'><resource-constraint xmlns='{}'/></error></message>",
            ns::STANZA_ERRORS
        )
    };
    send_acknowledged(&peer, &north, &["never sent", "sent", "sent"].map(error).concat(), "3").await;
    let with_original =
        error("long").replace("<error ", &format!("<body>{}</body><error ", "x".repeat(3_000)));
    send_acknowledged(&peer, &north, &with_original, "1").await;

    // Carol's inbox is full before the last message. The peer does not answer the stream for the errors yet.
    north.register("carol").await.unwrap();
    let message =
        |id: &str| chat("carol@north.test", id).replace("<message ", "<message from='bob@peer.test/a' ");
    send_acknowledged(&peer, &north, &["1", "2", "3"].map(message).concat(), "3").await;
    north.kill_all().unwrap();
    north.start_all().await.unwrap();

    let mut alice = north.connect(0, "alice", "other").await.unwrap();
    alice.send("<presence/>").await.unwrap();
    let first = alice.recv_until(|stanza| stanza.name() == "message").await.unwrap();
    assert_eq!((first.attr("id"), first.attr("type")), (Some("sent"), Some("error")));
    assert_eq!(error_for(&mut alice, "long").await, "resource-constraint: ");
    // The connection of the killed process comes first.
    let mut back = match peer.accept().await {
        Ok(stream) => stream,
        Err(_) => peer.accept().await.unwrap(),
    };
    let refusal = back.recv_until(|stanza| stanza.attr("id") == Some("3")).await.unwrap();
    assert_eq!(stanza_error(&refusal).unwrap(), "resource-constraint");
}

#[tokio::test]
async fn a_repeated_message_of_a_remote_room_is_shown_once_and_its_history_again() {
    let (north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let message = |(id, more): (&str, &str)| {
        format!(
            "<message type='groupchat' from='room@peer.test/bob' to='alice@north.test/test'><body>{id}</body>\
             <stanza-id xmlns='{}' by='room@peer.test' id='{id}'/>{more}</message>",
            ns::STANZA_ID
        )
    };
    let delay = "<delay xmlns='urn:xmpp:delay' from='room@peer.test' stamp='2001-01-01T00:00:00Z'/>";
    send_acknowledged(&peer, &north, &[("1", ""), ("2", "")].map(message).concat(), "2").await;
    send_acknowledged(&peer, &north, &[("2", ""), ("3", ""), ("1", delay)].map(message).concat(), "3").await;
    for body in ["1", "2", "3", "1"] {
        assert_eq!(next_body(&mut alice).await, body);
    }
}

/// Sends numbered messages until `event` is over. Returns their number.
async fn send_during(client: &mut Client, first: usize, event: impl Future<Output = ()>) -> usize {
    let (mut event, mut pace) = (Box::pin(event), tokio::time::interval(Duration::from_millis(20)));
    for index in first..=usize::MAX {
        tokio::select! {
            () = &mut event => return index,
            _ = pace.tick() => {}
        }
        client.send(&chat(BOB, &index.to_string())).await.unwrap();
    }
    first
}

#[tokio::test]
async fn slow_a_planned_move_of_the_sender_repeats_nothing_and_a_crash_loses_nothing() {
    let (mut north, south) = two_servers(3, 1, SHORT_TIMES).await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    bob.set_timeout(TIMEOUT);
    north.online(0, "first").await.unwrap().send(&chat(BOB, "hello")).await.unwrap();
    assert_eq!(next_body(&mut bob).await, "hello");
    let host = sending_node(&north, 0).await;
    let other = (host + 1) % 3;
    let mut alice = north.online(other, "alice").await.unwrap();
    alice.set_timeout(TIMEOUT);

    // The pair leaves its node and returns, once by a stop and once by a drain.
    let mut sent = 0;
    for is_drained in [false, true] {
        let moves = async {
            if is_drained {
                let (status, output) = north.node(host).run(&["drain"]).await.unwrap();
                assert_eq!(status, 0, "{output}");
            }
            assert!(north.node_mut(host).terminate().await.unwrap());
            north.start_all().await.unwrap();
            let name = format!("node-{host}");
            until_link(&north, other, SOUTH, |link| link["outgoing"]["node"] == *name).await;
        };
        let count = send_during(&mut alice, sent, moves).await;
        for index in sent..count {
            assert_eq!(next_body(&mut bob).await, index.to_string());
        }
        sent = count;
    }

    let crash = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        north.node_mut(host).kill().unwrap();
        let name = format!("node-{host}");
        until_link(&north, other, SOUTH, |link| link["outgoing"].is_object() && link["node"] != *name).await;
    };
    let count = send_during(&mut alice, sent, crash).await;
    while sent < count {
        let index: usize = next_body(&mut bob).await.parse().unwrap();
        assert!(index <= sent, "{index} has come before {sent}");
        sent = sent.max(index + 1);
    }
    assert_ne!(sending_node(&north, other).await, host);
}
