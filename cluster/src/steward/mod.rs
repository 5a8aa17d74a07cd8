//! Keeps the members of the cluster in order: gives seats, removes members, and permits nodes to stop. It runs on every node,
//! and most of it has an effect only on a leader. The decisions are in [`crate::members`].

mod answering;
mod groups;
mod petition;
mod roster;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::lease::Lease;
use crate::link::Links;
use crate::members::picture::{LAST_INCARNATION, Picture};
use crate::members::{Group, GroupName, seats};
use crate::node_id::NodeId;
use crate::raft::{
    AppliedRoutes, GroupHandle, RaftGroup, RouteGroup, RouteStateMachine, StoreGroup, StoreMachine,
};
use crate::routes::command::NodeDown;
pub use petition::{Petition, Verdict};

/// Interval between two checks.
const PERIOD: Duration = Duration::from_millis(250);

/// Maximum time to wait until the ban of this node is applied.
const BAN: Duration = Duration::from_secs(4);

/// The limits that an operator sets for members. Those of the leader of `routes` apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberLimits {
    /// The time after which a member that is down is removed; `None` for never.
    pub remove_after: Option<Duration>,
    /// Maximum number of members; `None` for any number.
    pub most: Option<usize>,
}

/// The data that a replica needs besides the rows of the store.
#[async_trait]
pub trait Holdings: Send + Sync {
    /// Begins or continues to fetch the data, and returns within a second what is still missing, for an operator. The seats
    /// change only when no node that gets or keeps one lacks anything.
    async fn lacks(&self) -> Option<String>;
}

/// The state of this node's membership. It only advances, in the order of the cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// The node is a member, or is becoming one.
    Member,
    /// An operator removes the node, and it has no seat any more. It has to hand its sessions over.
    Retired,
    /// The node was removed after this process had served. It stays out until it is restarted.
    Removed,
    /// This process has started with the data of a removed node. It has to discard them and join under a new ID.
    Returning,
}

/// The parts of the node with which the steward works.
pub(crate) struct Reach {
    pub(crate) links: Arc<Links>,
    pub(crate) table: AppliedRoutes,
    pub(crate) routes: GroupHandle<RouteGroup, RouteStateMachine>,
    pub(crate) store: GroupHandle<StoreGroup, StoreMachine>,
    pub(crate) lease: Lease,
}

/// Keeps the members in order.
pub(crate) struct Steward {
    reach: Reach,
    /// The members of `routes` and of `store`.
    route_members: Arc<dyn Group>,
    store_members: Arc<dyn Group>,
    limits: MemberLimits,
    /// A member that has answered its leader within this time is reachable.
    alive: Duration,
    pub(crate) holdings: OnceLock<Arc<dyn Holdings>>,
    pub(crate) fate: watch::Sender<Fate>,
    /// Whether this process was ready once. From then on, a seat that becomes free does not make it unready.
    was_ready: AtomicBool,
    /// The reason why the seats do not change yet, while this node leads `store`.
    store_waits: Mutex<Option<String>>,
    /// When each member last asked for the permission to stop, while this node leads `routes`. The lock is held from a decision
    /// until its entry is applied, so that the next decision sees it.
    asked: tokio::sync::Mutex<BTreeMap<NodeId, Duration>>,
}

impl Steward {
    pub(crate) fn new(reach: Reach, limits: MemberLimits, heartbeat: Duration) -> Self {
        Steward {
            route_members: Arc::new(RaftGroup::new(reach.routes.raft.clone(), GroupName::Routes)),
            store_members: Arc::new(RaftGroup::new(reach.store.raft.clone(), GroupName::Store)),
            reach,
            limits,
            alive: (heartbeat * 4).max(Duration::from_secs(1)),
            holdings: OnceLock::new(),
            fate: watch::Sender::new(Fate::Member),
            was_ready: AtomicBool::new(false),
            store_waits: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
        }
    }

    /// Runs until it is dropped. Each part has its own loop, because a change of one group may take long.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.follow(), self.retire(), self.keep_roster(), self.keep_routes(), self.keep_store());
    }

    /// The members, as far as this node has applied the log.
    pub(crate) fn picture(&self) -> Picture {
        let (roster, states) = self.reach.table.roster();
        Picture { members: self.route_members.view().members, roster, states }
    }

    /// Whether this process is to get a seat and does not have it yet. A rollout must not continue before.
    pub(crate) fn waits_for_seat(&self) -> bool {
        if self.was_ready.load(Ordering::Relaxed) || !self.reach.lease.holds() {
            return false;
        }
        let (picture, own) = (self.picture(), self.own());
        let seated = &picture.roster.seats;
        // Until a change is complete, the former voters are needed too, and one of them may be gone.
        let has_seat = seated.contains(&own)
            && self.reach.routes.majorities().iter().all(|voters| voters.contains(&own));
        let waits = !has_seat && seats::wanted(&picture, seated).contains(&own);
        self.was_ready.fetch_or(!waits, Ordering::Relaxed);
        waits
    }

    /// Moves the fate of this node forward.
    pub(crate) fn meet(&self, fate: Fate) {
        self.fate.send_if_modified(|now| std::mem::replace(now, fate.max(*now)) < fate);
    }

    fn own(&self) -> NodeId {
        self.reach.links.node()
    }

    /// Applies the roster to this node.
    async fn follow(&self) {
        loop {
            let (picture, links) = (self.picture(), &self.reach.links);
            links.set_agreed(picture.roster.version);
            let is_gone = |node: &NodeId| picture.is_banned(*node) && !picture.members.contains_key(node);
            links.peers().into_iter().filter(is_gone).for_each(|node| links.forget(node));
            self.waits_for_seat();
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// The steps of this node's own removal. It bans itself: the leader cannot tell its last step from a restart.
    async fn retire(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            let (picture, own) = (self.picture(), self.own());
            if !picture.roster.retiring.contains(&own) || picture.is_banned(own) {
                continue;
            }
            let (seats, fate) = (&picture.roster.seats, *self.fate.borrow());
            let votes = seats.contains(&own) || self.route_members.view().votes(own);
            if fate == Fate::Retired && !picture.is_up(own) {
                let ban = NodeDown { node: own, incarnation: LAST_INCARNATION };
                if let Err(error) = self.reach.routes.proposer.propose(ban.into(), BAN).await {
                    tracing::debug!(%error, "the removal of this node is not recorded yet");
                }
            } else if fate == Fate::Member && !votes && self.reach.lease.holds() {
                // This node may have the only copy of a file.
                if self.lacking(seats).await.is_none() {
                    self.meet(Fate::Retired);
                }
            }
        }
    }
}
