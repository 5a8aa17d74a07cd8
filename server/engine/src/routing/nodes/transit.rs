//! Takes a stanza that is not stored to the owner of an address, on any node, in order.
//!
//! The first attempt needs no task of the runtime. If it fails, the stanza waits in [`AddressQueues`] and follows the address to
//! its next owner. If there is none, the router chooses other receivers or answers the sender.
//!
//! After a lost connection or node, a stanza may therefore arrive twice. A node that has lost its lease does not retry: its
//! clients learn from another node which stanzas were handled.
//!
//! - While a stanza is awaiting a retry or is in transit to an earlier session, later stanzas to the same full JID queue behind
//!   it.
//! - A stanza can arrive after the route exists but before the session has started. It waits up to 5 s, blocking only stanzas to
//!   that session. Rejecting it would let later stanzas overtake it.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, error};

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::queues::address_queues::{AddressQueues, Congested};
use althing_base::runtime::wait;
use althing_cluster::backoff::Backoff;
use althing_cluster::executor::TaskRefusal;
use althing_cluster::link::LinkError;
use althing_cluster::routes::{BindIndex, NodeState, Route};
use althing_cluster::task::{ClusterTask, DeliverCopy, DeliverStanza, Reply, SessionFound};
use althing_proto::jid::FullJid;
use althing_proto::stanza::{Kind, Stanza};

use crate::core::context::NodeContext;
use crate::core::message_entry;
use crate::core::pipeline::Effects;
use crate::core::why::{Event, Reason};
use crate::routing::components::balance::lane_named;
use crate::routing::components::to_component;
use crate::routing::messages::waiting_messages;
use crate::routing::receivers::{Receiver, Slow};
use crate::routing::slow::Pace;
use crate::routing::{bounce, drive, receivers, router};
use crate::session::handle::Refused;
use crate::session::pressure::MAX_SENDER_DELAY;
use crate::session::stream::acknowledgements::AckGuard;

/// If this many stanzas for an address are unanswered, its senders wait until half of them are answered.
const MAX_UNANSWERED: usize = 256;

/// The maximum number of attempts for a stanza, and of failed attempts with the same owner.
const MAX_ATTEMPTS: usize = 10;
const MAX_ATTEMPTS_PER_OWNER: usize = 2;

/// How long a stanza waits for the end or the move of a session. A change of the route table can take this long while nodes fail.
const ROUTE_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a stanza waits until a silent node is declared down, or until this node has a lease again.
const NODE_CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a retry waits for the answer of another node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The first and the longest interval between two checks whether all stanzas of a sender are delivered. With these checks, the
/// answers need no list of waiting callers.
const FLUSH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(32));

/// A stanza on its way to one address.
#[derive(Debug, Clone)]
pub struct InFlightStanza {
    stanza: Stanza,
    share: OtherReceivers,
    /// How often the node had lost its lease when the stanza was sent. After another loss, it no longer acts for the sender.
    losses: u64,
    /// Delays the acknowledgement to another server until a session has the stanza, or its sender an error.
    ack_guard: Option<AckGuard>,
}

impl InFlightStanza {
    /// A stanza that is sent now.
    pub fn new(node: &NodeContext, stanza: Stanza, share: OtherReceivers) -> Self {
        InFlightStanza { stanza, share, losses: node.lease.losses(), ack_guard: None }
    }

    /// Keeps the stanza unacknowledged while it is on its way. So the next stream of its server cannot overtake it, and that
    /// server sends it again if this node fails.
    #[must_use]
    pub(crate) fn with_ack_guard(self, ack_guard: Option<&AckGuard>) -> Self {
        InFlightStanza { ack_guard: ack_guard.cloned(), ..self }
    }

    fn task(&self, to: &FullJid, owner: BindIndex, is_retry: bool) -> ClusterTask {
        let to = to.clone();
        let xml = Bytes::from(self.stanza.to_standalone());
        let OtherReceivers::Copy(copies) = &self.share else {
            return DeliverStanza { to, owner, xml }.into();
        };
        let here = if is_retry { 0 } else { copies.on_one_node };
        DeliverCopy { to, owner, xml, number: copies.number, here }.into()
    }

    /// Whether the present owner of the address gets the stanza. One for the bare JID is only for an available session.
    fn is_for(&self, to: &FullJid, owner: &Route) -> bool {
        self.stanza.to().is_some_and(|address| address.as_str() == to.as_str())
            || matches!(self.share, OtherReceivers::Broadcast)
            || owner.priority
                >= Some(if matches!(self.stanza.kind(), Kind::Presence(_)) { i8::MIN } else { 0 })
            || lane_named(to).is_some()
    }
}

/// Why an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The owner is ending, moving or gone. Its node had applied the log of the route table up to `applied`.
    NoOwner { applied: u64, owner: BindIndex },
    /// It is unknown whether the stanza was delivered.
    Unknown(Route),
    /// This node had been declared down before it sent the stanza.
    StaleSender,
    /// Too many stanzas wait for the owner.
    Congested,
    /// Another attempt would fail too.
    Permanent,
}

type Queues = AddressQueues<InFlightStanza, Failure>;

/// The stanzas of this node that are not known to be delivered.
#[derive(Default)]
pub struct Transit {
    queues: Mutex<Queues>,
    /// Whether there are any, so that the common case takes no lock.
    has_stanzas: AtomicBool,
    /// Wakes senders that are slowed down.
    progress: Notify,
}

impl Transit {
    /// Whether a new stanza has to [wait behind](queue_behind) others. `owner` is the owner of the address in the route table.
    pub fn must_wait(&self, to: &FullJid, owner: Option<BindIndex>) -> bool {
        self.has_stanzas.load(Ordering::Acquire) && self.queues.lock().must_wait(to, owner)
    }

    /// Waits until all stanzas of a sender are delivered. The caller sets the timeout.
    pub async fn flush_sender(&self, sender: &FullJid) {
        let is_own =
            |item: &InFlightStanza| item.stanza.from().is_some_and(|from| from.as_str() == sender.as_str());
        let mut backoff = FLUSH_BACKOFF;
        while self.queues.lock().stanzas().any(is_own) {
            sleep(backoff.next_delay()).await;
        }
    }

    /// Waits until no stanza for an address has to be retried, for `limit` at most.
    pub async fn wait_until_unblocked(&self, to: &FullJid, limit: Duration) {
        self.wait_until(limit, |queues| !queues.is_blocked(to)).await;
    }

    /// Whether so many stanzas are on their way to an address that further ones may soon be refused.
    pub(crate) fn is_crowded(&self, to: &FullJid) -> bool {
        self.has_stanzas.load(Ordering::Acquire) && self.queues.lock().count(to) > MAX_UNANSWERED / 2
    }

    /// Waits until an address is not [crowded](Self::is_crowded), for `limit` at most.
    pub(crate) async fn wait_for_space(&self, to: &FullJid, limit: Duration) {
        self.wait_until(limit, |queues| queues.count(to) <= MAX_UNANSWERED / 2).await;
    }

    async fn wait_until(&self, limit: Duration, condition: impl Fn(&Queues) -> bool) {
        let _in_time = timeout(limit, wait::until(&self.progress, || condition(&self.queues.lock()))).await;
    }
}

/// Changes the queue of an address, and starts the retry that this makes possible.
fn update<T>(node: &Arc<NodeContext>, to: &FullJid, change: impl FnOnce(&mut Queues) -> T) -> T {
    let transit = &node.routing().transit;
    let delays_senders = |queues: &Queues| [queues.is_blocked(to), queues.count(to) > MAX_UNANSWERED / 2];

    let mut queues = transit.queues.lock();
    let before = delays_senders(&queues);
    let result = change(&mut queues);
    let due = queues.advance(to);
    let wakes_senders = before.contains(&true) && before != delays_senders(&queues);
    transit.has_stanzas.store(!queues.is_empty(), Ordering::Release);
    drop(queues);

    if wakes_senders {
        transit.progress.notify_waiters();
    }
    if let Some((item, failure)) = due {
        let task_node = Arc::clone(node);
        let to = to.clone();
        node.runtime.spawn(async move {
            let retried = async { drive(&task_node, retry(&task_node, &to, item, failure).await).await };
            // A panic must not block the address forever.
            if AssertUnwindSafe(retried).catch_unwind().await.is_err() {
                error!(%to, "rerouting a stanza panicked: the stanza is dropped");
                task_node.metrics.dropped(Dropped::Undeliverable);
            }
            end_retry(&task_node, &to);
        });
    }
    result
}

fn end_retry(node: &Arc<NodeContext>, to: &FullJid) {
    update(node, to, |queues| queues.end_retry(to));
}

/// Sends a stanza to a receiver. Returns how its sender is slowed down, if the receiver does not keep up.
///
/// # Errors
/// [`Congested`]: the stanza is not delivered.
pub fn send(
    node: &Arc<NodeContext>,
    receiver: &Receiver,
    item: InFlightStanza,
) -> Result<Option<Slow>, Congested> {
    let Receiver { jid: to, route } = receiver;
    if route.node != node.node_id {
        return send_to_node(node, to, *route, item);
    }
    if node.routing().transit.must_wait(to, Some(route.index)) {
        return queue_behind(node, to, item);
    }
    match deliver_here(node, to, route.index, &item) {
        Ok(slow) => Ok(slow),
        Err(Refused::Full) => Err(Congested),
        Err(Refused::Ending | Refused::Gone) => queue(node, to, item, None).map(|()| None),
    }
}

fn deliver_here(
    node: &Arc<NodeContext>,
    to: &FullJid,
    owner: BindIndex,
    item: &InFlightStanza,
) -> Result<Option<Slow>, Refused> {
    if let Some(lane) = lane_named(to) {
        let handle = node.components().get(owner).ok_or(Refused::Gone)?;
        to_component::put(node, &handle, lane, &item.stanza)?;
        let is_slow = handle.inbox.is_congested();
        return Ok(is_slow.then(|| Slow::Elsewhere(Box::pin(async move { handle.inbox.brake().await }))));
    }
    let session = node.sessions.get(owner).ok_or(Refused::Gone)?;
    receivers::deliver_to(node, &session, item.stanza.clone(), item.share.clone())?;
    Ok(session.pressure().is_congested().then_some(Slow::Here(session)))
}

fn send_to_node(
    node: &Arc<NodeContext>,
    to: &FullJid,
    route: Route,
    item: InFlightStanza,
) -> Result<Option<Slow>, Congested> {
    debug!(stop = "delivery.remote", %to, member = node.links.name(route.node));
    if node.routing().overflow.holds(route.node) {
        return Err(Congested);
    }

    let task = item.task(to, route.index, false);
    let (number, unanswered) =
        match update(node, to, |queues| (queues.push_sent(to, route.index, item), queues.count(to))) {
            (Ok(number), unanswered) => (number, unanswered),
            (Err(item), _) => return queue_behind(node, to, item),
        };
    let record = move |node: &Arc<NodeContext>, to: &FullJid, result| {
        update(node, to, |queues| queues.record_answer(to, number, result));
    };

    // Weak, because the links own this closure, and the node owns the links.
    let weak = Arc::downgrade(node);
    let address = to.clone();
    let sent = node.links.request_then(route.node, &task, move |reply| {
        if let Some(node) = weak.upgrade() {
            record(&node, &address, read_reply(&node, &address, route, reply));
        }
    });
    match sent {
        // The link may have been opened after its node was declared down. Then it would never report the failure.
        Ok(()) if is_down(node, route) => record(node, to, Err(Failure::Unknown(route))),
        Ok(()) => {}
        Err(LinkError::Full) => {
            record(node, to, Ok(()));
            return Err(Congested);
        }
        Err(error) => record(node, to, read_reply(node, to, route, Err(error))),
    }

    if unanswered >= MAX_UNANSWERED {
        return Ok(Some(delay_sender(node, to, |queues, to| queues.count(to) <= MAX_UNANSWERED / 2)));
    }
    Ok(match node.routing().slow.pace(to, Instant::now()) {
        Some(Pace::Pause(pause)) => Some(Slow::Elsewhere(Box::pin(sleep(pause)))),
        _ => None,
    })
}

fn delay_sender(node: &Arc<NodeContext>, to: &FullJid, until: fn(&Queues, &FullJid) -> bool) -> Slow {
    let node = Arc::clone(node);
    let to = to.clone();
    Slow::Elsewhere(Box::pin(async move {
        node.routing().transit.wait_until(MAX_SENDER_DELAY, |queues| until(queues, &to)).await;
    }))
}

fn is_down(node: &NodeContext, route: Route) -> bool {
    node.routes.node_state(route.node) != Some(NodeState::Up(route.incarnation))
}

/// Returns the result of an attempt on another node, and records whether the receiver keeps up.
fn read_reply(
    node: &NodeContext,
    to: &FullJid,
    route: Route,
    reply: Result<Reply, LinkError>,
) -> Result<(), Failure> {
    let found = match reply {
        Ok(Reply::DeliverStanza(found) | Reply::DeliverCopy(found)) => found,
        Ok(_)
        | Err(
            LinkError::TooLarge(_)
            | LinkError::TooOld { .. }
            | LinkError::Wire(_)
            | LinkError::Refused(TaskRefusal::Unknown(_) | TaskRefusal::Malformed(_)),
        ) => return Err(Failure::Permanent),
        Err(LinkError::Refused(TaskRefusal::StaleSender)) => return Err(Failure::StaleSender),
        Err(_) => return Err(Failure::Unknown(route)),
    };

    match found {
        SessionFound::Done => node.routing().slow.remove(to),
        SessionFound::Slowly => _ = node.routing().slow.add(to, Instant::now()),
        SessionFound::NoSession { applied } => return Err(Failure::NoOwner { applied, owner: route.index }),
        SessionFound::Congested => return Err(Failure::Congested),
    }
    Ok(())
}

fn queue(
    node: &Arc<NodeContext>,
    to: &FullJid,
    item: InFlightStanza,
    failure: Option<Failure>,
) -> Result<(), Congested> {
    let bytes = item.stanza.to_bytes().len();
    update(node, to, |queues| queues.push_unsent(to, item, bytes, failure))
}

/// Queues a stanza behind earlier ones for its address. Returns how its sender is slowed down, unless other sessions get it too.
///
/// # Errors
/// [`Congested`]: the stanza is not delivered.
pub(crate) fn queue_behind(
    node: &Arc<NodeContext>,
    to: &FullJid,
    item: InFlightStanza,
) -> Result<Option<Slow>, Congested> {
    let is_alone = matches!(item.share, OtherReceivers::Alone);
    queue(node, to, item, None)?;
    Ok(is_alone.then(|| delay_sender(node, to, |queues, to| !queues.is_blocked(to))))
}

/// Takes back a stanza that `owner` has not processed before it ended or moved. The next owner of the address gets it before all
/// later stanzas. With [`OtherReceivers::Broadcast`], it is dropped if there is no next owner.
pub fn take_back(
    node: &Arc<NodeContext>,
    to: &FullJid,
    owner: BindIndex,
    stanza: Stanza,
    share: OtherReceivers,
) {
    let item = InFlightStanza::new(node, stanza.clone(), share);
    if queue(node, to, item, Some(Failure::NoOwner { applied: 0, owner })).is_err() {
        let own = Arc::clone(node);
        let to = to.clone();
        node.runtime.spawn(async move {
            if !leave_in_store(&own, &to, &stanza).await {
                own.metrics.dropped(Dropped::Undeliverable);
                drive(&own, bounce::congested(&own, &stanza)).await;
            }
        });
    }
}

/// If the stanza is a stored message, lets the next session read it from the store.
async fn leave_in_store(node: &Arc<NodeContext>, to: &FullJid, stanza: &Stanza) -> bool {
    if lane_named(to).is_some() {
        return false;
    }
    let account = to.to_bare();
    let Some(id) = message_entry::id_of(stanza, &account) else { return false };

    if timeout(NODE_CHANGE_TIMEOUT, node.lease.held()).await.is_ok() {
        waiting_messages::release(node, &account, id).await;
    }
    true
}

/// Delivers a stanza to the present owner of its address. Returns what has to happen instead if that is not possible.
async fn retry(
    node: &Arc<NodeContext>,
    to: &FullJid,
    mut item: InFlightStanza,
    mut failure: Option<Failure>,
) -> Effects {
    let losses = item.losses;
    let has_lost_lease = || node.lease.losses() != losses;
    let mut tried = Vec::from_iter(match failure {
        Some(Failure::NoOwner { owner, .. }) => Some(owner),
        _ => None,
    });

    let has_owner = loop {
        if let Some(reason) = failure
            && !has_lost_lease()
        {
            debug!(stop = "delivery.remote", %to, tries = tried.len(), ?reason, "not delivered");
            if let OtherReceivers::Copy(copies) = &item.share {
                if !copies.record_failure() {
                    return Effects::new();
                }
                item.share = OtherReceivers::Alone;
            }
            wait_for_change(node, to, reason).await;
        }

        if has_lost_lease() {
            // The sender's stream has ended. Another node tells its client which stanzas were handled; a server repeats them.
            item.ack_guard.take().into_iter().for_each(AckGuard::never_acknowledge);
            if !leave_in_store(node, to, &item.stanza).await {
                node.record(
                    Event::stanza(Reason::HeldByLostNode, &item.stanza).counted(Dropped::SessionGone),
                );
            }
            return Effects::new();
        }

        let Some(route) = to_component::owner(node, to).filter(|route| item.is_for(to, route)) else {
            break false;
        };
        let is_final = matches!(failure, Some(Failure::Congested | Failure::Permanent));
        if is_final || tried.len() >= MAX_ATTEMPTS || tried.ends_with(&[route.index; MAX_ATTEMPTS_PER_OWNER])
        {
            break true;
        }

        tried.push(route.index);
        match attempt(node, to, route, &item).await {
            Ok(()) => return Effects::new(),
            Err(reason) => failure = Some(reason),
        }
    };

    let InFlightStanza { stanza, share, .. } = item;
    if !share.record_failure() {
        node.metrics.dropped(Dropped::SessionGone);
        return Effects::new();
    }
    match failure {
        _ if !has_owner => router::reroute(node, stanza, None).into(),
        Some(Failure::Congested) => bounce::congested(node, &stanza),
        _ if lane_named(to).is_some() => bounce::unavailable(node, &stanza),
        Some(Failure::NoOwner { owner, .. }) => router::reroute(node, stanza, Some(owner)).into(),
        _ => waiting_messages::no_recipient(node, &stanza, &to.to_bare()).into(),
    }
}

async fn attempt(
    node: &Arc<NodeContext>,
    to: &FullJid,
    route: Route,
    item: &InFlightStanza,
) -> Result<(), Failure> {
    let owner = route.index;
    if route.node != node.node_id {
        let reply = node.links.request(route.node, item.task(to, owner, true), ANSWER_TIMEOUT).await;
        return read_reply(node, to, route, reply);
    }
    let is_ready = match lane_named(to) {
        Some(_) => to_component::wait_for_connection(node, to, owner).await.is_some(),
        // A session that is still moving would accept a forwarded stanza, and forward it again behind later ones.
        None => receivers::wait_for_session(node, to, owner)
            .await
            .is_some_and(|session| !session.pressure().is_ending()),
    };
    match is_ready.then(|| deliver_here(node, to, owner, item)) {
        Some(Ok(_)) => Ok(()),
        Some(Err(Refused::Full)) => Err(Failure::Congested),
        Some(Err(Refused::Ending | Refused::Gone)) | None => Err(Failure::NoOwner { applied: 0, owner }),
    }
}

/// Waits until another attempt can have another result, or until a timeout.
async fn wait_for_change(node: &NodeContext, to: &FullJid, failure: Failure) {
    let is_gone = |owner| to_component::owner(node, to).is_none_or(|route| route.index != owner);
    match failure {
        Failure::NoOwner { applied, owner } => {
            // A connection of a component stays in the route table until its stanzas are delivered elsewhere.
            let has_changed =
                || node.routes.applied() >= applied && (lane_named(to).is_some() || is_gone(owner));
            _ = timeout(ROUTE_CHANGE_TIMEOUT, wait::until_routes(&*node.routes, has_changed)).await;
        }
        Failure::Unknown(route) => {
            let has_changed = || is_down(node, route) || is_gone(route.index);
            _ = timeout(NODE_CHANGE_TIMEOUT, wait::until_routes(&*node.routes, has_changed)).await;
        }
        Failure::StaleSender => _ = timeout(NODE_CHANGE_TIMEOUT, node.lease.held()).await,
        Failure::Congested | Failure::Permanent => {}
    }
}
