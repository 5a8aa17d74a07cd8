//! The side of leases that runs on each node: brings the node up under an incarnation, requests leases, and begins
//! again under a new incarnation after it has lost one.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use super::first_links::FirstLinks;
use super::granting::Granting;
use super::low_space::DiskReports;
use crate::blocking;
use crate::bugs::Bug;
use crate::cluster::{ExternalStore, upgrade};
use crate::executor::TaskRefusal;
use crate::lease::{Lease, LeaseReply, LeaseRequest, LeaseState, boot_time};
use crate::link::Links;
use crate::members::state::LAST_INCARNATION;
use crate::members::{ClusterIdentity, IdentityFile};
use crate::node_id::Incarnation;
use crate::raft::proposer::Urgency;
use crate::raft::{AppliedRoutes, GroupHandle, RouteGroup, RouteStateMachine, ask_member};
use crate::routes::command::NodeUp;
use crate::routes::{NodeState, RouteReply};
use crate::wire;

/// Interval between two requests for a lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// Interval between two updates of the lease's state, once the lease is about to expire.
const TICK_INTERVAL: Duration = Duration::from_millis(125);
/// The same while the lease outlasts the interval. These ticks coincide with other checks, so they cost no wake-up.
const RESTING_TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time to wait for the leader's reply to one request, or until the log is applied. A lease that arrives after its end
/// still keeps the node from closing its streams.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of requests that wait at the same time.
const MAX_REQUESTS: usize = 16;
/// Maximum time to wait for the `NodeUp` entry.
const NODE_UP_TIMEOUT: Duration = Duration::from_mins(1);
/// Delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Keeps the lease of this node.
pub(crate) struct Holder {
    pub(crate) routes: GroupHandle<RouteGroup, RouteStateMachine>,
    pub(crate) table: AppliedRoutes,
    pub(crate) links: Arc<Links>,
    pub(crate) lease: Lease,
    pub(crate) first_links: Arc<FirstLinks>,
    pub(crate) granting: Arc<Granting>,
    pub(crate) identity: Arc<IdentityFile>,
    /// The directory of the logs.
    pub(crate) dir: PathBuf,
    pub(crate) disk: DiskReports,
    pub(crate) external: Option<Arc<dyn ExternalStore>>,
}

impl Holder {
    /// Brings the node up and keeps its lease, first under `first`, and after each loss under a new incarnation. Runs
    /// until it is dropped.
    pub(crate) async fn run(self, first: Incarnation) {
        if let Some(used) = self.last_incarnation().await.filter(|used| *used >= first) {
            self.refuse_old_copy(used).await;
            return std::future::pending().await;
        }
        upgrade::await_min_version(&self.dir, &self.table).await;
        self.first_links.wait().await;

        let mut incarnation = first;
        loop {
            if let (Some(store), Some(cluster)) = (&self.external, self.identity.cluster()) {
                store.prepare(cluster, incarnation).await;
            }
            if self.come_up(incarnation).await {
                self.serve(incarnation).await;
                tracing::debug!(incarnation = incarnation.0, "lease lost: rejoining with a new incarnation");
            }
            if self.table.node(self.links.node()) == Some(NodeState::Down(LAST_INCARNATION)) {
                // The node is removed, which is not a failure of this task.
                return std::future::pending().await;
            }
            incarnation = self.next().await;
        }
    }

    /// The latest incarnation of this node that the cluster knows, unless the node is removed.
    async fn last_incarnation(&self) -> Option<Incarnation> {
        while !self.routes.barrier.pass(NODE_UP_TIMEOUT).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.table
            .node(self.links.node())
            .map(NodeState::incarnation)
            .filter(|used| *used != LAST_INCARNATION)
    }

    /// Ends a process whose data directory is older than its incarnation `used`. The groups would take its batches for those of an
    /// earlier process, and the other nodes its tasks.
    async fn refuse_old_copy(&self, used: Incarnation) {
        // For an operator who decides to go on with this copy.
        let identity = self.identity.clone();
        if let Err(error) = blocking::run(move || identity.skip_through(used)).await.flatten() {
            tracing::warn!(%error, "cannot record in the data directory that it is an outdated copy");
        }
        self.routes.loss.found();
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
                    tracing::error!(
                        %error,
                        "cannot write to the data directory: this node cannot serve clients until that is \
                         fixed"
                    )
                }
                Err(error) => tracing::error!(
                    %error,
                    "cannot start a new incarnation, so this node is not serving clients; retrying"
                ),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Proposes `NodeUp` and requests a first lease. Returns `false` if this incarnation is over.
    async fn come_up(&self, incarnation: Incarnation) -> bool {
        let node = self.links.node();
        loop {
            match self
                .routes
                .proposer
                .propose(Urgency::Now, NodeUp { node, incarnation }.into(), NODE_UP_TIMEOUT)
                .await
            {
                Ok(RouteReply::Ended(_)) => break,
                Ok(_) => return false,
                Err(error) => {
                    tracing::debug!(%error, "cannot mark this node as up yet");
                    // Some errors are returned at once.
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }

        self.links.set_incarnation(incarnation);
        let mut replies = pin!(self.replies(incarnation, Duration::ZERO));
        while let Some(reply) = replies.next().await
            && self.table.node(node) == Some(NodeState::Up(incarnation))
        {
            if let Some((sent, reply)) = reply {
                self.lease.begin_anew();
                self.lease.grant(sent, reply.granted());
                tracing::debug!(incarnation = incarnation.0, "first lease granted");
                return true;
            }
        }
        false
    }

    /// Requests leases without end, first after `delay`. No request waits for an earlier one, so a slow leader is asked as often as
    /// a fast one. The items are as those of [`Holder::ask`].
    fn replies(
        &self,
        incarnation: Incarnation,
        delay: Duration,
    ) -> impl Stream<Item = Option<(Duration, LeaseReply)>> {
        let delays = stream::iter(std::iter::once(delay).chain(std::iter::repeat(RENEWAL_INTERVAL)));
        let requests = delays.then(tokio::time::sleep).map(move |()| async move {
            let (sent, reply) = self.ask(incarnation).await?;
            // A node that is far behind would route stanzas by an old table.
            self.has_applied(reply.commit).await.then_some((sent, reply))
        });
        requests.buffer_unordered(MAX_REQUESTS)
    }

    /// Renews the lease until it is lost.
    async fn serve(&self, incarnation: Incarnation) {
        let node = self.links.node();
        let renew = async {
            let mut replies = pin!(self.replies(incarnation, RENEWAL_INTERVAL));
            while let Some(reply) = replies.next().await {
                if let Some((sent, reply)) = reply {
                    self.lease.grant(sent, reply.granted());
                }
            }
        };

        let watch = async {
            loop {
                let is_resting = self.lease.remaining() > RESTING_TICK_INTERVAL;
                crate::tick::wait(if is_resting { RESTING_TICK_INTERVAL } else { TICK_INTERVAL }).await;
                if self.table.node(node) != Some(NodeState::Up(incarnation)) {
                    tracing::debug!(incarnation = incarnation.0, "this incarnation was declared down");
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

    /// Waits until this node has applied the entry at `index`. Returns `false` if it has not, as when the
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
            self.granting.grant(leader, request)
        } else {
            let bytes = Bytes::from(wire::encode(&request).ok()?);
            match ask_member::<RouteGroup>(&self.links, leader, bytes, REPLY_TIMEOUT).await {
                Ok(reply) => wire::decode(&reply).map_err(|error| TaskRefusal::Malformed(error.to_string())),
                Err(error) => {
                    tracing::debug!(%error, "no response to the lease request");
                    return None;
                }
            }
        };

        match reply {
            Ok(reply) => {
                let nodes = self.table.nodes();
                let is_gone = |state: &NodeState| matches!(state, NodeState::Down(_));
                let gone = nodes.iter().filter(|(_, state)| is_gone(state)).map(|(node, _)| *node);
                self.disk.low.set(reply.low.iter().copied(), gone, boot_time());
                Some((if Bug::LeaseFromGrant.is_active() { boot_time() } else { sent }, reply))
            }
            Err(error) => {
                tracing::debug!(%error, "lease request refused");
                None
            }
        }
    }
}
