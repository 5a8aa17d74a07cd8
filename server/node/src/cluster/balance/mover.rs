//! Performs the moves of a round, and follows the clients whose connections were closed.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use althing_base::metrics::ClusterMetrics;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, NodeState};
use althing_cluster::task::{CanTakeSleepers, DeviceState};
use althing_engine::core::context::NodeContext;
use althing_engine::session::distribution::{Class, PerClass, class_of};
use althing_engine::session::handle::SessionHandle;
use althing_engine::session::reception;
use althing_engine::session::transfer::handoff::{self, Target};
use althing_proto::jid::FullJid;

use super::decision::{Moves, Outcome};

/// The moves that run concurrently, after one check of their targets.
const MOVES_PER_GROUP: usize = 50;
/// How often in a round other sessions are asked in place of those that have declined.
const MAX_RETRIES: usize = 20;
/// How long a target has to confirm that it takes sessions.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a round waits for a session to close its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A client that has not resumed its stream after this time counts as absent.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
/// A session with more queued bytes stays: it would delay the link, and its device is about to be woken.
const MAX_QUEUED_BYTES: usize = 512 << 10;

/// A session whose connection was closed.
pub(super) struct Closed {
    jid: FullJid,
    class: Class,
    at: Instant,
    /// The nodes that needed sessions at that time.
    receivers: Vec<NodeId>,
}

/// The closed sessions whose outcome is not known yet, by their bind index on this node.
pub(super) type Pending = HashMap<BindIndex, Closed>;

/// The result of a round for one class.
pub(super) enum Attempt {
    /// At least one session has left, or its connection was closed.
    Departed,
    /// All sessions were asked, and none could move.
    Exhausted,
    /// No move was planned, or other sessions are still to be asked.
    Undecided,
}

/// One pass over the sessions of a class, which can take many rounds.
#[derive(Default)]
struct Search {
    /// The sessions that were not asked yet. The last one has been on this node longest.
    candidates: Vec<BindIndex>,
    has_succeeded: bool,
}

/// Moves the sessions of one node.
pub(super) struct Mover {
    node: Arc<NodeContext>,
    metrics: ClusterMetrics,
    searches: PerClass<Search>,
    pending: Pending,
}

impl Mover {
    pub(super) fn new(node: Arc<NodeContext>, metrics: ClusterMetrics) -> Self {
        Mover { node, metrics, searches: PerClass::default(), pending: Pending::new() }
    }

    pub(super) fn pending(&self) -> &Pending {
        &self.pending
    }

    /// Makes as many of the `moves` as it finds sessions for.
    pub(super) async fn perform(&mut self, class: Class, moves: &Moves) -> Attempt {
        if moves.receivers.is_empty() {
            self.searches[class] = Search::default();
        }
        if moves.targets.is_empty() {
            return Attempt::Undecided;
        }
        if self.searches[class].candidates.is_empty() {
            self.begin_search(class).await;
        }

        let mut departed = 0;
        for group in moves.targets.chunks(MOVES_PER_GROUP) {
            if self.searches[class].candidates.is_empty() {
                break;
            }
            let targets = self.confirm(class, group).await;
            if targets.is_empty() && departed == 0 {
                return Attempt::Exhausted;
            }
            departed += self.move_group(class, targets, &moves.receivers).await;
        }

        let search = &mut self.searches[class];
        if departed > 0 {
            search.has_succeeded = true;
            Attempt::Departed
        } else if search.candidates.is_empty() && !search.has_succeeded {
            Attempt::Exhausted
        } else {
            Attempt::Undecided
        }
    }

    async fn begin_search(&mut self, class: Class) {
        let now = self.node.now();
        let select =
            |session: Arc<SessionHandle>| (class_of(&session, now) == Some(class)).then_some(session.index);
        let mut candidates = self.node.sessions.filter_map(select).await;

        // A move raises the bind index, so a client that came back is the last to be closed again.
        candidates.reverse();
        self.searches[class] = Search { candidates, has_succeeded: false };
    }

    /// The targets that take sessions. A failed node counts as up for some seconds, and sessions would end with it.
    async fn confirm(&self, class: Class, nodes: &[NodeId]) -> Vec<Target> {
        let mut willing: BTreeSet<NodeId> = nodes.iter().copied().collect();
        if class != Class::Idle {
            let replies =
                self.node.links.request_each(willing.clone(), &CanTakeSleepers {}, CONFIRM_TIMEOUT).await;
            for (node, reply) in replies {
                if !matches!(reply, Ok(true)) {
                    willing.remove(&node);
                }
            }
        }

        let target = |node: &NodeId| match self.node.routes.node_state(*node) {
            Some(NodeState::Up(incarnation)) if willing.contains(node) => Some((*node, incarnation)),
            _ => None,
        };
        nodes.iter().filter_map(target).collect()
    }

    /// Looks for a session for each of the `targets`. Returns the number that have departed.
    async fn move_group(&mut self, class: Class, mut targets: Vec<Target>, receivers: &[NodeId]) -> usize {
        let mut departed = 0;
        for _ in 0..MAX_RETRIES {
            let mut asked = Vec::new();
            for to in std::mem::take(&mut targets) {
                let Some(session) = self.take_candidate(class) else { break };
                asked.push((session, to));
            }

            let departures = asked.iter().map(|(session, to)| depart(&self.node, class, session, *to));
            let results = join_all(departures).await;
            for ((session, to), has_departed) in asked.into_iter().zip(results) {
                if has_departed {
                    departed += 1;
                    self.record_departure(class, &session, receivers);
                } else {
                    targets.push(to);
                }
            }
        }
        departed
    }

    fn take_candidate(&mut self, class: Class) -> Option<Arc<SessionHandle>> {
        let now = self.node.now();
        let candidates = &mut self.searches[class].candidates;
        std::iter::from_fn(|| candidates.pop())
            .filter(|index| !self.pending.contains_key(index))
            .filter_map(|index| self.node.sessions.get(index))
            .filter(|session| class != Class::Used || session.shown().may_rebalance(now))
            .find(|session| {
                class_of(session, now) == Some(class) && session.pressure().waiting() <= MAX_QUEUED_BYTES
            })
    }

    fn record_departure(&mut self, class: Class, session: &SessionHandle, receivers: &[NodeId]) {
        if class == Class::Sleeping {
            return self.metrics.balance_moved(1);
        }
        self.metrics.balance_closed(1);
        let closed =
            Closed { jid: session.jid.clone(), class, at: Instant::now(), receivers: receivers.to_vec() };
        self.pending.insert(session.index, closed);
    }

    /// Removes the pending sessions whose outcome is known.
    pub(super) async fn take_outcomes(&mut self) -> Vec<(Class, Outcome)> {
        // Every closed session gets a new bind index. A used one does so before its client is back, so its node has to be asked.
        let mut routes = HashMap::new();
        for (index, closed) in &self.pending {
            if let Some(route) = self.node.routes.locate(&closed.jid).filter(|route| route.index != *index) {
                routes.insert(*index, route);
            }
        }
        let devices = reception::check(&self.node, routes.values().copied().collect()).await;

        let mut outcomes = Vec::new();
        for (index, closed) in std::mem::take(&mut self.pending) {
            let resumed = routes.get(&index).filter(|route| {
                let state = devices.get(&route.index).map(|device| device.state);
                closed.class == Class::Idle
                    || matches!(state, Some(DeviceState::Connected | DeviceState::Silent))
            });
            let outcome = match resumed {
                Some(route) if closed.receivers.contains(&route.node) => Outcome::Gained,
                Some(_) => Outcome::Missed,
                None if closed.at.elapsed() >= RESUME_TIMEOUT => Outcome::Absent,
                None => {
                    self.pending.insert(index, closed);
                    continue;
                }
            };

            if resumed.is_some_and(|route| route.node != self.node.node_id) {
                self.metrics.balance_moved(1);
            }
            outcomes.push((closed.class, outcome));
        }
        outcomes
    }
}

/// Returns whether the session has left, or its connection was closed. One that is too busy to respond may still close it.
async fn depart(node: &Arc<NodeContext>, class: Class, session: &Arc<SessionHandle>, to: Target) -> bool {
    match class {
        Class::Sleeping => handoff::move_sleeper(Arc::clone(node), Arc::clone(session), to).await,
        Class::Used => {
            let moving = handoff::move_used(Arc::clone(node), Arc::clone(session), to);
            timeout(CLOSE_TIMEOUT, moving).await.unwrap_or(true)
        }
        Class::Idle => timeout(CLOSE_TIMEOUT, session.close_if_idle()).await.unwrap_or(true),
    }
}
