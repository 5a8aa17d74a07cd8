//! A device that lags behind gets the carbon copy (XEP-0280) of every chat, whatever has become of the session that received the
//! original. Its stream stays intact, so it has no reason to query the archive.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_proto::ns;
use althing_tests::client::{Client, Security};
use althing_tests::cluster::{LONG_LEASES, TestCluster};
use althing_tests::deadline::eventually;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{authenticated, connect, newcomer};
use althing_tests::node::TestNode;
use althing_tests::resumable::{Resumable, SM};
use althing_tests::setup::DOMAIN;
use minidom::Element;

/// The smallest window and send buffer, so that a few messages make a device lag.
const LIMITS: &str = "[limits]\nunacked_stanzas = 16\noutbox_bytes = 65536\n\
                      stanza_bytes = 65536\nblock_entries = 1000\nblock_bytes = 16384\n";
const WINDOW_STANZAS: usize = 16;
/// More than half of the send buffer. Behind such a message, stored messages wait in the session.
const LARGE_BODY_BYTES: usize = 40_000;

struct Scene {
    phone: Resumable,
    desk: Resumable,
    sender: Client,
}

impl Scene {
    /// The phone has received and acknowledged the chat `copied`, while the desk was not reading.
    async fn start(of_phone: &Endpoint, of_others: &Endpoint) -> Scene {
        let phone = Resumable::newcomer(of_phone).await.unwrap();
        let mut desk = connect(of_others, &phone.account, "desk").await.unwrap();
        desk.iq("set", None, &format!("<enable xmlns='{}'/>", ns::CARBONS)).await.unwrap();
        let desk = Resumable::come_online(phone.account.clone(), desk).await.unwrap();
        let mut scene = Scene { phone, desk, sender: newcomer(of_others, "sender").await.unwrap() };

        let phone = scene.phone.client.jid().to_owned();
        scene.congest_desk().await;
        scene.send(&phone, "copied", "?").await;
        scene.phone.message("copied").await.unwrap();
        let handled = scene.phone.handled;
        scene.phone.client.send(&format!("<a xmlns='{SM}' h='{handled}'/><r xmlns='{SM}'/>")).await.unwrap();
        scene.phone.until(|element| element.is("a", SM)).await.unwrap();
        scene
    }

    /// Sends the desk so much that later messages wait in its session.
    async fn congest_desk(&mut self) {
        let desk = self.desk.client.jid().to_owned();
        for _ in 0..WINDOW_STANZAS {
            self.send(&desk, "filler", "?").await;
        }
        self.send(&desk, "filler", &"x".repeat(LARGE_BODY_BYTES)).await;
    }

    async fn send(&mut self, to: &str, id: &str, body: &str) {
        let message = format!("<message type='chat' to='{to}' id='{id}'><body>{body}</body></message>");
        self.sender.send(&message).await.unwrap();
    }

    /// Lets the desk read again, and returns the chats that follow the fillers.
    async fn catch_up(&mut self) -> Vec<String> {
        let desk = self.desk.client.jid().to_owned();
        self.send(&desk, "last", "?").await;
        let stanzas = self.desk.read_up_to("last").await.unwrap();
        let messages = stanzas.iter().filter(|stanza| stanza.name() == "message");
        messages.map(describe).filter(|chat| chat != "filler").collect()
    }
}

/// The id of a chat, or `copy of` and the id of its original.
fn describe(message: &Element) -> String {
    let Some(copy) = message.get_child("received", ns::CARBONS) else {
        return message.attr("id").unwrap().to_owned();
    };
    let original = copy.get_child("forwarded", ns::FORWARD).unwrap().get_child("message", ns::CLIENT);
    format!("copy of {}", original.unwrap().attr("id").unwrap())
}

#[tokio::test]
async fn the_copy_arrives_while_the_recipient_stays() {
    let node = TestNode::start(LIMITS).await.unwrap();
    let mut scene = Scene::start(&node.endpoint(), &node.endpoint()).await;
    assert_eq!(scene.catch_up().await, ["copy of copied"]);
}

#[tokio::test]
async fn the_copy_arrives_after_the_recipient_has_logged_out() {
    let node = TestNode::start(LIMITS).await.unwrap();
    let mut scene = Scene::start(&node.endpoint(), &node.endpoint()).await;
    scene.phone.client.send("</stream:stream>").await.unwrap();
    node.until_metric("althing_sessions", |sessions| sessions == 2.0).await.unwrap();
    assert_eq!(scene.catch_up().await, ["copy of copied"]);
}

/// XEP-0198 §4. The chat is too recent to get a `<delay/>` for its age.
#[tokio::test]
async fn a_chat_that_its_recipient_left_unacknowledged_arrives_with_a_timestamp() {
    expect_timestamp_behind(0).await;
}

/// The session's buffer has no space for the chat, so it is read from the store twice.
#[tokio::test]
async fn a_redirected_chat_keeps_its_timestamp_behind_a_long_backlog() {
    expect_timestamp_behind(70).await;
}

async fn expect_timestamp_behind(backlog: usize) {
    let node = TestNode::start(LIMITS).await.unwrap();
    let phone = Resumable::newcomer(&node.endpoint()).await.unwrap();
    let desk = connect(&node.endpoint(), &phone.account, "desk").await.unwrap();
    let desk = Resumable::come_online(phone.account.clone(), desk).await.unwrap();
    let mut scene = Scene { phone, desk, sender: newcomer(&node.endpoint(), "sender").await.unwrap() };
    let (phone, desk) = (scene.phone.client.jid().to_owned(), scene.desk.client.jid().to_owned());

    scene.congest_desk().await;
    let filler = format!("<message type='chat' to='{desk}'><body>?</body></message>");
    scene.sender.send(&filler.repeat(backlog)).await.unwrap();
    scene.send(&phone, "left", "?").await;
    scene.send(&desk, "last", "?").await;
    scene.phone.message("left").await.unwrap();
    scene.phone.client.send("</stream:stream>").await.unwrap();
    node.until_metric("althing_sessions", |sessions| sessions == 2.0).await.unwrap();

    let stanzas = scene.desk.read_up_to("last").await.unwrap();
    let chat = stanzas.iter().find(|stanza| stanza.attr("id") == Some("left")).unwrap();
    assert!(chat.has_child("delay", ns::DELAY), "{chat:?}");
}

/// Promise 19.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_arrives_after_the_recipient_has_moved_to_another_node() {
    let mut cluster = TestCluster::start(3, &format!("{LIMITS}{LONG_LEASES}")).await.unwrap();
    let mut scene = Scene::start(&cluster.endpoint(1), &cluster.endpoint(0)).await;
    assert!(cluster.node_mut(1).terminate().await.unwrap());
    scene.phone.resume(&cluster.endpoint(2)).await.unwrap();
    let route = || cluster.route(0, scene.phone.client.jid());
    eventually("the move", route, |route| {
        route.sessions.iter().all(|it| it.node.as_deref() != Some("node-1"))
    })
    .await
    .unwrap();
    assert_eq!(scene.catch_up().await, ["copy of copied"]);
}

/// The store gets an acknowledgement a moment later, so the session moves while the node still has it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moving_device_gets_a_chat_that_another_one_has_just_acknowledged() {
    let cluster = TestCluster::start(3, &format!("{LIMITS}{LONG_LEASES}")).await.unwrap();
    let (old, new) = (cluster.endpoint(0), cluster.endpoint(1));
    let phone = Resumable::newcomer(&old).await.unwrap();
    let desk = connect(&old, &phone.account, "desk").await.unwrap();
    let desk = Resumable::come_online(phone.account.clone(), desk).await.unwrap();
    let mut scene = Scene { phone, desk, sender: newcomer(&old, "sender").await.unwrap() };
    let (account, desk) = (scene.phone.account.bare(DOMAIN), scene.desk.client.jid().to_owned());
    let mut stream = authenticated(&new, &scene.desk.account, Security::StartTls).await.unwrap();

    // Headlines are not stored, so the desk has no acknowledgements of its own for which its move would wait.
    let mut bodies = vec!["?".to_owned(); WINDOW_STANZAS];
    bodies.push("x".repeat(LARGE_BODY_BYTES));
    for body in bodies {
        let filler =
            format!("<message type='headline' to='{desk}' id='filler'><body>{body}</body></message>");
        scene.sender.send(&filler).await.unwrap();
    }
    scene.send(&account, "shared", "?").await;
    scene.phone.message("shared").await.unwrap();
    scene.phone.client.send(&format!("<a xmlns='{SM}' h='{}'/>", scene.phone.handled)).await.unwrap();
    let Resumable { id, handled, .. } = &scene.desk;
    stream.send(&format!("<resume xmlns='{SM}' previd='{id}' h='{handled}'/>")).await.unwrap();
    assert!(stream.element().await.unwrap().is("resumed", SM));
    scene.desk.client = stream.bound(desk);
    assert_eq!(scene.catch_up().await, ["shared"]);
}
