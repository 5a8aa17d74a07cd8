//! Reacts to a database that has lost commits, or that another server uses now.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::warn;

use althing_cluster::routes::NodeState;
use althing_engine::core::context::NodeContext;
use althing_engine::session::handle::EndReason;
use althing_proto::stream::error::StreamCondition;
use althing_storage::postgres::DatabaseError;

use super::trouble::Trouble;
use super::{Database, fences};
use crate::conditions::{self, Topic};

/// Interval between two checks of the status.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Database {
    /// Ends the sessions of all nodes each time the database has lost commits. It then gives the numbers of the lost messages to
    /// new ones, which these sessions would take for duplicates. Also reports health conditions. Runs until it is dropped.
    pub async fn follow_losses(&self, node: &NodeContext) {
        let mut known = 0;
        let mut trouble = Trouble::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            // Before the status: a node gets a new lease only after it has attached again.
            let losses = node.lease.losses();
            let holds = node.lease.holds();
            let status = self.engine.status();
            conditions::set(node, Topic::Database, trouble.update(&status, Instant::now()));
            if std::mem::replace(&mut known, status.losses) < status.losses {
                warn!(
                    sessions = node.sessions.len(),
                    "the database has lost commits: all clients have to log in again"
                );
                self.end_all_sessions(node).await;
            } else if holds && status.problem == Some(DatabaseError::Fenced) && node.lease.losses() == losses
            {
                node.lease.lose();
            }
        }
    }

    async fn end_all_sessions(&self, node: &NodeContext) {
        if !node.config().cluster.enabled {
            // RFC 6120 §4.9.3.16.
            let reason = EndReason::Error(StreamCondition::Reset.into());
            let sessions = node.sessions.all();
            join_all(sessions.iter().map(|session| session.end(reason.clone()))).await;
            return;
        }
        // Only a node that has lost commits of its own notices. The others find themselves fenced, and give up their leases too.
        let up = node.links.peers().into_iter().filter_map(|peer| match node.routes.node_state(peer) {
            Some(NodeState::Up(incarnation)) => Some((peer, incarnation)),
            _ => None,
        });
        let up: Vec<_> = up.collect();
        node.lease.lose();
        let fence = |(peer, incarnation)| fences::insist(&self.engine, peer, incarnation);
        join_all(up.into_iter().map(fence)).await;
    }

    /// Returns the reason when another server has taken the place of this one. Its sessions could only fail from then on.
    pub async fn replaced(&self) -> String {
        let mut changes = self.engine.watch();
        loop {
            let problem = changes.borrow_and_update().problem.clone();
            match problem {
                Some(DatabaseError::Replaced) => {
                    return "a server with a copy of this node.data_dir is now using the database: run only one \
                         of them, or set up a cluster"
                        .to_owned();
                }
                Some(DatabaseError::Foreign { .. }) if self.was_used.load(Ordering::Relaxed) => {
                    return format!(
                        "the database {} was taken over by another server or cluster",
                        self.name()
                    );
                }
                _ => {}
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}
