//! Removes an account (XEP-0077 §3.2), for its owner or for an operator.

use std::sync::Arc;

use althing_cluster::boxed;
use althing_engine::auth::deleted_names;
use althing_engine::auth::life_cycle::notify_modules;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, UserEvent};
use althing_engine::core::module::AccountChange;
use althing_engine::routing;
use althing_engine::session::forgetting;
use althing_proto::jid::BareJid;
use althing_storage::{GetAccount, LifeCycle, StorageError, current_cause, with_cause};

use althing_upload::CHECK_USER_PREFIX;

/// Removes an account for an operator or administrator. First its sessions end on all nodes. Then its contacts are notified that
/// the subscriptions have ended, and the account is deleted with all its data. Returns `false` if there is no such account.
///
/// The removal continues if the caller stops waiting for it.
///
/// # Errors
/// [`StorageError`]. The account then still exists, or its state is unknown.
pub async fn remove_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<bool, StorageError> {
    let node = Arc::clone(node);
    let user = user.clone();
    let removal = boxed::spawn(with_cause(current_cause(), async move {
        routing::drive(&node, vec![sessions_end(&user)]).await;
        let removed = remove(&node, &user).await;
        if matches!(removed, Ok(true)) {
            // End the sessions again. Clients reconnect automatically, and could do so until now.
            routing::drive(&node, vec![sessions_end(&user)]).await;
        }
        removed
    }));
    removal.await.unwrap_or(Err(StorageError::Closed))
}

/// Returns the effect that ends the sessions of a removed account.
pub(super) fn sessions_end(user: &BareJid) -> Effect {
    Effect::Notify { account: user.clone(), event: UserEvent::Removed }
}

/// Notifies the modules, and then deletes the account. Its sessions continue, see [`sessions_end`]. Returns `false` if there is no
/// such account.
pub(super) async fn remove(node: &Arc<NodeContext>, user: &BareJid) -> Result<bool, StorageError> {
    if node.storage.ask(GetAccount { user: user.clone() }).await?.is_none() {
        return Ok(false);
    }

    // Anonymous logins and health checks have random names, which nobody writes to afterwards.
    if allows(node, user, Ability::Persist) && !user.as_str().starts_with(CHECK_USER_PREFIX) {
        // Before the deletion, because an app reconnects as soon as its session has ended.
        boxed::future(deleted_names::record(node, user)).await?;
    }

    let follow_ups =
        notify_modules(node, AccountChange { user, change: LifeCycle::Deleted, by: None }).await?;
    let deleted = node.storage.delete_account(user, node.now()).await;
    for follow_up in follow_ups {
        follow_up.await;
    }
    // Forgetting makes each node search all its records. Anyone can end anonymous sessions, whose names are never used again.
    if matches!(deleted, Ok(_) | Err(StorageError::Unknown)) && allows(node, user, Ability::Persist) {
        boxed::future(forgetting::forget_everywhere(node, user)).await;
    }

    match deleted {
        // The result of the deletion is unknown, so check whether the account still exists.
        Err(StorageError::Unknown) => match node.storage.ask(GetAccount { user: user.clone() }).await? {
            Some(_) => Err(StorageError::Unknown),
            None => Ok(true),
        },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use SubscriptionKind::{Subscribe, Subscribed};
    use futures_util::FutureExt;
    use tokio::time::timeout;

    use althing_proto::roster::{Direction, RosterChange, Subscription, SubscriptionEvent, SubscriptionKind};
    use althing_storage::{ChangeRoster, GetRosterItem, RosterLimits};

    use super::*;

    const CONTACTS: usize = 1_000;

    fn contact(number: usize) -> BareJid {
        BareJid::new(&format!("c{number}@localhost")).unwrap()
    }

    async fn subscribe(node: &NodeContext, owner: &BareJid, contact: &BareJid) {
        for (direction, kind) in [
            (Direction::Outbound, Subscribe),
            (Direction::Inbound, Subscribed),
            (Direction::Inbound, Subscribe),
            (Direction::Outbound, Subscribed),
        ] {
            let change = RosterChange::Subscription(SubscriptionEvent { direction, kind, request: None });
            node.storage
                .run(ChangeRoster {
                    owner: owner.clone(),
                    contact: contact.clone(),
                    change,
                    limits: RosterLimits::default(),
                })
                .await
                .unwrap()
                .unwrap();
        }
    }

    /// Creates a node on which Alice and 1,000 contacts see each other's presence.
    async fn popular() -> (Arc<NodeContext>, BareJid) {
        let node = Arc::new(crate::testing::context());
        let alice = BareJid::new("alice@localhost").unwrap();
        node.has_account(&alice).await;
        for contact in (0..CONTACTS).map(contact) {
            node.has_account(&contact).await;
            subscribe(&node, &alice, &contact).await;
            subscribe(&node, &contact, &alice).await;
        }
        (node, alice)
    }

    async fn subscription(node: &NodeContext, owner: &BareJid, contact: &BareJid) -> Subscription {
        node.storage
            .ask(GetRosterItem { owner: owner.clone(), contact: contact.clone() })
            .await
            .unwrap()
            .unwrap()
            .subscription
    }

    /// Otherwise, the contacts would continue to send their presence to the next user of the name.
    #[tokio::test]
    async fn no_contact_stays_subscribed_however_many_there_are() {
        let (node, alice) = popular().await;
        assert_eq!(subscription(&node, &contact(CONTACTS - 1), &alice).await, Subscription::Both);
        assert_eq!(remove_account(&node, &alice).await, Ok(true));
        for contact in (0..CONTACTS).map(contact) {
            assert_eq!(subscription(&node, &contact, &alice).await, Subscription::None, "{contact}");
        }
        assert_eq!(remove_account(&node, &alice).await, Ok(false));
    }

    #[tokio::test]
    async fn a_removal_goes_on_when_nobody_waits_for_it() {
        let (node, alice) = popular().await;
        assert_eq!(remove_account(&node, &alice).now_or_never(), None, "nothing is cut off");
        timeout(Duration::from_secs(60), async {
            while node.storage.ask(GetAccount { user: alice.clone() }).await.unwrap().is_some() {
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap();
        assert_eq!(subscription(&node, &contact(CONTACTS - 1), &alice).await, Subscription::None);
    }
}
