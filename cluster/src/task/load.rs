//! A node's report of its load. Fields never change; new cases are added at the end.

use serde::{Deserialize, Serialize};

/// The load of a node: the reply to [`ReportLoad`](super::ReportLoad). Each session is in one of the first three counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Connected sessions whose client is in use: it is not inactive (XEP-0352), and has recently sent a message or presence.
    /// A session that balancing has moved for that reason counts for another day.
    pub used: u64,
    /// The other connected sessions.
    pub idle: u64,
    /// Sessions without a connection, which are waiting to be resumed.
    pub sleeping: u64,
    /// The rooms that are running on the node.
    pub rooms: u64,
    /// The CPU usage of the process in thousandths of a core, smoothed over about 10 s.
    pub work: u64,
    /// Whether the node is giving sessions to other nodes.
    pub balancing: Balancing,
}

/// The state of session balancing on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balancing {
    /// `cluster.balance` is off, or the server is not a cluster.
    #[default]
    Off,
    /// The node has no sessions to give away, or is waiting for the cluster to settle.
    Resting,
    /// The node is moving sessions to other nodes.
    Running,
    /// The node has more than its share of sessions, but cannot move them at present.
    Blocked(BalanceObstacle),
}

/// The reason why a node cannot move its excess sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalanceObstacle {
    /// Clients have reconnected, but not to the nodes that have too few.
    NodesNotChosen,
    /// Clients have not resumed their streams after their connections were closed.
    ClientsDoNotResume,
    /// The remaining clients cannot resume their streams, were moved within the last hour, or are never quiet.
    NoMovableClients,
}

impl BalanceObstacle {
    /// Each obstacle, so that its metric exists before it occurs.
    pub const ALL: [Self; 3] = [Self::NodesNotChosen, Self::ClientsDoNotResume, Self::NoMovableClients];

    /// The name in metrics and in the API.
    pub const fn label(self) -> &'static str {
        match self {
            Self::NodesNotChosen => "nodes_not_chosen",
            Self::ClientsDoNotResume => "clients_do_not_resume",
            Self::NoMovableClients => "no_movable_clients",
        }
    }

    /// What is wrong and what to do, for the operator.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::NodesNotChosen => {
                "Reconnecting clients do not reach the underused nodes. Check that the load balancer or DNS includes every node, \
                 and turn off session affinity."
            }
            Self::ClientsDoNotResume => {
                "Clients do not resume their streams after their connections are closed. Check that they can reach every node, or \
                 set cluster.balance = false."
            }
            Self::NoMovableClients => {
                "The remaining clients cannot resume their streams (XEP-0198), are never quiet, or were moved within the last \
                 hour. No action is needed: they move later, or when they reconnect."
            }
        }
    }
}
