//! Linearizable reads: one request to the leader serves all reads that wait at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::leader::{Leader, leased_read_index};
use super::types::Group;
use crate::boxed;
use crate::bugs::Bug;

/// Maximum number of reads that wait for the next request. Further reads wait for a place in this queue.
const QUEUE: usize = 4_096;
/// Maximum number of reads that wait for an index without a request. The next one causes a request, which makes the leader send the
/// entries for all of them. Each of them occupies one of a module's workers, so this must stay far below the number of those.
const MAX_UNHURRIED: usize = 8;

/// Tells a read that it may begin.
type Waiter = oneshot::Sender<()>;

/// Makes the reads of a node linearizable. Cheap to clone.
#[derive(Clone)]
pub struct Barrier {
    waiters: mpsc::Sender<Waiter>,
    /// The permits of the reads that wait for an index without a request.
    unhurried: Arc<Semaphore>,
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
            unhurried: Arc::new(Semaphore::new(MAX_UNHURRIED)),
            leased_index: Arc::new(move || leased_read_index(&raft)),
            named: Arc::default(),
            applied: applied.clone(),
        };

        let named = Arc::clone(&barrier.named);
        let supervisor = leader.links.supervisor().clone();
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

    /// Returns `true` when this node has applied the committed entry `index`. It sends no request, so the entry arrives at the leader's
    /// [own pace](super::pacing). Returns `false` if the caller has to [`pass`](Self::pass) instead: after `max_wait`, or immediately
    /// if too many reads are waiting.
    pub(crate) async fn wait_for_index(&self, index: u64, max_wait: Duration) -> bool {
        if *self.applied.borrow() >= index {
            return true;
        }

        let Ok(_permit) = self.unhurried.try_acquire() else { return false };
        let mut applied = self.applied.clone();
        let reached = async { applied.wait_for(|applied| *applied >= index).await.is_ok() };
        tokio::time::timeout(max_wait, reached).await.unwrap_or(false)
    }
}

fn release(waiters: impl IntoIterator<Item = Waiter>) {
    for waiter in waiters {
        // An error means that the read does not wait any more.
        let _ = waiter.send(());
    }
}
