//! Linearizable reads: one request to the leader serves all reads that wait at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::leader::{Leader, leased_read_index};
use super::types::Group;
use crate::boxed;
use crate::bugs::Bug;

/// Maximum number of reads that wait for the next request. Further reads wait for a place in this queue.
const QUEUE: usize = 4_096;
/// Maximum number of reads that wait for another one's request. The next one causes a request, and takes them along.
/// Each of them occupies one of a module's workers, so this must stay far below the number of those.
const MAX_JOINING: usize = 8;

/// Tells a read that it may begin.
type Waiter = oneshot::Sender<()>;

/// Makes the reads of a node linearizable. Cheap to clone.
#[derive(Clone)]
pub struct Barrier {
    waiters: mpsc::Sender<Waiter>,
    /// The reads that join the next request, but do not cause one.
    joining: Arc<Mutex<Vec<Waiter>>>,
    /// Calls [`leased_read_index`].
    leased_index: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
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
        let (waiters, mut queue) = mpsc::channel::<Waiter>(QUEUE);
        let raft = leader.raft.clone();
        let barrier = Barrier {
            waiters,
            joining: Arc::default(),
            leased_index: Arc::new(move || leased_read_index(&raft)),
            named: Arc::default(),
            applied: applied.clone(),
        };

        let named = Arc::clone(&barrier.named);
        let joining = Arc::clone(&barrier.joining);
        let supervisor = leader.links.supervisor().clone();
        boxed::spawn(supervisor.finite("raft_reads", async move {
            let mut together = Vec::new();
            while queue.recv_many(&mut together, QUEUE).await > 0 {
                together.retain(|waiter| !waiter.is_closed());
                if together.is_empty() {
                    continue;
                }
                together.append(&mut joining.lock());

                // All these reads began before the request, so the reply is valid for each of them.
                let index = if Bug::ReadWithoutLeader.is_active() { 0 } else { leader.read_index().await };
                named.fetch_max(index, Ordering::AcqRel);
                if *applied.borrow() >= index {
                    release(together.drain(..));
                    continue;
                }

                let done = std::mem::take(&mut together);
                let mut applied = applied.clone();
                boxed::spawn(async move {
                    if applied.wait_for(|applied| *applied >= index).await.is_ok() {
                        release(done);
                    }
                });
            }
        }));
        barrier
    }

    /// Whether this node still has to apply entries that were committed when the leader answered last. `false` also if no
    /// leader answers.
    pub fn is_behind(&self) -> bool {
        *self.applied.borrow() < self.named.load(Ordering::Acquire)
    }

    /// The number of reads that wait for the next request.
    pub fn waiting(&self) -> usize {
        self.waiters.max_capacity() - self.waiters.capacity()
    }

    /// Returns `true` when this node has applied all entries that were committed when the call began, and `false` if
    /// that takes longer than `deadline`.
    pub async fn pass(&self, deadline: Duration) -> bool {
        let all = async {
            if let Some(index) = (self.leased_index)() {
                self.named.fetch_max(index, Ordering::AcqRel);
                let mut applied = self.applied.clone();
                return applied.wait_for(|applied| *applied >= index).await.is_ok();
            }

            let (waiter, passed) = oneshot::channel();
            self.waiters.send(waiter).await.is_ok() && passed.await.is_ok()
        };
        tokio::time::timeout(deadline, all).await.unwrap_or(false)
    }

    /// As [`pass`](Self::pass), but waits for the request of another read instead of causing one. Returns `false` if the caller has to
    /// pass by itself: after `max_wait`, or immediately on the leader, which needs no request.
    pub(crate) async fn join_next_request(&self, max_wait: Duration) -> bool {
        if (self.leased_index)().is_some() {
            return false;
        }

        let (waiter, passed) = oneshot::channel();
        {
            let mut joining = self.joining.lock();
            if joining.len() >= MAX_JOINING {
                return false;
            }
            joining.push(waiter);
        }
        matches!(tokio::time::timeout(max_wait, passed).await, Ok(Ok(())))
    }
}

fn release(waiters: impl IntoIterator<Item = Waiter>) {
    for waiter in waiters {
        // An error means that the read does not wait any more.
        let _ = waiter.send(());
    }
}
