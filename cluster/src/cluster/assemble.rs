//! Creates the parts of the cluster and connects them, when a node starts.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::external::SameStore;
use super::recovery::Recovery;
use super::{
    ClusterConfig, ClusterError, DiscoveryService, Hooks, LOG_CACHE_BYTES, Parts, founding, membership,
    quarantine, removed,
};
use crate::blocking;
use crate::boxed;
use crate::controller::{Controller, MembershipState, NodeParts};
use crate::disk::{Gate, SpaceLevel};
use crate::durable::create_private;
use crate::executor::{LaneService, TaskExecutor};
use crate::incidents::Incident;
use crate::lease::Lease;
use crate::link::hello::{ClusterId, Hello, VERSION_MAX, VERSION_MIN};
use crate::link::{LaneRuntimes, LinkLimits, LinkTimes, Links};
use crate::machine::BoundListener;
use crate::members::founder::Founder;
use crate::members::group::{Group as MemberGroup, GroupName};
use crate::members::{Bootstrap, BootstrapError, ClusterIdentity, Discovery, IdentityFile, NodeAddress};
use crate::node_id::Incarnation;
use crate::raft::group::GroupParts;
use crate::raft::service::{Deferred, Groups};
use crate::raft::state_machine::{RouteEvents, RouteSpool};
use crate::raft::stream::receiver::Receiver;
use crate::raft::yielding::{separate_leaders, yield_when_low};
use crate::raft::{
    GroupHandle, LogOptions, LogStore, Member, RaftGroup, RaftRoutes, RouteGroup, RouteStateMachine,
    StoreGroup, StoreMachine, StoreSpool, fatal, sole_voter,
};
use crate::store_log::Replica;
use crate::supervisor::restarting;
use crate::upkeep::first_links::FirstLinks;
use crate::upkeep::granting::Granting;
use crate::upkeep::holder::Holder;
use crate::upkeep::low_space::DiskReports;
use crate::upkeep::versions;

/// A cluster whose groups and background tasks are running.
pub(crate) struct Assembled {
    pub(super) parts: Parts,
    pub(super) controller: Arc<Controller>,
    pub(super) routes: Arc<RaftRoutes>,
    pub(super) events: RouteEvents,
    /// What the node is waiting for.
    pub(super) waiting: watch::Receiver<String>,
}

/// Opens files. This blocks, so it does not run on the workers of the runtime.
async fn open<T: Send + 'static>(
    what: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, ClusterError> {
    blocking::run(what).await.map_err(ClusterError::of)?.map_err(ClusterError::of)
}

fn log_options() -> LogOptions {
    LogOptions { cache_bytes: LOG_CACHE_BYTES, ..LogOptions::default() }
}

/// The logs and the state machines of both groups.
struct Storage {
    route_log: LogStore<RouteGroup>,
    route_machine: RouteStateMachine,
    store_log: LogStore<StoreGroup>,
    store_machine: StoreMachine,
}

/// Opens the storage of both groups, and performs a recovery that is recorded. `votes` is the gate of the logs: they write votes, and
/// the entries that a group has accepted, at a lower level than `store` itself needs.
async fn open_storage(
    config: &ClusterConfig,
    identity: &Arc<IdentityFile>,
    replica: Arc<dyn Replica>,
    votes: Gate,
) -> Result<Storage, ClusterError> {
    let dir = config.dir.join("routes");
    let gate = votes.clone();
    let (mut route_machine, mut route_log) =
        open(move || Ok((RouteStateMachine::open(&dir)?, LogStore::open(&dir, log_options(), gate)?)))
            .await?;
    route_machine.set_gate(votes.clone());

    let dir = config.dir.join("store");
    let mut store_machine = StoreMachine::open(replica, &dir).await.map_err(ClusterError::of)?;
    let options = LogOptions { uses_segments: true, ..log_options() };
    let store_log = LogStore::open_repairing(dir, options, votes, &mut store_machine);
    let mut store_log = store_log.await.map_err(ClusterError::of)?;

    let dir = config.dir.clone();
    if let Some(recovery) = open(move || Recovery::read(&dir)).await? {
        // A database names its cluster, and has the only copy of the rows.
        if let Some(cluster) = identity.cluster().filter(|cluster| !cluster.has_external_store()) {
            let identity = identity.clone();
            let cluster = cluster.recovered(config.fresh);
            open(move || identity.store(cluster)).await?;
        }
        let node = config.node;
        let member = Member { name: config.name.clone(), address: config.address.clone() };
        let routes =
            sole_voter::take_routes(&mut route_log, &mut route_machine, recovery.table(), node, &member);
        routes.await.map_err(ClusterError::of)?;
        sole_voter::take_store(&mut store_log, &mut store_machine, node, &member)
            .await
            .map_err(ClusterError::of)?;
        let dir = config.dir.clone();
        open(move || Recovery::finish(&dir)).await?;
        tracing::warn!("cluster recovered from this node: all other members are removed");
    }

    Ok(Storage { route_log, route_machine, store_log, store_machine })
}

/// Opens the logs and the store, and starts the groups and the background tasks.
pub(crate) async fn assemble(
    config: ClusterConfig,
    listener: BoundListener,
    executor: Arc<dyn TaskExecutor>,
    runtimes: LaneRuntimes,
    replica: Arc<dyn Replica>,
    hooks: Hooks,
) -> Result<Assembled, ClusterError> {
    let dir = config.dir.clone();
    open(move || quarantine::check(&dir)).await?;
    let has_rows = founding::prepare(&config.dir, &*replica).await?;
    let dirs = [config.dir.clone(), config.dir.join("routes"), config.dir.join("store")];
    let made = dirs.clone();
    open(move || made.iter().try_for_each(|dir| create_private(dir))).await?;
    let [dir, route_dir, store_dir] = dirs;
    let identity = open(move || IdentityFile::open(&dir)).await?;
    let identity = Arc::new(identity);
    let same_store = SameStore { file: identity.clone(), is_external: hooks.external.is_some() };
    identity.cluster().map_or(Ok(()), |cluster| same_store.check(cluster)).map_err(ClusterError::of)?;
    let own = identity.clone();
    let incarnation = open(move || own.next_incarnation()).await?;

    let listener = Links::adopt(listener).map_err(ClusterError::of)?;
    let hello = Hello {
        // The cluster ID is set when the node has found its cluster.
        cluster: ClusterId(0),
        node: config.node,
        name: config.name.clone(),
        incarnation,
        min: VERSION_MIN,
        max: VERSION_MAX,
    };
    let late = Arc::new(Deferred::<Groups>::default());
    let set = (LinkTimes::default(), LinkLimits::default());
    let links =
        Links::start(runtimes, hello, config.tls.clone(), set, listener, executor, Some(late.clone()));
    let links = Arc::new(links);
    let dir = config.dir.clone();
    let peers = links.clone();
    boxed::spawn(restarting("peer_versions", move || versions::remember(dir.clone(), peers.clone())));
    let lease = Lease::new(config.lease);

    let on_batch = |name: &'static str| {
        let hook = hooks.on_batch.clone();
        Box::new(move |commands: usize, took: Duration| hook(name, commands, took))
    };
    let granting = Arc::new(Deferred::<Arc<Granting>>::default());
    let member_requests = Arc::new(Deferred::<Arc<Controller>>::default());
    let disks = DiskReports { disk: replica.disk(), low: Arc::default() };
    let gate = |least| Gate::new(disks.disk.clone(), least);
    let routes_gate = gate(SpaceLevel::Routes);
    let store_gate = gate(SpaceLevel::Low);
    let Storage { route_log, mut route_machine, store_log, store_machine } =
        open_storage(&config, &identity, replica.clone(), routes_gate.clone()).await?;
    let table = route_machine.routes();
    let events = route_machine.events();
    if !store_log.has_segments() {
        links.supervisor().incidents().report(Incident::LogFormat, "", "");
    }
    let (route_group, route_service) = GroupHandle::start(GroupParts {
        links: links.clone(),
        start: incarnation,
        dir: route_dir,
        times: config.groups,
        log: route_log,
        machine: route_machine,
        applied: table.watch(),
        spool: RouteSpool,
        members: granting.clone(),
        on_batch: on_batch("routes"),
        gate: routes_gate,
    })
    .await
    .map_err(ClusterError::of)?;
    let staged = store_machine.staged_slot();
    let checkpoints = store_machine.checkpoints();
    let (store_group, store_service) = GroupHandle::start(GroupParts {
        links: links.clone(),
        start: incarnation,
        dir: store_dir,
        times: config.groups,
        log: store_log,
        applied: store_machine.applied(),
        machine: store_machine,
        spool: StoreSpool(replica.clone()),
        members: member_requests.clone(),
        on_batch: on_batch("store"),
        gate: store_gate.clone(),
    })
    .await
    .map_err(ClusterError::of)?;
    let receiver = Receiver::new(store_group.clone(), replica.clone(), staged, store_gate);
    let (founder, init) = founding::founder(has_rows, replica, store_group.clone(), identity.clone());
    let parts = Parts {
        links: links.clone(),
        table: table.clone(),
        route_group,
        store_group,
        first_links: Arc::new(FirstLinks::new(&config.address, links.clone(), table.clone(), lease.clone())),
        lease,
        init: Arc::new(init),
        dir: config.dir.clone(),
        identity: identity.clone(),
        recovering: watch::Sender::new(false),
        leaving: watch::Sender::new(false),
        low: disks.low.clone(),
        external: hooks.external.clone(),
    };
    let grants =
        Granting::new(parts.route_group.clone(), table.clone(), links.clone(), config.lease, hooks.on_down);
    let grants = Arc::new(grants);
    granting.set(grants.clone());
    let node = NodeParts {
        receiver: receiver.clone(),
        checkpoints,
        granting: grants.clone(),
        low: parts.low.clone(),
        links: links.clone(),
        table: table.clone(),
        routes: parts.route_group.clone(),
        store: parts.store_group.clone(),
        lease: parts.lease.clone(),
    };
    let controller = Arc::new(Controller::new(node, config.limits.clone(), config.groups.heartbeat));
    member_requests.set(controller.clone());
    let waiting = background(
        &config,
        (&parts, controller.clone()),
        (disks, identity, founder),
        incarnation,
        grants,
        |discovery| {
            late.set(Groups { routes: route_service, store: store_service, receiver, members: discovery });
        },
    );
    let proposer = parts.route_group.proposer.clone();
    let barrier = parts.route_group.barrier.clone();
    let routes = Arc::new(RaftRoutes::new(links, table, proposer, barrier));
    Ok(Assembled { parts, controller, routes, events, waiting })
}

/// Starts the background tasks: finding a cluster, leases, and changes of the members.
fn background(
    config: &ClusterConfig,
    (parts, controller): (&Parts, Arc<Controller>),
    (disk, identity, founder): (DiskReports, Arc<IdentityFile>, Founder),
    incarnation: Incarnation,
    grants: Arc<Granting>,
    serve_discovery: impl FnOnce(Arc<dyn LaneService>),
) -> watch::Receiver<String> {
    let Parts { links, table, route_group, store_group, lease, leaving, external, .. } = parts.clone();
    let node = config.node;
    let supervisor = links.supervisor().clone();
    boxed::spawn(supervisor.finite("routes_disk", yield_when_low(route_group.clone(), node, disk.clone())));
    boxed::spawn(supervisor.finite("store_disk", yield_when_low(store_group.clone(), node, disk.clone())));
    // With an external store, the leader of `store` has no work to spread.
    if external.is_none() {
        let members = controller.clone();
        let separating =
            separate_leaders(route_group.clone(), store_group.clone(), disk.clone(), move || members.state());
        boxed::spawn(supervisor.finite("leader_separation", separating));
    }

    let groups: Vec<Arc<dyn MemberGroup>> = vec![
        Arc::new(RaftGroup::new(route_group.raft.clone(), GroupName::Routes)),
        Arc::new(RaftGroup::new(store_group.raft.clone(), GroupName::Store)),
    ];
    let removed = removed::RemovedNodes { table: table.clone(), proposer: route_group.proposer.clone() };
    serve_discovery(Arc::new(DiscoveryService(Discovery {
        node: config.node,
        name: config.name.clone(),
        incarnation,
        identity: identity.clone(),
        has_rows: parts.init.has_rows(),
        groups: groups.clone(),
        removed: Arc::new(removed),
        silence: config.lease.down,
        most: config.limits.most,
    })));

    let status = watch::Sender::new("the cluster".to_owned());
    let waiting = status.subscribe();
    let stopped = (fatal::stopped(route_group.raft.clone()), fatal::stopped(store_group.raft.clone()));
    let losses = (route_group.loss.clone(), store_group.loss.clone());
    let failing = supervisor.clone();
    boxed::spawn(supervisor.critical("raft_failure", async move {
        let (routes, store) = stopped;
        let error = tokio::select! {
            why = routes => why,
            why = store => why,
            why = losses.0.wait() => why,
            why = losses.1.wait() => why,
        };
        tracing::error!(%error, "a raft group has failed: this node is shutting down");
        failing.fail(error);
    }));

    boxed::spawn(supervisor.finite("quarantine", quarantine::watch(parts.clone(), controller.clone())));
    let bootstrap = Bootstrap {
        own: NodeAddress { node: config.node, name: config.name.clone(), address: config.address.clone() },
        incarnation,
        initial: config.initial.clone(),
        known: config.known.clone(),
        groups,
        identity: Arc::new(SameStore { file: identity.clone(), is_external: external.is_some() }),
        asker: links.clone(),
        fresh: config.fresh,
        status,
    };

    let mut applied = table.watch();
    let peers = links.clone();
    boxed::spawn(supervisor.finite("applied_index", async move {
        loop {
            peers.set_applied(*applied.borrow_and_update());
            if applied.changed().await.is_err() {
                return;
            }
        }
    }));

    let holder = Holder {
        routes: route_group,
        table,
        links,
        lease: lease.clone(),
        first_links: parts.first_links.clone(),
        granting: grants.clone(),
        identity,
        dir: config.dir.clone(),
        disk,
        external,
    };
    boxed::spawn(supervisor.clone().finite("membership", async move {
        let bootstrapped = match founder.bootstrap(&bootstrap).await {
            Ok(bootstrapped) => bootstrapped,
            Err(BootstrapError::Removed) => return controller.advance_to(MembershipState::Returning),
            // The node stops, and has ended its groups itself.
            Err(BootstrapError::Group(_)) if *leaving.borrow() => return,
            Err(error) => {
                tracing::error!(%error, "cannot join or bootstrap the cluster: this node is shutting down");
                return supervisor.fail(error.to_string());
            }
        };

        boxed::spawn(supervisor.critical("controller", controller.clone().run()));
        if bootstrap.initial.iter().all(|seed| seed.name == bootstrap.own.name) {
            let own = controller.clone();
            boxed::spawn(restarting("seed_warning", move || membership::warn_of_founding_again(own.clone())));
        }
        boxed::spawn(supervisor.critical("lease_grants", grants.run()));
        let mut leaving = leaving.subscribe();
        let holding = supervisor.critical("lease_holder", holder.run(incarnation));
        boxed::spawn(supervisor.finite("lease", async move {
            tokio::select! {
                () = holding => {}
                _ = leaving.wait_for(|leaving| *leaving) => {}
            }
        }));

        if let Err(error) =
            membership::watch_membership(&bootstrap, bootstrapped, (&controller, &lease)).await
        {
            tracing::error!(%error, "the cluster has rejected this node, which is shutting down");
            supervisor.fail(error.to_string());
        }
    }));
    waiting
}
