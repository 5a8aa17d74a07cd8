//! The leader of `routes` answers petitions.

use std::collections::BTreeSet;

use super::Steward;
use super::petition::{Petition, Verdict};
use crate::lease::boot_time;
use crate::members::picture::Picture;
use crate::members::quorum::{Quorum, all_leave, can_spare};
use crate::members::seats;
use crate::node_id::{Incarnation, NodeId};
use crate::routes::roster::Leave;
use crate::routes::{Amend, NodeState};

const NO_STORE: &str = "a leader of the store";

impl Steward {
    /// Answers a petition of the node `from`.
    pub(super) async fn decide(&self, from: NodeId, petition: Petition) -> Verdict {
        let mut asked = self.asked.lock().await;
        let verdict = async {
            let picture = self.current_picture().await?;
            match petition {
                Petition::Remove(node) => self.remove(&picture, node).await,
                _ if !picture.roster.has_begun() => Ok(self.too_old(&picture)),
                Petition::Replicas(replicas) => self.set_replicas(&picture, replicas).await,
                Petition::Leave(incarnation) => {
                    asked.insert(from, boot_time());
                    self.permit(picture, from, incarnation).await
                }
            }
        };
        verdict.await.unwrap_or_else(Verdict::NoLeader)
    }

    fn too_old(&self, picture: &Picture) -> Verdict {
        let older = self.older(picture);
        if older.is_empty() {
            return Verdict::Wait("the leader to take the members over".to_owned());
        }
        Verdict::TooOld(picture.names(&older))
    }

    async fn remove(&self, picture: &Picture, node: NodeId) -> Result<Verdict, String> {
        if !picture.members.contains_key(&node) {
            return Ok(Verdict::Done);
        }
        let name = picture.name(node);
        if !picture.is_going(node) {
            if !picture.staying().into_iter().any(|other| other != node && picture.is_up(other)) {
                let why = format!("no member besides {name} is up and could take its place: start one first");
                return Ok(Verdict::Refused(why));
            }
            if !picture.is_up(node) && node != self.own() {
                // Older releases know this entry too. So a dead node of such a release does not hold the upgrade back.
                self.ban(node).await?;
            } else if node != self.own() && !(self.answers(node) && self.reach.links.is_connected(node)) {
                // It has probably just failed, and can hand nothing over.
                return Ok(Verdict::Wait(format!("{name} to answer, or to be declared down")));
            } else if picture.roster.has_begun() {
                self.write(Amend::Retire(node).into()).await?;
            } else {
                return Ok(self.too_old(picture));
            }
            tracing::info!(member = name, reason = "an operator has asked for it", "a member is removed");
        }
        let older = self.older(&self.picture());
        if !older.is_empty() {
            return Ok(Verdict::Wait(format!("the upgrade or the removal of {}", picture.names(&older))));
        }
        Ok(Verdict::Wait(match self.seats_wait(&self.picture()).await {
            Some(what) => what,
            None if picture.is_up(node) => {
                let lacks = self.lacking(&picture.roster.seats).await;
                lacks.unwrap_or_else(|| format!("{name} to hand its sessions over"))
            }
            None => format!("{name} to leave the group routes"),
        }))
    }

    async fn set_replicas(&self, picture: &Picture, replicas: u8) -> Result<Verdict, String> {
        if !seats::REPLICAS.contains(&replicas) {
            return Ok(Verdict::Refused(format!("a cluster has 3 or 5 replicas, not {replicas}")));
        }
        if picture.roster.replicas != replicas {
            self.write(Amend::Replicas(replicas).into()).await?;
            tracing::info!(voters = replicas, "the number of replicas is changed by an operator");
        }
        Ok(self.seats_wait(&self.picture()).await.map_or(Verdict::Done, Verdict::Wait))
    }

    /// The reason why the wanted members do not vote in both groups yet.
    async fn seats_wait(&self, picture: &Picture) -> Option<String> {
        let (seated, staying) = (&picture.roster.seats, picture.staying());
        let wanted = seats::wanted(picture, seated);
        if wanted != *seated || seated.is_empty() {
            let Some(report) = self.store_report().await else { return Some(NO_STORE.to_owned()) };
            return report.waits.or_else(|| Some(format!("the seats to pass to {}", picture.names(&wanted))));
        }
        let is_full = seated.len() == seats::count(picture.roster.replicas, staying.len());
        if !is_full || seated.iter().any(|node| picture.is_going(*node)) {
            let down: BTreeSet<_> = staying.into_iter().filter(|node| !seated.contains(node)).collect();
            return Some(format!("a spare for the free seat: start or remove {}", picture.names(&down)));
        }
        let routes = self.route_members.view();
        (routes.voters != *seated || routes.committed_at.is_none() || routes.is_joint())
            .then(|| format!("{} to vote in the group routes", picture.names(seated)))
    }

    async fn permit(
        &self,
        mut picture: Picture,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<Verdict, String> {
        // A node that is not up counts for no majority, so it needs no entry.
        let is_up = picture.states.get(&node) == Some(&NodeState::Up(incarnation));
        let amend = |permitted| Amend::Leave(node, Leave { incarnation, permitted }).into();
        if is_up && picture.leave(node).is_none() {
            self.write(amend(false)).await?;
            picture = self.picture();
        }
        let verdict = if all_leave(&picture) { Verdict::AllStop } else { Verdict::Done };
        if picture.leave(node).is_some_and(|leave| leave.permitted) {
            return Ok(verdict);
        }
        if verdict == Verdict::Done {
            let Some(store) = self.store_report().await else {
                return Ok(Verdict::Wait(NO_STORE.to_owned()));
            };
            let mut routes = Quorum::of(&self.route_members.view(), self.alive);
            // The end of a process shows here before the leader misses its heartbeats.
            routes.fit.retain(|other| *other == self.own() || self.reach.links.is_connected(*other));
            if let Err(what) = can_spare(&self.picture(), node, &[routes, store.quorum]) {
                return Ok(Verdict::Wait(what));
            }
            // A former sole replica has the only copy of the files that arrived while its heir was copying.
            if picture.roster.seats.len() == 1
                && let Some(lacks) = self.lacking(&picture.roster.seats).await
            {
                return Ok(Verdict::Wait(lacks));
            }
        }
        if is_up {
            self.write(amend(true)).await?;
        }
        tracing::info!(member = picture.name(node), "a member may stop");
        Ok(verdict)
    }
}
