//! Measures this node's load, and collects the session counts of the other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::{NodeLoad, ReportLoad};
use althing_engine::core::context::NodeContext;
use althing_engine::session::distribution::{PerClass, ReportedCounts, SessionShares, class_of};
use althing_engine::session::handle::SessionHandle;
use althing_engine::session::workload::process_cpu_time;

use super::decision::{NodeSessions, Survey};
use super::mover::Pending;

/// How long another node has to report its load.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a report stands in for later ones that have not arrived.
const REPORT_LIFETIME: Duration = Duration::from_secs(15);
/// The time constant with which the CPU usage is smoothed.
const WORK_SMOOTHING: Duration = Duration::from_secs(10);

/// Counts this node's sessions, apart from the `pending` ones, which are about to leave.
pub(super) async fn count_sessions(node: &NodeContext, pending: &Pending) -> PerClass<usize> {
    let now = node.now();
    let classify = |session: &SessionHandle| {
        if pending.contains_key(&session.index) { None } else { class_of(session, now) }
    };

    let mut counts = PerClass::<usize>::default();
    for class in node.sessions.filter_map(|session| classify(&session)).await {
        counts[class] += 1;
    }
    counts
}

/// Measures the CPU usage of the process.
pub(super) struct WorkMeter {
    sampled_at: Instant,
    cpu_time: Duration,
    cores: f64,
}

impl WorkMeter {
    pub(super) fn new() -> Self {
        WorkMeter { sampled_at: Instant::now(), cpu_time: process_cpu_time(), cores: 0.0 }
    }

    /// Takes a sample, and returns the smoothed usage in thousandths of a core.
    pub(super) fn sample(&mut self) -> u64 {
        let next = WorkMeter::new();
        let elapsed = next.sampled_at.duration_since(self.sampled_at);
        if !elapsed.is_zero() {
            let cores = next.cpu_time.saturating_sub(self.cpu_time).div_duration_f64(elapsed);
            let retained = (-elapsed.div_duration_f64(WORK_SMOOTHING)).exp();
            *self = WorkMeter { cores: self.cores * retained + cores * (1.0 - retained), ..next };
        }
        (self.cores * 1_000.0).round() as u64
    }
}

struct Report {
    load: NodeLoad,
    received_at: Instant,
}

/// The latest reports of the other nodes.
#[derive(Default)]
pub(super) struct Reports(BTreeMap<NodeId, Report>);

impl Reports {
    /// The input of a round, given this node's own `counts`. Drains and resumptions use its counts too.
    pub(super) async fn survey(
        &mut self,
        node: &NodeContext,
        counts: PerClass<usize>,
        pending: &Pending,
    ) -> Survey {
        let shares = SessionShares::current(node);
        let is_peer = |peer: &NodeId| *peer != node.node_id && node.links.is_connected(*peer);
        let peers: Vec<NodeId> = shares.nodes().iter().copied().filter(is_peer).collect();

        // A node without sessions has nothing to decide.
        if counts != PerClass::default() {
            self.refresh(node, &peers).await;
        }
        self.0.retain(|peer, report| peers.contains(peer) && report.received_at.elapsed() < REPORT_LIFETIME);

        let sessions = |node, counts| {
            let share = shares.of(node);
            NodeSessions { node, work_share: share.used, takes_clients: share.idle > 0.0, counts }
        };
        let others = self.0.iter().map(|(peer, Report { load, .. })| {
            let counts = PerClass {
                sleeping: load.sleeping as usize,
                used: load.used as usize,
                idle: load.idle as usize,
            };
            sessions(*peer, counts)
        });
        let survey = Survey {
            own: sessions(node.node_id, counts),
            others: others.collect(),
            pending: pending.len(),
            cluster_sessions: node.routes.sessions(),
        };

        node.state::<ReportedCounts>().replace(survey.nodes().map(|it| (it.node, it.counts)).collect());
        survey
    }

    async fn refresh(&mut self, node: &NodeContext, peers: &[NodeId]) {
        for (peer, reply) in node.links.request_each(peers.to_vec(), &ReportLoad {}, REPORT_TIMEOUT).await {
            match reply {
                Ok(load) => {
                    self.0.insert(peer, Report { load, received_at: Instant::now() });
                }
                Err(error) => {
                    debug!(member = node.links.name(peer), %error, "a node has not reported its load")
                }
            }
        }
    }
}
