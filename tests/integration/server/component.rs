//! External components: TLS, components that do not read, limits, and the end of the node.

#![allow(clippy::unwrap_used, clippy::panic, reason = "the whole file is a test")]

use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::{Client, Event, condition_of, stanza_error};
use althing_tests::component::{self, answer_to};
use althing_tests::login::newcomer;
use althing_tests::node::TestNode;
use althing_tests::setup::COMPONENT_SECRET;

const GATEWAY: &str = "gateway.localhost";
const BOTS: &str = "bots.localhost";

fn message(to: &str, id: usize, bytes: usize) -> String {
    format!("<message to='{to}' id='m{id}'><body>{}</body></message>", "x".repeat(bytes))
}

/// Waits for the end of the stream. Returns the condition of the stream error, if there is one.
async fn end(component: &mut Client) -> Option<String> {
    loop {
        match component.event().await.unwrap() {
            Event::Element(element) if element.is("error", ns::STREAM) => {
                return Some(condition_of(&element));
            }
            Event::End | Event::Eof => return None,
            Event::Element(_) | Event::Header(_) => {}
        }
    }
}

async fn assert_delivered(client: &mut Client, component: &mut Client) {
    client.send(&message(component.domain(), 7, 10)).await.unwrap();
    let got = component.element().await.unwrap();
    assert_eq!((got.name(), got.attr("from")), ("message", Some(client.jid())));
}

/// T11: components work the same over TCP and TLS.
#[tokio::test]
async fn t11_a_component_attaches_over_tls_as_in_clear_text() {
    let node = TestNode::start("").await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    for (domain, secure) in [(GATEWAY, true), (BOTS, false)] {
        let mut component = component::attach_over(&endpoint, domain, secure).await.unwrap();
        assert_delivered(&mut alice, &mut component).await;
    }
}

/// XEP-0114 §3: invalid handshakes get the stream errors of the specification. A valid one works afterwards.
#[tokio::test]
async fn wrong_handshakes_are_refused_by_name() {
    let node = TestNode::start("[components]\nhandshake_timeout_s = 2\n").await.unwrap();
    let endpoint = node.endpoint();
    let (mut wrong, id) = component::open(&endpoint, GATEWAY).await.unwrap();
    wrong.send(&format!("<handshake>{}</handshake>", answer_to(&format!("{id}x")))).await.unwrap();
    assert_eq!(end(&mut wrong).await.as_deref(), Some("not-authorized"));
    let (mut early, _) = component::open(&endpoint, GATEWAY).await.unwrap();
    early.send(&format!("<message from='{GATEWAY}' to='a@localhost'/>")).await.unwrap();
    assert_eq!(end(&mut early).await.as_deref(), Some("not-authorized"));
    let (mut stranger, _) = component::open(&endpoint, "stranger.localhost").await.unwrap();
    assert_eq!(end(&mut stranger).await.as_deref(), Some("host-unknown"));
    let (mut silent, _) = component::open(&endpoint, GATEWAY).await.unwrap();
    assert_eq!(end(&mut silent).await.as_deref(), Some("connection-timeout"));
    component::attach(&endpoint, GATEWAY).await.unwrap();
    for (result, count) in [("attached", 1.0), ("not_authorized", 2.0), ("refused", 2.0)] {
        let series = format!("althing_component_handshakes_total{{result=\"{result}\"}}");
        node.until_metric(&series, |n| n == count).await.unwrap();
    }
    assert!(!node.log().contains("known to all tests"), "the secret is in the log");
}

/// Sends more to the gateway than its socket and its inbox can buffer, and checks that others are served meanwhile. Returns
/// the condition of the first error. The sender is slowed down, so this takes a while.
async fn flood_until_refused(node: &TestNode, sender: &mut Client) -> String {
    const LARGE: usize = 100_000;
    let mut bots = component::attach(&node.endpoint(), BOTS).await.unwrap();
    let mut bob = newcomer(&node.endpoint(), "bob").await.unwrap();
    for number in 0..1_000 {
        sender.send(&message(GATEWAY, number, LARGE)).await.unwrap();
        if number % 8 == 0 {
            assert_delivered(&mut bob, &mut bots).await;
        }
        if let Some(Event::Element(answer)) = sender.event_now().unwrap() {
            assert_delivered(&mut bob, &mut bots).await;
            return stanza_error(&answer).unwrap();
        }
    }
    panic!("nothing was refused")
}

/// T2, T13: a component does not read. The data that waits for it is limited, senders get an error, others are not
/// delayed, and the component is disconnected after some time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t2_t13_a_component_that_never_reads_causes_errors_and_is_closed() {
    let overlay =
        |stall_s: u32| format!("[components]\ninbox_stanzas = 16\n[limits]\noutbox_stall_s = {stall_s}\n");
    let node = TestNode::start(&overlay(600)).await.unwrap();
    let _deaf = component::attach(&node.endpoint(), GATEWAY).await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    assert_eq!(Box::pin(flood_until_refused(&node, &mut alice)).await, "resource-constraint");
    node.until_metric("althing_component_inbox_full_total", |n| n > 0.0).await.unwrap();
    drop(node);

    // A short timeout can expire before the inbox is full, so it is tested on another node.
    let node = TestNode::start(&overlay(4)).await.unwrap();
    let mut deaf = component::attach(&node.endpoint(), GATEWAY).await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    Box::pin(flood_until_refused(&node, &mut alice)).await;
    node.until_metric("althing_slow_consumers_total", |n| n == 1.0).await.unwrap();
    node.until_logged(&["component detached", GATEWAY]).await.unwrap();
    // Read the data that is still in the network. The last stanza can be incomplete.
    tokio::time::timeout(Duration::from_secs(30), async {
        while let Ok(Event::Element(_) | Event::Header(_)) = deaf.event().await {}
    })
    .await
    .unwrap();
    // The component is no longer attached. Waiting messages were returned, and new ones are returned too.
    alice.send(&message(GATEWAY, 10_000, 1)).await.unwrap();
    let last = alice.recv_until(|stanza| stanza.attr("id") == Some("m10000")).await.unwrap();
    assert_eq!(stanza_error(&last).unwrap(), "service-unavailable");
}

/// The stream ends directly after the handshake, in the same bytes. The component is then not attached, although the
/// socket stays open.
#[tokio::test]
async fn a_component_that_ends_right_behind_the_handshake_is_not_attached() {
    let node = TestNode::start("").await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    let (mut gateway, id) = component::open(&endpoint, GATEWAY).await.unwrap();
    let last = format!("<message from='x@{GATEWAY}' to='{}'/>", alice.jid());
    gateway.send(&format!("<handshake>{}</handshake>{last}</stream:stream>", answer_to(&id))).await.unwrap();
    let Event::Element(answer) = gateway.event().await.unwrap() else { panic!("no answer") };
    assert!(answer.is("handshake", ns::CLIENT));
    assert_eq!(end(&mut gateway).await, None);
    assert_eq!(alice.recv().await.unwrap().attr("from"), Some(format!("x@{GATEWAY}").as_str()));
    alice.send(&message(GATEWAY, 1, 10)).await.unwrap();
    assert_eq!(stanza_error(&alice.recv().await.unwrap()).unwrap(), "service-unavailable");
}

/// After the secret has changed, the server closes components that have used the old one, and handshakes that were in
/// progress fail. The change is also reported if the secret is in a file and no configuration key has changed.
#[tokio::test]
async fn t15_a_new_secret_ends_the_components_with_the_old_one() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    std::fs::write(&file, COMPONENT_SECRET).unwrap();
    let external = |domain: &str| {
        format!("[[components.external]]\ndomain = \"{domain}\"\nsecret_file = \"{}\"\n", file.display())
    };
    let mut node = TestNode::start(&external(GATEWAY)).await.unwrap();
    let endpoint = node.endpoint();
    let mut attached = component::attach(&endpoint, GATEWAY).await.unwrap();
    let (mut waits, id) = component::open(&endpoint, GATEWAY).await.unwrap();
    let (_, output) = node.reload().await.unwrap();
    assert!(!output.contains("components.external"), "{output}");
    assert_delivered(&mut newcomer(&endpoint, "alice").await.unwrap(), &mut attached).await;

    std::fs::write(&file, "another secret, known to nobody yet").unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("now in effect: components.external\n"), "{output}");
    assert_eq!(end(&mut attached).await.as_deref(), Some("reset"));
    waits.send(&format!("<handshake>{}</handshake>", answer_to(&id))).await.unwrap();
    assert_eq!(end(&mut waits).await.as_deref(), Some("not-authorized"));

    std::fs::write(&file, COMPONENT_SECRET).unwrap();
    node.reload().await.unwrap();
    let (mut waits, id) = component::open(&endpoint, GATEWAY).await.unwrap();
    node.rewrite(&external(BOTS)).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    waits.send(&format!("<handshake>{}</handshake>", answer_to(&id))).await.unwrap();
    assert_eq!(end(&mut waits).await.as_deref(), Some("host-unknown"));
}

/// A node that stops informs its components. A connection above the limit is closed immediately.
#[tokio::test]
async fn components_are_told_of_the_nodes_end_and_their_number_is_bounded() {
    let mut node = TestNode::start("[components]\nconnections = 1\n").await.unwrap();
    let endpoint = node.endpoint();
    let mut gateway = component::attach(&endpoint, GATEWAY).await.unwrap();
    assert!(component::open(&endpoint, BOTS).await.is_err());
    let stopping = tokio::spawn(async move {
        assert!(node.terminate().await.unwrap(), "it did not end in order");
    });
    assert_eq!(end(&mut gateway).await.as_deref(), Some("system-shutdown"));
    stopping.await.unwrap();
}
