//! The changes and queries of the store that a node needs more than one of: long work goes in steps, so that changes of other users
//! come between them.

use std::collections::HashMap;

use tracing::warn;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::pubsub::NodeOptions;
use althing_proto::time::Timestamp;
use althing_storage::{
    AddedNodeOptions, ChangeSubscriptions, CheckPeer, ConfigureNode, ConfigureWholeNode, DeletePubsubNode,
    GetAddedNodeOptions, GetConfiguredNode, GetNodeOptions, GetPubsubPositions, ITEMS_PER_STEP, ItemsChanged,
    LastItem, ListSubscriptions, MAX_CHANGED_SUBSCRIPTIONS, NodeName, PeerPolicy, PubsubChange, PubsubNode,
    PutPubsubNode, ReadLastItems, RetractItems, StorageError, TrimItems,
};

/// Items that use more bytes than this are not deleted by one change.
const MAX_BYTES_AT_ONCE: u64 = 4 << 20;

/// The position of the last change of any item of `owner`. Items that are read afterwards are at least as new.
pub(super) async fn position(node: &NodeContext, owner: &BareJid) -> Result<Option<u64>, StorageError> {
    Ok(node.storage.ask(GetPubsubPositions { owners: vec![owner.clone()] }).await?.pop())
}

/// The [`position`] of each owner in `query`, and then its last items.
pub(super) async fn positions_and_last_items(
    node: &NodeContext,
    query: ReadLastItems,
) -> Result<(HashMap<BareJid, u64>, Vec<LastItem>), StorageError> {
    let owners = query.owners.clone();
    let (positions, items) = node.storage.ask((GetPubsubPositions { owners: owners.clone() }, query)).await?;
    Ok((owners.into_iter().zip(positions).collect(), items))
}

/// The options of these nodes and the results of these checks, each in the same order.
pub(super) async fn options_and_policies(
    node: &NodeContext,
    nodes: Vec<NodeName>,
    checks: Vec<CheckPeer>,
) -> Result<(Vec<NodeOptions>, Vec<PeerPolicy>), StorageError> {
    node.storage.ask((GetNodeOptions { nodes }, checks)).await
}

/// Creates or configures a node. Its added options stay as they are unless `added` has new ones. Returns `false` if the node is
/// not as the caller has seen it.
pub(super) async fn put(
    node: &NodeContext,
    change: PutPubsubNode,
    added: Option<AddedNodeOptions>,
) -> Result<bool, StorageError> {
    let change = ConfigureNode { options: change.config.options, node: change };
    match added {
        Some(added) => node.storage.run(ConfigureWholeNode { node: change, added }).await,
        None => node.storage.run(change).await,
    }
}

/// Makes a change of items, which gets a position.
pub(super) async fn change(node: &NodeContext, change: PubsubChange) -> Result<ItemsChanged, StorageError> {
    Box::pin(node.storage.change_items(change)).await
}

/// A pubsub node in the store.
#[derive(Clone, Copy)]
pub(super) struct StoredNode<'a> {
    pub(super) context: &'a NodeContext,
    pub(super) owner: &'a BareJid,
    pub(super) name: &'a str,
}

impl StoredNode<'_> {
    /// The node with its options, if it exists.
    pub(super) async fn find(self) -> Result<Option<PubsubNode>, StorageError> {
        Ok(self.find_with(None).await?.map(|(state, _)| state))
    }

    /// As [`find`](Self::find), and the result of `check` from the same request to the store.
    pub(super) async fn find_with(
        self,
        check: Option<CheckPeer>,
    ) -> Result<Option<(PubsubNode, Option<PeerPolicy>)>, StorageError> {
        let query = GetConfiguredNode { owner: self.owner.clone(), node: self.name.to_owned() };
        let (found, mut policies) = self.context.storage.ask((query, Vec::from_iter(check))).await?;
        Ok(found.map(|(mut state, options)| {
            state.config.options = options;
            (state, policies.pop())
        }))
    }

    /// As [`find`](Self::find), with the added options from the same request to the store.
    pub(super) async fn find_whole(self) -> Result<Option<(PubsubNode, AddedNodeOptions)>, StorageError> {
        let node = GetConfiguredNode { owner: self.owner.clone(), node: self.name.to_owned() };
        let (found, mut added) = self.context.storage.ask((node, self.added_options_query())).await?;
        Ok(found.map(|(mut state, options)| {
            state.config.options = options;
            (state, added.pop().unwrap_or_default())
        }))
    }

    /// The added options of the node.
    pub(super) async fn added_options(self) -> Result<AddedNodeOptions, StorageError> {
        Ok(self.context.storage.ask(self.added_options_query()).await?.pop().unwrap_or_default())
    }

    fn added_options_query(self) -> GetAddedNodeOptions {
        GetAddedNodeOptions {
            nodes: vec![NodeName { owner: self.owner.clone(), node: self.name.to_owned() }],
        }
    }

    /// Deletes the oldest items until `keep` are left; with `now`, only expired ones.
    pub(super) async fn trim(
        self,
        state: &PubsubNode,
        keep: u32,
        now: Option<Timestamp>,
    ) -> Result<(), StorageError> {
        let owner = self.owner.clone();
        let node = self.name.to_owned();
        let step = TrimItems { owner, node, seen: state.revision, keep, now };
        // Counted, so that the work ends although others go on publishing.
        let mut left = state.items.saturating_sub(keep);
        while left > 0 {
            match self.context.storage.run(step.clone()).await? {
                0 => break,
                deleted => left = left.saturating_sub(deleted),
            }
        }
        Ok(())
    }

    /// After a publication or a new configuration: deletes the items that are still beyond the limit, which is `most` at most.
    pub(super) async fn delete_excess(self, state: &PubsubNode, most: u32) {
        if let Err(error) = self.trim(state, state.config.max_items.min(most), None).await {
            warn!(
                jid = %self.owner,
                %error,
                "cannot trim a pubsub node: it keeps excess items until the next publication"
            );
        }
    }

    /// Deletes the items if they are too many for one change.
    async fn delete_many_items(self, state: &PubsubNode) -> Result<(), StorageError> {
        match state.items > ITEMS_PER_STEP || state.bytes > MAX_BYTES_AT_ONCE {
            true => self.trim(state, 0, None).await,
            false => Ok(()),
        }
    }

    /// Ends the subscriptions if they are too many for one change.
    pub(super) async fn end_many_subscriptions(self, state: &PubsubNode) -> Result<(), StorageError> {
        if state.subscriptions as usize <= MAX_CHANGED_SUBSCRIPTIONS {
            return Ok(());
        }
        let all = self.context.storage.list(ListSubscriptions::of(self.owner, self.name)).await?;
        for some in all.chunks(MAX_CHANGED_SUBSCRIPTIONS) {
            let step = ChangeSubscriptions {
                owner: self.owner.clone(),
                node: self.name.to_owned(),
                seen: state.revision,
                changes: some.iter().map(|(jid, _)| (jid.clone(), None)).collect(),
                limit: u32::MAX,
                bytes: u64::MAX,
            };
            if !self.context.storage.run(step).await? {
                // The node was configured meanwhile. Its deletion ends the rest.
                break;
            }
        }
        Ok(())
    }

    /// Deletes all items.
    pub(super) async fn purge(self, state: &PubsubNode) -> Result<ItemsChanged, StorageError> {
        self.delete_many_items(state).await?;
        let owner = self.owner.clone();
        let node = self.name.to_owned();
        change(self.context, PubsubChange::Retract(RetractItems { owner, node, ids: None, publisher: None }))
            .await
    }

    /// Deletes the node with its items and subscriptions.
    pub(super) async fn delete(self, state: &PubsubNode) -> Result<ItemsChanged, StorageError> {
        self.delete_many_items(state).await?;
        self.end_many_subscriptions(state).await?;
        let owner = self.owner.clone();
        let node = self.name.to_owned();
        change(self.context, PubsubChange::Delete(DeletePubsubNode { owner, node })).await
    }
}
