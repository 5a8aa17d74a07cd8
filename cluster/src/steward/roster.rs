//! The leader of `routes` keeps the roster: the protocol version, the end of permissions, and the steps of removals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{PERIOD, Steward};
use crate::lease::boot_time;
use crate::link::hello::VERSION_MAX;
use crate::members::absence::Absences;
use crate::members::picture::{LAST_INCARNATION, Picture};
use crate::members::seats;
use crate::node_id::NodeId;
use crate::routes::command::{NodeDown, RouteBatch};
use crate::routes::roster::ROSTER_SINCE;
use crate::routes::{Amend, RouteCommand};

/// A wish to stop ends if the node has not repeated it for this time, since the operator has given up.
const WISH: Duration = Duration::from_secs(5);
/// The same for a permission.
const PERMISSION: Duration = Duration::from_secs(30);
/// A retiring member that is down for this time is banned without having handed everything over.
const RESTART: Duration = Duration::from_secs(60);
/// Maximum time to wait until an entry is applied.
const WRITE: Duration = Duration::from_secs(4);

impl Steward {
    /// Runs until it is dropped.
    pub(super) async fn keep_roster(&self) {
        let mut absences = Absences::default();
        // Since when each retiring member has been down.
        let mut gone = BTreeMap::new();
        loop {
            let mut asked = self.asked.lock().await;
            if self.reach.routes.leadership().is_none() {
                absences = Absences::default();
                gone.clear();
                asked.clear();
            } else if let Err(error) = self.tend(&mut asked, (&mut absences, &mut gone)).await {
                // The next check tries it again.
                tracing::debug!(%error, "the roster is not changed");
            }
            drop(asked);
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn tend(
        &self,
        asked: &mut BTreeMap<NodeId, Duration>,
        (absences, gone): (&mut Absences, &mut BTreeMap<NodeId, Duration>),
    ) -> Result<(), String> {
        let (picture, now) = (self.current_picture().await?, boot_time());
        let (roster, routes) = (&picture.roster, self.route_members.view());
        let version = self.versions(&picture).map(|(_, version)| version).min().unwrap_or(VERSION_MAX);
        if version >= ROSTER_SINCE && version > roster.version {
            let replicas = seats::first_replicas(routes.voters.len());
            return self.write(Amend::Version { version, replicas }.into()).await;
        }
        gone.retain(|node, _| roster.retiring.contains(node));
        asked.retain(|node, _| roster.leaving.contains_key(node));
        for node in roster.leaving.keys().copied() {
            let silence = now.saturating_sub(*asked.entry(node).or_insert(now));
            if picture
                .leave(node)
                .is_none_or(|leave| silence > if leave.permitted { PERMISSION } else { WISH })
            {
                return self.write(Amend::Stay(node).into()).await;
            }
        }
        for node in roster.retiring.iter().copied() {
            if picture.is_banned(node) {
                return self.write(Amend::Forget(node).into()).await;
            }
            // With a seat, the node may be the only replica. It must be able to come up again.
            if !picture.is_up(node) && !roster.seats.contains(&node) {
                if now.saturating_sub(*gone.entry(node).or_insert(now)) > RESTART {
                    return self.ban(node).await;
                }
            } else {
                gone.remove(&node);
            }
        }
        if let Some(limit) = self.limits.remove_after
            && let Some(node) = absences.overdue(&picture, |node| self.answers(node), (now, limit))
        {
            self.ban(node).await?;
            let reason = "it has been down for cluster.remove_after_s";
            tracing::warn!(member = picture.name(node), reason, "a member is removed");
        }
        Ok(())
    }

    /// The members that do not know the roster, or whose version is unknown.
    pub(super) fn older(&self, picture: &Picture) -> BTreeSet<NodeId> {
        self.versions(picture).filter(|(_, version)| *version < ROSTER_SINCE).map(|(node, _)| node).collect()
    }

    /// The protocol versions of the other members that can still come up.
    fn versions(&self, picture: &Picture) -> impl Iterator<Item = (NodeId, u16)> {
        let others = picture.members.keys().filter(|node| **node != self.own() && !picture.is_banned(**node));
        others.map(|node| (*node, self.reach.links.spoken_by(*node)))
    }

    /// Whether the process of a member answers this leader.
    pub(super) fn answers(&self, node: NodeId) -> bool {
        let heard = self.route_members.view().progress.get(&node).and_then(|progress| progress.heard);
        heard.is_some_and(|heard| heard < self.alive)
    }

    /// The members after all committed entries. An entry of an earlier leader may be a permission or a ban.
    pub(super) async fn current_picture(&self) -> Result<Picture, String> {
        let commit = self.reach.routes.read_index().await?;
        match tokio::time::timeout(WRITE, self.reach.table.wait_for(commit)).await {
            Ok(true) => Ok(self.picture()),
            _ => Err("the leader has not applied its log yet".to_owned()),
        }
    }

    pub(super) async fn ban(&self, node: NodeId) -> Result<(), String> {
        self.write(NodeDown { node, incarnation: LAST_INCARNATION }.into()).await
    }

    /// Writes an entry once, in this term. Repeated under another leader, the decision could be outdated.
    pub(super) async fn write(&self, command: RouteCommand) -> Result<(), String> {
        let batch = RouteBatch::new(vec![command]).map_err(|error| error.to_string())?;
        let written = tokio::time::timeout(WRITE, self.reach.routes.write_once(batch)).await;
        written.map_err(|_| "no majority confirms the entry".to_owned())?
    }
}
