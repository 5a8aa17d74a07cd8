//! Tells the contacts and group members of an account that it is being deleted.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::module::{AccountChange, Reaction};
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_storage::{LifeCycle, LoadOwnRoster, LoadRoster, StorageError};

use super::{groups, subscription_stanza};

/// Timeout for notifying the contacts. The store ends all subscriptions together with the account anyway. The clients
/// of contacts that were not notified see this at the next login, or with the next change of the roster.
const NOTIFY_CONTACTS_TIMEOUT: Duration = Duration::from_secs(15);

/// Subscriptions and group memberships last until the account is deleted.
pub(crate) fn on_life_cycle<'a>(
    node: &'a Arc<NodeContext>,
    AccountChange { user, change, .. }: AccountChange<'a>,
) -> Reaction<'a> {
    Box::pin(async move {
        match change {
            LifeCycle::Deleted => end_subscriptions(node, user).await.map(|()| None),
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

/// Only stanzas notify connected clients. The store then does the rest: for contacts that block the account, that were not reached
/// in time, or that were not notified because this process has ended. So the next user of the name gets no old subscriptions.
async fn end_subscriptions(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), StorageError> {
    if let Err(error) = Box::pin(groups::leave_all(node, user)).await {
        tracing::warn!(
            jid = %user,
            %error,
            "cannot update a removed user's groups: some members may not be notified"
        );
    }

    // Members of visible groups have no stored subscription to end.
    let mut items = match node.storage.ask(LoadOwnRoster { owner: user.clone() }).await? {
        Some(own) => own.items(&[]),
        None => node.storage.ask(LoadRoster { owner: user.clone() }).await?.items,
    };
    // Connected contacts come first, because the others have no client to notify.
    items.sort_by_cached_key(|item| !is_here(node, &item.jid));

    let cancellations = items.iter().flat_map(|item| {
        item.cancellations().map(|kind| Effect::Route(subscription_stanza(kind, user, &item.jid)))
    });
    if timeout(NOTIFY_CONTACTS_TIMEOUT, routing::drive(node, cancellations.collect())).await.is_err() {
        tracing::warn!(
            jid = %user,
            "timed out notifying a removed account's contacts: some clients may show a stale roster"
        );
    }
    Ok(())
}

/// Whether a contact has a session, or is on another domain. Such contacts can only be reached with stanzas.
fn is_here(node: &NodeContext, contact: &BareJid) -> bool {
    let mut found = !node.serves(contact.domain().as_str());
    node.routes.visit_account(contact, &mut |_, _| found = true);
    found
}
