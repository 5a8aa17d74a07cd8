//! The process of a node: drives the cluster as `server/node` does.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use simulated_cluster::cluster::{Cluster, ClusterConfig, Hooks};
use simulated_cluster::controller::{MemberLimits, MemberReply, MemberRequest, MembershipState, ReplicaData};
use simulated_cluster::lease::{LeaseState, LeaseTimes};
use simulated_cluster::link::LinkTls;
use simulated_cluster::link::hello::ClusterId;
use simulated_cluster::members::Seed;
use simulated_cluster::raft::GroupTimes;
use simulated_cluster::routes::{NodeState, RouteEvent};
use tokio::net::{self, TcpListener};
use tokio::time::{sleep, timeout};
use tokio::world::{self, Process};
use tracing::info;

use crate::clients;
use crate::host::{self, Host, Site};
use crate::invariants::{down_serves_nobody, drain_leaves_majority, tasks_in_order};
use crate::store::Store;

/// The defaults of the configuration.
pub(crate) const LEASE: LeaseTimes = LeaseTimes {
    suspend: Duration::from_secs(3),
    close: Duration::from_secs(8),
    down: Duration::from_secs(12),
};
const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(500);
const PERMISSION_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// Why a process ends by itself.
#[derive(Debug)]
pub(crate) enum Exit {
    Failed(String),
    Removed,
    Returning,
}

/// How far a process has got with its stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Serving,
    /// It hands its sessions over.
    Permitted,
    /// It has no sessions any more.
    Stopping,
}

pub(crate) struct Server {
    pub(crate) cluster: Cluster,
    pub(crate) process: Process,
    pub(crate) name: String,
    pub(crate) store: Store,
    pub(crate) stage: Cell<Stage>,
    pub(crate) has_served: Cell<bool>,
}

/// There are no uploaded files.
struct NoFiles;

#[async_trait]
impl ReplicaData for NoFiles {
    async fn lacks(&self) -> Option<String> {
        None
    }
}

fn config(host: &Host, site: &Site) -> ClusterConfig {
    let seed = |number| Seed { name: host::name(number), address: net::address(number).to_string() };
    ClusterConfig {
        node: host.id.get(),
        name: host.name.clone(),
        address: seed(host.number).address,
        initial: (0..site.initial.get()).map(seed).collect(),
        known: (0..site.hosts.len()).map(seed).collect(),
        dir: host.dir.clone(),
        tls: LinkTls,
        groups: GroupTimes::default(),
        lease: LEASE,
        limits: MemberLimits { remove_after: Some(site.remove_after), ..MemberLimits::default() },
        fresh: ClusterId(world::random().into()),
    }
}

pub(crate) async fn run(host: &Host, site: &Rc<Site>) -> Exit {
    let listener = TcpListener::bind(net::address(host.number)).await.unwrap();
    let hooks = Hooks {
        on_batch: Arc::new(|_, _, _| {}),
        on_down: Box::new(|node| info!("{node} is declared down")),
        external: None,
    };
    let (tasks, store) = (Arc::new(tasks_in_order::Receiver::default()), host.store.clone());
    let cluster =
        match Cluster::start(config(host, site), listener, tasks, Arc::new(store.clone()), hooks).await {
            Ok(cluster) => cluster,
            Err(error) => return Exit::Failed(error.to_string()),
        };
    cluster.set_replica_data(Arc::new(NoFiles));
    let (process, name, mut failure) = (Process::current(), host.name.clone(), cluster.failure());
    let server = Rc::new(Server {
        cluster,
        process,
        name,
        store,
        stage: Stage::Serving.into(),
        has_served: false.into(),
    });
    host.server.replace(Some(server.clone()));
    tokio::spawn(server.clone().follow_events(site.clone()));
    tokio::spawn(server.clone().follow_lease());
    tokio::spawn(server.clone().init());
    clients::start(&server, site.client_pause);
    tokio::select! {
        Ok(why) = failure.wait_for(Option::is_some) => Exit::Failed(why.clone().unwrap()),
        exit = server.follow_membership() => exit,
    }
}

impl Server {
    pub(crate) fn is_serving(&self) -> bool {
        self.stage.get() < Stage::Stopping && self.process.enter(|| self.cluster.lease().holds())
    }

    /// Runs `work` in this process. Returns `None` if the process ends first.
    pub(crate) async fn call<T: 'static>(
        self: &Rc<Self>,
        work: impl AsyncFnOnce(&Server) -> T + 'static,
    ) -> Option<T> {
        let server = self.clone();
        self.process.spawn(async move { work(&server).await }).await.ok()
    }

    /// `althing drain`. Returns `false` if there is no permission within `patience`.
    pub(crate) async fn drain(&self, site: &Site, patience: Duration, handover: Duration) -> bool {
        let (cluster, until) = (&self.cluster, world::now() + patience);
        let request = loop {
            let request = MemberRequest::Leave(cluster.links().incarnation());
            let question = drain_leaves_majority::Question::new(self, site);
            let reply = cluster.request(request).await;
            let may_stop = match reply {
                MemberReply::Done | MemberReply::AllStop => true,
                MemberReply::NoLeader(_) => {
                    cluster.lease().state() == LeaseState::Lost && cluster.may_stop_alone()
                }
                _ => false,
            };
            if may_stop {
                info!("the drain begins: {reply:?}");
                question.permitted(self, site, &reply);
                break request;
            }
            if world::now() > until {
                info!("the drain is given up: {reply:?}");
                return false;
            }
            sleep(COMMAND_RETRY_DELAY).await;
        };
        self.stage.set(self.stage.get().max(Stage::Permitted));
        let renewing = async {
            loop {
                sleep(PERMISSION_RENEWAL_INTERVAL).await;
                cluster.request(request).await;
            }
        };
        let draining = async {
            let _is_complete = timeout(handover, cluster.lease().lost()).await;
            self.stage.set(Stage::Stopping);
            cluster.end_incarnation().await;
        };
        tokio::select! {
            () = renewing => {}
            () = draining => {}
        }
        true
    }

    /// SIGTERM.
    pub(crate) async fn stop(&self) {
        self.stage.set(Stage::Stopping);
        self.cluster.stop().await;
    }

    async fn init(self: Rc<Self>) {
        while self.cluster.was_single_server() && self.cluster.init().await.is_err() {
            sleep(COMMAND_RETRY_DELAY).await;
        }
    }

    async fn follow_membership(&self) -> Exit {
        let mut states = self.cluster.membership_state();
        if *states.wait_for(|state| *state != MembershipState::Member).await.unwrap()
            == MembershipState::Returning
        {
            return Exit::Returning;
        }
        self.stage.set(Stage::Stopping);
        self.cluster.end_incarnation().await;
        match *states.wait_for(|state| *state >= MembershipState::Removed).await.unwrap() {
            MembershipState::Returning => Exit::Returning,
            _ => Exit::Removed,
        }
    }

    async fn follow_events(self: Rc<Self>, site: Rc<Site>) {
        let mut events = self.cluster.events().unwrap();
        while let Some(event) = events.next().await {
            let RouteEvent::Ended(ended) = event else { continue };
            let Some(state) = self.cluster.routes().node_state(ended.node) else { continue };
            down_serves_nobody::declared(&site, ended.node, state);
            if matches!(state, NodeState::Down(_)) {
                self.cluster.redial(ended.node);
            }
        }
    }

    async fn follow_lease(self: Rc<Self>) {
        let mut states = self.cluster.lease().changes();
        while states.changed().await.is_ok() {
            let state = *states.borrow();
            self.has_served.set(self.has_served.get() || state == LeaseState::Serving);
            info!(incarnation = self.cluster.links().incarnation().0, "the lease is {state:?}");
        }
    }
}
