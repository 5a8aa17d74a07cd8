//! Tests of nodes that find each other over real TLS: one begins a cluster and the others join it. The Raft groups
//! are simulated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_cluster::executor::{Begun, LaneService, TaskExecutor, TaskRefusal, TaskSource};
use althing_cluster::link::frame::Lane;
use althing_cluster::link::hello::{ClusterId, Hello, VERSION_MIN};
use althing_cluster::link::{LaneRuntimes, Links};
use althing_cluster::members::discovery::Removed;
use althing_cluster::members::{
    Bootstrap, BootstrapError, Bootstrapped, Change, Discovery, Group, GroupError, GroupName, GroupView,
    IdentityFile, NodeAddress, Seed,
};
use althing_cluster::node_id::NodeId;
use althing_cluster::raft::Member;
use althing_cluster::task::ClusterTask;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::watch;

use super::support::{Ca, Setup, TIMEOUT, listen, reserve_address};

/// The state on which real groups would agree.
#[derive(Default)]
struct World {
    leader: Option<NodeId>,
    members: BTreeMap<NodeId, Member>,
    removed: BTreeSet<NodeId>,
}

struct SimulatedGroup {
    node: NodeId,
    begun: AtomicBool,
    world: Arc<Mutex<World>>,
}

#[async_trait]
impl Group for SimulatedGroup {
    fn name(&self) -> GroupName {
        GroupName::Routes
    }

    fn view(&self) -> GroupView {
        let world = self.world.lock();
        let (leader, members) = (world.leader, world.members.clone());
        GroupView { leader, leads: leader == Some(self.node), members, ..GroupView::default() }
    }

    async fn is_initialized(&self) -> Result<bool, GroupError> {
        Ok(self.begun.load(Ordering::SeqCst))
    }

    async fn initialize(&self, voters: BTreeMap<NodeId, Member>) -> Result<(), GroupError> {
        let mut world = self.world.lock();
        assert_eq!(world.leader, None, "two have begun");
        (world.leader, world.members) = (Some(self.node), voters);
        self.begun.store(true, Ordering::SeqCst);
        Ok(())
    }

    async fn change(&self, change: Change) -> Result<(), GroupError> {
        let mut world = self.world.lock();
        assert_eq!(world.leader, Some(self.node));
        match change {
            Change::Put(node, member) => drop(world.members.insert(node, member)),
            Change::Voters(_) | Change::Remove(_) => {}
        }
        Ok(())
    }
}

struct RemovedIds(Arc<Mutex<World>>);

#[async_trait]
impl Removed for RemovedIds {
    fn is_removed(&self, node: NodeId) -> bool {
        self.0.lock().removed.contains(&node)
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.0.lock().members.contains_key(&node)
    }

    fn version(&self) -> u16 {
        VERSION_MIN
    }

    async fn remove(&self, node: NodeId) -> Result<(), String> {
        let mut world = self.0.lock();
        world.removed.insert(node);
        // The controller does this a moment later.
        world.members.remove(&node);
        Ok(())
    }
}

struct Service(Discovery);

#[async_trait]
impl LaneService for Service {
    async fn answer(&self, _: NodeId, _: Lane, _: Bytes) -> Result<Bytes, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }

    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        self.0.answer(from, request).await
    }
}

struct Idle;

#[async_trait]
impl TaskExecutor for Idle {
    async fn execute(&self, _: TaskSource, _: ClusterTask) -> Result<Begun, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }
}

struct Started {
    bootstrap: Arc<Bootstrap>,
    _links: Arc<Links>,
}

struct Cluster {
    ca: Ca,
    world: Arc<Mutex<World>>,
    seeds: Vec<Seed>,
}

impl Cluster {
    fn new() -> Self {
        let seeds = (1..=3)
            .map(|number| Seed { name: format!("node-{number}"), address: reserve_address().to_string() });
        Cluster { ca: Ca::new(), world: Arc::default(), seeds: seeds.collect() }
    }

    /// Starts a node with this number, with the data in `dir` and the ID `node`.
    async fn start(&self, number: u64, node: u64, dir: &TempDir, address: &str) -> Started {
        let listener = listen(address.parse().unwrap()).await;
        let mut setup = Setup::new(number, &self.ca);
        (setup.hello.node, setup.hello.cluster) = (NodeId::new(node), ClusterId::NONE);
        let (node, name) = (setup.hello.node, setup.hello.name.clone());
        let file = Arc::new(IdentityFile::open(dir.path()).unwrap());
        let incarnation = file.next_incarnation().unwrap();
        let begun = AtomicBool::new(incarnation.0 > 1);
        let group: Arc<dyn Group> = Arc::new(SimulatedGroup { node, begun, world: self.world.clone() });
        let service = Service(Discovery {
            node,
            name: name.clone(),
            incarnation,
            identity: file.clone(),
            has_rows: false,
            groups: vec![group.clone()],
            removed: Arc::new(RemovedIds(self.world.clone())),
            silence: Duration::from_secs(3),
            most: None,
        });
        let set = (setup.times, setup.limits);
        let service: Arc<dyn LaneService> = Arc::new(service);
        let links = Links::start(
            LaneRuntimes::current(),
            setup.hello,
            setup.tls,
            set,
            listener,
            Arc::new(Idle),
            Some(service),
        );
        let links = Arc::new(links);
        let bootstrap = Bootstrap {
            own: NodeAddress { node, name, address: address.to_owned() },
            incarnation,
            initial: self.seeds.clone(),
            known: Vec::new(),
            groups: vec![group],
            identity: file,
            asker: links.clone(),
            fresh: ClusterId(7),
            status: watch::Sender::default(),
        };
        Started { bootstrap: Arc::new(bootstrap), _links: links }
    }

    async fn start_in(&self, number: u64, node: u64, dir: &TempDir) -> Started {
        let place = usize::try_from(number - 1).unwrap();
        self.start(number, node, dir, &self.seeds[place].address).await
    }

    fn names(&self) -> Vec<(u64, String)> {
        let world = self.world.lock();
        world.members.iter().map(|(node, member)| (node.get(), member.name.clone())).collect()
    }
}

async fn bootstrapped(started: &Started) -> Result<Bootstrapped, BootstrapError> {
    tokio::time::timeout(TIMEOUT, started.bootstrap.run()).await.expect("finds no cluster")
}

fn names(nodes: [u64; 3]) -> Vec<(u64, String)> {
    let mut names: Vec<_> = nodes.into_iter().zip(1..).map(|(node, n)| (node, format!("node-{n}"))).collect();
    names.sort_unstable();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_begins_when_all_are_there_and_the_others_join() {
    let (cluster, dirs) = (Cluster::new(), [(); 3].map(|()| TempDir::new().unwrap()));
    // The node with the lowest name and another one wait for the third, and report that.
    let (one, two) = (cluster.start_in(1, 11, &dirs[0]).await, cluster.start_in(2, 12, &dirs[1]).await);
    let mut status = one.bootstrap.status.subscribe();
    let (first, second) = (one.bootstrap.clone(), two.bootstrap.clone());
    let first = tokio::spawn(async move { first.run().await });
    let second = tokio::spawn(async move { second.run().await });
    let waits = status.wait_for(|text| text.starts_with("node-3: ") && text.contains("refused"));
    drop(tokio::time::timeout(TIMEOUT, waits).await.expect("no status").unwrap());
    assert!(cluster.names().is_empty());

    let three = cluster.start_in(3, 13, &dirs[2]).await;
    assert_eq!(bootstrapped(&three).await.unwrap(), Bootstrapped::Joined(ClusterId(7)));
    assert_eq!(first.await.unwrap().unwrap(), Bootstrapped::Founded(ClusterId(7)));
    assert_eq!(second.await.unwrap().unwrap(), Bootstrapped::Joined(ClusterId(7)));
    assert_eq!(cluster.names(), names([11, 12, 13]));
    for started in [&one, &two, &three] {
        assert_eq!(started.bootstrap.identity.cluster(), Some(ClusterId(7)));
    }
    assert_eq!(*status.borrow(), "");

    // A node with an empty disk returns as a new member, and replaces the old one with its name.
    drop(three);
    let wiped = TempDir::new().unwrap();
    let three = cluster.start_in(3, 23, &wiped).await;
    assert_eq!(bootstrapped(&three).await.unwrap(), Bootstrapped::Joined(ClusterId(7)));
    assert_eq!(cluster.names(), names([11, 12, 23]));

    // If the old disk is used again, the node learns that it was removed.
    drop(three);
    let old = cluster.start_in(3, 13, &dirs[2]).await;
    assert_eq!(bootstrapped(&old).await.unwrap(), Bootstrapped::Started(ClusterId(7)));
    let refused = old.bootstrap.announce(ClusterId(7)).await;
    assert!(matches!(&refused, Err(BootstrapError::Removed)), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_moved_says_where_it_is_now() {
    let (cluster, dirs) = (Cluster::new(), [(); 3].map(|()| TempDir::new().unwrap()));
    let mut nodes = Vec::new();
    for (dir, number) in dirs.iter().zip(1..) {
        nodes.push(cluster.start_in(number, 10 + number, dir).await);
    }
    for bootstrapped in futures_util::future::join_all(nodes.iter().map(bootstrapped)).await {
        bootstrapped.unwrap();
    }
    let moved_to = reserve_address().to_string();
    drop(nodes.pop());
    let three = cluster.start(3, 13, &dirs[2], &moved_to).await;
    assert_eq!(bootstrapped(&three).await.unwrap(), Bootstrapped::Started(ClusterId(7)));
    three.bootstrap.announce(ClusterId(7)).await.unwrap();
    assert_eq!(cluster.world.lock().members[&NodeId::new(13)].address, moved_to);
}
