//! Nodes in one process with a common route log and real links, and clients without sockets.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio::sync::{mpsc, watch};

use althing_base::metrics::Waiting;
use althing_base::runtime::workers::Workers;
use althing_cluster::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use althing_cluster::lease::Lease;
use althing_cluster::link::hello::{ClusterId, Hello, VERSION_MAX, VERSION_MIN};
use althing_cluster::link::{LaneRuntimes, LinkLimits, LinkTimes, LinkTls, Links, Peer};
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::command::NodeUp;
use althing_cluster::routes::{BindIndex, Routes};
use althing_cluster::task::{ClusterTask, TaskRow};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::Requests;
use althing_engine::core::rights::Rights;
use althing_engine::session::actor::Session;
use althing_engine::session::bind;
use althing_engine::session::handle::{ClientConnection, Progress, SessionHandle, Work};
use althing_engine::session::node_loss;
use althing_engine::session::outbox::Outbox;
use althing_engine::session::pressure::Pressure;
use althing_engine::session::transfer::resume;
use althing_proto::jid::{BareJid, FullJid, ResourcePart};
use althing_proto::stream::management::Count;
use althing_proto::stream::{Framing, ResumeError, SessionFeatures};

use super::cut_off::Delays;
use super::log::{Log, View};
use super::store::ObservedStore;
use crate::tasks::NodeExecutor;

/// Timeout for what must happen.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// Executes tasks and records their kinds.
pub(crate) struct Counting {
    inner: Arc<NodeExecutor>,
    ran: Mutex<Vec<TaskRow>>,
    /// Stanzas from this node are delayed.
    held: watch::Sender<Option<NodeId>>,
    /// The next task of this kind is not executed.
    to_lose: watch::Sender<Option<TaskRow>>,
}

impl Counting {
    pub(crate) fn count(&self, kind: TaskRow) -> usize {
        self.ran.lock().iter().filter(|ran| **ran == kind).count()
    }

    /// Refuses the next task of this kind.
    pub(crate) fn lose_next(&self, kind: TaskRow) {
        self.to_lose.send_replace(Some(kind));
    }

    /// Waits until that has happened.
    pub(crate) async fn wait_until_lost(&self) {
        self.to_lose.subscribe().wait_for(Option::is_none).await.unwrap();
    }

    /// Delays stanzas from `node` from now on. Stanzas from all other nodes continue.
    pub(crate) fn hold(&self, node: Option<NodeId>) {
        self.held.send_replace(node);
    }
}

#[async_trait]
impl TaskExecutor for Counting {
    async fn execute(&self, source: TaskSource, task: ClusterTask) -> Result<Begun, TaskRefusal> {
        let kind = task.row();
        self.ran.lock().push(kind);

        if self.to_lose.send_if_modified(|lost| lost.take_if(|lost| *lost == kind).is_some()) {
            return Err(TaskRefusal::StaleSender);
        }
        if matches!(task, ClusterTask::DeliverStanza(_)) {
            let held = |node: &Option<NodeId>| *node != Some(source.node);
            self.held.subscribe().wait_for(held).await.expect("it lives as long as this");
        }
        self.inner.execute(source, task).await
    }
}

/// A node. Its links have their own runtime, as in production.
pub(crate) struct Node {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) view: Arc<View>,
    pub(crate) tasks: Arc<Counting>,
    pub(crate) store: Arc<ObservedStore>,
    pub(crate) delays: Arc<Delays>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Node {
    /// Stops the node. For the other nodes, its process is gone.
    pub(crate) fn stop(&mut self) {
        self.view.lag(true);
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    /// Binds a resource of `user@localhost`.
    pub(crate) async fn bind(&self, user: &str, resource: &str) -> Client {
        self.bind_with(user, resource, self.context.config().limits.outbox_bytes).await
    }

    /// Like [`bind`](Self::bind), with a limit for the bytes that wait for the client.
    pub(crate) async fn bind_with(&self, user: &str, resource: &str, outbox_bytes: usize) -> Client {
        self.bind_on(None, user, resource, outbox_bytes).await
    }

    /// Like [`bind`](Self::bind), for a device that counts as connected and so gets no push notifications.
    pub(crate) async fn connect(&self, user: &str, resource: &str) -> Client {
        self.bind_on(Some(connection()), user, resource, self.context.config().limits.outbox_bytes).await
    }

    async fn bind_on(
        &self,
        connection: Option<ClientConnection>,
        user: &str,
        resource: &str,
        outbox_bytes: usize,
    ) -> Client {
        let outbox = self.outbox(outbox_bytes);
        let account = BareJid::new(&format!("{user}@localhost")).unwrap();
        let resource = ResourcePart::new(resource).unwrap().into_owned();
        self.context.has_account(&account).await;
        let session =
            bind::bind(&self.context, &account, &resource, &outbox, connection, SessionFeatures::default())
                .await
                .unwrap()
                .0;
        Client { session, outbox, read: String::new() }
    }

    /// Starts a session for a bind that is already in the route table.
    pub(crate) fn begin(&self, jid: &FullJid, index: BindIndex) -> Client {
        let outbox = self.outbox(self.context.config().limits.outbox_bytes);
        let session =
            Session::begin(&self.context, jid.clone(), index, &outbox, None, SessionFeatures::default()).0;
        self.context.sessions.insert(Arc::clone(&session));
        Client { session, outbox, read: String::new() }
    }

    fn outbox(&self, outbox_bytes: usize) -> Rc<Outbox> {
        let config = self.context.config();
        let pressure = Arc::new(Pressure::new(config.limits.mailbox_bytes));
        Rc::new(Outbox::new(outbox_bytes, pressure, Framing::Tcp, Waiting::for_tests()))
    }

    /// Resumes a stream of `user@localhost` whose client has handled `handled` stanzas. Also returns how many the server has
    /// handled.
    pub(crate) async fn resume(
        &self,
        user: &str,
        previd: &str,
        handled: u32,
    ) -> Result<(Client, u32), ResumeError> {
        let outbox = self.outbox(self.context.config().limits.outbox_bytes);
        let account = BareJid::new(&format!("{user}@localhost")).unwrap();
        let claim = (previd, Count(handled));
        self.context.has_account(&account).await;
        let (session, handled) = resume::resume(&self.context, &account, claim, &outbox, None).await?;
        Ok((Client { session, outbox, read: String::new() }, handled.0))
    }
}

/// A cluster with the nodes 1 to `count`, each connected to all others.
pub(crate) async fn cluster(count: u64) -> (Arc<Log>, Vec<Node>) {
    cluster_with(count, |_| Lease::always()).await
}

/// Like [`cluster`], with a separate lease for each node.
pub(crate) async fn cluster_with(count: u64, lease: impl Fn(u64) -> Lease) -> (Arc<Log>, Vec<Node>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let ca_pem = params.self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(params, key);

    let log = Arc::new(Log::default());
    // All nodes use the same store.
    let storage = althing_storage::Storage::memory();
    let (mut nodes, mut peers) = (Vec::new(), Vec::new());
    for number in 1..=count {
        let (id, name) = (NodeId::new(number), format!("node-{number}"));
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new([name.clone()]).unwrap().signed_by(&key, &issuer).unwrap();
        let tls = LinkTls::from_pem(
            ca_pem.as_bytes(),
            certificate.pem().as_bytes(),
            key.serialize_pem().as_bytes(),
        );
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (ended, ends) = mpsc::channel(64);
        let view = View::new(id, &log, ended);
        let inner = NodeExecutor::new(None);
        let tasks = Arc::new(Counting {
            inner: Arc::clone(&inner),
            ran: Mutex::default(),
            held: watch::Sender::new(None),
            to_lose: watch::Sender::new(None),
        });
        let listening = runtime.spawn(Links::listen(SocketAddr::from(([127, 0, 0, 1], 0))));
        let listener = listening.await.unwrap().unwrap();
        peers.push(Peer {
            node: id,
            name: name.clone(),
            address: listener.local_addr().unwrap().to_string(),
        });
        let hello = Hello {
            cluster: ClusterId(1),
            node: id,
            name,
            incarnation: Incarnation(1),
            min: VERSION_MIN,
            max: VERSION_MAX,
        };
        let mut context = crate::testing::context();
        context.storage = storage.clone();
        {
            let _on = runtime.enter();
            let set = (LinkTimes::default(), LinkLimits::default());
            let executor = Arc::clone(&tasks) as Arc<dyn TaskExecutor>;
            context.links = Arc::new(Links::start(
                LaneRuntimes::current(),
                hello,
                tls.unwrap(),
                set,
                listener,
                executor,
                None,
            ));
        }
        context.node_id = id;
        context.requests = Requests::new(id, context.started, context.metrics.clone());
        context.lease = lease(number);
        context.routes = Arc::clone(&view) as Arc<dyn Routes>;
        context.runtime = runtime.handle().clone();
        let delays = Delays::add_to(&mut context.storage);
        let store = ObservedStore::wrap(&mut context.storage);
        context.workers.get_or_init(|| Workers::new([actix_rt::Arbiter::current()]));
        let context = Arc::new(context);
        inner.set_node(&context);
        view.links.get_or_init(|| Arc::clone(&context.links));
        runtime.spawn(node_loss::announce(Arc::clone(&context), ends));
        nodes.push(Node { context, view, tasks, store, delays, runtime: Some(runtime) });
    }
    for node in &nodes {
        log.append(None, NodeUp { node: node.context.node_id, incarnation: Incarnation(1) });
        let _on = node.runtime.as_ref().unwrap().enter();
        for peer in &peers {
            node.context.links.add_peer(peer);
        }
    }
    // Until it is connected, a peer counts as one of the oldest release.
    while nodes.iter().any(|node| node.context.links.spoken() < VERSION_MAX) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (log, nodes)
}

/// A TLS connection from loopback.
pub(crate) fn connection() -> ClientConnection {
    ClientConnection {
        address: [127, 0, 0, 1].into(),
        port: None,
        framing: Framing::Tcp,
        is_encrypted: true,
        device: None,
        grant: None,
        rights: Rights::default(),
    }
}

/// A client with a bound resource.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) session: Arc<SessionHandle>,
    pub(crate) outbox: Rc<Outbox>,
    /// Everything that the client has read.
    pub(crate) read: String,
}

impl Client {
    /// Sends a stanza, and waits until the session has processed it.
    pub(crate) async fn send(&self, xml: &str) {
        let elements = [xml.replacen(' ', " xmlns='jabber:client' ", 1).parse().unwrap()].into();
        self.work(Work { elements, ..Work::default() }).await;
    }

    /// Sends an element of stream management. `element` consists of its name and attributes.
    pub(crate) async fn manage(&self, element: &str) {
        let elements = [format!("<{element} xmlns='urn:xmpp:sm:3'/>").parse().unwrap()].into();
        self.work(Work { elements, ..Work::default() }).await;
    }

    /// Enables stream management, with resumption within `seconds`, and returns the id of the stream.
    pub(crate) async fn enable(&mut self, seconds: u32) -> String {
        self.manage(&format!("enable resume='true' max='{seconds}'")).await;
        self.until("<enabled ", 1).await;
        self.read.split_once(" id='").unwrap().1.split_once('\'').unwrap().0.to_owned()
    }

    /// Lets the session perform an effect.
    pub(crate) async fn perform(&self, effect: Effect) {
        self.work(Work { effects: [effect].into(), ..Work::default() }).await;
    }

    async fn work(&self, mut work: Work) {
        loop {
            match self.session.advance(work).await.unwrap() {
                Progress::Waiting(future, mut rest) => {
                    for effect in future.await.into_iter().rev() {
                        rest.effects.push_front(effect);
                    }
                    work = rest;
                }
                Progress::Done | Progress::Ended => return,
            }
        }
    }

    /// Reads until `text` has occurred `times` times. The time limit applies to each occurrence.
    pub(crate) async fn until(&mut self, text: &str, times: usize) {
        let mut searched = 0;
        for _ in 0..times {
            let reading = async {
                loop {
                    if let Some(start) = self.read[searched..].find(text) {
                        return searched + start + text.len();
                    }
                    let mut bytes = Vec::new();
                    assert!(self.outbox.take(&mut bytes).await, "{} ended before {text}", self.read);
                    self.outbox.written(bytes.len());
                    self.read.push_str(std::str::from_utf8(&bytes).unwrap());
                }
            };
            let read = tokio::time::timeout(TEST_TIMEOUT, reading).await;
            searched = read.unwrap_or_else(|_| panic!("{text} did not come: {}", self.read));
        }
    }

    /// Reads what is available, without waiting.
    pub(crate) fn read_now(&mut self) -> &str {
        let mut bytes = Vec::new();
        if self.outbox.take_now(&mut bytes) {
            self.outbox.written(bytes.len());
            self.read.push_str(std::str::from_utf8(&bytes).unwrap());
        }
        &self.read
    }

    /// The ids of all messages that were read.
    pub(crate) fn ids(&self) -> Vec<usize> {
        let ids = self.read.split("id='n").skip(1);
        // The id of a stream may begin like that of a message.
        ids.filter_map(|rest| rest.split('\'').next()?.parse().ok()).collect()
    }
}

/// A message with the id `n<number>`.
pub(crate) fn message(to: &str, kind: &str, number: usize) -> String {
    format!("<message to='{to}' type='{kind}' id='n{number}'><body>{number}</body></message>")
}

/// The size of an expensive test: `full` with `ALTHING_TEST_SIZE=full`, which `make test-all` sets.
pub(crate) fn sized(usual: usize, full: usize) -> usize {
    if std::env::var("ALTHING_TEST_SIZE").is_ok_and(|size| size == "full") { full } else { usual }
}
