//! Lists each node's share of the sessions, rooms and work, and the state of its balancing.

use std::time::Duration;

use futures_util::future::join_all;

use althing_cluster::node_id::NodeId;
use althing_cluster::placement::Placement;
use althing_cluster::task::{BalanceObstacle, Balancing, NodeLoad, ReportLoad};
use althing_engine::core::context::NodeContext;
use althing_engine::core::timers::scaled;
use althing_engine::session::distribution::SessionShares;

use crate::control::status::{MemberState, MemberStatus};
use crate::operations::prelude::*;

/// It is short, because `althing cluster status` must also be quick while a node hangs.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// List the nodes' shares of the load
///
/// Returns each member's sessions, rooms and CPU usage, its target share, and the state of its balancing.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListShares {}

/// How the load is divided in a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterShares")]
pub struct Shares {
    /// One item for each member. Empty for a single server.
    pub items: Vec<NodeShare>,
}

/// The load of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeShare {
    /// The id: 16 hexadecimal digits.
    pub id: String,
    /// The node's `node.name`.
    pub name: String,
    /// Its target share of the used and sleeping sessions, rooms and shared jobs, from 0 to 1.
    pub work_target: f64,
    /// Its target share of the idle sessions, from 0 to 1.
    pub idle_target: f64,
    /// Null if the node is down or does not respond.
    pub load: Option<Load>,
    /// Whether it is giving sessions to other nodes.
    pub balancing: BalancingState,
    /// Null unless its balancing is blocked.
    pub obstacle: Option<Obstacle>,
}

/// What a node has measured in the last few seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeLoad")]
pub struct Load {
    /// Connected sessions whose client is in use.
    pub used: u64,
    /// The other connected sessions.
    pub idle: u64,
    /// Sessions without a connection, which are waiting to be resumed.
    pub sleeping: u64,
    /// Rooms that are running on the node.
    pub rooms: u64,
    /// CPU usage in thousandths of a core, smoothed over about 10 s.
    pub cpu_millicores: u64,
}

/// The state of a node's session balancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BalancingState {
    /// `cluster.balance` is off.
    Off,
    /// The node has no sessions to give away, or has had them for less than 10 seconds.
    Resting,
    /// The node is moving sessions to other nodes.
    Running,
    /// The node has more than its share of sessions, but cannot move them.
    Blocked,
    /// The node has not reported its load.
    #[serde(other)]
    Unknown,
}

impl BalancingState {
    /// The name, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Resting => "resting",
            Self::Running => "running",
            Self::Blocked => "blocked",
            Self::Unknown => "unknown",
        }
    }
}

/// Why a node cannot move its excess sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BalanceObstacle")]
pub struct Obstacle {
    /// For example `nodes_not_chosen`, `clients_do_not_resume` or `no_movable_clients`.
    pub reason: String,
    /// What is wrong and what to do, as text for the operator.
    pub explanation: String,
}

impl From<BalanceObstacle> for Obstacle {
    fn from(obstacle: BalanceObstacle) -> Self {
        Obstacle { reason: obstacle.label().to_owned(), explanation: obstacle.explanation().to_owned() }
    }
}

/// Reads one value of a load.
pub type Measure = fn(&Load) -> u64;

impl Shares {
    fn values(&self, measure: Measure) -> impl Iterator<Item = u64> {
        self.items.iter().filter_map(move |node| node.load.as_ref().map(measure))
    }

    /// The part that `load` has of the sum of all reported loads, from 0 to 1. `None` if that sum is 0.
    pub fn share_of(&self, load: &Load, measure: Measure) -> Option<f64> {
        let total = self.values(measure).fold(0, u64::saturating_add);
        (total > 0).then(|| measure(load) as f64 / total as f64)
    }

    /// The highest share that any node has.
    pub fn highest_share(&self, measure: Measure) -> f64 {
        let shares = self.items.iter().filter_map(|node| self.share_of(node.load.as_ref()?, measure));
        shares.fold(0.0, f64::max)
    }

    /// The state of the whole cluster: that of the node which needs the most attention.
    pub fn balancing(&self) -> BalancingState {
        use BalancingState::{Blocked, Off, Resting, Running, Unknown};

        let occurs = |state: &BalancingState| self.items.iter().any(|node| node.balancing == *state);
        [Blocked, Running, Resting, Off].into_iter().find(occurs).unwrap_or(Unknown)
    }

    /// The nodes in this state.
    pub fn names_in(&self, state: BalancingState) -> Vec<&str> {
        self.items.iter().filter(|node| node.balancing == state).map(|node| node.name.as_str()).collect()
    }

    /// Each obstacle once, with the nodes that it blocks.
    pub fn obstacles(&self) -> Vec<(&Obstacle, Vec<&str>)> {
        let mut found: Vec<(&Obstacle, Vec<&str>)> = Vec::new();
        for node in &self.items {
            let Some(obstacle) = &node.obstacle else { continue };
            match found.iter_mut().find(|(known, _)| *known == obstacle) {
                Some((_, names)) => names.push(&node.name),
                None => found.push((obstacle, vec![node.name.as_str()])),
            }
        }
        found
    }
}

impl Operation for ListShares {
    type Output = Shares;

    const SPEC: Spec = Spec::get("list_shares", "/v1/cluster/shares", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Shares, Error> {
        let status = (call.operations.status)();
        if status.groups.is_empty() {
            return Ok(Shares::default());
        }

        let placement = call.node.placement();
        let mut asking = Vec::new();
        for member in status.members {
            asking.push(read_share(call.node, &placement, member));
        }
        Ok(Shares { items: join_all(asking).await })
    }
}

async fn read_share(node: &NodeContext, placement: &Placement, member: MemberStatus) -> NodeShare {
    let mut share = NodeShare {
        id: member.id.clone(),
        name: member.name.clone(),
        work_target: 0.0,
        idle_target: 0.0,
        load: None,
        balancing: BalancingState::Unknown,
        obstacle: None,
    };
    let Ok(id) = member.id.parse::<NodeId>() else { return share };

    if placement.nodes().contains(&id) {
        share.work_target = placement.work_share(id);
        share.idle_target = SessionShares::current(node).of(id).idle;
    }

    // Whatever the reason for a missing report, the operator sees the load as unknown.
    if member.state == MemberState::Up
        && member.connected
        && let Ok(report) = node.links.request(id, ReportLoad {}, scaled(REPLY_TIMEOUT)).await
    {
        share.add_report(report);
    }
    share
}

impl NodeShare {
    fn add_report(&mut self, report: NodeLoad) {
        let NodeLoad { used, idle, sleeping, rooms, work, balancing } = report;
        self.load = Some(Load { used, idle, sleeping, rooms, cpu_millicores: work });
        self.balancing = match balancing {
            Balancing::Off => BalancingState::Off,
            Balancing::Resting => BalancingState::Resting,
            Balancing::Running => BalancingState::Running,
            Balancing::Blocked(obstacle) => {
                self.obstacle = Some(obstacle.into());
                BalancingState::Blocked
            }
        };
    }
}
