//! The streams that a server opens: authentication, confirmations, and peers that are silent, slow or wrong.

use althing_proto::ns;
use althing_tests::client::{Client, Event, stanza_error};
use althing_tests::federation::{NORTH, Network, PEER, PeerStream, SOUTH, body_of, chat, server_and_peer};
use minidom::Element;

const BOB: &str = "bob@peer.test";
const DIALBACK: &str = "jabber:server:dialback";
const EXTERNAL: &str =
    "<mechanisms xmlns='urn:ietf:params:xml:ns:xmpp-sasl'><mechanism>EXTERNAL</mechanism></mechanisms>";
const REFUSAL: &str = "<failure xmlns='urn:ietf:params:xml:ns:xmpp-sasl'><not-authorized/></failure>";

async fn next_body(stream: &mut PeerStream) -> String {
    body_of(&stream.recv_until(|stanza| stanza.name() == "message").await.unwrap()).unwrap()
}

/// Reads the next element, which has to be `name`.
async fn expect(stream: &mut PeerStream, name: &str) -> Element {
    let element = stream.recv().await.unwrap();
    assert_eq!(element.name(), name, "{element:?}");
    element
}

async fn until_closed(stream: &mut PeerStream) {
    while matches!(stream.event().await.unwrap(), Event::Element(_)) {}
}

/// Waits for the error for a message, and returns its condition and its text.
async fn error_for(client: &mut Client, id: &str) -> String {
    let error = client.recv_until(|stanza| stanza.attr("id") == Some(id)).await.unwrap();
    let text =
        error.get_child("error", ns::CLIENT).and_then(|error| error.get_child("text", ns::STANZA_ERRORS));
    format!("{}: {}", stanza_error(&error).unwrap(), text.map(Element::text).unwrap_or_default())
}

#[tokio::test]
async fn dialback_follows_a_refused_certificate_and_its_key_can_be_verified() {
    let (north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&chat(BOB, "first")).await.unwrap();

    // This peer closes the stream after its refusal. The next connection does not try the certificate again.
    let mut stream = peer.accept_tls(EXTERNAL).await.unwrap();
    expect(&mut stream, "auth").await;
    stream.send(&format!("{REFUSAL}</stream:stream>")).await.unwrap();
    let mut stream = peer.accept_tls(EXTERNAL).await.unwrap();
    expect(&mut stream, "result").await;
    // An answer for another pair authenticates nothing.
    stream.send(&format!("<db:result from='{SOUTH}' to='{NORTH}' type='valid'/>")).await.unwrap();
    stream.send(&format!("<db:result from='{PEER}' to='{NORTH}' type='invalid'/>")).await.unwrap();
    assert!(stream.element().await.is_err(), "the stream has to end without a stanza");

    let mut stream = peer.accept_tls(EXTERNAL).await.unwrap();
    expect(&mut stream, "auth").await;
    stream.send(REFUSAL).await.unwrap();
    let request = expect(&mut stream, "result").await;
    assert!(request.has_ns(DIALBACK));
    let mut back = peer.call_tls(PEER, NORTH, north.address(0)).await.unwrap();
    for (id, verdict) in [(stream.id.as_str(), "valid"), ("another", "invalid")] {
        let question =
            format!("<db:verify from='{PEER}' to='{NORTH}' id='{id}'>{}</db:verify>", request.text());
        back.send(&question).await.unwrap();
        assert_eq!(expect(&mut back, "verify").await.attr("type"), Some(verdict));
    }
    stream.send(&format!("<db:result from='{PEER}' to='{NORTH}' type='valid'/>")).await.unwrap();
    assert_eq!(next_body(&mut stream).await, "first");
    north.until_metric("althing_s2s_streams{direction=\"out\"", |n| n == 1.0).await.unwrap();
}

#[tokio::test]
async fn any_answer_to_a_ping_confirms_what_was_before_it() {
    let (north, peer) = server_and_peer(1, "[federation]\nrequest_timeout_s = 3").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut back = peer.call(&north).await.unwrap();
    let refusal = |ping: &Element| {
        let [id, from] = ["id", "from"].map(|name| ping.attr(name).unwrap());
        let condition = format!("<service-unavailable xmlns='{}'/>", ns::STANZA_ERRORS);
        format!(
            "<iq type='error' id='{id}' from='{PEER}' to='{from}'><error type='cancel'>{condition}</error></iq>"
        )
    };
    alice.send(&chat(BOB, "confirmed")).await.unwrap();
    let mut stream = peer.accept().await.unwrap();
    assert_eq!(next_body(&mut stream).await, "confirmed");
    back.send(&refusal(&expect(&mut stream, "iq").await)).await.unwrap();

    // The answer to the peer's own ping is not followed by a ping.
    let ping =
        format!("<iq type='get' id='own' from='{PEER}' to='{NORTH}'><ping xmlns='{}'/></iq>", ns::PING);
    back.send(&ping).await.unwrap();
    assert_eq!(expect(&mut stream, "iq").await.attr("id"), Some("own"));
    alice.send(&chat(BOB, "unconfirmed")).await.unwrap();
    expect(&mut stream, "message").await;

    // The domain of a component confirms in the same way, although the component does not know the ping.
    let gateway = format!("gateway.{NORTH}");
    let mut gateway_back = peer.call_as(PEER, &gateway, north.address(0)).await.unwrap();
    gateway_back
        .send(&format!("<message from='{BOB}' to='nobody@{gateway}' id='lost'><body>.</body></message>"))
        .await
        .unwrap();
    let mut gateway_stream = peer.accept().await.unwrap();
    expect(&mut gateway_stream, "message").await;
    gateway_back.send(&refusal(&expect(&mut gateway_stream, "iq").await)).await.unwrap();

    until_closed(&mut stream).await;
    drop(stream);
    let mut stream = peer.accept().await.unwrap();
    assert_eq!(next_body(&mut stream).await, "unconfirmed");
    // "confirmed", the answer to the ping, and the error for the message to the gateway.
    north.until_metric("althing_s2s_outgoing_stanzas_total{outcome=\"sent\"", |n| n == 3.0).await.unwrap();

    // A peer that cannot answer pings, but answers the end tag, gets nothing twice.
    until_closed(&mut stream).await;
    stream.send("</stream:stream>").await.unwrap();
    alice.send(&chat(BOB, "next")).await.unwrap();
    assert_eq!(next_body(&mut peer.accept().await.unwrap()).await, "next");
}

#[tokio::test]
async fn acknowledgements_and_limits_of_the_peer_count() {
    let (north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let features = format!(
        "<sm xmlns='{}'/><limits xmlns='{}'><max-bytes>10000</max-bytes></limits>",
        ns::STREAM_MANAGEMENT,
        ns::STREAM_LIMITS
    );
    let accept = async || {
        let mut stream = peer.accept_offering(&features).await.unwrap();
        assert_eq!(expect(&mut stream, "enable").await.attr("resume"), None);
        stream.send(&format!("<enabled xmlns='{}'/>", ns::STREAM_MANAGEMENT)).await.unwrap();
        stream
    };
    let handled = |count: u32| format!("<a xmlns='{}' h='{count}'/>", ns::STREAM_MANAGEMENT);
    let large = format!("<message to='{BOB}' id='large'><body>{}</body></message>", "x".repeat(10_000));
    alice.send(&[chat(BOB, "one"), large, chat(BOB, "two")].concat()).await.unwrap();
    let mut stream = accept().await;
    assert_eq!([next_body(&mut stream).await, next_body(&mut stream).await], ["one", "two"]);
    assert!(error_for(&mut alice, "large").await.contains("10000"));

    // A slow peer has handled only one stanza, and is asked again. A count above two ends the stream, and confirms nothing.
    stream.send(&handled(1)).await.unwrap();
    expect(&mut stream, "r").await;
    stream.send(&handled(3)).await.unwrap();
    assert_eq!(stream.expect_stream_error().await.unwrap(), "undefined-condition");
    assert_eq!(next_body(&mut accept().await).await, "two");
}

#[tokio::test]
async fn senders_learn_why_a_silent_or_wrong_server_gets_nothing() {
    let domains = [NORTH, "silent.test", "plain.test", "wrong.test"].map(|domain| (domain, 1));
    let network = Network::new(&domains).unwrap();
    network.certify("wrong.test", "other.test", true).unwrap();
    let overlay = "[federation]\nconnect_timeout_s = 2\nmessage_timeout_s = 4";
    let north = network.start(NORTH, overlay).await.unwrap();
    let _silent = network.peer("silent.test").await.unwrap();
    let (plain, wrong) =
        (network.peer("plain.test").await.unwrap(), network.peer("wrong.test").await.unwrap());
    tokio::spawn(async move {
        while let Ok(mut stream) = plain.accept_tcp().await {
            // The offer must not be used without TLS.
            if stream.answer(EXTERNAL).await.is_ok() && stream.element().await.is_ok() {
                let _ = stream.send(&format!("<success xmlns='{}'/>", ns::SASL)).await;
            }
        }
    });
    tokio::spawn(async move {
        loop {
            let _ = wrong.accept().await;
        }
    });
    let cases = [
        ("silent", "while waiting for the stream header"),
        ("plain", "did not start TLS"),
        ("wrong", "the certificate is not for wrong.test"),
    ];
    let mut senders = Vec::new();
    for (name, _) in cases {
        let mut sender = north.online(0, name).await.unwrap();
        sender.send(&chat(&format!("bob@{name}.test"), name)).await.unwrap();
        senders.push(sender);
    }
    for ((name, reason), sender) in cases.into_iter().zip(&mut senders) {
        let error = error_for(sender, name).await;
        assert!(error.starts_with("remote-server-") && error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_silent_target_does_not_use_up_the_time_and_an_exception_accepts_any_certificate() {
    let network = Network::new(&[(NORTH, 1), (PEER, 1), ("silent.test", 1)]).unwrap();
    network.certify(PEER, "other.test", false).unwrap();
    let [first, second] = ["silent.test", PEER].map(|domain| network.addresses(domain).unwrap()[0]);
    let overlay = format!(
        "[federation]\nconnect_timeout_s = 8\ninsecure_domains = ['{PEER}']\n\
         hosts = ['{PEER}={first}:5269', '{PEER}={second}:5269']"
    );
    let north = network.start(NORTH, &overlay).await.unwrap();
    let (silent, peer) = (network.peer("silent.test").await.unwrap(), network.peer(PEER).await.unwrap());
    let mut alice = north.online(0, "alice").await.unwrap();
    alice.send(&chat(BOB, "hello")).await.unwrap();
    let _held = silent.accept_tcp().await.unwrap();
    assert_eq!(next_body(&mut peer.accept().await.unwrap()).await, "hello");
}
