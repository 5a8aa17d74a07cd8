//! PURE: decides how many sessions a node gives away in each round, and to which nodes.
//!
//! Each [`Class`] of sessions is balanced separately. Moves start at a larger deviation than they stop at, and deviations that
//! chance explains are ignored, so balancing comes to rest. Every node decides for itself, and only gives away its own excess.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::backoff::Backoff;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::{BalanceObstacle, Balancing};
use althing_engine::session::distribution::{Class, Dealer, MIN_DEVIATION, PerClass, TOLERATED_LOAD};

/// The interval between two rounds while sessions are moving.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// How long an imbalance lasts before sessions move. The load balancer has to notice a new node first.
const START_DELAY: Duration = Duration::from_secs(10);
/// How long to wait after a search has found no session that can move.
const SEARCH_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The pauses after closed connections have not helped.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3_600));
/// A node that returns within this time does not count as added. Otherwise one that keeps restarting would end every pause.
const NODE_MEMORY: Duration = Duration::from_hours(1);

/// In a cluster with at most this many sessions, each node keeps [`KEPT_SESSIONS`]: they cost too little.
const SMALL_CLUSTER_SESSIONS: usize = 200;
const KEPT_SESSIONS: usize = 100;

/// The moves of sleeping sessions by all nodes together in one round. Each is an entry in the route log, which they share.
const SLEEPER_MOVES_PER_ROUND: usize = 600;
/// In each round, a node closes one connection of each class for this many sessions: 0.5 % per second.
const SESSIONS_PER_CLOSE: usize = 100;
/// The closes per round that even a node with few sessions may make.
const MIN_CLOSES_PER_ROUND: usize = 10;
/// If clients do not come back, one in this many is affected before that shows, or [`MIN_PENDING`].
const SESSIONS_PER_PENDING: usize = 20;
const MIN_PENDING: usize = 20;

/// A pause begins when the underused nodes have missed this many clients that a fair load balancer would have sent them.
const MAX_MISSED: f64 = 7.0;
/// Each client that they gain makes up for this many, so a quarter of the fair rate is enough.
const GAIN_CREDIT: f64 = 4.0;
/// A pause begins when this many more clients have stayed away than have resumed.
const MAX_ABSENT: u32 = 8;
/// After this many gains, the next pause is the shortest again.
const GAINS_TO_RECOVER: u32 = 10;

/// The sessions of one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeSessions {
    pub(super) node: NodeId,
    /// The part of the used and sleeping sessions that belongs on the node.
    pub(super) work_share: f64,
    /// Whether the load balancer chooses it. Idle connections are spread evenly over such nodes.
    pub(super) takes_clients: bool,
    pub(super) counts: PerClass<usize>,
}

/// The input of a round.
#[derive(Debug, Clone)]
pub(super) struct Survey {
    /// This node, without its pending sessions.
    pub(super) own: NodeSessions,
    /// The other nodes that can take sessions.
    pub(super) others: Vec<NodeSessions>,
    /// The sessions whose connections this node has closed, and whose clients have not resumed them yet.
    pub(super) pending: usize,
    /// The sessions in the route table. Unlike the nodes' counts, it includes those that are moving.
    pub(super) cluster_sessions: usize,
}

impl Survey {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeSessions> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// The most sessions that this node may give away.
    fn spare_sessions(&self) -> usize {
        let kept = if self.cluster_sessions <= SMALL_CLUSTER_SESSIONS { KEPT_SESSIONS } else { 0 };
        self.own.counts.total().saturating_sub(kept)
    }
}

/// The bounds of a node's count, as multiples of its target.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    underused: f64,
    crowded: f64,
    /// Whether a deviation has to be larger than chance explains.
    ignores_noise: bool,
}

impl Bounds {
    /// The bounds beyond which moves start.
    fn for_start(class: Class) -> Self {
        let underused = if class == Class::Sleeping { 0.9 } else { 0.65 };
        Bounds { underused, crowded: 1.2, ignores_noise: true }
    }

    /// The bounds within which they stop. Few closed clients reach one particular node, so it is not filled completely.
    fn for_stop(class: Class) -> Self {
        let underused = if class == Class::Sleeping { 0.9 } else { 0.8 };
        Bounds { underused, crowded: TOLERATED_LOAD, ignores_noise: false }
    }
}

/// A node's count of one class, and what it should be.
#[derive(Debug, Clone, Copy)]
struct Level {
    node: NodeId,
    count: f64,
    target: f64,
}

/// The distribution of one class over the nodes.
struct Spread {
    own: Level,
    others: Vec<Level>,
    /// The deviation that is tolerated even at a target of zero.
    tolerance: f64,
}

impl Spread {
    fn of(survey: &Survey, class: Class) -> Self {
        let weight = |node: &NodeSessions| {
            if class == Class::Idle { f64::from(node.takes_clients) } else { node.work_share }
        };
        let total_weight: f64 = survey.nodes().map(weight).sum();
        let total: f64 = survey.nodes().map(|node| node.counts[class] as f64).sum();
        let mean = total / survey.nodes().count() as f64;

        // No node has a weight if only replicas have responded.
        let level = |node: &NodeSessions| Level {
            node: node.node,
            count: node.counts[class] as f64,
            target: if total_weight > 0.0 { total * weight(node) / total_weight } else { mean },
        };
        Spread {
            own: level(&survey.own),
            others: survey.others.iter().map(level).collect(),
            tolerance: (mean / 20.0).max(MIN_DEVIATION),
        }
    }

    fn min_deviation(&self, level: &Level, bounds: Bounds) -> f64 {
        // Three standard deviations of a count whose sessions come and go independently.
        if bounds.ignores_noise {
            self.tolerance.max(3.0 * level.target.sqrt())
        } else {
            self.tolerance / 2.0
        }
    }

    fn excess(&self) -> usize {
        (self.own.count - self.own.target) as usize
    }

    /// The nodes that need sessions from this one: all below their target if it is crowded, and otherwise the underused ones.
    fn receivers(&self, bounds: Bounds) -> Vec<Level> {
        if self.excess() == 0 {
            return Vec::new();
        }

        let Level { count, target, .. } = self.own;
        let is_crowded =
            count > target * bounds.crowded && count - target > self.min_deviation(&self.own, bounds);
        let is_underused = |level: &Level| {
            level.count < level.target * bounds.underused
                && level.target - level.count > self.min_deviation(level, bounds)
        };
        let needs_sessions =
            |level: &Level| if is_crowded { level.count < level.target } else { is_underused(level) };
        self.others.iter().copied().filter(needs_sessions).collect()
    }

    /// The nodes above their target, which all decide at the same time.
    fn senders(&self) -> usize {
        1 + self.others.iter().filter(|level| level.count >= level.target + 1.0).count()
    }
}

/// A receiver for each of `moves` sessions, in proportion to what each lacks.
fn apportion(receivers: &[Level], moves: usize) -> Vec<NodeId> {
    Dealer::new(receivers.iter().map(|level| (level.node, level.target - level.count))).take(moves).collect()
}

/// The sessions of one class that should leave in this round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Moves {
    /// One receiver for each session. An idle session goes wherever its client reconnects instead.
    pub(super) targets: Vec<NodeId>,
    /// All nodes that need sessions.
    pub(super) receivers: Vec<NodeId>,
}

/// What has become of a client whose connection was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its session is on one of the [receivers](Moves::receivers).
    Gained,
    /// Its session is on another node, or on this one again.
    Missed,
    /// It has not resumed its stream.
    Absent,
}

/// The progress of one class.
#[derive(Debug, Default)]
struct Progress {
    /// When the moves start or have started. `None` while the class is balanced.
    starts_at: Option<Instant>,
    paused_until: Option<Instant>,
    /// Why no session has moved since the last pause began.
    obstacle: Option<BalanceObstacle>,
    /// The chance that a fair load balancer chooses a receiver.
    fair_chance: f64,
    missed: f64,
    absent: u32,
    gains: u32,
    pauses: u32,
}

impl Progress {
    fn has_started(&self, now: Instant) -> bool {
        self.starts_at.is_some_and(|start| start <= now)
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    fn is_moving(&self, now: Instant) -> bool {
        self.has_started(now) && self.obstacle.is_none()
    }

    fn back_off(&mut self, obstacle: BalanceObstacle, now: Instant) {
        let pauses = self.pauses.saturating_add(1);
        *self = Progress {
            starts_at: self.starts_at,
            paused_until: Some(now + PAUSES.delay_after(pauses)),
            obstacle: Some(obstacle),
            pauses,
            ..Progress::default()
        };
    }
}

/// The balancing of one node.
#[derive(Debug, Default)]
pub(super) struct Balance {
    other_nodes: usize,
    /// When each other node was last part of a survey.
    last_seen: BTreeMap<NodeId, Instant>,
    classes: PerClass<Progress>,
}

impl Balance {
    /// The moves of this round.
    pub(super) fn decide(&mut self, survey: &Survey, now: Instant) -> PerClass<Moves> {
        self.observe_nodes(&survey.others, now);

        let own_sessions = survey.own.counts.total();
        let closes_per_class = (own_sessions / SESSIONS_PER_CLOSE).max(MIN_CLOSES_PER_ROUND);
        let max_pending = (own_sessions / SESSIONS_PER_PENDING).max(MIN_PENDING);
        let mut closes_left = max_pending.saturating_sub(survey.pending);
        let mut moves_left = survey.spare_sessions();

        let mut plan = PerClass::<Moves>::default();
        for class in Class::ALL {
            let spread = Spread::of(survey, class);
            let receivers = self.review(class, survey, &spread, now);
            let limit = match class {
                Class::Sleeping => SLEEPER_MOVES_PER_ROUND.div_ceil(spread.senders()),
                _ => closes_per_class.min(closes_left),
            };

            let targets = apportion(&receivers, spread.excess().min(limit).min(moves_left));
            if class != Class::Sleeping {
                closes_left -= targets.len();
            }
            moves_left -= targets.len();
            plan[class] = Moves { targets, receivers: receivers.iter().map(|level| level.node).collect() };
        }
        plan
    }

    /// Ends all pauses if a node was added, and gives the load balancer time to notice one that has returned.
    fn observe_nodes(&mut self, others: &[NodeSessions], now: Instant) {
        self.last_seen.retain(|_, seen| now < *seen + NODE_MEMORY);
        if others.iter().any(|other| !self.last_seen.contains_key(&other.node)) {
            // With another node, even a load balancer that hashes addresses chooses differently.
            self.classes = PerClass::default();
        } else if others.len() > self.other_nodes {
            self.interrupt();
        }

        self.other_nodes = others.len();
        self.last_seen.extend(others.iter().map(|other| (other.node, now)));
    }

    /// Starts or stops the moves of a class. Returns the nodes that get sessions now.
    fn review(&mut self, class: Class, survey: &Survey, spread: &Spread, now: Instant) -> Vec<Level> {
        let progress = &mut self.classes[class];
        let bounds = if progress.is_moving(now) { Bounds::for_stop } else { Bounds::for_start };
        let receivers = spread.receivers(bounds(class));
        if receivers.is_empty() || survey.spare_sessions() == 0 {
            progress.starts_at = None;
            return Vec::new();
        }

        progress.starts_at.get_or_insert(now + START_DELAY);
        if !progress.has_started(now) || progress.is_paused(now) {
            return Vec::new();
        }

        let choices = survey.nodes().filter(|node| node.takes_clients).count();
        progress.fair_chance = receivers.len() as f64 / choices.max(receivers.len()) as f64;
        receivers
    }

    /// Stops all moves, because this node cannot act or another one is draining. They start again after the usual delay.
    pub(super) fn interrupt(&mut self) {
        for class in Class::ALL {
            self.classes[class].starts_at = None;
        }
    }

    /// Records that a session has left, or that its connection was closed.
    pub(super) fn record_departure(&mut self, class: Class) {
        self.classes[class].obstacle = None;
    }

    /// Records that none of the node's sessions of this class could move.
    pub(super) fn record_exhaustion(&mut self, class: Class, now: Instant) {
        let progress = &mut self.classes[class];
        if progress.obstacle.is_none() {
            // The remaining excess is no obstacle unless it is large enough to start moves again.
            progress.starts_at = None;
        }
        progress.paused_until = Some(now + SEARCH_RETRY_DELAY);
        progress.obstacle = Some(BalanceObstacle::NoMovableClients);
    }

    /// Records what has become of a closed connection, and backs off if closing does not help.
    pub(super) fn record_outcome(&mut self, class: Class, outcome: Outcome, now: Instant) {
        let progress = &mut self.classes[class];
        if progress.is_paused(now) && progress.obstacle != Some(BalanceObstacle::NoMovableClients) {
            return;
        }

        match outcome {
            Outcome::Gained => {
                progress.missed = (progress.missed - GAIN_CREDIT).max(0.0);
                progress.absent = progress.absent.saturating_sub(1);
                progress.gains = progress.gains.saturating_add(1);
            }
            Outcome::Missed => {
                progress.missed += progress.fair_chance;
                progress.absent = progress.absent.saturating_sub(1);
            }
            Outcome::Absent => progress.absent += 1,
        }

        if progress.absent >= MAX_ABSENT {
            progress.back_off(BalanceObstacle::ClientsDoNotResume, now);
        } else if progress.missed >= MAX_MISSED {
            progress.back_off(BalanceObstacle::NodesNotChosen, now);
        } else if progress.gains >= GAINS_TO_RECOVER {
            progress.pauses = 0;
        }
    }

    /// The state for the operator. Sleeping sessions that cannot move are no obstacle, because they wake up or expire.
    pub(super) fn state(&self, now: Instant) -> Balancing {
        if Class::ALL.iter().any(|class| self.classes[*class].is_moving(now)) {
            return Balancing::Running;
        }

        let started = [&self.classes.used, &self.classes.idle].into_iter().filter(|it| it.has_started(now));
        let obstacles = started.filter_map(|progress| progress.obstacle);
        let worst = obstacles.min_by_key(|obstacle| *obstacle == BalanceObstacle::NoMovableClients);
        worst.map_or(Balancing::Resting, Balancing::Blocked)
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
