//! Adds a component to the route table and removes it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::{debug, info};

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_cluster::lease::LeaseState;
use althing_cluster::routes::Route;
use althing_proto::stream::error::{StreamCondition, StreamError};

use super::balance::Domain;
use super::registry::{ComponentStart, Origin};
use super::{ComponentHandle, Ending, Inbox, QueuedStanza};
use crate::core::context::NodeContext;
use crate::core::why::{Event, Reason};
use crate::routing::nodes::transit;

/// The number of random bytes in the address of a connection, so that no two connections of a domain have the same address.
const ADDRESS_BYTES: usize = 12;

/// How long the unhandled stanzas of a component may take to be on their way to others. After that, its route is removed anyway.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new component waits until the node has a lease.
const LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Attaches a component of `domain` to this node. From now on its inbox receives stanzas, and the caller has to run it.
///
/// # Errors
/// The stream error for the component: `conflict` if it is `exclusive` and another connection exists, otherwise the reason why
/// the server cannot attach it.
pub async fn attach(
    node: &Arc<NodeContext>,
    domain: &str,
    exclusive: bool,
    origin: Origin,
) -> Result<Arc<ComponentHandle>, StreamError> {
    let internal = || StreamError::from(StreamCondition::InternalServerError);
    let domain = node.components().remember(Arc::new(Domain::new(domain).ok_or_else(internal)?));
    let address = HEXLOWER.encode(&node.random::<ADDRESS_BYTES>().ok_or_else(internal)?);
    let jid = domain.bare().with_resource_str(&address).map_err(|_| internal())?;

    if !node.lease.holds() && !matches!(timeout(LEASE_TIMEOUT, node.lease.serving()).await, Ok(true)) {
        return Err(cut_off());
    }
    let losses = node.lease.losses();
    let bound = node.routes.bind(&jid).await.map_err(|error| {
        info!(%jid, %error, "component not attached");
        internal()
    })?;

    let inbox = {
        let config = node.config();
        let limits = &config.components;
        Inbox::new(limits.inbox_stanzas, limits.inbox_bytes)
    };
    let start = ComponentStart { jid, index: bound.index, losses, since: node.now() };
    let handle = Arc::new(ComponentHandle::new(start, Arc::clone(&domain), origin, inbox));
    node.components().insert(Arc::clone(&handle));
    node.metrics.component_attached();

    // The log orders the binds: if several connections attach at the same time, all nodes agree which one is the first.
    let mut has_earlier = false;
    node.routes
        .visit_account(domain.bare(), &mut |_, route: &Route| has_earlier |= route.index < bound.index);
    let refusal = if exclusive && has_earlier {
        let text = "this component is already connected, and is configured as exclusive";
        Some(StreamError::new(StreamCondition::Conflict, text))
    } else if *node.stopping.borrow() {
        Some(StreamCondition::SystemShutdown.into())
    } else if node.lease.state() == LeaseState::Lost {
        Some(cut_off())
    } else {
        None
    };

    match refusal {
        Some(error) => {
            detach(node, &handle, VecDeque::new()).await;
            Err(error)
        }
        None => {
            info!(jid = %handle.jid, peer = handle.peer.map(tracing::field::display), "component attached");
            Ok(handle)
        }
    }
}

/// Removes a component from the route table. Its unhandled stanzas are first routed again in order, beginning with `undelivered`,
/// and new ones for it wait behind them. Only then is the route removed. So if another node no longer sees the connection, the
/// earlier stanzas of its senders are already with another one. Idempotent.
pub async fn detach(
    node: &Arc<NodeContext>,
    handle: &Arc<ComponentHandle>,
    undelivered: VecDeque<QueuedStanza>,
) {
    let has_lost_lease = node.lease.losses() != handle.losses;
    let mut lanes = BTreeSet::new();
    handle.inbox.close(undelivered, |item| {
        if has_lost_lease {
            // After a node has lost its lease, it must not deliver these stanzas, now or later.
            node.record(Event::stanza(Reason::HeldByLostNode, &item.stanza).counted(Dropped::SessionGone));
        } else {
            lanes.insert(item.lane);
            transit::take_back(
                node,
                handle.lanes().lane(item.lane),
                handle.index,
                item.stanza,
                OtherReceivers::Alone,
            );
        }
    });

    if node.components().get(handle.index).is_none() {
        return;
    }

    let released = lanes
        .iter()
        .map(|lane| node.routing().transit.wait_until_unblocked(handle.lanes().lane(*lane), REROUTE_TIMEOUT));
    join_all(released).await;
    if !has_lost_lease && let Err(error) = node.routes.unbind(&handle.jid, handle.index).await {
        debug!(jid = %handle.jid, %error, "cannot remove the component's route");
    }

    node.components().remove(handle.index);
    node.metrics.component_detached();
    handle.set_detached();
    info!(jid = %handle.jid, "component detached");
}

/// The stream error for components of a node that is cut off from the cluster.
pub fn cut_off() -> StreamError {
    let text = "this node has lost contact with its cluster: connect to another node";
    StreamError::new(StreamCondition::SystemShutdown, text)
}

/// Ends the components of this node that were attached before the lease was lost for the `losses`-th time.
pub(crate) fn end_lost(node: &NodeContext, losses: u64) {
    for handle in node.components().all().into_iter().filter(|handle| handle.losses < losses) {
        handle.end(Ending::LeaseLost);
    }
}
