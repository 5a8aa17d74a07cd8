//! PURE: which node does which part of the shared work: rooms, shared jobs, push retries, federation senders and handovers.
//!
//! A [`Placement`] depends only on the log of `routes` and on the type of the store, which the cluster ID fixes. Nodes that have
//! applied the same entries therefore agree. Any change of a result needs a new [`Feature`](crate::feature::Feature).
//!
//! With the embedded store, replicas give way to spares. The shares with three replicas:
//!
//! | spares | each replica | each spare |
//! |-------:|-------------:|-----------:|
//! | 0      | 1/3          |            |
//! | 1      | 2/9          | 1/3        |
//! | 2      | 1/9          | 1/3        |
//! | 3      | 0            | 1/3        |
//! | 6      | 0            | 1/6        |
//!
//! A spare has the weight 3, and a replica has 3 minus the number of spares. With PostgreSQL, all nodes have the same weight. A
//! node that has permission to stop or is being removed has no share and does not count as a spare, unless only such nodes are
//! up. A stopping node deals its sessions to the others, and offers them to nodes without a share only if all others refuse them.
//! While a node of `cluster.client_nodes` is up and staying, sessions belong on those nodes instead, but rooms and jobs keep these
//! shares.
//!
//! Each key, such as a room's address, goes to the node with the highest hash for it (rendezvous hashing). Replicas only compete
//! for enough keys to fill their share. So an added spare never moves a key between two replicas, or between two other spares.
//!
//! Nodes apply an entry at slightly different times, so the previous host may still be running a room. The new host's claim
//! fences it off. Work can also move away and back unnoticed, so jobs and rooms watch the index of the last change: jobs run a
//! round, and a room checks its stored revision.
//!
//! Placement does not affect backups and file repair, which need a replica, or jobs that run on a single node. Webhooks stay with
//! their node while it is up.

use std::ops::Range;

use crate::node_id::NodeId;
use crate::routes::{NodeState, RouteTable};

/// The weight of a spare. A replica's weight is lower by one for each spare, so this many spares take all the work.
const FULL_WEIGHT: u64 = 3;

/// Makes the draw between replicas and spares independent of the nodes' scores.
const GROUP_SALT: u64 = 0x9e37_79b9_7f4a_7c15;

/// Where a cluster keeps its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreType {
    /// On the nodes with a seat, which is work for them.
    Embedded,
    /// In PostgreSQL.
    External,
}

/// The division of the shared work among the nodes, at one index of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The nodes that are up, by ascending ID.
    nodes: Vec<NodeId>,
    /// The nodes that divide the work, by ascending ID.
    hosts: Vec<Host>,
}

/// A node among which the work is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Host {
    node: NodeId,
    weight: u64,
}

impl Placement {
    /// The placement that `table` gives.
    pub fn of(table: &RouteTable, store: StoreType) -> Self {
        let metadata = table.metadata();
        let stopping = table.stopping_nodes();
        let up = table.nodes().iter().filter(|(_, state)| matches!(state, NodeState::Up(_)));
        let nodes: Vec<NodeId> = up.map(|(node, _)| *node).collect();

        let mut hosts: Vec<Host> =
            nodes.iter().map(|node| Host { node: *node, weight: FULL_WEIGHT }).collect();
        prefer(&mut hosts, |host| !stopping.contains(&host.node));
        prefer(&mut hosts, |host| !metadata.retiring.contains(&host.node));

        if store == StoreType::Embedded {
            let is_replica = |host: &Host| metadata.seats.contains(&host.node);
            let spares = hosts.iter().filter(|host| !is_replica(host)).count() as u64;
            for replica in hosts.iter_mut().filter(|host| is_replica(host)) {
                replica.weight = FULL_WEIGHT.saturating_sub(spares);
            }
        }
        Placement { nodes, hosts }
    }

    /// The nodes that are up, by ascending ID. Idle connections are spread evenly over them.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// The part of the work that belongs to `node`. The shares of all nodes add up to 1.
    pub fn work_share(&self, node: NodeId) -> f64 {
        match self.hosts.iter().find(|host| host.node == node) {
            Some(host) => host.weight as f64 / self.total_weight() as f64,
            None => 0.0,
        }
    }

    /// The nodes whose share is not 0, by ascending ID.
    pub fn workers(&self) -> Vec<NodeId> {
        self.hosts.iter().filter(|host| host.weight > 0).map(|host| host.node).collect()
    }

    /// The node for the work with this hash; `None` if no node is up.
    ///
    /// The node with the highest score for the key gets it (rendezvous hashing), so few keys move when a node comes or goes. To give
    /// each node its [share](Self::work_share), replicas only compete for some of the keys.
    pub fn host_of(&self, key: u64) -> Option<NodeId> {
        let lowest_weight = self.hosts.iter().map(|host| host.weight).min()?;

        // Each node wins an equal part of the open keys, and that part is a replica's whole share.
        let open_weight = lowest_weight * self.hosts.len() as u64;
        let draw = (u128::from(mix(key ^ GROUP_SALT)) * u128::from(self.total_weight())) >> u64::BITS;
        let is_open = draw < u128::from(open_weight);

        let competing = self.hosts.iter().filter(|host| is_open || host.weight > lowest_weight);
        competing.map(|host| host.node).max_by_key(|node| mix(key ^ mix(node.get())))
    }

    /// The part of `0..count` that belongs to `node`, for work that is stored in numbered buckets. Each bucket has one node.
    pub fn buckets_of(&self, node: NodeId, count: u16) -> Range<u16> {
        let Some(position) = self.hosts.iter().position(|host| host.node == node) else { return 0..0 };

        let bound = |hosts: usize| {
            let weight: u64 = self.hosts.iter().take(hosts).map(|host| host.weight).sum();
            (u64::from(count) * weight / self.total_weight()) as u16
        };
        bound(position)..bound(position + 1)
    }

    /// One round of a weighted round-robin: each node occurs in proportion to its share.
    pub fn rotation(&self) -> Vec<NodeId> {
        let pass = |number: u64| self.hosts.iter().filter(move |host| host.weight > number);
        (0..FULL_WEIGHT).flat_map(pass).map(|host| host.node).collect()
    }

    /// Not 0 if there is a host: a replica's weight is only lowered beside a spare.
    fn total_weight(&self) -> u64 {
        self.hosts.iter().map(|host| host.weight).sum()
    }
}

/// Keeps only the preferred hosts, if there are any.
fn prefer(hosts: &mut Vec<Host>, is_preferred: impl Fn(&Host) -> bool) {
    if hosts.iter().any(&is_preferred) {
        hosts.retain(is_preferred);
    }
}

/// Spreads differences in a few bits over all bits (the finalizer of SplitMix64). It is the same in every release.
pub const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests;
