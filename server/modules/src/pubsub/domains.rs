//! The pubsub part of isolating and purging a domain.

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{
    ChangeSubscriptions, ListPubsubNodes, ListSubscriptions, MAX_CHANGED_SUBSCRIPTIONS, PubsubNode,
    StorageError,
};

use super::store::StoredNode;

/// Ends the subscriptions to the nodes of an account or a service whose subscribers are isolated from it.
///
/// # Errors
/// The store does not respond, or a node was reconfigured meanwhile. The call can be retried.
pub async fn end_separated_subscriptions(node: &NodeContext, owner: &BareJid) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let page = node.storage.ask(ListPubsubNodes { after, ..ListPubsubNodes::of(owner) }).await?;
        for (name, state) in page.rows.iter().filter(|(_, state)| state.subscriptions > 0) {
            let mut separated = node.storage.list(ListSubscriptions::of(owner, name)).await?;
            separated.retain(|(subscriber, _)| node.separates(owner, subscriber));
            for batch in separated.chunks(MAX_CHANGED_SUBSCRIPTIONS) {
                let change = ChangeSubscriptions {
                    owner: owner.clone(),
                    node: name.clone(),
                    seen: state.revision,
                    changes: batch.iter().map(|(subscriber, _)| (subscriber.clone(), None)).collect(),
                    limit: u32::MAX,
                    bytes: u64::MAX,
                };
                if !node.storage.run(change).await? {
                    return Err(StorageError::Busy);
                }
            }
        }

        if !page.more {
            return Ok(());
        }
        after = page.rows.last().map(|(name, _)| name.clone());
    }
}

/// Deletes a node of a service that is going away, without notifications.
///
/// # Errors
/// The store does not respond.
pub async fn delete_node(
    node: &NodeContext,
    service: &BareJid,
    name: &str,
    state: &PubsubNode,
) -> Result<(), StorageError> {
    StoredNode { context: node, owner: service, name }.delete(state).await.map(drop)
}
