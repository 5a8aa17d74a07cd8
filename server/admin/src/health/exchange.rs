//! Collects the conditions of all nodes, and elects the one that sends notifications.
//!
//! Raft cannot elect the notifier, because lost quorum must be reported too. Instead, every node polls the others unless a better
//! candidate has recently polled it. That leaves one notifier per network partition. Polls and replies carry the [`Ledger`], so a
//! successor neither repeats nor forgets anything. They are JSON, to which later releases can add optional fields.
//!
//! A poll also carries the result of the one before, so every node's [`Journal`] has the conditions of the whole cluster.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::ExchangeHealth;
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_services::conditions::{Condition, Topic};
use althing_services::deployment;
use althing_services::objectives::{Budget, budget_of_node};

use super::capacity::{self, Store};
use super::journal::Journal;
use super::ledger::Ledger;
use super::machines::Machines;
use super::report::{HealthReport, NodeHealth, Survey, combine};
use super::zones::Zones;
use super::{local, objectives};
use crate::operations::Operations;

/// How long an operator's request waits for other nodes.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a poll waits for them.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that has just started sees no quorum until it has found the others. For this long, that is not recorded as an outage.
const START_GRACE: Duration = Duration::from_mins(1);

/// This node's part in the notifications.
#[derive(Default)]
pub(super) struct State {
    pub(super) ledger: Ledger,
    /// When a better candidate last polled this node.
    pub(super) outranked_at: Option<Instant>,
    /// Whether this node sends the notifications.
    pub(super) is_notifier: bool,
    /// Whether any node was serving clients at this node's last poll.
    pub(super) is_serving: bool,
    /// Whether this process has ever seen a node serving.
    pub(super) has_served: bool,
    /// From this node's last survey, or the last poll that it received.
    pub(super) machines: Machines,
    /// From the same source as `machines`.
    pub(super) zones: Zones,
    /// From the same source as `machines`.
    latest: Option<Findings>,
    /// Whether the better candidate's polls carry its findings. Those of 0.9.0 do not.
    pub(super) is_informed: bool,
    pub(super) journal: Journal,
}

impl State {
    /// The conditions about objectives. They follow from the counts of all nodes, so only a survey can find them.
    pub(super) fn missed_objectives(&self) -> Vec<Condition> {
        let conditions = self.latest.iter().flat_map(|findings| &findings.conditions);
        conditions.filter(|found| found.is(Topic::Objective)).cloned().collect()
    }

    /// Records the cluster's `conditions` as they were `age` ago.
    fn remember(&mut self, node: &NodeContext, conditions: Vec<Condition>, age: Duration) {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let time = Timestamp::from_millis(node.now().as_millis().saturating_sub(age_ms));
        self.journal.record(&conditions, time);
        self.journal.expire(node.expiry_time());
        self.latest = Some(Findings { conditions, age, received: Instant::now() });
    }
}

/// The conditions that a survey has found. They have an age instead of a time, so one wrong clock affects only one journal.
#[derive(Clone, Serialize, Deserialize)]
struct Findings {
    conditions: Vec<Condition>,
    /// Their age when they were received.
    age: Duration,
    #[serde(skip, default = "Instant::now")]
    received: Instant,
}

/// The [`State`] in the node's context.
#[derive(Default)]
pub(crate) struct SharedState(Mutex<State>);

pub(super) fn state(node: &NodeContext) -> MutexGuard<'_, State> {
    node.state::<SharedState>().0.lock()
}

/// The lowest rank is the best candidate.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Rank {
    /// Chat messages need a lease.
    lacks_lease: bool,
    /// A node in a crash loop must not keep taking over.
    started: Timestamp,
    node: NodeId,
}

fn rank(node: &NodeContext) -> Rank {
    Rank { lacks_lease: !node.lease.holds(), started: node.started, node: node.node_id }
}

#[derive(Serialize, Deserialize)]
struct Poll {
    rank: Rank,
    ledger: Ledger,
    machines: Machines,
    zones: Zones,
    findings: Option<Findings>,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    health: NodeHealth,
    /// Only in the reply to a poll, and only if it differs from the poll's.
    ledger: Option<Ledger>,
    machine: Option<String>,
    zone: Option<String>,
    /// A node of 0.9.0 has none.
    #[serde(default)]
    budget: Budget,
}

/// Executes another node's task.
///
/// # Errors
/// The task is malformed, or this node is still starting.
pub fn respond(node: &NodeContext, task: &ExchangeHealth) -> anyhow::Result<Bytes> {
    let operations = Operations::of(node)?;
    let mut reply = Reply {
        health: local::evaluate(&operations),
        ledger: None,
        machine: deployment::machine(),
        zone: deployment::zone(&node.config()),
        budget: budget_of_node(node),
    };
    if let Some(poll) = &task.poll {
        let poll: Poll = serde_json::from_slice(poll)?;
        let mut own = state(node);
        if poll.rank < rank(node) {
            own.outranked_at = Some(Instant::now());
            own.is_notifier = false;
            own.is_informed = poll.findings.is_some();
            if let Some(Findings { conditions, age, .. }) = poll.findings {
                own.remember(node, conditions, age);
            }
        }
        own.machines = poll.machines;
        own.zones = poll.zones;
        own.ledger.merge(poll.ledger.clone(), node.now());
        reply.ledger = (own.ledger != poll.ledger).then(|| own.ledger.clone());
    }
    Ok(serde_json::to_vec(&reply)?.into())
}

/// Returns the current conditions of all nodes.
pub(crate) async fn read(operations: &Operations) -> HealthReport {
    survey(operations, None, READ_TIMEOUT).await.report
}

/// The other nodes that report that they are serving clients, which includes reaching the database.
pub async fn serving_peers(node: &NodeContext) -> Vec<NodeId> {
    let replies = ask_peers(node, None, POLL_TIMEOUT).await;
    replies.into_iter().filter(|(_, reply)| reply.health.is_serving).map(|(peer, _)| peer).collect()
}

/// Collects the conditions as a candidate for notifier, and synchronizes the ledgers.
pub(super) async fn poll(operations: &Operations) -> serde_json::Result<Survey> {
    let ledger = state(&operations.node).ledger.clone();
    let machines = state(&operations.node).machines.clone();
    let zones = state(&operations.node).zones.clone();
    let latest = state(&operations.node).latest.clone();
    let findings = latest.map(|it| Findings { age: it.age.saturating_add(it.received.elapsed()), ..it });
    let poll = serde_json::to_vec(&Poll { rank: rank(&operations.node), ledger, machines, zones, findings })?;
    Ok(survey(operations, Some(poll.into()), POLL_TIMEOUT).await)
}

pub(super) fn connected_peers(node: &NodeContext) -> Vec<NodeId> {
    let mut peers = node.links.peers();
    peers.retain(|peer| node.links.is_connected(*peer));
    peers
}

async fn ask_peers(node: &NodeContext, poll: Option<Bytes>, deadline: Duration) -> Vec<(NodeId, Reply)> {
    let task = ExchangeHealth { poll };
    let peers = connected_peers(node);
    let mut replies = Vec::new();
    for (peer, reply) in Box::pin(node.links.request_each(peers, &task, deadline)).await {
        // The report names the nodes without a reply.
        let Ok(bytes) = reply else { continue };
        match serde_json::from_slice::<Reply>(&bytes) {
            Ok(reply) => replies.push((peer, reply)),
            Err(error) => {
                warn!(
                    member = node.links.name(peer),
                    %error,
                    "cannot parse a node's health report: its conditions are not shown"
                )
            }
        }
    }
    replies
}

async fn survey(operations: &Operations, poll: Option<Bytes>, deadline: Duration) -> Survey {
    let node = &operations.node;
    let mut nodes = Vec::new();
    let mut machines =
        Machines::from_iter(deployment::machine().map(|own| (node.config().node.name.clone(), own)));
    let mut zones =
        Zones::from_iter(deployment::zone(&node.config()).map(|own| (node.config().node.name.clone(), own)));
    let mut cluster_budget = budget_of_node(node);

    for (_, Reply { health, ledger, machine, zone, budget }) in ask_peers(node, poll, deadline).await {
        cluster_budget.add(&budget);
        machines.extend(machine.map(|machine| (health.name.clone(), machine)));
        zones.extend(zone.map(|zone| (health.name.clone(), zone)));
        nodes.push(health);
        state(node).ledger.merge(ledger.unwrap_or_default(), node.now());
    }
    state(node).machines = machines;
    state(node).zones = zones;

    nodes.push(local::evaluate(operations));
    state(node).has_served |= nodes.iter().any(|health| health.is_serving);

    // No single node can tell a slow store from a problem of its own.
    let status = (operations.status)();
    let store_limit =
        capacity::store_condition(&nodes, Store::of(&status, operations.members.database.is_some()));
    if let Some(own) = nodes.last_mut() {
        own.conditions.extend(store_limit);
        own.conditions.extend(objectives::conditions(&cluster_budget));
    }

    let survey = combine(nodes, status.members.into_iter().map(|member| member.name).collect());
    let mut own = state(node);
    if own.has_served || node.now().since(node.started) > START_GRACE {
        own.remember(node, survey.report.conditions.clone(), Duration::ZERO);
    }
    survey
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The JSON also pins the format between releases.
    #[actix_rt::test]
    async fn a_node_yields_only_to_a_better_candidate() {
        let operations = crate::operations::tests::operations();
        let ledger = serde_json::json!({ "disk/a/": {
            "condition": { "name": "disk", "severity": "critical", "node": "a", "summary": "", "fix": "" },
            "step": "raised", "generation": 1, "since": 1, "changed": 1, "is_flapping": false,
            "pending": ["url", { "admin": "ann@example.org" }],
        }});
        for (lacks_lease, started, yields) in [(true, 0, false), (false, u64::MAX, false), (false, 0, true)] {
            let rank = serde_json::json!({ "lacks_lease": lacks_lease, "started": started, "node": 0 });
            let poll = serde_json::json!({ "rank": rank, "ledger": ledger, "machines": {}, "zones": {} });
            let poll = poll.to_string();
            respond(&operations.node, &ExchangeHealth { poll: Some(poll.into()) }).unwrap();
            let own = state(&operations.node);
            assert_eq!((own.outranked_at.is_some(), own.ledger.active().count()), (yields, 1));
        }
    }
}
