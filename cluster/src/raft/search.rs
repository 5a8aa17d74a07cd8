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
            last = tokio::select! {
                found = timeout(SEARCH_TIMEOUT, find::<C>(&links, &asked, others)) => found.ok().flatten(),
                () = changed => continue,
            };
            self.set(Source::Search(last));
            if last.is_some() {
                self.pause(SEARCH_INTERVAL).await;
            }
        }
    }

    fn set(&self, source: Source) {
        self.source.send_if_modified(|known| std::mem::replace(known, source) != source);
    }

    async fn pause(&self, longest: Duration) {
        // The search continues in both cases.
        let _ = tokio::time::timeout_at(crate::tick::next(longest), self.doubted.notified()).await;
    }
}

/// Asks `voters` until one of them leads, and `others` once. Each is asked on its own, so a silent node delays nothing.
async fn find<C: Group>(links: &Links, voters: &[NodeId], mut others: Vec<NodeId>) -> Option<NodeId> {
    others.retain(|node| !voters.contains(node));
    let mut asked = FuturesUnordered::new();
    asked.extend(voters.iter().map(|node| until_it_leads::<C>(links, *node, RETRY_DELAY)));
    asked.extend(others.iter().map(|node| until_it_leads::<C>(links, *node, SEARCH_TIMEOUT)));
    asked.next().await
}

async fn until_it_leads<C: Group>(links: &Links, node: NodeId, retry_delay: Duration) -> NodeId {
    while !matches!(call(links, node, Request::<C>::ReadIndex, SEARCH_TIMEOUT).await, Ok(Reply::ReadIndex(_)))
    {
        sleep(retry_delay).await;
    }
    node
}
