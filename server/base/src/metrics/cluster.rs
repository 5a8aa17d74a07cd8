//! The metrics of a cluster member. Most are read from the cluster at each scrape, the others are counted when events happen.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, Result};

use althing_cluster::cluster::Cluster;
use althing_cluster::link::LaneStatus;
use althing_cluster::members::state::LAST_INCARNATION;
use althing_cluster::raft::GroupNumbers;
use althing_cluster::redundancy::{CopyState, TransferReport};
use althing_cluster::routes::NodeState;
use althing_proto::time::Timestamp;

use super::factory::{Factory, metrics, register};

metrics! {
    /// The metrics that are counted when events happen.
    pub struct ClusterMetrics {
        proposals: IntCounterVec = "althing_raft_proposals_total" with [["routes"], ["store"]],
        commands: IntCounterVec = "althing_raft_commands_total" with [["routes"], ["store"]],
        proposal_duration: HistogramVec = "althing_raft_proposal_duration_seconds"
            with [["routes"], ["store"]],
        remote_reads: IntCounterVec = "althing_store_remote_reads_total" with [["Login"]],
        suspensions: IntCounter = "althing_cluster_suspensions_total",
        nodes_down: IntCounter = "althing_cluster_nodes_down_total",
        balance_closed: IntCounter = "althing_cluster_balance_closed_total",
        balance_moved: IntCounter = "althing_cluster_balance_moved_total",
        certificate_expiry: IntGauge = "althing_cluster_certificate_expiry_timestamp_seconds",
    }
}

impl ClusterMetrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// `registry` already has one of them.
    pub fn register(registry: &Registry) -> Result<Self> {
        register(registry, "")
    }

    /// Counts a batch of commands that was answered.
    pub fn batch(&self, group: &str, commands: usize, took: Duration) {
        self.proposals.with_label_values(&[group]).inc();
        self.commands.with_label_values(&[group]).inc_by(commands as u64);
        self.proposal_duration.with_label_values(&[group]).observe(took.as_secs_f64());
    }

    /// Counts a read that is sent to the replica of another node.
    pub fn record_remote_read(&self, kind: &str) {
        self.remote_reads.with_label_values(&[kind]).inc();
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

/// Reads the metrics from the cluster at each scrape.
pub struct ClusterCollector {
    cluster: Arc<Cluster>,
    /// Permits one scrape at a time.
    scraping: Mutex<()>,
    factory: Factory,
    series: Series,
}

/// Reads one value.
type Read<T> = fn(&T) -> u64;

struct Series {
    by_group: [(IntGaugeVec, Read<GroupNumbers>); 8],
    group_counters: [(IntCounterVec, Read<GroupNumbers>); 3],
    is_voter: IntGaugeVec,
    follower_lag: IntGaugeVec,
    serving: IntGauge,
    remaining: prometheus::Gauge,
    members: IntGauge,
    may_fail: IntGauge,
    copies: IntGaugeVec,
    copy_progress: prometheus::Gauge,
    copy_remaining: IntGauge,
    tail_bytes: IntGauge,
    tail_age: IntGauge,
    link_gauges: [(IntGaugeVec, Read<LaneStatus>); 3],
    link_counters: [(IntCounterVec, Read<LaneStatus>); 2],
    frames: IntCounterVec,
    writes: IntCounterVec,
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
        let mut factory = Factory::default();
        let series = Series {
            by_group: [
                (factory.make("althing_raft_is_leader")?, |group| group.is_leader.into()),
                (factory.make("althing_raft_has_leader")?, |group| group.leader.is_some().into()),
                (factory.make("althing_raft_term")?, |group| group.term),
                (factory.make("althing_raft_last_log_index")?, |group| group.last_log),
                (factory.make("althing_raft_applied_index")?, |group| group.applied),
                (factory.make("althing_raft_voters")?, |group| group.voters.len() as u64),
                (factory.make("althing_raft_learners")?, |group| group.learners.len() as u64),
                (factory.make("althing_raft_reads_waiting")?, |group| group.reads_waiting),
            ],
            group_counters: [
                (factory.make("althing_raft_leader_changes_total")?, |group| group.leader_changes),
                (factory.make("althing_raft_snapshot_failures_total")?, |group| group.snapshot_failures),
                (factory.make("althing_raft_flushes_total")?, |group| group.flushes),
            ],
            is_voter: factory.make("althing_raft_is_voter")?,
            follower_lag: factory.make("althing_raft_follower_lag_entries")?,
            serving: factory.make("althing_cluster_serving")?,
            remaining: factory.make("althing_cluster_lease_remaining_seconds")?,
            members: factory.make("althing_cluster_members")?,
            may_fail: factory.make("althing_cluster_replicas_may_fail")?,
            copies: factory.make("althing_cluster_copies")?,
            copy_progress: factory.make("althing_cluster_copy_progress_ratio")?,
            copy_remaining: factory.make("althing_cluster_copy_remaining_seconds")?,
            tail_bytes: factory.make("althing_store_log_tail_bytes")?,
            tail_age: factory.make("althing_store_log_tail_seconds")?,
            link_gauges: [
                (factory.make("althing_link_up")?, |lane| lane.version.is_some().into()),
                (factory.make("althing_link_waiting")?, |lane| lane.waiting as u64),
                (factory.make("althing_link_waiting_bytes")?, |lane| lane.waiting_bytes as u64),
            ],
            link_counters: [
                (factory.make("althing_link_connects_total")?, |lane| lane.connects),
                (factory.make("althing_link_resent_total")?, |lane| lane.resent),
            ],
            frames: factory.make("althing_link_frames_total")?,
            writes: factory.make("althing_link_writes_total")?,
            sent: factory.make("althing_tasks_sent_total")?,
            ran: factory.make("althing_tasks_run_total")?,
            routes: factory.make("althing_routes")?,
            events: factory.make("althing_route_events_waiting")?,
        };

        let flushes: HistogramVec = factory.make("althing_raft_flush_seconds")?;
        for (group, times) in cluster.flush_times() {
            let histogram = flushes.with_label_values(&[group]);
            times.observe_with(Box::new(move |duration| histogram.observe(duration.as_secs_f64())));
        }

        Ok(ClusterCollector { cluster, scraping: Mutex::new(()), factory, series })
    }

    fn read(&self) {
        let series = &self.series;
        let cluster = &self.cluster;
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
        for (group, lag) in cluster.follower_lags() {
            series.follower_lag.with_label_values(&[group]).set(signed(lag));
        }

        series.serving.set(cluster.lease().holds().into());
        series.remaining.set(cluster.lease().remaining().as_secs_f64());
        series.routes.set(signed(cluster.routes().sessions() as u64));
        series.events.set(signed(cluster.events_waiting() as u64));
        let members = cluster.members();
        series.members.set(signed(members.len() as u64));
        series.may_fail.set(cluster.may_fail().map_or(-1, |replicas| replicas as i64));

        let copies = cluster.copies();
        for label in CopyState::LABELS {
            let count = copies.iter().filter(|copy| copy.state.label() == label).count();
            series.copies.with_label_values(&[label]).set(signed(count as u64));
        }
        let transfers = copies.iter().filter_map(|copy| copy.transfer.as_ref());
        series.copy_progress.set(transfers.map(TransferReport::ratio).fold(1.0, f64::min));
        let remaining = copies.iter().filter_map(|copy| copy.remaining).max();
        series.copy_remaining.set(signed(remaining.unwrap_or_default().as_secs()));
        let tail = cluster.log_tail();
        series.tail_bytes.set(signed(tail.bytes));
        series.tail_age.set(signed(tail.age.as_secs()));

        // Nodes join and leave, so only the current members are shown.
        series.link_gauges.iter().for_each(|(gauge, _)| gauge.reset());
        series.link_counters.iter().for_each(|(counter, _)| counter.reset());
        // A lost replica stays a member, under the same name, until its replacement is filled.
        for member in members.iter().filter(|member| member.state != Some(NodeState::Down(LAST_INCARNATION)))
        {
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

        series.frames.reset();
        series.writes.reset();
        for traffic in cluster.links().traffic() {
            series.frames.with_label_values(&[traffic.lane.label()]).inc_by(traffic.frames);
            series.writes.with_label_values(&[traffic.lane.label()]).inc_by(traffic.writes);
        }
        series.sent.reset();
        series.ran.reset();
        for count in cluster.links().counts() {
            let kind = count.label;
            series.sent.with_label_values(&[kind]).inc_by(count.sent);
            series.ran.with_label_values(&[kind, "done"]).inc_by(count.done);
            series.ran.with_label_values(&[kind, "refused"]).inc_by(count.refused);
        }
    }
}

impl Collector for ClusterCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.factory.collectors.iter().flat_map(|collector| collector.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _scraping = self.scraping.lock();
        self.read();
        self.factory.collectors.iter().flat_map(|collector| collector.collect()).collect()
    }
}
