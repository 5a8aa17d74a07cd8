//! Spreads sessions over the nodes, for example after nodes were added or restarted, and reports this node's load.
//!
//! Used and sleeping sessions follow each node's share of the work, and idle connections are spread evenly, unless
//! `cluster.client_nodes` share them all. A node cannot choose where a client connects. It closes the connections of clients that can
//! resume their streams (XEP-0198), and the load balancer or DNS chooses again.
//! "Balance" in `docs/contributors/consensus.md` has the rules.
//!
//! | file | content |
//! |---|---|
//! | `decision` | PURE: how many sessions leave in each round, and when to back off |
//! | `survey` | counts this node's sessions, and collects the counts of the others |
//! | `latest_load` | the last report, for other nodes and the metrics |
//! | `mover` | moves sessions, closes connections, and follows their clients |

mod decision;
pub(crate) mod latest_load;
mod mover;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use althing_base::metrics::ClusterMetrics;
use althing_cluster::task::{BalanceObstacle, Balancing, NodeLoad};
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;
use althing_engine::session::distribution::{Class, PerClass};

use decision::{Balance, ROUND_INTERVAL};
use mover::{Attempt, Mover};
use survey::{Reports, WorkMeter};

/// The interval between two rounds while no sessions are moving. Each round reads all sessions of the node.
const RESTING_INTERVAL: Duration = Duration::from_secs(4);
/// How long balancing rests before the log says so. A replica passes on new sessions in many short runs.
const REST_LOG_DELAY: Duration = Duration::from_secs(30);

/// Connects the decision to its inputs and effects.
struct Balancer {
    node: Arc<NodeContext>,
    balance: Balance,
    reports: Reports,
    mover: Mover,
}

impl Balancer {
    /// Runs one round for this node's `counts`, and returns the resulting state.
    async fn run_round(&mut self, counts: PerClass<usize>) -> Balancing {
        let node = &self.node;
        if !node.lease.holds() || *node.stopping.borrow() || !node.routes.stopping_nodes().is_empty() {
            self.balance.interrupt();
            return Balancing::Resting;
        }

        let survey = self.reports.survey(node, counts, self.mover.pending()).await;
        let plan = self.balance.decide(&survey, Instant::now());
        for class in Class::ALL {
            match self.mover.perform(class, &plan[class]).await {
                Attempt::Departed => self.balance.record_departure(class),
                Attempt::Exhausted => self.balance.record_exhaustion(class, Instant::now()),
                Attempt::Undecided => {}
            }
        }
        self.balance.state(Instant::now())
    }
}

/// Logs the changes of the state.
struct StateLog {
    logged: Balancing,
    last_active: Instant,
}

impl StateLog {
    fn update(&mut self, load: &NodeLoad, now: Instant) {
        let balancing = load.balancing;
        if balancing != Balancing::Resting {
            self.last_active = now;
        } else if now < self.last_active + REST_LOG_DELAY {
            return;
        }
        if balancing == self.logged {
            return;
        }

        self.logged = balancing;
        let sessions = load.used + load.idle + load.sleeping;
        match balancing {
            Balancing::Off => {}
            Balancing::Running => {
                info!(sessions, "session balancing is moving sessions to other nodes")
            }
            Balancing::Resting => info!(sessions, "session balancing is resting"),
            Balancing::Blocked(obstacle @ BalanceObstacle::NoMovableClients) => {
                info!(sessions, reason = obstacle.explanation(), "session balancing is blocked");
            }
            Balancing::Blocked(obstacle) => {
                warn!(sessions, reason = obstacle.explanation(), "session balancing is blocked");
            }
        }
    }
}

/// Runs until it is dropped. If `cluster.balance` is off, it only reports the load.
pub(crate) async fn run(node: Arc<NodeContext>, metrics: ClusterMetrics) {
    let is_enabled = node.config().cluster.balance;
    let mut balancer = Balancer {
        node: Arc::clone(&node),
        balance: Balance::default(),
        reports: Reports::default(),
        mover: Mover::new(Arc::clone(&node), metrics),
    };
    let mut meter = WorkMeter::new();
    let mut log = StateLog { logged: Balancing::Resting, last_active: Instant::now() };

    let balancing = if is_enabled { Balancing::Resting } else { Balancing::Off };
    latest_load::publish(&node, NodeLoad { balancing, ..NodeLoad::default() });
    loop {
        let is_running = latest_load::read(&node).balancing == Balancing::Running;
        tick::wait(if is_running { ROUND_INTERVAL } else { RESTING_INTERVAL }).await;

        for (class, outcome) in balancer.mover.take_outcomes().await {
            balancer.balance.record_outcome(class, outcome, Instant::now());
        }
        let counts = survey::count_sessions(&node, balancer.mover.pending()).await;
        let load = NodeLoad {
            used: counts.used as u64,
            idle: counts.idle as u64,
            sleeping: counts.sleeping as u64,
            rooms: u64::try_from(node.metrics.rooms.occupied.get()).unwrap_or(0),
            work: meter.sample(),
            balancing: if is_enabled { balancer.run_round(counts).await } else { Balancing::Off },
        };

        latest_load::publish(&node, load);
        log.update(&load, Instant::now());
    }
}
