//! A `<resume/>` (XEP-0198 §5) that was delayed in the network does not displace the connection on which the client has resumed
//! in the meantime.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_tests::client::{Client, Event, Security};
use althing_tests::cluster::{LONG_LEASES, TestCluster};
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{authenticated, newcomer};
use althing_tests::node::TestNode;
use althing_tests::resumable::{Resumable, SM};

/// The count `h` of the late `<resume/>`, compared with what the client has acknowledged on its live connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Count {
    Stale,
    Equal,
}

struct Scene {
    phone: Resumable,
    friend: Client,
}

impl Scene {
    async fn start(owner: &Endpoint) -> Scene {
        let mut friend = newcomer(owner, "friend").await.unwrap();
        friend.come_online().await.unwrap();
        Scene { phone: Resumable::newcomer(owner).await.unwrap(), friend }
    }

    /// Opens a connection of the phone that has only authenticated.
    async fn authenticate(&self, endpoint: &Endpoint) -> Client {
        authenticated(endpoint, &self.phone.account, Security::StartTls).await.unwrap()
    }

    /// Sends a chat in each direction. Returns when the server has the phone's acknowledgement.
    async fn chat(&mut self, id: &str) {
        let chat = |to: &str| format!("<message type='chat' to='{to}' id='{id}'><body>?</body></message>");
        self.friend.send(&chat(self.phone.client.jid())).await.unwrap();
        self.phone.message(id).await.unwrap();
        let acknowledgement = format!("<a xmlns='{SM}' h='{}'/>", self.phone.handled);
        self.phone.client.send(&(acknowledgement + &chat(self.friend.jid()))).await.unwrap();
        let reply = self.friend.recv_until(|stanza| stanza.name() == "message").await.unwrap();
        assert_eq!(reply.attr("id"), Some(id));
    }

    /// Sends `<resume/>` on this connection, and returns whether the server resumes the stream there.
    async fn try_resume(&self, connection: &mut Client, handled: u32) -> bool {
        let resume = format!("<resume xmlns='{SM}' previd='{}' h='{handled}'/>", self.phone.id);
        connection.send(&resume).await.unwrap();
        matches!(connection.event().await.unwrap(), Event::Element(response) if response.is("resumed", SM))
    }

    /// Asserts that the live connection works after the refused one has closed, and that its stream is still resumable.
    async fn assert_intact(&mut self, refused: Client, endpoint: &Endpoint) {
        self.chat("after the refusal").await;
        drop(refused);
        self.chat("after its end").await;
        self.phone.resume(endpoint).await.unwrap();
        self.chat("after another resumption").await;
    }
}

/// The phone authenticates at `late`, gives that connection up, and resumes at `live`. Then the first `<resume/>` arrives.
/// Returns whether it displaces the live connection.
async fn resume_late(owner: &Endpoint, live: &Endpoint, late: &Endpoint, count: Count) -> bool {
    let mut scene = Scene::start(owner).await;
    let mut abandoned = scene.authenticate(late).await;
    scene.chat("before").await;
    let handled = scene.phone.handled;
    scene.phone.resume(live).await.unwrap();
    if count == Count::Stale {
        scene.chat("meanwhile").await;
    }
    let is_resumed = scene.try_resume(&mut abandoned, handled).await;
    if !is_resumed {
        scene.assert_intact(abandoned, late).await;
    }
    is_resumed
}

#[tokio::test]
async fn an_older_connection_with_a_stale_count_is_refused() {
    let node = TestNode::start("").await.unwrap();
    let at = node.endpoint();
    assert!(!resume_late(&at, &at, &at, Count::Stale).await, "the live connection is displaced");
}

#[tokio::test]
async fn an_older_connection_with_an_equal_count_is_refused() {
    let node = TestNode::start("").await.unwrap();
    let at = node.endpoint();
    assert!(!resume_late(&at, &at, &at, Count::Equal).await, "the live connection is displaced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_connection_is_refused_on_any_node() {
    let cluster = TestCluster::start(3, LONG_LEASES).await.unwrap();
    let (nodes, mut displaced) = (cluster.endpoints(), Vec::new());
    // The session is on node 0, so connections to the other nodes are relayed.
    for (live, late) in [(0, 1), (1, 0), (1, 1), (1, 2)] {
        for count in [Count::Stale, Count::Equal] {
            if resume_late(&nodes[0], &nodes[live], &nodes[late], count).await {
                displaced.push(format!("live on node {live}, late on node {late}, {count:?}"));
            }
        }
    }
    assert!(displaced.is_empty(), "the live connection is displaced: {displaced:?}");
}

/// A proxy can delay a whole connection, so that the server accepts the abandoned one last.
#[tokio::test]
async fn a_newer_connection_with_a_stale_count_is_refused() {
    let node = TestNode::start("").await.unwrap();
    let mut scene = Scene::start(&node.endpoint()).await;
    let handled = scene.phone.handled;
    scene.phone.resume(&node.endpoint()).await.unwrap();
    scene.chat("meanwhile").await;
    let mut abandoned = scene.authenticate(&node.endpoint()).await;
    assert!(!scene.try_resume(&mut abandoned, handled).await, "the live connection is displaced");
    scene.assert_intact(abandoned, &node.endpoint()).await;
}

#[tokio::test]
async fn an_older_connection_resumes_once_the_newer_one_is_lost() {
    let node = TestNode::start("").await.unwrap();
    let mut scene = Scene::start(&node.endpoint()).await;
    let mut spare = scene.authenticate(&node.endpoint()).await;
    scene.phone.resume(&node.endpoint()).await.unwrap();
    scene.chat("meanwhile").await;
    scene.phone.client.disconnect();
    node.until_metric("althing_sessions_detached", |sessions| sessions == 1.0).await.unwrap();
    assert!(scene.try_resume(&mut spare, scene.phone.handled).await);
    scene.phone.client = spare.bound(scene.phone.client.jid().to_owned());
    scene.chat("afterwards").await;
}
