//! Sends requests to the leader of a group, and repeats them until a leader has answered.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::storage::RaftStateMachine;
use openraft::{LinearizerOption, Raft, ReadPolicy};
use tokio::time::Instant;

use super::holding::Proposals;
use super::membership::has_vote;
use super::network::call;
use super::rpc::{Reply, Request};
use super::search::LeaderSearch;
use super::types::Group;
use crate::disk::Gate;
use crate::lease::times::drift;
use crate::link::Links;
use crate::node_id::NodeId;

/// Time limit for one attempt. Longer than the limit that the leader sets itself.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum delay before the next attempt. It ends early if the leader changes.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// While an attempt lasts, a node without a seat looks for another leader in this interval.
const DOUBT_INTERVAL: Duration = Duration::from_millis(250);

/// The leader answers alone while a majority has promised not to vote, even by faster clocks.
fn lease<C: Group, M: RaftStateMachine<C>>(raft: &Raft<C, M>) -> LinearizerOption {
    let promised = Duration::from_millis(raft.config().election_timeout_max);
    LinearizerOption::new(Some(promised - drift(promised)), false).with_wait_timeout(Duration::ZERO)
}

/// The read index, if this node is the leader and has a lease. It works on any thread, and needs no turn of the group.
pub(super) fn leased_read_index<C: Group, M: RaftStateMachine<C>>(raft: &Raft<C, M>) -> Option<u64> {
    // The metrics may be one step behind the lease. A leader loses its vote in two, of which the first is a joint membership.
    let metrics = raft.server_metrics();
    let is_settled_leader = || {
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        metrics.state.is_leader() && matches!(configs.as_slice(), [voters] if voters.contains(&metrics.id))
    };
    if !is_settled_leader() {
        return None;
    }

    let linearizer = raft.get_local_read_linearizer(lease(raft)).now_or_never()?.ok()?;
    // This thread may have been paused since the first check.
    is_settled_leader().then(|| linearizer.read_log_id().log_id().index)
}

/// As [`GroupHandle::read_index`](super::GroupHandle::read_index).
pub(super) async fn own_read_index<C: Group, M: RaftStateMachine<C>>(
    raft: &Raft<C, M>,
) -> Result<u64, RaftError<C, LinearizableReadError<C>>> {
    if let Some(index) = leased_read_index(raft) {
        return Ok(index);
    }

    let (mut index, _) = raft.get_read_log_id(lease(raft)).await?;
    let votes = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        has_vote(metrics.membership_config.membership(), metrics.id)
    };
    if !votes {
        // It may have passed the only seat on, and a sole voter elects itself despite its promise.
        (index, _) = raft.get_read_log_id(ReadPolicy::ReadIndex).await?;
    }
    Ok(index.log_id().index)
}

/// The access of this node to the leader of a group.
pub(crate) struct Leader<C: Group, M: RaftStateMachine<C>> {
    pub(crate) raft: Raft<C, M>,
    pub(crate) links: Arc<Links>,
    /// Closed while this node has too little disk space to lead.
    pub(crate) gate: Gate,
    /// Knows the leader while this node has no seat in the group.
    pub(crate) search: LeaderSearch,
    pub(crate) proposals: Proposals<C>,
}

impl<C: Group, M: RaftStateMachine<C>> Clone for Leader<C, M> {
    fn clone(&self) -> Self {
        let Leader { raft, links, gate, search, proposals } = self;
        Leader {
            raft: raft.clone(),
            links: links.clone(),
            gate: gate.clone(),
            search: search.clone(),
            proposals: proposals.clone(),
        }
    }
}

impl<C: Group, M: RaftStateMachine<C>> Leader<C, M> {
    /// The leader, as far as this node knows.
    pub(crate) fn id(&self) -> Option<NodeId> {
        let of_raft = self.raft.server_metrics().borrow_watched().current_leader;
        self.search.leader(of_raft)
    }

    /// Writes a batch to the log. Returns the index of its entry and its replies. Repeats the attempt until it
    /// succeeds; the origin of the batch ensures that it is applied once. Returns `None` at `until`, when nobody
    /// waits any more. The batch may still be applied then.
    pub(crate) async fn propose(&self, batch: C::D, until: Option<Instant>) -> Option<(u64, C::R)> {
        while until.is_none_or(|until| Instant::now() < until) {
            let known = self.id();
            let attempt = async {
                match known {
                    Some(leader) if leader == self.links.node() => self.write(batch.clone()).await,
                    Some(leader) => {
                        let request = Request::<C>::Propose(batch.clone());
                        match call(&self.links, leader, request, ATTEMPT_TIMEOUT).await {
                            Ok(Reply::Proposed(index, replies)) => Some((index, replies)),
                            Ok(_) => None,
                            Err(error) => {
                                let member = self.links.name(leader);
                                tracing::debug!(group = C::NAME, member, %error, "proposal not accepted");
                                None
                            }
                        }
                    }
                    None => None,
                }
            };

            match self.while_it_leads(known, attempt).await {
                Some(done) => return Some(done),
                None => self.pause().await,
            }
        }
        None
    }

    /// As `propose`, for the case that this node is the leader. Returns `None` while its disk has too little space,
    /// because it applies nothing then and has no replies.
    async fn write(&self, batch: C::D) -> Option<(u64, C::R)> {
        let write = self.proposals.write(self.links.node(), batch);
        let written = tokio::select! {
            biased;
            () = self.gate.closed() => return None,
            written = tokio::time::timeout(ATTEMPT_TIMEOUT, write) => written.ok()?,
        };
        match written {
            Ok(written) => Some((written.log_id.index, written.response)),
            Err(error) => {
                tracing::debug!(group = C::NAME, %error, "proposal not accepted");
                None
            }
        }
    }

    /// The index up to which a linearizable read that begins now must have applied the log. Repeats the request until
    /// it succeeds.
    pub(crate) async fn read_index(&self) -> u64 {
        loop {
            let known = self.id();
            let attempt = async {
                match known {
                    Some(leader) if leader == self.links.node() => own_read_index(&self.raft).await.ok(),
                    Some(leader) => {
                        match call(&self.links, leader, Request::<C>::ReadIndex, ATTEMPT_TIMEOUT).await {
                            Ok(Reply::ReadIndex(index)) => Some(index),
                            _ => None,
                        }
                    }
                    None => None,
                }
            };
            match self.while_it_leads(known, attempt).await {
                Some(index) => return index,
                None => self.pause().await,
            }
        }
    }

    /// Runs `attempt`, but ends it when another node becomes the leader: the reply of a disconnected leader may never
    /// arrive.
    async fn while_it_leads<T>(
        &self,
        leader: Option<NodeId>,
        attempt: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let replaced = async {
            let is_replaced = |now: Option<NodeId>| now.is_some() && now != leader;
            while tokio::time::timeout(DOUBT_INTERVAL, self.until(is_replaced)).await.is_err() {
                self.search.doubt();
            }
        };
        tokio::select! {
            result = attempt => result,
            () = replaced => None,
        }
    }

    /// Waits until the leader may have changed, or for a short time.
    async fn pause(&self) {
        let before = self.id();
        self.search.doubt();
        // Try again in both cases.
        let _ = tokio::time::timeout(RETRY_DELAY, self.until(|now| now != before)).await;
    }

    /// Waits until `is_so` accepts the leader that this node knows.
    async fn until(&self, is_so: impl Fn(Option<NodeId>) -> bool) {
        let mut metrics = self.raft.server_metrics();
        let mut found = self.search.watch();
        while !is_so(self.id()) {
            let is_running = tokio::select! {
                changed = metrics.changed() => changed.is_ok(),
                changed = found.changed() => changed.is_ok(),
            };
            if !is_running {
                // The group has stopped, and the waiting task will be dropped.
                std::future::pending::<()>().await;
            }
        }
    }
}
