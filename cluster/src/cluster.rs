//! A node's part in the cluster: links, both groups, lease and members. It has its own runtime, so that many
//! simultaneous logins do not delay heartbeats. Tasks have a second one, because users choose how much work they are, and
//! snapshots have a third.
//!
//! **Graceful shutdown.** On SIGTERM, a node hands resumable sessions to other nodes and closes the rest (up to 10 s). It waits
//! for its peers to execute its last tasks (3 s), since they reject tasks from a node that is down. It then transfers leadership,
//! proposes `NodeDown` for its own incarnation, and stops both groups (3 s per step). Without a connected quorum, as in a full
//! cluster shutdown, it skips the waits. It remains a member, since a restart is indistinguishable from a final stop. A drained
//! node does the same, but keeps both groups running.

pub(crate) mod assemble;
mod external;
mod founding;
mod last_command;
mod membership;
mod quarantine;
mod recovery;
mod removed;
mod store;
pub(crate) mod upgrade;
mod view;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;

use crate::boxed;
use crate::controller::{Controller, MemberLimits, MembershipState};
use crate::disk::LowNodes;
use crate::executor::{LaneService, TaskExecutor, TaskRefusal};
use crate::lease::{Lease, LeaseTimes};
use crate::link::frame::Lane;
use crate::link::hello::{ClusterId, Hello};
use crate::link::{LaneRuntimes, LinkTls, Links};
use crate::machine::BoundListener;
use crate::members::{Discovery, IdentityFile, Seed};
use crate::node_id::NodeId;
use crate::raft::proposer::Urgency;
use crate::raft::state_machine::RouteEvents;
use crate::raft::{
    AppliedRoutes, GroupHandle, GroupTimes, RaftRoutes, RouteGroup, RouteStateMachine, StoreGroup,
    StoreMachine,
};
use crate::routes::{NodeState, Routes};
use crate::store_log::{Replica, StoreLog};
use crate::upkeep::first_links::FirstLinks;

pub use external::ExternalStore;
pub use recovery::{RecoveryError, RecoverySurvey, Remains, SurveyedMember, is_recovering};
pub use upgrade::{UpgradeCheck, UpgradeError};
pub use view::{ClusterView, MemberView};

/// From this number of cores on, each runtime has a second thread. Most of its work is short, and disk access has other threads, so
/// two threads mostly wake each other.
const CORES_FOR_SECOND_WORKER: usize = 8;
/// Time limit for each step of an orderly stop.
const STOP_STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between two checks of the connections while this node stops, and the number of failed checks in a row
/// that mean a lost majority. A single connection may break for a moment.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const MAX_FAILED_CHECKS: u32 = 5;
/// sled's page cache for each log, in bytes.
const LOG_CACHE_BYTES: u64 = 16 << 20;

/// The configuration of a node's part in the cluster.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The node's ID.
    pub node: NodeId,
    /// The node's name, which its certificate contains.
    pub name: String,
    /// The `host:port` at which other nodes reach this one.
    pub address: String,
    /// The nodes in `cluster.initial`.
    pub initial: Vec<Seed>,
    /// Further nodes that can be asked for the cluster, besides those in the log.
    pub known: Vec<Seed>,
    /// The directory of the logs. It is created if it does not exist.
    pub dir: PathBuf,
    /// The certificates for links.
    pub tls: LinkTls,
    /// Time settings of the groups.
    pub groups: GroupTimes,
    /// Time settings of the lease.
    pub lease: LeaseTimes,
    /// The limits for members.
    pub limits: MemberLimits,
    /// A random number, which becomes the cluster ID if this node begins the cluster.
    pub fresh: ClusterId,
}

/// Functions that the cluster calls while it runs.
pub struct Hooks {
    /// Called after each batch, with the group's name, the number of commands and the duration.
    pub on_batch: Arc<dyn Fn(&'static str, usize, Duration) + Send + Sync>,
    /// Called when this node, as the leader, has declared another node down.
    pub on_down: Box<dyn Fn(NodeId) + Send + Sync>,
    /// The database that has the rows; `None` if the replicas have them.
    pub external: Option<Arc<dyn ExternalStore>>,
}

/// Why a node cannot start its part in the cluster.
#[derive(Debug, thiserror::Error)]
#[error("cannot join the cluster: {0}")]
pub struct ClusterError(String);

impl ClusterError {
    fn of(error: impl std::fmt::Display) -> Self {
        ClusterError(error.to_string())
    }
}

/// A node's part in the cluster. Dropping this stops it at once, like a crash. [`Cluster::stop`] stops it in order.
pub struct Cluster {
    runtimes: Mutex<Option<Runtimes>>,
    parts: Parts,
    controller: Arc<Controller>,
    routes: Arc<RaftRoutes>,
    events: Mutex<Option<RouteEvents>>,
    events_waiting: Arc<AtomicUsize>,
    waiting: watch::Receiver<String>,
}

/// The threads of a node's part in the cluster.
pub(crate) struct Runtimes {
    /// Raft, leases and their lanes. No handle to it leaves this crate, so the server cannot put work there.
    pub(crate) consensus: Runtime,
    /// The lane `tasks` with its sockets, so that a task is read, executed and answered by one thread.
    pub(crate) tasks: Runtime,
    /// The lane `snapshot` with its sockets, and the compression of streams, at a lower priority.
    pub(crate) snapshots: Runtime,
}

#[derive(Clone)]
struct Parts {
    links: Arc<Links>,
    table: AppliedRoutes,
    route_group: GroupHandle<RouteGroup, RouteStateMachine>,
    store_group: GroupHandle<StoreGroup, StoreMachine>,
    lease: Lease,
    first_links: Arc<FirstLinks>,
    /// Takes the command `althing cluster init`.
    init: Arc<crate::members::founder::Init>,
    /// The directory of the logs.
    dir: PathBuf,
    identity: Arc<IdentityFile>,
    /// Set when `althing cluster recover` is recorded.
    recovering: watch::Sender<bool>,
    /// Set when the node stops. From then on, it does not come up again.
    leaving: watch::Sender<bool>,
    /// The nodes with low disk space.
    low: Arc<LowNodes>,
    /// As [`Hooks::external`].
    external: Option<Arc<dyn ExternalStore>>,
}

/// Answers on the lane `discovery`.
struct DiscoveryService(Discovery);

#[async_trait]
impl LaneService for DiscoveryService {
    async fn answer(&self, _: NodeId, _: Lane, _: Bytes) -> Result<Bytes, TaskRefusal> {
        Err(TaskRefusal::Failed("this node has no handler for the request".to_owned()))
    }

    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        self.0.answer(from, request).await
    }
}

impl Cluster {
    /// Opens the logs and starts the groups. In the background, the node then finds its cluster and requests a lease;
    /// [`Cluster::lease`] shows when it serves. `executor` executes tasks of other nodes, and `replica` contains the
    /// rows of the store. Blocks during recovery, so it must not be called on an async runtime.
    ///
    /// # Errors
    /// [`ClusterError`]: an error of the disk, the certificates or the address.
    #[cfg(not(feature = "simulated"))]
    pub fn start(
        config: ClusterConfig,
        listener: BoundListener,
        executor: Arc<dyn TaskExecutor>,
        replica: Arc<dyn Replica>,
        hooks: Hooks,
    ) -> Result<Self, ClusterError> {
        let is_large =
            std::thread::available_parallelism().is_ok_and(|cores| cores.get() >= CORES_FOR_SECOND_WORKER);
        let start = |name: &str| {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(1 + usize::from(is_large)).thread_name(name).enable_all();
            builder.build().map_err(ClusterError::of)
        };

        let mut snapshots = tokio::runtime::Builder::new_multi_thread();
        snapshots
            .worker_threads(1)
            .thread_name("snapshots")
            .on_thread_start(crate::priority::lower)
            .enable_all();
        let snapshots = snapshots.build().map_err(ClusterError::of)?;
        let runtimes = Runtimes { consensus: start("cluster")?, tasks: start("tasks")?, snapshots };

        let lanes = LaneRuntimes {
            tasks: runtimes.tasks.handle().clone(),
            snapshots: runtimes.snapshots.handle().clone(),
        };
        let assembled = runtimes
            .consensus
            .block_on(assemble::assemble(config, listener, executor, lanes, replica, hooks))?;
        Ok(Cluster::new(runtimes, assembled))
    }

    /// Takes over the parts that run on `runtimes`.
    pub(crate) fn new(runtimes: Runtimes, assembled: assemble::Assembled) -> Self {
        let assemble::Assembled { parts, controller, routes, events, waiting } = assembled;
        let events_waiting = events.waiting();
        let runtimes = Mutex::new(Some(runtimes));
        let events = Mutex::new(Some(events));
        let cluster = Cluster { runtimes, parts, controller, routes, events, events_waiting, waiting };
        cluster.follow_store_leader();
        cluster
    }

    /// This node's ID.
    pub fn node(&self) -> NodeId {
        self.parts.links.node()
    }

    /// The route table.
    pub fn routes(&self) -> Arc<dyn Routes> {
        self.routes.clone()
    }

    /// The links, which send tasks to other nodes.
    pub fn links(&self) -> &Arc<Links> {
        &self.parts.links
    }

    /// The lease of this node.
    pub fn lease(&self) -> &Lease {
        &self.parts.lease
    }

    /// The group `store`.
    pub fn store_log(&self) -> Arc<dyn StoreLog> {
        let group = self.parts.store_group.clone();
        let routes = self.parts.route_group.clone();
        let table = self.parts.table.clone();
        let low = self.parts.low.clone();
        let links = self.parts.links.clone();
        Arc::new(store::ClusterStore { group, routes, node: self.node(), table, low, links })
    }

    /// Closes the links to a peer that was declared down, and connects to it again. Tasks that it has not accepted
    /// are dropped, because the sessions for which they were meant have ended.
    pub fn redial(&self, node: NodeId) {
        let links = self.parts.links.clone();
        let table = self.parts.table.clone();
        if let (Some(runtime), Some(peer)) = (self.consensus_runtime(), links.peer(node)) {
            runtime.spawn(async move {
                // If the node is up again, its new tasks are for existing sessions and must stay.
                if !matches!(table.node(node), Some(NodeState::Down(_))) {
                    return;
                }
                let left = links.add_peer(&peer);
                tracing::debug!(
                    member = peer.name,
                    left = left.len(),
                    "reconnecting to a node: tasks for its previous incarnation are dropped"
                );
            });
        }
    }

    /// The runtime of tasks, which delays neither Raft nor leases; `None` after the cluster was stopped.
    pub fn runtime(&self) -> Option<Handle> {
        self.runtimes.lock().as_ref().map(|runtimes| runtimes.tasks.handle().clone())
    }

    fn consensus_runtime(&self) -> Option<Handle> {
        self.runtimes.lock().as_ref().map(|runtimes| runtimes.consensus.handle().clone())
    }

    /// The reason why the node does not serve yet; `None` if it does.
    pub fn waiting_for(&self) -> Option<String> {
        if *self.controller.membership_state.borrow() == MembershipState::Removed {
            return Some(
                "a restart: this node was removed from the cluster, and would join it again".to_owned(),
            );
        }
        if *self.parts.leaving.borrow() {
            return Some("a restart: this node is drained".to_owned());
        }
        let waiting = self.waiting.borrow().clone();
        match (waiting.is_empty(), self.parts.lease.holds()) {
            (false, _) => Some(waiting),
            (true, true) => self.controller.waits_for_seat().then(|| "its copy of the store".to_owned()),
            (true, false) => Some(match self.parts.route_group.leader() {
                None => "a leader of the route table".to_owned(),
                Some(_) => {
                    let database = self.parts.external.as_ref().and_then(|store| store.waiting_for());
                    let awaited = database.or_else(|| self.missing_links());
                    awaited.unwrap_or_else(|| "a response from the leader".to_owned())
                }
            }),
        }
    }

    /// The links that a starting node is still waiting for, as text for the operator.
    pub fn missing_links(&self) -> Option<String> {
        self.parts.first_links.missing()
    }

    /// Reports why the node can never serve any more. The process should log the reason and exit.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.parts.links.supervisor().failure()
    }

    /// Returns when this node is connected to no majority. Then it can neither inform the other nodes nor write to
    /// the store.
    pub async fn lost_majority(&self) {
        self.parts.lost_majority().await;
    }

    /// Stops in order: transfers leadership, informs the other nodes that this incarnation is over, and closes logs
    /// and links. The sessions that are still in the route table for this node end.
    pub async fn stop(&self) {
        let Some(Runtimes { consensus, tasks, snapshots }) = self.runtimes.lock().take() else { return };
        let parts = self.parts.clone();
        let left = consensus.spawn(boxed::future(async move { parts.leave().await }));
        // This has a time limit, and a panic is in the log.
        let _ = left.await;
        let ended = tokio::task::spawn_blocking(move || {
            snapshots.shutdown_timeout(STOP_STEP_TIMEOUT);
            tasks.shutdown_timeout(STOP_STEP_TIMEOUT);
            consensus.shutdown_timeout(STOP_STEP_TIMEOUT);
        });
        let _ = ended.await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(Runtimes { consensus, tasks, snapshots }) = self.runtimes.lock().take() {
            snapshots.shutdown_background();
            tasks.shutdown_background();
            consensus.shutdown_background();
        }
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("node", &self.node()).finish_non_exhaustive()
    }
}

impl Parts {
    async fn leave(&self) {
        self.end_incarnation(|_| true).await;
        let routes = self.route_group.raft.clone();
        let store = self.store_group.raft.clone();
        // An error means that the group has stopped already. If a shutdown were dropped, the next request to openraft would panic.
        bounded("ending the routes", boxed::spawn(async move { routes.shutdown().await })).await;
        bounded("ending the store", boxed::spawn(async move { store.shutdown().await })).await;
    }

    /// As [`Cluster::end_incarnation`]. `may_lead` accepts the nodes that may take over the store.
    async fn end_incarnation(&self, may_lead: impl Fn(NodeId) -> bool) {
        tokio::select! {
            () = self.announce_stop(may_lead) => {}
            () = self.lost_majority() => {
                tracing::info!("the cluster has no quorum: stopping without notifying the other nodes");
            }
        }
        self.leaving.send_replace(true);
        self.lease.lose();
    }

    /// Transfers leadership, and informs the other nodes that this incarnation is over.
    async fn announce_stop(&self, may_lead: impl Fn(NodeId) -> bool) {
        let transfer = self.store_group.transfer_leadership_to(move |node, _, _| may_lead(node));
        bounded("handing on the store's leadership", Box::pin(transfer)).await;
        bounded("handing on the routes' leadership", Box::pin(self.route_group.transfer_leadership())).await;
        if self.leaving.send_replace(true) {
            return;
        }
        let down = last_command::last_command(&self.links, &self.table);
        match self.route_group.proposer.propose(Urgency::Now, down, STOP_STEP_TIMEOUT).await {
            Ok(_) => tracing::info!("notified the other nodes that this node is stopping"),
            Err(error) => tracing::warn!(
                %error,
                "cannot announce the shutdown: the other nodes will detect it with a delay"
            ),
        }
    }

    /// As [`Cluster::lost_majority`]. Usually this happens because the whole cluster stops.
    async fn lost_majority(&self) {
        let is_connected = |voter: &NodeId| *voter == self.links.node() || self.links.is_connected(*voter);
        let mut missed = 0;
        while missed < MAX_FAILED_CHECKS {
            tokio::time::sleep(MAJORITY_CHECK_INTERVAL).await;
            let voters = self.route_group.numbers().voters;
            let has_majority = voters.iter().filter(|voter| is_connected(voter)).count() * 2 > voters.len();
            missed = if has_majority { 0 } else { missed + 1 };
        }
    }
}

/// Runs a step of an orderly stop with a time limit.
async fn bounded(what: &str, step: impl Future) {
    if tokio::time::timeout(STOP_STEP_TIMEOUT, step).await.is_err() {
        tracing::warn!(
            reason = what,
            "a shutdown step timed out: the other nodes will detect the shutdown with a delay"
        );
    }
}
