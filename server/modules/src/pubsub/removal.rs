//! The service nodes of a departing user: lists them, transfers them, and ends the user's affiliations. The store removes the user's
//! subscriptions, and affiliations with the nodes of other accounts, together with the account.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::{AccountChange, Reaction};
use althing_proto::jid::BareJid;
use althing_proto::pubsub::{AccessModel, Affiliation};
use althing_storage::{
    LifeCycle, ListPubsubNodes, ListServiceAffiliations, NodeName, PubsubNode, PutPubsubNode, StorageError,
};

use super::store::StoredNode;
use super::{ATTEMPTS, is_in_guest_domain};

/// A service node with a single owner.
#[derive(Debug)]
pub struct OwnedNode {
    /// The service and the node.
    pub name: NodeName,
    /// Whether it survives the deletion of its owner.
    pub is_kept: bool,
}

fn is_sole_owner(state: &PubsubNode, user: &BareJid) -> bool {
    let owners = state.affiliations.iter().filter(|(_, affiliation)| *affiliation == Affiliation::Owner);
    owners.map(|(owner, _)| owner).eq([user])
}

fn admits_others(state: &PubsubNode, user: &BareJid) -> bool {
    state.config.access != AccessModel::Whitelist
        || state
            .affiliations
            .iter()
            .any(|(other, affiliation)| other != user && *affiliation != Affiliation::Outcast)
}

/// The service nodes with which `user` has an affiliation.
async fn affiliated_nodes(node: &NodeContext, user: &BareJid) -> Result<Vec<NodeName>, StorageError> {
    node.storage.list(ListServiceAffiliations { user: user.clone(), after: None }).await
}

/// The service nodes whose only owner is `user`.
///
/// # Errors
/// The store has failed.
pub async fn owned_nodes(node: &NodeContext, user: &BareJid) -> Result<Vec<OwnedNode>, StorageError> {
    let mut owned = Vec::new();
    for name in affiliated_nodes(node, user).await? {
        let state = StoredNode { context: node, owner: &name.owner, name: &name.node }.find().await?;
        if let Some(state) = state.filter(|state| is_sole_owner(state, user)) {
            owned.push(OwnedNode { name, is_kept: admits_others(&state, user) });
        }
    }
    Ok(owned)
}

/// Makes `successor` the owner of a service node, and `user` a member.
///
/// # Errors
/// The store has failed, or the node has too many affiliations.
pub async fn transfer_node(
    node: &NodeContext,
    name: &NodeName,
    user: &BareJid,
    successor: &BareJid,
) -> Result<(), StorageError> {
    let stored = StoredNode { context: node, owner: &name.owner, name: &name.node };
    set_affiliations(stored, &[(user, Some(Affiliation::Member)), (successor, Some(Affiliation::Owner))])
        .await
}

/// Affiliations and subscriptions last until the account is deleted.
pub(crate) fn on_life_cycle<'a>(
    node: &'a Arc<NodeContext>,
    AccountChange { user, change, .. }: AccountChange<'a>,
) -> Reaction<'a> {
    Box::pin(async move {
        match change {
            LifeCycle::Deleted => remove_user(node, user).await.map(|()| None),
            LifeCycle::Disabled
            | LifeCycle::Enabled
            | LifeCycle::PasswordChanged
            | LifeCycle::PasswordReset
            | LifeCycle::DeviceRevoked(_)
            | LifeCycle::CredentialsRevoked
            | LifeCycle::Erased
            | LifeCycle::DomainRemoved => Ok(None),
        }
    })
}

/// Ends the user's affiliations with service nodes, and deletes the nodes that no other user can access.
///
/// # Errors
/// [`StorageError`]. The account must then not be deleted, because the store would delete the remaining ownerless nodes with it.
async fn remove_user(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), StorageError> {
    if is_in_guest_domain(node, &user.clone().into()) {
        // Such a user can have nothing there.
        return Ok(());
    }
    // The deletion of the account would end all subscriptions to one of its nodes in a single change.
    for (name, state) in node.storage.list(ListPubsubNodes::of(user)).await? {
        StoredNode { context: node, owner: user, name: &name }.end_many_subscriptions(&state).await?;
    }
    for NodeName { owner: service, node: name } in affiliated_nodes(node, user).await? {
        let stored = StoredNode { context: node, owner: &service, name: &name };
        let Some(state) = stored.find().await? else { continue };
        if admits_others(&state, user) {
            set_affiliations(stored, &[(user, None)]).await?;
        } else {
            stored.delete(&state).await?;
        }
    }
    Ok(())
}

async fn set_affiliations(
    stored: StoredNode<'_>,
    changes: &[(&BareJid, Option<Affiliation>)],
) -> Result<(), StorageError> {
    for _ in 0..ATTEMPTS {
        let Some(mut state) = stored.find().await? else { return Ok(()) };
        for &(user, affiliation) in changes {
            state.affiliations.retain(|(member, _)| member != user);
            state.affiliations.extend(affiliation.map(|affiliation| (user.clone(), affiliation)));
        }

        let change = PutPubsubNode {
            owner: stored.owner.clone(),
            node: stored.name.to_owned(),
            seen: Some(state.revision),
            config: state.config,
            affiliations: state.affiliations,
            creator: None,
            limit: u32::MAX,
            most_items: u32::MAX,
        };
        if stored.context.storage.run(change).await? {
            return Ok(());
        }
    }
    Err(StorageError::Unavailable { why: "a pubsub node is being changed concurrently".to_owned() })
}
