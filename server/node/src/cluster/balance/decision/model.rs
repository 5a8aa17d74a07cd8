//! A seeded model of a whole cluster with its clients and load balancer, in which nodes and sessions make the real decisions.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use althing_base::rules::published_presence::PublishedPresence;
use althing_cluster::node_id::NodeId;
use althing_cluster::placement::mix;
use althing_cluster::task::Balancing;
use althing_engine::session::distribution::{Distribution, NodeCounts};
use althing_engine::session::following::{Arrival, Following};
use althing_proto::time::Timestamp;

use super::{Balance, Class, Dealer, NodeSessions, Outcome, PerClass, ROUND_INTERVAL, Survey};

pub(super) const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
/// With the embedded store, the first nodes are replicas.
const REPLICAS: usize = 3;
/// The rounds after which a client that has not resumed counts as absent.
const RESUME_ROUNDS: u32 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Embedded,
    External,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LoadBalancer {
    RoundRobin,
    Random,
    /// Chooses by the client's address and the number of nodes.
    Hashing,
    /// Chooses by the client's address, and sends half of the clients to the first node.
    Lopsided,
    /// Chooses at random among the other nodes.
    Never(usize),
    Always(usize),
    /// Chooses at random among the nodes after the replicas, which are `cluster.client_nodes`.
    ClientNodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    Busy,
    Idle,
    /// Stays connected, and is in use for one minute in five.
    Switching,
    /// Sleeps for five minutes, and resumes its stream for half a minute. Sometimes it logs in anew.
    Phone,
    /// Is busy, and cannot resume its stream.
    WithoutResumption,
    /// Is busy, and does not come back after its connection is closed.
    Quitting,
}

pub(super) struct Client {
    habit: Habit,
    /// The node that has the session. `None` after it has ended.
    owner: Option<usize>,
    following: Following,
    shown: PublishedPresence,
    last_close_in_use: Option<Duration>,
    pub(super) closes: usize,
}

/// A closed connection whose node has not seen the outcome yet.
struct Closed {
    class: Class,
    outcome: Outcome,
    rounds_left: u32,
}

/// The resumptions of phones.
#[derive(Debug, Default)]
pub(super) struct Resumptions {
    /// At the node that had the session.
    pub(super) local: usize,
    pub(super) relayed: usize,
    /// The session has followed its client.
    pub(super) moved: usize,
}

impl Resumptions {
    pub(super) fn total(&self) -> usize {
        self.local + self.relayed + self.moved
    }
}

#[derive(Default)]
struct Node {
    balance: Balance,
    pending: Vec<Closed>,
}

pub(super) struct Model {
    pub(super) load_balancer: LoadBalancer,
    pub(super) clients: Vec<Client>,
    pub(super) sleeper_moves: usize,
    resumptions: Resumptions,
    store: Store,
    nodes: Vec<Node>,
    /// The nodes that are handing their sessions over. After scaling down, they are no longer in `nodes`.
    draining: Range<usize>,
    /// The counts that the nodes know of each other, which are a round old.
    reports: Vec<PerClass<usize>>,
    random: u64,
    connections: usize,
    started: Instant,
    elapsed: Duration,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

fn index(node: NodeId) -> usize {
    node.get() as usize - 1
}

impl Client {
    fn move_to(&mut self, node: usize) {
        self.owner = Some(node);
        self.following = Following::new(id(node));
    }
}

impl Model {
    pub(super) fn new(store: Store, nodes: usize, load_balancer: LoadBalancer, seed: u64) -> Self {
        let mut model = Model {
            load_balancer,
            clients: Vec::new(),
            sleeper_moves: 0,
            resumptions: Resumptions::default(),
            store,
            nodes: Vec::new(),
            draining: 0..0,
            reports: Vec::new(),
            random: mix(seed),
            connections: 0,
            started: Instant::now(),
            elapsed: Duration::ZERO,
        };
        model.scale(nodes);
        model
    }

    /// Logs in through the load balancer.
    pub(super) fn add_clients(&mut self, habit: Habit, count: usize) {
        for _ in 0..count {
            let shown = PublishedPresence::default();
            shown.set_last_active(self.time());
            shown.set_unwatched(matches!(habit, Habit::Idle | Habit::Switching | Habit::Phone));
            if habit == Habit::Phone {
                shown.set_detached();
            }
            let node = self.connect(self.clients.len());
            let following = Following::new(id(node));
            self.clients.push(Client {
                habit,
                owner: Some(node),
                following,
                shown,
                last_close_in_use: None,
                closes: 0,
            });
        }
        self.reports = self.counts();
    }

    /// Adds nodes, or drains the last ones.
    pub(super) fn scale(&mut self, nodes: usize) {
        let removed = nodes..self.nodes.len();
        self.nodes.resize_with(nodes, Node::default);
        self.drain(removed);
    }

    /// Restarts one node after the other.
    pub(super) fn roll_out(&mut self) {
        for restarted in (0..self.nodes.len()).rev() {
            self.nodes.iter_mut().for_each(|node| node.balance.interrupt());
            self.drain(restarted..restarted + 1);
            self.nodes[restarted] = Node::default();
            self.run(MINUTE / 2);
        }
    }

    /// Deals the sessions of the `stopping` nodes. Then their clients resume.
    fn drain(&mut self, stopping: Range<usize>) {
        self.draining = stopping.clone();
        let staying: Vec<usize> = (0..self.nodes.len()).filter(|node| !stopping.contains(node)).collect();
        let is_drained =
            |number: &usize| self.clients[*number].owner.is_some_and(|it| stopping.contains(&it));
        let drained: Vec<usize> = (0..self.clients.len()).filter(is_drained).collect();

        let distribution = self.distribution();
        let mut dealers = PerClass {
            sleeping: distribution.dealer(Class::Sleeping),
            used: distribution.dealer(Class::Used),
            idle: Dealer::default(),
        };
        for &number in &drained {
            let dealt = dealers[self.class_of(&self.clients[number])].next();
            let node = dealt.map_or(staying[number % staying.len()], index);
            self.clients[number].owner = Some(node);
            self.clients[number].following = Following::dealt_to(id(node));
        }

        for number in drained {
            if self.class_of(&self.clients[number]) != Class::Sleeping {
                let chosen = self.connect(number);
                let accepting =
                    if stopping.contains(&chosen) { staying[self.below(staying.len())] } else { chosen };
                self.resume(number, accepting, true);
            }
        }
        self.draining = 0..0;
        self.reports = self.counts();
    }

    /// Resumes a client's stream at the node `accepting`. Returns whether the session has followed it.
    fn resume(&mut self, number: usize, accepting: usize, was_sent_away: bool) -> bool {
        let client = &self.clients[number];
        let Some(owner) = client.owner else { return false };
        let arrival = Arrival {
            owner: id(owner),
            accepted_by: id(accepting),
            was_sent_away,
            is_rebalanced: client.shown.rebalanced(self.time()).is_some(),
            has_burst: false,
        };

        let follows = client.following.follows(arrival, &|| self.distribution());
        if follows {
            self.clients[number].move_to(accepting);
        } else {
            self.clients[number].following.record(id(accepting));
        }
        follows
    }

    fn distribution(&self) -> Distribution {
        let mut routed = vec![0; self.nodes.len().max(self.draining.end)];
        for owner in self.clients.iter().filter_map(|client| client.owner) {
            routed[owner] += 1;
        }

        let weight = |node| if self.draining.contains(&node) { 0.0 } else { self.shares(node).used };
        let total_weight: f64 = (0..routed.len()).map(weight).sum();
        let counts = |node| NodeCounts {
            node: id(node),
            share: weight(node) / total_weight,
            routed: routed[node],
            reported: self.reports.get(node).copied(),
        };
        Distribution::new((0..routed.len()).map(counts).collect())
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.elapsed + duration;
        while self.elapsed < end {
            self.elapsed += ROUND_INTERVAL;
            (0..self.clients.len()).for_each(|number| self.act(number));
            let counts = self.counts();
            for (node, own) in counts.iter().enumerate() {
                self.run_round(node, *own);
            }
            self.reports = counts;
        }
    }

    /// The number of connections that are closed in the next `duration`.
    pub(super) fn closes_within(&mut self, duration: Duration) -> usize {
        let before = self.closes();
        self.run(duration);
        self.closes() - before
    }

    /// The resumptions of phones in the next `duration`.
    pub(super) fn resumptions_within(&mut self, duration: Duration) -> Resumptions {
        self.resumptions = Resumptions::default();
        self.run(duration);
        std::mem::take(&mut self.resumptions)
    }

    pub(super) fn closes(&self) -> usize {
        self.clients.iter().map(|client| client.closes).sum()
    }

    pub(super) fn states(&self) -> Vec<Balancing> {
        self.nodes.iter().map(|node| node.balance.state(self.started + self.elapsed)).collect()
    }

    pub(super) fn counts(&self) -> Vec<PerClass<usize>> {
        let mut counts = vec![PerClass::<usize>::default(); self.nodes.len()];
        for client in &self.clients {
            if let Some(owner) = client.owner {
                counts[owner][self.class_of(client)] += 1;
            }
        }
        counts
    }

    pub(super) fn shares(&self, node: usize) -> PerClass<f64> {
        if let LoadBalancer::ClientNodes = self.load_balancer {
            let share = if node < REPLICAS { 0.0 } else { 1.0 / (self.nodes.len() - REPLICAS) as f64 };
            return PerClass { sleeping: share, used: share, idle: share };
        }
        let work = self.work_share(node);
        PerClass { sleeping: work, used: work, idle: 1.0 / self.nodes.len() as f64 }
    }

    fn work_share(&self, node: usize) -> f64 {
        let spares = self.nodes.len().saturating_sub(REPLICAS);
        let gives_way = |node| self.store == Store::Embedded && node < REPLICAS;
        let weight = |node| if gives_way(node) { 3_usize.saturating_sub(spares) as f64 } else { 3.0 };
        weight(node) / (0..self.nodes.len()).map(weight).sum::<f64>()
    }

    fn time(&self) -> Timestamp {
        Timestamp::from_millis(1 << 40).after(self.elapsed)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix(self.random) % bound as u64) as usize
    }

    /// Whether an event with this mean interval happens in this round.
    fn happens_every(&mut self, interval: Duration) -> bool {
        self.below(interval.div_duration_f64(ROUND_INTERVAL) as usize) == 0
    }

    fn connect(&mut self, client: usize) -> usize {
        let nodes = self.nodes.len();
        self.connections += 1;
        match self.load_balancer {
            LoadBalancer::RoundRobin => self.connections % nodes,
            LoadBalancer::Random => self.below(nodes),
            LoadBalancer::Hashing => (mix(client as u64) % nodes as u64) as usize,
            LoadBalancer::Lopsided if client.is_multiple_of(2) => 0,
            LoadBalancer::Lopsided => 1 + (mix(client as u64) % (nodes as u64 - 1)) as usize,
            LoadBalancer::Never(node) => (node + 1 + self.below(nodes - 1)) % nodes,
            LoadBalancer::Always(node) => node,
            LoadBalancer::ClientNodes => REPLICAS + self.below(nodes - REPLICAS),
        }
    }

    fn class_of(&self, client: &Client) -> Class {
        match &client.shown {
            shown if shown.is_client_away() => Class::Sleeping,
            shown if shown.counts_as_used(self.time()) => Class::Used,
            _ => Class::Idle,
        }
    }

    fn act(&mut self, number: usize) {
        let now = self.time();
        let Client { habit, shown, .. } = &self.clients[number];
        shown.set_last_active(now);
        let is_used = shown.is_used(now);

        let mean_stay = match (habit, is_used) {
            (Habit::Switching, true) => MINUTE,
            (Habit::Switching, false) => 4 * MINUTE,
            (Habit::Phone, true) => MINUTE / 2,
            (Habit::Phone, false) => 5 * MINUTE,
            _ => return,
        };
        if !self.happens_every(mean_stay) {
            return;
        }

        if self.clients[number].habit == Habit::Phone {
            if is_used {
                self.clients[number].shown.set_detached();
            } else if self.below(20) == 0 {
                let node = self.connect(number);
                self.clients[number].move_to(node);
                self.clients[number].shown = PublishedPresence::default();
                self.clients[number].shown.set_last_active(now);
                self.clients[number].last_close_in_use = None;
            } else {
                self.wake(number);
            }
        }
        self.clients[number].shown.set_unwatched(is_used);
    }

    fn wake(&mut self, number: usize) {
        let accepting = self.connect(number);
        if self.resume(number, accepting, false) {
            self.resumptions.moved += 1;
        } else if self.clients[number].owner == Some(accepting) {
            self.resumptions.local += 1;
        } else {
            self.resumptions.relayed += 1;
        }
        self.clients[number].shown.set_attached();
    }

    fn run_round(&mut self, node: usize, own: PerClass<usize>) {
        let now = self.started + self.elapsed;
        let Node { balance, pending } = &mut self.nodes[node];
        for closed in pending.iter_mut() {
            closed.rounds_left -= 1;
        }
        for closed in pending.extract_if(.., |closed| closed.rounds_left == 0) {
            balance.record_outcome(closed.class, closed.outcome, now);
        }

        let survey = self.survey(node, own);
        let plan = self.nodes[node].balance.decide(&survey, now);
        for class in Class::ALL {
            let moves = &plan[class];
            if moves.targets.is_empty() {
                continue;
            }

            let candidates = self.candidates(node, class);
            match candidates.is_empty() {
                true => self.nodes[node].balance.record_exhaustion(class, now),
                false => self.nodes[node].balance.record_departure(class),
            }
            for (number, target) in candidates.into_iter().zip(&moves.targets) {
                let target = index(*target);
                if class == Class::Sleeping {
                    self.clients[number].move_to(target);
                    self.sleeper_moves += 1;
                } else {
                    let closed = self.close(number, class, target, &moves.receivers);
                    self.nodes[node].pending.push(closed);
                }
            }
        }
    }

    fn survey(&self, node: usize, own: PerClass<usize>) -> Survey {
        let sessions = |node: usize, counts: PerClass<usize>| NodeSessions {
            node: id(node),
            work_share: self.shares(node).used,
            takes_clients: self.shares(node).idle > 0.0,
            counts,
        };
        let others = self.reports.iter().enumerate().filter(|(other, _)| *other != node);
        Survey {
            own: sessions(node, own),
            others: others.map(|(other, counts)| sessions(other, *counts)).collect(),
            pending: self.nodes[node].pending.len(),
            cluster_sessions: self.clients.iter().filter(|client| client.owner.is_some()).count(),
        }
    }

    /// The clients that can move, with those first that were closed least often.
    fn candidates(&self, node: usize, class: Class) -> Vec<usize> {
        let can_move = |client: &Client| {
            client.owner == Some(node)
                && self.class_of(client) == class
                && client.habit != Habit::WithoutResumption
                && client.shown.may_rebalance(self.time())
        };
        let mut numbers: Vec<usize> =
            (0..self.clients.len()).filter(|it| can_move(&self.clients[*it])).collect();
        numbers.sort_by_key(|number| self.clients[*number].closes);
        numbers
    }

    fn close(&mut self, number: usize, class: Class, target: usize, receivers: &[NodeId]) -> Closed {
        let now = self.time();
        let accepting = self.connect(number);

        let client = &mut self.clients[number];
        client.closes += 1;
        if client.shown.is_used(now) {
            let previous = client.last_close_in_use.replace(self.elapsed);
            assert!(
                previous.is_none_or(|at| self.elapsed >= at + HOUR),
                "client {number} was closed twice in an hour"
            );
        }
        if class == Class::Used {
            client.shown.set_rebalanced(now);
            client.move_to(target);
        }

        if client.habit == Habit::Quitting {
            client.owner = None;
            return Closed { class, outcome: Outcome::Absent, rounds_left: RESUME_ROUNDS };
        }
        self.resume(number, accepting, true);
        let is_gained = self.clients[number].owner.is_some_and(|owner| receivers.contains(&id(owner)));
        let outcome = if is_gained { Outcome::Gained } else { Outcome::Missed };
        Closed { class, outcome, rounds_left: 1 }
    }
}
