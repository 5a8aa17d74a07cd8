//! The leader of `routes` keeps the cluster metadata: the protocol version, the end of permissions, and the steps of removals.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CHECK_INTERVAL, Controller, ControllerError};
use crate::lease::boot_time;
use crate::link::hello::VERSION_MAX;
use crate::members::absence::Absences;
use crate::members::seats;
use crate::members::state::ClusterState;
use crate::node_id::NodeId;
use crate::routes::command::RouteBatch;
use crate::routes::{Amend, RouteCommand};

/// A request to stop ends if the node has not repeated it for this time, since the operator has given up.
const LEAVE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a permission.
const PERMISSION_TIMEOUT: Duration = Duration::from_secs(30);
/// A retiring member that is down for this time is removed without having handed everything over.
const RESTART_GRACE: Duration = Duration::from_mins(1);
/// Maximum time to wait until an entry is applied.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

impl Controller {
    /// Runs until it is dropped.
    pub(super) async fn keep_metadata(&self) {
        let mut absences = Absences::default();
        // Since when each retiring member has been down.
        let mut gone = BTreeMap::new();
        loop {
            let mut asked = self.asked.lock().await;
            if self.parts.routes.leadership().is_none() {
                absences = Absences::default();
                gone.clear();
                asked.clear();
            } else if let Err(error) = self.tend(&mut asked, (&mut absences, &mut gone)).await {
                // The next check tries it again.
                tracing::debug!(%error, "cannot update the cluster metadata");
            }
            drop(asked);
            crate::tick::wait(CHECK_INTERVAL).await;
        }
    }

    async fn tend(
        &self,
        asked: &mut BTreeMap<NodeId, Duration>,
        (absences, gone): (&mut Absences, &mut BTreeMap<NodeId, Duration>),
    ) -> Result<(), ControllerError> {
        let state = self.current_state().await?;
        let now = boot_time();
        let metadata = &state.metadata;
        let routes = self.route_members.view();

        let version = self.common_version(&state);
        if version > metadata.version {
            let replicas = seats::first_replicas(routes.voters.len());
            return self.write(Amend::Version { version, replicas }.into()).await;
        }

        gone.retain(|node, _| metadata.retiring.contains(node));
        asked.retain(|node, _| metadata.leaving.contains_key(node));
        for (&node, &leave) in &metadata.leaving {
            let silence = now.saturating_sub(*asked.entry(node).or_insert(now));
            let is_valid = state.leave(node).is_some() || self.permits_process(node, leave);
            if !is_valid || silence > if leave.permitted { PERMISSION_TIMEOUT } else { LEAVE_REQUEST_TIMEOUT }
            {
                return self.write(Amend::Stay(node).into()).await;
            }
        }

        for node in metadata.retiring.iter().copied() {
            if state.is_removed(node) {
                return self.write(Amend::Forget(node).into()).await;
            }
            // With a seat, the node may be the only replica. It must be able to come up again.
            if !state.is_up(node) && !metadata.seats.contains(&node) {
                if now.saturating_sub(*gone.entry(node).or_insert(now)) > RESTART_GRACE {
                    return self.mark_removed(node).await;
                }
            } else {
                gone.remove(&node);
            }
        }

        if let Some(limit) = self.limits.remove_after
            && let Some(node) = absences.overdue(&state, |node| self.answers(node), (now, limit))
        {
            self.mark_removed(node).await?;
            let reason = "it has been down for cluster.remove_after_s";
            tracing::warn!(member = state.name(node), reason, "member removed from the cluster");
        }
        Ok(())
    }

    /// The newest protocol version that is known to all members that can still come up.
    fn common_version(&self, state: &ClusterState) -> u16 {
        let others = state.members.keys().filter(|node| **node != self.own() && !state.is_removed(**node));
        others.map(|node| self.parts.links.spoken_by(*node)).min().unwrap_or(VERSION_MAX)
    }

    /// Whether the process of a member answers this leader.
    pub(super) fn answers(&self, node: NodeId) -> bool {
        let heard = self.route_members.view().progress.get(&node).and_then(|progress| progress.heard);
        heard.is_some_and(|heard| heard < self.alive)
    }

    /// The members after all committed entries. An entry of an earlier leader may be a permission or a removal.
    pub(super) async fn current_state(&self) -> Result<ClusterState, ControllerError> {
        let commit = self.parts.routes.read_index().await.map_err(ControllerError::Routes)?;
        match tokio::time::timeout(WRITE_TIMEOUT, self.parts.table.wait_for(commit)).await {
            Ok(true) => Ok(self.state()),
            _ => Err(ControllerError::NotApplied),
        }
    }

    pub(super) async fn mark_removed(&self, node: NodeId) -> Result<(), ControllerError> {
        // The entry may still be committed when this caller has stopped waiting.
        let removal = tokio::spawn(self.parts.granting.clone().remove(node));
        match tokio::time::timeout(WRITE_TIMEOUT, removal).await {
            Ok(Ok(written)) => written.map_err(ControllerError::Routes),
            _ => Err(ControllerError::NotConfirmed),
        }
    }

    /// Writes an entry once, in this term. Repeated under another leader, the decision could be outdated.
    pub(super) async fn write(&self, command: RouteCommand) -> Result<(), ControllerError> {
        let batch = RouteBatch::new(vec![command])?;
        let written = tokio::time::timeout(WRITE_TIMEOUT, self.parts.routes.write_once(batch)).await;
        written.map_err(|_| ControllerError::NotConfirmed)?.map_err(ControllerError::Routes)
    }
}
