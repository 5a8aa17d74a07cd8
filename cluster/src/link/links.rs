//! All links of a node. They execute a task on one node, on all other nodes or on all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::boxed;
use crate::executor::{LaneService, TaskExecutor, TaskRefusal, TaskSource};
use crate::feature::Feature;
use crate::link::counts::TaskCount;
use crate::link::discovery;
use crate::link::envelope::{read_task, task_body};
use crate::link::error::{DiscoveryError, LinkError};
use crate::link::frame::Lane;
use crate::link::hello::{ClusterId, Hello, VERSION_MAX, VERSION_MIN};
use crate::link::peer::{Callback, Line};
use crate::link::server::Server;
use crate::link::tls::LinkTls;
use crate::link::worker::{Done, Job, Runner};
use crate::link::{Context, LaneRuntimes, LaneStatus, LaneTraffic, LinkLimits, LinkTimes, Peer};
use crate::machine::BoundListener;
use crate::node_id::{Incarnation, NodeId};
use crate::supervisor::Supervisor;
use crate::task::{ClusterTask, Reply, Request, Run, TaskRow};
use crate::wire::WireError;

/// Interval between two checks for unfinished tasks when the node stops.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// All links of a node. Dropping this closes them.
pub struct Links {
    node: NodeId,
    /// The incarnation that tasks carry. It changes when the node returns after it has lost its lease.
    incarnation: AtomicU64,
    limits: LinkLimits,
    applied: AtomicU64,
    /// New connections to a peer begin with higher sequence numbers than this. Otherwise a peer that was declared
    /// down and is back would take new tasks for repeated ones.
    floor: AtomicU64,
    peers: RwLock<BTreeMap<NodeId, PeerLines>>,
    /// The protocol versions of peers on earlier connections. They apply until there is a new one.
    earlier_versions: Mutex<BTreeMap<NodeId, u16>>,
    /// The protocol version that all members know, by the cluster metadata. It is at least [`VERSION_MIN`], because a
    /// member with an older version returns only after an upgrade. No peer counts as older than this.
    agreed: AtomicU16,
    /// The IDs of removed peers. An outdated list of members must not bring them back.
    forgotten: Mutex<BTreeSet<NodeId>>,
    own: mpsc::Sender<Job>,
    runner: Runner,
    /// `None` on a single server.
    context: Option<Arc<Context>>,
    accepting: Option<AbortHandle>,
}

struct PeerLines {
    lines: [(Arc<Line>, AbortHandle); Lane::KEPT.len()],
}

impl PeerLines {
    /// The highest protocol version last agreed on with the peer on any lane; `None` before the first connection.
    fn spoken(&self) -> Option<u16> {
        self.lines.iter().filter_map(|(line, _)| line.spoken()).max()
    }

    fn line(&self, lane: Lane) -> Option<&Arc<Line>> {
        let place = Lane::KEPT.iter().position(|have| *have == lane)?;
        self.lines.get(place).map(|(line, _)| line)
    }
}

impl Drop for PeerLines {
    fn drop(&mut self) {
        for (line, task) in &self.lines {
            task.abort();
            line.close();
        }
    }
}

impl Links {
    /// Creates the links of a single server, which executes its own tasks and has no peers. Must be called on the
    /// runtime that is to execute the tasks.
    pub fn alone(node: NodeId, incarnation: Incarnation, executor: Arc<dyn TaskExecutor>) -> Self {
        let runner = Runner::new(executor, LinkTimes::default().run, LaneRuntimes::current());
        Links::new(node, incarnation, LinkLimits::default(), runner)
    }

    fn new(node: NodeId, incarnation: Incarnation, limits: LinkLimits, runner: Runner) -> Self {
        Links {
            node,
            incarnation: AtomicU64::new(incarnation.0),
            limits,
            applied: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            peers: RwLock::default(),
            earlier_versions: Mutex::default(),
            agreed: AtomicU16::new(VERSION_MIN),
            forgotten: Mutex::default(),
            own: runner.start(),
            runner,
            context: None,
            accepting: None,
        }
    }

    /// Creates the links of a cluster member. It accepts other nodes on `listener`, and connects to none yet.
    /// `service` answers on the lanes that carry no tasks. Must be called on the runtime that is to run the links; tasks and
    /// snapshots run on `runtimes`.
    pub fn start(
        runtimes: LaneRuntimes,
        hello: Hello,
        tls: LinkTls,
        (times, limits): (LinkTimes, LinkLimits),
        listener: TcpListener,
        executor: Arc<dyn TaskExecutor>,
        service: Option<Arc<dyn LaneService>>,
    ) -> Self {
        let runner = Runner::new(executor, times.run, runtimes);
        let mut links = Links::new(hello.node, hello.incarnation, limits, runner.clone());
        let context = Arc::new(Context::new(hello, tls, times));
        let server =
            Arc::new(Server { context: context.clone(), runner, service, senders: Mutex::default() });
        links.accepting = Some(
            boxed::spawn(links.supervisor().critical("link_listener", server.run(listener))).abort_handle(),
        );
        links.context = Some(context);
        links
    }

    /// The runtime of the lane `snapshot`.
    pub(crate) fn snapshot_runtime(&self) -> &Handle {
        &self.runner.runtimes.snapshots
    }

    /// The supervisor of this node. The links create it, because they are the first part to start, also on a single server.
    pub fn supervisor(&self) -> &Supervisor {
        &self.runner.supervisor
    }

    /// Listens for other nodes, for [`Links::start`].
    ///
    /// # Errors
    /// Those of `bind`.
    pub async fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
        TcpListener::bind(address).await
    }

    /// Converts a listener that was bound before the runtime was created, for [`Links::start`].
    ///
    /// # Errors
    /// An error of the operating system.
    pub fn adopt(listener: BoundListener) -> std::io::Result<TcpListener> {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    /// The cluster of the node; [`ClusterId::NONE`] if it has none.
    pub fn cluster(&self) -> ClusterId {
        self.context.as_ref().map_or(ClusterId::NONE, |context| context.hello().cluster)
    }

    /// Sets the cluster of a node that was started with [`ClusterId::NONE`]. From now on the node connects to members
    /// of that cluster and accepts them. Call this once the ID is on disk. Existing connections are not affected.
    pub fn set_cluster(&self, cluster: ClusterId) {
        if let Some(context) = &self.context {
            context.set_cluster(cluster);
        }
    }

    /// Sends a question to the node `name` at `address` (host and port), which may not be a member, and waits up to
    /// `deadline`. Returns the node's hello and its answer.
    ///
    /// # Errors
    /// [`DiscoveryError`]; [`LinkError::TooLarge`] above [`MAX_QUESTION`](super::discovery::MAX_QUESTION) bytes.
    pub async fn discover(
        &self,
        name: &str,
        address: &str,
        request: Bytes,
        deadline: Duration,
    ) -> Result<(Hello, Bytes), DiscoveryError> {
        let Some(context) = &self.context else { return Err(LinkError::NotConnected.into()) };
        discovery::ask(context, (name, address), request, deadline).await
    }

    /// Adds a peer and begins to connect to it, on all lanes. Replaces a peer with the same ID, as
    /// [`Links::peer_down`] does, and returns the same tasks. Does nothing on a single server, or for the ID of this
    /// node. Must be called on the runtime of the links.
    pub fn add_peer(&self, peer: &Peer) -> Vec<ClusterTask> {
        let Some(context) = &self.context else { return Vec::new() };
        if peer.node == self.node || self.forgotten.lock().contains(&peer.node) {
            return Vec::new();
        }
        let left = self.peer_down(peer.node);
        let first = self.floor.load(Ordering::SeqCst) + 1;
        let lines = Lane::KEPT.map(|lane| {
            let limits = if lane == Lane::Tasks { self.limits.tasks } else { self.limits.requests };
            let line = Arc::new(Line::new(lane, peer.clone(), first, limits));
            let task = self.supervisor().critical("link", line.clone().stay_connected(context.clone()));
            let task = match self.runner.runtimes.of(lane) {
                Some(runtime) => runtime.spawn(boxed::future(task)),
                None => boxed::spawn(task),
            };
            (line, task.abort_handle())
        });
        self.peers.write().insert(peer.node, PeerLines { lines });
        left
    }

    /// Closes all links to a peer that was declared down or has left. Returns the tasks that it has not acknowledged,
    /// in order; it may have executed some of them. Callers that wait for a reply get [`LinkError::PeerDown`].
    pub fn peer_down(&self, node: NodeId) -> Vec<ClusterTask> {
        // Release the lock before closing the links, because a caller that waits for a reply may use the links at
        // once.
        let peer = self.peers.write().remove(&node);
        let Some(peer) = peer else { return Vec::new() };
        self.earlier_versions.lock().extend(peer.spoken().map(|version| (node, version)));
        let Some(line) = peer.line(Lane::Tasks) else { return Vec::new() };
        let left = line.close();
        self.floor.fetch_max(line.next(), Ordering::SeqCst);
        left.iter().filter_map(|body| read_task(body).task.ok()).collect()
    }

    /// Closes all links to a peer that was removed from the cluster, and never connects to it again.
    pub fn forget(&self, node: NodeId) {
        self.forgotten.lock().insert(node);
        // Its tasks were meant for sessions that have ended.
        self.peer_down(node);
        self.earlier_versions.lock().remove(&node);
    }

    /// Sets the protocol version that all members know.
    pub(crate) fn set_agreed(&self, version: u16) {
        self.agreed.fetch_max(version.min(VERSION_MAX), Ordering::SeqCst);
    }

    /// Whether a lane to the peer has a connection.
    pub fn is_connected(&self, node: NodeId) -> bool {
        Lane::KEPT.into_iter().any(|lane| self.is_connected_on(node, lane))
    }

    /// Whether this lane to the peer has a connection.
    pub fn is_connected_on(&self, node: NodeId, lane: Lane) -> bool {
        self.line(node, lane).is_ok_and(|line| line.is_connected())
    }

    /// Returns when all connected peers have executed all tasks that were sent to them. The caller sets the deadline.
    pub async fn settled(&self) {
        let waits = |peer: &PeerLines| {
            let status = peer.line(Lane::Tasks).map(|line| line.status());
            status.is_some_and(|lane| lane.version.is_some() && lane.waiting > 0)
        };
        while self.peers.read().values().any(waits) {
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
    }

    /// See [`TaskExecutor::has_unsent_tasks`].
    pub(crate) fn has_unsent_tasks(&self) -> bool {
        self.runner.executor.has_unsent_tasks()
    }

    /// Sets the index up to which this node has applied the log of `routes`. All tasks carry it.
    pub fn set_applied(&self, index: u64) {
        self.applied.fetch_max(index, Ordering::SeqCst);
    }

    /// Sets the incarnation of this node. It must be higher than the previous one.
    pub fn set_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.fetch_max(incarnation.0, Ordering::SeqCst);
    }

    /// The present incarnation of this node.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::SeqCst))
    }

    /// This node's ID.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The peers of this node.
    pub fn peers(&self) -> Vec<NodeId> {
        self.peers.read().keys().copied().collect()
    }

    /// The name and address of a peer; `None` for other nodes.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        let peers = self.peers.read();
        peers.get(&node).and_then(|peer| peer.lines.first()).map(|(line, _)| line.peer().clone())
    }

    /// Whether `node` is a peer whose name and address meet a condition.
    pub(crate) fn has_peer_where(&self, node: NodeId, condition: impl FnOnce(&Peer) -> bool) -> bool {
        self.line(node, Lane::Routes).is_ok_and(|line| condition(line.peer()))
    }

    /// The address whose refusal of connections shows that the process of a peer has ended: the one at which that process
    /// has answered. `None` if no address can show it, because the peer was never reached, has an open connection to
    /// this node, or has called as a later process, which may be elsewhere.
    pub fn process_address(&self, node: NodeId) -> Option<SocketAddr> {
        let callers = &self.context.as_ref()?.callers;
        let name = self.peer(node)?.name;
        let peers = self.peers.read();
        let reached = peers.get(&node)?.lines.iter().filter_map(|(line, _)| line.reached());
        let reached = reached.max_by_key(|reached| reached.incarnation)?;
        let call = callers.last(&name).filter(|call| call.node == node);
        let may_live =
            call.is_some_and(|call| call.incarnation > reached.incarnation || callers.is_connected(&name));
        (!may_live).then_some(reached.address)
    }

    /// The incarnation with which the present process of a node has started; `None` if it has not called this one.
    pub(crate) fn process_start(&self, node: NodeId) -> Option<Incarnation> {
        let context = self.context.as_ref()?;
        if node == self.node {
            return Some(context.hello().incarnation);
        }
        let call = context.callers.last(&self.peer(node)?.name)?;
        (call.node == node).then_some(call.incarnation)
    }

    /// The name of a node, for logs and users; its ID if the name is unknown.
    pub fn name(&self, node: NodeId) -> String {
        if node == self.node
            && let Some(context) = &self.context
        {
            return context.hello().name;
        }
        self.peer(node).map_or_else(|| node.to_string(), |peer| peer.name)
    }

    /// The numbers of sent and executed tasks by kind.
    pub fn counts(&self) -> Vec<TaskCount> {
        self.runner.counts.all().collect()
    }

    /// The numbers of frames and writes by lane; empty on a single server.
    pub fn traffic(&self) -> Vec<LaneTraffic> {
        self.context.as_ref().map_or_default(|context| context.traffic.all())
    }

    /// The newest protocol version that all peers know. A peer without any connection so far may know only the
    /// one of [`Links::set_agreed`].
    pub fn spoken(&self) -> u16 {
        let peers = self.peers.read();
        peers.iter().map(|(node, lines)| self.version_of(*node, lines)).min().unwrap_or(VERSION_MAX)
    }

    /// The protocol version that a peer knows; the oldest if that is unknown.
    pub(crate) fn spoken_by(&self, node: NodeId) -> u16 {
        let peers = self.peers.read();
        peers.get(&node).map_or(VERSION_MIN, |lines| self.version_of(node, lines))
    }

    /// Whether all peers support a feature: see [`Links::spoken`].
    pub fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.spoken())
    }

    /// Whether a peer is known to support a feature.
    pub(crate) fn peer_supports(&self, node: NodeId, feature: Feature) -> bool {
        feature.is_in(self.spoken_by(node))
    }

    fn version_of(&self, node: NodeId, lines: &PeerLines) -> u16 {
        let known = lines.spoken().or_else(|| self.earlier_versions.lock().get(&node).copied());
        known.unwrap_or(VERSION_MIN).max(self.agreed.load(Ordering::SeqCst))
    }

    /// The last known protocol version of each node.
    pub(crate) fn versions(&self) -> BTreeMap<NodeId, u16> {
        let mut versions = self.earlier_versions.lock().clone();
        versions.extend(self.peers.read().iter().filter_map(|(node, lines)| Some((*node, lines.spoken()?))));
        versions
    }

    /// Sets the versions that an earlier process of this node has seen.
    pub(crate) fn assume_versions(&self, versions: &BTreeMap<NodeId, u16>) {
        self.earlier_versions.lock().extend(versions);
    }

    /// The status of the lanes to a peer; empty for other nodes.
    pub fn status(&self, node: NodeId) -> Vec<LaneStatus> {
        let peers = self.peers.read();
        peers.get(&node).map_or_default(|peer| peer.lines.iter().map(|(line, _)| line.status()).collect())
    }

    /// Executes `task` on `node`, which may be this one, after all tasks that were sent to it before. Returns without
    /// waiting for that.
    ///
    /// # Errors
    /// [`LinkError::NotMember`], [`LinkError::Full`], [`LinkError::TooLarge`] and [`LinkError::Wire`]: the task will
    /// not be executed.
    pub fn send(&self, node: NodeId, task: impl Into<ClusterTask>) -> Result<(), LinkError> {
        let task = task.into();
        if node == self.node {
            return self.own.try_send(self.job(task, None)).map_err(|_| LinkError::Full);
        }
        self.send_to_peer(node, &task)
    }

    /// As [`Links::send`] for another node, but takes a reference, so that the caller keeps a task that was not
    /// accepted.
    ///
    /// # Errors
    /// As [`Links::send`]; [`LinkError::NotMember`] for this node's own ID.
    pub fn send_to_peer(&self, node: NodeId, task: &ClusterTask) -> Result<(), LinkError> {
        self.line(node, Lane::Tasks)?.post(task.row().since, self.body(task)?)
    }

    /// Executes `task` on `node`, which may be this one, and waits up to `deadline` for its reply.
    ///
    /// # Errors
    /// [`LinkError`]. After `Deadline`, `PeerDown`, and `Refused` with `ReplyLost` or `Failed`, the task may have
    /// been executed.
    pub async fn request<T: Request>(
        &self,
        node: NodeId,
        task: T,
        deadline: Duration,
    ) -> Result<T::Reply, LinkError> {
        let reply = self.request_task(node, task.into(), deadline).await?;
        T::reply(reply).ok_or_else(wrong_reply)
    }

    async fn request_task(
        &self,
        node: NodeId,
        task: ClusterTask,
        deadline: Duration,
    ) -> Result<Reply, LinkError> {
        if node == self.node {
            return self.ask_self(task, deadline).await;
        }

        let line = self.line(node, Lane::Tasks)?;
        let body = self.body(&task)?;
        let reply = line.request(task.row().since, body, deadline).await?;
        read_task_reply(task.row(), &reply)
    }

    /// Executes `task` on all of `nodes` concurrently, and waits up to `deadline` for their replies. Returns one
    /// result per node, because only some of them may fail.
    pub async fn request_each<T: Request + Clone>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        task: &T,
        deadline: Duration,
    ) -> Vec<(NodeId, Result<T::Reply, LinkError>)> {
        let asked =
            nodes.into_iter().map(async |node| (node, self.request(node, task.clone(), deadline).await));
        join_all(asked).await
    }

    /// Executes `task` on another node. Calls `done` once, with the reply or an error. No lock of the links is held
    /// then, and `done` must not block. There is no deadline: `done` is called when the node has answered or is
    /// declared down. This costs no task of the runtime.
    ///
    /// # Errors
    /// As [`Links::send_to_peer`]; `done` is not called then.
    pub fn request_then(
        &self,
        node: NodeId,
        task: &ClusterTask,
        done: impl FnOnce(Result<Reply, LinkError>) + Send + 'static,
    ) -> Result<(), LinkError> {
        let kind = task.row();
        let line = self.line(node, Lane::Tasks)?;
        let body = self.body(task)?;
        let callback =
            Callback::new(move |reply| done(reply.and_then(|reply| read_task_reply(kind, &reply))));
        line.request_then(kind.since, body, callback)
    }

    /// Sends a request on a lane that carries no tasks, and waits up to `deadline` for the reply. The request is not
    /// repeated.
    ///
    /// # Errors
    /// [`LinkError`]; [`LinkError::NotConnected`] at once if there is no connection.
    pub async fn call(
        &self,
        node: NodeId,
        lane: Lane,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, LinkError> {
        self.line(node, lane)?.request(0, request, deadline).await
    }

    fn line(&self, node: NodeId, lane: Lane) -> Result<Arc<Line>, LinkError> {
        let peers = self.peers.read();
        peers.get(&node).and_then(|peer| peer.line(lane)).cloned().ok_or(LinkError::NotMember(node))
    }

    /// Counts a task as sent, and returns the body of its frame.
    fn body(&self, task: &ClusterTask) -> Result<Bytes, LinkError> {
        self.runner.counts.sent(task.row());
        Ok(task_body(self.incarnation(), self.applied.load(Ordering::SeqCst), &task.encode()?))
    }

    fn job(&self, task: ClusterTask, waiter: Option<oneshot::Sender<Result<Reply, TaskRefusal>>>) -> Job {
        let applied = self.applied.load(Ordering::SeqCst);
        let source = TaskSource { node: self.node, incarnation: self.incarnation(), applied };
        Job { source, task: Ok(task), done: Done::Local(waiter) }
    }

    async fn ask_self(&self, task: ClusterTask, deadline: Duration) -> Result<Reply, LinkError> {
        let run = task.row().run;
        let (waiter, reply) = oneshot::channel();
        let job = self.job(task, Some(waiter));
        let all = async {
            match run {
                Run::InOrder => self.own.try_send(job).map_err(|_| LinkError::Full)?,
                Run::Aside => self.runner.run(job).await,
            }
            reply.await.map_err(|_| LinkError::PeerDown)?.map_err(LinkError::Refused)
        };
        timeout(deadline, all).await.unwrap_or(Err(LinkError::Deadline))
    }
}

/// Decodes the reply to a task of this kind.
fn read_task_reply(kind: TaskRow, reply: &[u8]) -> Result<Reply, LinkError> {
    let reply = Reply::decode(reply)?;
    if reply.row().tag == kind.tag { Ok(reply) } else { Err(wrong_reply()) }
}

fn wrong_reply() -> LinkError {
    LinkError::Wire(WireError::Malformed("the reply belongs to a different task".to_owned()))
}

impl Drop for Links {
    fn drop(&mut self) {
        if let Some(accepting) = &self.accepting {
            accepting.abort();
        }
    }
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Links")
            .field("node", &self.node)
            .field("peers", &self.peers())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
