//! Tests with peers that are silent, slow or gone.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use althing_cluster::executor::TaskRefusal;
use althing_cluster::link::frame::Lane;
use althing_cluster::link::{ConnectError, LaneStatus, LinkError, OutboxLimits};
use althing_cluster::members::dead::is_known_dead;
use althing_cluster::node_id::Incarnation;

use super::support::{Ca, Node, Proxy, Setup, TIMEOUT, note, until};

/// The silence that the tests allow, with much additional time for a busy machine.
const NOTICED: Duration = Duration::from_secs(30);

/// Node 1, which closes a connection after a second of silence.
async fn start_with_short_silence(ca: &Ca) -> Node {
    let mut setup = Setup::new(1, ca);
    setup.times.silence = Duration::from_secs(1);
    setup.start().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_peer_is_noticed_by_its_missing_heartbeats() {
    let ca = Ca::new();
    let (a, b) = (start_with_short_silence(&ca).await, Node::start(2, &ca).await);
    let proxy = Proxy::before(b.address).await;
    a.links.add_peer(&b.at(proxy.address));
    a.until_lane(&b, Lane::Routes, |lane| lane.version.is_some()).await;
    a.until(&b, |lane| lane.version.is_some()).await;

    // The test needs this idle time, and waits for no condition. It is longer than the allowed silence, so only
    // heartbeats keep the connection.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let (tasks, routes) = (a.lane(&b, Lane::Tasks), a.lane(&b, Lane::Routes));
    assert!(tasks.version.is_some() && routes.version.is_some());
    assert_eq!((tasks.connects, routes.connects), (1, 1));

    proxy.freeze(true, true);
    let frozen = Instant::now();
    let called = a.links.call(b.id, Lane::Routes, "wait".into(), TIMEOUT).await;
    assert_eq!(called, Err(LinkError::Disconnected), "who asked need not wait for the deadline");
    assert!(frozen.elapsed() < NOTICED, "noticed after {:?}", frozen.elapsed());
    let down = a.until(&b, |lane| lane.version.is_none()).await;
    assert_eq!(down.error, Some(ConnectError::Silent));
    assert!(frozen.elapsed() < NOTICED);
    let called = a.links.call(b.id, Lane::Routes, "x".into(), TIMEOUT).await;
    assert_eq!(called, Err(LinkError::NotConnected));

    a.links.send(b.id, note("kept")).unwrap();
    proxy.freeze(false, false);
    b.recorder.count(1).await;
    assert_eq!(b.recorder.texts(), ["kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_task_gets_heartbeats_on_its_lane_while_an_idle_lane_stays_quiet() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    a.dial(&b);
    for lane in Lane::KEPT {
        a.until_lane(&b, lane, |lane| lane.version.is_some()).await;
    }
    let writes = |lane: Lane| b.links.traffic().iter().find(|sent| sent.lane == lane).unwrap().writes;
    let [tasks, store, snapshot] = [Lane::Tasks, Lane::Store, Lane::Snapshot].map(writes);
    a.links.send(b.id, note("wait")).unwrap();
    let beats =
        until("heartbeats", async || writes(Lane::Tasks) >= tasks + 8 && writes(Lane::Store) >= store + 8);
    tokio::select! {
        reply = a.links.call(b.id, Lane::Store, "wait".into(), TIMEOUT) => panic!("{reply:?}"),
        () = beats => {}
    }
    assert!(writes(Lane::Snapshot) <= snapshot + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c9_a_peer_that_runs_nothing_takes_bounded_memory_and_then_refuses() {
    let ca = Ca::new();
    let limits = OutboxLimits { entries: 500, bytes: 1 << 20 };
    let mut setup = Setup::new(1, &ca);
    setup.limits.tasks = limits;
    let (a, b) = (setup.start().await, Node::start(2, &ca).await);
    a.dial(&b);
    a.links.send(b.id, note("wait")).unwrap();
    b.recorder.count(1).await;
    let body = "x".repeat(4000);
    let mut taken = 0;
    loop {
        match a.links.send(b.id, note(format!("{taken} {body}"))) {
            Ok(()) => taken += 1,
            Err(error) => {
                assert_eq!(error, LinkError::Full);
                break;
            }
        }
        let lane = a.lane(&b, Lane::Tasks);
        assert!(lane.waiting <= limits.entries && lane.waiting_bytes <= limits.bytes);
    }
    assert!(taken > 200, "refused after {taken}");
    let asked = a.links.request(b.id, note(body.clone()), TIMEOUT).await;
    assert_eq!(asked, Err(LinkError::Full));
    b.recorder.open_gate();
    a.until(&b, |lane| lane.waiting == 0).await;
    a.links.send(b.id, note("after")).unwrap();
    b.recorder.count(taken + 2).await;
    let ran = b.recorder.texts();
    let first = |text: &String| text.split(' ').next().unwrap().to_owned();
    let order: Vec<String> = ran[1..=taken].iter().map(first).collect();
    assert_eq!(order, (0..taken).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!((ran.len(), a.lane(&b, Lane::Tasks).connects), (taken + 2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_restarts_gets_what_its_last_process_did_not_run() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    let peer = b.at(b.address);
    a.links.add_peer(&peer);
    a.links.send(b.id, note("wait")).unwrap();
    b.recorder.count(1).await;
    a.links.send(b.id, note("later")).unwrap();
    let address = b.address;
    drop(b);
    let b = Setup::new(2, &ca).start_at(address).await;
    b.recorder.open_gate();
    b.recorder.count(2).await;
    assert_eq!(b.recorder.texts(), ["wait", "later"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_asked_a_process_that_is_gone_is_told_and_its_successor_is_not_asked() {
    let ca = Ca::new();
    let (a, b) = (Node::start(1, &ca).await, Node::start(2, &ca).await);
    a.links.add_peer(&b.at(b.address));
    let (id, address) = (b.id, b.address);
    let restarted = async {
        b.recorder.count(1).await;
        drop(b);
        let mut setup = Setup::new(2, &ca);
        setup.hello.incarnation = Incarnation(2);
        setup.start_at(address).await
    };
    let (asked, b) = tokio::join!(a.links.request(id, note("wait"), TIMEOUT), restarted);
    assert_eq!(asked, Err(LinkError::Refused(TaskRefusal::ReplyLost)));
    assert!(a.links.request(id, note("next"), TIMEOUT).await.is_ok());
    assert_eq!(b.recorder.texts(), ["next"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_is_gone_is_known_to_be_dead_and_one_that_fell_silent_is_not() {
    let ca = Ca::new();
    let (a, b, c) =
        (start_with_short_silence(&ca).await, Node::start(2, &ca).await, Node::start(3, &ca).await);
    let proxy = Proxy::before(b.address).await;
    let silent = b.at(proxy.address);
    a.links.add_peer(&silent);
    a.dial(&c);
    let gone = c.at(c.address);
    let refused = |lane: &LaneStatus| {
        matches!(&lane.error, Some(ConnectError::Io { kind: ErrorKind::ConnectionRefused, .. }))
    };
    for lane in Lane::KEPT {
        a.until_lane(&b, lane, |lane| lane.version.is_some()).await;
        a.until_lane(&c, lane, |lane| lane.version.is_some()).await;
    }
    proxy.freeze(true, true);
    for lane in Lane::KEPT {
        a.until_lane(&b, lane, |lane| lane.ended == Some(ConnectError::Silent)).await;
    }
    drop(proxy);
    a.links.send(c.id, note("x")).unwrap();
    drop(c);
    for (id, peer) in [(b.id, &silent), (gone.node, &gone)] {
        until("refused attempts", async || a.links.status(id).iter().all(refused)).await;
        let dead = is_known_dead(&a.links.status(id), &peer.address).await;
        assert_eq!(dead, id == gone.node, "{:?}", a.links.status(id));
    }
}
