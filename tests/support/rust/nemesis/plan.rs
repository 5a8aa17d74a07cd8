//! The kinds, places and times of the faults, derived from a seed.

use std::time::Duration;

use super::rng::Rng;

/// A fault of a node, or of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// SIGKILL, then a restart with the same data.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Stop,
    /// SIGTERM, then a restart with the same data.
    Terminate,
    /// The network drops everything between the node and the other nodes. Its clients still reach it.
    Cut,
    /// The network drops everything that the node sends to the other nodes.
    Mute,
    /// The network drops everything that the other nodes send to this one.
    Deaf,
    /// The network drops everything between the node and the next one. Both still reach the others.
    Sever,
    /// The node runs for about a tenth of the time.
    Starve,
    /// Each flush of the node takes long.
    SlowDisk,
    /// `althing drain` and SIGTERM, then a restart with the same data.
    Drain,
    /// SIGKILL, then a start with an empty data directory.
    Wipe,
    /// SIGKILL and `althing cluster remove`, then a start with the old data.
    KillAndRemove,
    /// `althing cluster remove` while the node serves, then a restart with the old data.
    Remove,
    /// As `Remove`, and another node is killed in the middle of it.
    RemoveAndKill,
    /// `althing cluster replicas` with the other number, and the node is killed in the middle of it.
    ReplicasAndKill,
    /// SIGKILL for the primary of the database, and a restart at once.
    RestartDatabase,
    /// SIGKILL for the primary, and a restart after some seconds.
    KillDatabase,
    /// As `KillDatabase`, and the node is killed with it. So the others cannot fence the node when they declare it down.
    KillDatabaseAndNode,
    /// SIGKILL for the synchronous standby, and a restart after some seconds. All commits wait meanwhile.
    KillStandby,
    /// SIGKILL for the primary, and the standby takes its place. No plan has it, because a run has only one.
    Failover,
}

/// Faults that need no network namespaces.
const ANYWHERE: [Kind; 3] = [Kind::Kill, Kind::Stop, Kind::Terminate];
/// Faults that need network namespaces.
const NETWORK: [Kind; 3] = [Kind::Cut, Kind::Mute, Kind::Deaf];

/// Faults that change the members.
const MEMBERS: [Kind; 6] =
    [Kind::Drain, Kind::Wipe, Kind::KillAndRemove, Kind::Remove, Kind::RemoveAndKill, Kind::ReplicasAndKill];

/// Faults of the database that can be repeated.
const DATABASE: [Kind; 4] =
    [Kind::RestartDatabase, Kind::KillDatabase, Kind::KillDatabaseAndNode, Kind::KillStandby];
/// With a database, one of this many faults is one of its own.
const DATABASE_INTERVAL: usize = 3;

impl Kind {
    /// Whether the database has the fault.
    pub fn is_of_database(self) -> bool {
        self == Kind::Failover || DATABASE.contains(&self)
    }

    /// Whether a node has the fault.
    pub fn is_of_node(self) -> bool {
        !self.is_of_database() || self == Kind::KillDatabaseAndNode
    }

    /// Whether the fault is a change of the members, or a drain.
    pub fn changes_members(self) -> bool {
        MEMBERS.contains(&self)
    }
}

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// Time without a fault before this one.
    pub delay: Duration,
    /// The kind of the fault.
    pub kind: Kind,
    /// The node that has the fault.
    pub node: usize,
    /// Duration of the fault, after the time at which the other nodes take over the node's addresses. For a slow node, it
    /// determines how slow.
    pub hold: Duration,
}

/// An endless sequence of faults, derived from a seed. Each round contains each kind once.
#[derive(Debug, Clone)]
pub struct Plan {
    rng: Rng,
    nodes: usize,
    of_nodes: Rounds,
    of_database: Option<Rounds>,
    /// Number of faults so far.
    count: usize,
}

/// Kinds of faults, and those that are left in this round.
#[derive(Debug, Clone)]
struct Rounds {
    kinds: Vec<Kind>,
    left: Vec<Kind>,
}

impl Rounds {
    fn draw(&mut self, rng: &mut Rng) -> Option<Kind> {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
            rng.shuffle(&mut self.left);
        }
        self.left.pop()
    }
}

impl Plan {
    /// Creates the plan for this number of nodes. `network` says whether connections between them can be cut.
    pub fn new(seed: u64, nodes: usize, network: bool) -> Plan {
        let mut kinds = ANYWHERE.to_vec();
        if network {
            kinds.extend(NETWORK);
        }
        let of_nodes = Rounds { kinds, left: Vec::new() };
        Plan { rng: Rng::new(seed, u64::MAX), nodes, of_nodes, of_database: None, count: 0 }
    }

    /// Adds the faults that change the members. They need five nodes.
    pub fn with_members(mut self) -> Plan {
        self.of_nodes.kinds.extend(MEMBERS);
        self
    }

    /// Adds [`Kind::Sever`], which needs network namespaces.
    pub fn with_broken_links(mut self) -> Plan {
        self.of_nodes.kinds.push(Kind::Sever);
        self
    }

    /// Adds the faults that make a node slow. `disk` says whether its flushes can be delayed.
    pub fn with_slowness(mut self, disk: bool) -> Plan {
        self.of_nodes.kinds.push(Kind::Starve);
        self.of_nodes.kinds.extend(disk.then_some(Kind::SlowDisk));
        self
    }

    /// Replaces all faults of nodes by those of [`Plan::with_slowness`].
    pub fn with_slowness_only(mut self, disk: bool) -> Plan {
        self.of_nodes.kinds.clear();
        self.with_slowness(disk)
    }

    /// Adds the faults of the database. They have rounds of their own, so that a short run has some.
    pub fn with_database(mut self) -> Plan {
        self.of_database = Some(Rounds { kinds: DATABASE.to_vec(), left: Vec::new() });
        self
    }
}

impl Iterator for Plan {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        let of_database = self.of_database.as_mut().filter(|_| self.count.is_multiple_of(DATABASE_INTERVAL));
        let kind = of_database.unwrap_or(&mut self.of_nodes).draw(&mut self.rng)?;
        self.count += 1;
        let mut millis = |least, range| Duration::from_millis(least + self.rng.below(range));
        let (delay, hold) = (millis(500, 2_000), millis(200, 1_500));
        Some(Fault { delay, kind, node: self.rng.index(self.nodes), hold })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_repeats_its_faults_and_leaves_none_out() {
        let faults = |seed, network| Plan::new(seed, 3, network).take(12).collect::<Vec<_>>();
        assert_eq!(faults(5, true), faults(5, true));
        assert_ne!(faults(5, true), faults(6, true));
        let kinds = |faults: &[Fault]| faults.iter().map(|fault| fault.kind).collect::<BTreeSet<_>>();
        for seed in 0..20 {
            assert_eq!(kinds(&faults(seed, true)[..6]).len(), 6);
            assert_eq!(
                kinds(&Plan::new(seed, 5, true).with_members().take(12).collect::<Vec<_>>()).len(),
                12
            );
            assert_eq!(
                kinds(&Plan::new(seed, 3, true).with_database().take(10).collect::<Vec<_>>()).len(),
                10
            );
            let slow: Vec<_> = Plan::new(seed, 3, false).with_slowness(true).take(5).collect();
            assert!(kinds(&slow).is_superset(&[Kind::Starve, Kind::SlowDisk].into()));
            assert_eq!(kinds(&faults(seed, false)), BTreeSet::from(ANYWHERE));
            assert!(faults(seed, true).iter().all(|fault| fault.node < 3));
        }
    }
}
