//! Lets the next entries tell a follower the commit index.
//!
//! After each commit, openraft sends all followers a request without entries: a *notice*. On a node with little load, these
//! requests cost nearly as much as those with entries. A follower of `store` needs the index at once only for a
//! linearizable read, and asks the leader before such a read.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

/// The longest time for which a notice waits for entries.
const DELAY: Duration = Duration::from_millis(50);

/// The commit index that reads on other nodes wait for. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Awaited(watch::Sender<u64>);

impl Awaited {
    /// For a group whose followers need a commit index only for reads.
    pub(crate) fn by_reads() -> Self {
        Awaited(watch::Sender::new(0))
    }

    /// For a group whose followers need each commit index at once.
    pub(crate) fn always() -> Self {
        Awaited(watch::Sender::new(u64::MAX))
    }

    /// Records that another node waits until it has applied this index.
    pub(crate) fn raise(&self, index: u64) {
        self.0.send_if_modified(|awaited| std::mem::replace(awaited, index.max(*awaited)) < index);
    }

    /// The requests for one follower, without the notices that a later request replaces in time. openraft counts a reply for
    /// all earlier requests too.
    pub(crate) fn merge_notices<C: RaftTypeConfig, S>(
        &self,
        requests: S,
    ) -> impl Stream<Item = AppendEntriesRequest<C>> + use<C, S>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Unpin,
    {
        let start = (requests.fuse(), self.0.subscribe(), 0);
        stream::unfold(start, |(mut requests, mut awaited, told)| async move {
            let mut request = requests.next().await?;
            let mut late = std::pin::pin!(tokio::time::sleep(DELAY));
            while request.entries.is_empty() {
                tokio::select! {
                    biased;
                    next = requests.next() => match next {
                        Some(next) => request = next,
                        None => break,
                    },
                    _ = awaited.wait_for(|awaited| *awaited > told) => break,
                    () = &mut late => break,
                }
            }
            let told = request.leader_commit.as_ref().map_or(0, |id| id.index);
            Some((request, (requests, awaited, told)))
        })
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
    use crate::node_id::NodeId;
    use crate::raft::types::StoreGroup;

    /// The number of entries and the commit index.
    type Request = (u64, u64);

    /// A sender for the requests of the leader, and the merged requests.
    fn follower(awaited: &Awaited) -> (mpsc::UnboundedSender<Request>, LocalBoxStream<'static, Request>) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let id = |index| LogIdOf::<StoreGroup>::new(LeaderId { term: 1, node_id: NodeId::new(7) }, index);
        let requests = stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(move |(entries, commit)| {
            let entry = |n| EntryOf::<StoreGroup> { log_id: id(commit + n), payload: EntryPayload::Blank };
            AppendEntriesRequest::<StoreGroup> {
                vote: VoteOf::<StoreGroup>::new_committed(1, NodeId::new(7)),
                prev_log_id: Some(id(commit)),
                entries: (1..=entries).map(entry).collect(),
                leader_commit: Some(id(commit)),
            }
        });
        let merged = awaited.merge_notices(requests);
        (
            sender,
            merged.map(|sent| (sent.entries.len() as u64, sent.leader_commit.unwrap().index)).boxed_local(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_for_entries_but_not_for_long() {
        let awaited = Awaited::by_reads();
        let (leader, mut sent) = follower(&awaited);
        leader.send((0, 1)).unwrap();
        assert_eq!(sent.next().now_or_never(), None);
        leader.send((2, 1)).unwrap();
        assert_eq!(sent.next().now_or_never(), Some(Some((2, 1))));
        leader.send((0, 3)).unwrap();
        assert_eq!(sent.next().await, Some((0, 3)));
        leader.send((0, 4)).unwrap();
        drop(leader);
        assert_eq!(
            sent.collect::<Vec<_>>().now_or_never(),
            Some(vec![(0, 4)]),
            "the last request is not lost"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_that_a_node_waits_for_is_sent_at_once() {
        let awaited = Awaited::by_reads();
        let (leader, mut sent) = follower(&awaited);
        leader.send((0, 5)).unwrap();
        assert_eq!(sent.next().now_or_never(), None);
        awaited.raise(5);
        assert_eq!(sent.next().now_or_never(), Some(Some((0, 5))));
        leader.send((0, 6)).unwrap();
        assert_eq!(sent.next().now_or_never(), None, "no read needs this one");

        let awaited = Awaited::always();
        let (leader, mut sent) = follower(&awaited);
        awaited.raise(1);
        leader.send((0, 5)).unwrap();
        assert_eq!(sent.next().now_or_never(), Some(Some((0, 5))));
    }
}
