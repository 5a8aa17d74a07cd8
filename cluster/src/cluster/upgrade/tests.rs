//! Tests of the check before a start. The node is `a-0`, and the others only respond as their release would.

use std::fs;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::durable::await_release;
use crate::executor::{Begun, LaneService, TaskExecutor, TaskRefusal, TaskSource};
use crate::link::frame::Lane;
use crate::link::{LinkLimits, Links};
use crate::raft::Member;
use crate::raft::tests::{Ca, write_route_log};
use crate::task::ClusterTask;

const CLUSTER: ClusterId = ClusterId(7);
const OLDER: u16 = VERSION_MIN - 1;

/// The state of another member.
#[derive(Clone, Copy)]
enum Other {
    Stopped,
    /// It runs 0.8.0 in this cluster.
    Older(ClusterId),
    /// It runs 0.9.0, and has applied this version.
    Oldest(u16),
    Current,
}

/// Answers a request to join like a node that has applied this version.
struct Applied(u16);

#[async_trait]
impl LaneService for Applied {
    async fn answer(&self, _: NodeId, _: Lane, _: Bytes) -> Result<Bytes, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }

    async fn discover(&self, from: &Hello, _: Bytes) -> Result<Bytes, TaskRefusal> {
        let answer = if from.max < self.0 { Answer::Never(String::new()) } else { Answer::Joined };
        Ok(wire::encode(&answer).unwrap().into())
    }
}

#[async_trait]
impl TaskExecutor for Applied {
    async fn execute(&self, _: TaskSource, _: ClusterTask) -> Result<Begun, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }
}

struct Site {
    ca: Ca,
    dir: TempDir,
    members: BTreeMap<NodeId, Member>,
    _running: Vec<Links>,
}

impl Site {
    /// Starts the others. The disk of `a-0` is empty.
    async fn new(others: [Other; 2]) -> Self {
        let ca = Ca::new();
        let mut members = BTreeMap::new();
        let mut running = Vec::new();
        for (number, other) in (0..).zip([Other::Stopped].into_iter().chain(others)) {
            let node = NodeId::new(number + 10);
            let name = format!("a-{number}");
            let (cluster, min, max, applied) = match other {
                Other::Stopped => {
                    members.insert(node, Member { name, address: String::new() });
                    continue;
                }
                Other::Older(cluster) => (cluster, 3, OLDER, OLDER),
                Other::Oldest(applied) => (CLUSTER, 3, VERSION_MIN, applied),
                Other::Current => (CLUSTER, VERSION_MIN, VERSION_MAX, OLDER),
            };

            let listener = Links::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            members.insert(node, Member { name: name.clone(), address });
            let tls = ca.tls(&name);
            let hello = Hello { cluster, node, name, incarnation: Incarnation(1), min, max };
            let settings = (LinkTimes::default(), LinkLimits::default());
            let service = Arc::new(Applied(applied));
            running.push(Links::start(
                crate::link::LaneRuntimes::current(),
                hello,
                tls,
                settings,
                listener,
                service.clone(),
                Some(service),
            ));
        }
        Site { ca, dir: tempfile::tempdir().unwrap(), members, _running: running }
    }

    /// Gives `a-0` a log with this committed version. It has last seen both others with the version `seen`.
    async fn with_data(self, version: u16, seen: u16) -> Self {
        let dir = self.dir.path();
        IdentityFile::open(dir).unwrap().store(CLUSTER).unwrap();
        let versions: BTreeMap<NodeId, u16> = self.members.keys().skip(1).map(|node| (*node, seen)).collect();
        fs::write(dir.join("versions"), wire::encode(&versions).unwrap()).unwrap();

        write_route_log(&dir.join("routes"), self.members.clone(), version).await;
        await_release(&dir.join("routes/log/db")).unwrap();
        self
    }

    async fn check(&self, seeds: Vec<Seed>) -> Result<(), UpgradeError> {
        let dir = self.dir.path().to_owned();
        let before = files(&dir);
        let check = UpgradeCheck { name: "a-0".to_owned(), dir: dir.clone(), seeds, tls: self.ca.tls("a-0") };
        let result = check.run().await;
        assert!(files(&dir) == before, "the disk has changed");
        result
    }
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

/// Checks a node that only knows the others from its log.
async fn check(others: [Other; 2], version: u16, seen: u16) -> Result<(), UpgradeError> {
    Site::new(others).await.with_data(version, seen).await.check(Vec::new()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_start_while_an_older_release_is_running() {
    let refused = Err(UpgradeError::OlderNodes("a-2".to_owned()));
    assert_eq!(check([Other::Stopped, Other::Older(CLUSTER)], OLDER, OLDER).await, refused);
    assert_eq!(check([Other::Current, Other::Older(CLUSTER)], OLDER, OLDER).await, refused);

    let site = Site::new([Other::Stopped, Other::Older(CLUSTER)]).await;
    let seeds = site.members.values().cloned().map(|Member { name, address }| Seed { name, address });
    assert_eq!(site.check(seeds.collect()).await, refused, "with an empty disk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_stop_of_all_older_nodes_the_new_ones_start_in_any_order() {
    for other in [Other::Stopped, Other::Current, Other::Older(ClusterId(8))] {
        assert_eq!(check([Other::Stopped, other], 4, 4).await, Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_older_member_is_named_while_it_holds_the_version_back() {
    let refused = Err(UpgradeError::OlderMembers("a-1".to_owned()));
    let waiting = Other::Oldest(OLDER);
    assert_eq!(check([Other::Stopped, waiting], OLDER, OLDER).await, refused);

    assert_eq!(
        check([Other::Stopped, Other::Oldest(VERSION_MIN)], OLDER, OLDER).await,
        Ok(()),
        "it is removed"
    );
    assert_eq!(check([Other::Stopped, waiting], OLDER, VERSION_MIN).await, Ok(()), "it is upgraded");
    assert_eq!(check([waiting, waiting], OLDER, OLDER).await, Ok(()), "this node is the last one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_seen_the_version_committed_asks_nobody() {
    assert_eq!(check([Other::Older(CLUSTER); 2], VERSION_MIN, VERSION_MIN).await, Ok(()));

    let dir = tempfile::tempdir().unwrap();
    assert!(UpgradeCheck::is_needed(dir.path()));
    for (version, is_needed) in [(OLDER, true), (VERSION_MIN, false)] {
        fs::write(dir.path().join(FILE), wire::encode(&version).unwrap()).unwrap();
        assert_eq!(UpgradeCheck::is_needed(dir.path()), is_needed);
    }
}
