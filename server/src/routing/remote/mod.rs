//! Sends stanzas to sessions on other nodes, as tasks over the links, in order for each receiver.
//!
//! Normally, a stanza needs one encoding and one entry in [`pending`], but no task of the runtime. If a session is not on the
//! node that the route table names, its stanzas are queued. [`reroute`] then routes them again, one by one.

pub mod arrivals;
pub mod overflow;
pub mod pending;
pub mod reroute;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::debug;

use althing_cluster::executor::{TaskRefusal, TaskSource};
use althing_cluster::link::LinkError;
use althing_cluster::routes::{BindIndex, NodeState, Route};
use althing_cluster::task::{ClusterTask, DeliverCopy, DeliverStanza, SessionFound, TaskReply};
use althing_proto::jid::{FullJid, Jid};
use althing_proto::stanza::Stanza;

use super::waiting_messages::no_recipient;
use super::{Next, bounce, deliver, drive};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry;
use crate::core::pressure::MAX_SENDER_DELAY;
use crate::core::session_handle::{Copies, EndReason, SessionHandle};
use crate::core::wait;
use crate::metrics::Dropped;
use arrivals::{Arrivals, Group, Groups};
use overflow::Overflow;
use pending::{Brake, Outcome, Pending, QueueResult};

/// A stanza on its way to a session, with the number of failed attempts.
#[derive(Debug, Clone)]
pub struct InFlightStanza {
    /// The stanza as it was routed.
    pub stanza: Stanza,
    /// The number of failed attempts.
    pub tries: u8,
    /// Set if other sessions of the account get the stanza too. Until all copies have failed, each copy is only tried for its own
    /// session.
    pub copies: Option<Copy>,
    /// Whether the stanza is only for this very session, on whichever node it is.
    pub only: bool,
    /// How often the node had lost its lease when the stanza was sent. After another loss, the node no longer acts for the
    /// sender.
    pub losses: u64,
}

impl InFlightStanza {
    /// A stanza for one receiver that has not been tried yet.
    #[must_use]
    pub fn new(node: &NodeContext, stanza: Stanza) -> Self {
        InFlightStanza { stanza, tries: 0, copies: None, only: false, losses: node.lease.losses() }
    }
}

/// Why a stanza was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The session does not exist on the node, or is ending or moving.
    NoSession {
        /// The last entry of the log that the node had applied.
        applied: u64,
        /// The session that the stanza was sent to.
        asked: BindIndex,
    },
    /// It is unknown whether the stanza was delivered.
    Unsure(Route),
    /// The stanza was not delivered: this node had been declared down before it sent the stanza.
    Stale,
    /// Too many stanzas wait for the session.
    Congested,
    /// It cannot be delivered there, now or later.
    Never,
}

/// One of several copies of a stanza.
#[derive(Debug, Clone)]
pub struct Copy {
    /// The counter that all copies share.
    pub copies: Arc<Copies>,
    /// The copies that go to the same node.
    pub group: Group,
}

/// The result of sending a stanza to another node.
pub enum Posted {
    /// The stanza is on its way, or queued.
    Taken,
    /// As `Taken`, but the client that has sent the stanza waits for this future.
    Braked(BoxFuture<'static, ()>),
    /// Too many stanzas wait for the session or its node.
    Congested,
    /// The stanza cannot be sent there.
    Impossible,
}

/// The shortest and the longest interval between two checks whether all stanzas of a session are delivered. With these checks,
/// the answers need no list of waiting callers.
const FIRST_LOOK: Duration = Duration::from_millis(2);
const LOOK: Duration = Duration::from_millis(32);

type Stanzas = Pending<InFlightStanza, Failure>;

/// The stanzas on their way from this node to sessions of others.
#[derive(Default)]
pub struct Remote {
    pending: Mutex<Stanzas>,
    /// The number of receivers with stanzas on their way. If it is 0, no lock is needed.
    targets: AtomicUsize,
    relieved: Notify,
    overflow: Overflow,
    /// The number for the next stanza with several receivers.
    group: AtomicU64,
    /// The counters for copies that other nodes have sent.
    groups: Mutex<Groups>,
    /// Stanzas from other nodes for sessions that have not started yet.
    arrivals: Arrivals,
}

impl NodeContext {
    /// Stanzas on their way to sessions of other nodes.
    #[must_use]
    pub fn remote(&self) -> &Remote {
        self.state()
    }
}

impl Remote {
    /// The queues for presence and roster events to nodes whose link is full.
    #[must_use]
    pub fn overflow(&self) -> &Overflow {
        &self.overflow
    }

    /// Returns the number for the next stanza with several receivers.
    pub fn next_group(&self) -> u64 {
        self.group.fetch_add(1, Ordering::Relaxed)
    }

    /// The shared counter for the copies of `group`, which the node `source` has sent.
    pub fn copies_of(&self, source: TaskSource, group: Group) -> Arc<Copies> {
        self.groups.lock().of(source, group)
    }

    /// Stanzas from other nodes for sessions that have not started yet.
    #[must_use]
    pub fn arrivals(&self) -> &Arrivals {
        &self.arrivals
    }

    /// Waits until no stanza from `from` is on its way or queued on this node. The caller sets the timeout.
    pub async fn flush_sender(&self, from: &FullJid) {
        let is_of = |in_flight: &InFlightStanza| {
            in_flight.stanza.from().is_some_and(|of| of.as_str() == from.as_str())
        };
        let mut pause = FIRST_LOOK;
        while self.targets.load(Ordering::Acquire) > 0 && self.pending.lock().has(is_of) {
            sleep(pause).await;
            pause = (pause * 2).min(LOOK);
        }
    }

    /// Queues a stanza if earlier ones for `to` are queued, or on their way to another owner than `owner`.
    pub fn wait_behind(
        &self,
        to: &FullJid,
        owner: Option<BindIndex>,
        (stanza, losses): (&Stanza, u64),
    ) -> QueueResult {
        if self.targets.load(Ordering::Acquire) == 0 {
            return QueueResult::Nothing;
        }
        let in_flight =
            || InFlightStanza { stanza: stanza.clone(), tries: 0, copies: None, only: false, losses };
        self.pending.lock().wait_behind(to, owner, stanza.to_bytes().len(), in_flight)
    }

    /// Updates the number of receivers, after a change of `pending`.
    fn update_targets(&self, pending: &Stanzas) {
        self.targets.store(pending.len(), Ordering::Release);
    }

    /// Waits until no stanza is queued for `to`, [`MAX_SENDER_DELAY`] at most. This slows down a client that continues to send.
    pub async fn wait_until_unqueued(&self, to: &FullJid) {
        self.wait_until(MAX_SENDER_DELAY, |pending| !pending.is_waited_for(to)).await;
    }

    /// Waits until no stanza for `to` has to be routed again, `patience` at most.
    pub async fn wait_until_released(&self, to: &FullJid, patience: Duration) {
        self.wait_until(patience, |pending| !pending.is_held(to)).await;
    }

    /// Waits until fewer stanzas for `to` are unanswered, [`MAX_SENDER_DELAY`] at most.
    async fn wait_until_relieved(&self, to: &FullJid) {
        self.wait_until(MAX_SENDER_DELAY, |pending| !pending.is_crowded(to)).await;
    }

    async fn wait_until(&self, patience: Duration, condition: impl Fn(&Stanzas) -> bool) {
        let relieved = wait::until(&self.relieved, || condition(&self.pending.lock()));
        // After the timeout, the sender continues nevertheless.
        let _ = timeout(patience, relieved).await;
    }
}

/// Sends a stanza to the session at `route`, whose address is `to`.
pub fn post(node: &Arc<NodeContext>, to: &FullJid, route: &Route, in_flight: InFlightStanza) -> Posted {
    debug!(stop = "delivery.remote", %to, member = node.links.name(route.node));
    if node.remote().overflow.holds(route.node) {
        return Posted::Congested;
    }
    let task = task(to, route, &in_flight.stanza, in_flight.copies.as_ref().map(|copy| copy.group));
    let copies = in_flight.copies.as_ref().map(|copy| Arc::clone(&copy.copies));
    let number = match register(node, to, route.index, in_flight, Pending::sent) {
        Ok(number) => number,
        Err(posted) => return posted,
    };
    let answered = {
        // Weak, because the links own this closure, and the node owns the links.
        let (node, to, route, copies) = (Arc::downgrade(node), to.clone(), *route, copies.clone());
        move |reply| {
            let Some(node) = node.upgrade() else { return };
            finish(&node, &to, number, outcome(reply, route), copies.as_deref());
        }
    };
    match node.links.ask_then(route.node, &task, answered) {
        Ok(()) => {
            if node.routes.node_state(route.node) != Some(NodeState::Up(route.incarnation)) {
                // The node was declared down after the route was read. The link may have been opened after that. Then the answer
                // would arrive only when the node has returned, if at all.
                finish(node, to, number, Outcome::Failed(Failure::Unsure(*route)), copies.as_deref());
                return Posted::Taken;
            }
            match node.remote().pending.lock().brake(to, MAX_SENDER_DELAY) {
                Brake::None => Posted::Taken,
                Brake::For(pause) => Posted::Braked(Box::pin(sleep(pause))),
                Brake::UntilRelieved => {
                    let (node, to) = (Arc::clone(node), to.clone());
                    Posted::Braked(Box::pin(async move { node.remote().wait_until_relieved(&to).await }))
                }
            }
        }
        Err(LinkError::NotMember(_) | LinkError::PeerDown) => {
            finish(node, to, number, Outcome::Failed(Failure::Unsure(*route)), copies.as_deref());
            Posted::Taken
        }
        Err(problem) => {
            finish(node, to, number, Outcome::Done, None);
            if problem == LinkError::Full { Posted::Congested } else { Posted::Impossible }
        }
    }
}

/// Queues a stanza for a session of this node that is about to end. The stanza is routed again when the session has ended. Later
/// stanzas for the same address wait behind it, so that the successor of the session gets all in order.
pub fn returned(node: &Arc<NodeContext>, session: &Arc<SessionHandle>, stanza: Stanza) -> Posted {
    let ending = Arc::clone(session);
    // The session is ending already. This call only waits until its route is removed.
    queue_until(node, &session.jid, session.index, stanza, async move { ending.end(EndReason::Known).await })
}

/// Queues a stanza for a session of this node that is in the route table but has not started yet. The stanza is routed again when
/// the session has started. `None` if the stanza is not for a full JID.
pub fn queue_for_starting_session(node: &Arc<NodeContext>, route: &Route, stanza: &Stanza) -> Option<Posted> {
    let to = stanza.to()?.try_as_full().ok()?.clone();
    let (own, address, owner) = (Arc::clone(node), to.clone(), route.index);
    Some(queue_until(node, &to, owner, stanza.clone(), async move {
        // If the session does not start in time, the stanza is routed again nevertheless.
        let _ = deliver::wait_for_session(&own, &address, owner).await;
    }))
}

/// Queues a stanza until the future `until` has ended, and then routes it again. Later stanzas for the same address wait behind
/// it.
pub fn queue_until(
    node: &Arc<NodeContext>,
    to: &FullJid,
    owner: BindIndex,
    stanza: Stanza,
    until: impl Future<Output = ()> + Send + 'static,
) -> Posted {
    queue_in_flight_until(node, to, owner, InFlightStanza::new(node, stanza), until)
}

fn queue_in_flight_until(
    node: &Arc<NodeContext>,
    to: &FullJid,
    owner: BindIndex,
    in_flight: InFlightStanza,
    until: impl Future<Output = ()> + Send + 'static,
) -> Posted {
    let number = match register(node, to, owner, in_flight, Pending::waits) {
        Ok(number) => number,
        Err(posted) => return posted,
    };
    let (own, to) = (Arc::clone(node), to.clone());
    node.runtime.spawn(async move {
        until.await;
        let applied = own.routes.applied();
        let gone = Failure::NoSession { applied, asked: owner };
        finish(&own, &to, number, Outcome::Failed(gone), None);
    });
    Posted::Taken
}

/// Registers a stanza as on its way to a session, or as waiting on this node, and returns its number. `Err` if it has to wait
/// behind others.
fn register(
    node: &NodeContext,
    to: &FullJid,
    owner: BindIndex,
    in_flight: InFlightStanza,
    add: fn(&mut Stanzas, &FullJid, BindIndex, InFlightStanza) -> u64,
) -> Result<u64, Posted> {
    let mut pending = node.remote().pending.lock();
    let bytes = in_flight.stanza.to_bytes().len();
    match pending.wait_behind(to, Some(owner), bytes, || in_flight.clone()) {
        QueueResult::Nothing => {}
        QueueResult::Queued => return Err(Posted::Taken),
        QueueResult::Full => return Err(Posted::Congested),
    }
    let number = add(&mut pending, to, owner, in_flight);
    node.remote().update_targets(&pending);
    Ok(number)
}

/// Routes a stanza that was in the mailbox of the session `index` when the session ended, like a stanza that arrives now.
pub fn left_in_mailbox(
    node: &Arc<NodeContext>,
    index: BindIndex,
    shutdown: impl Future<Output = ()> + Send + 'static,
    stanza: Stanza,
) {
    let node = Arc::clone(node);
    match node.sessions.get(index).map(|session| returned(&node, &session, stanza.clone())) {
        Some(Posted::Congested) => handle_full_queue(&node, stanza),
        Some(_) => {}
        // Until the route is removed, the stanza would come back here.
        None => {
            let runtime = node.runtime.clone();
            runtime.spawn(async move {
                shutdown.await;
                drive(&node, vec![Effect::Route(stanza)]).await;
            });
        }
    }
}

/// Sends a stanza that was in the mailbox of the session `index` when the session moved. It follows the session to its new node,
/// and arrives before all later stanzas for the same address.
pub fn send_after(
    node: &Arc<NodeContext>,
    to: &FullJid,
    index: BindIndex,
    moved: impl Future<Output = ()> + Send + 'static,
    stanza: Stanza,
) {
    let in_flight = InFlightStanza { only: true, ..InFlightStanza::new(node, stanza.clone()) };
    if let Posted::Congested = queue_in_flight_until(node, to, index, in_flight, moved) {
        handle_full_queue(node, stanza);
    }
}

/// Handles a stanza that an ended or moved session has left behind, if the queue for its address is full.
fn handle_full_queue(node: &Arc<NodeContext>, stanza: Stanza) {
    let own = Arc::clone(node);
    let account = stanza.to().map(Jid::to_bare);
    if let Some(account) = account.filter(|account| message_entry::id_of(&stanza, account).is_some()) {
        // The message is in the store, or will be soon. A session reads it from there, in order.
        node.runtime.spawn(async move {
            if let Next::Wait(freed) = no_recipient(&own, &stanza, &account) {
                drive(&own, freed.await).await;
            }
        });
        return;
    }
    node.metrics.dropped(Dropped::Undeliverable);
    let effects = bounce::congested(node, &stanza);
    node.runtime.spawn(async move { drive(&own, effects).await });
}

/// The task that delivers a stanza to the session at `route`, whose address is `to`.
fn task(to: &FullJid, route: &Route, stanza: &Stanza, group: Option<Group>) -> ClusterTask {
    let (to, owner, xml) = (to.clone(), route.index, Bytes::from(stanza.to_standalone()));
    match group {
        None => DeliverStanza { to, owner, xml }.into(),
        Some(Group { number, here }) => DeliverCopy { to, owner, xml, number, here }.into(),
    }
}

/// Converts the reply to [`DeliverStanza`] or [`DeliverCopy`] into the result for the stanza.
fn outcome(reply: Result<TaskReply, LinkError>, route: Route) -> Outcome<Failure> {
    match reply {
        Ok(TaskReply::DeliverStanza(found) | TaskReply::DeliverCopy(found)) => match found {
            SessionFound::Done => Outcome::Done,
            SessionFound::Slowly => Outcome::Slowly,
            SessionFound::NoSession { applied } => {
                Outcome::Failed(Failure::NoSession { applied, asked: route.index })
            }
            SessionFound::Congested => Outcome::Failed(Failure::Congested),
        },
        Ok(_)
        | Err(
            LinkError::TooLarge(_)
            | LinkError::TooOld { .. }
            | LinkError::Wire(_)
            | LinkError::Refused(TaskRefusal::Unknown(_) | TaskRefusal::Malformed(_)),
        ) => Outcome::Failed(Failure::Never),
        Err(LinkError::Refused(TaskRefusal::StaleSender)) => Outcome::Failed(Failure::Stale),
        Err(_) => Outcome::Failed(Failure::Unsure(route)),
    }
}

/// Records the result of a stanza that was sent. If there are two results, the first one counts.
fn finish(
    node: &Arc<NodeContext>,
    to: &FullJid,
    number: u64,
    outcome: Outcome<Failure>,
    copies: Option<&Copies>,
) {
    let next = {
        let mut pending = node.remote().pending.lock();
        if !pending.is_out(to, number) {
            return;
        }
        let outcome = match (outcome, copies) {
            (outcome, None) => outcome,
            (Outcome::Failed(why), Some(copies)) if copies.failed() => Outcome::Failed(why),
            (Outcome::Failed(_), Some(_)) => Outcome::Done,
            (outcome, Some(_)) => outcome,
        };
        let next = pending.answered(to, number, outcome);
        node.remote().update_targets(&pending);
        next
    };
    if next.relieved {
        node.remote().relieved.notify_waiters();
    }
    if next.has_queued {
        node.runtime.spawn(reroute::reroute_held(Arc::clone(node), to.clone()));
    }
}
