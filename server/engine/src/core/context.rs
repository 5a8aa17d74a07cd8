//! The context that all parts of a node share: configuration, store, routes, sessions and metrics.
//!
//! The context depends on no module and on no upper layer. Each of them keeps its runtime state in a value of its own type
//! ([`NodeContext::state`]).

use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher, RandomState};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use parking_lot::RwLock;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{Semaphore, watch};

use althing_base::config::Config;
use althing_base::metrics::NodeMetrics;
use althing_base::runtime::clock::{SteadyClock, Stopwatch};
use althing_base::runtime::connections::Connections;
use althing_base::runtime::workers::Workers;
use althing_base::tls::{ServedCertificate, TlsContext};
use althing_cluster::incidents::{Incident, Incidents};
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::NodeId;
use althing_cluster::placement::{Placement, StoreType};
use althing_cluster::routes::{BindIndex, NodeState, Routes};
use althing_cluster::supervisor::restarting;
use althing_proto::jid::Jid;
use althing_proto::privacy::SessionKey;
use althing_proto::time::Timestamp;
use althing_storage::{PrivacyLimits, RosterLimits, Storage};

use super::activity::{Activity, Busy};
pub use super::bounds::{Bound, Bounds};
use super::directory_admins::DirectoryAdmins;
use super::module::Statistic;
use super::own_requests::Requests;
use super::pipeline::Registry;
use crate::session::handle::SessionRegistry;
use crate::session::stream::records::Records;

/// The shared context of a node.
pub struct NodeContext {
    pub(crate) config: ArcSwap<Config>,
    /// Notified after `config` is replaced.
    pub(crate) config_changes: watch::Sender<()>,
    /// Limits that also change for open sessions when the configuration is reloaded.
    pub bounds: Bounds,
    /// The store.
    pub storage: Storage,
    /// This node's id.
    pub node_id: NodeId,
    /// The route table: the node and the priority of each session.
    pub routes: Arc<dyn Routes>,
    /// The lease of this node. Without a valid lease, the node must not act.
    pub lease: Lease,
    /// The connections to the other nodes.
    pub links: Arc<Links>,
    /// Random keys for the hashes of addresses that sessions remember, so nobody can choose addresses with the same hash.
    pub seen_keys: RandomState,
    /// When the node was started.
    pub started: Timestamp,
    /// The time since the start, which clock jumps do not affect.
    pub uptime: Stopwatch,
    /// The clock behind [`expiry_time`](Self::expiry_time).
    pub expiry_clock: SteadyClock,
    /// Requests (IQ) of the server itself that wait for an answer.
    pub requests: Requests,
    /// The threads that run connections. Sessions without a connection are started there too.
    pub workers: OnceLock<Workers>,
    /// The records of this node's streams in the store.
    pub records: Records,
    /// The secret from which the ids of messages on resumable streams are derived. It is the same on all nodes, and not set until
    /// the node has read it from the store.
    pub stream_secret: OnceLock<[u8; 32]>,
    /// The sessions of this node.
    pub sessions: SessionRegistry,
    /// The modules, in the order in which they are called.
    pub modules: Registry,
    /// Statistics of parts that are not modules.
    pub statistics: Statistics,
    /// Metrics.
    pub metrics: NodeMetrics,
    /// The numbers of open connections.
    pub connections: Arc<Connections>,
    /// A secret of this node that survives restarts. The salts of unknown users are derived from it until `stream_secret` is known.
    pub decoy_secret: [u8; 32],
    /// One permit per core, for work that occupies a core, such as PBKDF2.
    pub hashing: Semaphore,
    /// Becomes `true` when the node stops.
    pub stopping: watch::Sender<bool>,
    pub(crate) background_writes: Activity,
    pub(crate) random: SystemRandom,
    /// Runtime state of the upper layers and the modules.
    pub(crate) state: State,
    /// The runtime for tasks that belong to no session.
    pub runtime: tokio::runtime::Handle,
}

impl NodeContext {
    /// The current configuration. A reload can replace it at any time, so keep the result for one operation only.
    pub fn config(&self) -> Guard<Arc<Config>> {
        self.config.load()
    }

    /// Replaces the configuration. [`Bounds::set`] applies its limits to open sessions.
    pub fn set_config(&self, config: Arc<Config>) {
        self.config.store(config);
        self.config_changes.send_replace(());
    }

    /// The current certificate with its TLS configuration, if one is configured.
    pub fn tls(&self) -> Option<Arc<TlsContext>> {
        self.state::<ServedCertificate>().get()
    }

    /// The current time, for stamps and validity checks. It can jump when the system clock is corrected.
    pub fn now(&self) -> Timestamp {
        althing_base::runtime::clock::now()
    }

    /// The time by which stored data is deleted. It lags behind [`now`](Self::now) while the clock is in doubt.
    pub fn expiry_time(&self) -> Timestamp {
        self.expiry_clock.read()
    }

    /// Random bytes, or `None` if the system provides none.
    pub fn random<const N: usize>(&self) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        self.random.fill(&mut bytes).ok().map(|()| bytes)
    }

    /// The nodes that are up according to the route table, this one first. Only these nodes have sessions.
    pub fn nodes_up(&self) -> Vec<NodeId> {
        let is_up = |peer: &NodeId| matches!(self.routes.node_state(*peer), Some(NodeState::Up(_)));
        std::iter::once(self.node_id).chain(self.links.peers().into_iter().filter(is_up)).collect()
    }

    /// The division of the shared work among the nodes, according to the entries that this node has applied.
    pub fn placement(&self) -> Arc<Placement> {
        let is_external = self.storage.engine.postgres().is_some();
        let store = if is_external { StoreType::External } else { StoreType::Embedded };
        Arc::new(self.routes.placement(store))
    }

    /// Spawns a finite task on [`runtime`](Self::runtime) whose panic stops the node.
    pub fn spawn_critical(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(self.links.supervisor().finite(name, task));
    }

    /// Marks work that writes to the store after its response, so that tests can wait for it.
    pub fn begin_write(&self) -> Busy {
        self.background_writes.begin()
    }

    /// Wraps a task that restarts after a panic. Each call of `start` gets this context.
    pub fn restarting<F: Future<Output = ()>, S: FnMut(Arc<Self>) -> F>(
        self: &Arc<Self>,
        name: &'static str,
        mut start: S,
    ) -> impl Future<Output = ()> + use<F, S> {
        let node = Arc::clone(self);
        let mut is_restart = false;
        restarting(name, move || {
            if std::mem::replace(&mut is_restart, true) {
                node.incidents().report(Incident::Panic, name, "");
            }
            start(Arc::clone(&node))
        })
    }

    /// The failures of background work, which become health conditions.
    pub fn incidents(&self) -> &Incidents {
        self.links.supervisor().incidents()
    }

    /// Whether this server serves `domain`.
    pub fn serves(&self, domain: &str) -> bool {
        self.config().serves(domain)
    }

    /// Whether `jid` is a pubsub service of this server, which includes its accounts (XEP-0163). Only the server itself sends
    /// notifications from such an address.
    pub fn is_pubsub_service(&self, jid: &Jid) -> bool {
        let domain = jid.domain().as_str();
        jid.resource().is_none() && (self.serves(domain) || self.config().pubsub_host(domain).is_some())
    }

    /// Whether an isolated domain separates the two addresses.
    pub fn separates(&self, one: &Jid, other: &Jid) -> bool {
        let one = one.domain().as_str();
        let other = other.domain().as_str();
        one != other && self.config().separates(one, other)
    }

    /// Whether stanzas to `jid` go to another server.
    pub fn is_remote(&self, jid: &Jid) -> bool {
        let config = self.config();
        config.federation.enabled && !config.is_own_domain(jid.domain().as_str())
    }

    /// Whether `jid` is one of `xmpp.admins` or of a directory's `admin_group`, or a resource of one.
    pub fn is_admin(&self, jid: &Jid) -> bool {
        let account = account_of(jid);
        let is_listed = self.config().xmpp.admins.iter().any(|admin| admin == account)
            || self.state::<DirectoryAdmins>().has(account);
        is_listed && !self.may_use_device_password(jid)
    }

    /// A device password administers nothing, because it has no second factor. Only a session's own node knows its credential.
    pub fn may_use_device_password(&self, jid: &Jid) -> bool {
        let Ok(client) = jid.try_as_full() else { return false };
        let session = || self.sessions.get(self.routes.locate(client)?.index);
        self.config().oidc_of(&jid.to_bare()).is_some()
            && session().is_none_or(|session| session.device.is_some_and(|device| device.is_password()))
    }

    /// Whether `jid` has an owner's rights in all rooms or nodes of the service `address`. These run on any node, where they cannot
    /// rule out a device password.
    pub fn is_service_admin(&self, jid: &Jid, address: &str) -> bool {
        self.is_admin_of(jid, address)
            && (jid.resource().is_none() || self.config().oidc_of(&jid.to_bare()).is_none())
    }

    /// Whether `jid` administers `address`, which is a domain or one of its services: as an administrator of the server, or of that
    /// domain.
    pub fn is_admin_of(&self, jid: &Jid, address: &str) -> bool {
        let config = self.config();
        self.is_admin(jid)
            || (config.is_domain_admin(account_of(jid))
                && config.domain_of(address) == Some(jid.domain().as_str())
                && !self.may_use_device_password(jid))
    }

    /// Whether `jid` administers the server or its own domain. Nobody with fewer rights may get control of such an address.
    pub fn is_any_admin(&self, jid: &Jid) -> bool {
        self.is_admin(jid)
            || (self.config().is_domain_admin(account_of(jid)) && !self.may_use_device_password(jid))
    }

    /// The limits for rosters.
    pub fn roster_limits(&self) -> RosterLimits {
        let config = self.config();
        let limits = &config.limits;
        let bound = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        RosterLimits { items: bound(limits.roster_items), requests: bound(limits.pending_subscriptions) }
    }

    /// The limits for privacy lists.
    pub fn privacy_limits(&self) -> PrivacyLimits {
        let config = self.config();
        let limits = &config.limits;
        let bound = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        PrivacyLimits {
            entries: bound(limits.block_entries),
            entry_bytes: bound(limits.block_bytes),
            lists: bound(limits.privacy_lists),
            items: bound(limits.privacy_items),
        }
    }

    /// The key of a session in the store. It stays unique after a restart of the node.
    pub fn session_key(&self, bind: BindIndex) -> SessionKey {
        // In a cluster, the numbers of binds come from the replicated log and continue after a restart.
        let start = if self.config().cluster.enabled { 0 } else { self.started.as_millis() };
        SessionKey { start, bind: bind.0 }
    }

    /// Adds runtime state before the context is shared. It replaces an earlier value of the same type.
    pub fn add_state<T: Any + Send + Sync>(&mut self, value: T) {
        self.state.add(value);
    }

    /// Returns the runtime state of type `T`. Each part of the node adds its state before the node starts.
    ///
    /// # Panics
    /// If no part has added a value of this type. This is a bug in the setup of the node and shows at the first use.
    pub fn state<T: Any>(&self) -> &T {
        self.state.get()
    }
}

/// The bare address of `jid`.
fn account_of(jid: &Jid) -> &str {
    jid.as_str().split_once('/').map_or(jid.as_str(), |(bare, _)| bare)
}

/// The runtime state of the parts of a node: one value per type.
#[derive(Default)]
pub struct State(HashMap<TypeId, Box<dyn Any + Send + Sync>, BuildHasherDefault<TypeIdHasher>>);

/// Passes on the hash that a [`TypeId`] already is. Each stanza looks up dozens of states.
#[derive(Default)]
struct TypeIdHasher(u64);

impl Hasher for TypeIdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 ^= hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl State {
    /// Adds a value and replaces an earlier one of the same type.
    pub fn add<T: Any + Send + Sync>(&mut self, value: T) {
        self.0.insert(TypeId::of::<T>(), Box::new(value));
    }

    #[expect(clippy::panic, reason = "a part without its state is a mistake in the assembly of the node")]
    fn get<T: Any>(&self) -> &T {
        match self.0.get(&TypeId::of::<T>()).and_then(|value| value.downcast_ref()) {
            Some(value) => value,
            None => panic!("the node was made without {}", type_name::<T>()),
        }
    }
}

/// Returns the statistics of a part of the node.
pub type Source = Box<dyn Fn(&NodeContext) -> Vec<Statistic> + Send + Sync>;

/// The sources of statistics that are not modules.
#[derive(Default)]
pub struct Statistics(pub(super) RwLock<Vec<Source>>);

impl Statistics {
    /// Adds a source.
    pub fn add(&self, source: Source) {
        self.0.write().push(source);
    }
}
