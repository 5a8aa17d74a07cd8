//! The side of leases that runs on each node: brings the node up under an incarnation, requests leases, and begins
//! again under a new incarnation after it has lost one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::granting::Granting;
use super::low_space::DiskReports;
use crate::blocking;
use crate::cluster::ExternalStore;
use crate::executor::TaskRefusal;
use crate::lease::{Lease, LeaseReply, LeaseRequest, LeaseState, boot_time};
use crate::link::Links;
use crate::members::state::LAST_INCARNATION;
use crate::members::{ClusterIdentity, IdentityFile};
use crate::node_id::Incarnation;
use crate::raft::{AppliedRoutes, GroupHandle, RouteGroup, RouteStateMachine, ask_member};
use crate::routes::command::NodeUp;
use crate::routes::{NodeState, RouteReply};
use crate::wire;

/// Interval between two requests for a lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// Interval between two updates of the lease's state.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time to wait for the leader's reply to one request, or until the log is applied.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time to wait for the `NodeUp` entry.
const NODE_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Keeps the lease of this node.
pub(crate) struct Holder {
    pub(crate) routes: GroupHandle<RouteGroup, RouteStateMachine>,
    pub(crate) table: AppliedRoutes,
    pub(crate) links: Arc<Links>,
    pub(crate) lease: Lease,
    pub(crate) granting: Arc<Granting>,
    pub(crate) identity: Arc<IdentityFile>,
    pub(crate) disk: DiskReports,
    pub(crate) external: Option<Arc<dyn ExternalStore>>,
}

impl Holder {
    /// Brings the node up and keeps its lease, first under `first`, and after each loss under a new incarnation. Runs
    /// until it is dropped, or the node is removed.
    pub(crate) async fn run(self, first: Incarnation) {
        let mut incarnation = first;
        loop {
            if let (Some(store), Some(cluster)) = (&self.external, self.identity.cluster()) {
                store.prepare(cluster, incarnation).await;
            }
            if self.come_up(incarnation).await {
                self.serve(incarnation).await;
                tracing::debug!(
                    incarnation = incarnation.0,
                    "the lease is lost: this node comes back as another"
                );
            }
            if self.table.node(self.links.node()) == Some(NodeState::Down(LAST_INCARNATION)) {
                return;
            }
            incarnation = self.next().await;
        }
    }

    async fn next(&self) -> Incarnation {
        let mut told = false;
        loop {
            let identity = self.identity.clone();
            match blocking::run(move || identity.next_incarnation()).await {
                Ok(Ok(incarnation)) => return incarnation,
                // Repeat this without a limit: the disk may be full now and have space later.
                Ok(Err(_)) if told => {}
                Ok(Err(error)) => {
                    told = true;
                    tracing::error!(%error, "the data directory cannot be written: this node serves nobody until it can")
                }
                Err(error) => tracing::error!(%error, "this node cannot begin anew: it is tried again"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Proposes `NodeUp` and requests a first lease. Returns `false` if this incarnation is over.
    async fn come_up(&self, incarnation: Incarnation) -> bool {
        let node = self.links.node();
        loop {
            match self.routes.proposer.propose(NodeUp { node, incarnation }.into(), NODE_UP_TIMEOUT).await {
                Ok(RouteReply::Ended(_)) => break,
                Ok(_) => return false,
                Err(error) => {
                    tracing::debug!(%error, "waits to come up");
                    // Some errors are returned at once.
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        self.links.set_incarnation(incarnation);
        loop {
            if self.table.node(node) != Some(NodeState::Up(incarnation)) {
                return false;
            }
            if let Some((sent, reply)) = self.ask(incarnation).await
                && self.has_applied(reply.commit).await
            {
                self.lease.begin_anew();
                self.lease.grant(sent, reply.granted());
                if self.lease.holds() {
                    tracing::debug!(incarnation = incarnation.0, "the first lease is granted");
                    return true;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Renews the lease until it is lost.
    async fn serve(&self, incarnation: Incarnation) {
        let node = self.links.node();
        let renew = async {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                if let Some((sent, reply)) = self.ask(incarnation).await
                    // A node that is far behind would route stanzas by an old table.
                    && self.has_applied(reply.commit).await
                {
                    self.lease.grant(sent, reply.granted());
                }
            }
        };
        let watch = async {
            loop {
                tokio::time::sleep(TICK_INTERVAL).await;
                if self.table.node(node) != Some(NodeState::Up(incarnation)) {
                    tracing::debug!(incarnation = incarnation.0, "this start of the node was declared down");
                    self.lease.lose();
                }
                if self.lease.tick() == LeaseState::Lost {
                    return;
                }
            }
        };
        tokio::select! {
            () = renew => {}
            () = watch => {}
        }
    }

    /// Waits a short time until this node has applied the entry at `index`. Returns `false` if it has not, as when the
    /// group has stopped.
    async fn has_applied(&self, index: u64) -> bool {
        matches!(tokio::time::timeout(REPLY_TIMEOUT, self.table.wait_for(index)).await, Ok(true))
    }

    /// Sends a request to the leader. Returns when it was sent, and the granted lease.
    async fn ask(&self, incarnation: Incarnation) -> Option<(Duration, LeaseReply)> {
        let low = self.disk.is_low();
        let request = LeaseRequest { incarnation, applied: self.table.index(), low };
        let leader = self.routes.leader()?;
        let sent = boot_time();
        let reply = if leader == self.links.node() {
            tokio::time::timeout(REPLY_TIMEOUT, self.granting.grant(leader, request)).await.ok()?
        } else {
            let bytes = Bytes::from(wire::encode(&request).ok()?);
            match ask_member::<RouteGroup>(&self.links, leader, bytes, REPLY_TIMEOUT).await {
                Ok(reply) => wire::decode(&reply).map_err(|error| TaskRefusal::Malformed(error.to_string())),
                Err(error) => {
                    tracing::debug!(%error, "no word on the lease");
                    return None;
                }
            }
        };
        match reply {
            Ok(reply) => {
                let table = self.table.table();
                let is_gone = |state: &NodeState| matches!(state, NodeState::Down(_));
                let gone = table.nodes().iter().filter(|(_, state)| is_gone(state)).map(|(node, _)| *node);
                self.disk.low.set(reply.low.iter().copied(), gone, boot_time());
                Some((sent, reply))
            }
            Err(error) => {
                tracing::debug!(%error, "no lease");
                None
            }
        }
    }
}
