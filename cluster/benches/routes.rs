//! Measures a route table with two million sessions: its memory, the failure of a node, and the join of a new node.
//!
//! `cargo bench -p althing-cluster --bench routes`

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs, reason = "a benchmark")]

use std::fs::File;
use std::io::{self, BufReader, BufWriter};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_cluster::cluster::{Cluster, ClusterConfig, Hooks};
use althing_cluster::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use althing_cluster::lease::LeaseTimes;
use althing_cluster::link::LinkTls;
use althing_cluster::link::hello::ClusterId;
use althing_cluster::members::Seed;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::raft::snapshot::{self, RouteSnapshotMeta};
use althing_cluster::raft::{GroupTimes, RouteGroup, RouteStateMachine};
use althing_cluster::routes::command::{Bind, NodeDown, NodeUp};
use althing_cluster::routes::{RouteBatch, RouteCommand};
use althing_cluster::store_log::{Replica, RowReader, RowWriter, Seal};
use althing_cluster::task::ClusterTask;
use althing_proto::jid::FullJid;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use openraft::EntryPayload;
use openraft::alias::{EntryOf, LogIdOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftStateMachine;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// Number of sessions. Each has an account of its own, which takes the most memory.
const ROUTES: u64 = 2_000_000;
const NODES: u64 = 10;
/// Number of binds in an entry. The log then has so many entries that a new node needs the snapshot.
const BATCH: u64 = 500;
const FIRST: Incarnation = Incarnation(1);

/// An address of 44 bytes.
fn jid(number: u64) -> FullJid {
    FullJid::new(&format!("user{number:07}@chat.example.org/mobile.{number:08x}")).unwrap()
}

fn main() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(measure_table(dir.path()));
    measure_join(dir.path(), &runtime);
}

/// The resident memory of this process in bytes.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1_024
}

/// Applies the commands as the next entry.
async fn apply(machine: &mut RouteStateMachine, commands: impl IntoIterator<Item = impl Into<RouteCommand>>) {
    let leader = LeaderId { term: 1, node_id: NodeId::new(1) };
    let batch = RouteBatch::new(commands.into_iter().map(Into::into).collect()).unwrap();
    let log_id = LogIdOf::<RouteGroup>::new(leader, machine.routes().index() + 1);
    let entry = EntryOf::<RouteGroup> { log_id, payload: EntryPayload::Normal(batch) };
    machine.apply(stream::iter([Ok((entry, None))])).await.unwrap();
}

async fn measure_table(dir: &Path) {
    let mut machine = RouteStateMachine::open(dir).unwrap();
    let node = |number: u64| NodeId::new(number % NODES + 1);
    apply(&mut machine, (0..NODES).map(|number| NodeUp { node: node(number), incarnation: FIRST })).await;
    let empty = resident();
    let bind = |number| Bind { jid: jid(number), node: node(number), incarnation: FIRST };
    for first in (0..ROUTES).step_by(BATCH as usize) {
        apply(&mut machine, (first..first + BATCH).map(bind)).await;
    }
    println!("{} routes: {} bytes each", machine.routes().sessions(), (resident() - empty) / ROUTES);
    println!("entries of {BATCH} binds: longest lock {:.1?}", machine.take_longest_lock());

    let (path, began) = (dir.join("snapshot"), Instant::now());
    let mut out = BufWriter::new(File::create(&path).unwrap());
    snapshot::write(&mut out, &RouteSnapshotMeta::default(), &machine.routes().table()).unwrap();
    let file = out.into_inner().unwrap();
    file.sync_all().unwrap();
    let megabytes = file.metadata().unwrap().len() / 1_000_000;
    println!("snapshot of {megabytes} MB: written in {:.1?}", began.elapsed());

    let (sessions, began) = (machine.routes().table().sessions_on(node(0)), Instant::now());
    apply(&mut machine, [NodeDown { node: node(0), incarnation: FIRST }]).await;
    let (took, lock) = (began.elapsed(), machine.take_longest_lock());
    assert_eq!(machine.routes().sessions() + sessions, ROUTES as usize);
    println!("a node with {sessions} sessions fails: applied in {took:.1?}, longest lock {lock:.1?}");

    let began = Instant::now();
    let read = snapshot::read(&mut BufReader::new(File::open(&path).unwrap())).unwrap();
    println!("snapshot with {} routes: read in {:.1?}", read.1.sessions(), began.elapsed());
}

/// Binds all sessions on one node, then starts a second one. Both are in this process, and connected by TLS.
fn measure_join(dir: &Path, runtime: &tokio::runtime::Runtime) {
    let ca_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let ca = params.self_signed(&ca_key).unwrap().pem();
    let issuer = Issuer::new(params, ca_key);
    let mut initial = Vec::new();
    let mut start = |number: u64| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (name, address) = (format!("node-{number}"), listener.local_addr().unwrap().to_string());
        if initial.is_empty() {
            initial.push(Seed { name: name.clone(), address: address.clone() });
        }
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new([name.clone()]).unwrap().signed_by(&key, &issuer).unwrap();
        let (certificate, key) = (certificate.pem(), key.serialize_pem());
        let config = ClusterConfig {
            node: NodeId::new(number),
            dir: dir.join(&name),
            name,
            address,
            initial: initial.clone(),
            tls: LinkTls::from_pem(ca.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap(),
            groups: GroupTimes::default(),
            lease: LeaseTimes::default(),
            known: Vec::new(),
            limits: althing_cluster::controller::MemberLimits::default(),
            fresh: ClusterId(number.into()),
        };
        let hooks = Hooks { on_batch: Arc::new(|_, _, _| ()), on_down: Box::new(|_| ()), external: None };
        let cluster = Cluster::start(config, listener, Arc::new(Nothing), Arc::new(Nothing), hooks).unwrap();
        let deadline = Instant::now() + Duration::from_secs(300);
        while !cluster.lease().holds() {
            assert!(Instant::now() < deadline, "the node waits for {:?}", cluster.waiting_for());
            std::thread::sleep(Duration::from_millis(10));
        }
        cluster
    };
    let first = start(1);
    let routes = first.routes();
    let bind = async |worker: u64| {
        for number in (worker..ROUTES).step_by(BATCH as usize) {
            routes.bind(&jid(number)).await.unwrap();
        }
    };
    runtime.block_on(join_all((0..BATCH).map(bind)));
    let began = Instant::now();
    let second = start(2);
    let took = began.elapsed();
    assert!(dir.join("node-2/routes/routes.snapshot").exists(), "the node has got no snapshot");
    println!("a new node has {} routes and serves after {took:.1?}", second.routes().sessions());
}

/// Refuses all tasks, and is a store without rows.
struct Nothing;

#[async_trait]
impl TaskExecutor for Nothing {
    async fn execute(&self, _: TaskSource, _: ClusterTask) -> Result<Begun, TaskRefusal> {
        Err(TaskRefusal::Suspended)
    }
}

#[async_trait]
impl Replica for Nothing {
    async fn mark(&self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    async fn apply(&self, commands: Vec<Bytes>, seal: Seal) -> io::Result<Vec<Bytes>> {
        seal(&commands);
        Ok(commands)
    }

    async fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    async fn read_rows(&self) -> io::Result<Box<dyn RowReader>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn replace_rows(&self) -> io::Result<Box<dyn RowWriter>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
