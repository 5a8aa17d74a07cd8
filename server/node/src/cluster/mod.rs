//! Connects the crate `cluster` to the node's store, sessions, metrics and admin socket.
//!
//! # Balancing
//!
//! `balance` applies these thresholds to each class of sessions. A node with more than its target starts when one of these
//! conditions has held for 10 s. It stops at a narrower bound, so balancing comes to rest.
//!
//! | condition | starts, in % of the target | stops |
//! |---|---|---|
//! | the node is *crowded* | above 120 | at 110 |
//! | another node is *underused* | below 65; sleeping sessions: 90 | at 80; sleeping sessions: 90 |
//!
//! Targets follow the shares of the work, except that idle sessions are spread evenly. While a node of `cluster.client_nodes` is up
//! and staying, those nodes share all classes equally, and the others have no share.
//!
//! A deviation starts nothing unless it exceeds five sessions, 5 % of the mean, and three times the square root of the target,
//! which chance explains. In a cluster with at most 200 sessions, each node keeps 100. Nothing moves while a node drains.
//!
//! The cluster moves at most about 300 sleeping sessions per second. For each of the other classes, a node closes 0.5 % of its
//! sessions per second, or five connections if that is more. Before a handover, the target confirms that it is serving, reaches
//! the store and has memory for the sessions.
//!
//! **A used session** moves at a quiet moment: no stanza is on its way, no request is pending, and no call has begun within two
//! minutes. It carries the time of that move to its next nodes, for three rules:
//!
//! - While its client is in use, it is not moved again for an hour.
//! - It counts as used for a day. Otherwise a client that pauses would be sent back to a replica as an idle one.
//! - It follows its client, except to a node with a smaller share of the work. If the load balancer chooses a replica, that
//!   replica only relays the connection.
//!
//! **A node backs off unless the nodes that need sessions gain them.** It pauses a class if they get less than a quarter of the
//! clients that a fair load balancer would send them, or if most clients do not resume within 30 s. Pauses double from a minute
//! to an hour, and end when a node is added, but not when one restarts. The log says when balancing starts, rests and is blocked.

pub(crate) mod balance;
pub mod events;
pub mod journal;
pub mod status;
pub mod store;
mod waiting;

use std::net::TcpListener;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::BoxFuture;
use prometheus::Registry as MetricsRegistry;
use tracing::warn;

use althing_base::config::Config;
use althing_base::metrics::{BalanceCollector, BalanceReading, ClusterCollector, ClusterMetrics};
use althing_cluster::cluster::{Cluster, ClusterConfig, ExternalStore, Hooks, UpgradeCheck};
use althing_cluster::controller::{MemberLimits, ReplicaData};
use althing_cluster::lease::LeaseTimes;
use althing_cluster::link::LinkTls;
use althing_cluster::link::hello::ClusterId;
use althing_cluster::members::{ClusterIdentity, IdentityFile, Seed};
use althing_cluster::node_id::NodeId;
use althing_cluster::raft::GroupTimes;
use althing_cluster::store_log::Replica;
use althing_engine::core::context::NodeContext;
use althing_services::certificates::NodeCertificate;
use althing_services::database::{Database, MOVE};
use althing_services::identity::CLUSTER_DIRECTORY;
use althing_storage::embedded::{Embedded, EmbeddedReplica};
use althing_storage::replicated::Replicated;
use althing_storage::{EmbeddedOptions, Storage};

use super::tasks::NodeExecutor;
pub(crate) use events::follow;
pub(crate) use journal::{follow_standing, log_changes};
pub(crate) use status::source;
pub(crate) use waiting::log_waiting;

/// The parts that only a member of a cluster has.
pub(crate) struct ClusterPart {
    /// The cluster, as this node takes part in it.
    pub(crate) cluster: Arc<Cluster>,
    /// The store.
    pub(crate) storage: Storage,
    /// `None` unless the store is PostgreSQL.
    pub(crate) database: Option<Arc<Database>>,
    /// Executes tasks of other nodes. Its node is not set yet.
    pub(crate) executor: Arc<NodeExecutor>,
    /// The metrics of the cluster.
    pub(crate) metrics: ClusterMetrics,
    /// The certificate with which the links were started.
    pub(crate) certificate: NodeCertificate,
}

impl ClusterPart {
    /// Starts to take part in the configured cluster. Returns when the logs and the store are open. The node connects to the
    /// others in the background.
    ///
    /// # Errors
    /// A file cannot be read, the store cannot be opened, or a port is in use. The text is written for the operator.
    pub(crate) async fn start(
        config: &Config,
        node: NodeId,
        fresh: ClusterId,
        registry: &MetricsRegistry,
    ) -> anyhow::Result<Self> {
        let options = EmbeddedOptions {
            cache_bytes: config.storage.cache_bytes(),
            reserve_bytes: config.storage.reserve_bytes(),
            ..EmbeddedOptions::default()
        };
        let embedded = Arc::new(Embedded::open(&config.node.data_dir, options)?);
        let replica = Arc::new(EmbeddedReplica::new(Arc::clone(&embedded)));
        let fresh = if config.storage.postgres().is_some() { fresh.with_external_store() } else { fresh };
        let database = open_database(config, node, fresh, &replica).await?;

        let late = Arc::new(store::StoreSlot::default());
        let executor = NodeExecutor::new(Some(Arc::clone(&late) as Arc<_>));
        let metrics = ClusterMetrics::register(registry)?;

        let certificate = NodeCertificate::load(config, althing_base::runtime::clock::now())?;
        metrics.certificate_expires(certificate.until);
        if let Some(reason) = &certificate.refused {
            warn!(reason, "other nodes will reject this node's certificate, so it cannot connect to them");
        }
        let listener = TcpListener::bind(config.cluster.listen)
            .with_context(|| format!("cluster.listen: cannot listen on {}", config.cluster.listen))?;

        let batches = metrics.clone();
        let downs = metrics.clone();
        let hooks = Hooks {
            on_batch: Arc::new(move |group, commands, took| batches.batch(group, commands, took)),
            on_down: Box::new(move |_| downs.node_down()),
            external: database.clone().map(|database| database as Arc<dyn ExternalStore>),
        };
        let part = cluster_config(config, node, fresh, certificate.tls.clone())?;
        let tasks = Arc::clone(&executor);
        // Reading the logs takes time, like opening the store.
        let started =
            tokio::task::spawn_blocking(move || Cluster::start(part, listener, tasks, replica, hooks));
        let cluster = Arc::new(started.await.context("the cluster could not be started")??);
        registry.register(Box::new(ClusterCollector::new(Arc::clone(&cluster))?))?;

        let remote =
            Arc::new(store::LinkStore { links: Arc::clone(cluster.links()), metrics: metrics.clone() });
        let replicated = Arc::new(Replicated::new(cluster.store_log(), Some(embedded), remote));
        late.set(Arc::clone(&replicated));
        let storage = match &database {
            Some(database) => Storage::postgres(database.engine(), Some(replicated)),
            None => Storage::replicated(replicated),
        };
        Ok(ClusterPart { cluster, storage, database, executor, metrics, certificate })
    }
}

/// Refuses to start in a running cluster that is too old for a rolling upgrade. It must be called before anything is written, so that
/// the older release can start again.
///
/// # Errors
/// [`UpgradeError`](althing_cluster::cluster::UpgradeError), or the node's certificate cannot be loaded.
pub(crate) async fn check_upgrade(config: &Config) -> anyhow::Result<()> {
    let dir = config.node.data_dir.join(CLUSTER_DIRECTORY);
    if !config.cluster.enabled || !UpgradeCheck::is_needed(&dir) {
        return Ok(());
    }

    let mut seeds = initial_seeds(config);
    // The start reports an unreadable directory.
    seeds.extend(super::rejoin::seeds(&config.node.data_dir).unwrap_or_default());
    let tls = NodeCertificate::load(config, althing_base::runtime::clock::now())?.tls;
    Ok(Box::pin(UpgradeCheck { name: config.node.name.clone(), dir, seeds, tls }.run()).await?)
}

fn initial_seeds(config: &Config) -> Vec<Seed> {
    let initial = config.cluster.initial_set().into_iter();
    initial.map(|node| Seed { name: node.name, address: node.address }).collect()
}

/// Starts the engine for PostgreSQL, if that is the store. The replica then stays empty.
async fn open_database(
    config: &Config,
    node: NodeId,
    fresh: ClusterId,
    replica: &EmbeddedReplica,
) -> anyhow::Result<Option<Arc<Database>>> {
    let Some(options) = config.storage.postgres() else { return Ok(None) };
    let dir = &config.node.data_dir;
    ensure!(
        !replica.has_unlogged_rows().await?,
        "{} has an embedded store, but storage.backend is \"postgres\". {MOVE}",
        dir.display()
    );
    let is_new = IdentityFile::open(&dir.join(CLUSTER_DIRECTORY))?.cluster().is_none();
    Ok(Some(Arc::new(Database::of_member(config, options, node, is_new.then_some(fresh))?)))
}

/// The metrics of this node's share of the load. They do not keep the node alive.
pub(crate) fn balance_metrics(node: &Arc<NodeContext>) -> anyhow::Result<BalanceCollector> {
    let node = Arc::downgrade(node);
    let read = move || {
        let Some(node) = node.upgrade() else { return BalanceReading::default() };
        let load = balance::latest_load::read(&node);
        BalanceReading { load, work_target: node.placement().work_share(node.node_id) }
    };
    Ok(BalanceCollector::new(Box::new(read))?)
}

/// The uploaded files, which a replica needs besides the rows.
pub(crate) struct Files(pub(crate) Weak<NodeContext>);

impl ReplicaData for Files {
    althing_engine::async_method!(
        fn lacks<'a>(&'a self) -> Option<String> {
            self.find_missing()
        }
    );
}

impl Files {
    fn find_missing(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => althing_upload::lacks(&node).await,
                None => Some("it stops".to_owned()),
            }
        })
    }
}

fn cluster_config(
    config: &Config,
    node: NodeId,
    fresh: ClusterId,
    tls: LinkTls,
) -> anyhow::Result<ClusterConfig> {
    let cluster = &config.cluster;
    let name = config.node.name.clone();
    let address = cluster
        .advertised(&name)
        .context("cluster.advertise: not set, and cluster.initial does not list this node")?;
    Ok(ClusterConfig {
        node,
        name,
        address,
        initial: initial_seeds(config),
        known: super::rejoin::seeds(&config.node.data_dir).context("node.data_dir cannot be read")?,
        dir: config.node.data_dir.join(CLUSTER_DIRECTORY),
        tls,
        groups: GroupTimes { heartbeat: cluster.heartbeat(), election: cluster.election() },
        lease: LeaseTimes { suspend: cluster.suspend(), close: cluster.close(), down: cluster.down() },
        limits: MemberLimits {
            remove_after: (cluster.remove_after_s > 0).then(|| Duration::from_secs(cluster.remove_after_s)),
            most: (cluster.max_members > 0).then_some(cluster.max_members),
            client_nodes: Some(Arc::new(cluster.clone())),
        },
        fresh,
    })
}
