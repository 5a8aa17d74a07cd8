//! Takes a node out of service while it cannot reach the database, but other nodes can.
//!
//! Holding messages bridges a failover. Here it would only keep clients, rooms and federation away from the nodes that work. So the
//! node gives up its lease. As at startup, it gets a new one only after it has reached the database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use althing_admin::health::serving_peers;
use althing_cluster::cluster::Cluster;
use althing_cluster::node_id::NodeId;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::failover::Withdrawal;
use althing_storage::postgres::Postgres;

use crate::stop;

/// How long another node must have reached the database. This exceeds the time that a node needs to detect a frozen primary.
const WITHDRAWAL_DELAY: Duration = Duration::from_secs(15);

/// How often a node without a database asks the others.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Withdraws the node whenever that is due. Runs until it is dropped.
pub(crate) async fn run(node: Arc<NodeContext>, cluster: Arc<Cluster>, database: Arc<Postgres>) {
    let mut status = database.watch();
    // This cannot fail, because `database` has the sender.
    while status.wait_for(|status| !status.is_connected).await.is_ok() {
        tokio::select! {
            biased;
            _ = status.wait_for(|status| status.is_connected) => continue,
            peer = wait_for_serving_peer(&node) => warn!(
                member = node.links.name(peer),
                sessions = node.sessions.len(),
                "this node cannot reach the database, but others can: it is bouncing held messages and \
                 giving up its lease until the database is reachable"
            ),
        }
        let _withdrawal = Withdrawal::begin(&node);
        stop::wait_for_bounces(&node).await;
        if database.status().is_connected {
            info!("the database is reachable again: this node keeps its lease");
        } else {
            cluster.resign().await;
        }
    }
}

/// Returns a node that has been serving for [`WITHDRAWAL_DELAY`], while this one still has a lease to give up.
async fn wait_for_serving_peer(node: &NodeContext) -> NodeId {
    let mut peers = ServingPeers::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let is_in_service = node.lease.serving().await && !*node.stopping.borrow();
        let serving = if is_in_service { serving_peers(node).await } else { Vec::new() };
        if let Some(peer) = peers.update(&serving, Instant::now()) {
            return peer;
        }
    }
}

/// PURE: since when each peer has been serving without interruption.
#[derive(Debug, Default)]
struct ServingPeers(BTreeMap<NodeId, Instant>);

impl ServingPeers {
    /// Records the result of a poll. Returns a peer that has been serving for [`WITHDRAWAL_DELAY`].
    fn update(&mut self, serving: &[NodeId], now: Instant) -> Option<NodeId> {
        self.0 = serving.iter().map(|peer| (*peer, self.0.get(peer).copied().unwrap_or(now))).collect();
        self.0.iter().find(|(_, since)| now >= **since + WITHDRAWAL_DELAY).map(|(peer, _)| *peer)
    }
}
