//! Queues for presence and roster events to nodes whose link is full.
//!
//! These events cannot return to a sender, and a session that misses one would show a wrong state forever. So if the link is
//! full, they wait in a queue for their node and are sent in order as soon as the link has space. Until then, messages to the node
//! are refused as if by the full link, so that none overtakes presence. If the node is declared down, its queue is dropped,
//! because its sessions have ended.
//!
//! If this queue is full too ([`MAX_TASKS`] or [`MAX_BYTES`]), the event is dropped, counted as `link_full` and logged with the
//! node. The node has then accepted nothing for a long time, and is about to be declared down or to lose its lease.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{error, warn};

use althing_base::metrics::Dropped;
use althing_cluster::link::LinkError;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ClusterTask;

use crate::core::context::NodeContext;

/// The maximum number of tasks that wait for one node.
pub(crate) const MAX_TASKS: usize = 4_096;

/// The maximum size of these tasks as they are sent, in bytes.
pub const MAX_BYTES: usize = 32 << 20;

/// The interval between two attempts to send over a full link. A link does not report when it has space.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The queues, one for each node whose link is full.
#[derive(Debug, Default)]
pub struct Overflow {
    queues: Mutex<HashMap<NodeId, Queue>>,
    /// The number of queues. If it is 0, no lock is needed.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each task with its size in bytes.
    tasks: VecDeque<(ClusterTask, usize)>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, task: ClusterTask) -> bool {
        // The link encodes the task again. This extra work happens only while a link is full. A task that cannot be encoded is
        // not sent.
        let Ok(encoded) = task.encode() else { return false };
        let bytes = encoded.len();
        if self.tasks.len() >= MAX_TASKS || self.bytes + bytes > MAX_BYTES {
            return false;
        }
        self.bytes += bytes;
        self.tasks.push_back((task, bytes));
        true
    }
}

impl Overflow {
    /// Whether tasks are waiting for `node`.
    pub fn holds(&self, node: NodeId) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.queues.lock().contains_key(&node)
    }

    /// Sends a task that needs no reply to `target`, after all tasks that wait for it. Normally none waits, and no lock is
    /// needed. This keeps the order: a caller that sends two tasks has seen the first one queued before it sends the second.
    pub fn send(&self, node: &Arc<NodeContext>, target: NodeId, task: ClusterTask) {
        if !self.holds(target) && !Self::is_full(node, target, &task) {
            return;
        }
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get_mut(&target) {
            if !queue.push(task) {
                node.metrics.dropped(Dropped::LinkFull);
                let member = node.links.name(target);
                warn!(member, "presence dropped: the queue for another node is full");
            }
            return;
        }
        if Self::is_full(node, target, &task) {
            let mut queue = Queue::default();
            queue.push(task);
            queues.insert(target, queue);
            self.count.store(queues.len(), Ordering::Release);
            node.spawn_critical("link_overflow", drain(Arc::clone(node), target));
        }
    }

    /// Gives a task to the link. Returns whether the link has no space for it.
    fn is_full(node: &NodeContext, target: NodeId, task: &ClusterTask) -> bool {
        match node.links.send_to_peer(target, task) {
            Ok(()) => {}
            Err(LinkError::Full) => return true,
            // The node is down, and its sessions have ended.
            Err(LinkError::NotMember(_) | LinkError::PeerDown) => node.metrics.dropped(Dropped::SessionGone),
            Err(problem) => {
                node.metrics.dropped(Dropped::Undeliverable);
                let member = node.links.name(target);
                let task = task.row().label;
                error!(member, task, error = %problem, "cannot send a task to another node: it is dropped");
            }
        }
        false
    }

    /// Drops the tasks that wait for `target`, which was declared down. They would be outdated when it returns.
    pub fn forget(&self, target: NodeId) {
        let mut queues = self.queues.lock();
        queues.remove(&target);
        self.count.store(queues.len(), Ordering::Release);
    }

    /// Whether no task is waiting.
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Sends waiting tasks until the link is full. Returns `false` if none is left.
    fn send_waiting(&self, node: &NodeContext, target: NodeId) -> bool {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&target) else { return false };

        while let Some((task, bytes)) = queue.tasks.front() {
            let bytes = *bytes;
            match node.links.send_to_peer(target, task) {
                Err(LinkError::Full) => return true,
                Err(LinkError::NotMember(_) | LinkError::PeerDown) => {
                    queue.tasks.clear();
                    break;
                }
                Ok(()) => {}
                Err(problem) => {
                    error!(
                        member = node.links.name(target), error = %problem,
                        "cannot send a task to another node: it is dropped"
                    );
                }
            }
            queue.tasks.pop_front();
            queue.bytes = queue.bytes.saturating_sub(bytes);
        }

        queues.remove(&target);
        self.count.store(queues.len(), Ordering::Release);
        false
    }
}

async fn drain(node: Arc<NodeContext>, target: NodeId) {
    while node.routing().overflow.send_waiting(&node, target) {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use althing_cluster::routes::BindIndex;
    use althing_cluster::task::ShowPresence;
    use althing_proto::jid::FullJid;

    use super::*;

    #[test]
    fn answers_of_a_megabyte_weigh_a_megabyte() {
        let mut queue = Queue::default();
        let shown = || ShowPresence {
            to: FullJid::new("a@b/c").unwrap(),
            owner: BindIndex(1),
            presences: vec![Bytes::from(vec![b'x'; 1 << 20])],
        };
        let taken = (0..100).take_while(|_| queue.push(shown().into())).count();
        assert_eq!(taken, 31, "of 1 MiB and a few bytes each");
    }
}
