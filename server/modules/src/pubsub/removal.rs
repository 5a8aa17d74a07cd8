//! The removal of a user from the publish-subscribe services, with notifications to the subscribers. The store removes the user
//! from all other nodes together with the account.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::Effects;
use althing_proto::jid::BareJid;
use althing_proto::pubsub::{Affiliation, Event};
use althing_storage::{
    ChangeSubscriptions, FindSubscriptions, GetPubsubNode, ListPubsubNodes, PubsubNode, PutPubsubNode,
    StorageError,
};

use super::notify::subscribers;
use super::order::Order;
use super::store::StoredNode;
use super::{ATTEMPTS, is_anonymous};

/// Deletes the nodes that only this user owns, and ends the user's other affiliations and subscriptions. Returns the notifications.
///
/// # Errors
/// [`StorageError`]. The rest is left as it was.
pub(crate) async fn remove_user(node: &Arc<NodeContext>, user: &BareJid) -> Result<Effects, StorageError> {
    let mut effects = Effects::new();
    if is_anonymous(node, &user.clone().into()) {
        // Such a user can have nothing there.
        return Ok(effects);
    }
    // The deletion of the account would end all subscriptions to one of its nodes in a single change.
    for (name, state) in node.storage.list(ListPubsubNodes::of(user)).await? {
        StoredNode { context: node, owner: user, name: &name }.end_many_subscriptions(&state).await?;
    }
    let config = Arc::clone(&node.config());
    let services = config.xmpp.domains.iter().filter_map(|host| config.pubsub_service(host));
    for service in services.filter_map(|service| BareJid::new(&service).ok()) {
        let mut after = None;
        loop {
            let query = ListPubsubNodes { after, ..ListPubsubNodes::of(&service) };
            let nodes = node.storage.ask(query).await?.rows;
            let Some((last, _)) = nodes.last() else { break };
            after = Some(last.clone());
            for (name, state) in nodes {
                effects.extend(leave_node(node, (&service, &name), state, user).await?);
            }
        }
    }
    Ok(effects)
}

async fn leave_node(
    node: &Arc<NodeContext>,
    (service, name): (&BareJid, &str),
    mut state: PubsubNode,
    user: &BareJid,
) -> Result<Effects, StorageError> {
    let (owner, of_node) = (service.clone(), name.to_owned());
    for _ in 0..ATTEMPTS {
        let is_affiliated = state.affiliations.iter().any(|(member, _)| member == user);
        state.affiliations.retain(|(member, _)| member != user);
        let is_owned = state.affiliations.iter().any(|(_, affiliation)| *affiliation == Affiliation::Owner);
        if !is_owned {
            let receivers = subscribers(node, (service, name), &state, true).await?;
            let deleted = StoredNode { context: node, owner: service, name }.delete(&state).await?;
            let message = Event::Deleted { redirect: None }.message(service, name);
            return Ok(receivers.notify(node, &message, Order::of(deleted.position, &state.config)));
        }
        let change = PutPubsubNode {
            owner: owner.clone(),
            node: of_node.clone(),
            seen: Some(state.revision),
            config: state.config.clone(),
            affiliations: state.affiliations.clone(),
            creator: None,
            limit: u32::MAX,
            most_items: u32::MAX,
        };
        if is_affiliated && !node.storage.run(change).await? {
            let query = GetPubsubNode { owner: owner.clone(), node: of_node.clone() };
            let Some(now) = node.storage.ask(query).await? else { break };
            state = now;
            continue;
        }
        if state.subscriptions > 0 {
            let (owner, nodes, user) = (owner.clone(), vec![of_node.clone()], user.clone());
            let own = node.storage.ask(FindSubscriptions { owner, nodes, user }).await?;
            if !own.is_empty() {
                let change = ChangeSubscriptions {
                    owner: service.clone(),
                    node: of_node,
                    seen: state.revision + u64::from(is_affiliated),
                    changes: own.into_iter().map(|own| (own.jid, None)).collect(),
                    limit: u32::MAX,
                    bytes: u64::MAX,
                };
                node.storage.run(change).await?;
            }
        }
        break;
    }
    Ok(Effects::new())
}
