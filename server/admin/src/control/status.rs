//! The status that `althing cluster status` shows: the cluster, as one node sees it.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_cluster::lease;
use althing_engine::core::context::NodeContext;
use althing_services::database::Database;

/// Called for each status request. It must not block.
pub type StatusSource = Arc<dyn Fn() -> ClusterStatus + Send + Sync>;

/// The status of the cluster, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The responding node.
    pub node: NodeStatus,
    /// The Raft groups. Empty if the node is not part of a cluster.
    pub groups: Vec<GroupStatus>,
    /// All nodes of the cluster that this node knows, including itself.
    pub members: Vec<MemberStatus>,
    /// Number of sessions in the route table, on all nodes.
    pub sessions: usize,
    /// The reason why the node does not accept clients yet, as text for the operator.
    pub waiting_for: Option<String>,
    /// The target number of replicas. Null until the node has found its cluster.
    #[serde(default)]
    pub replicas: Option<u8>,
    /// How many replicas may still fail; negative without quorum. Null if the node is not part of a cluster.
    #[serde(default)]
    pub may_fail: Option<isize>,
    /// Absent unless the store is PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseStatus>,
}

/// The PostgreSQL database, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseStatus {
    /// User, hosts and name of the database.
    pub name: String,
    /// The `host:port` of the last connection.
    pub host: String,
    /// Why the node cannot use the database now.
    pub problem: Option<String>,
}

impl ClusterStatus {
    /// Whether the node serves and knows a leader of every group that it belongs to.
    pub fn settled(&self) -> bool {
        self.node.standing == Standing::Serving
            && self.database.as_ref().is_none_or(|database| database.problem.is_none())
            && self.groups.iter().all(|group| group.leader.is_some() || group.is_foreign())
    }

    /// The name of the member with this id.
    pub(crate) fn name_of(&self, id: &str) -> Option<&str> {
        self.members.iter().find(|member| member.id == id).map(|member| member.name.as_str())
    }
}

/// The responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// The id: 16 hexadecimal digits.
    pub id: String,
    /// `node.name`.
    pub name: String,
    /// How often the node has started or lost its lease.
    pub incarnation: u64,
    /// Whether the node may serve clients.
    pub standing: Standing,
    /// Remaining lease time, in milliseconds. Null if the node needs no lease.
    pub lease_remaining_ms: Option<u64>,
    /// Connections accepted since the node started.
    #[serde(default)]
    pub accepted_connections: Option<u64>,
}

/// Whether a node may serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeStanding")]
pub enum Standing {
    /// The node holds its lease.
    Serving,
    /// The lease has expired. The sessions wait for a new one.
    Suspended,
    /// The lease expired so long ago that the sessions are closed.
    Lost,
}

impl From<lease::LeaseState> for Standing {
    fn from(standing: lease::LeaseState) -> Self {
        match standing {
            lease::LeaseState::Serving => Standing::Serving,
            lease::LeaseState::Suspended => Standing::Suspended,
            lease::LeaseState::Lost => Standing::Lost,
        }
    }
}

/// One Raft group, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RaftGroupStatus")]
pub struct GroupStatus {
    /// `routes` or `store`.
    pub name: String,
    /// Name of the leader. Null if it is not known.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// Index of the last entry in this node's log. Null if the node has no log of the group.
    pub last_log: Option<u64>,
    /// Index of the last entry that this node has applied.
    pub applied: Option<u64>,
    /// Names of the members that vote.
    pub voters: Vec<String>,
    /// Names of the members that do not vote.
    pub learners: Vec<String>,
}

impl GroupStatus {
    /// Whether the node is not in the group, for example because it has no copy of the store.
    pub fn is_foreign(&self) -> bool {
        self.last_log.is_none_or(|last| last == 0 && self.voters.is_empty() && self.learners.is_empty())
    }
}

/// One node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterMember")]
pub struct MemberStatus {
    /// The id: 16 hexadecimal digits.
    pub id: String,
    /// The node's `node.name`.
    pub name: String,
    /// The `host:port` for connections between nodes. Empty if there is none.
    pub address: String,
    /// The state in the route table.
    pub state: MemberState,
    /// Whether this node is connected to it. Always true for the node itself.
    pub connected: bool,
    /// Number of its sessions in the route table.
    pub sessions: usize,
    /// Its role in the cluster. Null for a single server.
    #[serde(default)]
    pub role: Option<Role>,
    /// Whether `althing drain` is running on it.
    #[serde(default)]
    pub stopping: bool,
}

/// A member's role in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeRole")]
pub enum Role {
    /// It has a copy of the store, and votes.
    Replica,
    /// It is fetching a copy of the store, to become a replica.
    Copying,
    /// It serves clients, and becomes a replica if one is needed.
    Spare,
    /// Its removal has begun.
    BeingRemoved,
}

/// The state of a node in the route table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeState")]
pub enum MemberState {
    /// The node is up.
    Up,
    /// The node is down. Its sessions have ended.
    Down,
    /// The node was never up, or the responding node can reach neither it nor a quorum.
    Unknown,
}

/// The status of a single server.
pub fn single(context: &Arc<NodeContext>) -> StatusSource {
    let context = Arc::clone(context);
    Arc::new(move || {
        let id = context.node_id.to_string();
        let name = context.config().node.name.clone();
        let sessions = context.routes.sessions();
        ClusterStatus {
            node: NodeStatus {
                id: id.clone(),
                name: name.clone(),
                incarnation: 1,
                standing: context.lease.state().into(),
                lease_remaining_ms: None,
                accepted_connections: Some(context.metrics.accepted_connections()),
            },
            groups: Vec::new(),
            members: vec![MemberStatus {
                id,
                name,
                address: String::new(),
                state: MemberState::Up,
                connected: true,
                sessions,
                role: None,
                stopping: false,
            }],
            sessions,
            waiting_for: None,
            replicas: None,
            may_fail: None,
            database: None,
        }
    })
}

/// Adds to the status from `source` why the store refuses all clients, if it does.
pub fn with_store(source: StatusSource, context: &Arc<NodeContext>) -> StatusSource {
    let context = Arc::clone(context);
    Arc::new(move || {
        let mut status = source();
        let engine = &context.storage.engine;
        if engine.failure().is_some() {
            status.waiting_for.get_or_insert_with(|| "a restart: the store has failed".to_owned());
        } else if engine.is_restoring() {
            status.waiting_for.get_or_insert_with(|| "the end of a restore".to_owned());
        }
        status
    })
}

/// Adds the state of the database to the status from `source`.
pub fn with_database(source: StatusSource, database: Arc<Database>) -> StatusSource {
    Arc::new(move || {
        let name = database.name();
        let host = database.engine().status().host;
        ClusterStatus {
            database: Some(DatabaseStatus { name, host, problem: database.problem() }),
            ..source()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn a_single_node_serves_without_groups() {
        let status = single(&Arc::new(crate::testing::context()))();
        assert!(status.settled());
        assert_eq!(status.name_of("0000000000000001"), Some("node-0"));
        let text = serde_json::to_string(&status).unwrap();
        assert!(text.contains("\"standing\":\"serving\""), "{text}");
        assert_eq!(serde_json::from_str::<ClusterStatus>(&text).unwrap(), status);
    }

    #[actix_rt::test]
    async fn without_leader_or_lease_a_node_is_not_settled() {
        let mut status = single(&Arc::new(crate::testing::context()))();
        status.groups.push(GroupStatus {
            name: "routes".into(),
            leader: None,
            term: 3,
            last_log: Some(1),
            applied: Some(1),
            voters: vec!["node-0".into()],
            learners: vec![],
        });
        assert!(!status.settled());
        status.groups[0].leader = Some("node-0".into());
        assert!(status.settled());
        status.node.standing = Standing::Suspended;
        assert!(!status.settled());
    }
}
