//! The membership of this node, and the requests of an operator to change the members.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Cluster;
use crate::boxed;
use crate::bugs::Bug;
use crate::controller::{Controller, MemberReply, MemberRequest, MembershipState, ReplicaData};
use crate::lease::{Lease, LeaseState};
use crate::link::hello::ClusterId;
use crate::members::{Bootstrap, BootstrapError, Bootstrapped};
use crate::raft::proposer::Urgency;
use crate::routes::NodeState;
use crate::routes::command::NodeDown;

/// Interval at which a node without a lease asks whether it still is a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for announcing that this node has given up its lease, and the delay before the next attempt.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(5);
const RESIGN_RETRY_DELAY: Duration = Duration::from_millis(200);

impl Cluster {
    /// Sends a request to the leader, and returns within seconds.
    pub async fn request(&self, request: MemberRequest) -> MemberReply {
        if request == MemberRequest::Remove(self.node())
            && *self.controller.membership_state.borrow() >= MembershipState::Removed
        {
            return MemberReply::Done;
        }
        let controller = Arc::clone(&self.controller);
        // On the runtime of the cluster, so that a decision is completed even if the caller stops waiting.
        let asked = self
            .consensus_runtime()
            .map(|runtime| runtime.spawn(boxed::future(async move { controller.request(request).await })));
        let stopped = || MemberReply::NoLeader("this node stops".to_owned());
        match asked {
            Some(asked) => asked.await.unwrap_or_else(|_| stopped()),
            None => stopped(),
        }
    }

    /// Whether this node may stop although no leader gives the permission: it has no vote, this process has never served, or all other
    /// members have stopped or want to. A member that is merely silent may return, and then needs this node for a majority.
    pub fn may_stop_alone(&self) -> bool {
        self.controller.may_stop_alone() || Bug::StallReleasesDrain.is_active()
    }

    /// Reports the state of this node's membership.
    pub fn membership_state(&self) -> watch::Receiver<MembershipState> {
        self.controller.membership_state.subscribe()
    }

    /// Sets the data that a replica needs besides the rows. Until then, this node gets no seat. Only the first call has an effect.
    pub fn set_replica_data(&self, replica_data: Arc<dyn ReplicaData>) {
        self.controller.replica_data.get_or_init(|| replica_data);
    }

    /// Gives up the lease, and declares this incarnation down so that the other nodes take over immediately. The node keeps voting,
    /// and returns with a new incarnation once its [external store](super::ExternalStore) is available.
    pub async fn resign(&self) {
        let Some(runtime) = self.consensus_runtime() else { return };
        let parts = self.parts.clone();
        let node = parts.links.node();
        let incarnation = parts.links.incarnation();
        parts.lease.lose();
        let announcing = boxed::future(async move {
            while parts.table.node(node) == Some(NodeState::Up(incarnation)) {
                let down = NodeDown { node, incarnation }.into();
                if let Err(error) =
                    parts.route_group.proposer.propose(Urgency::Now, down, RESIGN_TIMEOUT).await
                {
                    tracing::debug!(%error, "cannot mark this node as down yet");
                }
                tokio::time::sleep(RESIGN_RETRY_DELAY).await;
            }
        });
        // This fails only if the cluster stops, or after a panic, which is in the log.
        let _ = runtime.spawn(announcing).await;
    }

    /// Transfers leadership and ends this node's incarnation, like [`Cluster::stop`]. The node keeps voting, and never serves again.
    pub async fn end_incarnation(&self) {
        let Some(runtime) = self.consensus_runtime() else { return };
        let parts = self.parts.clone();
        // The store's leader writes the backups, and a node that was drained earlier lacks the files that were uploaded since.
        let table = parts.table.clone();
        let is_up = move |node| matches!(table.node(node), Some(NodeState::Up(_)));

        // This has a time limit, and a panic is in the log.
        let _ = runtime.spawn(async move { parts.end_incarnation(is_up).await }).await;
    }
}

/// Reports the address of this node, and asks again whenever it has lost its lease: a removed node gets no more entries, so it
/// learns of its removal only this way. Returns when it has.
///
/// # Errors
/// The cluster refuses the node for another reason.
pub(super) async fn watch_membership(
    bootstrap: &Bootstrap,
    bootstrapped: Bootstrapped,
    (controller, lease): (&Controller, &Lease),
) -> Result<(), BootstrapError> {
    let (Bootstrapped::Started(cluster) | Bootstrapped::Joined(cluster) | Bootstrapped::Founded(cluster)) =
        bootstrapped;
    let mut has_served = false;
    let serving = async {
        lease.held().await;
        has_served = true;
        std::future::pending().await
    };
    let error = tokio::select! {
        error = serving => error,
        error = refusal(bootstrap, cluster, lease, matches!(bootstrapped, Bootstrapped::Started(_))) => error,
    };
    if !matches!(error, BootstrapError::Removed) {
        return Err(error);
    }
    controller.advance_to(if has_served { MembershipState::Removed } else { MembershipState::Returning });
    Ok(())
}

async fn refusal(
    bootstrap: &Bootstrap,
    cluster: ClusterId,
    lease: &Lease,
    mut must_ask: bool,
) -> BootstrapError {
    loop {
        if must_ask && let Err(error) = bootstrap.announce(cluster).await {
            return error;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        must_ask = lease.state() == LeaseState::Lost;
    }
}

/// For a node that is the only one in `cluster.initial`. With an empty disk it would ask nobody, and found a second cluster.
pub(super) async fn warn_of_founding_again(controller: Arc<Controller>) {
    while controller.state().members.len() < 2 {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    tracing::warn!(
        "cluster.initial names only this node, so it would bootstrap a second cluster after losing its \
         disk: add the other members"
    );
}
