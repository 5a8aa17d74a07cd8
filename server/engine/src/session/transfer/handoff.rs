//! Transfers sessions to other nodes when this node stops or has too many (XEP-0198 §5), and ends routes whose session was lost.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, info, warn};

use althing_cluster::link::LinkError;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::table::is_session;
use althing_cluster::routes::{BindIndex, NodeState};
use althing_cluster::task::GiveStream;
use althing_proto::jid::FullJid;
use althing_proto::stanza::{PresenceType, Stanza};
use althing_proto::stream::Framing;
use althing_proto::stream::error::StreamCondition;
use althing_storage::ListStreams;

use crate::core::context::NodeContext;
use crate::session::actor::Session;
use crate::session::distribution::{Class, Dealer, Distribution, PerClass, SessionShares, class_of};
use crate::session::ending;
use crate::session::handle::{EndReason, SessionHandle, Work};
use crate::session::outbox::{Attachment, Outbox};
use crate::session::pressure::Pressure;
use crate::session::transfer::handover::{Carried, HANDOVER_TIMEOUT, TransferredSession};

/// Maximum number of sessions that are transferred at the same time.
const MAX_CONCURRENT_TRANSFERS: usize = 128;

/// How long another node has to accept a session.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long all sessions together wait until the stanzas of their clients are handled and stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that can accept sessions, and its current incarnation.
pub type Target = (NodeId, Incarnation);

/// Transfers sessions to other nodes while this one stops.
pub struct Handoff {
    node: Arc<NodeContext>,
    targets: Vec<Target>,
    /// The targets that have a share of the sessions, each as often as its weight.
    rotation: Vec<Target>,
    /// They name the first choice for a session. Where they name none, `rotation` does.
    dealers: Mutex<PerClass<Dealer>>,
    turns: Arc<Semaphore>,
    next: AtomicUsize,
    /// No transfer starts after this time.
    until: Instant,
    /// Until this time, sessions wait for the store.
    stored: Instant,
}

impl Handoff {
    /// Transfers sessions of this node to the others that are up and do not stop. New transfers start within `start_timeout`.
    pub fn new(node: &Arc<NodeContext>, start_timeout: Duration) -> Self {
        let up = |peer: NodeId| match node.routes.node_state(peer) {
            Some(NodeState::Up(incarnation)) if peer != node.node_id => Some((peer, incarnation)),
            _ => None,
        };
        let stopping = node.routes.stopping_nodes();
        let staying = node.links.peers().into_iter().filter(|peer| !stopping.contains(peer));
        let targets: Vec<Target> = staying.filter_map(up).collect();

        let target_of = |peer: NodeId| targets.iter().copied().find(|(target, _)| *target == peer);
        let rotation = SessionShares::current(node).rotation().into_iter().filter_map(target_of).collect();

        // Idle sessions need no dealer: they follow their clients, which the load balancer spreads evenly.
        let distribution = Distribution::current(node);
        let dealers = PerClass {
            sleeping: distribution.dealer(Class::Sleeping),
            used: distribution.dealer(Class::Used),
            idle: Dealer::default(),
        };

        let turns = Arc::new(Semaphore::new(MAX_CONCURRENT_TRANSFERS));
        let now = Instant::now();
        let until = now + start_timeout;
        let stored = now + STORE_TIMEOUT;
        Handoff {
            node: Arc::clone(node),
            targets,
            rotation,
            dealers: Mutex::new(dealers),
            turns,
            next: AtomicUsize::new(0),
            until,
            stored,
        }
    }

    /// As [`give`](Self::give), but ends a session that cannot be transferred.
    pub async fn give_or_end(&self, session: &Arc<SessionHandle>) -> bool {
        let given = self.give(session).await;
        if !given {
            session.end(EndReason::Error(StreamCondition::SystemShutdown.into())).await;
        }
        given
    }

    /// Transfers a session. Returns `false` if it has to end here: its stream cannot be resumed, or there is no time left.
    pub async fn give(&self, session: &Arc<SessionHandle>) -> bool {
        // Sessions that have to end here neither take a permit nor wait for one.
        if self.targets.is_empty() || timeout_at(self.until, session.can_move()).await != Ok(true) {
            return false;
        }
        let turn = timeout_at(self.until, Arc::clone(&self.turns).acquire_owned()).await;
        let Ok(Ok(turn)) = turn else { return false };
        if Instant::now() >= self.until {
            return false;
        }
        let targets = self.choose_targets(session);
        let giving = give(Arc::clone(&self.node), Arc::clone(session), targets, self.stored);
        // The transfer is completed even if the caller stops waiting, so that no session is left in between.
        let given = tokio::spawn(async move {
            let given = giving.await;
            drop(turn);
            given
        });
        matches!(timeout_at(self.until + ACCEPT_TIMEOUT, given).await, Ok(Ok(true)))
    }

    /// The order in which `session` is offered to the targets.
    fn choose_targets(&self, session: &SessionHandle) -> Vec<Target> {
        let dealt = class_of(session, self.node.now()).and_then(|class| self.dealers.lock()[class].next());
        let number = self.next.fetch_add(1, Ordering::Relaxed);

        let mut targets = order_targets(&self.rotation, &self.targets, number);
        targets.sort_by_key(|(node, _)| Some(*node) != dealt);
        targets
    }
}

/// The order in which the session with this number is offered to `targets`. The first choices follow `rotation`. Nodes without a
/// share of the work come last, so they only get the sessions that all others refuse.
fn order_targets(rotation: &[Target], targets: &[Target], number: usize) -> Vec<Target> {
    let mut ordered = Vec::with_capacity(targets.len());
    for list in [rotation, targets] {
        let (earlier, later) = list.split_at(number.checked_rem(list.len()).unwrap_or(0));
        for target in later.iter().chain(earlier) {
            if !ordered.contains(target) {
                ordered.push(*target);
            }
        }
    }
    ordered
}

/// Whether disconnected sessions would survive a move to this node.
pub fn can_take_sleepers(node: &NodeContext) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let has_store = node.storage.ask(ListStreams { after: None, limit: 1 }).await.is_ok();
        has_store && !*node.stopping.borrow() && !node.sleepers().is_short_of_memory()
    })
}

/// Transfers a disconnected session for balance. If `to` is down or refuses it, it returns to this node. Returns whether it has left.
pub async fn move_sleeper(node: Arc<NodeContext>, session: Arc<SessionHandle>, to: Target) -> bool {
    // The transfer is completed even if the caller stops waiting, so that no session is left in between.
    let moved = tokio::spawn(async move {
        if !session.can_move().await {
            return false;
        }
        let (_given, closes) = oneshot::channel();
        let Ok(handed) = session.give_if_away(to, closes, Instant::now() + STORE_TIMEOUT).await else {
            return false;
        };
        let own = (node.node_id, node.links.incarnation());
        // After the timeout, the link no longer resends the session, so it has to outlast any pause of the target.
        place(&node, &session.jid, handed, to, vec![own].into_iter(), HANDOVER_TIMEOUT).await == Some(to)
    });
    moved.await.unwrap_or(false)
}

/// Transfers a connected session for balance if its stream is quiet, and then closes its connection. Returns whether it was closed.
pub async fn move_used(node: Arc<NodeContext>, session: Arc<SessionHandle>, to: Target) -> bool {
    // The transfer is completed even if the caller stops waiting, so that no session is left in between.
    let closed = tokio::spawn(async move {
        if !session.begin_rebalancing().await {
            return false;
        }
        let (given, closes) = oneshot::channel();
        let Ok(handed) = session.give(to, closes, Instant::now() + STORE_TIMEOUT).await else { return false };

        let own = (node.node_id, node.links.incarnation());
        place(&node, &session.jid, handed, to, vec![own].into_iter(), HANDOVER_TIMEOUT).await;
        // The connection may already be closed.
        let _ = given.send(());
        true
    });
    closed.await.unwrap_or(false)
}

async fn give(
    node: Arc<NodeContext>,
    session: Arc<SessionHandle>,
    targets: Vec<Target>,
    stored: Instant,
) -> bool {
    let mut targets = targets.into_iter();
    let Some(asked) = targets.next() else { return false };
    let (given, closes) = oneshot::channel();
    let handed = match session.give(asked, closes, stored).await {
        Ok(handed) => handed,
        Err(why) => {
            debug!(jid = %session.jid, reason = ?why, "session not transferred");
            return false;
        }
    };
    place(&node, &session.jid, handed, asked, targets, ACCEPT_TIMEOUT).await;
    // The old connection may already be closed.
    let _ = given.send(());
    true
}

/// Offers a session to `asked`, which its route names, and then to `targets`. Returns the node that has it; without one, it ends.
async fn place(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    mut handed: TransferredSession,
    mut asked: Target,
    mut targets: std::vec::IntoIter<Target>,
    time_limit: Duration,
) -> Option<Target> {
    // If `asked` was down, the route has stayed on this node.
    if let Some(route) = node.routes.locate(jid).filter(|route| route.index == handed.index) {
        asked = (route.node, route.incarnation);
    }

    let taken = loop {
        if send(node, jid, asked, &handed, time_limit).await {
            break true;
        }
        // A move to a node that has gone down in the meantime would fail.
        let is_up = |(peer, start): &Target| node.routes.node_state(*peer) == Some(NodeState::Up(*start));
        let Some(next) = targets.find(is_up) else { break false };
        match node.routes.move_to(jid, handed.index, next).await {
            Ok(index) => (handed.index, asked) = (index, next),
            Err(_) => break false,
        }
    };

    if !taken {
        lost(node, jid.clone(), handed).await;
    }
    taken.then_some(asked)
}

/// Returns `false` if the node has certainly not taken the session: it is stopping too, or cannot accept it.
async fn send(
    node: &NodeContext,
    jid: &FullJid,
    to: Target,
    handed: &TransferredSession,
    time_limit: Duration,
) -> bool {
    let bytes = match handed.encode() {
        Ok(bytes) => bytes,
        Err(error) => {
            warn!(%jid, %error, "cannot encode a session for transfer to another node");
            return false;
        }
    };

    let sent = u32::try_from(handed.sent).unwrap_or(u32::MAX);
    let task = GiveStream { jid: jid.clone(), owner: handed.index, sent, session: bytes };
    match node.links.request(to.0, task, time_limit).await {
        Ok(true) => true,
        Err(error @ (LinkError::Deadline | LinkError::Disconnected)) => {
            info!(
                %jid, member = node.links.name(to.0), %error,
                "session transfer not confirmed by the other node"
            );
            // The other node may have the session. If not, it finds the route without a session and ends it ([`Orphans`]).
            true
        }
        Err(error) => {
            info!(%jid, member = node.links.name(to.0), %error, "session transfer failed");
            false
        }
        Ok(_) => false,
    }
}

/// Ends a session that no other node has accepted. It is first restored here, without a connection.
pub(super) async fn lost(node: &Arc<NodeContext>, jid: FullJid, handed: TransferredSession) {
    warn!(%jid, "no other node accepted a session: the client must start a new session");
    let own = Arc::clone(node);
    let ended = on_an_arbiter(node, move || async move {
        let outbox = outbox(&own);
        let session = Session::resume(&own, jid, handed, &outbox, None);
        outbox.detach(Bytes::new());
        end_at_once(&own, session, EndReason::Error(StreamCondition::SystemShutdown.into())).await;
    });
    ended.await;
}

/// Ends a session that was started only for this purpose.
pub(crate) async fn end_at_once(node: &NodeContext, session: Arc<SessionHandle>, why: EndReason) {
    node.sessions.insert(Arc::clone(&session));
    // The answer shows that the session has loaded the account's data.
    let _ = session.advance(Work::default()).await;
    session.end(why).await;
}

/// Runs a future on an arbiter for sessions, and waits until it is complete. Returns `false` if it was not completed.
pub(crate) async fn on_an_arbiter<F: Future<Output = ()> + 'static>(
    node: &NodeContext,
    run: impl FnOnce() -> F + Send + 'static,
) -> bool {
    let (finished, done) = oneshot::channel();
    // A session stays on its thread, so those that arrive together must not all get the one with the fewest connections.
    let key = node.random::<2>().map_or(0, u16::from_le_bytes);
    let spawned = node.workers.get().is_some_and(|workers| {
        workers.spawn_by_key(usize::from(key), move || {
            actix_rt::spawn(async move {
                run().await;
                // The caller may have stopped waiting.
                let _ = finished.send(());
            });
        })
    });
    spawned && done.await.is_ok()
}

/// Creates an outbox for a session without a connection.
pub(crate) fn outbox(node: &NodeContext) -> Rc<Outbox> {
    let pressure = Arc::new(Pressure::new(node.bounds.mailbox_bytes.clone()));
    let waiting = node.metrics.presence_waiting();
    Rc::new(Outbox::new(node.bounds.outbox_bytes.clone(), pressure, Framing::Tcp, waiting))
}

/// Accepts a session from another node. It waits here until its client resumes it. Returns `false` if this is not possible.
pub async fn take(node: &Arc<NodeContext>, task: GiveStream) -> bool {
    if *node.stopping.borrow() || !node.lease.holds() {
        return false;
    }
    let mut handed = match TransferredSession::decode(&task.session) {
        Ok(handed) => handed,
        Err(error) => {
            warn!(jid = %task.jid, %error, "cannot decode a transferred session: it is refused");
            return false;
        }
    };
    handed.index = task.owner;
    handed.sent = usize::try_from(task.sent).unwrap_or(usize::MAX);
    let own = Arc::clone(node);
    let jid = task.jid;
    let started = on_an_arbiter(node, move || async move { wait(&own, jid, handed).await });
    // A session that waits for the store is taken too.
    timeout(ACCEPT_TIMEOUT, started).await.unwrap_or(true)
}

/// Starts the session without a connection.
async fn wait(node: &Arc<NodeContext>, jid: FullJid, handed: TransferredSession) {
    let outbox = outbox(node);
    // A client must not attach before the `detach` below.
    let _attachment = Attachment::new(&outbox);
    debug!(%jid, member = node.links.name(handed.from), "session received from another node");
    let session = Session::resume(node, jid, handed, &outbox, None);
    outbox.detach(Bytes::new());
    register(node, &session).await;
    if !session.detach().await {
        debug!(jid = %session.jid, "a session received from another node has already ended");
    }
}

/// Registers a session that has moved here, and waits until it has loaded its data or ended. A later bind, or the stop of this node,
/// may have looked for it too early. In the second case it moves on, which is common when several nodes drain together.
pub(super) async fn register(node: &Arc<NodeContext>, session: &Arc<SessionHandle>) {
    node.sessions.insert(Arc::clone(session));
    if let Some(reason) = ending::without_route(node, session) {
        return session.end(reason).await;
    }
    let is_late = *node.stopping.borrow();
    let _ = session.advance(Work::default()).await;
    if is_late {
        let handoff = Handoff::new(node, ACCEPT_TIMEOUT);
        let session = Arc::clone(session);
        actix_rt::spawn(async move { handoff.give_or_end(&session).await });
    }
}

/// Routes that had no session at the last check.
#[derive(Debug, Default)]
pub struct Orphans(HashMap<BindIndex, FullJid>);

/// Checks regularly for routes without a session, and ends them. Never returns.
pub async fn watch(node: Arc<NodeContext>) {
    let mut orphans = Orphans::default();
    loop {
        // Longer than it can take until a transferred session follows its route.
        tokio::time::sleep(HANDOVER_TIMEOUT + Duration::from_secs(2)).await;
        if node.lease.holds() {
            orphans.check(&node).await;
        }
    }
}

impl Orphans {
    /// Ends routes that had no session at the last check and still have none.
    pub async fn check(&mut self, node: &Arc<NodeContext>) {
        let own = node.links.incarnation();
        if node.routes.node_state(node.node_id) != Some(NodeState::Up(own)) {
            return;
        }
        let searched = Arc::clone(node);
        // The search reads all routes of the node. It fails only if the node stops.
        let Ok(found) = spawn_blocking(move || find_orphans(&searched, own)).await else { return };
        let before = std::mem::replace(&mut self.0, found);
        for (index, jid) in before {
            if self.0.remove(&index).is_some() {
                end(node, jid, index).await;
            }
        }
    }
}

fn find_orphans(node: &NodeContext, own: Incarnation) -> HashMap<BindIndex, FullJid> {
    let table = node.routes.table();
    let routes =
        table.routes_on(node.node_id).filter(|(jid, route)| route.incarnation == own && is_session(jid));
    let mut routes: Vec<_> = routes.map(|(jid, route)| (route.index, jid)).collect();
    // In this order, each look-up finds most of its way in the processor's cache.
    routes.sort_unstable_by_key(|(index, _)| *index);
    routes.retain(|(index, _)| !node.sessions.contains(*index));
    routes.into_iter().map(|(index, jid)| (index, jid.clone())).collect()
}

async fn end(node: &Arc<NodeContext>, jid: FullJid, index: BindIndex) {
    let Some(route) = node.routes.locate(&jid).filter(|route| route.index == index) else { return };
    warn!(%jid, "a route has no session: removing the route and marking the resource offline");
    let own = Arc::clone(node);
    on_an_arbiter(node, move || async move {
        let presence = route.priority.map(|_| available(&jid));
        let carried = Carried { said: presence.clone(), presence, ..Carried::default() };
        let outbox = outbox(&own);
        let session = Session::of_lost(&own, (jid, index), carried, &outbox);
        outbox.detach(Bytes::new());
        end_at_once(&own, session, EndReason::ClientGone).await;
    })
    .await;
}

/// An available presence, as the contacts may have it from the lost session.
fn available(jid: &FullJid) -> Bytes {
    Stanza::presence(PresenceType::Available, jid.clone(), None).to_standalone().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(numbers: &[u64]) -> Vec<Target> {
        numbers.iter().map(|number| (NodeId::new(*number), Incarnation(1))).collect()
    }

    #[test]
    fn sessions_are_offered_by_share_and_to_nodes_without_a_share_last() {
        let all = targets(&[1, 2, 3]);
        let order = |number| order_targets(&targets(&[2, 3, 3]), &all, number);
        assert_eq!(
            [0, 1, 2, 3].map(order),
            [[2, 3, 1], [3, 2, 1], [3, 2, 1], [2, 3, 1]].map(|it| targets(&it))
        );
    }

    #[test]
    fn sessions_are_spread_evenly_if_no_target_has_a_share() {
        let all = targets(&[1, 2]);
        assert_eq!(
            [0, 1].map(|number| order_targets(&[], &all, number)),
            [targets(&[1, 2]), targets(&[2, 1])]
        );
    }
}
