//! Users of this server in the rooms of another one. Such a room repeats nothing that this server has confirmed or refused.

use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::Security;
use althing_tests::cluster::LONG_LEASES;
use althing_tests::federation::{PEER, PeerStream, REFUSED, Server, server_and_peer, two_servers};
use althing_tests::login::authenticated;
use althing_tests::resumable::{Resumable, SM};
use tokio::time::sleep;

use crate::outbox::{error_for, until_link};

const ROOM: &str = "hall@peer.test";
/// More messages than can wait for one address.
const BURST: usize = 400;

async fn come_online(server: &Server, index: usize) -> Resumable {
    let account = server.register("ann").await.unwrap();
    Resumable::come_online(account, server.connect(index, "ann", "phone").await.unwrap()).await.unwrap()
}

async fn send_burst(stream: &mut PeerStream, to: &str) {
    let text = |id| {
        format!("<message type='groupchat' from='{ROOM}/bob' to='{to}' id='{id}'><body>hi</body></message>")
    };
    stream.send(&(0..=BURST).map(text).collect::<String>()).await.unwrap();
}

async fn expect_burst(client: &mut Resumable) {
    let stanzas = client.read_up_to(&BURST.to_string()).await.unwrap();
    let ids: Vec<usize> = stanzas.iter().filter_map(|stanza| stanza.attr("id")?.parse().ok()).collect();
    assert_eq!(ids, Vec::from_iter(0..BURST));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_occupant_misses_nothing_while_its_session_moves_slowly() {
    let (north, peer) = server_and_peer(3, LONG_LEASES).await.unwrap();
    let mut ann = come_online(&north, 0).await;
    let jid = ann.client.jid().to_owned();
    let mut stream = peer.call(&north).await.unwrap();
    // The resumption then has to wait for nothing but the change of the route.
    ann.client.send(&format!("<r xmlns='{SM}'/>")).await.unwrap();
    ann.until(|element| element.attr("h") == Some("1")).await.unwrap();
    let mut next = authenticated(&north.endpoint(0), &ann.account, Security::StartTls).await.unwrap();

    north.nodes()[1..].iter().for_each(|node| node.pause().unwrap());
    next.send(&format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", ann.id, ann.handled)).await.unwrap();
    while ann.client.recv().await.is_ok() {}
    send_burst(&mut stream, &jid).await;
    // Longer than a stream waits for a slow receiver.
    sleep(Duration::from_secs(2)).await;
    north.nodes()[1..].iter().for_each(|node| node.resume().unwrap());

    assert!(next.element().await.unwrap().is("resumed", SM));
    ann.client = next.bound(jid);
    expect_burst(&mut ann).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_occupant_misses_nothing_of_a_burst_that_exceeds_its_mailbox() {
    let overlay = "[runtime]\nworkers = 1\n[limits]\nmailbox_stanzas = 16";
    let (north, peer) = server_and_peer(1, overlay).await.unwrap();
    let mut ann = come_online(&north, 0).await;
    let mut stream = peer.call(&north).await.unwrap();
    send_burst(&mut stream, ann.client.jid()).await;
    expect_burst(&mut ann).await;
}

fn entry(room: &str, nick: &str) -> String {
    format!("<presence to='{room}/{nick}' id='entry'><x xmlns='{}'/></presence>", ns::MUC)
}

fn entry_and_text(room: &str, nick: &str) -> String {
    format!("{}<message to='{room}' type='groupchat' id='text'><body>hi</body></message>", entry(room, nick))
}

#[tokio::test]
async fn a_request_to_enter_survives_a_crash_like_the_message_behind_it() {
    let (mut north, peer) = server_and_peer(1, "[federation]\nrequest_timeout_s = 300").await.unwrap();
    let mut ann = come_online(&north, 0).await;
    ann.client.send(&format!("{}<r xmlns='{SM}'/>", entry_and_text(ROOM, "ann"))).await.unwrap();
    ann.until(|element| element.attr("h") == Some("3")).await.unwrap();
    let _unanswered = peer.accept_tcp().await.unwrap();
    north.kill_all().unwrap();
    north.start_all().await.unwrap();

    let (mut stream, mut back) = (peer.accept().await.unwrap(), peer.call(&north).await.unwrap());
    for expected in [None, Some("groupchat"), Some("unavailable")] {
        let stanza = stream.recv_confirming(&mut back, |it| it.attr("to") != Some(PEER)).await.unwrap();
        assert_eq!(stanza.attr("type"), expected, "{stanza:?}");
    }
}

#[tokio::test]
async fn a_request_to_enter_fails_as_soon_as_other_requests() {
    let (north, _peer) = server_and_peer(1, "[federation]\nrequest_timeout_s = 1").await.unwrap();
    let mut ann = north.online(0, "ann").await.unwrap();
    ann.send(&entry(&format!("hall@{REFUSED}"), "ann")).await.unwrap();
    assert!(error_for(&mut ann, "entry").await.starts_with("remote-server-timeout"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_client_enters_although_the_node_that_sends_for_it_is_killed() {
    const SERVICE: &str = "conference.south.test";
    let overlay = "[federation]\nrequest_timeout_s = 300\n[cluster]\nsuspend_ms = 4000\nclose_ms = 12000\ndown_ms = 14000";
    let (mut north, south) = two_servers(3, 1, overlay).await.unwrap();
    let room = format!("hall@{SERVICE}");
    south.register("bob").await.unwrap();
    let created = south.node(0).run(&["room", "create", &room, "--owner", "bob@south.test"]).await.unwrap();
    assert_eq!(created.0, 0, "{created:?}");

    south.node(0).pause().unwrap();
    let mut clients = Vec::new();
    for (index, user) in ["ann", "eve"].into_iter().enumerate() {
        clients.push(north.online(index, user).await.unwrap());
        clients[index].send(&entry_and_text(&room, user)).await.unwrap();
    }
    let waiting = |link: &serde_json::Value| Some(link["stored"].as_u64()? + link["unstored"].as_u64()?);
    let link = until_link(&north, 0, SERVICE, |link| waiting(link) >= Some(4)).await;
    let sender: usize = link["node"].as_str().unwrap().trim_start_matches("node-").parse().unwrap();
    north.node_mut(sender).kill().unwrap();
    south.node(0).resume().unwrap();

    let survivor = &mut clients[usize::from(sender == 0)];
    let text = survivor.recv_until(|stanza| stanza.attr("id") == Some("text")).await.unwrap();
    assert_eq!(text.attr("type"), Some("groupchat"), "{}", String::from(&text));
}

/// A room removes an occupant for such an error, and would then refuse its last messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_the_last_messages_of_a_crashed_session_leave_before_the_errors_for_it() {
    let overlay = "[cluster]\nsuspend_ms = 4000\nclose_ms = 12000\ndown_ms = 14000";
    let (mut north, peer) = server_and_peer(3, overlay).await.unwrap();
    let text = |id| format!("<message to='{ROOM}' type='groupchat' id='{id}'><body>hi</body></message>");
    north.online(0, "eve").await.unwrap().send(&text("opening")).await.unwrap();
    let mut stream = peer.accept().await.unwrap();
    let link = until_link(&north, 0, PEER, |link| link["node"].is_string()).await;
    let sender: usize = link["node"].as_str().unwrap().trim_start_matches("node-").parse().unwrap();
    let [crashing, other] = [1, 2].map(|step| (sender + step) % 3);
    let mut back = peer.call_as(PEER, north.domain(), north.address(other)).await.unwrap();
    let mut ann = come_online(&north, crashing).await;

    // The notice of the first message waits for the paused node, and that of the second one is lost behind it.
    north.node(sender).pause().unwrap();
    for (id, handled) in [("first", "2"), ("second", "3")] {
        ann.client.send(&format!("{}<r xmlns='{SM}'/>", text(id))).await.unwrap();
        ann.until(|element| element.attr("h") == Some(handled)).await.unwrap();
    }
    north.node_mut(crashing).kill().unwrap();
    north.node(sender).resume().unwrap();
    let (jid, ping) = (ann.client.jid(), ns::PING);
    back.send(&format!("<iq type='get' from='{ROOM}' to='{jid}' id='ping'><ping xmlns='{ping}'/></iq>"))
        .await
        .unwrap();

    for expected in ["first", "second", "ping"] {
        let stanza = stream.recv_confirming(&mut back, |it| it.attr("from") == Some(jid)).await.unwrap();
        assert_eq!(stanza.attr("id"), Some(expected));
    }
}
