//! Routes stanzas to components. A component has a domain of its own and one or several connections, on any node.
//!
//! The router checks for a local domain first, then for a component, then for another server. No modules run for a stanza to a
//! component: the component decides about it, as another server would. Each sender belongs to a lane, and each lane to one
//! connection (`server/engine/src/routing/components/balance.rs`). If this connection is on this node, the stanza goes into its inbox.
//! Otherwise a task takes it to the connection's node, in order for each lane.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use althing_base::metrics::{Delivery, Dropped};
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{DeliverStanza, SessionFound};
use althing_proto::jid::FullJid;
use althing_proto::stanza::{Kind, Stanza};

use super::ComponentHandle;
use super::balance::{lane_for, lane_named};
use crate::core::context::NodeContext;
use crate::routing::receivers::Receiver;
use crate::session::handle::Refused;
use crate::session::pressure::MAX_SENDER_DELAY;

/// The timeout for a connection that is in the route table but not registered on this node yet, as for sessions.
const CONNECTION_START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a task waits until the unhandled stanzas of an ended connection are on their way to others.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause for a congested connection on another node. Only the response to the next stanza tells whether it has caught up.
const CONGESTION_PAUSE: Duration = Duration::from_millis(50);

/// Finds the connection for `stanza`, with the address of the sender's lane. `None` if no component is attached for its domain.
pub fn find(node: &NodeContext, stanza: &Stanza) -> Option<Receiver> {
    let domain = node.components().domain(node.routes.as_ref(), stanza.to()?.domain())?;
    let lane = lane_for(stanza);
    let route = node.components().connection(node.routes.as_ref(), &domain, lane)?;
    Some(Receiver { jid: domain.lane(lane).clone(), route })
}

/// Pauses briefly if `stanza` is for a component that is not keeping up.
pub async fn brake(node: &NodeContext, stanza: &Stanza) {
    let Some(Receiver { jid, route }) = find(node, stanza) else { return };
    if let Some(handle) = node.components().get(route.index) {
        if handle.inbox.is_congested() {
            handle.inbox.brake().await;
        }
    } else if node.routing().transit.is_crowded(&jid) {
        node.routing().transit.wait_for_space(&jid, MAX_SENDER_DELAY).await;
    } else if node.routing().slow.pace(&jid, Instant::now()).is_some() {
        sleep(CONGESTION_PAUSE).await;
    }
}

/// The owner of an address that is used between nodes: a session owns its full JID, a component's connection its lanes.
pub fn owner(node: &NodeContext, to: &FullJid) -> Option<Route> {
    let Some(lane) = lane_named(to) else { return node.routes.locate(to) };
    let domain = node.components().domain(node.routes.as_ref(), to.domain())?;
    node.components().connection(node.routes.as_ref(), &domain, lane)
}

/// Puts a stanza into the inbox. If the inbox is full, presence is dropped and counts as accepted.
pub(in crate::routing) fn put(
    node: &NodeContext,
    handle: &ComponentHandle,
    lane: u8,
    stanza: &Stanza,
) -> Result<(), Refused> {
    match handle.put(lane, stanza.clone()) {
        Ok(()) => node.metrics.delivery(Delivery::Delivered),
        Err(Refused::Full) => {
            node.metrics.component_inbox_full();
            if !matches!(stanza.kind(), Kind::Presence(_)) {
                return Err(Refused::Full);
            }
            node.metrics.dropped(Dropped::InboxFull);
        }
        Err(refused) => return Err(refused),
    }
    Ok(())
}

/// Handles a task from another node with a stanza for a component of this node.
pub async fn deliver_task(node: &Arc<NodeContext>, task: &DeliverStanza, stanza: &Stanza) -> SessionFound {
    let no_session = || SessionFound::NoSession { applied: node.routes.applied() };
    let lane = lane_named(&task.to);
    let handle = wait_for_connection(node, &task.to, task.owner).await;
    let handle = handle.filter(|handle| handle.domain() == task.to.domain().as_str());
    let (Some(lane), Some(handle)) = (lane, handle) else {
        node.routing().transit.wait_until_unblocked(&task.to, REROUTE_TIMEOUT).await;
        return no_session();
    };
    match put(node, &handle, lane, stanza) {
        Ok(()) if handle.inbox.is_congested() => SessionFound::Slowly,
        Ok(()) => SessionFound::Done,
        Err(Refused::Full) => SessionFound::Congested,
        Err(Refused::Ending | Refused::Gone) => {
            // Earlier stanzas of the sender, which the connection has not handled, must reach another connection first.
            handle.detached().await;
            node.routing().transit.wait_until_unblocked(&task.to, REROUTE_TIMEOUT).await;
            no_session()
        }
    }
}

/// The connection with the bind index `index` that serves the lane `to`. Waits for a connection that is not registered yet.
pub(crate) async fn wait_for_connection(
    node: &NodeContext,
    to: &FullJid,
    index: BindIndex,
) -> Option<Arc<ComponentHandle>> {
    if let Some(handle) = node.components().get(index) {
        return Some(handle);
    }
    owner(node, to).filter(|route| route.index == index)?;
    timeout(CONNECTION_START_TIMEOUT, node.components().added(index)).await.ok()
}
