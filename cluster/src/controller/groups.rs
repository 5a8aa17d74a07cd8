//! The leaders change the members of their groups, as [`reconcile`](crate::members::reconcile) decides.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{CHECK_INTERVAL, Controller};
use crate::members::quorum::Quorum;
use crate::members::reconcile::{LeaderView, Step};
use crate::members::state::ClusterState;
use crate::members::{Change, Group, GroupError, GroupName, GroupView, seats};
use crate::node_id::NodeId;
use crate::raft::proposer::Urgency;
use crate::routes::Amend;

/// Maximum time to wait for one step. A change that is half done then is completed later.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A former voter of `store` stays a learner for this time. It is longer than a read may take.
const LEARNER_GRACE: Duration = Duration::from_secs(10);

impl Controller {
    /// Runs until it is dropped.
    pub(super) async fn keep_routes(&self) {
        loop {
            crate::tick::wait(CHECK_INTERVAL).await;
            if self.parts.routes.leadership().is_none() {
                continue;
            }
            let Ok(state) = self.current_state().await else { continue };
            let view = self.route_members.view();
            if view.leads && view.committed_at.is_some() {
                let quorum = Quorum::of(&view, self.alive);
                let step = LeaderView { view: &view, quorum: &quorum, state: &state }.routes_step();
                if let Step::Change(Change::Remove(node)) = step
                    && self.may_vote_in_store(node).await
                {
                    continue;
                }
                self.take(&*self.route_members, &view, step).await;
            }
        }
    }

    /// The cluster metadata does not show a change of `store` that is half done. A node that the change needs must not be told
    /// to discard its log.
    async fn may_vote_in_store(&self, node: NodeId) -> bool {
        self.store_report()
            .await
            .is_none_or(|store| store.quorum.voters.iter().any(|voters| voters.contains(&node)))
    }

    /// Runs until it is dropped.
    pub(super) async fn keep_store(&self) {
        // The voters, and since when this leader has had them.
        let mut voters = (BTreeSet::new(), Instant::now());
        loop {
            crate::tick::wait(CHECK_INTERVAL).await;
            let view = self.parts.store.leadership().map(|_| self.store_members.view());
            let waits = if let Some(view) = view.filter(|view| view.leads) {
                if view.voters != voters.0 {
                    voters = (view.voters.clone(), Instant::now());
                }
                self.tend_store(&view, voters.1.elapsed() > LEARNER_GRACE).await
            } else {
                voters.0.clear();
                None
            };
            let before = std::mem::replace(&mut *self.store_waits.lock(), waits.clone());
            if let (None, Some(reason)) = (before, waits) {
                tracing::info!(reason, "replica changes are waiting");
            }
        }
    }

    /// Takes the next step as the leader of `store`. Returns what it waits for.
    async fn tend_store(&self, view: &GroupView, is_quiet: bool) -> Option<String> {
        let at = view.committed_at?;
        let quorum = Quorum::of(view, self.alive);
        let step = |state: &ClusterState| {
            LeaderView { view, quorum: &quorum, state }
                .store_step(&seats::wanted(state, &view.voters), is_quiet)
        };

        let state = self.state();
        if state.metadata.has_begun() && !view.is_joint() && state.metadata.seats != view.voters {
            let seats = Amend::Seats { at, seats: view.voters.clone() };
            let reported = self.parts.routes.proposer.propose(Urgency::Now, seats.into(), STEP_TIMEOUT).await;
            return reported.err().map(|error| format!("the routes group: {error}"));
        }

        let mut next = step(&state);
        if matches!(next, Step::Change(_)) && !view.is_joint() {
            // The table of this node may be old, as after a restart.
            if !self.parts.routes.barrier.pass(STEP_TIMEOUT).await {
                return Some("a leader of the routes group".to_owned());
            }
            next = step(&self.state());
        }

        if let Step::Change(Change::Voters(voters)) = &next
            && !view.is_joint()
        {
            // A replica that stays may need files from one that goes. If that one is down, only the new ones are asked: a full disk
            // of another replica must not keep a lost one from being replaced.
            let gives_up = view.voters.difference(voters).any(|node| state.is_up(*node));
            if let Some(lacks) =
                self.lacking(&if gives_up { voters.clone() } else { voters - &view.voters }).await
            {
                return Some(lacks);
            }
            // The answers took time, in which a node may have failed or got the permission to stop.
            if self.store_members.view().committed_at != Some(at) || step(&self.state()) != next {
                return None;
            }
        }

        self.take(&*self.store_members, view, next).await
    }

    /// The data that the first of these nodes still lacks. All of them are asked, so that they fetch at the same time.
    pub(super) async fn lacking(&self, voters: &BTreeSet<NodeId>) -> Option<String> {
        let state = self.state();
        let asked = voters.iter().filter(|node| state.is_up(**node)).map(async |node| {
            self.lacks_of(*node).await.map(|lacks| format!("{}: {lacks}", state.name(*node)))
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// Takes a step. Returns what it waits for. After a failure, the next check decides anew.
    async fn take(&self, group: &dyn Group, view: &GroupView, step: Step) -> Option<String> {
        match step {
            Step::Rest => {}
            Step::Wait(what) => return Some(what),
            Step::HandOn(successors) => {
                let is_successor = |node, _, _| successors.contains(&node);
                let _ = match group.name() {
                    GroupName::Routes => {
                        timeout(STEP_TIMEOUT, self.parts.routes.transfer_leadership_to(is_successor)).await
                    }
                    GroupName::Store => {
                        timeout(STEP_TIMEOUT, self.parts.store.transfer_leadership_to(is_successor)).await
                    }
                };
            }

            Step::Change(change) => {
                let label = group.name().label();
                let shown = change.in_words(view);
                let changed = timeout(STEP_TIMEOUT, group.change(change)).await;
                match changed.unwrap_or_else(|elapsed| Err(GroupError::Failed(elapsed.to_string()))) {
                    Ok(()) => tracing::info!(group = label, change = shown, "group membership changed"),
                    // Joining nodes change the members too, and only one change can be in progress.
                    Err(GroupError::Busy(reason)) => {
                        tracing::info!(group = label, change = shown, reason, "membership change postponed")
                    }
                    Err(error) => tracing::warn!(
                        group = label,
                        change = shown,
                        %error,
                        "cannot change the group membership; it will be retried"
                    ),
                }
            }
        }
        None
    }
}
