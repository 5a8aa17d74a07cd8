//! Tests of how tasks travel between nodes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use crate::link::frame::Lane;
use crate::link::hello::{ClusterId, Hello, VERSION_MAX, VERSION_MIN};
use crate::link::{LaneRuntimes, LinkError, LinkLimits, LinkTimes, Links, Peer};
use crate::node_id::{Incarnation, NodeId};
use crate::raft::tests::Ca;
use crate::task::{BroadcastLocal, ClusterTask, Reply, ReportTrialLogin};

const TIMEOUT: Duration = Duration::from_mins(2);

/// A task that runs in order.
fn report(text: &str) -> ReportTrialLogin {
    ReportTrialLogin { id: String::new(), report: text.to_owned() }
}

/// Records the texts of its tasks.
#[derive(Default)]
struct Recorder(Mutex<Vec<String>>);

#[async_trait]
impl TaskExecutor for Recorder {
    async fn execute(&self, _: TaskSource, task: ClusterTask) -> Result<Begun, TaskRefusal> {
        let (text, reply) = match task {
            ClusterTask::BroadcastLocal(task) => {
                (String::from_utf8_lossy(&task.xml).into_owned(), Reply::BroadcastLocal(1))
            }
            ClusterTask::ReportTrialLogin(task) => (task.report, Reply::ReportTrialLogin(true)),
            other => panic!("{other:?}"),
        };
        self.0.lock().push(text.clone());
        Ok(if text == "later" { Begun::Later(Box::pin(async { Ok(reply) })) } else { Begun::Done(reply) })
    }
}

/// A sender, and a receiver with this protocol version and executor.
async fn connect(version: u16, executor: Arc<dyn TaskExecutor>) -> (Links, Links) {
    let ca = Ca::new();
    let start = async |number: u64, max: u16, executor: Arc<dyn TaskExecutor>| {
        let listener = Links::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let (node, name) = (NodeId::new(number), format!("node-{number}"));
        let peer = Peer { node, name: name.clone(), address: listener.local_addr().unwrap().to_string() };
        let hello =
            Hello { cluster: ClusterId(1), node, name, incarnation: Incarnation(1), min: VERSION_MIN, max };
        let times = LinkTimes { silence: TIMEOUT, connect: TIMEOUT, ..LinkTimes::default() };
        (
            Links::start(
                LaneRuntimes::current(),
                hello,
                ca.tls(&peer.name),
                (times, LinkLimits::default()),
                listener,
                executor,
                None,
            ),
            peer,
        )
    };
    let (sender, _) = start(1, VERSION_MAX, Arc::new(Recorder::default())).await;
    let (receiver, peer) = start(2, version, executor).await;
    sender.add_peer(&peer);
    (sender, receiver)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_different_kinds_share_one_order_and_are_counted() {
    let recorder = Arc::new(Recorder::default());
    let (sender, receiver) = connect(VERSION_MAX, recorder.clone()).await;
    let (target, broadcast) = (receiver.node(), |text| BroadcastLocal { xml: Bytes::from_static(text) });
    sender.send(target, report("first")).unwrap();
    sender.send(target, broadcast(b"second")).unwrap();
    let (done, third) = tokio::sync::oneshot::channel();
    sender.request_then(target, &report("third").into(), |reply| done.send(reply).unwrap()).unwrap();
    assert_eq!(sender.request(target, broadcast(b"fourth"), TIMEOUT).await, Ok(1));
    assert_eq!(sender.request(target, report("later"), TIMEOUT).await, Ok(true));
    assert_eq!(third.await, Ok(Ok(Reply::ReportTrialLogin(true))));
    assert_eq!(*recorder.0.lock(), ["first", "second", "third", "fourth", "later"]);

    let count =
        |links: &Links| links.counts().into_iter().find(|count| count.label == "ReportTrialLogin").unwrap();
    assert_eq!((count(&sender).sent, count(&receiver).done), (3, 3));
    assert_eq!(sender.request(sender.node(), report("own"), TIMEOUT).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_an_earlier_release_does_not_get_the_task() {
    let recorder = Arc::new(Recorder::default());
    let (sender, receiver) = connect(VERSION_MIN, recorder.clone()).await;
    let line = sender.line(receiver.node(), Lane::Tasks).unwrap();
    let body = |text| sender.body(&report(text).into()).unwrap();
    line.post(VERSION_MAX, body("sent")).unwrap();
    let refused = line.request(VERSION_MAX, body("requested"), TIMEOUT).await;
    assert_eq!(refused, Err(LinkError::TooOld { needed: VERSION_MAX, spoken: VERSION_MIN }));
    assert_eq!(sender.request(receiver.node(), BroadcastLocal { xml: "known".into() }, TIMEOUT).await, Ok(1));
    assert_eq!(*recorder.0.lock(), ["known"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remembered_version_counts_as_at_least_the_minimum() {
    let (sender, _receiver) = connect(VERSION_MAX, Arc::new(Recorder::default())).await;
    let stopped = NodeId::new(3);
    sender.add_peer(&Peer { node: stopped, name: "node-3".to_owned(), address: String::new() });
    sender.assume_versions(&[(stopped, 4)].into());
    sender.set_agreed(4);
    assert_eq!((sender.spoken_by(stopped), sender.spoken()), (VERSION_MIN, VERSION_MIN));
}

/// On this runtime, the connection cannot run between a `send` and the next `await`.
#[tokio::test]
async fn a_single_task_leaves_without_its_connection_and_a_burst_shares_writes() {
    const BURST: usize = 1_000;
    let recorder = Arc::new(Recorder::default());
    let (sender, receiver) = connect(VERSION_MAX, recorder.clone()).await;
    let writes = || sender.traffic().iter().find(|it| it.lane == Lane::Tasks).unwrap().writes;
    sender.request(receiver.node(), report("connected"), TIMEOUT).await.unwrap();

    let until_direct = async {
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let before = writes();
            sender.send(receiver.node(), report("single")).unwrap();
            if writes() > before {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, until_direct).await.expect("no task is written directly");

    let before = writes();
    let texts = Vec::from_iter((0..BURST).map(|number| number.to_string()));
    for text in &texts {
        sender.send(receiver.node(), report(text)).unwrap();
    }
    sender.request(receiver.node(), report("last"), TIMEOUT).await.unwrap();
    assert!(writes() - before < BURST as u64 / 4, "{} writes", writes() - before);
    assert!(recorder.0.lock().split_last().unwrap().1.ends_with(&texts), "tasks are lost or out of order");
}
