//! Finds the leader of a group in which this node has no seat.
//!
//! No leader sends heartbeats to such a node, so its own Raft knows no leader, or the one from the time when it had a seat. The
//! node asks the voters for the read index instead, since only the leader answers that, in every release.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::network::call;
use super::rpc::{Reply, Request};
use super::types::Group;
use crate::link::Links;
use crate::node_id::NodeId;

/// Interval between two checks whether the voters have changed.
const VOTERS_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two searches while no request to the leader fails.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without an answer, the leader counts as unknown. It is longer than an election.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a voter that does not lead is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How this node knows the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Source {
    /// From its own Raft, since it has a seat.
    #[default]
    Raft,
    /// From the last search, with this result.
    Search(Option<NodeId>),
}

/// The search for the leader of one group. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct LeaderSearch {
    source: watch::Sender<Source>,
    doubted: Arc<Notify>,
}

impl LeaderSearch {
    /// The leader as far as this node knows. `of_raft` is the one that its own Raft names.
    pub(crate) fn leader(&self, of_raft: Option<NodeId>) -> Option<NodeId> {
        match *self.source.borrow() {
            Source::Raft => of_raft,
            Source::Search(found) => found,
        }
    }

    /// Reports each new result.
    pub(crate) fn watch(&self) -> watch::Receiver<Source> {
        self.source.subscribe()
    }

    /// Starts the next search at once, because a request to the leader has failed or takes long.
    pub(crate) fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Follows the leader until the future is dropped. `voters` returns `None` while this node has a seat.
    pub(crate) async fn run<C: Group>(self, links: Arc<Links>, voters: impl Fn() -> Option<Vec<NodeId>>) {
        let sorted_voters = || {
            let mut voters = voters().filter(|voters| !voters.is_empty())?;
            voters.sort_unstable();
            Some(voters)
        };

        let mut last = None;
        let mut presumed = None;
        loop {
            let Some(asked) = sorted_voters() else {
                self.set(Source::Raft);
                self.pause(VOTERS_INTERVAL).await;
                continue;
            };

            let changed = async {
                while sorted_voters().as_ref() == Some(&asked) {
                    sleep(VOTERS_INTERVAL).await;
                }
            };
            // A leader that gives up its seat leads until it has passed its leadership on.
            let others = last.map_or_else(|| links.peers(), |last| vec![last]);
            let search = find(&asked, others, presumed.take(), |node| is_leader::<C>(&links, node));
            last = tokio::select! {
                found = timeout(SEARCH_TIMEOUT, search) => found.ok().flatten(),
                () = changed => continue,
            };

            self.set(Source::Search(last));
            if last.is_some() {
                let is_doubted = self.pause(SEARCH_INTERVAL).await;
                presumed = if is_doubted { None } else { last };
            }
        }
    }

    fn set(&self, source: Source) {
        self.source.send_if_modified(|known| std::mem::replace(known, source) != source);
    }

    /// Returns whether the pause has ended early, because the leader is in doubt.
    async fn pause(&self, longest: Duration) -> bool {
        tokio::time::timeout_at(crate::tick::next(longest), self.doubted.notified()).await.is_ok()
    }
}

async fn is_leader<C: Group>(links: &Links, node: NodeId) -> bool {
    matches!(call(links, node, Request::<C>::ReadIndex, SEARCH_TIMEOUT).await, Ok(Reply::ReadIndex(_)))
}

/// Asks `voters` until one of them leads, and `others` once. Each is asked on its own, so a silent node delays nothing.
///
/// The `presumed` leader is asked first. It usually responds in time, so the followers are not polled by every node without a seat.
async fn find<F: Future<Output = bool>>(
    voters: &[NodeId],
    mut others: Vec<NodeId>,
    presumed: Option<NodeId>,
    leads: impl Fn(NodeId) -> F,
) -> Option<NodeId> {
    let leads = &leads;
    let until_it_leads = |node: NodeId, retry_delay: Duration| async move {
        if presumed.is_some_and(|presumed| presumed != node) {
            sleep(RETRY_DELAY).await;
        }
        while !leads(node).await {
            sleep(retry_delay).await;
        }
        node
    };

    others.retain(|node| !voters.contains(node));
    let mut asked = FuturesUnordered::new();
    asked.extend(voters.iter().map(|node| until_it_leads(*node, RETRY_DELAY)));
    asked.extend(others.iter().map(|node| until_it_leads(*node, SEARCH_TIMEOUT)));
    asked.next().await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn followers_are_asked_only_if_the_leader_is_in_doubt_or_does_not_confirm() {
        let voters = [1, 2, 3].map(NodeId::new);
        let [silent, _, leader] = voters;
        let round_trip = Duration::from_millis(1);
        for (presumed, expected_requests, expected_delay) in
            [(Some(leader), 1, Duration::ZERO), (None, 3, Duration::ZERO), (Some(silent), 3, RETRY_DELAY)]
        {
            let requests = Cell::new(0);
            let leads = |node| {
                requests.set(requests.get() + 1);
                async move {
                    sleep(if node == silent { SEARCH_TIMEOUT } else { round_trip }).await;
                    node == leader
                }
            };

            let began = Instant::now();
            assert_eq!(find(&voters, Vec::new(), presumed, leads).await, Some(leader));
            assert_eq!((requests.get(), began.elapsed()), (expected_requests, expected_delay + round_trip));
        }
    }
}
