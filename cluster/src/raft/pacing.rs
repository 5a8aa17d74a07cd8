//! Decides when a follower of `store` gets its next request. Under light load, each request costs more than the entries in it.
//!
//! - A quorum does not need all followers. A *spare* one gets its entries in batches, unless a read on it is waiting, or a write is slow.
//!   If it then overtakes another follower, the two swap roles (`followers.rs`).
//! - After each commit, openraft has a request without entries: a *notice*. A follower needs the commit index immediately only for a
//!   linearizable read, and asks the leader before such a read. So a notice waits for the next entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::node_id::NodeId;

/// The longest time for which a notice waits for entries.
const NOTICE_DELAY: Duration = Duration::from_millis(50);
/// The interval between two requests to a spare follower. It is well below the time in which a successor has to catch up.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// A write that takes longer is also sent to the spare followers.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

/// The reasons to send a follower its next request early.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    /// The commit index that reads on the follower are waiting for.
    read_index: u64,
    /// Counts the slow writes.
    slow_writes: u64,
}

type Demands = Mutex<BTreeMap<NodeId, watch::Sender<Demand>>>;

/// The pacing of all followers of a group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pacing(Option<Arc<Demands>>);

impl Pacing {
    /// For a group whose followers need entries only for the quorum and for linearizable reads.
    pub(crate) fn lazy() -> Self {
        Pacing(Some(Arc::default()))
    }

    /// For a group whose followers need each entry and each commit index immediately.
    pub(crate) fn immediate() -> Self {
        Pacing(None)
    }

    /// Records that a node is waiting until it has applied `index`.
    pub(crate) fn record_read(&self, node: NodeId, index: u64) {
        let Some(demands) = &self.0 else { return };
        if let Some(demand) = demands.lock().get(&node) {
            demand.send_if_modified(|demand| {
                let before = demand.read_index;
                demand.read_index = index.max(before);
                index > before
            });
        }
    }

    /// Runs a `write` of the leader, and involves all followers if it is slow.
    pub(crate) async fn hedge<T>(&self, write: impl Future<Output = T>) -> T {
        let mut write = std::pin::pin!(write);
        if let Some(demands) = &self.0 {
            if let Ok(written) = timeout(HEDGE_DELAY, &mut write).await {
                return written;
            }
            demands.lock().values().for_each(|demand| demand.send_modify(|demand| demand.slow_writes += 1));
        }
        write.await
    }

    /// Paces the `requests` for one follower. openraft creates each when it is polled, with all entries that the follower lacks.
    pub(crate) fn pace<C: RaftTypeConfig, S, F>(
        &self,
        follower: NodeId,
        requests: S,
        is_spare: F,
    ) -> impl Stream<Item = AppendEntriesRequest<C>> + use<C, S, F>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Unpin,
        F: Fn() -> bool,
    {
        let Some(demands) = &self.0 else { return requests.left_stream() };

        let demand = demands
            .lock()
            .entry(follower)
            .or_insert_with(|| watch::Sender::new(Demand::default()))
            .subscribe();
        let paced = Paced {
            requests: requests.fuse(),
            demand,
            is_spare,
            met: Demand::default(),
            sent: 0,
            batch_due: None,
        };
        stream::unfold(paced, async |mut paced| Some((paced.next().await?, paced))).right_stream()
    }
}

/// The requests for one follower.
struct Paced<S, F> {
    requests: S,
    demand: watch::Receiver<Demand>,
    is_spare: F,
    /// The demand that the last request has met.
    met: Demand,
    sent: u64,
    /// When a spare follower gets its next request; `None` while it is catching up.
    batch_due: Option<Instant>,
}

impl<C, S, F> Paced<S, F>
where
    C: RaftTypeConfig,
    S: Stream<Item = AppendEntriesRequest<C>> + Unpin,
    F: Fn() -> bool,
{
    async fn next(&mut self) -> Option<AppendEntriesRequest<C>> {
        let met = self.met;
        if let Some(due) = self.batch_due
            && (self.is_spare)()
        {
            let is_urgent =
                |demand: &Demand| demand.read_index > met.read_index || demand.slow_writes > met.slow_writes;
            tokio::select! {
                biased;
                _ = self.demand.wait_for(is_urgent) => {}
                () = sleep_until(due) => {}
            }
        }

        // Before the request is created, so that a later slow write counts for the next one.
        let slow_writes = self.demand.borrow().slow_writes;
        let mut request = self.requests.next().await?;
        let mut late = std::pin::pin!(tokio::time::sleep(NOTICE_DELAY));
        // openraft counts a reply for all earlier requests too.
        while request.entries.is_empty() {
            tokio::select! {
                biased;
                next = self.requests.next() => match next {
                    Some(next) => request = next,
                    None => break,
                },
                _ = self.demand.wait_for(|demand| demand.read_index > met.read_index) => break,
                () = &mut late => break,
            }
        }

        let [last, committed] =
            [request.last_log_id(), request.leader_commit.clone()].map(|id| id.map_or(0, |id| id.index));
        self.met = Demand { read_index: committed.min(last), slow_writes };
        self.sent += 1;
        // Heartbeats and probes are streams of one request, whose end must not wait.
        self.batch_due = (self.sent > 1 && last >= committed).then(|| Instant::now() + BATCH_INTERVAL);
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::stream::LocalBoxStream;
    use openraft::EntryPayload;
    use openraft::alias::{EntryOf, LogIdOf, VoteOf};
    use openraft::impls::leader_id_adv::LeaderId;
    use tokio::sync::mpsc;

    use super::*;
    use crate::raft::types::StoreGroup;

    const FOLLOWER: NodeId = NodeId::new(2);

    /// The index before the entries, their number, and the commit index.
    type Request = (u64, u64, u64);

    /// The leader's side of one follower.
    struct Follower {
        offered: mpsc::UnboundedSender<Request>,
        sent: LocalBoxStream<'static, Request>,
        _pacing: Pacing,
    }

    impl Follower {
        fn new(pacing: &Pacing, is_spare: bool) -> Self {
            let (offered, mut receiver) = mpsc::unbounded_channel();
            let id = |index| LogIdOf::<StoreGroup>::new(LeaderId { term: 1, node_id: NodeId::new(7) }, index);
            let requests =
                stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(move |(previous, entries, commit)| {
                    let entry =
                        |n| EntryOf::<StoreGroup> { log_id: id(previous + n), payload: EntryPayload::Blank };
                    AppendEntriesRequest::<StoreGroup> {
                        vote: VoteOf::<StoreGroup>::new_committed(1, NodeId::new(7)),
                        prev_log_id: Some(id(previous)),
                        entries: (1..=entries).map(entry).collect(),
                        leader_commit: Some(id(commit)),
                    }
                });
            let sent = pacing.pace(FOLLOWER, requests, move || is_spare).map(|sent| {
                (
                    sent.prev_log_id.unwrap().index,
                    sent.entries.len() as u64,
                    sent.leader_commit.unwrap().index,
                )
            });
            Follower { offered, sent: sent.boxed_local(), _pacing: pacing.clone() }
        }

        /// A spare follower that has just got the log up to index 2.
        fn spare(pacing: &Pacing) -> Self {
            let mut follower = Follower::new(pacing, true);
            assert!(follower.gets_immediately((0, 1, 0)) && follower.gets_immediately((1, 1, 1)));
            follower
        }

        fn gets_immediately(&mut self, request: Request) -> bool {
            self.offered.send(request).unwrap();
            self.poll() == Some(request)
        }

        fn poll(&mut self) -> Option<Request> {
            self.sent.next().now_or_never().flatten()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_for_entries_but_not_for_long() {
        let mut follower = Follower::new(&Pacing::lazy(), false);
        assert!(!follower.gets_immediately((1, 0, 1)));
        assert!(follower.gets_immediately((1, 2, 1)));
        assert!(!follower.gets_immediately((3, 0, 3)));
        assert_eq!(follower.sent.next().await, Some((3, 0, 3)));
        let Follower { offered, sent, .. } = follower;
        offered.send((4, 0, 4)).unwrap();
        drop(offered);
        assert_eq!(
            sent.collect::<Vec<_>>().now_or_never(),
            Some(vec![(4, 0, 4)]),
            "the last request is not lost"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_that_a_read_waits_for_is_sent_immediately() {
        let pacing = Pacing::lazy();
        let mut follower = Follower::new(&pacing, false);
        assert!(!follower.gets_immediately((5, 0, 5)));
        pacing.record_read(NodeId::new(3), 5);
        assert_eq!(follower.poll(), None, "the read is on another node");
        pacing.record_read(FOLLOWER, 5);
        assert_eq!(follower.poll(), Some((5, 0, 5)));
        assert!(!follower.gets_immediately((6, 0, 6)), "no read needs this one");
        assert!(Follower::new(&Pacing::immediate(), true).gets_immediately((5, 0, 5)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_follower_gets_batches_unless_a_read_waits() {
        let pacing = Pacing::lazy();
        let began = Instant::now();
        let mut follower = Follower::spare(&pacing);
        assert!(!follower.gets_immediately((2, 5, 7)));
        assert_eq!((follower.sent.next().await, began.elapsed()), (Some((2, 5, 7)), BATCH_INTERVAL));
        pacing.record_read(FOLLOWER, 7);
        assert!(!follower.gets_immediately((7, 1, 8)), "it has all that this read needs");
        pacing.record_read(FOLLOWER, 8);
        assert_eq!(follower.poll(), Some((7, 1, 8)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_write_goes_to_the_spare_follower() {
        let pacing = Pacing::lazy();
        let began = Instant::now();
        let mut follower = Follower::spare(&pacing);
        pacing.hedge(tokio::time::sleep(HEDGE_DELAY / 5)).await;
        assert!(!follower.gets_immediately((2, 2, 3)));
        assert_eq!(pacing.hedge(follower.sent.next()).await, Some((2, 2, 3)));
        assert!(began.elapsed() < 2 * HEDGE_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_follower_catches_up_without_pauses() {
        let mut follower = Follower::new(&Pacing::lazy(), true);
        assert!((0..5).all(|part| follower.gets_immediately((part * 10, 10, 50))));
        assert!(!follower.gets_immediately((50, 1, 50)));
    }
}
