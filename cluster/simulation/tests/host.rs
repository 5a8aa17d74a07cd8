//! The machines of a run, with their disks and with a supervisor that starts their processes.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use simulated_cluster::node_id::NodeId;
use tokio::sync::RwLock;
use tokio::time::sleep;
use tokio::world::{self, Process};
use tracing::info;

use crate::invariants::{self, no_unexplained_exit};
use crate::server::{self, Exit, Server};
use crate::store::{Rows, Store};

/// Interval at which processes are started, and invariants and conditions are checked.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// The longest flush of a good disk.
pub(crate) const FLUSH_TIME: Duration = Duration::from_millis(4);

pub(crate) fn name(host: usize) -> String {
    format!("node-{host}")
}

/// The operator's plan for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    Off,
    Member,
    /// It runs until its removal is complete.
    Leaving,
}

pub(crate) struct Host {
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) store: Store,
    pub(crate) id: Cell<NodeId>,
    pub(crate) plan: Cell<Plan>,
    pub(crate) has_old_disk: Cell<bool>,
    pub(crate) process: Cell<Option<Process>>,
    pub(crate) server: RefCell<Option<Rc<Server>>>,
    /// The time at which its last process has ended, and the earliest one for the next start.
    pub(crate) stopped_at: Cell<Duration>,
    off_until: Cell<Duration>,
    exit: Cell<Option<Exit>>,
    drift_ppm: i64,
}

impl Host {
    pub(crate) fn new(number: usize, dir: PathBuf, drift_ppm: i64) -> Self {
        Host {
            number,
            name: name(number),
            dir,
            store: Store::default(),
            id: Cell::new(world::random().into()),
            plan: Cell::new(Plan::Off),
            has_old_disk: Cell::default(),
            process: Cell::default(),
            server: RefCell::default(),
            stopped_at: Cell::default(),
            off_until: Cell::default(),
            exit: Cell::default(),
            drift_ppm,
        }
    }

    pub(crate) fn server(&self) -> Option<Rc<Server>> {
        self.server.borrow().clone()
    }

    /// Kills the process, and starts none for this time.
    pub(crate) fn kill(&self, time: Duration) {
        self.off_until.set(self.off_until.get().max(world::now() + time));
        self.exit.take();
        self.server.take();
        if let Some(process) = self.process.take() {
            self.stopped_at.set(world::now());
            process.kill();
        }
    }

    /// Gives the host an empty disk.
    pub(crate) fn wipe(&self) {
        self.discard(&[""]);
    }

    fn discard(&self, folders: &[&str]) {
        folders.iter().for_each(|folder| fs::remove_dir_all(self.dir.join(folder)).unwrap());
        self.store.reset(Rows::default());
        self.id.set(world::random().into());
        self.has_old_disk.set(false);
    }

    fn supervise(self: &Rc<Self>, site: &Rc<Site>) {
        if let Some(exit) = self.exit.take() {
            info!("{} exits: {exit:?}", self.name);
            self.kill(Duration::ZERO);
            match exit {
                Exit::Removed | Exit::Returning if self.plan.get() == Plan::Leaving => {
                    self.plan.set(Plan::Off)
                }
                Exit::Removed => {}
                Exit::Returning => self.discard(&["routes", "store"]),
                Exit::Failed(why) => {
                    no_unexplained_exit::exited(self, &why);
                    self.wipe();
                }
            }
        }
        if self.plan.get() != Plan::Off
            && self.process.get().is_none()
            && world::now() >= self.off_until.get()
        {
            info!("{} starts as {}", self.name, self.id.get());
            let (process, host, site) =
                (Process::new(self.number, self.drift_ppm), self.clone(), site.clone());
            process.set_flush_time(FLUSH_TIME);
            process.spawn(async move { host.exit.set(Some(Box::pin(server::run(&host, &site)).await)) });
            self.process.set(Some(process));
        }
    }
}

/// All hosts, and the settings of a run.
pub(crate) struct Site {
    pub(crate) hosts: Vec<Rc<Host>>,
    /// The number of hosts in `cluster.initial`.
    pub(crate) initial: Cell<usize>,
    pub(crate) remove_after: Duration,
    /// The longest pause of a client.
    pub(crate) client_pause: Duration,
    /// Each fault and each command holds its lock for reading. The loss of data takes them for writing where Raft needs that.
    pub(crate) faults: RwLock<()>,
    pub(crate) commands: RwLock<()>,
}

impl Site {
    pub(crate) fn planned(&self, plan: Plan) -> Vec<Rc<Host>> {
        self.hosts.iter().filter(|host| host.plan.get() == plan).cloned().collect()
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = Rc<Server>> {
        self.hosts.iter().filter_map(|host| host.server())
    }

    /// Runs until the end of the run.
    pub(crate) async fn supervise(self: Rc<Self>) {
        // Servers use the world when they are dropped.
        struct Stop(Rc<Site>);
        impl Drop for Stop {
            fn drop(&mut self) {
                self.0.hosts.iter().for_each(|host| host.kill(Duration::ZERO));
            }
        }
        let _stop = Stop(self.clone());
        loop {
            self.hosts.iter().for_each(|host| host.supervise(&self));
            self.servers().for_each(|server| invariants::check(&server));
            sleep(TICK).await;
        }
    }
}
