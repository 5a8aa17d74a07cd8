//! Takes a running node out of service: after `althing drain`, or when the cluster removes it.

use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use althing_admin::drain::{Drain, DrainStage};
use althing_cluster::cluster::Cluster;
use althing_cluster::controller::{MemberReply, MemberRequest, MembershipState};
use althing_engine::core::context::NodeContext;
use althing_services::backup::stopping;

use super::{Node, stop};

/// Interval at which a node renews its permission to stop.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// Drains the node when an operator or the cluster asks for it. Never returns: a drained node keeps running, and keeps its vote,
    /// until it is stopped. [`Node::stop`] continues where this was dropped.
    pub async fn drain_on_request(&self) {
        let mut stages = self.drain.0.subscribe();
        let reason = tokio::select! {
            _ = stages.wait_for(|stage| *stage != DrainStage::Serving) => "an operator has asked for it",
            () = self.reaches(|state| matches!(state, MembershipState::Retired | MembershipState::Removed)) => "the cluster removes it",
        };

        let renewing = async {
            match &self.cluster {
                Some(cluster) if self.drain.stage() != DrainStage::Serving => renew_permission(cluster).await,
                _ => std::future::pending().await,
            }
        };
        let draining = async {
            self.drain.begin(true);
            info!(reason, sessions = self.context.sessions.len(), "draining the node");
            self.refuse_clients();
            if self.drain.stage() == (DrainStage::HandingOver { is_paced: true }) {
                let handed_over = async {
                    stop::hand_over_paced(&self.context).await;
                    stop::wait_for_other_transfers(&self.context).await;
                };
                tokio::select! {
                    () = handed_over => {}
                    () = self.context.lease.lost() => {}
                }
            }
            self.end_service().await;
            if let Some(cluster) = &self.cluster {
                cluster.end_incarnation().await;
            }
        };

        tokio::select! {
            biased;
            () = renewing => {}
            () = draining => {}
        }

        self.drain.0.send_replace(DrainStage::Drained);
        info!("node is fully drained and can be stopped");
        self.reaches(|state| state == MembershipState::Removed).await;
        warn!("this node was removed from the cluster: stop it. After a restart it joins as a new member");
        std::future::pending().await
    }

    /// Returns when `is_meant` accepts the membership state of this node. Never returns for a single server.
    pub(super) async fn reaches(&self, is_meant: impl Fn(MembershipState) -> bool) {
        if let Some(cluster) = &self.cluster
            && cluster.membership_state().wait_for(|state| is_meant(*state)).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// Takes over from the backup jobs, which a drain ends. Never returns.
pub(super) async fn answer_backup_requests(node: Arc<NodeContext>, drain: Drain) {
    // This cannot fail, because `drain` has the sender.
    let _ = drain.0.subscribe().wait_for(|stage| *stage == DrainStage::Drained).await;
    Box::pin(stopping::answer_requests(node)).await;
}

/// Keeps the permission to stop from expiring. Never returns.
async fn renew_permission(cluster: &Arc<Cluster>) {
    let request = MemberRequest::Leave(cluster.links().incarnation());
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        // The sessions that have left cannot come back, so the node continues whatever the leader says.
        let _: MemberReply = cluster.request(request).await;
    }
}
