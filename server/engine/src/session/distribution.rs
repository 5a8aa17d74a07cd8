//! The distribution of sessions over the nodes: which nodes lack sessions of a class, and which have too many.
//!
//! Load reports count each class, but they are seconds old, and a drain takes no longer than that. The route table is current, but
//! knows no classes. [`Distribution`] combines both, so no decision waits for a report.
//!
//! Balancing cannot correct a drain if it has moved the same clients within the last hour. So the drain itself ends balanced:
//!
//! - **A stopping node deals used and sleeping sessions in proportion to each node's shortfall** in that class. A spare that
//!   already has its target gets none. Idle sessions follow their clients, which the load balancer spreads evenly.
//! - **A drained session does not follow its client to a node that is over its target** by more than 10 % and five sessions, if
//!   balancing has moved it as a used one within a day. That node relays the connection until a later resumption moves the
//!   session (`following`). The same holds for a session from a replica that has no share.
//!
//! With `cluster.balance = false` there are no reports, and sessions are dealt by share.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use parking_lot::Mutex;

use althing_cluster::controller::ClientNodes;
use althing_cluster::node_id::NodeId;
use althing_cluster::placement::Placement;
use althing_proto::time::Timestamp;

use crate::core::context::NodeContext;
use crate::session::handle::SessionHandle;

/// A node with at most this multiple of its target is close enough to it.
pub const TOLERATED_LOAD: f64 = 1.1;
/// The same for a node with at least this multiple. It is well above the load at which balancing refills a node.
const SUFFICIENT_LOAD: f64 = 0.95;
/// So is a node that deviates by at most this many sessions.
pub const MIN_DEVIATION: f64 = 5.0;

/// The classes of sessions, as in [`NodeLoad`](althing_cluster::task::NodeLoad).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Disconnected, and waiting to be resumed.
    Sleeping,
    /// Connected to a client that is in use.
    Used,
    /// Connected to any other client.
    Idle,
}

impl Class {
    /// In the order in which they move: no client notices the move of a sleeping session.
    pub const ALL: [Class; 3] = [Class::Sleeping, Class::Used, Class::Idle];
}

/// The class of a session. `None` while it is changing its connection or ending.
pub fn class_of(session: &SessionHandle, now: Timestamp) -> Option<Class> {
    match session.shown() {
        _ if session.pressure().is_ending() => None,
        shown if shown.is_client_away() => Some(Class::Sleeping),
        shown if shown.is_detached() => None,
        shown if shown.counts_as_used(now) => Some(Class::Used),
        _ => Some(Class::Idle),
    }
}

/// One value for each class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PerClass<T> {
    /// The value for [`Class::Sleeping`].
    pub sleeping: T,
    /// The value for [`Class::Used`].
    pub used: T,
    /// The value for [`Class::Idle`].
    pub idle: T,
}

impl PerClass<usize> {
    /// The sum of all classes.
    pub fn total(&self) -> usize {
        self.sleeping + self.used + self.idle
    }
}

impl<T> Index<Class> for PerClass<T> {
    type Output = T;

    fn index(&self, class: Class) -> &T {
        match class {
            Class::Sleeping => &self.sleeping,
            Class::Used => &self.used,
            Class::Idle => &self.idle,
        }
    }
}

impl<T> IndexMut<Class> for PerClass<T> {
    fn index_mut(&mut self, class: Class) -> &mut T {
        match class {
            Class::Sleeping => &mut self.sleeping,
            Class::Used => &mut self.used,
            Class::Idle => &mut self.idle,
        }
    }
}

/// The part of the sessions that belongs on each node.
///
/// Used and sleeping sessions follow the shares of the work, and idle ones are spread evenly. But the load balancer sends no clients
/// to the other nodes while `cluster.client_nodes` are serving. These then share all sessions, since any other node would need a
/// relay for each of its own, and could never gain an idle one.
#[derive(Debug)]
pub struct SessionShares {
    placement: Arc<Placement>,
    /// The client nodes that are up and staying.
    client_nodes: Vec<NodeId>,
}

impl SessionShares {
    /// The shares as `context` knows them now.
    pub fn current(context: &NodeContext) -> Self {
        let config = context.config();
        let placement = context.placement();
        let mut client_nodes = placement.workers();
        client_nodes.retain(|node| config.cluster.is_client_node(&context.links.name(*node)));
        SessionShares { placement, client_nodes }
    }

    /// The nodes that are up, by ascending ID.
    pub fn nodes(&self) -> &[NodeId] {
        self.placement.nodes()
    }

    /// The shares of `node`. In each class, the shares of all nodes add up to 1.
    pub fn of(&self, node: NodeId) -> PerClass<f64> {
        let even = |nodes: &[NodeId]| if nodes.contains(&node) { 1.0 / nodes.len() as f64 } else { 0.0 };
        let (work, idle) = if self.client_nodes.is_empty() {
            (self.placement.work_share(node), even(self.nodes()))
        } else {
            (even(&self.client_nodes), even(&self.client_nodes))
        };
        PerClass { sleeping: work, used: work, idle }
    }

    /// One round of a weighted round-robin: each node occurs in proportion to its share of the used sessions.
    pub(crate) fn rotation(&self) -> Vec<NodeId> {
        if self.client_nodes.is_empty() { self.placement.rotation() } else { self.client_nodes.clone() }
    }
}

/// Names a node for each session, in proportion to the nodes' shortfalls. So concurrent senders with outdated counts overfill no
/// node. It never ends, unless no node has a shortfall.
#[derive(Debug, Default)]
pub struct Dealer(Vec<Receiver>);

#[derive(Debug)]
struct Receiver {
    node: NodeId,
    shortfall: f64,
    dealt: f64,
}

impl Dealer {
    /// Deals to the nodes that lack a positive number of sessions.
    pub fn new(shortfalls: impl IntoIterator<Item = (NodeId, f64)>) -> Self {
        let lacking = shortfalls.into_iter().filter(|(_, shortfall)| *shortfall > 0.0);
        Dealer(lacking.map(|(node, shortfall)| Receiver { node, shortfall, dealt: 0.0 }).collect())
    }
}

impl Iterator for Dealer {
    type Item = NodeId;

    fn next(&mut self) -> Option<NodeId> {
        let claim = |receiver: &Receiver| receiver.shortfall / (receiver.dealt + 0.5);
        let receiver = self.0.iter_mut().max_by(|a, b| claim(a).total_cmp(&claim(b)))?;
        receiver.dealt += 1.0;
        Some(receiver.node)
    }
}

/// The counts in the last survey of this node's balancing. There are none if `cluster.balance` is off.
#[derive(Debug, Default)]
pub struct ReportedCounts(Mutex<BTreeMap<NodeId, PerClass<usize>>>);

impl ReportedCounts {
    /// Replaces the counts of all nodes.
    pub fn replace(&self, counts: BTreeMap<NodeId, PerClass<usize>>) {
        *self.0.lock() = counts;
    }
}

/// The session counts of a node that is up.
#[derive(Debug)]
pub struct NodeCounts {
    /// The node.
    pub node: NodeId,
    /// The part of the used and sleeping sessions that belongs on it.
    pub share: f64,
    /// Its sessions in the route table.
    pub routed: usize,
    /// `None` if its report is missing.
    pub reported: Option<PerClass<usize>>,
}

/// A node's estimated count of one class, and what it should be.
struct Level {
    node: NodeId,
    count: f64,
    target: f64,
}

/// The sessions of all nodes at one moment. The targets are those of used and sleeping sessions, which have the same shares.
/// Without any report there are no targets, because balancing is off or has not begun.
#[derive(Debug)]
pub struct Distribution(Vec<NodeCounts>);

impl Distribution {
    /// The distribution over these nodes.
    pub fn new(nodes: Vec<NodeCounts>) -> Self {
        Distribution(nodes)
    }

    /// The distribution as `context` knows it now.
    pub(crate) fn current(context: &NodeContext) -> Self {
        let reports = context.state::<ReportedCounts>().0.lock().clone();
        let shares = SessionShares::current(context);
        let table = context.routes.table();
        let counts = |node: &NodeId| NodeCounts {
            node: *node,
            share: shares.of(*node).used,
            routed: table.sessions_on(*node),
            reported: reports.get(node).copied(),
        };
        Distribution(shares.nodes().iter().map(counts).collect())
    }

    /// The part of the used and sleeping sessions that belongs on `node`.
    pub(crate) fn share(&self, node: NodeId) -> f64 {
        self.0.iter().find(|counts| counts.node == node).map_or(0.0, |counts| counts.share)
    }

    /// Deals sessions of `class` to the nodes that are below their target.
    pub fn dealer(&self, class: Class) -> Dealer {
        Dealer::new(self.levels(class).iter().map(|level| (level.node, level.target - level.count)))
    }

    /// Whether `node` has clearly more sessions of `class` than its target.
    pub(crate) fn is_over_target(&self, node: NodeId, class: Class) -> bool {
        self.levels(class).iter().any(|level| {
            level.node == node
                && level.count > (level.target * TOLERATED_LOAD).max(level.target + MIN_DEVIATION)
        })
    }

    /// Whether `node` has clearly fewer sessions of `class` than its target.
    pub(crate) fn is_below_target(&self, node: NodeId, class: Class) -> bool {
        self.levels(class).iter().any(|level| {
            level.node == node
                && level.count < (level.target * SUFFICIENT_LOAD).min(level.target - MIN_DEVIATION)
        })
    }

    /// Assumes that the sessions that a node has gained or lost since its report have the same mix of classes as all reported ones.
    fn levels(&self, class: Class) -> Vec<Level> {
        let reports = || self.0.iter().filter_map(|counts| counts.reported);
        if reports().next().is_none() {
            return Vec::new();
        }

        let reported: usize = reports().map(|report| report.total()).sum();
        let in_class: usize = reports().map(|report| report[class]).sum();
        let fraction = if reported == 0 { 1.0 } else { in_class as f64 / reported as f64 };
        let routed: usize = self.0.iter().map(|counts| counts.routed).sum();

        let level = |counts: &NodeCounts| {
            let report = counts.reported.unwrap_or_default();
            let gained = counts.routed as f64 - report.total() as f64;
            Level {
                node: counts.node,
                count: (report[class] as f64 + gained * fraction).max(0.0),
                target: routed as f64 * fraction * counts.share,
            }
        };
        self.0.iter().map(level).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: NodeId = NodeId::new(0);
    const SPARE: NodeId = NodeId::new(3);

    /// Three replicas and three spares, of which the last two are draining. Each spare has reported 100 used sessions.
    fn shrinking(idle_per_node: usize) -> Distribution {
        let shares = [2.0, 2.0, 2.0, 3.0, 0.0, 0.0];
        let counts = |(number, ninths): (u64, f64)| {
            let used = if number < 3 { 0 } else { 100 };
            let reported = PerClass { sleeping: 0, used, idle: idle_per_node };
            NodeCounts {
                node: NodeId::new(number),
                share: ninths / 9.0,
                routed: reported.total(),
                reported: Some(reported),
            }
        };
        Distribution((0..6).zip(shares).map(counts).collect())
    }

    /// How many of `sessions` used sessions each of the four remaining nodes gets.
    fn deal(distribution: &Distribution, sessions: usize) -> [usize; 4] {
        let mut dealt = [0; 4];
        for node in distribution.dealer(Class::Used).take(sessions) {
            dealt[node.get() as usize] += 1;
        }
        dealt
    }

    #[test]
    fn a_spare_that_has_its_target_gets_no_drained_sessions() {
        for idle_per_node in [0, 5_000] {
            assert_eq!(deal(&shrinking(idle_per_node), 198), [66, 66, 66, 0]);
        }
    }

    #[test]
    fn sessions_that_have_moved_since_the_reports_count() {
        let mut distribution = shrinking(0);
        distribution.0[4].routed -= 70;
        distribution.0[0].routed += 70;
        assert_eq!(deal(&distribution, 130), [0, 65, 65, 0]);
    }

    #[test]
    fn the_route_table_stands_in_for_missing_reports() {
        for missing in [3..4, 1..6] {
            let mut distribution = shrinking(0);
            for counts in &mut distribution.0[missing] {
                counts.reported = None;
            }
            assert_eq!(deal(&distribution, 198), [66, 66, 66, 0]);
        }
    }

    #[test]
    fn nothing_is_dealt_of_a_class_that_no_node_has_reported() {
        assert_eq!(shrinking(0).dealer(Class::Sleeping).next(), None);
    }

    #[test]
    fn a_node_is_over_its_target_beyond_a_tolerance() {
        for (gained, is_over) in [(0, false), (9, false), (11, true)] {
            let mut distribution = shrinking(0);
            distribution.0[4].routed -= gained;
            distribution.0[3].routed += gained;
            assert_eq!(distribution.is_over_target(SPARE, Class::Used), is_over);
            assert!(!distribution.is_over_target(REPLICA, Class::Used));
        }
    }

    #[test]
    fn idle_connections_do_not_put_a_node_over_its_target() {
        assert!(!shrinking(5_000).is_over_target(REPLICA, Class::Used));
    }
}
