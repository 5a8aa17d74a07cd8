//! Executes tasks on the node to which they were sent. The server implements the trait in one `match`.
//!
//! Before executing a remote task, a node waits up to 20 s for each of these conditions, and otherwise rejects the task:
//!
//! - It has applied the `routes` log up to the sender's applied index and the task's bind index.
//! - Its sessions have been notified of all failed nodes, so that messages stored by those nodes are delivered before later ones.
//! - It holds a lease. The sender's incarnation must also be up, but the node does not wait for that.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::link::frame::Lane;
use crate::link::hello::Hello;
use crate::node_id::{Incarnation, NodeId};
use crate::task::{ClusterTask, Reply};

/// The sender of a task, and its state when it sent the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskSource {
    /// The sending node.
    pub node: NodeId,
    /// The incarnation of the sender. The executor refuses the task if the route table has this incarnation as down.
    pub incarnation: Incarnation,
    /// The index up to which the sender had applied the log of `routes`. The executor waits until its own table has
    /// reached it, because otherwise it could miss a session that the sender knows.
    pub applied: u64,
}

/// Why a task was not executed, or has no reply. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TaskRefusal {
    /// The node does not know this kind of task.
    #[error("task kind {0} is unknown there")]
    Unknown(u16),
    /// The task cannot be decoded.
    #[error("the task is malformed: {0}")]
    Malformed(String),
    /// The node has no lease. It executes nothing until it has one again.
    #[error("the node is suspended")]
    Suspended,
    /// The sender has been declared down.
    #[error("the sender is declared down")]
    StaleSender,
    /// The task may have been executed, but its reply is not available any more.
    #[error("the reply is lost")]
    ReplyLost,
    /// The task has failed after it began.
    #[error("{0}")]
    Failed(String),
}

/// The state of a task when the next one may start.
pub enum Begun {
    /// It is done.
    Done(Reply),
    /// The rest of the task does not affect later tasks, and runs in the background.
    Later(BoxFuture<'static, Result<Reply, TaskRefusal>>),
}

impl Begun {
    /// Waits for the rest of the task.
    ///
    /// # Errors
    /// The rest has failed.
    pub async fn finish(self) -> Result<Reply, TaskRefusal> {
        match self {
            Begun::Done(reply) => Ok(reply),
            Begun::Later(rest) => rest.await,
        }
    }
}

/// Executes tasks. Tasks of one node that must run in order are passed one after another, each after the previous
/// call has returned. All other tasks run concurrently.
#[async_trait]
pub trait TaskExecutor: Send + Sync + 'static {
    /// Executes `task` on this node. The task must not be forwarded to another one. The call may return before the task is
    /// done if later tasks need not wait for the rest.
    ///
    /// # Errors
    /// [`TaskRefusal`], which the sender gets if it has requested a reply. Without such a request, a refused task is
    /// logged and lost. So the implementation waits for conditions that may still be met, within the time limit of
    /// links.
    async fn execute(&self, source: TaskSource, task: ClusterTask) -> Result<Begun, TaskRefusal>;

    /// Whether this node still has tasks for other nodes that are not in the links yet, or may have lost some. If so,
    /// the other nodes treat its stop as a crash.
    fn has_unsent_tasks(&self) -> bool {
        true
    }
}

/// Answers requests of the lanes that carry no tasks.
#[async_trait]
pub trait LaneService: Send + Sync + 'static {
    /// Answers a request of the node `from`. Requests run concurrently.
    ///
    /// # Errors
    /// [`TaskRefusal`], which the other node gets.
    async fn answer(&self, from: NodeId, lane: Lane, request: Bytes) -> Result<Bytes, TaskRefusal>;

    /// Answers a question on the lane `discovery`. `from` is the hello of the other node. Its certificate contains
    /// the name in it, but the cluster ID and the node ID are not verified.
    ///
    /// # Errors
    /// [`TaskRefusal`], which the other node gets.
    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        self.answer(from.node, Lane::Discovery, request).await
    }
}

#[async_trait]
impl<T: LaneService> LaneService for Arc<T> {
    async fn answer(&self, from: NodeId, lane: Lane, request: Bytes) -> Result<Bytes, TaskRefusal> {
        (**self).answer(from, lane, request).await
    }

    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        (**self).discover(from, request).await
    }
}
