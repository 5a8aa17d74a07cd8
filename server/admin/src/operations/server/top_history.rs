//! Collects the busiest accounts and rooms of the last hours from all nodes.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadBusiest;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_engine::core::timers::scaled;
use althing_engine::session::busiest::{self, MAX_ROWS, Report, Row};
use althing_engine::session::load::Load;

use crate::control::status::MemberStatus;
use crate::operations::prelude::*;

const DEFAULT_PERIOD_S: u64 = 3_600;
/// It is longer than the time that a node waits for the store.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// List the busiest accounts and rooms of all nodes
///
/// Each node keeps the 10 busiest accounts and the 10 busiest rooms of each minute in memory, for at most `why.retention_s`.
/// This also needs the scope `diagnostics:read`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetTopHistory {
    /// How many seconds to look back. The default is 3600. A minute counts in full if any part of it is that recent.
    pub since_s: Option<u64>,
}

/// The accounts and rooms that caused the most load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopHistory {
    /// The requested period, in seconds.
    pub since_s: u64,
    /// Up to 20 accounts, with the highest peak first. An account has one entry for each node.
    pub accounts: Vec<TopEntry>,
    /// Up to 20 rooms, in the same order.
    pub rooms: Vec<TopEntry>,
    /// All members of the cluster.
    pub nodes: Vec<TopCoverage>,
}

/// The load of an account or a room on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopEntry {
    /// Its bare JID. The archive searches of a remote server's users are listed under its domain.
    pub jid: String,
    /// Name of the node.
    pub node: String,
    /// The start of the minute with the most load.
    pub peak_minute: Time,
    /// The load in that minute.
    pub peak: TopLoad,
    /// The sum over the minutes in which it was among the node's 10 busiest.
    pub total: TopLoad,
}

/// An amount of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopLoad {
    /// Stanzas from the account, or to the room.
    pub stanzas: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Estimated milliseconds of work, for all but one-to-one chat messages.
    pub work_ms: u64,
}

/// What one node has contributed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopCoverage {
    /// Name of the node.
    pub node: String,
    /// How many seconds of the period it remembers, given its start and `why.retention_s`. Null if it did not respond.
    pub covered_s: Option<u64>,
    /// Why its figures are missing or in doubt.
    pub problem: Option<String>,
}

impl Operation for GetTopHistory {
    type Output = TopHistory;

    const SPEC: Spec = Spec::get("get_top_history", "/v1/statistics/top", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<TopHistory, Error> {
        call.caller.need(Scope::DiagnosticsRead)?;

        let since_s = self.since_s.unwrap_or(DEFAULT_PERIOD_S);
        if since_s == 0 {
            return Err(Error::invalid("the period must be at least one second"));
        }

        let mut members = (call.operations.status)().members;
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let mut asking = Vec::new();
        for member in &members {
            asking.push(report_of(call.node, member, since_s));
        }
        let reports = join_all(asking).await;

        let mut accounts = Vec::new();
        let mut rooms = Vec::new();
        let mut nodes = Vec::new();
        for (member, report) in members.iter().zip(reports) {
            let node = member.name.as_str();
            nodes.push(coverage(node, &report));
            if let Ok(report) = report {
                accounts.extend(report.accounts.into_iter().map(|row| NodeRow { node, row }));
                rooms.extend(report.rooms.into_iter().map(|row| NodeRow { node, row }));
            }
        }
        Ok(TopHistory { since_s, accounts: highest_peaks(accounts), rooms: highest_peaks(rooms), nodes })
    }
}

/// The report of a member, or the explanation for the operator why there is none.
async fn report_of(node: &Arc<NodeContext>, member: &MemberStatus, since_s: u64) -> Result<Report, String> {
    let id = u64::from_str_radix(&member.id, 16).map_err(|error| format!("has an invalid id ({error})"))?;
    let id = NodeId::new(id);

    // A node without contact to its cluster runs no tasks, not even its own.
    if id == node.node_id {
        let report = busiest::report(node, Duration::from_secs(since_s)).await;
        return report.map_err(|error| format!("did not respond ({error})"));
    }

    match node.links.request(id, ReadBusiest { since_s }, scaled(REPLY_TIMEOUT)).await {
        Ok(reply) => wire::decode(&reply).map_err(|error| format!("sent an unreadable response ({error})")),
        Err(error) => Err(format!("did not respond ({error})")),
    }
}

fn coverage(node: &str, report: &Result<Report, String>) -> TopCoverage {
    let problem = match report {
        Ok(report) if report.is_confirmed => None,
        Ok(_) => Some("cannot read the store, so it may list deleted accounts".to_owned()),
        Err(problem) => Some(problem.clone()),
    };
    let covered_s = report.as_ref().ok().map(|report| report.covered.as_secs_f64().ceil() as u64);
    TopCoverage { node: node.to_owned(), covered_s, problem }
}

struct NodeRow<'a> {
    node: &'a str,
    row: Row,
}

fn highest_peaks(mut rows: Vec<NodeRow<'_>>) -> Vec<TopEntry> {
    rows.sort_by_key(|it| Reverse(it.row.peak.weight()));
    rows.truncate(MAX_ROWS);

    let entries = rows.into_iter().map(|NodeRow { node, row }| TopEntry {
        jid: row.jid.to_string(),
        node: node.to_owned(),
        peak_minute: Time(row.peak_minute),
        peak: in_api(row.peak),
        total: in_api(row.total),
    });
    entries.collect()
}

fn in_api(load: Load) -> TopLoad {
    let work_ms = u64::try_from(load.work.as_millis()).unwrap_or(u64::MAX);
    TopLoad { stanzas: load.stanzas, bytes: load.bytes, work_ms }
}
