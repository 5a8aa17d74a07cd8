//! PURE: combines the conditions of all nodes into one report.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_services::conditions::{Condition, Severity, Topic};

/// The health of the whole server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthReport {
    /// The overall result.
    pub status: HealthStatus,
    /// The current conditions, the most severe first.
    pub conditions: Vec<Condition>,
    /// Members whose own conditions are unknown, because they are not responding.
    pub silent_nodes: Vec<String>,
}

/// The highest severity among the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    /// There are only notices, if anything.
    Ok,
    /// Users are being served, but an operator should act.
    Warning,
    /// Users are affected now.
    Critical,
}

/// One node's own view.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeHealth {
    pub(super) name: String,
    pub(super) has_lease: bool,
    /// Whether it also has its leaders and its database.
    pub(super) is_serving: bool,
    pub(super) conditions: Vec<Condition>,
}

/// The result of asking all nodes.
pub(super) struct Survey {
    pub(super) report: HealthReport,
    /// Whether any node is serving clients.
    pub(super) is_serving: bool,
}

/// Combines the views of the `nodes` that have responded. `members` has the names of all.
pub(super) fn combine(mut nodes: Vec<NodeHealth>, mut members: Vec<String>) -> Survey {
    // The result must not depend on which node asks.
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    members.retain(|member| nodes.iter().all(|node| node.name != *member));
    let is_serving = nodes.iter().any(|node| node.is_serving);

    let mut conditions = Vec::new();
    for node in nodes {
        for found in node.conditions {
            // A node that is starting or rejoining cannot tell that the others are serving its clients.
            let is_outage = found.severity == Severity::Critical
                && (found.is(Topic::Quorum) || found.is(Topic::Database));
            conditions.push(match is_outage && is_serving && !node.has_lease {
                true => {
                    Condition::new(Topic::Node, Severity::Warning, found.summary, found.fix).on(&node.name)
                }
                false => found,
            });
        }
    }

    conditions.sort_by_cached_key(|found| (Reverse(found.severity), found.key()));
    let mut seen = BTreeSet::new();
    conditions.retain(|found| seen.insert(found.key()));

    let status = match conditions.first().map(|worst| worst.severity) {
        None | Some(Severity::Notice) => HealthStatus::Ok,
        Some(Severity::Warning) => HealthStatus::Warning,
        Some(Severity::Critical) => HealthStatus::Critical,
    };
    Survey { report: HealthReport { status, conditions, silent_nodes: members }, is_serving }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, is_serving: bool, topic: Topic, severity: Severity) -> NodeHealth {
        let conditions = vec![Condition::new(topic, severity, name, "")];
        NodeHealth { name: name.to_owned(), has_lease: is_serving, is_serving, conditions }
    }

    #[test]
    fn a_shared_problem_is_listed_once_at_its_worst() {
        let nodes = vec![
            node("a", true, Topic::Certificate, Severity::Warning),
            node("b", true, Topic::Certificate, Severity::Critical),
        ];
        let report = combine(nodes, ["a", "b", "c"].map(String::from).to_vec()).report;
        assert_eq!((report.status, report.conditions.len()), (HealthStatus::Critical, 1));
        assert_eq!(report.silent_nodes, ["c"]);
    }

    #[test]
    fn a_starting_node_is_an_outage_only_if_no_other_is_serving() {
        let starting = node("a", false, Topic::Quorum, Severity::Critical);
        assert_eq!(combine(vec![starting.clone()], Vec::new()).report.status, HealthStatus::Critical);
        let nodes = vec![starting, node("b", true, Topic::Backup, Severity::Notice)];
        let report = combine(nodes, Vec::new()).report;
        assert_eq!(report.status, HealthStatus::Warning);
        assert_eq!(report.conditions[0].key(), "node/a/");
    }
}
