//! The conditions that name the next limit: connections, which more nodes add, or the store, which they do not speed up.

use std::time::Duration;

use althing_cluster::{descriptors, tick};
use althing_engine::core::context::NodeContext;
use althing_services::conditions::{self, Condition, Severity, Topic};

use super::report::NodeHealth;
use super::slowness;
use crate::control::status::{ClusterStatus, MemberState, Role};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The warning starts at this share of the connection limit.
const WARNING_RATIO: f64 = 0.8;
/// It ends only below this share, so that it does not flap.
const CLEAR_RATIO: f64 = 0.75;
/// With this many non-voting nodes, the replicas have handed over all the work that they can.
const RELIEVING_NODES: usize = 3;

/// Keeps the condition and the metrics for this node's connections current. Runs until it is dropped.
pub(super) async fn watch_connections(node: &NodeContext) {
    let mut is_warning = false;
    loop {
        let usage = ConnectionUsage {
            open: node.connections.open(),
            configured: node.config().limits.connections,
            descriptors: descriptors::most_clients(),
        };
        node.metrics.upkeep.set_connection_usage(usage.limit(), usage.ratio());

        let found = usage.condition(&node.config().node.name, is_warning);
        is_warning = found.is_some();
        conditions::set(node, Topic::Capacity, Vec::from_iter(found));

        tick::wait(SAMPLE_INTERVAL).await;
    }
}

/// PURE: a node's client connections, and the two limits at which it refuses more.
#[derive(Debug, Clone, Copy)]
struct ConnectionUsage {
    open: usize,
    /// `limits.connections`.
    configured: usize,
    /// The file descriptors that clients may use.
    descriptors: usize,
}

impl ConnectionUsage {
    fn limit(self) -> usize {
        self.configured.min(self.descriptors)
    }

    /// Above 1 if a reload has lowered the limit.
    fn ratio(self) -> f64 {
        let as_float = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        as_float(self.open) / as_float(self.limit().max(1))
    }

    fn condition(self, node: &str, is_warning: bool) -> Option<Condition> {
        let threshold = if is_warning { CLEAR_RATIO } else { WARNING_RATIO };
        if self.ratio() < threshold {
            return None;
        }

        let (cause, alternative) = if self.descriptors < self.configured {
            ("its open file limit", "raise the hard limit on open files (`ulimit -Hn`)")
        } else {
            ("limits.connections", "raise limits.connections if the node has enough memory")
        };
        let summary = format!(
            "{node} has {} of the {} client connections that {cause} allows. At the limit, it refuses clients.",
            self.open,
            self.limit()
        );
        let fix = format!("More nodes would help. Add one, or {alternative}. See docs/operators/sizing.md.");
        Some(Condition::new(Topic::Capacity, Severity::Warning, summary, fix).on(node).about("connections"))
    }
}

/// What commits the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Postgres,
    /// The embedded store, on nodes that also serve clients.
    SharedReplicas,
    /// The embedded store, with enough non-voting nodes for the clients.
    RelievedReplicas,
}

impl Store {
    pub(super) fn of(status: &ClusterStatus, has_database: bool) -> Store {
        let up = status.members.iter().filter(|member| member.state == MemberState::Up);
        let non_voting = up.filter(|member| member.role == Some(Role::Spare)).count();
        if has_database {
            Store::Postgres
        } else if non_voting < RELIEVING_NODES {
            Store::SharedReplicas
        } else {
            Store::RelievedReplicas
        }
    }
}

/// PURE: the warning, if most serving nodes have slow commits. If fewer do, the cause is more likely on those nodes.
pub(super) fn store_condition(nodes: &[NodeHealth], store: Store) -> Option<Condition> {
    let serving = Vec::from_iter(nodes.iter().filter(|node| node.is_serving));
    let is_waiting = |node: &NodeHealth| node.conditions.iter().any(slowness::is_about_commits);
    let waiting = serving.iter().filter(|node| is_waiting(node)).count();
    if 2 * waiting <= serving.len() {
        return None;
    }

    let advice = match store {
        Store::Postgres => {
            "More nodes would not help. Give the database faster disks or more CPU, and check its locks and the latency to its \
             synchronous standby."
        }
        Store::SharedReplicas => {
            "More nodes help only if the nodes with the store are short of CPU: up to three non-voting nodes take over their \
             client work. Otherwise give the store faster disks, or move to PostgreSQL."
        }
        Store::RelievedReplicas => {
            "More nodes would not help, since each replica writes everything. Give the replicas faster disks or CPUs, or move \
             to PostgreSQL."
        }
    };
    let summary = format!(
        "The store is the limit: chats are waiting for commits on {waiting} of {} nodes.",
        serving.len()
    );
    let fix = format!("{advice} See docs/operators/sizing.md.");
    Some(Condition::new(Topic::Capacity, Severity::Warning, summary, fix).about("store"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_warning_names_the_lower_limit_and_does_not_flap() {
        let usage = |open| ConnectionUsage { open, configured: 100, descriptors: 1_000 };
        assert_eq!(usage(79).condition("a", false), None);
        assert!(usage(80).condition("a", false).unwrap().fix.contains("limits.connections"));
        assert!(usage(75).condition("a", true).is_some());
        assert_eq!(usage(74).condition("a", true), None);

        let few_files = ConnectionUsage { open: 700, configured: 100_000, descriptors: 768 };
        assert!(few_files.condition("a", false).unwrap().summary.contains("700 of the 768"));
        assert!(few_files.condition("a", false).unwrap().fix.contains("ulimit"));
    }

    /// Serving nodes, each with a `slowness` condition about its subject.
    fn fix_for(subjects: &[&str], store: Store) -> Option<String> {
        let node = |subject: &&str| NodeHealth {
            name: "a".to_owned(),
            has_lease: true,
            is_serving: true,
            conditions: vec![Condition::new(Topic::Slowness, Severity::Warning, "", "").about(*subject)],
        };
        store_condition(&Vec::from_iter(subjects.iter().map(node)), store).map(|condition| condition.fix)
    }

    #[test]
    fn the_store_is_the_limit_only_if_most_nodes_wait_for_commits() {
        assert_eq!(fix_for(&[], Store::Postgres), None);
        assert_eq!(fix_for(&["commit", "filters"], Store::Postgres), None);

        let most = ["commit", "commit", "disk"];
        assert!(fix_for(&most, Store::Postgres).unwrap().contains("would not help. Give the database"));
        assert!(fix_for(&most, Store::SharedReplicas).unwrap().contains("help only if"));
        assert!(
            fix_for(&most, Store::RelievedReplicas).unwrap().contains("would not help, since each replica")
        );
    }
}
