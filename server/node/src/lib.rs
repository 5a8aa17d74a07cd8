//! Builds and stops a whole node from its configuration. A node is a value, so several can run in one process.
//!
//! Such nodes share the time of day, the log, the counters of unreadable XML, panics and dropped log lines, and the one-time
//! warning about a missing PROXY header. Buffers and the login throttle are per thread.

pub mod allocations;
mod awaited_restore;
mod background;
mod builder;
pub mod cluster;
pub mod drain;
mod memory_limit;
pub mod offline;
mod parts;
pub mod probes;
mod recovery;
mod rejoin;
mod stop;
mod storage_format;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod ticks;
mod withdrawal;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use actix_rt::Arbiter;
use anyhow::Context;
use parking_lot::Mutex;
use prometheus::Registry as MetricsRegistry;
use tracing::info;

use althing_admin::cached_tables::TABLES;
use althing_admin::control::members::Members;
use althing_admin::control::port::AdminPort;
use althing_admin::control::{AdminBackend, AdminSocket, NodeAdmin, status};
use althing_admin::drain::{Drain, DrainStage};
use althing_admin::operations::Operations;
use althing_admin::reload::{Reloader, Source, warn_about_settings};
use althing_base::config::{Backend, Config};
use althing_base::metrics::{DatabaseCollector, Listener, NodeMetrics};
use althing_base::runtime::workers::Workers;
use althing_cluster::cluster::Cluster;
use althing_cluster::durable::create_private;
use althing_cluster::node_id::NodeId;
use althing_engine::assembly::{NodeParts, workers};
use althing_engine::core::context::NodeContext;
use althing_engine::core::module::Module;
use althing_engine::core::priority::WorkPriority;
use althing_engine::routing::servers::senders;
use althing_engine::session::node_loss;
use althing_engine::session::stream::records;
use althing_engine::session::transfer::handoff;
use althing_net::{last_logins, listener};
use althing_services::acme;
use althing_services::backup::{awaited, stopping};
use althing_services::certificates::{AdminTls, renewal};
use althing_services::clock::{self, Clock};
use althing_services::database::Database;
use althing_services::health::Health;
use althing_services::identity::Identity;
use althing_storage::StorageError;

use background::TaskGroup;
pub use builder::NodeBuilder;
use parts::{CoreServices, load_tls};
use probes::ProbeServer;

/// How long the start of a node waits for the secret of message ids. A node whose cluster has no majority starts all the same.
const MAX_SECRET_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Adds the runtime state of this crate and those below it to a node.
fn add_state(context: &mut NodeContext) -> anyhow::Result<()> {
    context.add_state(cluster::balance::latest_load::LatestLoad::default());
    althing_admin::add_state(context)
}

/// One running node.
pub struct Node {
    context: Arc<NodeContext>,
    /// The API and ad-hoc commands find them for as long as the node exists.
    _operations: Arc<Operations>,
    health: Arc<Health>,
    /// Answers probes until the last session has ended.
    http: ProbeServer,
    /// `None` if the store is in memory, because the node has no data directory then.
    admin: Option<AdminListeners>,
    /// `None` if the node is not part of a cluster.
    cluster: Option<Arc<Cluster>>,
    /// `None` unless the store is PostgreSQL.
    database: Option<Arc<Database>>,
    arbiters: Mutex<Vec<Arbiter>>,
    /// The tasks that accept connections.
    listeners: TaskGroup,
    /// The tasks that end with the service of the node.
    tasks: TaskGroup,
    /// The tasks behind the probes and the status, which continue after a drain.
    ticks: TaskGroup,
    drain: Drain,
    /// `None` if the source of the configuration is not known.
    reloader: Option<Arc<Reloader>>,
}

/// The listeners for commands. Dropping them closes their connections.
struct AdminListeners {
    _socket: AdminSocket,
    /// `None` if the node is not part of a cluster.
    _port: Option<AdminPort>,
}

impl Node {
    /// Starts a node and returns when its listeners are open.
    ///
    /// # Errors
    /// A file cannot be read, the store cannot be opened, or a port is in use. The text is written for the operator.
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        Self::builder(config).start().await
    }

    /// Prepares a node that can have modules from other crates.
    pub fn builder(config: Config) -> NodeBuilder {
        NodeBuilder::new(config)
    }

    async fn launch(
        config: Config,
        source: Option<Source>,
        modules: &'static [&'static dyn Module],
    ) -> anyhow::Result<Self> {
        let time = Clock::load(&config);
        let registry = MetricsRegistry::new();
        let metrics = NodeMetrics::register(&registry, &config.node.name)?;
        let health = Health::new(althing_base::runtime::clock::now);
        let http_listener = TcpListener::bind(config.listen.http)
            .with_context(|| format!("listen.http: cannot listen on {}", config.listen.http))?;
        let metrics_registry = registry.clone();
        let http = probes::serve(http_listener, &config, registry, Arc::clone(&health))?;

        warn_about_settings(&config);
        althing_services::sites::check(&config, source.as_ref().map(|source| source.file.as_path()))?;
        let copies = acme::Copies::load(&config);
        let tls = load_tls(&config, &copies, &metrics, &health)?;
        cluster::check_upgrade(&config).await?;
        if config.storage.backend != Backend::Memory {
            let dir = &config.node.data_dir;
            create_private(dir)
                .with_context(|| format!("node.data_dir: {} cannot be created", dir.display()))?;
        }
        rejoin::discard_if_marked(&config)?;
        recovery::prepare(&config)?;
        let identity = Identity::load_or_create(&config)?;
        let node_id = NodeId::new(identity.node_id);
        let CoreServices { storage, database, executor, routes, lease, links, runtime, part } =
            CoreServices::open(&config, node_id, &metrics_registry).await?;
        let mut context = NodeContext::new(NodeParts {
            config,
            node_id,
            storage: storage.metered(Arc::new(metrics.clone())),
            routes,
            lease,
            links,
            runtime,
            metrics,
            decoy_secret: identity.decoy_secret,
            tls,
            modules,
        })?;
        add_state(&mut context)?;
        time.install(&mut context);
        let context = Arc::new(context);
        context.offer(Clone::clone(&*context.stream_config()));
        for table in TABLES.0 {
            table.mark_unknown(&context);
        }
        executor.set_node(&context);
        let [mut tasks, mut listeners, mut ticks] = [(); 3].map(|()| TaskGroup::new(&context));
        tasks.critical("lease_loss", node_loss::watch);
        tasks.restarting("orphaned_routes", handoff::watch);
        health.add_condition("storage", {
            let storage = context.storage.clone();
            move || match storage.engine.failure() {
                Some(error) => Err(error.to_string()),
                None if storage.engine.is_restoring() => Err(StorageError::Restoring.to_string()),
                None => Ok(()),
            }
        });
        if let Some(database) = &database {
            metrics_registry.register(Box::new(DatabaseCollector::new(database.engine())?))?;
            start_database(database, &context, &health, &mut tasks);
        }

        if let Some(part) = &part {
            health.add_condition("cluster", {
                let cluster = Arc::clone(&part.cluster);
                move || cluster.waiting_for().map_or(Ok(()), |what| Err(format!("waits for {what}")))
            });
            health.add_condition("links", {
                let cluster = Arc::clone(&part.cluster);
                move || cluster.missing_links().map_or(Ok(()), |links| Err(format!("waiting for {links}")))
            });
            if database.is_none() {
                start_copies(&part.cluster, &health, &mut ticks);
            }
            part.cluster.set_replica_data(Arc::new(cluster::Files(Arc::downgrade(&context))));
            metrics_registry.register(Box::new(cluster::balance_metrics(&context)?))?;
            tasks.finite("route_events", cluster::follow(Arc::clone(&context), Arc::clone(&part.cluster)));
            let [lease, changes, waiting] = [(); 3].map(|()| Arc::clone(&part.cluster));
            let [pauses, moves, expiry] = [(); 3].map(|()| part.metrics.clone());
            tasks.restarting("lease_log", move |node| {
                cluster::follow_standing(lease.clone(), pauses.clone(), move || log_serving(&node))
            });
            tasks.restarting("cluster_log", move |_| cluster::log_changes(changes.clone()));
            if let Some(engine) = context.storage.engine.postgres().cloned() {
                let cluster = Arc::clone(&part.cluster);
                tasks.restarting("withdrawal", move |node| {
                    withdrawal::run(node, cluster.clone(), engine.clone())
                });
            }
            tasks.restarting("relays", althing_net::relay::watch_peers);
            tasks.restarting("balance", move |node| cluster::balance::run(node, moves.clone()));
            tasks.restarting("startup_log", move |_| cluster::log_waiting(waiting.clone()));
            let certificate = part.certificate.clone();
            tasks.restarting("node_certificate", move |node| {
                renewal::follow_node_certificate(node, certificate.clone(), expiry.clone())
            });
        }
        start_clock(&context, part.as_ref().map(|part| Arc::clone(&part.cluster)), &health, &mut tasks);
        let arbiters = start_workers(&context.config(), &health);
        let spread = Workers::new(arbiters.iter().map(Arbiter::handle));
        context.workers.get_or_init(|| spread.clone());
        let config = context.config();
        let listen = &config.listen;
        // Before the first client, if the store answers soon: a message that a client repeats after a resumption needs the id of the
        // first attempt, which may have been on another node.
        let learner = Arc::clone(&context);
        let mut learning = Box::pin(async move {
            records::learn_secret(Arc::clone(&learner)).await;
            learner.share_salts();
        });
        // A former single server has no store until `althing cluster init`, which needs the admin socket.
        let awaits_init = part.as_ref().is_some_and(|part| part.cluster.was_single_server());
        if awaits_init || !is_learned_soon(&mut learning, database.as_deref()).await {
            tasks.finite("stream_secret", learning);
        } else {
            // If this fails, the tables' own tasks retry it, and end the sessions that banned addresses have begun meanwhile.
            let _in_time = tokio::time::timeout(MAX_SECRET_WAIT, Box::pin(TABLES.reload(&context))).await;
        }
        start_tables(&context, &health, &mut tasks);
        awaited_restore::start(&context, &health, &mut tasks);
        tasks.restarting("last_logins", last_logins::run);
        let drain = Drain::default();
        let members = Members {
            cluster: part.as_ref().map(|part| Arc::clone(&part.cluster)),
            database: database.clone(),
            drain: drain.clone(),
        };
        let operations = operations_of(&context, members).publish();
        let for_servers = |addresses: &[SocketAddr]| {
            if config.federation.enabled { addresses.to_vec() } else { Vec::new() }
        };
        let for_authority = if config.acme.enabled { config.acme.listen.clone() } else { Vec::new() };
        let for_transfers = if config.proxy65.enabled { config.proxy65.listen.clone() } else { Vec::new() };
        for (kind, key, addresses) in [
            (Listener::C2s, "listen.c2s", &listen.c2s),
            (Listener::C2sTls, "listen.c2s_tls", &listen.c2s_tls),
            (Listener::Web, "listen.web", &listen.web),
            (Listener::WebTls, "listen.web_tls", &listen.web_tls),
            (Listener::Api, "listen.api", &listen.api),
            (Listener::ApiTls, "listen.api_tls", &listen.api_tls),
            (Listener::Component, "components.listen", &context.config().components.listen),
            (Listener::ComponentTls, "components.listen_tls", &context.config().components.listen_tls),
            (Listener::Server, "federation.listen", &for_servers(&config.federation.listen)),
            (Listener::ServerTls, "federation.listen_tls", &for_servers(&config.federation.listen_tls)),
            (Listener::Acme, "acme.listen", &for_authority),
            (Listener::Proxy65, "proxy65.listen", &for_transfers),
        ] {
            for address in addresses {
                let listener = listener::bind(*address, addresses).with_context(|| {
                    let cure = if kind == Listener::Acme { acme::LISTEN_CURE } else { "" };
                    format!("{key}: cannot listen on {address}{cure}")
                })?;
                let workers = spread.clone();
                listeners.critical(key, |node| async move {
                    if kind != Listener::Acme {
                        listener::close_until(&listener, awaited::serving(&node)).await;
                    }
                    listener::accept(node, listener, kind, workers).await;
                });
            }
        }
        ticks.critical("liveness", |node| ticks::tick(Arc::clone(&health), node));
        ticks.restarting("memory_limit", ticks::watch_memory_limit);
        let stages = drain.clone();
        ticks.restarting("drained_backup", move |node| drain::answer_backup_requests(node, stages.clone()));
        let probed = Arc::clone(&health);
        tasks.restarting("certificate", move |node| renewal::follow_client_certificate(node, probed.clone()));
        if config.acme.enabled {
            let health = Arc::clone(&health);
            let mut loaded = Some(copies);
            tasks.restarting("acme", move |node| {
                let copies = loaded.take().unwrap_or_else(|| acme::Copies::load(&node.config()));
                acme::run(node, Arc::clone(&health), copies)
            });
        }
        tasks.start_housekeeping();
        let reloader = source
            .map(|source| Reloader::new(Arc::clone(&context), Arc::clone(&health), source))
            .map(Arc::new);
        let admin_tls = part.as_ref().map(|part| part.certificate.admin.clone());
        let admin = open_admin(&operations, reloader.clone(), admin_tls)?;
        // Last, so that the earlier release can still open the store after a failed start.
        tasks.restarting("storage_format", storage_format::switch_after_upgrade);
        health.set_started();
        health.set_listening(true);
        if part.is_none() && database.is_none() {
            log_serving(&context);
        }
        drop(config);
        Ok(Node {
            context,
            _operations: operations,
            health,
            http,
            admin,
            cluster: part.map(|part| part.cluster),
            database,
            arbiters: Mutex::new(arbiters),
            listeners,
            tasks,
            ticks,
            drain,
            reloader,
        })
    }

    /// The state that all parts of the node share.
    pub fn context(&self) -> &Arc<NodeContext> {
        &self.context
    }

    /// Reads the configuration again if its source is known. The result is in the log and the metrics.
    pub async fn reload(&self) {
        if let Some(reloader) = &self.reloader {
            reloader.reload_on_signal().await;
        }
    }

    /// Returns the reason if this process can never serve again: its store has failed or belongs to another server now, it cannot
    /// take part in its cluster any more, or a critical task has failed.
    pub async fn failed(&self) -> String {
        let mut failure = self.context.links.supervisor().failure();
        let reported = async { failure.wait_for(Option::is_some).await.ok()?.clone() };
        let replaced = async {
            match &self.database {
                Some(database) => database.replaced().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(reason) = reported => reason,
            reason = replaced => reason,
            reason = stop::store_failure(&self.context) => reason,
        }
    }

    /// Stops the node in order: it accepts no new connections, ends each stream with `system-shutdown`, and flushes and closes
    /// the store. `reason` is logged.
    ///
    /// # Errors
    /// The store could not be closed in order.
    pub async fn stop(mut self, reason: &str) -> anyhow::Result<()> {
        self.refuse_clients();
        info!(reason, sessions = self.context.sessions.len(), "node is stopping");
        self.admin = None;
        self.ticks.abort();
        if self.drain.stage() != DrainStage::Drained {
            self.end_service().await;
        }
        if stopping::needs_last_point(&self.context) {
            // The writer's calls are not `Send`, so they get a task. A panic is in the log.
            let _ = actix_rt::spawn(Box::pin(stopping::write_last_point(Arc::clone(&self.context)))).await;
        }
        if let Some(cluster) = &self.cluster {
            cluster.stop().await;
        }
        // Last: until here, `/readyz` explains why the node accepts no clients.
        self.http.stop().await;
        self.context.storage.close().await.context("the store could not be closed cleanly")?;
        info!("node has stopped");
        Ok(())
    }

    /// Accepts no more connections and logins. The sessions continue.
    fn refuse_clients(&self) {
        // First, so that a login in progress either sees this flag or is in the list of sessions.
        self.context.stopping.send_replace(true);
        self.health.set_draining();
        self.listeners.abort();
    }

    /// Transfers or ends the sessions, and ends all other work for clients.
    async fn end_service(&self) {
        self.tasks.abort();
        let ended = async {
            stop::end_sessions(&self.context).await;
            self.context.records.close(&self.context).await;
        };
        tokio::select! {
            () = ended => {}
            () = stop::lost_majority(self.cluster.as_deref()) => stop::close_connections(&self.context).await,
        }
        stop::wait_for_sockets(&self.context).await;
        stop::wait_for_background_jobs(&self.context).await;
        senders::stop(&self.context).await;
        let arbiters = std::mem::take(&mut *self.arbiters.lock());
        for arbiter in &arbiters {
            arbiter.stop();
        }
        for arbiter in arbiters {
            // Its thread ends when its tasks are dropped.
            let _ = tokio::task::spawn_blocking(move || arbiter.join()).await;
        }
        if self.cluster.is_some() {
            stop::wait_for_tasks(&self.context).await;
        }
    }
}

/// Starts the threads for connections, sessions and rooms.
fn start_workers(config: &Config, health: &Arc<Health>) -> Vec<Arbiter> {
    let arbiters: Vec<Arbiter> = (0..workers(config)).map(|_| Arbiter::new()).collect();
    let priority = WorkPriority::of(config);
    for arbiter in &arbiters {
        let health = Arc::clone(health);
        arbiter.spawn_fn(move || {
            priority.apply();
            health.watch_this_worker();
        });
    }
    arbiters
}

/// Makes readiness depend on the database, and starts its task. A node of a cluster prepares it when it has found the cluster.
fn start_database(
    database: &Arc<Database>,
    context: &Arc<NodeContext>,
    health: &Health,
    tasks: &mut TaskGroup,
) {
    let probed = Arc::clone(database);
    let database = Arc::clone(database);
    let node = Arc::downgrade(context);
    health.add_condition("database", move || match probed.problem() {
        Some(problem) => Err(problem),
        // The start has not waited for it if the database was away.
        None if node.upgrade().is_some_and(|node| node.stream_secret.get().is_none()) => {
            Err("the message id secret has not been loaded yet".to_owned())
        }
        None => Ok(()),
    });
    tasks.critical("database", |context| async move {
        if !context.config().cluster.enabled {
            database.prepare_single().await;
            log_serving(&context);
        }
        database.follow_losses(&context).await;
    });
}

/// Starts the task that follows the copies of the store. A replica is not ready until it has caught up, so that a rollout waits for it.
fn start_copies(cluster: &Arc<Cluster>, health: &Health, tasks: &mut TaskGroup) {
    let probed = Arc::clone(cluster);
    health.add_condition("copy", move || match probed.is_catching_up() {
        true => Err("this node's copy of the store is not current yet".to_owned()),
        false => Ok(()),
    });
    let cluster = Arc::clone(cluster);
    tasks.restarting("copies", move |_| {
        let cluster = Arc::clone(&cluster);
        async move { cluster.follow_copies().await }
    });
}

/// Starts the task that keeps the time. A member is not ready until it has compared clocks, or it could stamp messages wrongly.
fn start_clock(
    context: &Arc<NodeContext>,
    cluster: Option<Arc<Cluster>>,
    health: &Health,
    tasks: &mut TaskGroup,
) {
    if cluster.is_some() {
        let node = Arc::downgrade(context);
        health.add_condition("clock", move || match node.upgrade() {
            Some(node) if node.lease.holds() && !clock::is_checked(&node) => {
                Err("the clock has not been compared with the cluster's yet".to_owned())
            }
            _ => Ok(()),
        });
    }
    tasks.restarting("clock", move |node| clock::run(node, cluster.clone()));
}

/// Starts the tasks that reload the cached tables, and makes readiness depend on the tables that ask for it.
fn start_tables(context: &Arc<NodeContext>, health: &Health, tasks: &mut TaskGroup) {
    for &table in TABLES.0 {
        tasks.restarting(table.name, move |node| table.follow(node));
        let Some(reason) = table.unready_reason else { continue };
        let node = Arc::downgrade(context);
        health.add_condition(table.name, move || match node.upgrade() {
            // Without a lease, another condition names the cause.
            Some(node) if node.lease.holds() && !table.is_known(&node) => Err(reason.to_owned()),
            _ => Ok(()),
        });
    }
    tasks.restarting("restored_tables", |node| TABLES.follow_restores(node));
}

/// Waits for the secret of message ids, unless the database cannot be used: commands then need the admin socket.
async fn is_learned_soon(learning: impl Future<Output = ()>, database: Option<&Database>) -> bool {
    let hindered = async {
        match database {
            Some(database) => database.has_obstacle().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        learned = tokio::time::timeout(MAX_SECRET_WAIT, learning) => learned.is_ok(),
        () = hindered => false,
    }
}

fn log_serving(context: &NodeContext) {
    let config = context.config();
    info!(node = %config.node.name, domains = ?config.xmpp.domains, "node serves");
}

fn operations_of(context: &Arc<NodeContext>, members: Members) -> Operations {
    let status = match &members.cluster {
        Some(cluster) => cluster::source(cluster, context),
        None => status::single(context),
    };
    let status = match members.database.clone() {
        Some(database) => status::with_database(status, database),
        None => status,
    };
    Operations { node: Arc::clone(context), status: status::with_store(status, context), members }
}

/// Opens the admin socket and the admin port. A node without a data directory has neither.
fn open_admin(
    operations: &Operations,
    reloader: Option<Arc<Reloader>>,
    tls: Option<AdminTls>,
) -> anyhow::Result<Option<AdminListeners>> {
    let Operations { node: context, status, members } = operations.clone();
    if context.config().storage.backend == Backend::Memory {
        return Ok(None);
    }
    althing_admin::control::recovery::record(operations);
    let backend = NodeAdmin::new(Arc::clone(&context), status, reloader).with_members(members);
    let (backend, config): (Arc<dyn AdminBackend>, _) = (Arc::new(backend), context.config());
    let socket = AdminSocket::open(&config.node.data_dir, Arc::clone(&backend), context.links.supervisor())?;
    let port = tls.map(|tls| AdminPort::open(&config.listen.admin, tls, backend, &context));
    Ok(Some(AdminListeners { _socket: socket, _port: port.transpose()? }))
}
