//! Deletes items that have expired (`pubsub#item_expire`, XEP-0060 §16.4.4): before a node is read, and in the background for nodes
//! that nobody reads. Subscribers are not notified, as for items that newer ones displace.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{FindExpiredItems, ItemChoice, PubsubNode, ReadItems, StorageError};

use super::store::StoredNode;

/// Delay between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_mins(10);
/// Delay after each step of the search.
const STEP_DELAY: Duration = Duration::from_millis(50);

/// Deletes the expired items of a node that is about to be read, so that pages and their count are right. Returns the node as it is
/// then.
pub(super) async fn before_reading(
    stored: StoredNode<'_>,
    state: PubsubNode,
) -> Result<PubsubNode, StorageError> {
    let options = state.config.options;
    let now = stored.context.expiry_time();
    if options.item_expire_s.is_none() || state.items == 0 {
        return Ok(state);
    }
    let choice = ItemChoice::First { after: None, limit: 1 };
    let oldest = ReadItems { owner: stored.owner.clone(), node: stored.name.to_owned(), choice };
    if !stored.context.storage.ask(oldest).await?.iter().any(|item| options.has_expired(item.stamp, now)) {
        return Ok(state);
    }
    stored.trim(&state, 0, Some(now)).await?;
    let items = stored.find().await?.map_or(0, |now| now.items);
    Ok(PubsubNode { items, ..state })
}

/// Runs until it is dropped. The first node that is up does the work for the cluster.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || Ok(delete_expired(&node, node.expiry_time()).await.map(|()| Next::Interval)?);
    Job::cleanup("pubsub_expiry", ROUND_INTERVAL, Scope::OneNode).run(&node, round).await;
}

/// One round through all nodes whose items expire.
pub(super) async fn delete_expired(context: &NodeContext, now: Timestamp) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let found = context.storage.ask(FindExpiredItems { after, now }).await?;
        for name in &found.nodes {
            let stored = StoredNode { context, owner: &name.owner, name: &name.node };
            if let Some(state) = stored.find().await? {
                stored.trim(&state, 0, Some(now)).await?;
            }
        }
        after = found.next;
        if after.is_none() {
            return Ok(());
        }
        sleep(STEP_DELAY).await;
    }
}
