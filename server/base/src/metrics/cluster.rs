//! The metrics of a cluster member. Most are read from the cluster at each scrape, the others are counted when events happen.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Error, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, Result};

use althing_cluster::cluster::{Cluster, GroupNumbers};
use althing_cluster::link::LaneStatus;
use althing_proto::time::Timestamp;

use super::table::{CLUSTER_METRICS, Metric, MetricKind};

/// The metrics that are counted when events happen.
#[derive(Debug, Clone)]
pub struct ClusterMetrics {
    proposals: IntCounterVec,
    commands: IntCounterVec,
    proposal_duration: HistogramVec,
    suspensions: IntCounter,
    nodes_down: IntCounter,
    balance_closed: IntCounter,
    balance_moved: IntCounter,
    certificate_expiry: IntGauge,
}

impl ClusterMetrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// `registry` already has one of them.
    pub fn register(registry: &Registry) -> Result<Self> {
        let row = row("althing_raft_proposal_duration_seconds")?;
        let MetricKind::Histogram(buckets) = row.kind else {
            return Err(Error::Msg("no histogram".to_owned()));
        };
        let opts = prometheus::HistogramOpts::new(row.name, row.help).buckets(buckets.to_vec());
        let own = ClusterMetrics {
            proposals: counters("althing_raft_proposals_total")?,
            commands: counters("althing_raft_commands_total")?,
            proposal_duration: HistogramVec::new(opts, row.labels)?,
            suspensions: counter("althing_cluster_suspensions_total")?,
            nodes_down: counter("althing_cluster_nodes_down_total")?,
            balance_closed: counter("althing_cluster_balance_closed_total")?,
            balance_moved: counter("althing_cluster_balance_moved_total")?,
            certificate_expiry: gauge("althing_cluster_certificate_expiry_timestamp_seconds")?,
        };
        registry.register(Box::new(own.proposals.clone()))?;
        registry.register(Box::new(own.commands.clone()))?;
        registry.register(Box::new(own.proposal_duration.clone()))?;
        registry.register(Box::new(own.suspensions.clone()))?;
        registry.register(Box::new(own.nodes_down.clone()))?;
        registry.register(Box::new(own.balance_closed.clone()))?;
        registry.register(Box::new(own.balance_moved.clone()))?;
        registry.register(Box::new(own.certificate_expiry.clone()))?;
        for group in ["routes", "store"] {
            own.proposals.with_label_values(&[group]);
            own.commands.with_label_values(&[group]);
            own.proposal_duration.with_label_values(&[group]);
        }
        Ok(own)
    }

    /// Counts a batch of commands that was answered.
    pub fn batch(&self, group: &str, commands: usize, took: Duration) {
        self.proposals.with_label_values(&[group]).inc();
        self.commands.with_label_values(&[group]).inc_by(commands as u64);
        self.proposal_duration.with_label_values(&[group]).observe(took.as_secs_f64());
    }

    /// Counts connections that were closed to spread the sessions.
    pub fn balance_closed(&self, connections: usize) {
        self.balance_closed.inc_by(connections as u64);
    }

    /// Counts clients that have then continued on another node.
    pub fn balance_moved(&self, clients: usize) {
        self.balance_moved.inc_by(clients as u64);
    }

    /// Counts a lease that has expired.
    pub fn suspended(&self) {
        self.suspensions.inc();
    }

    /// Sets when the node's certificate for links to other nodes expires.
    pub fn certificate_expires(&self, at: Timestamp) {
        self.certificate_expiry.set(i64::try_from(at.as_millis() / 1000).unwrap_or(i64::MAX));
    }

    /// Counts a node that this node, as the leader, has declared down.
    pub fn node_down(&self) {
        self.nodes_down.inc();
    }
}

fn row(name: &str) -> Result<&'static Metric> {
    let row = CLUSTER_METRICS.iter().find(|row| row.name == name);
    row.ok_or_else(|| Error::Msg(format!("{name} is not in the table")))
}

fn opts(name: &str) -> Result<(prometheus::Opts, &'static [&'static str])> {
    let row = row(name)?;
    Ok((prometheus::Opts::new(row.name, row.help), row.labels))
}

fn counter(name: &str) -> Result<IntCounter> {
    IntCounter::with_opts(opts(name)?.0)
}

fn gauge(name: &str) -> Result<IntGauge> {
    IntGauge::with_opts(opts(name)?.0)
}

fn counters(name: &str) -> Result<IntCounterVec> {
    let (opts, labels) = opts(name)?;
    IntCounterVec::new(opts, labels)
}

fn gauges(name: &str) -> Result<IntGaugeVec> {
    let (opts, labels) = opts(name)?;
    IntGaugeVec::new(opts, labels)
}

/// Reads the metrics from the cluster at each scrape.
pub struct ClusterCollector {
    cluster: Arc<Cluster>,
    /// Permits one scrape at a time.
    scraping: Mutex<()>,
    series: Series,
}

/// Reads one value.
type Read<T> = fn(&T) -> u64;

struct Series {
    by_group: [(IntGaugeVec, Read<GroupNumbers>); 8],
    group_counters: [(IntCounterVec, Read<GroupNumbers>); 2],
    is_voter: IntGaugeVec,
    serving: IntGauge,
    remaining: prometheus::Gauge,
    members: IntGauge,
    may_fail: IntGauge,
    link_gauges: [(IntGaugeVec, Read<LaneStatus>); 3],
    link_counters: [(IntCounterVec, Read<LaneStatus>); 2],
    sent: IntCounterVec,
    ran: IntCounterVec,
    routes: IntGauge,
    events: IntGauge,
}

impl ClusterCollector {
    /// Creates a collector for `cluster`.
    ///
    /// # Errors
    /// A metric is not in the table.
    pub fn new(cluster: Arc<Cluster>) -> Result<Self> {
        let series = Series {
            by_group: [
                (gauges("althing_raft_is_leader")?, |group| group.is_leader.into()),
                (gauges("althing_raft_has_leader")?, |group| group.leader.is_some().into()),
                (gauges("althing_raft_term")?, |group| group.term),
                (gauges("althing_raft_last_log_index")?, |group| group.last_log),
                (gauges("althing_raft_applied_index")?, |group| group.applied),
                (gauges("althing_raft_voters")?, |group| group.voters.len() as u64),
                (gauges("althing_raft_learners")?, |group| group.learners.len() as u64),
                (gauges("althing_raft_reads_waiting")?, |group| group.reads_waiting),
            ],
            group_counters: [
                (counters("althing_raft_leader_changes_total")?, |group| group.leader_changes),
                (counters("althing_raft_snapshot_failures_total")?, |group| group.snapshot_failures),
            ],
            is_voter: gauges("althing_raft_is_voter")?,
            serving: gauge("althing_cluster_serving")?,
            remaining: prometheus::Gauge::with_opts(opts("althing_cluster_lease_remaining_seconds")?.0)?,
            members: gauge("althing_cluster_members")?,
            may_fail: gauge("althing_cluster_replicas_may_fail")?,
            link_gauges: [
                (gauges("althing_link_up")?, |lane| lane.version.is_some().into()),
                (gauges("althing_link_waiting")?, |lane| lane.waiting as u64),
                (gauges("althing_link_waiting_bytes")?, |lane| lane.waiting_bytes as u64),
            ],
            link_counters: [
                (counters("althing_link_connects_total")?, |lane| lane.connects),
                (counters("althing_link_resent_total")?, |lane| lane.resent),
            ],
            sent: counters("althing_tasks_sent_total")?,
            ran: counters("althing_tasks_run_total")?,
            routes: gauge("althing_routes")?,
            events: gauge("althing_route_events_waiting")?,
        };
        Ok(ClusterCollector { cluster, scraping: Mutex::new(()), series })
    }

    fn read(&self) {
        let (series, cluster) = (&self.series, &self.cluster);
        let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        series.group_counters.iter().for_each(|(counter, _)| counter.reset());
        for group in cluster.groups() {
            // A node that has left the group `store` may still be a voter in its own old log.
            let is_voter = match group.name {
                "store" => cluster.store_log().is_replica(),
                _ => group.voters.contains(&cluster.node()),
            };
            series.is_voter.with_label_values(&[group.name]).set(is_voter.into());
            for (gauge, value) in &series.by_group {
                gauge.with_label_values(&[group.name]).set(signed(value(&group)));
            }
            for (counter, value) in &series.group_counters {
                counter.with_label_values(&[group.name]).inc_by(value(&group));
            }
        }
        series.serving.set(cluster.lease().holds().into());
        series.remaining.set(cluster.lease().remaining().as_secs_f64());
        series.routes.set(signed(cluster.routes().sessions() as u64));
        series.events.set(signed(cluster.events_waiting() as u64));
        let members = cluster.members();
        series.members.set(signed(members.len() as u64));
        series.may_fail.set(cluster.may_fail().map_or(-1, |replicas| replicas as i64));
        // Nodes join and leave, so only the current members are shown.
        series.link_gauges.iter().for_each(|(gauge, _)| gauge.reset());
        series.link_counters.iter().for_each(|(counter, _)| counter.reset());
        for member in &members {
            for lane in &member.lanes {
                let labels = [member.name.as_str(), lane.lane.label()];
                for (gauge, value) in &series.link_gauges {
                    gauge.with_label_values(&labels).set(signed(value(lane)));
                }
                for (counter, value) in &series.link_counters {
                    counter.with_label_values(&labels).inc_by(value(lane));
                }
            }
        }
        series.sent.reset();
        series.ran.reset();
        for count in cluster.links().counts() {
            let kind = count.kind.label();
            series.sent.with_label_values(&[kind]).inc_by(count.sent);
            series.ran.with_label_values(&[kind, "done"]).inc_by(count.done);
            series.ran.with_label_values(&[kind, "refused"]).inc_by(count.refused);
        }
    }

    fn collectors(&self) -> Vec<&dyn Collector> {
        let series = &self.series;
        let mut all: Vec<&dyn Collector> = Vec::new();
        all.extend(series.by_group.iter().map(|(gauge, _)| gauge as &dyn Collector));
        all.extend(series.link_gauges.iter().map(|(gauge, _)| gauge as &dyn Collector));
        all.extend(series.link_counters.iter().map(|(counter, _)| counter as &dyn Collector));
        all.extend(series.group_counters.iter().map(|(counter, _)| counter as &dyn Collector));
        let others: [&dyn Collector; 8] = [
            &series.serving,
            &series.remaining,
            &series.members,
            &series.may_fail,
            &series.sent,
            &series.ran,
            &series.routes,
            &series.events,
        ];
        all.extend(others);
        all.push(&series.is_voter);
        all
    }
}

impl Collector for ClusterCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.collectors().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _scraping = self.scraping.lock();
        self.read();
        self.collectors().into_iter().flat_map(Collector::collect).collect()
    }
}
