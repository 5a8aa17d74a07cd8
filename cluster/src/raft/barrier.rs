//! Linearizable reads: one request to the leader serves all reads that wait at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use tokio::sync::{mpsc, oneshot, watch};

use super::leader::Leader;
use super::types::Group;
use crate::boxed;
use crate::bugs::Bug;

/// Maximum number of reads that wait for the next request. Further reads wait for a place in this queue.
const QUEUE: usize = 4_096;

/// Makes the reads of a node linearizable. Cheap to clone.
#[derive(Clone)]
pub struct Barrier {
    waiters: mpsc::Sender<oneshot::Sender<()>>,
    /// The index that the leader has named last.
    named: Arc<AtomicU64>,
    /// The index up to which this node has applied the log.
    applied: watch::Receiver<u64>,
}

impl Barrier {
    /// Starts the background task on the runtime of the group. `applied` is the index up to which this node has
    /// applied the log.
    pub(crate) fn start<C: Group, M: RaftStateMachine<C>>(
        leader: Leader<C, M>,
        applied: watch::Receiver<u64>,
    ) -> Self {
        let (waiters, mut queue) = mpsc::channel::<oneshot::Sender<()>>(QUEUE);
        let barrier = Barrier { waiters, named: Arc::default(), applied: applied.clone() };
        let (named, supervisor) = (Arc::clone(&barrier.named), leader.links.supervisor().clone());
        boxed::spawn(supervisor.finite("raft_reads", async move {
            let mut together = Vec::new();
            while queue.recv_many(&mut together, QUEUE).await > 0 {
                together.retain(|waiter| !waiter.is_closed());
                if together.is_empty() {
                    continue;
                }
                // All these reads began before the request, so the reply is valid for each of them.
                let index = if Bug::ReadWithoutLeader.is_active() { 0 } else { leader.read_index().await };
                named.fetch_max(index, Ordering::AcqRel);
                let (done, mut applied) = (std::mem::take(&mut together), applied.clone());
                boxed::spawn(async move {
                    if applied.wait_for(|applied| *applied >= index).await.is_ok() {
                        for waiter in done {
                            // An error means that the read does not wait any more.
                            let _ = waiter.send(());
                        }
                    }
                });
            }
        }));
        barrier
    }

    /// Whether this node still has to apply entries that were committed when the leader answered last. `false` also if no
    /// leader answers.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        *self.applied.borrow() < self.named.load(Ordering::Acquire)
    }

    /// The number of reads that wait for the next request.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiters.max_capacity() - self.waiters.capacity()
    }

    /// Returns `true` when this node has applied all entries that were committed when the call began, and `false` if
    /// that takes longer than `deadline`.
    pub async fn pass(&self, deadline: Duration) -> bool {
        let (waiter, passed) = oneshot::channel();
        let all = async { self.waiters.send(waiter).await.is_ok() && passed.await.is_ok() };
        tokio::time::timeout(deadline, all).await.unwrap_or(false)
    }
}
