//! Sessions that sleep, and clients that read the occupants of rooms slowly: `docs/operators/push.md`, "Sleep". A component is the push service
//! and the host of the rooms.

use std::collections::BTreeSet;

use althing_proto::ns;
use althing_tests::admin;
use althing_tests::client::Client;
use althing_tests::component;
use althing_tests::federation::{NORTH, Network, Server, account_of, chat};
use althing_tests::push::{Notification, fall_asleep, register};
use althing_tests::resumable::Resumable;
use althing_tests::rooms::nick_of;
use minidom::Element;

use crate::push::{SERVICE, accept, phone, wait_for_detached};

const SMALL_OUTBOX: &str =
    "[limits]\noutbox_bytes = 65536\nstanza_bytes = 65536\nblock_entries = 1000\nblock_bytes = 16384";
const GONE: &str = "type='unavailable'";

async fn start(nodes: usize, overlay: &str) -> (Network, Server, Client) {
    let network = Network::new(&[(NORTH, nodes)]).unwrap();
    let north = network.start(NORTH, overlay).await.unwrap();
    let service = component::attach(&north.endpoint(nodes - 1), SERVICE).await.unwrap();
    (network, north, service)
}

async fn resumable_phone(server: &Server, user: &str) -> Resumable {
    Resumable::come_online(account_of(user), phone(server, user).await).await.unwrap()
}

fn occupant(to: &str, (room, nick): (usize, &str), kind: &str, content: &str) -> String {
    format!(
        "<presence from='{room}@{SERVICE}/{nick}' to='{to}' {kind}><x xmlns='{}'>{content}</x></presence>",
        ns::MUC_USER
    )
}

/// A message of the room without an alert.
fn notice(to: &str, id: &str, bytes: usize) -> String {
    let subject = "x".repeat(bytes);
    format!(
        "<message from='0@{SERVICE}' to='{to}' type='groupchat' id='{id}'><subject>{subject}</subject></message>"
    )
}

async fn ask_to_enter(phone: &mut Resumable, service: &mut Client, room: usize) {
    let entry = format!("<presence to='{room}@{SERVICE}/me'><x xmlns='{}'/></presence>", ns::MUC);
    phone.client.send(&entry).await.unwrap();
    assert_eq!(service.element().await.unwrap().name(), "presence");
}

async fn expect_wake(service: &mut Client, user: &str) {
    let notification = accept(service).await;
    assert_eq!((notification.node.as_str(), notification.text), (user, None));
}

fn summary(stanzas: &[Element]) -> Vec<(&str, bool)> {
    let occupants = stanzas.iter().filter(|stanza| stanza.has_child("x", ns::MUC_USER));
    occupants.map(|stanza| (nick_of(stanza).unwrap(), stanza.attr("type").is_none())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_session_with_push_outlasts_the_time_for_resumption() {
    let (_network, north, _service) = start(1, "[limits]\nresume_s = 1").await;
    let mut ann = resumable_phone(&north, "ann").await;
    drop(ann.client.take_socket());
    wait_for_detached(&north, 1.0).await;
    let mut watcher = north.online(0, "bob").await.unwrap();
    for resource in ["first", "second"] {
        let mut other = north.connect(0, "bob", resource).await.unwrap();
        other.come_online().await.unwrap();
        fall_asleep(other).await.unwrap();
        watcher.recv_until(|stanza| stanza.attr("type") == Some("unavailable")).await.unwrap();
    }
    ann.resume(&north.endpoint(0)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_phone_is_woken_before_its_sleep_ends() {
    let (_network, north, mut service) = start(1, "[limits]\nresume_s = 1\n[push]\nsleep_s = 2").await;
    let mut ann = resumable_phone(&north, "ann").await;
    ask_to_enter(&mut ann, &mut service, 0).await;
    drop(ann.client.take_socket());
    expect_wake(&mut service, "ann").await;
    service.recv_until(|stanza| stanza.attr("type") == Some("unavailable")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_phone_is_woken_before_its_outbox_is_full() {
    let (_network, north, mut service) = start(1, SMALL_OUTBOX).await;
    let mut ann = resumable_phone(&north, "ann").await;
    drop(ann.client.take_socket());
    wait_for_detached(&north, 1.0).await;
    service.send(&notice(ann.client.jid(), "large", 40_000)).await.unwrap();
    expect_wake(&mut service, "ann").await;
    ann.resume(&north.endpoint(0)).await.unwrap();
    ann.message("large").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_phone_is_woken_when_a_room_removes_it() {
    let (_network, north, mut service) = start(1, "").await;
    let mut ann = resumable_phone(&north, "ann").await;
    let to = ann.client.jid().to_owned();
    let of = |nick: &str, kind, content| occupant(&to, (0, nick), kind, content);
    ask_to_enter(&mut ann, &mut service, 0).await;
    drop(ann.client.take_socket());
    wait_for_detached(&north, 1.0).await;
    let renaming = of("old", GONE, "<item nick='new'/><status code='303'/>");
    let removal = of("me", GONE, "<status code='110'/><status code='332'/>");
    let stanzas = [renaming, of("new", "", ""), of("new", GONE, ""), removal, notice(&to, "last", 1)];
    service.send(&stanzas.concat()).await.unwrap();
    expect_wake(&mut service, "ann").await;
    ann.resume(&north.endpoint(0)).await.unwrap();
    assert_eq!(
        summary(&ann.read_up_to("last").await.unwrap()),
        [("old", false), ("new", false), ("me", false)]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unacknowledged_receipt_is_no_alert() {
    let (_network, north, mut service) = start(1, "").await;
    let (mut ann, mut bob) = (resumable_phone(&north, "ann").await, north.online(0, "bob").await.unwrap());
    let receipt = "<received xmlns='urn:xmpp:receipts' id='1'/>";
    bob.send(&format!("<message to='{}' type='chat' id='r'>{receipt}</message>", ann.client.jid()))
        .await
        .unwrap();
    ann.message("r").await.unwrap();
    drop(ann.client.take_socket());
    expect_wake(&mut service, "ann").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_sleeper_ends_if_the_node_is_short_of_memory() {
    let (_network, north, mut service) = start(1, "[push]\nsleep_bytes = 65536").await;
    let (mut ann, mut bob) = (resumable_phone(&north, "ann").await, resumable_phone(&north, "bob").await);
    drop((ann.client.take_socket(), bob.client.take_socket()));
    wait_for_detached(&north, 2.0).await;
    service.send(&notice(ann.client.jid(), "small", 20_000)).await.unwrap();
    service.send(&notice(bob.client.jid(), "large", 50_000)).await.unwrap();
    // The ended session bounces its message, which may overtake the notification.
    let stanzas = [service.element().await.unwrap(), service.element().await.unwrap()];
    let wake = stanzas.iter().find_map(Notification::of).unwrap();
    assert_eq!((wake.node.as_str(), wake.text), ("bob", None));
    assert!(stanzas.iter().any(|it| it.attr("id") == Some("large") && it.attr("type") == Some("error")));
    wait_for_detached(&north, 1.0).await;
    ann.resume(&north.endpoint(0)).await.unwrap();
    ann.message("small").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_session_of_a_device_ends_its_sleeping_one() {
    let (_network, north, _service) = start(1, "").await;
    fall_asleep(phone(&north, "ann").await).await.unwrap();
    wait_for_detached(&north, 1.0).await;
    let mut again = north.connect(0, "ann", "again").await.unwrap();
    register(&mut again, SERVICE, "ann").await.unwrap();
    wait_for_detached(&north, 0.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_phone_is_woken_after_a_crash_of_a_single_node() {
    let (_network, mut north, _service) = start(1, "").await;
    let mut ann = resumable_phone(&north, "ann").await;
    // The acknowledgement shows that the record of the stream is stored.
    ann.client.send("<r xmlns='urn:xmpp:sm:3'/>").await.unwrap();
    ann.until(|answer| answer.attr("h") == Some("1")).await.unwrap();
    north.kill_all().unwrap();
    north.start_all().await.unwrap();
    expect_wake(&mut component::attach(&north.endpoint(0), SERVICE).await.unwrap(), "ann").await;
}

/// The session moves while it sleeps, because its node stops. Later its new node crashes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sleeper_gets_the_state_of_a_room_and_its_events() {
    let (_network, mut north, mut service) = start(3, SMALL_OUTBOX).await;
    let mut ann = resumable_phone(&north, "ann").await;
    let to = ann.client.jid().to_owned();
    let of = |nick: &str, kind, content| occupant(&to, (0, nick), kind, content);
    ask_to_enter(&mut ann, &mut service, 0).await;
    let own = of("me", "", "<status code='110'/>");
    service
        .send(&[of("old", "", ""), of("rude", "", ""), own, notice(&to, "subject", 1)].concat())
        .await
        .unwrap();
    ann.read_up_to("subject").await.unwrap();
    ann.client.send("<inactive xmlns='urn:xmpp:csi:0'/>").await.unwrap();
    drop(ann.client.take_socket());
    wait_for_detached(&north, 1.0).await;
    assert!(north.node_mut(0).terminate().await.unwrap());

    for turn in 0..50 {
        let visitors = (0..50).map(|number| format!("visitor {turn} {number}"));
        let visits = visitors.map(|nick| of(&nick, "", "") + &of(&nick, GONE, ""));
        service.send(&visits.collect::<String>()).await.unwrap();
    }
    let kick = of("rude", GONE, "<status code='307'/>");
    let text =
        format!("<message from='0@{SERVICE}/new' to='{to}' type='groupchat'><body>hi</body></message>");
    service
        .send(&[of("old", GONE, ""), kick, of("new", "", ""), of("new", "", ""), text].concat())
        .await
        .unwrap();
    assert!(
        accept(&mut service).await.text.is_some(),
        "the text alerts, and nothing has woken the phone before"
    );

    ann.resume(&north.endpoint(1)).await.unwrap();
    service.send(&notice(&to, "last", 1)).await.unwrap();
    let stanzas = ann.read_up_to("last").await.unwrap();
    assert_eq!(summary(&stanzas), [("rude", false), ("new", true), ("old", false)]);

    drop(ann.client.take_socket());
    wait_for_detached(&north, 1.0).await;
    service
        .send(&chat(&to, "before the crash").replacen("<message", &format!("<message from='{SERVICE}'"), 1))
        .await
        .unwrap();
    assert!(accept(&mut service).await.text.is_some());
    drop(service);
    north.start_all().await.unwrap();
    // Either of the other nodes may have the session, so only the first one is sure to survive.
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    let name =
        admin::route(&north.node(1).setup().data(), &to).await.unwrap().sessions.remove(0).node.unwrap();
    let owner = (1..3).find(|index| north.node(*index).setup().name == name).unwrap();
    north.node_mut(owner).kill().unwrap();
    // The room learns of the end, and the alert may be repeated.
    loop {
        match Notification::of(&service.element().await.unwrap()) {
            Some(wake) if wake.text.is_none() => break,
            Some(alert) => service.send(&alert.result()).await.unwrap(),
            None => {}
        }
    }
}

/// The client acknowledges nothing until the rooms have sent everything, which is several times its limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_client_gets_all_occupants_of_large_rooms_before_its_own_presence() {
    let (_network, north, mut service) = start(1, SMALL_OUTBOX).await;
    let mut ann = resumable_phone(&north, "ann").await;
    let (to, rooms, occupants) = (ann.client.jid().to_owned(), 0..4, 0..450);
    for room in rooms.clone() {
        ask_to_enter(&mut ann, &mut service, room).await;
    }
    for room in rooms.clone() {
        let others = occupants.clone().map(|number| occupant(&to, (room, &number.to_string()), "", ""));
        let own = occupant(&to, (room, "me"), "", "<status code='110'/>");
        service.send(&others.chain([own]).collect::<String>()).await.unwrap();
    }
    service.send(&notice(&to, "last", 1)).await.unwrap();
    service
        .send(&format!(
            "<iq type='get' id='p' from='{SERVICE}' to='{NORTH}'><ping xmlns='urn:xmpp:ping'/></iq>"
        ))
        .await
        .unwrap();
    service.recv_until(|stanza| stanza.attr("id") == Some("p")).await.unwrap();
    let stanzas = ann.read_up_to("last").await.unwrap();
    let seen = summary(&stanzas);
    assert_eq!(seen.len(), rooms.len() * (occupants.len() + 1));
    for of_room in seen.chunks(occupants.len() + 1) {
        let (own, others) = of_room.split_last().unwrap();
        let others: BTreeSet<usize> = others.iter().map(|(nick, _)| nick.parse().unwrap()).collect();
        assert_eq!((own.0, others), ("me", occupants.clone().collect()));
    }
}
