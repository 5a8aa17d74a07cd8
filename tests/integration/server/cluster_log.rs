//! In a cluster, the log contains one line for each event, with the name of the node, and no lines if nothing changes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use std::collections::HashSet;
use std::time::{Duration, Instant};

use althing_tests::cluster::TestCluster;
use althing_tests::deadline::{eventually, step};
use althing_tests::login::newcomer;
use althing_tests::node::TestNode;
use althing_tests::offline::Writer;

/// Waits until the log of `node` contains `text` after byte `from`. Returns this part of the log.
async fn until_logged(node: &TestNode, from: usize, text: &str) -> String {
    let part = || async { Ok(node.log().get(from..).unwrap_or_default().to_owned()) };
    eventually(text, part, |part| part.contains(text)).await.unwrap()
}

/// Number of lines in `log` that contain `text`.
fn count(log: &str, text: &str) -> usize {
    log.lines().filter(|line| line.contains(text)).count()
}

fn without_time(line: &str) -> &str {
    line.split_once(' ').map_or(line, |(_time, rest)| rest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_event_is_one_line() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let looks = cluster.leader().await.unwrap();
    let others = cluster.others(looks);
    let name = |index: usize| format!("member=\"node-{index}\"");
    // A node is ready before it has logged the last steps of its startup.
    cluster.node(looks).until_logged(&["component attached"]).await.unwrap();
    let start = until_logged(cluster.node(looks), 0, "node serves").await;
    // The space excludes "releases".
    assert_eq!((count(&start, "node serves"), count(&start, " lease")), (1, 0), "{start}");

    let mark = start.len();
    cluster.node_mut(others[0]).kill().unwrap();
    let log = until_logged(cluster.node(looks), mark, "another node is down").await;
    // An earlier "another node is up" still belongs to the startup.
    let mark = mark + log.find("another node is down").unwrap();
    cluster.node_mut(others[0]).restart().await.unwrap();
    let log = until_logged(cluster.node(looks), mark, "another node is up").await;
    for event in ["another node is down", "another node is up"] {
        assert_eq!(count(&log, event), 1, "{log}");
        assert_eq!(
            log.lines().filter(|line| line.contains(event) && line.contains(&name(others[0]))).count(),
            1
        );
    }
    cluster.until_settled().await.unwrap();

    // There is no majority, and a client sends messages that cannot be stored.
    let mut writer = Writer::connect(&cluster.endpoint(looks), step()).await.unwrap();
    let mark = cluster.node(looks).log().len();
    for other in &others {
        cluster.node_mut(*other).kill().unwrap();
    }
    writer.client.send("<message to='nobody@localhost' type='chat'><body>x</body></message>").await.unwrap();
    let log = until_logged(cluster.node(looks), mark, "cut off for too long").await;
    assert_eq!(count(&log, "lost contact with the cluster"), 1, "{log}");
    // Some consequences may or may not be logged yet, such as a lost login time, or the attempt to join again.
    let events: Vec<_> = log.lines().map(without_time).collect();
    assert!(events.len() <= 10, "{log}");
    assert_eq!(HashSet::<_>::from_iter(&events).len(), events.len(), "a line is repeated: {log}");
    for other in &others {
        cluster.node_mut(*other).restart().await.unwrap();
    }
    let log = until_logged(cluster.node(looks), mark, "is serving clients again").await;
    assert!(!log.contains("ERROR"), "{log}");

    // All nodes stop at the same time. No node waits for another one that also stops, not even to transfer a client's stream.
    cluster.until_settled().await.unwrap();
    let mut phone = newcomer(&cluster.endpoint(others[0]), "phone").await.unwrap();
    phone.send("<enable xmlns='urn:xmpp:sm:3' resume='true'/>").await.unwrap();
    phone.recv_until(|element| element.name() == "enabled").await.unwrap();
    let mark = cluster.node(looks).log().len();
    let began = Instant::now();
    let ended = futures_util::future::join_all(cluster.nodes_mut().iter_mut().map(TestNode::terminate)).await;
    let took = began.elapsed();
    assert_eq!(phone.expect_stream_error().await.unwrap(), "system-shutdown");
    assert!(ended.into_iter().all(Result::unwrap));
    assert!(took < Duration::from_secs(6), "{took:?}");
    let log = cluster.node(looks).log().split_off(mark);
    assert!(!log.contains("ERROR") && !log.contains("WARN"), "{log}");
}
