//! Finds out which joined subscribers (MucSub) really get the room's messages, and releases the events of those who do not.
//!
//! A session stays in its rooms while it waits to be resumed, but its app may never return. So before each step, the room asks
//! which sessions of its subscribers are connected. A connection can also be dead without anybody knowing yet. So the room
//! *withholds* the event for a connected subscriber until one of its clients has acknowledged the message (XEP-0198), and releases
//! the event if all of them disconnect first.
//!
//! Storing every copy instead would survive a failover, but would put the messages that an app has seen live into its own archive
//! too.
//!
//! Withheld events are kept in memory. If the room moves or its node fails before it releases them, their messages are only in the
//! room's archive.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, warn};

use althing_cluster::boxed;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, NodeState, Route};
use althing_cluster::task::{CountReceivedMessages, DeviceState};
use althing_engine::core::context::NodeContext;
use althing_engine::core::timers::scaled;
use althing_engine::session::{overview, reception};
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::StorageError;

use super::room::{JoinedClient, Published, Room, Withholding};

/// How long a step waits to learn who is connected. The sessions of a slower node count as connected.
const STEP_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a check in the background waits for a node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Another node is asked about a message when it is this old. Earlier, it may not have the message, which would look acknowledged.
const TRANSIT_TIME: Duration = Duration::from_millis(200);
/// A quiet room checks a message this soon, since a client that closes its stream before the check gets the event too.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(20);
/// The pause between two checks grows with the age of the latest message, within these limits.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(200);
const MAX_CHECK_DELAY: Duration = Duration::from_secs(2);
/// Beyond these limits, the oldest message counts as received.
const MAX_MESSAGES: usize = 1_000;
const MAX_BYTES: usize = 16 << 20;
/// The memory that a [`Listener`] takes, roughly.
const LISTENER_BYTES: usize = 128;

/// A session that was sent a message as an occupant.
struct Listener {
    user: BareJid,
    route: Route,
}

/// A message whose event some subscribers may still need.
struct Entry {
    published: Published,
    since: Instant,
    bytes: usize,
    /// The sessions of the subscribers who are not known to have the message.
    listeners: Vec<Listener>,
    /// The subscribers who have no such session any more.
    due: Vec<BareJid>,
    /// Whether the current step has the events for `due`.
    is_released: bool,
}

impl Entry {
    /// Removes the selected listeners. The event is due for each subscriber who has no other one.
    fn remove_listeners(&mut self, is_lost: impl Fn(BindIndex) -> bool) {
        let lost = self.listeners.extract_if(.., |listener| is_lost(listener.route.index));
        let mut users: HashSet<_> = lost.map(|listener| listener.user).collect();
        for listener in &self.listeners {
            users.remove(&listener.user);
        }
        self.due.extend(users);
    }

    /// Forgets each subscriber of whom a session has the message.
    fn confirm(&mut self, has_received: impl Fn(BindIndex) -> bool) {
        let confirmed = self.listeners.iter().filter(|listener| has_received(listener.route.index));
        let users: HashSet<_> = confirmed.map(|listener| listener.user.clone()).collect();
        self.listeners.retain(|listener| !users.contains(&listener.user));
    }

    fn is_settled(&self) -> bool {
        self.listeners.is_empty() && self.due.is_empty()
    }
}

/// The result of a check in the background.
#[derive(Default)]
struct Report {
    /// The messages that were checked, each with its position in the room's order.
    positions: HashMap<StanzaId, u64>,
    /// How many of them each session has received.
    received: HashMap<BindIndex, u64>,
    disconnected: HashSet<BindIndex>,
}

/// The withheld events of one room, oldest first. They are only in memory, and outlast an interruption of the room.
pub(super) struct WithheldEvents {
    entries: VecDeque<Entry>,
    check: Option<JoinHandle<Report>>,
    next_check: Instant,
    /// A new message does not cause a check before this time.
    earliest_check: Instant,
}

impl WithheldEvents {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        WithheldEvents { entries: VecDeque::new(), check: None, next_check: now, earliest_check: now }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether events wait for a step.
    pub(super) fn has_due(&self) -> bool {
        self.entries.iter().any(|entry| !entry.due.is_empty())
    }

    /// Tells the room which sessions of its subscribers are not connected. Their withheld events become due.
    pub(super) async fn check_connections(&mut self, node: &NodeContext, room: &mut Room) {
        let mut routes = self.routes();
        let mut disconnected = HashSet::new();
        for client in room.clients_of_subscribers() {
            match locate(node, &client) {
                Some(route) => _ = routes.insert(route.index, route),
                None => _ = disconnected.insert(client.session),
            }
        }
        disconnected.extend(find_disconnected(node, &by_node(routes), scaled(STEP_TIMEOUT)).await);

        for entry in &mut self.entries {
            entry.remove_listeners(|session| disconnected.contains(&session));
        }
        room.set_disconnected(disconnected);
    }

    /// Adds the due events to the room's step, until it is full. Returns whether there were any.
    pub(super) fn release(&mut self, room: &mut Room) -> bool {
        for entry in &mut self.entries {
            entry.is_released = !entry.due.is_empty() && !room.is_step_full();
            if entry.is_released {
                room.release_events(&entry.published, &entry.due);
            }
        }
        self.entries.iter().any(|entry| entry.is_released)
    }

    /// Gives up the events of a step that the store will not accept, so that they cannot stop the room.
    pub(super) fn discard_released(&mut self, room: &BareJid, error: &StorageError) {
        if self.entries.iter().any(|entry| entry.is_released) {
            warn!(jid = %room, %error, "cannot store events for disconnected subscribers: they are dropped");
            self.forget_released();
        }
    }

    fn forget_released(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| entry.is_released) {
            entry.is_released = false;
            entry.due.clear();
        }
        self.entries.retain(|entry| !entry.is_settled());
    }

    /// Applies a step that has been committed.
    pub(super) fn record_step(&mut self, node: &NodeContext, room: &BareJid, step: Withholding) {
        self.forget_released();
        for (published, clients) in step.messages {
            self.add(node, published, &clients);
        }
        self.entries.retain(|entry| !step.retracted.contains(&entry.published.id));

        let mut bytes: usize = self.entries.iter().map(|entry| entry.bytes).sum();
        while (self.entries.len() > MAX_MESSAGES || bytes > MAX_BYTES)
            && let Some(oldest) = self.entries.pop_front()
        {
            bytes -= oldest.bytes;
            debug!(jid = %room, "joined subscribers are too far behind: a message counts as received");
        }
    }

    fn add(&mut self, node: &NodeContext, published: Published, clients: &[JoinedClient]) {
        let mut listeners = Vec::new();
        let mut ended = HashSet::new();
        for client in clients {
            match locate(node, client) {
                Some(route) => listeners.push(Listener { user: client.jid.to_bare(), route }),
                None => _ = ended.insert(client.jid.to_bare()),
            }
        }
        for listener in &listeners {
            ended.remove(&listener.user);
        }

        let since = Instant::now();
        let first_check = self.earliest_check.max(since + FIRST_CHECK_DELAY);
        self.next_check = if self.is_empty() { first_check } else { self.next_check.min(first_check) };

        let bytes = published.message.to_bytes().len() + clients.len() * LISTENER_BYTES;
        let due = Vec::from_iter(ended);
        self.entries.push_back(Entry { published, since, bytes, listeners, due, is_released: false });
    }

    /// Applies the result of the check in the background, if it has ended, and starts the next one in time.
    pub(super) fn advance(&mut self, node: &Arc<NodeContext>) {
        if let Some(result) = self.check.as_mut().and_then(FutureExt::now_or_never) {
            self.finish_check(&result.unwrap_or_default());
        }
        if self.check.is_some() || self.is_empty() || Instant::now() < self.next_check {
            return;
        }

        let messages = self.entries.iter().map(|entry| entry.published.id).collect();
        let arrived = self.entries.partition_point(|entry| entry.since.elapsed() >= TRANSIT_TIME);
        let routes = by_node(self.routes());
        self.check = Some(boxed::spawn(check(Arc::clone(node), routes, messages, arrived)));
    }

    /// Waits until [`advance`](Self::advance) or [`release`](Self::release) may have work.
    pub(super) async fn wait(&mut self) {
        let Some(check) = &mut self.check else { return sleep_until(self.next_check).await };
        let result = check.await;
        self.finish_check(&result.unwrap_or_default());
    }

    fn finish_check(&mut self, report: &Report) {
        for entry in &mut self.entries {
            let Some(position) = report.positions.get(&entry.published.id) else { continue };
            entry.confirm(|session| report.received.get(&session).is_some_and(|count| count > position));
            entry.remove_listeners(|session| report.disconnected.contains(&session));
        }
        self.entries.retain(|entry| !entry.is_settled());

        let age = self.entries.back().map_or(Duration::ZERO, |latest| latest.since.elapsed());
        self.next_check = Instant::now() + age.clamp(MIN_CHECK_DELAY, MAX_CHECK_DELAY);
        self.earliest_check = Instant::now() + MIN_CHECK_DELAY;
        self.check = None;
    }

    /// The routes of all listeners.
    fn routes(&self) -> HashMap<BindIndex, Route> {
        let listeners = self.entries.iter().flat_map(|entry| &entry.listeners);
        listeners.map(|listener| (listener.route.index, listener.route)).collect()
    }
}

/// The route of the session with which a client has joined. A later session with its address need not be in the room.
fn locate(node: &NodeContext, client: &JoinedClient) -> Option<Route> {
    node.routes.locate(client.jid.try_as_full().ok()?).filter(|route| route.index == client.session)
}

type RoutesByNode = HashMap<NodeId, Vec<Route>>;

fn by_node(routes: HashMap<BindIndex, Route>) -> RoutesByNode {
    let mut groups = RoutesByNode::new();
    for route in routes.into_values() {
        groups.entry(route.node).or_default().push(route);
    }
    groups
}

/// The sessions that have no connection, show no sign of life on it, or have ended. A node that is up but does not respond has none.
async fn find_disconnected(node: &NodeContext, routes: &RoutesByNode, limit: Duration) -> HashSet<BindIndex> {
    let asked = routes.values().map(|routes| find_disconnected_on_node(node, routes, limit));
    join_all(Vec::from_iter(asked)).await.into_iter().flatten().collect()
}

async fn find_disconnected_on_node(node: &NodeContext, routes: &[Route], limit: Duration) -> Vec<BindIndex> {
    let is_up = |route: &Route| {
        route.node == node.node_id
            || node.routes.node_state(route.node) == Some(NodeState::Up(route.incarnation))
    };
    let (up, down): (Vec<Route>, Vec<Route>) = routes.iter().copied().partition(is_up);

    let found = timeout(limit, reception::check(node, up)).await.unwrap_or_default();
    let away = found.into_iter().filter(|(_, reception)| reception.state != DeviceState::Connected);
    away.map(|(session, _)| session).chain(down.iter().map(|route| route.index)).collect()
}

/// Asks the sessions about `messages`, of which the first `arrived` have reached the other nodes.
async fn check(
    node: Arc<NodeContext>,
    routes: RoutesByNode,
    messages: Vec<StanzaId>,
    arrived: usize,
) -> Report {
    let mut counts = Vec::new();
    for (owner, routes) in &routes {
        let sessions = routes.iter().map(|route| route.index).collect();
        let known = if *owner == node.node_id { messages.len() } else { arrived };
        let task =
            CountReceivedMessages { sessions, messages: messages.iter().take(known).copied().collect() };
        counts.push(count_received(&node, *owner, task));
    }
    let (counts, disconnected) =
        join(join_all(counts), find_disconnected(&node, &routes, CHECK_TIMEOUT)).await;

    let positions = messages.into_iter().zip(0..).collect();
    Report { positions, received: counts.into_iter().flatten().collect(), disconnected }
}

/// Without a response nothing is confirmed, and the next check asks again.
async fn count_received(
    node: &NodeContext,
    owner: NodeId,
    task: CountReceivedMessages,
) -> Vec<(BindIndex, u64)> {
    if owner == node.node_id {
        return overview::count_received_here(node, task).await;
    }
    node.links.request(owner, task, CHECK_TIMEOUT).await.unwrap_or_default()
}
