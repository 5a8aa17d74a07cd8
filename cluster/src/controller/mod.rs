//! Keeps the members of the cluster in order: gives seats, removes members, and permits nodes to stop. It runs on every node,
//! and most of it has an effect only on a leader. The decisions are in [`crate::members`].
//!
//! **Removal** permanently excludes a node ID, through a `NodeDown` with the maximum incarnation. The node is demoted if it is a
//! voter, then leaves `routes`, and all nodes drop their links to it. A running node is first marked as retiring. It writes the
//! entry itself once it is no longer a voter, and has replicated its files and handed over its sessions. If it stays down for a
//! minute instead, the leader writes the entry. The leader removes a replica only while a non-voting node (a *spare*) is up to
//! replace it. Nodes of `cluster.client_nodes` never get a seat, so they do not count.
//!
//! A removed node receives no more entries, so a node without a lease keeps asking whether it is still a member. Once a peer
//! confirms from committed entries that the ID was removed and has left `routes`, no quorum depends on it. A process that has
//! served clients then stays out of the cluster. One that has not served records the removal, re-executes itself, and discards
//! its logs and rows. It keeps the cluster ID and its files, but takes a new node ID, because the old one could vote in an
//! outdated configuration.
//!
//! **Permission to stop.** `althing drain` asks the `routes` leader for permission. Requests and permissions are log entries, so
//! they survive a leader change. They expire 5 s and 30 s, respectively, after the node last asked.
//!
//! - A request applies to one incarnation. A permission applies to the process, which may rejoin while it is stopping, and is not
//!   revoked if another node fails.
//! - The leader grants permission if both groups, and both halves of a joint configuration, keep a caught-up quorum without the
//!   nodes that have permission. It also grants it if all live members have asked.
//! - A sole voter, or a voter that is due to be replaced, first hands its role to another node.
//! - A replica that has just gone down is assumed to be staying for 5 s, since it may only have stalled. With a sole replica,
//!   this applies to every member.
//! - A node with no lease and no leader stops without permission only if it is not a voter, has never served, or sees all other
//!   members as down or stopping in its own table.

mod answering;
mod comparison;
mod copies;
mod groups;
mod metadata;
mod replacement;
mod request;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::disk::LowNodes;
use crate::lease::{Lease, boot_time};
use crate::link::{LinkError, Links};
use crate::members::state::{ClusterState, LAST_INCARNATION};
use crate::members::{Group, GroupName, quorum, seats};
use crate::node_id::NodeId;
use crate::raft::proposer::Urgency;
use crate::raft::running_hash::Checkpoints;
use crate::raft::stream::receiver::Receiver;
use crate::raft::{
    AppliedRoutes, GroupHandle, RaftGroup, RouteGroup, RouteStateMachine, StoreGroup, StoreMachine,
};
use crate::redundancy::Redundancy;
use crate::routes::command::{BatchError, NodeDown};
use crate::routes::metadata::Leave;
use crate::upkeep::granting::Granting;
use crate::wire::WireError;
use comparison::DifferingNodes;
pub use request::{MemberReply, MemberRequest};

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum time to wait until the removal of this node is applied.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(4);

/// A member that has lost its lease, as after a stall, is down for a moment and comes up again within this time.
const RETURN_GRACE: Duration = Duration::from_secs(5);

/// Why a controller cannot decide a request, or gets no answer from another one. Operators see the texts.
#[derive(Debug, thiserror::Error)]
enum ControllerError {
    /// The group `routes` refuses a read or a write, and gives its reason as text.
    #[error("{0}")]
    Routes(String),
    #[error("the leader has not applied its log yet")]
    NotApplied,
    #[error("no quorum has confirmed the entry")]
    NotConfirmed,
    /// This node leads, and has not decided its own request in time.
    #[error("it cannot write its log")]
    NotDecided,
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// The limits that an operator sets for members. Those of the leader of `routes` apply.
#[derive(Debug, Clone, Default)]
pub struct MemberLimits {
    /// The time after which a member that is down is removed; `None` for never.
    pub remove_after: Option<Duration>,
    /// Maximum number of members; `None` for any number.
    pub most: Option<usize>,
    /// The members that never get a seat. The leader of `store` applies this one.
    pub client_nodes: Option<Arc<dyn ClientNodes>>,
}

/// The names of the nodes that only serve clients. They may all stop together, so none of them may hold a copy of the store.
pub trait ClientNodes: std::fmt::Debug + Send + Sync {
    /// Whether the node with this name is one of them.
    fn is_client_node(&self, name: &str) -> bool;
}

/// The data that a replica needs besides the rows of the store.
#[async_trait]
pub trait ReplicaData: Send + Sync {
    /// Begins or continues to fetch the data, and returns within a second what is still missing, for an operator. The seats
    /// change only when no node that gets or keeps one lacks anything.
    async fn lacks(&self) -> Option<String>;
}

/// The state of this node's membership. It only advances, in the order of the cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MembershipState {
    /// The node is a member, or is becoming one.
    Member,
    /// An operator removes the node, and it has no seat any more; or the node replaces itself. It has to hand its sessions over.
    Retired,
    /// The node was removed after this process had served. It stays out until it is restarted.
    Removed,
    /// This process has started with the data of a removed node, needs their space for a snapshot, or has a diverged log and no
    /// replica. It has to discard them and join under a new ID.
    Returning,
}

/// The parts of the node with which the controller works.
pub(crate) struct NodeParts {
    pub(crate) links: Arc<Links>,
    pub(crate) table: AppliedRoutes,
    pub(crate) routes: GroupHandle<RouteGroup, RouteStateMachine>,
    pub(crate) store: GroupHandle<StoreGroup, StoreMachine>,
    pub(crate) lease: Lease,
    pub(crate) granting: Arc<Granting>,
    pub(crate) low: Arc<LowNodes>,
    pub(crate) receiver: Arc<Receiver>,
    pub(crate) checkpoints: Checkpoints,
}

/// Keeps the members in order.
pub(crate) struct Controller {
    parts: NodeParts,
    /// The members of `routes` and of `store`.
    route_members: Arc<dyn Group>,
    store_members: Arc<dyn Group>,
    limits: MemberLimits,
    /// A member that has answered its leader within this time is reachable.
    alive: Duration,
    pub(crate) replica_data: OnceLock<Arc<dyn ReplicaData>>,
    pub(crate) membership_state: watch::Sender<MembershipState>,
    /// Whether this process was ready once. From then on, a seat that becomes free does not make it unready.
    was_ready: AtomicBool,
    /// Whether this process has had a current copy of the store, or has needed none.
    has_caught_up: AtomicBool,
    redundancy: Mutex<Redundancy>,
    differing: Mutex<DifferingNodes>,
    /// When this process last had a lease, by [`boot_time`].
    served_at: Mutex<Option<Duration>>,
    /// Since when this node has seen each member that is not up in this state.
    down_since: Mutex<BTreeMap<NodeId, Duration>>,
    /// The reason why the seats do not change yet, while this node leads `store`.
    store_waits: Mutex<Option<String>>,
    /// When each member last asked for the permission to stop, while this node leads `routes`. The lock is held from a decision
    /// until its entry is applied, so that the next decision sees it.
    asked: tokio::sync::Mutex<BTreeMap<NodeId, Duration>>,
}

impl Controller {
    pub(crate) fn new(parts: NodeParts, limits: MemberLimits, heartbeat: Duration) -> Self {
        Controller {
            route_members: Arc::new(RaftGroup::new(parts.routes.raft.clone(), GroupName::Routes)),
            store_members: Arc::new(RaftGroup::new(parts.store.raft.clone(), GroupName::Store)),
            parts,
            limits,
            alive: (heartbeat * 4).max(Duration::from_secs(1)),
            replica_data: OnceLock::new(),
            membership_state: watch::Sender::new(MembershipState::Member),
            was_ready: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            redundancy: Mutex::default(),
            differing: Mutex::default(),
            served_at: Mutex::default(),
            down_since: Mutex::default(),
            store_waits: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
        }
    }

    /// Runs until it is dropped. Each part has its own loop, because a change of one group may take long.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            self.follow(),
            self.retire(),
            self.replace_when_blocked(),
            self.compare_replicas(),
            self.keep_metadata(),
            self.keep_routes(),
            self.keep_store()
        );
    }

    /// The members, as far as this node has applied the log.
    pub(crate) fn state(&self) -> ClusterState {
        let (metadata, states) = self.parts.table.metadata();
        let members = self.route_members.view().members;
        let is_client_node =
            |name: &str| self.limits.client_nodes.as_ref().is_some_and(|it| it.is_client_node(name));
        let client_nodes =
            members.iter().filter(|(_, it)| is_client_node(&it.name)).map(|(node, _)| *node).collect();

        let mut state = ClusterState { members, metadata, states, client_nodes };
        state.extend_permissions(|node, leave| self.permits_process(node, leave));
        state
    }

    /// Whether `leave` is a permission for the present process of a node, which may have begun further incarnations since.
    fn permits_process(&self, node: NodeId, leave: Leave) -> bool {
        leave.permitted
            && self.parts.links.process_start(node).is_some_and(|start| start <= leave.incarnation)
    }

    /// Whether this process is to get a seat and does not have it yet. A rollout must not continue before.
    pub(crate) fn waits_for_seat(&self) -> bool {
        if self.was_ready.load(Ordering::Relaxed) || !self.parts.lease.holds() {
            return false;
        }
        let state = self.state();
        let own = self.own();
        let seated = &state.metadata.seats;
        // Until a change is complete, the former voters are needed too, and one of them may be gone.
        let has_seat = seated.contains(&own)
            && self.parts.routes.majorities().iter().all(|voters| voters.contains(&own));
        let waits = !has_seat && seats::wanted(&state, seated).contains(&own);
        self.was_ready.fetch_or(!waits, Ordering::Relaxed);
        waits
    }

    /// When this process last had a lease, by [`boot_time`]; `None` if it never had one.
    pub(crate) fn served_at(&self) -> Option<Duration> {
        *self.served_at.lock()
    }

    /// As [`Cluster::may_stop_alone`](crate::cluster::Cluster::may_stop_alone).
    pub(crate) fn may_stop_alone(&self) -> bool {
        let state = self.state();
        let own = self.own();
        let majorities = [self.parts.routes.majorities(), self.parts.store.majorities()].concat();
        let has_served = self.parts.lease.was_held();
        let votes = majorities.iter().any(|voters| voters.contains(&own));
        !has_served || !votes || (quorum::others_leave(&state, own) && self.returning(&state, own).is_empty())
    }

    /// The members besides `node` that have only just gone down, and so may be about to come up again.
    fn returning(&self, state: &ClusterState, node: NodeId) -> Vec<NodeId> {
        let down_since = self.down_since.lock();
        let now = boot_time();
        let is_recent = |other: &NodeId| {
            down_since.get(other).is_none_or(|since| now.saturating_sub(*since) < RETURN_GRACE)
        };
        state.missed().filter(|other| *other != node && is_recent(other)).collect()
    }

    /// Records the times for [`Controller::served_at`] and [`Controller::returning`].
    fn record_times(&self, state: &ClusterState) {
        let now = boot_time();
        if self.parts.lease.holds() {
            *self.served_at.lock() = Some(now);
        }
        let mut down_since = self.down_since.lock();
        *down_since =
            state.missed().map(|node| (node, down_since.get(&node).copied().unwrap_or(now))).collect();
    }

    /// Moves the membership state of this node forward.
    pub(crate) fn advance_to(&self, membership_state: MembershipState) {
        self.membership_state
            .send_if_modified(|now| std::mem::replace(now, membership_state.max(*now)) < membership_state);
    }

    fn own(&self) -> NodeId {
        self.parts.links.node()
    }

    /// Applies the cluster metadata to this node.
    async fn follow(&self) {
        loop {
            let state = self.state();
            let links = &self.parts.links;
            links.set_agreed(state.metadata.version);
            let is_gone = |node: &NodeId| state.is_removed(*node) && !state.members.contains_key(node);
            links.peers().into_iter().filter(is_gone).for_each(|node| links.forget(node));
            self.waits_for_seat();
            self.record_times(&state);
            crate::tick::wait(CHECK_INTERVAL).await;
        }
    }

    /// The steps of this node's own removal. It records the removal itself: the leader cannot tell its last step from a restart.
    async fn retire(&self) {
        loop {
            crate::tick::wait(CHECK_INTERVAL).await;
            if !self.parts.table.is_retiring(self.own()) {
                continue;
            }
            let state = self.state();
            let own = self.own();
            if state.is_removed(own) {
                continue;
            }

            let seats = &state.metadata.seats;
            let membership_state = *self.membership_state.borrow();
            let votes = seats.contains(&own) || self.route_members.view().votes(own);
            if membership_state == MembershipState::Retired && !state.is_up(own) {
                let removal = NodeDown { node: own, incarnation: LAST_INCARNATION };
                if let Err(error) =
                    self.parts.routes.proposer.propose(Urgency::Now, removal.into(), REMOVAL_TIMEOUT).await
                {
                    tracing::debug!(%error, "the removal of this node is not recorded yet");
                }
            } else if membership_state == MembershipState::Member && !votes && self.parts.lease.holds() {
                // This node may have the only copy of a file.
                if self.lacking(seats).await.is_none() {
                    self.advance_to(MembershipState::Retired);
                }
            }
        }
    }
}
