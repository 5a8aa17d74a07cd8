//! Personal eventing, publish-subscribe, push and other requests between servers.

use minidom::Element;

use althing_proto::disco::{Identity, Info};
use althing_proto::ns;
use althing_tests::client::{Client, stanza_error};
use althing_tests::federation::{
    NORTH, PEER, PeerStream, REFUSED, Server, befriend, body_of, chat, server_and_peer, two_servers,
};

const DEVICES: &str = "eu.siacs.conversations.axolotl.devicelist";
const ALICE: &str = "alice@north.test";
const ROMEO: &str = "romeo@peer.test";

/// A client that wants to hear of `nodes`.
fn software(nodes: &[&str]) -> Info {
    let features = nodes.iter().map(|node| format!("{node}+notify")).collect();
    Info { identities: vec![Identity::new("client", "phone")], features, ..Info::default() }
}

fn capabilities(info: &Info) -> String {
    format!("<c xmlns='{}' hash='sha-1' node='urn:test' ver='{}'/>", ns::CAPS, info.verification())
}

fn is_query(stanza: &Element) -> bool {
    stanza.attr("type") == Some("get") && stanza.has_child("query", ns::DISCO_INFO)
}

/// The answer to a request, without the sender's address if `is_client`.
fn answer(request: &Element, kind: &str, payload: &str, is_client: bool) -> String {
    let [id, from, to] = ["id", "from", "to"].map(|name| request.attr(name).unwrap());
    let sender = if is_client { String::new() } else { format!(" from='{to}'") };
    format!("<iq type='{kind}' id='{id}' to='{from}'{sender}>{payload}</iq>")
}

fn description(query: &Element, info: &Info, is_client: bool) -> String {
    let node = query.get_child("query", ns::DISCO_INFO).unwrap().attr("node");
    answer(query, "result", &String::from(&info.to_element(node)), is_client)
}

/// The id of the item in a notification.
fn item_of(stanza: &Element) -> Option<&str> {
    stanza.get_child("event", ns::PUBSUB_EVENT)?.children().next()?.children().next()?.attr("id")
}

fn pubsub(request: &str) -> String {
    format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB)
}

fn publication(node: &str, id: &str, text: &str) -> String {
    pubsub(&format!("<publish node='{node}'><item id='{id}'><x xmlns='urn:test'>{text}</x></item></publish>"))
}

async fn ask(client: &mut Client, kind: &str, to: Option<&str>, payload: &str) -> Element {
    let answer = client.iq(kind, to, payload).await.unwrap();
    assert_eq!(answer.attr("type"), Some("result"), "{answer:?}");
    answer
}

async fn publish(client: &mut Client, node: &str, id: &str) {
    ask(client, "set", None, &publication(node, id, "")).await;
}

/// The streams of the scripted peer.
struct Streams {
    to_server: PeerStream,
    from_server: PeerStream,
}

impl Streams {
    async fn send(&mut self, xml: &str) {
        self.to_server.send(xml).await.unwrap();
    }

    async fn until(&mut self, wanted: impl Fn(&Element) -> bool) -> Element {
        self.from_server.recv_confirming(&mut self.to_server, wanted).await.unwrap()
    }

    /// The next message or query for capabilities.
    async fn next(&mut self) -> Element {
        self.until(|stanza| stanza.name() == "message" || is_query(stanza)).await
    }

    /// Asserts that the next ones are these notifications, as "item receiver", in any order.
    async fn expect(&mut self, expected: &[&str]) {
        let mut found = Vec::new();
        for _ in expected {
            let stanza = self.next().await;
            assert_eq!(stanza.attr("from"), Some(ALICE));
            assert!(!String::from(&stanza).contains("urn:althing"), "{stanza:?}");
            let to = stanza.attr("to").unwrap().replace(ROMEO, "romeo");
            found.push(format!("{} {to}", item_of(&stanza).unwrap_or("query")));
        }
        found.sort();
        assert_eq!(found, expected);
    }

    async fn arrive(&mut self, from: &str, info: &Info) {
        self.send(&format!("<presence from='{from}' to='{ALICE}'>{}</presence>", capabilities(info))).await;
    }
}

#[tokio::test]
async fn clients_of_another_server_get_what_they_ask_for_from_any_node() {
    let (north, peer) = server_and_peer(3, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    for (node, id) in [("tune", "tune1"), ("mood", "mood1"), (DEVICES, "devices1")] {
        publish(&mut alice, node, id).await;
    }
    let mut to_server = peer.call_as(PEER, NORTH, north.address(1)).await.unwrap();
    to_server.send(&format!("<presence type='subscribe' from='{ROMEO}' to='{ALICE}'/>")).await.unwrap();
    alice.recv_until(|stanza| stanza.attr("type") == Some("subscribe")).await.unwrap();
    alice.send(&format!("<presence type='subscribed' to='{ROMEO}'/>")).await.unwrap();
    let mut streams = Streams { to_server, from_server: peer.accept().await.unwrap() };

    // Without presence of the contact, the bare JID gets the device list at once and at each login, and all changes.
    streams.expect(&["devices1 romeo"]).await;
    streams.send(&format!("<presence type='probe' from='{ROMEO}' to='{ALICE}'/>")).await;
    streams.expect(&["devices1 romeo"]).await;
    publish(&mut alice, "mood", "mood2").await;
    streams.expect(&["mood2 romeo"]).await;
    streams.send(&format!("<presence type='subscribe' from='stranger@peer.test' to='{ALICE}'/>")).await;
    alice.recv_until(|stanza| stanza.attr("type") == Some("subscribe")).await.unwrap();
    alice.close().await.unwrap();

    // The owner is offline. A stranger is not asked, and an answer that does not match the hash counts only for its sender.
    let phone = software(&["tune", DEVICES]);
    streams.arrive("stranger@peer.test/x", &phone).await;
    streams.arrive(&format!("{ROMEO}/liar"), &phone).await;
    let query = streams.next().await;
    assert_eq!(query.attr("to"), Some("romeo@peer.test/liar"));
    streams.send(&description(&query, &software(&["mood"]), false)).await;
    streams.expect(&["mood2 romeo/liar"]).await;
    streams.arrive(&format!("{ROMEO}/phone"), &phone).await;
    let query = streams.next().await;
    assert!(is_query(&query), "{query:?}");
    let mut other_node = peer.call_as(PEER, NORTH, north.address(2)).await.unwrap();
    other_node.send(&description(&query, &phone, false)).await.unwrap();
    streams.expect(&["devices1 romeo/phone", "tune1 romeo/phone"]).await;
    streams.arrive(&format!("{ROMEO}/tablet"), &phone).await;
    streams.expect(&["devices1 romeo/tablet", "tune1 romeo/tablet"]).await;

    // Another node publishes. A change of the status is no login.
    streams.arrive(&format!("{ROMEO}/phone"), &phone).await;
    let mut alice = north.connect(2, "alice", "other").await.unwrap();
    publish(&mut alice, "unwanted", "unwanted1").await;
    publish(&mut alice, "tune", "tune2").await;
    streams.expect(&["tune2 romeo/phone", "tune2 romeo/tablet"]).await;
    publish(&mut alice, DEVICES, "devices2").await;
    streams.expect(&["devices2 romeo"]).await;
    streams.send(&format!("<presence type='unavailable' from='{ROMEO}/phone' to='{ALICE}'/>")).await;
    streams.arrive(&format!("{ROMEO}/phone"), &phone).await;
    streams.expect(&["devices2 romeo/phone", "tune2 romeo/phone"]).await;

    // Blocked clients get nothing, also not by the bare JID.
    let block = |jid: &str| format!("<block xmlns='{}'><item jid='{jid}'/></block>", ns::BLOCKING);
    ask(&mut alice, "set", None, &block("romeo@peer.test/tablet")).await;
    publish(&mut alice, DEVICES, "devices3").await;
    streams.expect(&["devices3 romeo/phone"]).await;
    ask(&mut alice, "set", None, &block(ROMEO)).await;
    publish(&mut alice, DEVICES, "devices4").await;
    alice.send(&chat("other@peer.test", "end")).await.unwrap();
    assert_eq!(body_of(&streams.next().await).as_deref(), Some("end"));
}

/// Answers queries for capabilities until the notification of this item arrives.
async fn until_notified(client: &mut Client, info: &Info, item: &str) -> Element {
    loop {
        let stanza = client.recv().await.unwrap();
        if is_query(&stanza) {
            client.send(&description(&stanza, info, true)).await.unwrap();
        } else if item_of(&stanza) == Some(item) {
            return stanza;
        }
    }
}

#[tokio::test]
async fn users_of_another_server_get_what_is_published_and_no_service_of_local_users() {
    let overlay = "[search]\nenabled = true\n[upload]\nurl = \"https://upload.test\"\n[pubsub]\nsubscriptions = 12\n\
                   [[services.external]]\ntype = \"stun\"\nhost = \"stun.test\"\n";
    let (north, south) = two_servers(1, 1, overlay).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    let last = format!("<query xmlns='{}'/>", ns::LAST);
    let items = |node: &str| pubsub(&format!("<items node='{node}'/>"));

    // Strangers read keys and the vCard.
    let open = |node: &str| {
        let field = |var: &str, value: &str| format!("<field var='{var}'><value>{value}</value></field>");
        let fields = field("FORM_TYPE", "http://jabber.org/protocol/pubsub#node_config")
            + &field("pubsub#access_model", "open")
            + &field("pubsub#max_items", "9");
        pubsub(&format!(
            "<create node='{node}'/><configure><x xmlns='jabber:x:data' type='submit'>{fields}</x></configure>"
        ))
    };
    ask(&mut alice, "set", None, &open("keys")).await;
    for number in 0..6 {
        ask(&mut alice, "set", None, &publication("keys", &format!("key{number}"), &"k".repeat(90_000)))
            .await;
    }
    publish(&mut alice, "tune", "tune1").await;
    ask(&mut alice, "set", None, "<vCard xmlns='vcard-temp'><FN>Alice</FN></vCard>").await;
    let keys = String::from(&ask(&mut bob, "get", Some(ALICE), &items("keys")).await);
    assert!(
        keys.contains("key0") && keys.contains(ns::RSM),
        "an answer that other servers would refuse has pages"
    );
    let vcard = ask(&mut bob, "get", Some(ALICE), "<vCard xmlns='vcard-temp'/>").await;
    assert!(String::from(&vcard).contains("Alice"));

    let (service, empty) =
        ("pubsub.north.test", |name: &str, namespace: &str| format!("<{name} xmlns='{namespace}'/>"));
    let slot = format!("<request xmlns='{}' filename='a' size='1'/>", ns::UPLOAD);
    let command =
        format!("<command xmlns='{}' node='http://jabber.org/protocol/admin#add-user'/>", ns::COMMANDS);
    let account = format!(
        "<query xmlns='{}'><username>x</username><password>secret word</password></query>",
        ns::REGISTER
    );
    for (kind, to, payload, condition) in [
        ("get", ALICE, items("tune"), "item-not-found"),
        ("get", ALICE, last.clone(), "forbidden"),
        ("get", ALICE, empty("query", ns::DISCO_INFO), "service-unavailable"),
        ("set", ALICE, publication("keys", "forged", ""), "forbidden"),
        ("set", ALICE, publication("new", "forged", ""), "item-not-found"),
        ("set", ALICE, empty("vCard", ns::VCARD), "forbidden"),
        ("get", ALICE, empty("query", ns::ROSTER), "forbidden"),
        ("set", ALICE, empty("query", ns::MAM), "forbidden"),
        ("get", ALICE, format!("<query xmlns='{}'><x xmlns='urn:test'/></query>", ns::PRIVATE), "forbidden"),
        ("set", ALICE, "<enable xmlns='urn:xmpp:push:0' jid='south.test'/>".to_owned(), "forbidden"),
        ("get", NORTH, empty("query", ns::SEARCH), "forbidden"),
        ("get", NORTH, empty("query", ns::STATS), "forbidden"),
        ("get", NORTH, empty("services", ns::EXTERNAL_SERVICES), "forbidden"),
        ("set", NORTH, command, "forbidden"),
        ("set", NORTH, account, "service-unavailable"),
        ("get", "upload.north.test", slot, "forbidden"),
        ("set", service, open("mine"), "forbidden"),
        ("set", service, publication("mine", "forged", ""), "item-not-found"),
    ] {
        let answer = bob.iq(kind, Some(to), &payload).await.unwrap();
        assert_eq!(stanza_error(&answer).ok().as_deref(), Some(condition), "{payload}: {answer:?}");
    }
    let addresses =
        format!("<addresses xmlns='{}'><address type='to' jid='{ALICE}'/></addresses>", ns::ADDRESS);
    bob.send(&format!("<message to='{NORTH}' id='many'>{addresses}<body>spam</body></message>"))
        .await
        .unwrap();
    let refusal = bob.recv_until(|stanza| stanza.attr("id") == Some("many")).await.unwrap();
    assert_eq!(stanza_error(&refusal).unwrap(), "forbidden");

    // Subscribers of the service get its events, and leave room for local users.
    ask(&mut alice, "set", Some(service), &open("news")).await;
    let subscription = |jid: &str| pubsub(&format!("<subscribe node='news' jid='{jid}'/>"));
    ask(&mut bob, "set", Some(service), &subscription("bob@south.test")).await;
    for number in 0..8 {
        ask(&mut bob, "set", Some(service), &subscription(&format!("bob@south.test/{number}"))).await;
    }
    let refusal = bob.iq("set", Some(service), &subscription("bob@south.test/more")).await.unwrap();
    assert_eq!(stanza_error(&refusal).unwrap(), "policy-violation");
    ask(&mut alice, "set", Some(service), &subscription(ALICE)).await;
    ask(&mut alice, "set", Some(service), &publication("news", "news1", "")).await;
    let phone = software(&["tune", DEVICES]);
    assert_eq!(until_notified(&mut bob, &phone, "news1").await.attr("from"), Some(service));

    // The server of a contact asks the client for its capabilities, and notifies it by its full and its bare JID.
    befriend(&mut alice, &mut bob).await.unwrap();
    ask(&mut bob, "get", Some(ALICE), &last).await;
    ask(&mut bob, "get", Some(ALICE), &empty("query", ns::DISCO_INFO)).await;
    bob.send(&format!("<presence>{}</presence>", capabilities(&phone))).await.unwrap();
    assert_eq!(until_notified(&mut bob, &phone, "tune1").await.attr("to"), Some("bob@south.test/test"));
    publish(&mut alice, "tune", "tune2").await;
    until_notified(&mut bob, &phone, "tune2").await;
    publish(&mut alice, DEVICES, "devices1").await;
    assert_eq!(until_notified(&mut bob, &phone, "devices1").await.attr("from"), Some(ALICE));
}

async fn until_pushed(server: &Server, outcome: &str, count: f64) {
    let series = format!("althing_push_total{{outcome=\"{outcome}\"");
    server.until_metric(&series, |n| n >= count).await.unwrap();
}

#[tokio::test]
async fn only_an_unknown_node_ends_the_registration_of_a_remote_push_service() {
    let overlay = "[federation]\nrequest_timeout_s = 2\nblock = [\"blocked.test\"]\n";
    let (north, peer) = server_and_peer(1, overlay).await.unwrap();
    let mut bob = north.online(0, "bob").await.unwrap();
    let enable = |service: &str| format!("<enable xmlns='urn:xmpp:push:0' jid='{service}' node='phone'/>");
    for (user, service) in [("alice", PEER), ("carol", REFUSED)] {
        north.register(user).await.unwrap();
        let mut client = north.connect(0, user, "phone").await.unwrap();
        let refusal = client.iq("set", None, &enable("blocked.test")).await.unwrap();
        assert_eq!(stanza_error(&refusal).unwrap(), "remote-server-not-found");
        ask(&mut client, "set", None, &enable(service)).await;
        client.close().await.unwrap();
    }
    bob.send(&chat("carol@north.test", "first")).await.unwrap();
    bob.send(&chat(ALICE, "first")).await.unwrap();
    let mut streams =
        Streams { from_server: peer.accept().await.unwrap(), to_server: peer.call(&north).await.unwrap() };
    let is_push = |stanza: &Element| stanza.has_child("pubsub", ns::PUBSUB);
    let error = |kind: &str, name: &str| {
        format!("<error type='{kind}'><{name} xmlns='{}'/></error>", ns::STANZA_ERRORS)
    };
    let failures = [
        ("cancel", "remote-server-not-found"),
        ("wait", "remote-server-timeout"),
        ("cancel", "policy-violation"),
        ("cancel", "bad-request"),
    ];
    for (kind, name) in failures.repeat(3) {
        let push = streams.until(is_push).await;
        assert_eq!((push.attr("from"), push.attr("to")), (Some(NORTH), Some(PEER)));
        streams.send(&answer(&push, "error", &error(kind, name), false)).await;
        bob.send(&chat(ALICE, name)).await.unwrap();
    }
    let push = streams.until(is_push).await;
    streams.send(&answer(&push, "error", &error("cancel", "item-not-found"), false)).await;
    until_pushed(&north, "disabled", 1.0).await;

    // The service that cannot be reached is still registered, so its notification is repeated.
    let failed = north.metric("althing_push_total{outcome=\"failed\"").await;
    bob.send(&chat("carol@north.test", "last")).await.unwrap();
    until_pushed(&north, "failed", failed + 1.0).await;
    assert!(north.metric("althing_push_total{outcome=\"disabled\"").await < 2.0);
}
