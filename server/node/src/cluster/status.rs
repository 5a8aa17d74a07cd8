//! The status of a cluster member for `althing cluster status`.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing_admin::control::status::{
    ClusterStatus, GroupStatus, MemberState, MemberStatus, NodeStatus, Role, StatusSource,
};
use althing_cluster::cluster::{Cluster, ClusterView, MemberView};
use althing_cluster::lease::LeaseState;
use althing_cluster::members::{name, seats};
use althing_cluster::node_id::NodeId;
use althing_cluster::raft::GroupNumbers;
use althing_cluster::routes::NodeState;
use althing_engine::core::context::NodeContext;

/// Returns a function that reads the status at each call.
pub(crate) fn source(cluster: &Arc<Cluster>, context: &Arc<NodeContext>) -> StatusSource {
    let cluster = Arc::clone(cluster);
    let context = Arc::clone(context);
    let name = context.config().node.name.clone();
    Arc::new(move || show(&cluster.view(), &name, context.metrics.accepted_connections()))
}

/// PURE: converts the status into the format of the admin socket.
fn show(view: &ClusterView, own: &str, accepted_connections: u64) -> ClusterStatus {
    let metadata = &view.state.metadata;
    let mut seated = metadata.seats.clone();
    if seated.is_empty() {
        seated.extend(view.groups.first().into_iter().flat_map(|routes| &routes.voters));
    }
    let wanted = seats::wanted(&view.state, &seated);
    let remaining = u64::try_from(view.lease_remaining.as_millis()).unwrap_or(u64::MAX);
    ClusterStatus {
        node: NodeStatus {
            id: view.node.to_string(),
            name: own.to_owned(),
            incarnation: view.incarnation.0,
            standing: view.lease_state.into(),
            lease_remaining_ms: Some(remaining),
            accepted_connections: Some(accepted_connections),
        },
        groups: view.groups.iter().map(|numbers| group(view, numbers, &wanted)).collect(),
        members: view.members.iter().map(|known| member(view, known, (&seated, &wanted))).collect(),
        sessions: view.sessions,
        waiting_for: view.waiting_for.clone(),
        replicas: metadata.has_begun().then_some(metadata.replicas),
        may_fail: view.may_fail,
        database: None,
    }
}

fn is_connected(view: &ClusterView, node: NodeId) -> bool {
    let has_lane = |member: &MemberView| member.lanes.iter().any(|lane| lane.version.is_some());
    node == view.node || view.members.iter().any(|member| member.id == node && has_lane(member))
}

fn group(view: &ClusterView, group: &GroupNumbers, wanted: &BTreeSet<NodeId>) -> GroupStatus {
    let names = |nodes: &mut dyn Iterator<Item = &NodeId>| {
        let mut names: Vec<String> = nodes.map(|node| view.state.name(*node)).collect();
        names.sort_by(|left, right| name::compare(left, right));
        names
    };

    let name = group.name.to_owned();
    let seats = &view.state.metadata.seats;
    if group.name == "store"
        && !seats.is_empty()
        && !seats.contains(&view.node)
        && !wanted.contains(&view.node)
    {
        // A log that this node has from an earlier seat is outdated.
        let voters = names(&mut seats.iter());
        let learners = names(&mut wanted.difference(seats));
        let leader = group.leader.filter(|leader| seats.contains(leader) && is_connected(view, *leader));
        let leader = leader.map(|leader| view.state.name(leader));
        return GroupStatus { name, leader, term: 0, last_log: None, applied: None, voters, learners };
    }

    // Without a majority, Raft keeps the name of the last leader.
    let is_leading = |leader: &NodeId| {
        let reached = group.voters.iter().filter(|voter| is_connected(view, **voter)).count();
        is_connected(view, *leader) && (*leader != view.node || reached > group.voters.len() / 2)
    };
    GroupStatus {
        name,
        leader: group.leader.filter(is_leading).map(|leader| view.state.name(leader)),
        term: group.term,
        last_log: Some(group.last_log),
        applied: Some(group.applied),
        voters: names(&mut group.voters.iter()),
        learners: names(&mut group.learners.iter()),
    }
}

fn member(
    view: &ClusterView,
    member: &MemberView,
    (seated, wanted): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
) -> MemberStatus {
    let connected = is_connected(view, member.id);
    let role = match (view.state.is_being_removed(member.id), seated.contains(&member.id)) {
        (true, _) => Role::BeingRemoved,
        (false, true) => Role::Replica,
        (false, false) if wanted.contains(&member.id) => Role::Copying,
        (false, false) => Role::Spare,
    };

    MemberStatus {
        id: member.id.to_string(),
        name: member.name.clone(),
        address: member.address.clone(),
        state: match member.state {
            // Without a majority, the table of this node no longer changes.
            Some(NodeState::Up(_)) if !connected && view.lease_state != LeaseState::Serving => {
                MemberState::Unknown
            }
            Some(NodeState::Up(_)) => MemberState::Up,
            Some(NodeState::Down(_)) => MemberState::Down,
            None => MemberState::Unknown,
        },
        connected,
        sessions: member.sessions,
        role: Some(role),
        stopping: view.state.leave(member.id).is_some(),
    }
}
