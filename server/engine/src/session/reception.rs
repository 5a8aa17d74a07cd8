//! Tells the push policy whether the devices of some sessions have received their alerts, on whichever node the sessions are.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{CheckReception, DeviceState, Reception};

use crate::core::context::NodeContext;

/// A node has this long to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes one task for each other node. The sessions of a node that does not respond are left out.
pub async fn check(node: &NodeContext, routes: Vec<Route>) -> HashMap<BindIndex, Reception> {
    let asked: Vec<_> =
        super::overview::by_node(routes).into_iter().map(|it| ask(node, it.0, it.1)).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask(node: &NodeContext, owner: NodeId, sessions: Vec<BindIndex>) -> Vec<(BindIndex, Reception)> {
    let found = if owner == node.node_id {
        Ok(check_here(node, &sessions))
    } else {
        node.links.request(owner, CheckReception { sessions: sessions.clone() }, RESPONSE_TIMEOUT).await
    };
    sessions.into_iter().zip(found.unwrap_or_default()).collect()
}

/// Executes [`CheckReception`].
pub fn check_here(node: &NodeContext, sessions: &[BindIndex]) -> Vec<Reception> {
    let check_one = |index: &BindIndex| {
        let Some(session) = node.sessions.get(*index) else {
            let unconfirmed = (!node.sessions.has_ended_confirmed(*index)).then_some(Duration::MAX);
            return Reception { state: DeviceState::Leaving, unconfirmed, quiet: None, idle: None };
        };
        // A session that ends keeps its route for a while, but its device already needs push notifications.
        let state = match session.shown() {
            _ if session.pressure().is_ending() => DeviceState::Leaving,
            shown if shown.is_client_away() => DeviceState::Detached,
            shown if shown.is_detached() || session.client().is_none() => DeviceState::Leaving,
            _ => DeviceState::Connected,
        };
        session.pressure().watch().report(state, Instant::now())
    };
    sessions.iter().map(check_one).collect()
}
