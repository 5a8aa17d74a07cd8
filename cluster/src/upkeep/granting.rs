//! The leader's side of leases: grants them, and declares nodes down that had none for too long.
//!
//! The leader grants a lease only to the incarnation that the table lists as up, and only after applying all entries from earlier
//! terms, since one of them may declare the node down. The node uses the lease only once it has reached the leader's applied
//! index. No lease is granted to a node whose removal is being committed.
//!
//! To declare a node down, the leader first stops granting it leases. It then writes `NodeDown` once, in its own term, bypassing the
//! proposer: a retry under a later leader could evict a node that has regained its lease. If the write fails, the leader
//! re-evaluates.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::AckClock;
use super::low_space::LowSpaceReports;
use crate::executor::{LaneService, TaskRefusal};
use crate::lease::{Granter, LeaseReply, LeaseRequest, LeaseTimes, boot_time};
use crate::link::Links;
use crate::link::frame::Lane;
use crate::members::dead::is_known_dead;
use crate::members::state::LAST_INCARNATION;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::{AppliedRoutes, GroupHandle, RouteGroup, RouteStateMachine};
use crate::routes::command::{NodeDown, RouteBatch};
use crate::routes::{NodeState, RouteCommand};
use crate::wire;

/// Interval between two checks for nodes without a lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Grants leases while this node is the leader of `routes`.
pub(crate) struct Granting {
    routes: GroupHandle<RouteGroup, RouteStateMachine>,
    table: AppliedRoutes,
    links: Arc<Links>,
    times: LeaseTimes,
    state: Mutex<State>,
    /// Called for each node that was declared down.
    on_down: Box<dyn Fn(NodeId) + Send + Sync>,
}

struct State {
    /// The term in which this node leads, and the leases granted in it.
    leading: Option<(u64, Granter)>,
    acks: AckClock,
    low: LowSpaceReports,
    /// The nodes whose removal is being written.
    removing: BTreeSet<NodeId>,
}

impl Granting {
    pub(crate) fn new(
        routes: GroupHandle<RouteGroup, RouteStateMachine>,
        table: AppliedRoutes,
        links: Arc<Links>,
        times: LeaseTimes,
        on_down: Box<dyn Fn(NodeId) + Send + Sync>,
    ) -> Self {
        let acks = AckClock::new(boot_time(), Instant::now());
        let state = Mutex::new(State {
            leading: None,
            acks,
            low: LowSpaceReports::default(),
            removing: BTreeSet::new(),
        });
        Granting { routes, table, links, times, state, on_down }
    }

    /// Updates the state from the group. Returns the time at which a majority last confirmed this node as the leader;
    /// `None` while it is not the leader.
    fn update_leadership(&self, state: &mut State) -> Option<Duration> {
        let boot = boot_time();
        let now = Instant::now();
        let leads = self.routes.leadership();
        let acked = leads.and_then(|leads| now.checked_sub(leads.acked?));
        let acked = state.acks.look(acked, boot, now);

        match (&state.leading, leads) {
            (Some((known, _)), Some(leads)) if *known == leads.term => {}
            (_, Some(leads)) => {
                let silence = self.routes.elections.since_predecessor(leads.term);
                state.leading = Some((leads.term, Granter::new(self.times, boot).after_silence(silence)));
            }
            (_, None) => state.leading = None,
        }
        if leads.is_some() { acked } else { None }
    }

    /// Grants a lease to a node, if this node is the leader and has applied all entries of earlier ones.
    pub(crate) fn grant(&self, node: NodeId, request: LeaseRequest) -> Result<LeaseReply, TaskRefusal> {
        let refused = |why: &str| TaskRefusal::Failed(why.to_owned());
        let mut state = self.state.lock();
        state.low.record(node, request.low, boot_time());
        let acked =
            self.update_leadership(&mut state).ok_or_else(|| refused("this node is not the leader"))?;
        // An entry of an earlier leader may declare the node down.
        if !state.leading.as_ref().is_some_and(|(term, _)| self.routes.has_applied_own_entry(*term)) {
            return Err(refused("the leader has not applied its log yet"));
        }
        let commit = self.table.index();
        if self.table.node(node) != Some(NodeState::Up(request.incarnation)) || state.removing.contains(&node)
        {
            return Err(refused("that incarnation of the node is not up"));
        }
        let low = state.low.nodes().collect();
        let (_, granter) = state.leading.as_mut().ok_or_else(|| refused("this node is not the leader"))?;
        let granted = granter.grant(node, request.incarnation, boot_time(), acked);
        let granted = granted.ok_or_else(|| refused("there is no lease to grant"))?;
        // Rounded down, so that the node does not use the lease for longer than it was granted.
        Ok(LeaseReply { granted_ms: u64::try_from(granted.as_millis()).unwrap_or(0), commit, low })
    }

    /// Declares silent nodes down while this node is the leader. Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            crate::tick::wait(CHECK_INTERVAL).await;
            if self.update_leadership(&mut self.state.lock()).is_none() {
                continue;
            }

            let up: Vec<(NodeId, Incarnation)> = self.up();
            let mut dead = BTreeSet::new();
            for (node, incarnation) in &up {
                if let Some(address) = self.links.process_address(*node)
                    && is_known_dead(&self.links.status(*node), &address.to_string()).await
                {
                    dead.insert((*node, *incarnation));
                }
            }

            let candidates = {
                let mut state = self.state.lock();
                // Update again, because the connection attempts may have taken seconds.
                let acked = self.update_leadership(&mut state);
                match (&mut state.leading, acked) {
                    (Some((_, granter)), Some(_)) => granter.down_candidates(boot_time(), self.up(), &dead),
                    _ => continue,
                }
            };

            for (node, incarnation) in candidates {
                let reason =
                    if dead.contains(&(node, incarnation)) { "its process is gone" } else { "it is silent" };
                tracing::debug!(member = self.links.name(node), reason, "declaring a member down");
                self.declare_down(node, incarnation).await;
            }
        }
    }

    /// Removes a node that is down. The entry also ends an incarnation that comes up meanwhile, so that one gets no lease. The future
    /// must not be dropped.
    pub(crate) async fn remove(self: Arc<Self>, node: NodeId) -> Result<(), String> {
        let removal = NodeDown { node, incarnation: LAST_INCARNATION };
        let batch = RouteBatch::new(vec![removal.into()]).map_err(|error| error.to_string())?;
        if !self.state.lock().removing.insert(node) {
            return Err("the removal is not confirmed yet".to_owned());
        }
        let written = match self.table.node(node) {
            Some(NodeState::Up(_)) => Err("the member has just come up".to_owned()),
            _ => self.routes.write_once(batch).await,
        };
        self.state.lock().removing.remove(&node);
        written
    }

    fn up(&self) -> Vec<(NodeId, Incarnation)> {
        let nodes = self.table.nodes();
        let own = self.links.node();
        let up = nodes.iter().filter_map(|(node, state)| match state {
            NodeState::Up(incarnation) if *node != own => Some((*node, *incarnation)),
            _ => None,
        });
        up.collect()
    }

    /// Writes the entry once in the present term, or not at all. Repeated later, it could end a node that has a lease
    /// from the next leader.
    async fn declare_down(&self, node: NodeId, incarnation: Incarnation) {
        let command = RouteCommand::from(NodeDown { node, incarnation });
        let Ok(batch) = RouteBatch::new(vec![command]) else { return };
        match self.routes.write_once(batch).await {
            Ok(()) => (self.on_down)(node),
            // Without a majority, this happens at each check.
            Err(error) => {
                tracing::debug!(member = self.links.name(node), %error, "cannot declare a member down")
            }
        }
    }
}

#[async_trait]
impl LaneService for Granting {
    async fn answer(&self, from: NodeId, _: Lane, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let request = wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))?;
        let reply = self.grant(from, request)?;
        wire::encode(&reply).map(Bytes::from).map_err(|error| TaskRefusal::Failed(error.to_string()))
    }
}
