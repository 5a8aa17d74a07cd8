//! Chat rooms on several nodes: what they cost, their limits, and failures at the worst moment.

use althing_base::config::{Creators, Rooms};
use althing_base::rules::room_events::{Event, Notice, Publication};
use althing_cluster::node_id::Incarnation;
use althing_cluster::routes::command::{NodeDown, NodeUp};
use althing_cluster::task::{DeliverStanza, PublishRoomEvents};
use althing_engine::routing::rooms::host_of;
use althing_engine::routing::rooms::listeners::notify_sessions;
use althing_engine::routing::rooms::requests;
use althing_engine::routing::rooms::requests::Request;
use althing_engine::session::handle::EndReason;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;

use super::lease::{LONG, granted, renew_lease};
use super::log::Log;
use super::store::CommitFault;
use super::support::{Client, Node, cluster, cluster_with, message, sized};

/// The address of a room that this node runs.
fn room_on(node: &Node) -> String {
    let mut rooms = (0..).map(|number| format!("room{number}@conference.localhost"));
    rooms.find(|room| host_of(&node.context, &BareJid::new(room).unwrap()) == node.context.node_id).unwrap()
}

fn configure(nodes: &[Node], change: impl Fn(&mut Rooms)) {
    nodes.iter().for_each(|node| node.context.configure(|config| change(&mut config.rooms)));
}

async fn ask_to_enter(client: &Client, room: &str) {
    let nick = client.session.jid.node().unwrap();
    client
        .send(&format!("<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"))
        .await;
}

/// Enters a room, and opens it if it is new.
async fn enter(client: &mut Client, room: &str) {
    client.read.clear();
    ask_to_enter(client, room).await;
    client.until("<subject", 1).await;
    if client.read.contains("code='201'") {
        let query = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
        client.send(&format!("<iq type='set' id='open' to='{room}'>{query}</iq>")).await;
        client.until("id='open'", 1).await;
    }
}

async fn occupant(node: &Node, user: &str, room: &str) -> Client {
    let mut client = node.bind(user, "r").await;
    enter(&mut client, room).await;
    client
}

async fn assert_refused(client: &mut Client, room: &str, text: &str) {
    client.read.clear();
    ask_to_enter(client, room).await;
    client.until("</presence>", 1).await;
    assert!(client.read.contains("type='error'") && client.read.contains(text), "{}", client.read);
}

/// Ends the last node.
fn kill_last(log: &Log, nodes: &mut Vec<Node>) {
    let lost = nodes.pop().unwrap().context.node_id;
    log.append(None, NodeDown { node: lost, incarnation: Incarnation(1) });
    nodes.iter().for_each(|node| drop(node.context.links.peer_down(lost)));
}

#[actix_rt::test]
async fn a_message_to_a_large_room_is_one_task_a_node_and_joins_cost_the_same_each() {
    const SHOWN: usize = 3;
    let occupants = sized(1_000, 10_000);
    let (_log, nodes) = cluster(3).await;
    configure(&nodes, |rooms| rooms.broadcast_occupants = SHOWN);
    configure(&nodes, |rooms| rooms.occupants = occupants);
    let room = room_on(&nodes[0]);
    let mut clients = vec![occupant(&nodes[0], "owner", &room).await];
    for number in 1..occupants {
        clients.push(nodes[number % 3].bind(&format!("u{number}"), "r").await);
        ask_to_enter(&clients[number], &room).await;
    }
    for client in &mut clients {
        client.until("<subject", 1).await;
    }
    let tasks = |kind| nodes.iter().map(|node| node.tasks.count(kind)).collect::<Vec<_>>();
    let before = tasks(PublishRoomEvents::ROW);

    clients[0].send(&message(&room, "groupchat", 1)).await;
    for client in &mut clients {
        client.until("id='n1'", 1).await;
        assert!(client.read.matches("<presence ").count() <= SHOWN + 1, "{}", client.read);
    }
    assert_eq!(tasks(PublishRoomEvents::ROW), [0, before[1] + 1, before[2] + 1]);
    assert_eq!(tasks(DeliverStanza::ROW), [0, 0, 0]);
    assert!(nodes.iter().all(|node| node.context.metrics.rooms.catch_ups.get() == 0));
    assert_refused(&mut nodes[1].bind("late", "r").await, &room, "the room is full").await;
}

#[actix_rt::test]
async fn a_large_room_shows_a_new_moderator_and_no_exit_of_a_hidden_occupant() {
    let (_log, nodes) = cluster(1).await;
    configure(&nodes, |rooms| rooms.broadcast_occupants = 1);
    let room = room_on(&nodes[0]);
    let mut owner = occupant(&nodes[0], "owner", &room).await;
    let (leaving, _promoted) = (occupant(&nodes[0], "b", &room).await, occupant(&nodes[0], "c", &room).await);
    leaving.send(&format!("<presence to='{room}/b' type='unavailable'/>")).await;
    let query =
        "<query xmlns='http://jabber.org/protocol/muc#admin'><item nick='c' role='moderator'/></query>";
    owner.send(&format!("<iq type='set' id='promote' to='{room}'>{query}</iq>")).await;
    owner.until("id='promote'", 1).await;
    let presences = |nick| owner.read.matches(&format!("from='{room}/{nick}'")).count();
    assert_eq!((presences("b"), presences("c")), (0, 1), "{}", owner.read);
}

#[actix_rt::test]
async fn a_message_arrives_once_if_the_rooms_node_dies_between_commit_and_publication() {
    let (log, mut nodes) = cluster(3).await;
    let room = room_on(&nodes[2]);
    let mut clients = [occupant(&nodes[0], "a", &room).await, occupant(&nodes[1], "b", &room).await];
    let _lost = occupant(&nodes[2], "lost", &room).await;
    let committed = nodes[2].store.disturb_next_commit(CommitFault::NeverAnswered);
    clients[0].send(&message(&room, "groupchat", 1)).await;
    committed.await.unwrap();
    clients[0].send(&message(&room, "groupchat", 2)).await;
    kill_last(&log, &mut nodes);
    clients[0].send(&message(&room, "groupchat", 3)).await;
    for client in &mut clients {
        client.until("id='n3'", 1).await;
        assert_eq!(client.ids(), [1, 2, 3]);
        assert_eq!(client.read.matches("type='unavailable'").count(), 1, "{}", client.read);
    }
    assert_eq!(occupant(&nodes[0], "late", &room).await.ids(), [1, 2, 3], "the history");
}

#[actix_rt::test]
async fn a_join_succeeds_once_if_the_rooms_node_dies_between_commit_and_publication() {
    let (log, mut nodes) = cluster(3).await;
    let room = room_on(&nodes[2]);
    let mut clients = [occupant(&nodes[0], "a", &room).await, nodes[1].bind("b", "r").await];
    let committed = nodes[2].store.disturb_next_commit(CommitFault::NeverAnswered);
    ask_to_enter(&clients[1], &room).await;
    committed.await.unwrap();
    kill_last(&log, &mut nodes);
    clients[1].send(&message(&room, "groupchat", 1)).await;
    for client in &mut clients {
        client.until("id='n1'", 1).await;
        let count = |text| client.read.matches(text).count();
        assert_eq!((count("<presence "), count("<subject")), (2, 1), "{}", client.read);
    }
}

#[actix_rt::test]
async fn a_join_succeeds_if_its_node_gets_the_reply_of_the_dying_room_but_not_its_events() {
    let (log, mut nodes) = cluster(3).await;
    let room = room_on(&nodes[2]);
    let mut first = occupant(&nodes[0], "a", &room).await;
    let mut second = nodes[1].bind("b", "r").await;
    nodes[1].tasks.lose_next(PublishRoomEvents::ROW);
    ask_to_enter(&second, &room).await;
    // This waits for the reply of the room.
    second.send("<iq type='get' id='p' to='localhost'><ping xmlns='urn:xmpp:ping'/></iq>").await;
    first.until(&format!("from='{room}/b'"), 1).await;
    nodes[1].tasks.wait_until_lost().await;
    kill_last(&log, &mut nodes);
    second.until("<subject", 1).await;
    first.send(&message(&room, "groupchat", 1)).await;
    second.until("id='n1'", 1).await;
}

#[actix_rt::test]
async fn a_commit_with_unknown_result_takes_effect_once() {
    let (_log, nodes) = cluster(2).await;
    let room = room_on(&nodes[1]);
    let mut client = occupant(&nodes[0], "a", &room).await;
    for (number, fault) in [(1, CommitFault::UnknownButMade), (2, CommitFault::UnknownAndNotMade)] {
        let disturbed = nodes[1].store.disturb_next_commit(fault);
        client.send(&message(&room, "groupchat", number)).await;
        disturbed.await.unwrap();
        client.until(&format!("id='n{number}'"), 1).await;
    }
    assert_eq!(client.ids(), [1, 2]);
    assert_eq!(occupant(&nodes[0], "late", &room).await.ids(), [1, 2], "the history");
}

#[actix_rt::test]
async fn a_node_that_has_lost_its_lease_does_not_handle_the_messages_of_its_old_sessions() {
    let (log, nodes) = cluster_with(1, |_| granted(LONG * 2, LONG)).await;
    let (room, context) = (room_on(&nodes[0]), &nodes[0].context);
    let old = occupant(&nodes[0], "a", &room).await;
    let disturbed = nodes[0].store.disturb_next_commit(CommitFault::UnknownAndNotMade);
    old.send(&message(&room, "groupchat", 1)).await;
    disturbed.await.unwrap();
    context.lease.lose();
    renew_lease(&context.lease, &log, context);
    let mut new = occupant(&nodes[0], "a", &room).await;
    new.send(&message(&room, "groupchat", 2)).await;
    new.until("id='n2'", 1).await;
    assert_eq!(new.ids(), [2], "{}", new.read);
}

#[actix_rt::test]
async fn events_whose_task_is_lost_are_read_from_the_store() {
    let (_log, nodes) = cluster(2).await;
    let room = room_on(&nodes[0]);
    let (sender, mut receiver) =
        (occupant(&nodes[0], "a", &room).await, occupant(&nodes[1], "b", &room).await);
    nodes[1].tasks.lose_next(PublishRoomEvents::ROW);
    sender.send(&message(&room, "groupchat", 1)).await;
    nodes[1].tasks.wait_until_lost().await;
    sender.send(&message(&room, "groupchat", 2)).await;
    receiver.until("id='n2'", 1).await;
    assert_eq!(receiver.ids(), [1, 2]);
}

#[actix_rt::test]
async fn a_room_moves_to_a_node_that_comes_up_and_nobody_notices() {
    let (log, nodes) = cluster(2).await;
    let (room, returning) = (room_on(&nodes[1]), nodes[1].context.node_id);
    log.append(None, NodeDown { node: returning, incarnation: Incarnation(1) });
    let mut client = occupant(&nodes[0], "a", &room).await;
    client.read.clear();
    for number in 0..40 {
        client.send(&message(&room, "groupchat", number)).await;
        if number == 20 {
            nodes[1].context.links.set_incarnation(Incarnation(2));
            log.append(None, NodeUp { node: returning, incarnation: Incarnation(2) });
        }
    }
    client.until("id='n39'", 1).await;
    assert_eq!(client.ids(), Vec::from_iter(0..40));
    assert!(!client.read.contains("<presence"), "{}", client.read);
    assert_eq!(nodes[1].context.metrics.rooms.occupants.get(), 1);
}

#[actix_rt::test]
async fn a_message_that_a_client_repeats_on_a_new_stream_is_sent_once() {
    let (_log, nodes) = cluster(2).await;
    let room = room_on(&nodes[0]);
    let mut listener = occupant(&nodes[0], "a", &room).await;
    let first =
        message(&room, "groupchat", 1).replace("<body>", "<origin-id xmlns='urn:xmpp:sid:0' id='o'/><body>");
    occupant(&nodes[1], "b", &room).await.send(&first).await;
    listener.until("id='n1'", 1).await;
    let again = occupant(&nodes[0], "b", &room).await;
    again.send(&first).await;
    again.send(&message(&room, "groupchat", 2)).await;
    listener.until("id='n2'", 1).await;
    assert_eq!(listener.ids(), [1, 2]);
}

#[actix_rt::test]
async fn the_numbers_of_rooms_are_limited_and_a_free_place_can_be_used_again() {
    type SetLimit = fn(&mut Rooms);
    let limits: [(SetLimit, &str); 3] = [
        (|rooms| rooms.created_per_user = 1, "you have created 1 rooms"),
        (|rooms| rooms.joined_per_session = 1, "can be in 1 rooms at most"),
        (|rooms| rooms.per_node = 1, "too many rooms in use"),
    ];
    for (limit, text) in limits {
        let (_log, nodes) = cluster(1).await;
        configure(&nodes, limit);
        let mut client = occupant(&nodes[0], "a", "one@conference.localhost").await;
        assert_refused(&mut client, "two@conference.localhost", text).await;
        client.send("<presence to='one@conference.localhost/a' type='unavailable'/>").await;
        client.until("type='unavailable'", 1).await;
        enter(&mut client, "three@conference.localhost").await;
    }
}

#[actix_rt::test]
async fn the_creation_of_rooms_can_be_left_to_administrators() {
    let (_log, nodes) = cluster(1).await;
    configure(&nodes, |rooms| rooms.creators = Creators::Admins);
    nodes[0].context.configure(|config| config.xmpp.admins = vec!["admin@localhost".to_owned()]);
    let (room, mut user) = (room_on(&nodes[0]), nodes[0].bind("a", "r").await);
    assert_refused(&mut user, &room, "<not-allowed").await;
    let _admin = occupant(&nodes[0], "admin", &room).await;
    enter(&mut user, &room).await;
}

/// Hands the room presence of a session that has ended: its request to enter, and the exit that the server sends for it.
async fn enter_and_exit_late(node: &Node, ended: &Client, room: &str) {
    let addresses = format!("xmlns='jabber:client' from='{}' to='{room}/b'", ended.session.jid);
    let entry = format!("<presence {addresses}><x xmlns='http://jabber.org/protocol/muc'/></presence>");
    let exit = format!("<presence {addresses} type='unavailable'/>");
    for (xml, session) in [(entry, Some(ended.session.index)), (exit, None)] {
        let stanza = Stanza::from_own(xml.as_bytes()).unwrap().into();
        let request = Request::Stanza { stanza, session, fingerprint: None };
        requests::ask(&node.context, &BareJid::new(room).unwrap(), request).await.unwrap();
    }
}

#[actix_rt::test]
async fn late_presence_of_a_replaced_session_does_not_affect_its_successor() {
    let (_log, nodes) = cluster(1).await;
    let room = room_on(&nodes[0]);
    let _owner = occupant(&nodes[0], "a", &room).await;
    let (ended, mut successor) = (nodes[0].bind("b", "r").await, nodes[0].bind("b", "r").await);
    enter_and_exit_late(&nodes[0], &ended, &room).await;
    enter(&mut successor, &room).await;
    enter_and_exit_late(&nodes[0], &ended, &room).await;
    successor.send(&message(&room, "groupchat", 1)).await;
    successor.until("id='n1'", 1).await;
    let count = |text| successor.read.matches(text).count();
    assert_eq!((count("<subject"), count("type='unavailable'")), (1, 0), "{}", successor.read);
}

#[actix_rt::test]
async fn a_late_exit_from_the_rooms_previous_node_does_not_stop_the_events_for_a_session() {
    let (_log, nodes) = cluster(1).await;
    let room = room_on(&nodes[0]);
    let mut client = occupant(&nodes[0], "a", &room).await;
    let exit = Stanza::from_own(b"<presence xmlns='jabber:client' type='unavailable'/>").unwrap();
    let (to, notice) = (client.session.jid.clone().into(), Notice::Left(exit.into()));
    let events = vec![Event::Direct { to, notice, is_stored: true }];
    let earlier = Publication::position(&BareJid::new(&room).unwrap(), 1);
    notify_sessions(&nodes[0].context, Publication { events, is_repeated: false, ..earlier });
    client.send(&message(&room, "groupchat", 1)).await;
    client.until("id='n1'", 1).await;
}

#[actix_rt::test]
async fn a_private_message_arrives_once_and_in_order_if_the_rooms_node_dies_between_commit_and_publication() {
    let (log, mut nodes) = cluster(3).await;
    let room = room_on(&nodes[2]);
    let sender = occupant(&nodes[0], "a", &room).await;
    let mut clients = [occupant(&nodes[1], "b", &room).await, nodes[0].bind("b", "second").await];
    enter(&mut clients[1], &room).await;
    let committed = nodes[2].store.disturb_next_commit(CommitFault::NeverAnswered);
    sender.send(&message(&format!("{room}/b"), "chat", 1)).await;
    committed.await.unwrap();
    kill_last(&log, &mut nodes);
    sender.send(&message(&room, "groupchat", 2)).await;
    sender.send(&message(&format!("{room}/b"), "chat", 3)).await;
    sender.send(&message("b@localhost/second", "chat", 4)).await;
    sender.send(&message(&room, "groupchat", 5)).await;
    clients[1].until("id='n4'", 1).await;
    for client in &mut clients {
        client.until("id='n5'", 1).await;
        assert_eq!(Vec::from_iter(client.ids().into_iter().filter(|id| *id != 4)), [1, 2, 3, 5]);
    }
}

#[actix_rt::test]
async fn a_burst_above_the_rate_is_slowed_down_and_arrives_completely() {
    let (_log, nodes) = cluster(2).await;
    configure(&nodes, |rooms| (rooms.messages_per_minute, rooms.message_burst) = (3_000, 20));
    let room = room_on(&nodes[1]);
    let mut client = occupant(&nodes[0], "a", &room).await;
    for number in 0..150 {
        client.send(&message(&room, "groupchat", number)).await;
    }
    client.until("id='n149'", 1).await;
    assert_eq!(client.ids(), Vec::from_iter(0..150));
    assert!(!client.read.contains("type='error'"), "{}", client.read);
}

#[actix_rt::test]
async fn the_requests_of_an_occupant_do_not_end_the_session_of_one_that_does_not_read() {
    let (_log, nodes) = cluster(1).await;
    let room = room_on(&nodes[0]);
    let mut sender = occupant(&nodes[0], "a", &room).await;
    let mut slow = nodes[0].bind_with("b", "r", 64 << 10).await;
    enter(&mut slow, &room).await;
    let data = format!("<data xmlns='urn:example:data'>{}</data>", "x".repeat(20_000));
    for number in 0..10 {
        sender.send(&format!("<iq type='set' id='r{number}' to='{room}/b'>{data}</iq>")).await;
    }
    sender.until("<resource-constraint", 8).await;
    sender.send(&message(&room, "groupchat", 1)).await;
    slow.until("id='n1'", 1).await;
}

#[actix_rt::test]
async fn private_messages_wait_in_the_store_for_a_client_without_a_connection() {
    const MESSAGES: usize = 12;
    let (_log, nodes) = cluster(1).await;
    let room = room_on(&nodes[0]);
    let mut sender = occupant(&nodes[0], "a", &room).await;
    let mut phone = nodes[0].bind_with("b", "r", 64 << 10).await;
    let stream = phone.enable(60).await;
    phone.send("<presence id='online'/>").await;
    enter(&mut phone, &room).await;
    phone.outbox.hang_up();
    for number in 0..MESSAGES {
        let text = format!("<body>{}", "x".repeat(10_000));
        sender.send(&message(&format!("{room}/b"), "chat", number).replace("<body>", &text)).await;
    }
    sender.send(&message(&room, "groupchat", 99)).await;
    sender.until("id='n99'", 1).await;
    let (mut phone, _) = nodes[0].resume("b", &stream, 0).await.unwrap();
    phone.until(&format!("id='n{}'", MESSAGES - 1), 1).await;
    assert_eq!(Vec::from_iter(phone.ids().into_iter().filter(|id| *id != 99)), Vec::from_iter(0..MESSAGES));
}

#[actix_rt::test]
async fn a_member_is_alerted_while_its_ended_session_still_has_a_route() {
    for phone_node in 0..2 {
        let (_log, nodes) = cluster(2).await;
        let (room, mut service) = (room_on(&nodes[0]), nodes[0].bind("phone", "service").await);
        let mut owner = occupant(&nodes[0], "owner", &room).await;
        let members_only = "<x xmlns='jabber:x:data' type='submit'>\
                            <field var='muc#roomconfig_membersonly'><value>1</value></field></x>";
        let member = "<item affiliation='member' jid='phone@localhost'/>";
        for (role, change) in [("owner", members_only), ("admin", member)] {
            let query = format!("<query xmlns='http://jabber.org/protocol/muc#{role}'>{change}</query>");
            owner.send(&format!("<iq type='set' id='{role}' to='{room}'>{query}</iq>")).await;
            owner.until(&format!("id='{role}'"), 1).await;
        }
        let mut phone = nodes[phone_node].connect("phone", "r").await;
        enter(&mut phone, &room).await;
        let enable = "<enable xmlns='urn:xmpp:push:0' jid='phone@localhost/service' node='n'/>";
        phone.send(&format!("<iq type='set' id='push'>{enable}</iq>")).await;
        phone.until("id='push'", 1).await;
        assert!(!phone.read.contains("type='error'"), "{}", phone.read);

        let _held = nodes[phone_node].view.unbinds.write().await;
        let session = phone.session.clone();
        actix_rt::spawn(async move { session.end(EndReason::ClientGone).await });
        phone.until("</stream:stream>", 1).await;
        owner.send(&message(&room, "groupchat", 1)).await;
        service.until("<publish ", 1).await;
    }
}
