//! Routes the undelivered and queued stanzas of a held target again, one by one.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::timeout;
use tracing::{debug, error};

use althing_cluster::routes::{BindIndex, NodeState};
use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;

use super::arrivals::Group;
use super::pending::Outcome;
use super::{Copy, Failure, InFlightStanza, outcome, task};
use crate::core::context::NodeContext;
use crate::core::message_entry;
use crate::core::session_handle::OtherReceivers;
use crate::core::wait;
use crate::metrics::Dropped;
use crate::routing::components::balance::lane_named;
use crate::routing::{bounce, deliver, drive, router, to_component, waiting_messages};

/// How long a stanza waits until this node's route table has caught up with that of the other node.
const CATCH_UP: Duration = Duration::from_secs(10);

/// How long a stanza waits until the route of an ending or moving session has changed. A change of the route table can take this
/// long while nodes are being lost.
const ROUTE_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a stanza with an unknown result waits until its route changes or its node is declared down. Both take less time.
const UNKNOWN_RESULT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a stanza that other nodes refuse, because this node was declared down, waits until this node has a lease again.
const LEASE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a repeated attempt waits for its answer.
const RETRY_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a stanza may follow a session that moves.
const MAX_MOVES: usize = 8;

/// After this many failed attempts, a stanza returns to its sender.
const MAX_TRIES: u8 = 3;

/// Processes the undelivered and queued stanzas of a held target, one by one.
pub(crate) async fn reroute_held(node: Arc<NodeContext>, to: FullJid) {
    loop {
        let next = {
            let mut pending = node.remote().pending.lock();
            let next = pending.next(&to);
            node.remote().update_targets(&pending);
            next
        };
        let Some((in_flight, failure)) = next else {
            node.remote().relieved.notify_waiters();
            return;
        };
        // A panic must not hold the target forever.
        let rerouted = AssertUnwindSafe(reroute(&node, &to, in_flight, failure)).catch_unwind().await;
        if rerouted.is_err() {
            error!(%to, "a stanza could not be routed anew: it is dropped");
            node.metrics.dropped(Dropped::Undeliverable);
        }
    }
}

/// Routes a stanza again, and waits for the result, so that the next stanza does not overtake it.
async fn reroute(
    node: &Arc<NodeContext>,
    to: &FullJid,
    in_flight: InFlightStanza,
    mut failure: Option<Failure>,
) {
    let InFlightStanza { stanza, mut tries, copies, only, losses } = in_flight;
    let is_over = || node.lease.losses() != losses;
    if is_over() {
        return abandon(node, to, stanza).await;
    }
    if only {
        if let Some(why) = failure {
            wait_for_newer_route(node, to, why).await;
            if is_over() {
                return abandon(node, to, stanza).await;
            }
        }
        if let Some(route) = to_component::owner(node, to).filter(|route| route.node == node.node_id) {
            // The session may not have started yet.
            let _ = deliver::wait_for_session(node, to, route.index).await;
        }
        if !deliver_once(node, to, &stanza, None).await {
            node.metrics.dropped(Dropped::SessionGone);
        }
        return;
    }
    if let (Some(copies), None) = (copies, failure) {
        return reroute_copy(node, to, stanza, copies).await;
    }
    if failure.is_none() && tries + 1 >= MAX_TRIES {
        // The rule for an absent resource has selected this session. Routing the stanza again would enter this queue again.
        if !deliver_once(node, to, &stanza, None).await {
            give_up(node, to, stanza).await;
        }
        return;
    }
    // Whether the session in the route table was tried and does not exist. Then the rule for an absent resource applies. This
    // rule may select the same address, and the stanza would be queued behind later ones. So it must not apply in any other case.
    let (mut absent, mut moves) = (false, 0);
    loop {
        if let Some(why) = failure.take() {
            debug!(stop = "delivery.remote", %to, tries, reason = ?why, "not delivered");
            wait_for_newer_route(node, to, why).await;
            if is_over() {
                return abandon(node, to, stanza).await;
            }
            moves += usize::from(has_moved(node, to, why));
            if !has_moved(node, to, why) || moves > MAX_MOVES {
                tries += 1;
                absent = tries > 1 && matches!(why, Failure::NoSession { .. }) && lane_named(to).is_none();
            }
            if why == Failure::Congested {
                return drive(node, bounce::congested(node, &stanza)).await;
            }
            if why == Failure::Never || tries >= MAX_TRIES {
                return give_up(node, to, stanza).await;
            }
        }
        let direct = if absent { None } else { router::only_remote(node, &stanza) };
        let Some((jid, route)) = direct else {
            let here = to_component::owner(node, to).filter(|route| !absent && route.node == node.node_id);
            if let Some(route) = here {
                // Only one attempt follows. If the session has not started yet, wait for its start.
                if lane_named(to).is_some() {
                    let _ = to_component::soon(node, to, route.index).await;
                } else {
                    let _ = deliver::wait_for_session(node, to, route.index).await;
                }
            }
            let effects = router::reroute(node, stanza, if absent { tries } else { 1 });
            return drive(node, effects.await).await;
        };
        let task = task(&jid, &route, &stanza, None);
        match outcome(node.links.ask(route.node, task, RETRY_ANSWER_TIMEOUT).await, route) {
            Outcome::Done | Outcome::Slowly => return,
            Outcome::Failed(why) => failure = Some(why),
        }
    }
}

/// Ends the attempts for a stanza because the node has lost its lease since the stanza was sent. The session of the sender has
/// ended. Its client continues on another node and is told there which stanzas were handled. A message in the store is delivered
/// from there, in order. Other stanzas are dropped.
async fn abandon(node: &Arc<NodeContext>, to: &FullJid, stanza: Stanza) {
    let account = to.to_bare();
    let stored = message_entry::id_of(&stanza, &account).filter(|_| lane_named(to).is_none());
    let Some(id) = stored else { return node.metrics.dropped(Dropped::SessionGone) };
    // Until this node has a lease again, other nodes accept nothing from it.
    if timeout(LEASE_TIMEOUT, node.lease.held()).await.is_ok() {
        waiting_messages::free(node, &account, id).await;
    }
}

/// Ends the attempts for a stanza: it stays in the store for the next session, or returns to its sender.
async fn give_up(node: &Arc<NodeContext>, to: &FullJid, stanza: Stanza) {
    let effects = match lane_named(to) {
        Some(_) => bounce::unavailable(node, &stanza),
        None => waiting_messages::no_recipient(node, &stanza, &to.to_bare()).into(),
    };
    drive(node, effects).await;
}

/// Delivers one of several copies, which had to wait, to its own session, on whichever node this is now.
async fn reroute_copy(node: &Arc<NodeContext>, to: &FullJid, stanza: Stanza, copy: Copy) {
    let arrived = deliver_once(node, to, &stanza, Some(&copy)).await;
    if !arrived && copy.copies.failed() {
        let effects = router::reroute(node, stanza, MAX_TRIES - 1);
        drive(node, effects.await).await;
    }
}

/// Tries once to deliver a stanza to one session, on whichever node this is now.
async fn deliver_once(node: &Arc<NodeContext>, to: &FullJid, stanza: &Stanza, copy: Option<&Copy>) -> bool {
    match to_component::owner(node, to) {
        Some(route) if route.node == node.node_id => {
            if let Some(lane) = lane_named(to) {
                return to_component::put_here(node, route.index, lane, stanza);
            }
            let session = node.sessions.get(route.index);
            // Without other copies, it is dropped if the session closes: rerouting would enter this queue again.
            let share =
                copy.map_or(OtherReceivers::Broadcast, |copy| OtherReceivers::Copy(Arc::clone(&copy.copies)));
            session.is_some_and(|session| deliver::deliver_to(node, &session, stanza.clone(), share).is_ok())
        }
        Some(route) => {
            let group = copy.map(|copy| Group { here: 0, ..copy.group });
            let reply =
                node.links.ask(route.node, task(to, &route, stanza, group), RETRY_ANSWER_TIMEOUT).await;
            !matches!(outcome(reply, route), Outcome::Failed(_))
        }
        None => false,
    }
}

/// Waits until this node's route table may contain more about `to` than when the stanza was sent.
async fn wait_for_newer_route(node: &NodeContext, to: &FullJid, why: Failure) {
    let is_gone = |session: BindIndex| to_component::owner(node, to).is_none_or(|now| now.index != session);
    match why {
        Failure::Never | Failure::Congested => {}
        Failure::NoSession { applied, asked } => {
            if !matches!(timeout(CATCH_UP, node.routes.wait_for(applied)).await, Ok(true)) {
                debug!(%to, applied, "the route table does not catch up");
            }
            // If the address were looked up earlier, the same session would be tried again in vain. Then other sessions would get
            // the stanza.
            if lane_named(to).is_none() {
                let _ =
                    timeout(ROUTE_CHANGE_TIMEOUT, wait::until_routes(&*node.routes, || is_gone(asked))).await;
            }
        }
        Failure::Stale => {
            // After the timeout, the stanza is tried again nevertheless.
            let _ = timeout(LEASE_TIMEOUT, node.lease.held()).await;
        }
        Failure::Unsure(route) => {
            let is_down = || node.routes.node_state(route.node) != Some(NodeState::Up(route.incarnation));
            let known = wait::until_routes(&*node.routes, || is_down() || is_gone(route.index));
            // After the timeout, the stanza is tried again nevertheless.
            let _ = timeout(UNKNOWN_RESULT_TIMEOUT, known).await;
        }
    }
}

/// Whether the session that was not found continues under another bind index.
fn has_moved(node: &NodeContext, to: &FullJid, why: Failure) -> bool {
    match why {
        Failure::NoSession { asked, .. } => {
            to_component::owner(node, to).is_some_and(|now| now.index != asked) && lane_named(to).is_none()
        }
        _ => false,
    }
}
