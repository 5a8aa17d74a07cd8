//! Chat rooms continue when their node is stopped or fails, but not on a node without a majority.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use althing_proto::ns;
use althing_tests::archive::catch_up_at;
use althing_tests::client::Client;
use althing_tests::cluster::{SHORT_TIMES, TestCluster};
use althing_tests::deadline::{number, step, within};
use althing_tests::lab::Lab;
use althing_tests::login::{Account, newcomer, register_at};
use althing_tests::nemesis::crowd::{Behaviour, Crowd, Stage};
use althing_tests::nemesis::room_log::{Observation, RoomLog, check_at_rest};
use althing_tests::nemesis::user::User;
use althing_tests::rooms::{self, UNLIMITED, nick_of, room_of};
use althing_tests::setup::LINKS;
use althing_tests::skip::skip;
use futures_util::future::try_join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;

const NODES: usize = 3;
const MANY_LOGINS: &str = "[limits]\nconnections_per_ip = 5000\n";
/// Number of clients that register or log in for the first time together.
const TOGETHER: usize = 32;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let met = within(what, async {
        while !condition() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    });
    met.await.unwrap();
}

/// Waits until each occupant has received another message of its own.
async fn wait_until_all_talk(crowd: &Crowd) {
    let since = crowd.now();
    let has_talked = |log: &RoomLog| {
        let mut recent = log.entries.iter().rev().take_while(|(at, _)| *at > since);
        recent.any(|(_, seen)| matches!(seen, Observation::Message(own) if own.number.from == log.client))
    };
    wait_until("a message of each occupant", || crowd.is_true_of_room_logs(has_talked)).await;
}

/// `ALTHING_TEST_OCCUPANTS` clients are spread over `ALTHING_TEST_ROOMS` rooms. Together they send
/// `ALTHING_TEST_ROOM_RATE` messages a second.
/// Promise 6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn occupants_notice_nothing_of_a_rolling_restart() {
    let (room_count, occupants) = (number("ALTHING_TEST_ROOMS", 4), number("ALTHING_TEST_OCCUPANTS", 12));
    let mut cluster = TestCluster::start(NODES, &format!("{MANY_LOGINS}{UNLIMITED}")).await.unwrap();
    let endpoint = cluster.endpoint(0);
    let mut owner = newcomer(&endpoint, "owner").await.unwrap();
    for room in 0..room_count {
        rooms::create(&mut owner, room).await.unwrap();
    }
    owner.close().await.unwrap();
    let accounts: Vec<_> = (0..occupants).map(|_| Account::fresh("occupant")).collect();
    let behaviour = Behaviour {
        rooms: (0..occupants).map(|client| vec![client % room_count]).collect(),
        room_interval: Duration::from_secs_f64(
            occupants as f64 / number("ALTHING_TEST_ROOM_RATE", 20) as f64,
        ),
        is_steady: true,
    };
    let crowd = Arc::new(Crowd::new(cluster.endpoints(), accounts, 1, behaviour));
    let (stage, stages) = watch::channel(Stage::Talk);
    let mut people = JoinSet::new();
    for accounts in crowd.accounts.chunks(TOGETHER) {
        try_join_all(accounts.iter().map(|account| register_at(&endpoint, account))).await.unwrap();
        for _ in accounts {
            people.spawn(User::new(people.len(), Arc::clone(&crowd), stages.clone()).run());
        }
    }
    wait_until_all_talk(&crowd).await;

    for node in 0..NODES {
        assert!(cluster.node_mut(node).terminate().await.unwrap());
        wait_until_all_talk(&crowd).await;
        cluster.start_all().await.unwrap();
        wait_until_all_talk(&crowd).await;
    }

    stage.send_replace(Stage::Settle);
    wait_until("all messages acknowledged", || crowd.behind(Stage::Settle).is_empty()).await;
    let mut reader = newcomer(&endpoint, "reader").await.unwrap();
    let report = check_at_rest(&crowd, &mut reader).await.unwrap();
    println!("{room_count} rooms, {occupants} occupants, {} s: {report}", crowd.now() / 1_000);
    assert_eq!(report.violations, []);
    assert_eq!(report.leaves, 0);
    assert_eq!(report.joins, occupants, "a stream was not resumed");
}

/// Creates and enters rooms until each node runs one. Returns their number.
async fn enter_rooms_on_all_nodes(cluster: &TestCluster, client: &mut Client, nick: &str) -> usize {
    let mut count = 0;
    for node in 0..NODES {
        while cluster.node(node).metrics().await.unwrap()["althing_rooms"] < 1.0 {
            assert!(count < 100, "node-{node} gets no room");
            rooms::create(client, count).await.unwrap();
            rooms::join(client, count, nick).await.unwrap();
            count += 1;
        }
    }
    count
}

async fn enter_all(cluster: &TestCluster, node: usize, room_count: usize, nick: &str) -> Client {
    let mut client = newcomer(&cluster.endpoint(node), nick).await.unwrap();
    for room in 0..room_count {
        rooms::join(&mut client, room, nick).await.unwrap();
    }
    client
}

async fn send_to_all(client: &mut Client, room_count: usize, text: &str) {
    client.send(&(0..room_count).map(|room| rooms::message(room, text)).collect::<String>()).await.unwrap();
}

/// Receives `count` messages and leaves from each room. Returns them for each room, as the text or as "NICK left".
async fn receive_from_all(client: &mut Client, room_count: usize, count: usize) -> Vec<Vec<String>> {
    let mut received = vec![Vec::new(); room_count];
    while received.iter().any(|events| events.len() < count) {
        let stanza = client.recv_until(|stanza| stanza.attr("type").is_some()).await.unwrap();
        assert_ne!(stanza.attr("type"), Some("error"), "{stanza:?}");
        received[room_of(&stanza).unwrap()].push(match stanza.get_child("body", ns::CLIENT) {
            Some(body) => body.text(),
            None => format!("{} left", nick_of(&stanza).unwrap()),
        });
    }
    received
}

async fn assert_all_rooms_reflect(client: &mut Client, room_count: usize, text: &str) {
    send_to_all(client, room_count, text).await;
    assert_eq!(receive_from_all(client, room_count, 1).await, vec![[text]; room_count]);
}

async fn archived_texts(client: &mut Client, room: usize) -> Vec<String> {
    let archived = catch_up_at(client, Some(&rooms::address(room)), None).await.unwrap().archived;
    archived.iter().map(|(_, message)| message.get_child("body", ns::CLIENT).unwrap().text()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rooms_of_a_killed_node_continue_without_its_occupants() {
    let mut cluster = TestCluster::start(NODES, UNLIMITED).await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(1), "alice").await.unwrap();
    let room_count = enter_rooms_on_all_nodes(&cluster, &mut alice, "alice").await;
    let mut bob = enter_all(&cluster, 2, room_count, "bob").await;
    let _carol = enter_all(&cluster, 0, room_count, "carol").await;

    let mut texts: Vec<_> = (0..20).map(|count| count.to_string()).collect();
    for (count, text) in texts.iter().enumerate() {
        if count == texts.len() / 2 {
            cluster.node_mut(0).kill().unwrap();
        }
        send_to_all(&mut alice, room_count, text).await;
    }
    let received = receive_from_all(&mut alice, room_count, texts.len() + 1).await;
    assert_eq!(receive_from_all(&mut bob, room_count, texts.len() + 1).await, received);
    for mut events in received {
        events.remove(events.iter().position(|event| event == "carol left").expect("carol has left"));
        assert_eq!(events, texts);
    }
    // A second leave or copy would come before this message.
    assert_all_rooms_reflect(&mut alice, room_count, "last").await;
    assert_eq!(receive_from_all(&mut bob, room_count, 1).await, vec![["last"]; room_count]);
    for (mut client, nick) in [(alice, "alice"), (bob, "bob")] {
        for room in 0..room_count {
            rooms::leave(&mut client, room, nick).await.unwrap();
        }
    }

    // The new process never has a link to node-0. If it assumed the oldest protocol version for it, it would refuse rooms and PEP.
    assert!(cluster.node_mut(1).terminate().await.unwrap());
    cluster.node_mut(1).restart().await.unwrap();
    cluster.until_settled().await.unwrap();
    let mut dave = enter_all(&cluster, 1, room_count, "dave").await;
    assert_all_rooms_reflect(&mut dave, room_count, "restarted").await;
    texts.extend(["last", "restarted"].map(str::to_owned));
    for room in 0..room_count {
        assert_eq!(archived_texts(&mut dave, room).await, texts);
    }
    let publication = "<pubsub xmlns='http://jabber.org/protocol/pubsub'><publish node='urn:example:note'>\
                       <item><note xmlns='urn:example:note'/></item></publish></pubsub>";
    let answer = dave.iq("set", None, publication).await.unwrap();
    assert_eq!(answer.attr("type"), Some("result"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_serves_no_room() {
    let mut cluster = TestCluster::start(NODES, &format!("{SHORT_TIMES}{UNLIMITED}")).await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    let room_count = enter_rooms_on_all_nodes(&cluster, &mut alice, "alice").await;
    let mut bob = newcomer(&cluster.endpoint(0), "bob").await.unwrap();
    assert_all_rooms_reflect(&mut alice, room_count, "before").await;

    for node in cluster.others(0) {
        cluster.node_mut(node).kill().unwrap();
    }
    // The node still has its lease, but cannot commit.
    send_to_all(&mut alice, room_count, "uncertain").await;
    let suspended = cluster
        .wait_until(step(), "suspension", |view| view[0].as_ref().is_some_and(|status| !status.serves()));
    suspended.await.unwrap();
    send_to_all(&mut alice, room_count, "suspended").await;
    let joins: String = (0..room_count).map(|room| rooms::join_request(room, "bob", "here")).collect();
    bob.send(&joins).await.unwrap();
    for client in [&mut alice, &mut bob] {
        let end = client.recv().await.expect_err("a room has answered without a majority");
        assert!(end.to_string().starts_with("stream error"), "{end}");
    }

    cluster.start_all().await.unwrap();
    let mut carol = newcomer(&cluster.endpoint(0), "carol").await.unwrap();
    for room in 0..room_count {
        assert_eq!(rooms::join(&mut carol, room, "carol").await.unwrap(), [].into());
        let texts = archived_texts(&mut carol, room).await;
        assert!(texts == ["before"] || texts == ["before", "uncertain"], "{texts:?}");
    }
    assert_all_rooms_reflect(&mut carol, room_count, "after").await;
}

/// The cut stands for DNS caches that give two restarted pods each other's old address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_gets_no_room_until_all_nodes_reach_it() {
    let Some(lab) = Lab::inside() else {
        return match Lab::missing() {
            Some(reason) => skip(reason),
            None => {
                Lab::run(NODES + 1, "rooms::a_restarted_node_gets_no_room_until_all_nodes_reach_it").unwrap()
            }
        };
    };
    // The last node has no vote, so the restarted one reaches both leaders.
    let (restarted, cut_off) = (0, NODES);
    let mut cluster = TestCluster::growing(NODES, &lab.hosts(), UNLIMITED).await.unwrap();
    let IpAddr::V4(address) = lab.hosts()[restarted].0 else { panic!("the lab uses IPv4") };
    // The resolver accepts an address as one number, which the node takes for a host name.
    let by_name = format!("{UNLIMITED}\n[cluster]\nadvertise = '{}:{LINKS}'", address.to_bits());
    cluster.start_all().await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(cut_off), "alice").await.unwrap();
    let room_count = enter_rooms_on_all_nodes(&cluster, &mut alice, "alice").await;

    assert!(cluster.node_mut(restarted).terminate().await.unwrap());
    lab.cut(restarted, cut_off).unwrap();
    lab.cut(cut_off, restarted).unwrap();
    cluster.node_mut(restarted).rewrite(&by_name).unwrap();
    cluster.node_mut(restarted).spawn().unwrap();
    let node = cluster.node(restarted);
    let waiting = within("the wait for a link", async {
        while !node.log().contains("a link to node-3") {
            assert_all_rooms_reflect(&mut alice, room_count, "unlinked").await;
        }
        Ok(())
    });
    waiting.await.unwrap();
    assert_eq!(node.http("/readyz").await.unwrap().0, 503);

    lab.heal().unwrap();
    cluster.node_mut(restarted).until_ready().await.unwrap();
    assert_all_rooms_reflect(&mut alice, room_count, "linked").await;
    cluster.node(restarted).until_metric("althing_rooms", |rooms| rooms >= 1.0).await.unwrap();
}
