//! A message whose device ends without acknowledging it goes to another device (XEP-0198 §4). If that device has its carbon copy
//! (XEP-0280), the copy counts as the message.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_proto::ns;
use althing_tests::client::Client;
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::resumption::Resumable;
use minidom::Element;

struct Scene {
    node: TestNode,
    account: Account,
    sender: Client,
}

impl Scene {
    async fn start() -> Scene {
        let (node, account) = (TestNode::start("").await.unwrap(), Account::fresh("bob"));
        register_at(&node.endpoint(), &account).await.unwrap();
        let sender = newcomer(&node.endpoint(), "alice").await.unwrap();
        Scene { node, account, sender }
    }

    /// An available device that gets carbon copies.
    async fn desk(&self) -> Client {
        let mut desk = connect(&self.node.endpoint(), &self.account, "desk").await.unwrap();
        desk.come_online().await.unwrap();
        desk.iq("set", None, &format!("<enable xmlns='{}'/>", ns::CARBONS)).await.unwrap();
        desk
    }

    /// A device that has received two messages and acknowledges neither. Only the first is copied, so the arrival of the second
    /// at another device shows that the server has dealt with both.
    async fn phone(&mut self) -> Client {
        let mut phone = connect(&self.node.endpoint(), &self.account, "phone").await.unwrap();
        Resumable::enable(&mut phone, &self.account).await.unwrap();
        self.send(phone.jid(), "copied", "").await;
        self.send(phone.jid(), "last", &format!("<private xmlns='{}'/>", ns::CARBONS)).await;
        assert_eq!(until(&mut phone, "last").await, ["copied", "last"]);
        phone
    }

    /// Ends such a phone when `desk` has the copy. If it ended before, the desk would get the message itself.
    async fn lose_phone(&mut self, desk: &mut Client) {
        let phone = self.phone().await;
        assert_eq!(until(desk, "copy").await, ["copy"]);
        phone.close().await.unwrap();
    }

    async fn send(&mut self, to: &str, id: &str, more: &str) {
        let message = format!("<message type='chat' to='{to}' id='{id}'><body>?</body>{more}</message>");
        self.sender.send(&message).await.unwrap();
    }

    /// The messages that wait for the next login.
    async fn waiting(&mut self) -> Vec<String> {
        let mut tablet = connect(&self.node.endpoint(), &self.account, "tablet").await.unwrap();
        self.send(tablet.bare(), "end", "").await;
        tablet.send("<presence/>").await.unwrap();
        let mut waiting = until(&mut tablet, "end").await;
        waiting.pop();
        waiting
    }
}

/// The ids of the next messages, up to `last`. A carbon copy is called `copy`.
async fn until(client: &mut Client, last: &str) -> Vec<String> {
    let mut ids = Vec::new();
    while ids.last().is_none_or(|id| id != last) {
        let message = client.recv_until(|stanza: &Element| stanza.name() == "message").await.unwrap();
        ids.push(message.attr("id").unwrap_or("copy").to_owned());
    }
    ids
}

#[tokio::test]
async fn a_message_does_not_follow_its_copy() {
    let mut scene = Scene::start().await;
    let mut desk = scene.desk().await;
    scene.lose_phone(&mut desk).await;
    assert_eq!(until(&mut desk, "last").await, ["last"]);
    desk.close().await.unwrap();
    assert_eq!(scene.waiting().await, [""; 0]);
}

#[tokio::test]
async fn a_message_is_kept_until_its_copy_is_acknowledged() {
    for (acknowledged, waiting) in [(0, &["copied", "last"][..]), (1, &["last"]), (2, &[])] {
        let mut scene = Scene::start().await;
        let mut desk = scene.desk().await;
        Resumable::enable(&mut desk, &scene.account).await.unwrap();
        scene.lose_phone(&mut desk).await;
        assert_eq!(until(&mut desk, "last").await, ["last"]);
        desk.send(&format!("<a xmlns='{}' h='{acknowledged}'/>", ns::STREAM_MANAGEMENT)).await.unwrap();
        desk.close().await.unwrap();
        assert_eq!(scene.waiting().await, waiting, "after {acknowledged} acknowledged");
    }
}

#[tokio::test]
async fn a_resumed_stream_remembers_its_copies() {
    let mut scene = Scene::start().await;
    for (handled, expected) in [(1, &["last"][..]), (0, &["copy", "last"])] {
        let mut desk = scene.desk().await;
        let stream = Resumable::enable(&mut desk, &scene.account).await.unwrap();
        let phone = scene.phone().await;
        until(&mut desk, "copy").await;
        drop(desk);
        let mut desk = stream.resume(&scene.node.endpoint(), handled).await.unwrap();
        phone.close().await.unwrap();
        assert_eq!(until(&mut desk, "last").await, expected, "resumed after {handled}");
        desk.send(&format!("<a xmlns='{}' h='2'/>", ns::STREAM_MANAGEMENT)).await.unwrap();
        desk.close().await.unwrap();
    }
    assert_eq!(scene.waiting().await, [""; 0]);
}
