//! Collects the statistics of all nodes.

use std::collections::{BTreeMap, HashMap};

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{RouteTable, is_session};
use althing_modules::figures_by_node;

use super::node_name;
use crate::operations::prelude::*;

/// Get the statistics of all nodes
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetStatistics {}

/// Statistics of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatisticsReport {
    /// Number of users with sessions.
    pub users: usize,
    /// The statistics of each node.
    pub nodes: Vec<NodeStatistics>,
}

/// Statistics of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatistics {
    /// Name of the node, or its id if the name is not known.
    pub node: String,
    /// Number of users with sessions on this node.
    pub users: usize,
    /// Values by name, as in XEP-0039. Null if the node does not respond.
    pub figures: Option<BTreeMap<String, u64>>,
}

impl Operation for GetStatistics {
    type Output = StatisticsReport;

    const SPEC: Spec = Spec::get("get_statistics", "/v1/statistics", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<StatisticsReport, Error> {
        let table = call.node.routes.table();
        let status = (call.operations.status)();
        let counted = tokio::task::spawn_blocking(move || count_users(&table)).await;
        let (users, by_node) = counted.map_err(Error::unavailable)?;
        let nodes = figures_by_node(call.node).await.into_iter().map(|(member, figures)| NodeStatistics {
            node: node_name(&status, member),
            users: by_node.get(&member).copied().unwrap_or_default(),
            figures: figures
                .map(|figures| figures.into_iter().map(|figure| (figure.name, figure.value)).collect()),
        });
        let mut nodes: Vec<_> = nodes.collect();
        // The order does not depend on the node that answers.
        nodes.sort_by(|one, other| one.node.cmp(&other.node));
        Ok(StatisticsReport { users, nodes })
    }
}

/// PURE: the number of users with sessions, in total and for each node.
fn count_users(table: &RouteTable) -> (usize, HashMap<NodeId, usize>) {
    let mut all = 0;
    let mut by_node = HashMap::new();
    for sessions in table.accounts().filter(|sessions| sessions.iter().any(|(jid, _)| is_session(jid))) {
        all += 1;
        let mut nodes: Vec<NodeId> = sessions.iter().map(|(_, route)| route.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter().for_each(|member| *by_node.entry(member).or_default() += 1);
    }
    (all, by_node)
}
