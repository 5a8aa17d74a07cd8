//! Routes stanzas to components. A component has a domain of its own and one or several connections, on any node.
//!
//! The router checks for a local domain first, then for a component, then for another server. No modules run for a stanza to a
//! component: the component decides about it, as another server would. Each sender belongs to a lane, and each lane to one
//! connection (`server/src/routing/components/balance.rs`). If this connection is on this node, the stanza goes into its inbox.
//! Otherwise a task takes it to the connection's node, in order for each lane.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tracing::debug;

use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{DeliverStanza, SessionFound};
use althing_proto::jid::FullJid;
use althing_proto::stanza::{Kind, Stanza};

use super::components::balance::{Domain, lane_named, lane_of};
use super::components::{ComponentHandle, QueuedStanza, Refused, attach};
use super::remote;
use super::remote::{InFlightStanza, Posted};
use crate::core::context::NodeContext;
use crate::metrics::{Delivery, Dropped};

/// The timeout for a connection that is in the route table but not registered on this node yet, as for sessions.
const ON_ITS_WAY: Duration = Duration::from_secs(5);

/// How long a task waits until the unhandled stanzas of an ended connection are on their way to others.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection that a stanza for a component goes to.
#[derive(Debug, Clone)]
pub struct ComponentTarget {
    /// The domain.
    pub domain: Arc<Domain>,
    /// The lane of the sender.
    pub lane: u8,
    /// The connection that serves the lane.
    pub route: Route,
}

impl ComponentTarget {
    /// The address of the lane. Stanzas for the same address are kept in order.
    #[must_use]
    pub fn address(&self) -> &FullJid {
        self.domain.lane(self.lane)
    }
}

/// Finds the connection for `stanza`. `None` if no component is attached for its domain.
#[must_use]
pub fn find(node: &NodeContext, stanza: &Stanza) -> Option<ComponentTarget> {
    let domain = node.components().domain(node.routes.as_ref(), stanza.to()?.domain())?;
    let lane = lane_of(stanza.from());
    let route = node.components().connection(node.routes.as_ref(), &domain, lane)?;
    Some(ComponentTarget { domain, lane, route })
}

/// The owner of an address that is used between nodes: a session owns its full JID, a component's connection its lanes.
#[must_use]
pub fn owner(node: &NodeContext, to: &FullJid) -> Option<Route> {
    let Some(lane) = lane_named(to) else { return node.routes.locate(to) };
    let domain = node.components().domain(node.routes.as_ref(), to.domain())?;
    node.components().connection(node.routes.as_ref(), &domain, lane)
}

/// The result of giving a stanza to a component.
pub(crate) enum GiveResult {
    /// The stanza was delivered or is on its way. Presence for a full inbox is dropped and has this result too.
    Taken,
    /// As `Taken`, but the client that has sent the stanza waits for this future.
    Braked(BoxFuture<'static, ()>),
    /// Too many stanzas wait for the component.
    Congested,
    /// The stanza cannot be delivered.
    Impossible,
    /// The connection is about to end. The stanza has to be routed again after this future.
    Ending(BoxFuture<'static, ()>),
}

impl From<Posted> for GiveResult {
    fn from(posted: Posted) -> Self {
        match posted {
            Posted::Taken => GiveResult::Taken,
            Posted::Braked(pause) => GiveResult::Braked(pause),
            Posted::Congested => GiveResult::Congested,
            Posted::Impossible => GiveResult::Impossible,
        }
    }
}

/// Gives a stanza to the connection at `target`. `tries` is the number of failed attempts.
pub(crate) fn give(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    target: &ComponentTarget,
    tries: u8,
) -> GiveResult {
    debug!(stop = "router.component", to = %target.address());
    let (address, route) = (target.address(), &target.route);
    if route.node != node.node_id {
        let in_flight = InFlightStanza { tries, ..InFlightStanza::new(node, stanza.clone()) };
        return remote::post(node, address, route, in_flight).into();
    }
    let Some(handle) = node.components().get(route.index) else {
        if tries > 0 {
            return GiveResult::Impossible;
        }
        // The route table contains a connection shortly before it is registered on this node.
        let (own, index, to) = (Arc::clone(node), route.index, address.clone());
        let here = async move { drop(soon(&own, &to, index).await) };
        return remote::queue_until(node, address, route.index, stanza.clone(), here).into();
    };
    match put(node, &handle, target.lane, stanza) {
        Ok(()) if handle.inbox.is_congested() => {
            GiveResult::Braked(Box::pin(async move { handle.inbox.brake().await }))
        }
        Ok(()) => GiveResult::Taken,
        Err(Refused::Full) => GiveResult::Congested,
        Err(Refused::Ending) if tries > 0 => {
            GiveResult::Ending(Box::pin(async move { handle.detached().await }))
        }
        Err(Refused::Ending) => {
            attach::give_back(node, &handle, QueuedStanza { lane: target.lane, stanza: stanza.clone() })
                .into()
        }
    }
}

/// Puts a stanza into the inbox. If the inbox is full, presence is dropped and counts as accepted.
fn put(node: &NodeContext, handle: &ComponentHandle, lane: u8, stanza: &Stanza) -> Result<(), Refused> {
    match handle.put(lane, stanza.clone()) {
        Ok(()) => node.metrics.delivery(Delivery::Delivered),
        Err(Refused::Full) => {
            node.metrics.component_inbox_full();
            if !matches!(stanza.kind(), Kind::Presence(_)) {
                return Err(Refused::Full);
            }
            node.metrics.dropped(Dropped::InboxFull);
        }
        Err(Refused::Ending) => return Err(Refused::Ending),
    }
    Ok(())
}

/// Handles a task from another node with a stanza for a component of this node.
pub async fn deliver_task(node: &Arc<NodeContext>, task: &DeliverStanza, stanza: &Stanza) -> SessionFound {
    let no_session = || SessionFound::NoSession { applied: node.routes.applied() };
    let (lane, handle) = (lane_named(&task.to), soon(node, &task.to, task.owner).await);
    let handle = handle.filter(|handle| handle.domain() == task.to.domain().as_str());
    let (Some(lane), Some(handle)) = (lane, handle) else {
        node.remote().wait_until_released(&task.to, REROUTE_TIMEOUT).await;
        return no_session();
    };
    match put(node, &handle, lane, stanza) {
        Ok(()) if handle.inbox.is_congested() => SessionFound::Slowly,
        Ok(()) => SessionFound::Done,
        Err(Refused::Full) => SessionFound::Congested,
        Err(Refused::Ending) => {
            // Earlier stanzas of the sender, which the connection has not handled, must reach another connection first.
            handle.detached().await;
            node.remote().wait_until_released(&task.to, REROUTE_TIMEOUT).await;
            no_session()
        }
    }
}

/// The connection with the bind index `index` that serves the lane `to`. Waits for a connection that is not registered yet.
pub async fn soon(node: &NodeContext, to: &FullJid, index: BindIndex) -> Option<Arc<ComponentHandle>> {
    if let Some(handle) = node.components().get(index) {
        return Some(handle);
    }
    owner(node, to).filter(|route| route.index == index)?;
    timeout(ON_ITS_WAY, node.components().added(index)).await.ok()
}

/// Tries once to give a stanza to the connection with the bind index `index`. Returns `false` if it was not accepted.
pub fn put_here(node: &NodeContext, index: BindIndex, lane: u8, stanza: &Stanza) -> bool {
    node.components().get(index).is_some_and(|handle| put(node, &handle, lane, stanza).is_ok())
}
