//! All devices of an account and its archive have the messages in the same order. A device that requests all messages
//! after the last one it has received gets all of them.
//!
//! `ALTHING_RECONNECTS=1000 cargo test -p althing-tests --test server one_order` changes the number of reconnects. The default is 12.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "the whole file is a test")]

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use althing_tests::archive::catch_up;
use althing_tests::client::Client;
use althing_tests::cluster::TestCluster;
use althing_tests::login::{Account, connect, newcomer, register_at};
use minidom::Element;

/// Number of messages that a device receives before its connection ends.
const MESSAGES_PER_CONNECTION: usize = 12;

/// The id in the archive of a message that arrives directly.
fn live(stanza: &Element) -> Option<String> {
    let id = stanza.get_child("stanza-id", "urn:xmpp:sid:0")?.attr("id")?;
    stanza.get_child("body", "jabber:client").map(|_| id.to_owned())
}

/// The ids of the archived messages after `after`, and of the messages that arrive meanwhile.
async fn ids_after(client: &mut Client, after: Option<String>) -> (Vec<String>, Vec<String>) {
    let found = catch_up(client, after).await.unwrap();
    (found.archived.into_iter().map(|(id, _)| id).collect(), found.live.iter().filter_map(live).collect())
}

/// Three clients on three nodes send as fast as the server answers. One of the receiver's devices disconnects and
/// reconnects all the time.
/// Promise 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_reconnects_among_busy_senders_misses_nothing_and_sees_one_order() {
    let reconnects = std::env::var("ALTHING_RECONNECTS").map_or(12, |count| count.parse().unwrap());
    let cluster = TestCluster::start(3, "").await.unwrap();
    let account = Account::fresh("bob");
    register_at(&cluster.endpoint(0), &account).await.unwrap();
    let mut desk = connect(&cluster.endpoint(1), &account, "desk").await.unwrap();
    desk.come_online().await.unwrap();
    let (to, is_over) = (account.bare(desk.domain()), Arc::new(AtomicBool::new(false)));
    let mut senders = Vec::new();
    for node in 0..3 {
        let (mut sender, to) = (newcomer(&cluster.endpoint(node), "sender").await.unwrap(), to.clone());
        let is_over = Arc::clone(&is_over);
        senders.push(tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                for _ in 0..3 {
                    sender
                        .send(&format!("<message to='{to}' type='chat'><body>x</body></message>"))
                        .await
                        .unwrap();
                }
                sender.ping().await.unwrap();
            }
        }));
    }
    let reading = tokio::spawn(async move {
        let mut seen = Vec::new();
        loop {
            let stanza = desk.recv().await.unwrap();
            if stanza.get_child("body", "jabber:client").is_some_and(|body| body.text() == "the end") {
                return (desk, seen);
            }
            seen.extend(live(&stanza));
            if seen.len() % 100 == 0 {
                // A client that sends nothing for minutes is disconnected.
                desk.send(" ").await.unwrap();
            }
        }
    });
    let (mut got, mut last, mut runs) = (HashSet::new(), None, Vec::new());
    for round in 0..reconnects {
        let mut phone = connect(&cluster.endpoint(round % 3), &account, "phone").await.unwrap();
        phone.come_online().await.unwrap();
        let (found, mut seen) = ids_after(&mut phone, last).await;
        while seen.len() < MESSAGES_PER_CONNECTION {
            seen.extend(live(&phone.recv().await.unwrap()));
        }
        got.extend(found.into_iter().chain(seen.iter().cloned()));
        last = seen.last().cloned();
        runs.push(seen);
    }
    is_over.store(true, Ordering::Relaxed);
    for sender in senders {
        sender.await.unwrap();
    }
    let mut end = newcomer(&cluster.endpoint(2), "end").await.unwrap();
    end.send(&format!("<message to='{to}' type='chat'><body>the end</body></message>")).await.unwrap();
    let (mut desk, at_desk) = reading.await.unwrap();
    let (archive, _) = ids_after(&mut desk, None).await;
    let places: HashMap<&String, usize> = archive.iter().zip(0..).collect();
    let last = places[&last.unwrap()];
    let missed = archive[..=last].iter().filter(|id| !got.contains(*id)).count();
    println!("{reconnects} reconnects, {} messages, {missed} missed", archive.len());
    assert_eq!(missed, 0);
    runs.push(at_desk);
    for seen in runs {
        let order: Vec<usize> = seen.iter().map(|id| places[id]).collect();
        assert!(order.is_sorted(), "live and archive differ: {order:?}");
    }
}
