//! Tests of both groups on three nodes in one process, with real links, TLS and disks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing_proto::jid::FullJid;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{join_all, maybe_done};
use openraft::alias::{EntryOf, LogIdOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftLogStorageExt as _;
use openraft::{EntryPayload, Membership};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use super::fatal;
use super::group::{GroupHandle, GroupParts, GroupTimes};
use super::service::{Deferred, Groups};
use super::state_machine::{RouteEvents, RouteSpool};
use super::stream::receiver::Receiver;
use super::{
    LogOptions, LogStore, Member, ProposeError, RaftRoutes, RouteGroup, RouteStateMachine, StoreGroup,
    StoreMachine, StoreSpool, Urgency,
};
use crate::disk::tests::TestDisk;
use crate::disk::{Gate, SpaceLevel};
use crate::executor::{Begun, LaneService, TaskExecutor, TaskRefusal, TaskSource};
use crate::link::frame::Lane;
use crate::link::hello::{ClusterId, Hello, VERSION_MAX, VERSION_MIN};
use crate::link::{LaneRuntimes, LinkLimits, LinkTimes, LinkTls, Links};
use crate::node_id::{Incarnation, NodeId};
use crate::routes::command::NodeUp;
use crate::routes::{Amend, RouteBatch, RouteReply, Routes};
use crate::store_log::{Replica, RowProgress, RowReader, RowWriter, Seal};
use crate::task::ClusterTask;

const TIMEOUT: Duration = Duration::from_mins(2);

mod events;
mod full;
mod holding;
mod jobs;
mod reads;
mod seats;
mod snapshots;
mod streams;
mod tail;

/// A store in memory. Each command is a row, and its reply is the number of rows. The command `break` makes the disk
/// fail. The other fields are the number of times that all rows were read, and a gate that must be open for writing.
/// The last two are the time that each row of a snapshot takes to install, and the state of streaming.
#[derive(Default, Clone)]
struct Rows(
    Arc<Mutex<(Vec<Bytes>, Option<Bytes>)>>,
    Arc<AtomicUsize>,
    Arc<OnceLock<Gate>>,
    Arc<Mutex<Duration>>,
    Arc<streams::Staging>,
);

#[async_trait]
impl Replica for Rows {
    async fn mark(&self) -> std::io::Result<Option<Bytes>> {
        Ok(self.0.lock().1.clone())
    }

    async fn apply(&self, commands: Vec<Bytes>, seal: Seal) -> std::io::Result<Vec<Bytes>> {
        if let Some(gate) = self.2.get() {
            gate.opened().await;
        }
        let (rows, mark) = &mut *self.0.lock();
        let mut replies = Vec::new();
        for command in commands {
            if command == "break" {
                return Err(std::io::Error::other("no disk"));
            }
            rows.push(command);
            replies.push(Bytes::from(rows.len().to_string()));
        }
        *mark = Some(seal(&replies));
        Ok(replies)
    }

    async fn flush(&self) -> std::io::Result<()> {
        Ok(())
    }

    async fn read_rows(&self) -> std::io::Result<Box<dyn RowReader>> {
        let (rows, mark) = self.0.lock().clone();
        self.1.fetch_add(1, Ordering::SeqCst);
        let total_bytes = size(&rows);
        Ok(Box::new(Reader(rows.into_iter(), mark, total_bytes)))
    }

    async fn replace_rows(&self) -> std::io::Result<Box<dyn RowWriter>> {
        *self.0.lock() = Default::default();
        Ok(Box::new(Writer(self.clone())))
    }

    fn streams_rows(&self) -> bool {
        self.4.is_enabled.load(Ordering::SeqCst)
    }

    async fn stage_rows(&self) -> std::io::Result<Option<Box<dyn RowWriter>>> {
        Ok(Some(Box::new(streams::StagingWriter(self.clone()))))
    }
}

fn size(rows: &[Bytes]) -> u64 {
    rows.iter().map(|row| row.len() as u64).sum()
}

struct Reader(std::vec::IntoIter<Bytes>, Option<Bytes>, u64);

#[async_trait]
impl RowReader for Reader {
    fn mark(&self) -> Option<Bytes> {
        self.1.clone()
    }

    fn progress(&self) -> Option<RowProgress> {
        Some(RowProgress { done_bytes: self.2 - size(self.0.as_slice()), total_bytes: self.2 })
    }

    async fn next(&mut self) -> std::io::Result<Option<Bytes>> {
        Ok(self.0.next())
    }
}

struct Writer(Rows);

#[async_trait]
impl RowWriter for Writer {
    async fn write(&mut self, row: Bytes) -> std::io::Result<()> {
        let delay = *self.0.3.lock();
        tokio::time::sleep(delay).await;
        self.0.0.lock().0.push(row);
        Ok(())
    }

    async fn finish(self: Box<Self>, mark: Bytes) -> std::io::Result<()> {
        self.0.0.lock().1 = Some(mark);
        Ok(())
    }
}

/// Refuses all tasks and all messages between members.
struct Nothing;

#[async_trait]
impl TaskExecutor for Nothing {
    async fn execute(&self, _: TaskSource, _: ClusterTask) -> Result<Begun, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }
}

#[async_trait]
impl LaneService for Nothing {
    async fn answer(&self, _: NodeId, _: Lane, _: Bytes) -> Result<Bytes, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }
}

struct Node {
    id: NodeId,
    member: Member,
    links: Arc<Links>,
    routes: RaftRoutes,
    route_group: GroupHandle<RouteGroup, RouteStateMachine>,
    store_group: GroupHandle<StoreGroup, StoreMachine>,
    events: tokio::sync::Mutex<RouteEvents>,
    rows: Rows,
    /// The disk of the store group.
    disk: Arc<TestDisk>,
}

pub(crate) struct Ca {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).unwrap().pem();
        Ca { pem, issuer: Issuer::new(params, key) }
    }

    pub(crate) fn tls(&self, name: &str) -> LinkTls {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        LinkTls::from_pem(self.pem.as_bytes(), certificate.as_bytes(), key.serialize_pem().as_bytes())
            .unwrap()
    }
}

/// Writes a log of `routes` with these voters and this protocol version.
pub(crate) async fn write_route_log(dir: &Path, members: BTreeMap<NodeId, Member>, version: u16) {
    let voters = members.keys().copied().collect();
    let payloads = [
        EntryPayload::Membership(Membership::new(vec![voters], members).unwrap()),
        EntryPayload::Normal(RouteBatch::new(vec![Amend::Version { version, replicas: 3 }.into()]).unwrap()),
    ];
    let leader = LeaderId { term: 1, node_id: NodeId::new(1) };
    let entries = (0..).zip(payloads).map(|(index, payload)| EntryOf::<RouteGroup> {
        log_id: LogIdOf::<RouteGroup>::new(leader, index),
        payload,
    });
    let mut log = LogStore::<RouteGroup>::open(dir, LogOptions::default(), Gate::default()).unwrap();
    log.blocking_append(entries).await.unwrap();
}

async fn start(number: u64, start: u64, ca: &Ca, dir: &Path, rows: Rows) -> Node {
    let disk = TestDisk::new(SpaceLevel::Enough);
    let (id, name) = (NodeId::new(number), format!("node-{number}"));
    let listener = Links::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let member = Member { name: name.clone(), address: listener.local_addr().unwrap().to_string() };
    let hello = Hello {
        cluster: ClusterId(1),
        node: id,
        name: name.clone(),
        incarnation: Incarnation(start),
        min: VERSION_MIN,
        max: VERSION_MAX,
    };
    let late = Arc::new(Deferred::<Groups>::default());
    // No connection breaks by itself, also on a busy machine.
    let times = LinkTimes { silence: TIMEOUT, connect: TIMEOUT, ..LinkTimes::default() };
    let set = (times, LinkLimits::default());
    let links = Links::start(
        LaneRuntimes::current(),
        hello,
        ca.tls(&name),
        set,
        listener,
        Arc::new(Nothing),
        Some(late.clone()),
    );
    let links = Arc::new(links);
    let times = GroupTimes { heartbeat: Duration::from_millis(50), election: Duration::from_millis(300) };
    let dirs = ["routes", "store"].map(|name| dir.join(name));
    dirs.iter().for_each(|dir| std::fs::create_dir_all(dir).unwrap());
    let mut machine = RouteStateMachine::open(&dirs[0]).unwrap();
    let events = machine.events().into();
    let table = machine.routes();
    let (route_group, route_service) = GroupHandle::start(GroupParts {
        links: links.clone(),
        start: Incarnation(start),
        dir: dirs[0].clone(),
        times,
        log: LogStore::open(&dirs[0], LogOptions::default(), Gate::default()).unwrap(),
        applied: table.watch(),
        machine,
        spool: RouteSpool,
        members: Arc::new(Nothing),
        on_batch: Box::new(|_, _| ()),
        gate: Gate::default(),
    })
    .await
    .unwrap();
    let gate = |least| Gate::new(Some(disk.clone()), least);
    rows.2.set(gate(SpaceLevel::Low)).unwrap();
    let mut machine = StoreMachine::open(Arc::new(rows.clone()), &dirs[1]).await.unwrap();
    // All but the newest entries are read from disk.
    let options = LogOptions { tail_bytes: 4_096, uses_segments: true, ..LogOptions::default() };
    let log = LogStore::open_repairing(dirs[1].clone(), options, gate(SpaceLevel::Routes), &mut machine)
        .await
        .unwrap();
    let staged = machine.staged_slot();
    let (store_group, store_service) = GroupHandle::start(GroupParts {
        links: links.clone(),
        start: Incarnation(start),
        dir: dirs[1].clone(),
        times,
        log,
        applied: machine.applied(),
        machine,
        spool: StoreSpool(Arc::new(rows.clone())),
        members: Arc::new(Nothing),
        on_batch: Box::new(|_, _| ()),
        gate: gate(SpaceLevel::Low),
    })
    .await
    .unwrap();
    let receiver = Receiver::new(store_group.clone(), Arc::new(rows.clone()), staged, gate(SpaceLevel::Low));
    late.set(Groups { routes: route_service, store: store_service, receiver, members: Arc::new(Nothing) });
    let routes =
        RaftRoutes::new(links.clone(), table, route_group.proposer.clone(), route_group.barrier.clone());
    Node { id, member, links, routes, route_group, store_group, events, rows, disk }
}

/// Starts nodes 1 to 3, which are up and voters of both groups.
async fn cluster() -> (Vec<Node>, Vec<TempDir>, Ca) {
    let ca = Ca::new();
    let (mut nodes, mut dirs) = (Vec::new(), Vec::new());
    for number in 1..=3 {
        let dir = tempfile::tempdir().unwrap();
        nodes.push(start(number, 1, &ca, dir.path(), Rows::default()).await);
        dirs.push(dir);
    }
    let members: BTreeMap<_, _> = nodes.iter().map(|node| (node.id, node.member.clone())).collect();
    nodes[0].route_group.raft.initialize(members.clone()).await.unwrap();
    nodes[0].store_group.raft.initialize(members).await.unwrap();
    for node in &nodes {
        up(node, 1).await;
        // The group has a leader, and every node knows it.
        assert!(node.store_group.barrier.pass(TIMEOUT).await);
    }
    (nodes, dirs, ca)
}

/// Waits until all nodes name the same leader of `store`, in the same term. Returns its position.
async fn agreed_leader(nodes: &[Node]) -> usize {
    let agreed = async {
        loop {
            if let Some(leader) = leader_of_all(nodes) {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, agreed).await.expect("the nodes agree on one leader")
}

fn leader_of_all(nodes: &[Node]) -> Option<usize> {
    let (leader, leadership) =
        nodes.iter().enumerate().find_map(|(at, node)| Some((at, node.store_group.leadership()?)))?;
    let follows = |node: &Node| {
        let metrics = node.store_group.metrics();
        (metrics.current_leader, metrics.current_term) == (Some(nodes[leader].id), leadership.term)
    };
    nodes.iter().all(follows).then_some(leader)
}

/// Turns the elections of `store` off, so that a busy machine does not change its leader. Returns the leader's position.
async fn keep_leader(nodes: &[Node]) -> usize {
    let set_elections =
        |is_on| nodes.iter().for_each(|node| node.store_group.raft.runtime_config().elect(is_on));
    loop {
        set_elections(true);
        let leader = agreed_leader(nodes).await;
        set_elections(false);
        if leader_of_all(nodes) == Some(leader) {
            return leader;
        }
    }
}

async fn up(node: &Node, incarnation: u64) {
    let up = NodeUp { node: node.id, incarnation: Incarnation(incarnation) };
    let reply = node.route_group.proposer.propose(Urgency::Now, up.into(), TIMEOUT).await.unwrap();
    assert_eq!(reply, RouteReply::Ended(Vec::new()));
    node.links.set_incarnation(Incarnation(incarnation));
}

fn jid(text: &str) -> FullJid {
    FullJid::new(text).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_goes_on_and_nothing_is_done_twice() {
    let (nodes, _dirs, _ca) = cluster().await;
    let leader = nodes[agreed_leader(&nodes).await].id;
    let writers: Vec<_> = nodes.iter().filter(|node| node.id != leader).collect();
    let write = async |node: &Node, from: usize| {
        for number in from..from + 100 {
            let row = Bytes::from(format!("{} {number}", node.id));
            node.store_group.proposer.propose(Urgency::Now, row, TIMEOUT).await.unwrap();
        }
    };
    let end_leader = async {
        let leader = nodes.iter().find(|node| node.id == leader).unwrap();
        let mut applied = leader.store_group.applied.clone();
        applied.wait_for(|applied| *applied > 40).await.unwrap();
        leader.store_group.raft.shutdown().await.unwrap();
    };
    tokio::join!(write(writers[0], 0), write(writers[1], 0), end_leader);
    for node in &writers {
        assert!(node.store_group.barrier.pass(TIMEOUT).await);
        let rows = node.rows.0.lock().0.clone();
        assert_eq!(rows.len(), 200, "lost or doubled");
        for writer in &writers {
            let own = format!("{} ", writer.id);
            let of_writer: Vec<_> = rows.iter().filter(|row| row.starts_with(own.as_bytes())).collect();
            let expected: Vec<_> = (0..100).map(|number| Bytes::from(format!("{own}{number}"))).collect();
            assert!(of_writer.into_iter().eq(expected.iter()), "out of order");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_disk_fails_says_so_and_one_that_is_ended_does_not() {
    let (nodes, _dirs, _ca) = cluster().await;
    let raft = |node: &Node| node.store_group.raft.clone();
    let ended = fatal::stopped(raft(&nodes[0]));
    raft(&nodes[0]).shutdown().await.unwrap();
    // The leader fails first, perhaps before the other node learns that the entry is committed.
    let failed = async {
        tokio::select! {
            why = fatal::stopped(raft(&nodes[1])) => why,
            why = fatal::stopped(raft(&nodes[2])) => why,
        }
    };
    let broken = nodes[1].store_group.proposer.propose(Urgency::Now, "break".into(), TIMEOUT);
    tokio::select! {
        why = failed => assert!(why.contains("store group") && why.contains("no disk"), "{why}"),
        why = ended => panic!("{why}"),
        reply = broken => panic!("{reply:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_on_by_the_one_that_has_it() {
    let (nodes, _dirs, _ca) = cluster().await;
    // On a busy machine, the successor or a voter may not flush its log in time. Then no node leads until the next attempt.
    for _ in 0..20 {
        let leader = &nodes[keep_leader(&nodes).await];
        let term = leader.store_group.metrics().current_term;
        if tokio::time::timeout(Duration::from_secs(5), leader.store_group.transfer_leadership())
            .await
            .is_ok()
        {
            let now = leader.store_group.metrics();
            assert!(now.current_leader.is_some_and(|successor| successor != leader.id));
            // There was only one election, and no timeout has caused it.
            assert_eq!(now.current_term, term + 1);
            return;
        }
    }
    panic!("leadership is not transferred");
}

/// With the default of openraft's network, a node without any connection begins any number of terms, and deposes the
/// leader when it returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_reaches_nobody_begins_no_term() {
    let (nodes, _dirs, _ca) = cluster().await;
    // A leader would have no reason to begin one.
    let lonely = &nodes[(keep_leader(&nodes).await + 1) % nodes.len()];
    let term = lonely.store_group.metrics().current_term;
    for node in nodes.iter().filter(|node| node.id != lonely.id) {
        node.store_group.raft.shutdown().await.unwrap();
    }
    // Wait for the time of several elections of 300 ms, because the test depends on time itself.
    let lonely = &lonely.store_group;
    lonely.raft.runtime_config().elect(true);
    let wait = lonely.raft.wait(Some(Duration::from_secs(2)));
    let later = wait.metrics(|metrics| metrics.current_term > term, "a new term").await;
    assert!(later.is_err(), "it has begun a term on its own");
}

/// Two of these rows do not fit into one batch.
fn large(number: u8) -> Bytes {
    Bytes::from(vec![number; 40 << 10])
}

/// Starts a node without a group. A batch that it has sent stays in progress until there is a group.
async fn lonely() -> (Node, TempDir) {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let node = start(1, 1, &ca, dir.path(), Rows::default()).await;
    (node, dir)
}

impl Node {
    /// Starts the store group and proposes one more row. All earlier commands are applied then.
    async fn rows_of_its_group(&self) -> Vec<Bytes> {
        let members = BTreeMap::from([(self.id, self.member.clone())]);
        self.store_group.raft.initialize(members).await.unwrap();
        self.store_group.proposer.propose(Urgency::Now, "last".into(), TIMEOUT).await.unwrap();
        self.rows.0.lock().0.clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_waits_for_is_not_done_later() {
    let (node, _dir) = lonely().await;
    let propose = |number| Box::pin(node.store_group.proposer.propose(Urgency::Now, large(number), TIMEOUT));
    let mut first = propose(1);
    assert!((&mut first).now_or_never().is_none());
    assert!(propose(2).now_or_never().is_none());
    let mut third = propose(3);
    assert!((&mut third).now_or_never().is_none());
    let rows = node.rows_of_its_group().await;
    let begin = |row: &Bytes| row.first().copied();
    assert_eq!(rows.iter().map(begin).collect::<Vec<_>>(), [Some(1), Some(3), Some(b'l')]);
    assert_eq!((first.await, third.await), (Ok("1".into()), Ok("2".into())));
}

/// A node that was paused does not apply commands whose time has passed, whether the caller or the worker notices
/// this first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_has_stood_still_is_not_done_later() {
    let (node, _dir) = lonely().await;
    let proposer = &node.store_group.proposer;
    // The second command must expire first, or the worker takes it when it gives up the first one.
    let (long, short) = (Duration::from_secs(2), Duration::from_millis(50));
    let mut taken = Box::pin(proposer.propose(Urgency::Now, large(1), long));
    let mut waits = Box::pin(proposer.propose(Urgency::Now, large(2), short));
    for stands in [&mut taken, &mut waits] {
        assert!(stands.now_or_never().is_none());
    }
    // The futures do not notice that this time passes.
    tokio::time::sleep(long + short).await;
    assert!(node.rows_of_its_group().await == [Bytes::from("last")]);
    assert_eq!(waits.await, Err(ProposeError::NotTaken("store")));
    // This is the usual result, but the worker may have been paused too.
    let taken = taken.await.unwrap_err();
    assert!([ProposeError::Unknown("store"), ProposeError::NotTaken("store")].contains(&taken), "{taken:?}");
}

/// R19: the commands of a node keep the order in which they were begun, in batches of any size and with changing
/// leaders. Commands that are given up do not change the order of the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r19_what_a_node_proposes_keeps_its_order() {
    let (nodes, _dirs, _ca) = cluster().await;
    let row = |number: usize| {
        let size = if number.is_multiple_of(7) { 30 << 10 } else { number % 500 };
        Bytes::from(format!("{number:>size$}"))
    };
    let leader = agreed_leader(&nodes).await;
    let (leader, node) = (&nodes[leader], &nodes[(leader + 1) % nodes.len()]);
    let propose =
        |number| Box::pin(maybe_done(node.store_group.proposer.propose(Urgency::Now, row(number), TIMEOUT)));
    let mut begun: Vec<_> = (0..1_000).map(propose).collect();
    // The order of these polls is the order of the commands. If this thread is preempted, one poll can already find the reply.
    for proposal in &mut begun {
        tokio::task::unconstrained(proposal).now_or_never();
    }
    begun.truncate(900);
    tokio::join!(join_all(&mut begun), leader.store_group.transfer_leadership());
    let replies: Vec<_> = begun.iter_mut().map(|proposal| proposal.as_mut().take_output().unwrap()).collect();
    assert!(replies.iter().all(Result::is_ok), "{:?}", replies.iter().find(|reply| reply.is_err()));
    assert!(node.store_group.barrier.pass(TIMEOUT).await);
    let rows = node.rows.0.lock().0.clone();
    let number = |row: &Bytes| std::str::from_utf8(row).unwrap().trim().parse::<usize>().unwrap();
    let numbers: Vec<_> = rows.iter().map(number).collect();
    assert!(numbers.is_sorted_by(|one, next| one < next), "out of order: {numbers:?}");
    assert!((0..900).eq(numbers.into_iter().take(900)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unhurried_command_waits_for_the_next_one_and_stays_before_it() {
    let (nodes, _dirs, _ca) = cluster().await;
    let proposer = &nodes[0].store_group.proposer;
    let propose = |urgency, row| proposer.propose(urgency, Bytes::from_static(row), TIMEOUT);
    let began = tokio::time::Instant::now();
    propose(Urgency::Unhurried, b"alone").await.unwrap();
    assert!(began.elapsed() >= crate::store_log::UNHURRIED_WAIT);
    let replies = join_all([propose(Urgency::Unhurried, b"first"), propose(Urgency::Now, b"second")]).await;
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    for node in &nodes {
        assert!(node.store_group.barrier.pass(TIMEOUT).await);
        assert_eq!(node.rows.0.lock().0, ["alone", "first", "second"]);
    }
}
