//! The released methods of [`Links`], which take and return the frozen enums of tasks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Links, wrong_reply};
use crate::link::counts::TaskCount;
use crate::link::error::LinkError;
use crate::link::frame::Lane;
use crate::link::peer::Line;
use crate::node_id::NodeId;
use crate::task::{ClusterTask, Reply, TaskReply};

impl Links {
    /// The numbers of sent and executed tasks by kind.
    pub fn counts(&self) -> Vec<TaskCount> {
        self.runner.counts.by_kind()
    }

    /// Executes `task` on `node`, which may be this one, after all tasks that were sent to it before. Returns without
    /// waiting for that.
    ///
    /// # Errors
    /// [`LinkError::NotMember`], [`LinkError::Full`], [`LinkError::TooLarge`] and [`LinkError::Wire`]: the task will
    /// not be executed.
    pub fn run_on(&self, node: NodeId, task: ClusterTask) -> Result<(), LinkError> {
        self.send(node, task)
    }

    /// As [`Links::run_on`] for another node, but takes a reference, so that the caller keeps a task that was not
    /// accepted.
    ///
    /// # Errors
    /// As [`Links::run_on`]; [`LinkError::NotMember`] for this node's own ID.
    pub fn post(&self, node: NodeId, task: &ClusterTask) -> Result<(), LinkError> {
        self.send_to_peer(node, &task.clone().into())
    }

    /// Executes `task` on all peers, but not on this node. Returns for each peer whether the task was queued; empty
    /// on a single server.
    pub fn run_on_all_but_self(&self, task: &ClusterTask) -> Vec<(NodeId, Result<(), LinkError>)> {
        let body = self.body(task.row(), task.encode());
        let post = |line: &Arc<Line>| line.post(task.kind().since(), body.clone()?);
        let peers = self.peers.read();
        let lines = peers.iter().filter_map(|(node, peer)| Some((*node, peer.line(Lane::Tasks)?)));
        lines.map(|(node, line)| (node, post(line))).collect()
    }

    /// Executes `task` on `node`, which may be this one, and waits up to `deadline` for its reply.
    ///
    /// # Errors
    /// [`LinkError`]. After `Deadline`, `PeerDown`, and `Refused` with `ReplyLost` or `Failed`, the task may have
    /// been executed.
    pub async fn ask(
        &self,
        node: NodeId,
        task: ClusterTask,
        deadline: Duration,
    ) -> Result<TaskReply, LinkError> {
        released_reply(self.request_task(node, task.into(), deadline).await?)
    }

    /// Executes `task` on another node. Calls `done` once, with the reply or an error. No lock of the links is held
    /// then, and `done` must not block. There is no deadline: `done` is called when the node has answered or is
    /// declared down.
    ///
    /// # Errors
    /// As [`Links::post`]; `done` is not called then.
    pub fn ask_then(
        &self,
        node: NodeId,
        task: &ClusterTask,
        done: impl FnOnce(Result<TaskReply, LinkError>) + Send + 'static,
    ) -> Result<(), LinkError> {
        self.request_then(node, &task.clone().into(), |reply| done(reply.and_then(released_reply)))
    }

    /// Executes `task` on all of `nodes` concurrently, and waits up to `deadline` for their replies. Returns one
    /// result per node, because only some of them may fail.
    pub async fn ask_each(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        task: &ClusterTask,
        deadline: Duration,
    ) -> Vec<(NodeId, Result<TaskReply, LinkError>)> {
        let asked = nodes.into_iter().map(async |node| (node, self.ask(node, task.clone(), deadline).await));
        join_all(asked).await
    }
}

fn released_reply(reply: Reply) -> Result<TaskReply, LinkError> {
    reply.try_into().map_err(|_| wrong_reply())
}
