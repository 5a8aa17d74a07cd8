//! Logs changes of the cluster, each of them once and with the names of the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use althing_base::metrics::ClusterMetrics;
use althing_cluster::cluster::{Cluster, MemberView};
use althing_cluster::lease::LeaseState;
use althing_cluster::node_id::NodeId;
use althing_cluster::raft::GroupNumbers;
use althing_cluster::routes::NodeState;

/// Interval between two checks of connections and leaders.
const PERIOD: Duration = Duration::from_millis(500);
/// A lost connection is logged only if it is missing in this number of checks.
const CHECKS_UNTIL_LOST: u32 = 8;

/// Logs lost and restored connections, and new leaders. Runs until it is dropped.
pub(crate) async fn log_changes(cluster: Arc<Cluster>) {
    let own = cluster.node();
    let mut journal = Journal::default();
    let mut ticks = tokio::time::interval_at(althing_cluster::tick::next(PERIOD), PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // While this node waits for its cluster, it knows little, and has already logged which nodes it waits for.
        if !cluster.lease().holds() {
            continue;
        }
        for event in journal.observe(own, &cluster.members(), &cluster.groups()) {
            match event {
                Event::Lost { member, error } => {
                    warn!(member, error, "connection to another node lost; reconnecting");
                }
                Event::Restored { member } => info!(member, "connection to another node restored"),
                Event::Leader { group, member } => info!(group, member, "new leader"),
            }
        }
    }
}

/// A change that concerns the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    Lost { member: String, error: String },
    Restored { member: String },
    Leader { group: &'static str, member: String },
}

/// PURE: the state at the last check, and what was logged of it.
#[derive(Debug, Default)]
struct Journal {
    contacts: BTreeMap<NodeId, Contact>,
    leaders: BTreeMap<&'static str, NodeId>,
}

#[derive(Debug, Default)]
struct Contact {
    /// In how many checks in a row the connection was missing.
    missed: u32,
    /// Whether the loss is logged.
    is_lost: bool,
}

impl Journal {
    /// Returns what has changed since the last check.
    fn observe(&mut self, own: NodeId, members: &[MemberView], groups: &[GroupNumbers]) -> Vec<Event> {
        let mut events = Vec::new();
        for member in members.iter().filter(|member| member.id != own) {
            let contact = self.contacts.entry(member.id).or_default();
            let is_up = matches!(member.state, Some(NodeState::Up(_)));
            if member.lanes.iter().any(|lane| lane.version.is_some()) {
                // If the node was down in the meantime, another message says that it is up again.
                if contact.is_lost && is_up {
                    events.push(Event::Restored { member: member.name.clone() });
                }
                *contact = Contact::default();
            } else if !is_up {
                // The route table says that the node is down, so no connection is expected.
                *contact = Contact::default();
            } else {
                contact.missed += 1;
                if contact.missed == CHECKS_UNTIL_LOST {
                    contact.is_lost = true;
                    let error =
                        member.lanes.iter().find_map(|lane| lane.ended.as_ref().or(lane.error.as_ref()));
                    let error = error.map_or_default(ToString::to_string);
                    events.push(Event::Lost { member: member.name.clone(), error });
                }
            }
        }

        for group in groups {
            let Some(leader) = group.leader else { continue };
            if self.leaders.insert(group.name, leader) != Some(leader) {
                let known = members.iter().find(|member| member.id == leader);
                let member = known.map_or_else(|| leader.to_string(), |member| member.name.clone());
                events.push(Event::Leader { group: group.name, member });
            }
        }
        events
    }
}

/// Logs when this node begins, interrupts and resumes its service, and counts the interruptions.
pub(crate) async fn follow_standing(cluster: Arc<Cluster>, metrics: ClusterMetrics, serves: impl Fn()) {
    let mut changes = cluster.lease().changes();
    let mut before = LeaseState::Lost;
    let mut has_served = false;
    loop {
        let now = *changes.borrow_and_update();
        match now {
            LeaseState::Serving if before == LeaseState::Serving => {}
            LeaseState::Serving if has_served => info!("this node is serving clients again"),
            LeaseState::Serving => {
                has_served = true;
                serves();
            }
            LeaseState::Suspended if before == LeaseState::Serving => {
                metrics.suspended();
                let reason = why_suspended(cluster.node(), &cluster.members(), &cluster.groups());
                warn!(
                    reason,
                    "this node has lost contact with the cluster: service to its clients is paused"
                );
            }
            // The whole process stood still, for example because the machine was asleep.
            LeaseState::Lost if before == LeaseState::Serving => {
                metrics.suspended();
                warn!("this node's lease has expired: its sessions end, and clients must reconnect");
            }
            LeaseState::Suspended | LeaseState::Lost => {}
        }

        before = now;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// PURE: the reason why the leader does not renew the lease of this node.
fn why_suspended(own: NodeId, members: &[MemberView], groups: &[GroupNumbers]) -> String {
    let voters = groups.first().map_or(&[][..], |routes| &routes.voters);
    let is_missing = |member: &&MemberView| {
        member.id != own
            && voters.contains(&member.id)
            && member.lanes.iter().all(|lane| lane.version.is_none())
    };
    let missing: Vec<&str> = members.iter().filter(is_missing).map(|member| member.name.as_str()).collect();
    if missing.len() * 2 >= voters.len() && !missing.is_empty() {
        format!("no quorum: {} cannot be reached", missing.join(", "))
    } else {
        "the leader is not responding".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::link::frame::Lane;
    use althing_cluster::link::{ConnectError, LaneStatus};
    use althing_cluster::node_id::Incarnation;

    use super::*;

    fn member(id: u64, is_connected: bool) -> MemberView {
        let lane = LaneStatus {
            lane: Lane::Tasks,
            version: is_connected.then_some(1),
            waiting: 0,
            waiting_bytes: 0,
            connects: 1,
            resent: 0,
            error: (!is_connected).then_some(ConnectError::Timeout),
            ended: (!is_connected).then_some(ConnectError::Silent),
        };
        MemberView {
            id: NodeId::new(id),
            name: format!("a-{id}"),
            address: String::new(),
            state: Some(NodeState::Up(Incarnation(1))),
            lanes: vec![lane],
            sessions: 0,
        }
    }

    fn routes(leader: Option<u64>) -> GroupNumbers {
        GroupNumbers {
            name: "routes",
            leader: leader.map(NodeId::new),
            term: 1,
            last_log: 1,
            applied: 1,
            voters: (0..3).map(NodeId::new).collect(),
            learners: Vec::new(),
            is_leader: false,
            leader_changes: 1,
            reads_waiting: 0,
            snapshot_failures: 0,
            flushes: 0,
        }
    }

    #[test]
    fn each_change_is_told_once() {
        let own = NodeId::new(0);
        let mut journal = Journal::default();
        let mut observe = |members: [bool; 2], leader: Option<u64>| {
            let members = [member(0, true), member(1, members[0]), member(2, members[1])];
            journal.observe(own, &members, &[routes(leader)])
        };
        let leader = |id: u64| Event::Leader { group: "routes", member: format!("a-{id}") };
        assert_eq!(observe([true, true], Some(1)), [leader(1)]);
        assert_eq!(observe([true, true], Some(1)), []);
        let gone: Vec<Event> = (0..100).flat_map(|_| observe([false, true], None)).collect();
        let error = ConnectError::Silent.to_string();
        assert_eq!(gone, [Event::Lost { member: "a-1".to_owned(), error }]);
        assert_eq!(observe([true, true], Some(1)), [Event::Restored { member: "a-1".to_owned() }]);
        assert_eq!(observe([false, true], Some(1)), [], "a moment");
        assert_eq!(observe([true, true], Some(2)), [leader(2)]);
    }

    #[test]
    fn the_reason_names_who_is_missing_for_a_majority() {
        let why = |connected: [bool; 2]| {
            let members = [member(0, true), member(1, connected[0]), member(2, connected[1])];
            why_suspended(NodeId::new(0), &members, &[routes(None)])
        };
        assert_eq!(why([false, false]), "no quorum: a-1, a-2 cannot be reached");
        assert_eq!(why([false, true]), "the leader is not responding");
    }
}
