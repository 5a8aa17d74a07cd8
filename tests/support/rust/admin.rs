//! A client for the admin socket of a node. Requests and answers are JSON objects, one per line.
//!
//! The types repeat the parts of the answers that the tests need. A change that would break other clients of the socket
//! therefore breaks a test.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::deadline::within;

/// The state of a cluster from the point of view of one node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterStatus {
    /// The node that has answered.
    pub node: NodeStatus,
    /// The Raft groups.
    pub groups: Vec<GroupStatus>,
    /// All nodes that this one knows, including itself.
    pub members: Vec<MemberStatus>,
    /// Number of sessions in the node's route table.
    pub sessions: usize,
    /// The condition that must be met before the node serves clients; `None` if it serves.
    pub waiting_for: Option<String>,
    /// The number of replicas that the cluster is to have, once it is fixed.
    pub replicas: Option<usize>,
    /// How many replicas may still fail.
    pub may_fail: Option<isize>,
}

/// The node that has answered.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeStatus {
    /// The name of the node.
    pub name: String,
    /// The number of times the node was started.
    pub incarnation: u64,
    /// `serving`, `suspended` or `lost`.
    pub standing: String,
}

/// A Raft group from the point of view of a node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct GroupStatus {
    /// `routes` or `store`.
    pub name: String,
    /// The name of the leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last entry in the log of the node.
    pub last_log: Option<u64>,
    /// The index of the last log entry that the node has applied.
    pub applied: Option<u64>,
    /// The names of the voting members.
    pub voters: Vec<String>,
}

/// A node from the point of view of another one.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct MemberStatus {
    /// The name of the node.
    pub name: String,
    /// `up`, `down` or `unknown`, according to the route table.
    pub state: String,
    /// Whether there is a connection to the node.
    pub connected: bool,
    /// The id of the node.
    pub id: String,
    /// `replica`, `copying`, `spare` or `being_removed`.
    pub role: Option<String>,
}

impl ClusterStatus {
    /// Whether the node serves clients and knows the leader of each group to which it belongs.
    pub fn settled(&self) -> bool {
        let is_led = |group: &GroupStatus| group.leader.is_some() || group.applied.is_none();
        self.serves() && !self.groups.is_empty() && self.groups.iter().all(is_led)
    }

    /// Whether the node has a valid lease.
    pub fn serves(&self) -> bool {
        self.node.standing == "serving"
    }

    /// The group with this name.
    pub fn group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// The state of a node in the route table: `up`, `down` or `unknown`.
    pub fn state_of(&self, name: &str) -> &str {
        let found = self.members.iter().find(|member| member.name == name);
        found.map_or("unknown", |member| member.state.as_str())
    }

    /// Number of nodes that are up according to the route table.
    pub fn up(&self) -> usize {
        self.members.iter().filter(|member| member.state == "up").count()
    }
}

/// The sessions of an address in a node's route table.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RouteReport {
    /// The index of the last log entry that the node has applied.
    pub applied: u64,
    /// The sessions.
    pub sessions: Vec<SessionReport>,
}

/// A session in the route table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct SessionReport {
    /// The full JID.
    pub jid: String,
    /// The id of the session's node.
    pub node_id: String,
    /// The name of that node, if it is known.
    pub node: Option<String>,
    /// The incarnation of that node.
    pub incarnation: u64,
    /// The index of the log entry with the bind.
    pub bind: u64,
}

/// Sends a request to the node with the data directory `data` and returns its answer.
///
/// # Errors
/// The node is not running, does not answer within one step, or reports a failure.
pub async fn ask(data: &Path, request: &Value) -> Result<Value> {
    within("an answer of the admin socket", async {
        let stream = UnixStream::connect(data.join("admin.sock")).await.context("the admin socket")?;
        let mut stream = BufReader::new(stream);
        stream.write_all(format!("{request}\n").as_bytes()).await?;
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let answer: Value = serde_json::from_str(&line).context("no JSON")?;
        ensure!(answer["answer"] != "failed.1", "{request} failed: {}", answer["reason"]);
        Ok(answer)
    })
    .await
}

/// The state of the cluster from the point of view of the node.
///
/// # Errors
/// See [`ask`].
pub async fn status(data: &Path) -> Result<ClusterStatus> {
    let answer = ask(data, &json!({"request": "cluster_status.1"})).await?;
    Ok(serde_json::from_value(answer)?)
}

/// The sessions of `jid`, which can be a full or a bare JID.
///
/// # Errors
/// See [`ask`].
pub async fn route(data: &Path, jid: &str) -> Result<RouteReport> {
    let answer = ask(data, &json!({"request": "route.1", "jid": jid})).await?;
    Ok(serde_json::from_value(answer)?)
}

/// Performs an operation, and returns its output.
///
/// # Errors
/// See [`ask`].
pub async fn operate(data: &Path, name: &str, input: Value) -> Result<Value> {
    let mut answer = ask(data, &json!({"request": "operation.1", "name": name, "input": input})).await?;
    Ok(answer["output"].take())
}

/// Creates an account.
///
/// # Errors
/// See [`ask`].
pub async fn add_user(data: &Path, jid: &str, password: &str) -> Result<()> {
    operate(data, "put_user", json!({"user": jid, "password": password, "only": "create"})).await.map(drop)
}

/// Disables or enables an account. Returns whether the account exists.
///
/// # Errors
/// See [`ask`].
pub async fn set_disabled(data: &Path, jid: &str, disabled: bool) -> Result<bool> {
    match operate(data, "put_user", json!({"user": jid, "disabled": disabled, "only": "change"})).await {
        Err(error) if format!("{error:#}").contains("has no account") => Ok(false),
        result => result.map(|_| true),
    }
}
