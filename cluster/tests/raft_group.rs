//! Tests of membership changes in real Raft groups, with a network in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use althing_cluster::disk::Gate;
use althing_cluster::members::{Change, Group, GroupError, GroupName, GroupView};
use althing_cluster::node_id::NodeId;
use althing_cluster::raft::{
    LogOptions, LogStore, Member, RaftGroup, RouteGroup, RouteSnapshot, RouteStateMachine,
};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{Config, Raft, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_mins(2);

type Node = Raft<RouteGroup, RouteStateMachine>;
type Nodes = Arc<Mutex<BTreeMap<NodeId, Node>>>;

/// Connects the nodes in the map.
#[derive(Clone)]
struct Network(Nodes);

struct Wire(Nodes, NodeId);

impl RaftNetworkFactory<RouteGroup> for Network {
    type Network = Wire;

    async fn new_client(&mut self, target: NodeId, _: &Member) -> Wire {
        Wire(self.0.clone(), target)
    }
}

impl Wire {
    fn node(&self) -> Result<Node, Unreachable<RouteGroup>> {
        let node = self.0.lock().get(&self.1).cloned();
        node.ok_or_else(|| Unreachable::new(&std::io::Error::from(std::io::ErrorKind::ConnectionRefused)))
    }
}

fn gone(error: &impl std::error::Error) -> Unreachable<RouteGroup> {
    Unreachable::new(&std::io::Error::other(error.to_string()))
}

impl RaftNetworkV2<RouteGroup> for Wire {
    type SnapshotData = RouteSnapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<RouteGroup>,
        _: RPCOption,
    ) -> Result<AppendResult<RouteGroup>, RPCError<RouteGroup>> {
        self.node()?.append_entries(rpc).await.map_err(|error| gone(&error).into())
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<RouteGroup>,
        _: RPCOption,
    ) -> Result<VoteResponse<RouteGroup>, RPCError<RouteGroup>> {
        self.node()?.vote(rpc).await.map_err(|error| gone(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<RouteGroup>,
        snapshot: SnapshotOf<RouteGroup, RouteSnapshot>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RouteGroup>, StreamingError<RouteGroup>> {
        self.node()?.install_full_snapshot(vote, snapshot).await.map_err(|error| gone(&error).into())
    }
}

#[derive(Default)]
struct Cluster {
    nodes: Nodes,
    dirs: Vec<TempDir>,
    groups: BTreeMap<NodeId, Arc<dyn Group>>,
}

fn id(number: u64) -> NodeId {
    NodeId::new(number)
}

fn member(name: u64) -> Member {
    Member { name: format!("a-{name}"), address: format!("h-{name}:1") }
}

impl Cluster {
    async fn start(&mut self, number: u64) {
        let dir = TempDir::new().unwrap();
        let config = Config {
            heartbeat_interval: 50,
            election_timeout_min: 200,
            election_timeout_max: 400,
            // The first node leads throughout, also on a busy machine.
            enable_elect: number == 1,
            ..Config::default()
        };
        let config = Arc::new(config.validate().unwrap());
        let (log, state) = (dir.path().join("log"), dir.path().join("state"));
        std::fs::create_dir_all(&state).unwrap();
        let log = LogStore::open(&log, LogOptions::default(), Gate::default()).unwrap();
        let machine = RouteStateMachine::open(&state).unwrap();
        let network = Network(self.nodes.clone());
        let raft = Raft::new(id(number), config, network, log, machine).await.unwrap();
        self.nodes.lock().insert(id(number), raft.clone());
        self.groups.insert(id(number), Arc::new(RaftGroup::new(raft, GroupName::Routes)));
        self.dirs.push(dir);
    }

    /// Stops the node, and removes it from the network.
    async fn kill(&mut self, number: NodeId) {
        let raft = self.nodes.lock().remove(&number).unwrap();
        raft.shutdown().await.unwrap();
        self.groups.remove(&number);
    }

    /// Waits until there is a leader whose view `what` accepts.
    async fn until(&self, what: impl Fn(&GroupView) -> bool) -> (Arc<dyn Group>, GroupView) {
        let give_up = tokio::time::Instant::now() + TIMEOUT;
        loop {
            for group in self.groups.values() {
                let view = group.view();
                if view.leads && what(&view) {
                    return (group.clone(), view);
                }
            }
            assert!(tokio::time::Instant::now() < give_up, "not in time");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Repeats the change until a leader has accepted it.
    async fn change(&self, change: &Change) {
        let give_up = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let (leader, _) = self.until(|_| true).await;
            match leader.change(change.clone()).await {
                Ok(()) => return,
                Err(error) => assert!(
                    tokio::time::Instant::now() < give_up && !matches!(error, GroupError::Failed(_)),
                    "{error:?}"
                ),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn ids(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    numbers.into_iter().map(id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_come_vote_move_and_are_replaced() {
    let mut cluster = Cluster::default();
    for number in 1..=4 {
        cluster.start(number).await;
    }
    let first = cluster.groups[&id(1)].clone();
    assert_eq!(first.is_initialized().await, Ok(false));
    let voters: BTreeMap<_, _> = (1..=3).map(|number| (id(number), member(number))).collect();
    first.initialize(voters.clone()).await.unwrap();
    first.initialize(voters).await.unwrap();
    assert_eq!(first.is_initialized().await, Ok(true));
    let (_, view) = cluster.until(|view| view.progress.len() == 3).await;
    assert_eq!((view.voters.clone(), view.is_joint()), (ids(1..=3), false));

    // A learner is added, and the leader sees its progress.
    cluster.change(&Change::Put(id(4), member(4))).await;
    let caught_up = |view: &GroupView| {
        view.progress.get(&id(4)).is_some_and(|it| it.lag == Some(0) && it.heard.is_some())
    };
    let (leader, view) = cluster.until(caught_up).await;
    assert_eq!(view.voters, ids(1..=3));
    let leading = view.leader.unwrap();
    assert_eq!(view.leader_address().map(|place| place.node), Some(leading));
    // A node that is not the leader returns the name of the leader.
    let follower = cluster.groups.iter().find(|(node, _)| **node != leading).unwrap().1;
    // A heartbeat names the leader, but its address comes with the log.
    cluster.until(|_| follower.view().leader_address() == view.leader_address()).await;
    let refused = follower.change(Change::Put(id(4), member(4))).await;
    assert_eq!(refused, Err(GroupError::NotLeader(view.leader_address())));
    drop(leader);

    // The learner gets another address.
    let moved = Member { address: "elsewhere:1".to_owned(), ..member(4) };
    cluster.change(&Change::Put(id(4), moved.clone())).await;
    cluster.until(|view| view.members.get(&id(4)) == Some(&moved)).await;

    // A new learner with the same name replaces it.
    cluster.start(14).await;
    cluster.change(&Change::Put(id(14), member(4))).await;
    cluster.change(&Change::Remove(id(4))).await;
    let (_, view) = cluster.until(|view| !view.members.contains_key(&id(4))).await;
    assert_eq!(view.members.keys().copied().collect::<BTreeSet<_>>(), ids([1, 2, 3, 14]));
    assert_eq!(view.voters, ids(1..=3));

    // A voter has lost its disk, and its vote goes to the new ID.
    let victim = (1..=3).find(|number| id(*number) != view.leader.unwrap()).unwrap();
    cluster.kill(id(victim)).await;
    cluster.start(victim + 10).await;
    let voters = ids((1..=3).map(|number| if number == victim { victim + 10 } else { number }));
    cluster.change(&Change::Put(id(victim + 10), member(victim))).await;
    cluster.change(&Change::Voters(voters.clone())).await;
    cluster.change(&Change::Remove(id(victim))).await;
    let (_, view) = cluster.until(|view| !view.members.contains_key(&id(victim))).await;
    assert_eq!(view.voters, voters);

    // The number of voters is reduced, and the others stay as learners.
    let one = BTreeSet::from([view.leader.unwrap()]);
    cluster.change(&Change::Voters(one.clone())).await;
    let (_, view) = cluster.until(|view| !view.is_joint() && view.voters == one).await;
    assert_eq!(view.members.len(), 4);
}
