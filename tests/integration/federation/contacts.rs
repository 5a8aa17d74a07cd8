//! Presence, subscriptions and blocking with users of another server, and our users in its rooms.

use althing_proto::ns;
use althing_tests::client::Client;
use althing_tests::cluster::SHORT_TIMES;
use althing_tests::component;
use althing_tests::federation::{
    NORTH, SOUTH, Server, account_of, befriend, body_of, chat, server_and_peer, two_servers,
};
use althing_tests::friends::{is_presence, roster};
use althing_tests::resumption::Resumable;
use minidom::Element;

const GONE: Option<&str> = Some("unavailable");
const ROOM: &str = "hall@conference.south.test";

async fn presence_of(client: &mut Client, from: &str, kind: Option<&str>) -> Element {
    client.recv_until(|stanza| is_presence(stanza, from, kind)).await.unwrap()
}

/// The stanzas that `client` gets before the message with this body.
async fn before(client: &mut Client, body: &str) -> Vec<Element> {
    let mut stanzas = Vec::new();
    loop {
        let stanza = client.recv().await.unwrap();
        if body_of(&stanza).as_deref() == Some(body) {
            return stanzas;
        }
        stanzas.push(stanza);
    }
}

/// The stanzas that `client` gets before a message that `sender` sends now.
async fn until_fence(sender: &mut Client, client: &mut Client) -> Vec<Element> {
    let fence = format!("fence {}", sender.fresh_id());
    sender.send(&chat(client.jid(), &fence)).await.unwrap();
    before(client, &fence).await
}

/// The types of the presences from this address. Repeated available presence, such as the answer to a probe, counts once.
fn types_from(stanzas: &[Element], from: &str) -> Vec<String> {
    let own =
        stanzas.iter().filter(|stanza| stanza.name() == "presence" && stanza.attr("from") == Some(from));
    let mut types: Vec<String> =
        own.map(|stanza| stanza.attr("type").unwrap_or("available").to_owned()).collect();
    types.dedup_by(|one, other| one == other && one == "available");
    types
}

/// Reads until each of these addresses has become unavailable, in any order.
async fn all_leave(client: &mut Client, addresses: &[&str]) -> Vec<Element> {
    let mut stanzas = Vec::new();
    while !addresses.iter().all(|from| stanzas.iter().any(|stanza| is_presence(stanza, from, GONE))) {
        stanzas.push(client.recv().await.unwrap());
    }
    stanzas
}

fn has_status(presence: &Element, code: &str) -> bool {
    presence
        .get_child("x", ns::MUC_USER)
        .is_some_and(|x| x.children().any(|child| child.attr("code") == Some(code)))
}

fn occupant(nick: &str) -> String {
    format!("{ROOM}/{nick}")
}

async fn join(client: &mut Client, nick: &str) {
    let occupant = occupant(nick);
    client.send(&format!("<presence to='{occupant}'><x xmlns='{}'/></presence>", ns::MUC)).await.unwrap();
    assert!(has_status(&presence_of(client, &occupant, None).await, "110"));
}

async fn open_room(owner: &mut Client) {
    join(owner, "bob").await;
    let form = format!("<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'/></query>", ns::MUC_OWNER);
    assert_eq!(owner.iq("set", Some(ROOM), &form).await.unwrap().attr("type"), Some("result"));
}

async fn set_blocked(client: &mut Client, verb: &str, jid: &str) {
    let request = format!("<{verb} xmlns='urn:xmpp:blocking'><item jid='{jid}'/></{verb}>");
    client.send(&format!("<iq type='set' id='{verb}'>{request}</iq>")).await.unwrap();
}

async fn log_in(server: &Server, node: usize, user: &str, resource: &str) -> Client {
    let mut client = server.connect(node, user, resource).await.unwrap();
    client.come_online().await.unwrap();
    client
}

#[tokio::test]
async fn p4_presence_reaches_a_user_a_component_and_another_server() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut local = north.online(0, "local").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    let mut stranger = south.online(0, "stranger").await.unwrap();
    let mut gateway = component::attach(&north.endpoint(0), &format!("gateway.{NORTH}")).await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();

    // A login is broadcast, and probes the contact.
    let mut phone = log_in(&north, 0, "alice", "phone").await;
    let phone_jid = phone.jid().to_owned();
    presence_of(&mut phone, bob.jid(), None).await;
    presence_of(&mut bob, &phone_jid, None).await;

    // A message and its receipt are copied to the other device.
    phone.iq("set", None, &format!("<enable xmlns='{}'/>", ns::CARBONS)).await.unwrap();
    alice.send(&chat(bob.bare(), "hello")).await.unwrap();
    before(&mut bob, "hello").await;
    let receipt = format!("<received xmlns='{}' id='hello'/>", ns::RECEIPTS);
    bob.send(&format!("<message to='{}'>{receipt}</message>", alice.jid())).await.unwrap();
    alice.recv_until(|stanza| stanza.has_child("received", ns::RECEIPTS)).await.unwrap();
    for way in ["sent", "received"] {
        phone.recv_until(|stanza| stanza.has_child(way, ns::CARBONS)).await.unwrap();
    }

    // A probe without a subscription reveals nothing.
    stranger.send(&format!("<presence type='probe' to='{}'/>", alice.bare())).await.unwrap();
    until_fence(&mut stranger, &mut alice).await;
    assert_eq!(types_from(&until_fence(&mut alice, &mut stranger).await, alice.jid()), [""; 0]);

    for to in [local.bare(), gateway.domain(), stranger.bare()] {
        phone.send(&format!("<presence to='{to}'/>")).await.unwrap();
    }
    phone.close().await.unwrap();
    for kind in [None, GONE] {
        presence_of(&mut local, &phone_jid, kind).await;
        presence_of(&mut stranger, &phone_jid, kind).await;
        assert!(is_presence(&gateway.element().await.unwrap(), &phone_jid, kind));
    }
    assert_eq!(types_from(&until_fence(&mut alice, &mut bob).await, &phone_jid), ["unavailable"]);

    // A removed item ends both subscriptions on the other server, and so does a deleted account.
    let remove =
        format!("<query xmlns='{}'><item jid='{}' subscription='remove'/></query>", ns::ROSTER, bob.bare());
    alice.iq("set", None, &remove).await.unwrap();
    presence_of(&mut alice, bob.jid(), GONE).await;
    let received = until_fence(&mut alice, &mut bob).await;
    assert_eq!(types_from(&received, alice.jid()), ["unavailable"]);
    assert_eq!(roster(&mut bob).await.unwrap(), [format!("{} none - ", alice.bare())]);

    befriend(&mut local, &mut stranger).await.unwrap();
    local
        .send("<iq type='set' id='end'><query xmlns='jabber:iq:register'><remove/></query></iq>")
        .await
        .unwrap();
    let received = all_leave(&mut stranger, &[local.jid()]).await;
    if !types_from(&received, local.bare()).contains(&"unsubscribed".to_owned()) {
        presence_of(&mut stranger, local.bare(), Some("unsubscribed")).await;
    }
    until_fence(&mut alice, &mut stranger).await;
    assert_eq!(roster(&mut stranger).await.unwrap(), [format!("{} none - ", local.bare())]);
}

#[tokio::test]
async fn a_blocked_contact_of_another_server_sees_and_shows_nothing() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bystander = north.online(0, "bystander").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    let mut other = south.online(0, "other").await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();

    // With a single resource on the list, the rules are applied to each receiver of a broadcast.
    set_blocked(&mut alice, "block", &format!("someone@{SOUTH}/resource")).await;
    set_blocked(&mut alice, "block", bob.bare()).await;
    presence_of(&mut alice, bob.jid(), GONE).await;
    presence_of(&mut bob, alice.jid(), GONE).await;

    alice.send("<presence><status>secret</status></presence>").await.unwrap();
    alice.ping().await.unwrap();
    bob.send("<presence><status>unwanted</status></presence>").await.unwrap();
    bob.send(&format!("<presence type='probe' to='{}'/>", alice.bare())).await.unwrap();
    bob.send(&chat(alice.bare(), "unwanted")).await.unwrap();
    until_fence(&mut bob, &mut bystander).await;
    let got = until_fence(&mut other, &mut alice).await;
    assert!(got.iter().all(|stanza| stanza.attr("from") != Some(bob.jid())), "{got:?}");
    assert_eq!(types_from(&until_fence(&mut bystander, &mut bob).await, alice.jid()), [""; 0]);

    set_blocked(&mut alice, "unblock", bob.bare()).await;
    presence_of(&mut alice, bob.jid(), None).await;
    presence_of(&mut bob, alice.jid(), None).await;
}

#[tokio::test]
async fn s13_a_room_of_another_server_works_and_passes_the_rules_of_its_receiver() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    open_room(&mut bob).await;
    join(&mut alice, "alice").await;
    let say = |text: &str| format!("<message type='groupchat' to='{ROOM}'><body>{text}</body></message>");

    alice.send(&say("to all")).await.unwrap();
    before(&mut bob, "to all").await;
    before(&mut alice, "to all").await;
    alice.send(&chat(&occupant("bob"), "to you")).await.unwrap();
    before(&mut bob, "to you").await;
    bob.send(&chat(&occupant("alice"), "and to you")).await.unwrap();
    before(&mut alice, "and to you").await;

    // A nickname that is taken changes nothing.
    alice.send(&format!("<presence to='{}'/>", occupant("bob"))).await.unwrap();
    presence_of(&mut alice, &occupant("bob"), Some("error")).await;
    alice.send(&format!("<presence to='{}'/>", occupant("ally"))).await.unwrap();
    assert!(has_status(&presence_of(&mut alice, &occupant("alice"), GONE).await, "303"));
    presence_of(&mut alice, &occupant("ally"), None).await;

    set_blocked(&mut alice, "block", &occupant("bob")).await;
    alice.ping().await.unwrap();
    bob.send(&say("unwanted")).await.unwrap();
    before(&mut bob, "unwanted").await;
    // An error for the blocked message would reach the room before the second one, and remove her.
    for text in ["still here", "last"] {
        alice.send(&say(text)).await.unwrap();
        assert!(before(&mut alice, text).await.iter().all(|stanza| body_of(stanza).is_none()));
    }

    alice.close().await.unwrap();
    presence_of(&mut bob, &occupant("ally"), GONE).await;
}

#[tokio::test]
async fn a_killed_server_withdraws_each_session_once_and_not_its_successor() {
    let (mut north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    let mut stranger = south.online(0, "stranger").await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();
    open_room(&mut bob).await;
    let tablet = log_in(&north, 0, "alice", "tablet").await;
    let tablet_jid = tablet.jid().to_owned();
    tablet.close().await.unwrap();
    presence_of(&mut bob, &tablet_jid, GONE).await;
    // A crash before the tablet's row is deleted would repeat its unavailable presence. The phone's commits come after that.
    let mut phone = log_in(&north, 0, "alice", "phone").await;
    join(&mut phone, "alice").await;
    phone.send(&format!("<presence to='{}'/>", stranger.jid())).await.unwrap();
    presence_of(&mut stranger, phone.jid(), None).await;
    phone.send(&chat(bob.jid(), "before the crash")).await.unwrap();
    before(&mut bob, "before the crash").await;

    north.kill_all().unwrap();
    north.start_all().await.unwrap();
    let mut successor = log_in(&north, 0, "alice", "test").await;
    let mut got = all_leave(&mut bob, &[phone.jid(), alice.jid(), &occupant("alice")]).await;
    got.extend(until_fence(&mut successor, &mut bob).await);
    assert_eq!(types_from(&got, phone.jid()), ["unavailable"]);
    assert_eq!(types_from(&got, alice.jid()), ["unavailable", "available"]);
    assert_eq!(types_from(&got, &tablet_jid), [""; 0]);
    assert_eq!(types_from(&until_fence(&mut successor, &mut stranger).await, phone.jid()), ["unavailable"]);
}

#[tokio::test]
async fn t18_a_lost_server_costs_one_unavailable_and_is_probed_on_a_new_stream() {
    let (north, mut south) = two_servers(1, 1, "[federation]\nlost_after_s = 1").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();
    open_room(&mut bob).await;
    join(&mut alice, "alice").await;

    south.kill_all().unwrap();
    let got = all_leave(&mut alice, &[bob.jid(), &occupant("alice")]).await;
    assert_eq!(types_from(&got, bob.jid()), ["unavailable"]);
    let left = got.iter().find(|stanza| is_presence(stanza, &occupant("alice"), GONE)).unwrap();
    assert!(has_status(left, "110") && has_status(left, "333"), "{left:?}");

    // The account answers the probe, since no client is connected.
    south.start_all().await.unwrap();
    presence_of(&mut alice, bob.bare(), GONE).await;
    let mut bob = log_in(&south, 0, "bob", "again").await;
    presence_of(&mut alice, bob.jid(), None).await;
    presence_of(&mut bob, alice.jid(), None).await;
}

#[tokio::test]
async fn rooms_are_pinged_after_a_short_outage_and_left_under_the_nickname_that_they_chose() {
    let (north, peer) = server_and_peer(1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut back = peer.call(&north).await.unwrap();
    let (kept, forgotten) = ("kept@peer.test/chosen", "forgotten@peer.test/chosen");
    for room in ["kept", "forgotten"] {
        let x = format!("<x xmlns='{}'/>", ns::MUC);
        alice.send(&format!("<presence to='{room}@peer.test/asked'>{x}</presence>")).await.unwrap();
    }
    let mut stream = peer.accept().await.unwrap();
    stream.recv_until(|stanza| stanza.attr("to") == Some("forgotten@peer.test/asked")).await.unwrap();
    let me = alice.jid().to_owned();
    for from in [kept, forgotten] {
        let x = format!("<x xmlns='{}'><status code='110'/><status code='210'/></x>", ns::MUC_USER);
        back.send(&format!("<presence from='{from}' to='{me}'>{x}</presence>")).await.unwrap();
        presence_of(&mut alice, from, None).await;
    }

    drop(stream);
    drop(peer.accept_tcp().await.unwrap());
    let mut stream = peer.accept().await.unwrap();
    let refusal = format!("<error type='cancel'><not-acceptable xmlns='{}'/></error>", ns::STANZA_ERRORS);
    let mut id = String::new();
    for room in [forgotten, kept] {
        let is_ping =
            |stanza: &Element| stanza.has_child("ping", ns::PING) && stanza.attr("to") == Some(room);
        id = stream.recv_confirming(&mut back, is_ping).await.unwrap().attr("id").unwrap().to_owned();
    }
    back.send(&format!("<iq type='result' id='{id}' from='{kept}' to='{me}'/>")).await.unwrap();
    back.send(&format!("<iq type='error' id='{id}' from='{forgotten}' to='{me}'>{refusal}</iq>"))
        .await
        .unwrap();
    let left = alice.recv().await.unwrap();
    assert!(is_presence(&left, forgotten, GONE) && has_status(&left, "333"), "{left:?}");

    alice.close().await.unwrap();
    for room in [forgotten, kept] {
        let gone = stream.recv_confirming(&mut back, |stanza| is_presence(stanza, &me, GONE)).await.unwrap();
        assert_eq!(gone.attr("to"), Some(room));
    }
}

#[tokio::test]
async fn a_reader_learns_of_a_vanished_room_and_of_a_lost_server() {
    let (north, peer) =
        server_and_peer(1, "[federation]\nidle_timeout_s = 1\nlost_after_s = 1").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let (kept, vanished, me) = ("kept@peer.test/alice", "vanished@peer.test/alice", alice.jid().to_owned());
    let mut back = peer.call(&north).await.unwrap();
    for room in [kept, vanished] {
        alice.send(&format!("<presence to='{room}'><x xmlns='{}'/></presence>", ns::MUC)).await.unwrap();
    }
    let mut stream = peer.accept().await.unwrap();
    stream.recv_until(|stanza| stanza.attr("to") == Some(vanished)).await.unwrap();
    for room in [kept, vanished] {
        let x = format!("<x xmlns='{}'><status code='110'/></x>", ns::MUC_USER);
        back.send(&format!("<presence from='{room}' to='{me}'>{x}</presence>")).await.unwrap();
        presence_of(&mut alice, room, None).await;
    }

    // On a loaded machine, the stream can be idle between two pings.
    let ping = loop {
        let is_ping =
            |stanza: &Element| stanza.has_child("ping", ns::PING) && stanza.attr("to") == Some(vanished);
        match stream.recv_confirming(&mut back, is_ping).await {
            Ok(ping) => break ping,
            Err(_) => stream = peer.accept().await.unwrap(),
        }
    };
    let (id, mut back) = (ping.attr("id").unwrap(), peer.call(&north).await.unwrap());
    let error = format!("<error type='cancel'><item-not-found xmlns='{}'/></error>", ns::STANZA_ERRORS);
    for from in ["kept@peer.test/former-nickname", vanished] {
        back.send(&format!("<iq type='error' id='{id}' from='{from}' to='{me}'>{error}</iq>")).await.unwrap();
    }
    let left = alice.recv().await.unwrap();
    assert!(is_presence(&left, vanished, GONE) && has_status(&left, "333"), "{left:?}");

    drop((stream, back, peer));
    assert!(has_status(&presence_of(&mut alice, kept, GONE).await, "333"));
}

#[tokio::test]
async fn slow_a_dead_node_withdraws_its_sessions_but_not_those_that_have_moved() {
    let (mut north, mut south) =
        two_servers(3, 1, &format!("{SHORT_TIMES}[federation]\nlost_after_s = 5")).await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();
    open_room(&mut bob).await;
    let mut moved = Vec::new();
    for resource in ["phone", "tablet"] {
        let mut client = log_in(&north, 0, "alice", resource).await;
        join(&mut client, resource).await;
        until_fence(&mut bob, &mut client).await;
        let stream = Resumable::enable(&mut client, &account_of("alice")).await.unwrap();
        moved.push((stream, client));
    }
    // Sessions that a drain has disconnected move to the node where their client resumes.
    assert!(north.node_mut(0).terminate().await.unwrap());
    let mut phone = moved[0].0.resume(&north.endpoint(1), 0).await.unwrap();
    let mut tablet = moved[1].0.resume(&north.endpoint(2), 0).await.unwrap();
    north.start_all().await.unwrap();
    let mut alice = log_in(&north, 0, "alice", "laptop").await;
    until_fence(&mut alice, &mut bob).await;
    until_fence(&mut phone, &mut bob).await;

    north.node_mut(0).kill().unwrap();
    let mut got = all_leave(&mut bob, &[alice.jid()]).await;
    got.extend(until_fence(&mut phone, &mut bob).await);
    north.start_all().await.unwrap();
    got.extend(until_fence(&mut tablet, &mut bob).await);
    assert_eq!(types_from(&got, alice.jid()), ["unavailable"]);
    for kept in [phone.jid(), tablet.jid(), &occupant("phone"), &occupant("tablet")] {
        assert!(!got.iter().any(|stanza| is_presence(stanza, kept, GONE)), "{kept}");
    }

    // The row has followed the session.
    north.node_mut(1).kill().unwrap();
    all_leave(&mut bob, &[phone.jid(), &occupant("phone")]).await;
    until_fence(&mut tablet, &mut bob).await;

    // So have its contacts and rooms. The stream to the rooms is opened first, because its node may have died.
    tablet.send(&chat(&occupant("bob"), "private")).await.unwrap();
    before(&mut bob, "private").await;
    south.kill_all().unwrap();
    all_leave(&mut tablet, &[bob.jid(), &occupant("tablet")]).await;
}

#[tokio::test]
async fn slow_a_server_that_stops_in_order_withdraws_its_sessions_once() {
    let (mut north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    befriend(&mut alice, &mut bob).await.unwrap();

    assert!(north.node_mut(0).terminate().await.unwrap());
    north.start_all().await.unwrap();
    let mut successor = log_in(&north, 0, "alice", "test").await;
    assert_eq!(
        types_from(&until_fence(&mut successor, &mut bob).await, alice.jid()),
        ["unavailable", "available"]
    );
}
