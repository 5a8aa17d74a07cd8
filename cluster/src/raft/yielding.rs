//! Transfers leadership from a node whose disk is nearly full or does not answer, or that leads both groups. A leader whose disk is
//! full stops its heartbeats instead.

use std::time::Duration;

use openraft::alias::LogIdOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::storage::RaftStateMachine;

use super::group::GroupHandle;
use super::state_machine::RouteStateMachine;
use super::store_machine::StoreMachine;
use super::types::{Group, RouteGroup, StoreGroup};
use crate::members::state::ClusterState;
use crate::node_id::NodeId;
use crate::upkeep::low_space::DiskReports;

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The next leader must have been heard within this time.
const MAX_SILENCE: Duration = Duration::from_secs(1);
/// The next leader must lack fewer entries than this.
const MAX_LAG: u64 = 1_000;
/// Maximum time to wait for another leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// A leader that has applied none of its committed entries at this many checks in a row has a disk that does not answer. Checks
/// are counted and not seconds, since a paused process applies nothing either.
const MAX_STALLED_CHECKS: u32 = 5;

/// A node gives up one group after it has led both at this many checks in a row. During a rollout, leaders move anyway.
const MAX_DOUBLE_LEADER_CHECKS: u32 = 60;

/// PURE: notices that the state machine stands still. The heartbeats go on then, but a node without a replica gets no reply.
#[derive(Default)]
struct Stall {
    applied: u64,
    checks: u32,
}

impl Stall {
    /// Records a check, and returns whether the state machine stands still.
    fn check(&mut self, committed: u64, applied: u64) -> bool {
        let checks =
            if applied == self.applied && applied < committed { self.checks.saturating_add(1) } else { 0 };
        *self = Stall { applied, checks };
        checks >= MAX_STALLED_CHECKS
    }
}

/// PURE: whether a node may take over a group. A node that is down or far behind may not: the group writes nothing
/// during the transfer, and would then elect the same leader again.
fn may_lead(is_low: bool, silence: Duration, lacks: u64) -> bool {
    !is_low && silence < MAX_SILENCE && lacks < MAX_LAG
}

/// Transfers the leadership of `group` while the disk of this node, `own`, is low or stalls, if another node has space. If the
/// disk is full suddenly, there is no time for that. Then this node stops its heartbeats, so that the others can
/// elect a leader.
pub(crate) async fn yield_when_low<C: Group, M: RaftStateMachine<C>>(
    group: GroupHandle<C, M>,
    own: NodeId,
    disk: DiskReports,
) {
    let mut level = disk.disk.as_ref().map(|disk| disk.watch());
    let mut changed = async || {
        if let Some(level) = &mut level
            && level.changed().await.is_ok()
        {
            return;
        }
        // The disk is not checked, or not any more because the node stops.
        std::future::pending().await
    };

    let mut stall = Stall::default();
    loop {
        tokio::select! {
            () = crate::tick::wait(CHECK_INTERVAL) => {}
            () = changed() => {}
        }

        group.stand_aside_when_full();
        let is_stalled = {
            let metrics = group.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |id: &Option<LogIdOf<C>>| id.as_ref().map_or(0, |id| id.index);
            stall.check(index(&metrics.local_committed), index(&metrics.last_applied))
        };
        if !(disk.is_low() || is_stalled) || group.leader() != Some(own) {
            continue;
        }

        let handed =
            group.transfer_leadership_to(|node, silence, lacks| may_lead(disk.low.has(node), silence, lacks));
        if tokio::time::timeout(TRANSFER_TIMEOUT, handed).await.is_ok() && group.leader() != Some(own) {
            match disk.is_low() {
                true => {
                    tracing::info!(group = C::NAME, "leadership transferred: this node's disk is nearly full")
                }
                false => tracing::warn!(
                    group = C::NAME,
                    "leadership transferred: this node's disk is not responding"
                ),
            }
        }
    }
}

/// PURE: decides when the leader of both groups gives up `store`.
#[derive(Default)]
struct Separation {
    checks: u32,
    attempted_term: Option<u64>,
}

impl Separation {
    /// Records a check. `routes_term` is set while this node leads both groups of a settled cluster. Returns `true` at most once per
    /// term, because a successor with a bad disk returns the leadership, and each transfer delays writes.
    fn check(&mut self, routes_term: Option<u64>) -> bool {
        self.checks = if routes_term > self.attempted_term { self.checks + 1 } else { 0 };
        let is_due = self.checks >= MAX_DOUBLE_LEADER_CHECKS;
        if is_due {
            *self = Separation { checks: 0, attempted_term: routes_term };
        }
        is_due
    }
}

/// PURE: whether there are several replicas, and all of them are up and staying.
fn is_settled(state: &ClusterState) -> bool {
    let seats = &state.metadata.seats;
    let stays =
        |node: &NodeId| state.is_up(*node) && state.leave(*node).is_none() && !state.is_being_removed(*node);
    seats.len() > 1 && seats.iter().all(stays)
}

/// Spreads the work of the two leaders over two nodes. It moves `store`, because a new leader of `routes` delays failure detection.
pub(crate) async fn separate_leaders(
    routes: GroupHandle<RouteGroup, RouteStateMachine>,
    store: GroupHandle<StoreGroup, StoreMachine>,
    disk: DiskReports,
    state: impl Fn() -> ClusterState,
) {
    let mut separation = Separation::default();
    loop {
        crate::tick::wait(CHECK_INTERVAL).await;

        // Only the leader keeps the log entries that follow a snapshot, so its successor might have to send the snapshot again.
        let can_move = store.leadership().is_some() && store.transfers().is_empty();
        let term = match routes.leadership() {
            Some(leadership) if can_move && is_settled(&state()) => Some(leadership.term),
            _ => None,
        };
        if !separation.check(term) {
            continue;
        }

        let transfer =
            store.transfer_leadership_to(|node, silence, lacks| may_lead(disk.low.has(node), silence, lacks));
        if tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await.is_ok() && store.leadership().is_none() {
            tracing::info!(group = StoreGroup::NAME, "leadership transferred: this node led both groups");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_machine_stalls_if_entries_wait_and_none_is_applied() {
        let mut stall = Stall::default();
        assert!((0..10).all(|_| !stall.check(7, 7)), "it is idle");
        assert!((8..20).all(|applied| !stall.check(1_000, applied)), "it is slow");
        assert_eq!((1..).find(|_| stall.check(1_000, 19)), Some(MAX_STALLED_CHECKS));
        assert!(!stall.check(1_000, 20));
    }

    #[test]
    fn an_heir_has_space_and_is_there_and_near() {
        let lately = MAX_SILENCE - Duration::from_millis(1);
        let long_ago = MAX_SILENCE;
        assert!(may_lead(false, lately, MAX_LAG - 1));
        assert!(!may_lead(true, lately, 0), "its disk is low too");
        assert!(!may_lead(false, long_ago, 0), "it is gone");
        assert!(!may_lead(false, lately, MAX_LAG), "it has much to fetch");
    }

    #[test]
    fn the_leaders_of_a_settled_cluster_are_separated_once_per_term() {
        assert!(is_settled(&ClusterState::of(3, "UUUd")));
        for letters in ["Uu", "UUD", "UUW", "UURu"] {
            assert!(!is_settled(&ClusterState::of(3, letters)), "{letters}");
        }
        let mut separation = Separation::default();
        assert!(!separation.check(Some(1)) && !separation.check(None));
        for (term, due) in
            [(1, Some(MAX_DOUBLE_LEADER_CHECKS)), (1, None), (2, Some(MAX_DOUBLE_LEADER_CHECKS))]
        {
            assert_eq!((1..1_000).find(|_| separation.check(Some(term))), due);
        }
    }
}
