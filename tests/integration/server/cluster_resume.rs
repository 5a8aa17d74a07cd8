//! A resumption attaches its connection to the running session, on any node (XEP-0198 §5).

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::time::Instant;

use althing_tests::client::{Event, Security};
use althing_tests::cluster::TestCluster;
use althing_tests::login::authenticated;
use althing_tests::resumable::{Resumable, SM};

const RESUMPTIONS: usize = 30;

/// Promise 16. Promise 33.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_resumption_in_a_row_at_another_node_ends_the_relay() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let mut phone = Resumable::newcomer(&cluster.endpoint(0)).await.unwrap();
    let mut friend = Resumable::newcomer(&cluster.endpoint(2)).await.unwrap();
    let jid = phone.client.jid().to_owned();
    let chat = |id: &str| format!("<message to='{jid}' type='chat' id='{id}'><body>Hello</body></message>");

    phone.resume(&cluster.endpoint(1)).await.unwrap();
    cluster.node(1).until_metric("althing_relayed_connections", |open| open == 1.0).await.unwrap();
    phone.client.disconnect();
    friend.client.send(&chat("meanwhile")).await.unwrap();

    phone.resume(&cluster.endpoint(1)).await.unwrap();
    friend.client.send(&chat("afterwards")).await.unwrap();
    for id in ["meanwhile", "afterwards"] {
        phone.message(id).await.unwrap();
    }
    cluster.node(1).until_metric("althing_sessions", |sessions| sessions == 1.0).await.unwrap();
    cluster.node(1).until_metric("althing_relayed_connections", |open| open == 0.0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumptions_commit_nothing_and_carry_the_whole_stream() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let mut phone = Resumable::newcomer(&cluster.endpoint(0)).await.unwrap();
    let jid = phone.client.jid().to_owned();
    // The message arrives once the session has finished its login, and the resumption records the count so far.
    phone.client.send(&format!("<message to='{jid}' type='headline' id='ready'/>")).await.unwrap();
    phone.message("ready").await.unwrap();
    phone.resume(&cluster.endpoint(0)).await.unwrap();

    let route = async || cluster.route(0, &jid).await.unwrap().sessions;
    let commits = async || cluster.metric(0, "althing_raft_last_log_index{group=\"store\"").await.unwrap();
    let (began, first_route, first_commits) = (Instant::now(), route().await, commits().await);
    for number in 0..RESUMPTIONS {
        // Every other connection still seems to be open.
        if number % 2 == 0 {
            phone.client.disconnect();
        }
        phone.resume(&cluster.endpoint(number % 3)).await.unwrap();
    }
    assert_eq!(route().await, first_route);
    // Each node stores its login times once a second, and a new cluster still does some housekeeping.
    let added = commits().await - first_commits;
    assert!(added <= 3.0 * began.elapsed().as_secs_f64() + 9.0, "{added} commits");

    // A stanza that begins in the same write as the resumption, and is larger than the relay's window.
    let text = "x".repeat(100_000);
    for index in [0, 1] {
        let mut stream =
            authenticated(&cluster.endpoint(index), &phone.account, Security::StartTls).await.unwrap();
        let resume = format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", phone.id, phone.handled);
        stream.send(&format!("{resume}<message to='{jid}' type='headline'><bo")).await.unwrap();
        assert!(stream.element().await.unwrap().is("resumed", SM));
        assert_eq!(phone.client.expect_stream_error().await.unwrap(), "conflict");
        phone.client = stream.bound(jid.clone());
        phone.client.send(&format!("dy>{text}</body></message>")).await.unwrap();
        let message = phone.until(|stanza| stanza.name() == "message").await.unwrap();
        assert!(message.children().any(|child| child.text() == text));
    }
    assert_eq!(route().await, first_route);

    cluster.node(1).until_metric("althing_relayed_connections", |open| open == 1.0).await.unwrap();

    // The owner has not seen the header that this tag closes.
    phone.client.send("</stream:stream>").await.unwrap();
    while let Event::Element(element) = phone.client.event().await.unwrap() {
        assert_ne!(element.name(), "error");
    }
    cluster.node(0).until_metric("althing_sessions", |sessions| sessions == 0.0).await.unwrap();
    drop(phone);
    cluster.node(1).until_metric("althing_relayed_connections", |open| open == 0.0).await.unwrap();
}
