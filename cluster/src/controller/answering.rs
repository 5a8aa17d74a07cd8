//! The leader of `routes` answers requests.

use std::collections::BTreeSet;

use super::request::{MemberReply, MemberRequest};
use super::{Controller, ControllerError};
use crate::lease::boot_time;
use crate::members::quorum::{Quorum, all_leave, can_spare};
use crate::members::seats;
use crate::members::state::ClusterState;
use crate::node_id::{Incarnation, NodeId};
use crate::redundancy::filled_by;
use crate::routes::metadata::Leave;
use crate::routes::{Amend, NodeState};

const NO_STORE: &str = "a leader of the store";

impl Controller {
    /// Answers a request of the node `from`.
    pub(super) async fn decide(&self, from: NodeId, request: MemberRequest) -> MemberReply {
        let mut asked = self.asked.lock().await;
        let reply = async {
            let state = self.current_state().await?;
            if !state.metadata.has_begun() {
                return Ok(MemberReply::Wait("the leader to take over membership management".to_owned()));
            }
            match request {
                MemberRequest::Remove(node) => self.remove(&state, node).await,
                MemberRequest::Replicas(replicas) => self.set_replicas(&state, replicas).await,
                MemberRequest::Leave(incarnation) => {
                    asked.insert(from, boot_time());
                    self.permit(state, from, incarnation).await
                }
            }
        };
        reply.await.unwrap_or_else(|error| MemberReply::NoLeader(error.to_string()))
    }

    async fn remove(&self, state: &ClusterState, node: NodeId) -> Result<MemberReply, ControllerError> {
        if !state.members.contains_key(&node) {
            return Ok(MemberReply::Done);
        }
        let name = state.name(node);
        if !state.is_being_removed(node) {
            if !state.eligible().into_iter().any(|other| other != node && state.is_up(other)) {
                let why = format!("no member besides {name} is up and could take its place: start one first");
                return Ok(MemberReply::Refused(why));
            }
            if !state.is_up(node) && node != self.own() {
                self.mark_removed(node).await?;
            } else if node != self.own() && !(self.answers(node) && self.parts.links.is_connected(node)) {
                // It has probably just failed, and can hand nothing over.
                return Ok(MemberReply::Wait(format!("{name} to respond, or to be declared down")));
            } else {
                self.write(Amend::Retire(node).into()).await?;
            }
            tracing::info!(
                member = name,
                reason = "an operator has asked for it",
                "member removed from the cluster"
            );
        }

        Ok(MemberReply::Wait(match self.seats_wait(&self.state()).await {
            Some(what) => what,
            None if state.is_up(node) => {
                let lacks = self.lacking(&state.metadata.seats).await;
                lacks.unwrap_or_else(|| format!("{name} to hand its sessions over"))
            }
            None => format!("{name} to leave the routes group"),
        }))
    }

    async fn set_replicas(&self, state: &ClusterState, replicas: u8) -> Result<MemberReply, ControllerError> {
        if !seats::REPLICAS.contains(&replicas) {
            return Ok(MemberReply::Refused(format!("a cluster has 3 or 5 replicas, not {replicas}")));
        }
        if state.metadata.replicas != replicas {
            self.write(Amend::Replicas(replicas).into()).await?;
            tracing::info!(voters = replicas, "the number of replicas is changed by an operator");
        }
        Ok(self.seats_wait(&self.state()).await.map_or(MemberReply::Done, MemberReply::Wait))
    }

    /// The reason why the wanted members do not vote in both groups yet.
    async fn seats_wait(&self, state: &ClusterState) -> Option<String> {
        let seated = &state.metadata.seats;
        let eligible = state.eligible();
        let wanted = seats::wanted(state, seated);
        if wanted != *seated || seated.is_empty() {
            let Some(report) = self.store_report().await else { return Some(NO_STORE.to_owned()) };
            return report
                .waits
                .or_else(|| Some(format!("the replicas to move to {}", state.names(&wanted))));
        }
        let is_full = seated.len() == seats::count(state.metadata.replicas, eligible.len());
        if !is_full || seated.iter().any(|node| state.is_being_removed(*node)) {
            let down: BTreeSet<_> = eligible.into_iter().filter(|node| !seated.contains(node)).collect();
            return Some(format!(
                "a node to hold the missing replica: start or remove {}",
                state.names(&down)
            ));
        }
        let routes = self.route_members.view();
        (routes.voters != *seated || routes.committed_at.is_none() || routes.is_joint())
            .then(|| format!("{} to vote in the routes group", state.names(seated)))
    }

    async fn permit(
        &self,
        mut state: ClusterState,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<MemberReply, ControllerError> {
        let is_up = state.states.get(&node) == Some(&NodeState::Up(incarnation));
        let amend = |permitted| Amend::Leave(node, Leave { incarnation, permitted }).into();
        if is_up && state.leave(node).is_none() {
            self.write(amend(false)).await?;
            state = self.state();
        }

        let reply = if all_leave(&state) { MemberReply::AllStop } else { MemberReply::Done };
        if state.metadata.leaving.get(&node).is_some_and(|leave| self.permits_process(node, *leave)) {
            return Ok(reply);
        }

        if reply == MemberReply::AllStop {
            if let Some(other) = self.returning(&state, node).into_iter().find(|other| self.answers(*other)) {
                return Ok(MemberReply::Wait(format!(
                    "{} to come up again, or to stay down",
                    state.name(other)
                )));
            }
        } else {
            let Some(store) = self.store_report().await else {
                return Ok(MemberReply::Wait(NO_STORE.to_owned()));
            };
            let mut routes = Quorum::of(&self.route_members.view(), self.alive);
            // The end of a process shows here before the leader misses its heartbeats.
            routes.fit.retain(|other| *other == self.own() || self.parts.links.is_connected(*other));
            if let Err(what) = can_spare(&self.state(), node, &[routes, store.quorum]) {
                return Ok(MemberReply::Wait(what));
            }
            if let Some(copy) = filled_by(&self.copies(), node) {
                return Ok(MemberReply::Wait(format!("{} to receive the store from this node", copy.name)));
            }
            // A former sole replica has the only copy of the files that arrived while its successor was copying.
            if state.metadata.seats.len() == 1
                && let Some(lacks) = self.lacking(&state.metadata.seats).await
            {
                return Ok(MemberReply::Wait(lacks));
            }
        }

        // Also for a node that is not up: it may come up before it has stopped.
        self.write(amend(true)).await?;
        tracing::info!(member = state.name(node), "member is allowed to stop");
        Ok(reply)
    }
}
