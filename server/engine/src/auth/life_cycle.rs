//! Applies a change in the [`LifeCycle`] of an account to its sessions and to the modules.
//!
//! The store changes first, and then the sessions end. A session that begins in between checks its credential again once its route
//! exists, and ends itself.
//!
//! A deletion calls the modules first, while they can still read the account's rows. A new change or credential also needs a row
//! or column in `docs/operators/access.md`, whose tables `make test-life-cycle` checks.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use althing_cluster::task::SessionEnding;
use althing_proto::jid::{BareJid, FullJid};
use althing_storage::{ApplyLifeCycle, LifeCycle, StorageError};

use super::devices;
use super::sources::revoked_tokens;
use crate::core::context::NodeContext;
use crate::core::module::{AccountChange, FollowUp, LifeCycleHook};
use crate::session::ending::{Ended, end_account};

/// Commits a change that has no command of its own, and [announces](announce) it.
///
/// # Errors
/// The error of the store. The call can be retried.
pub async fn apply(
    node: &Arc<NodeContext>,
    user: &BareJid,
    change: LifeCycle,
) -> Result<Ended, StorageError> {
    node.storage.run(ApplyLifeCycle { user: user.clone(), change }).await?;
    announce(node, user, change, None).await
}

/// Ends the sessions that a committed change revokes, and then notifies the modules. The session `by` survives its own password
/// change.
///
/// # Errors
/// The error of a module. The sessions have ended anyway.
pub fn announce<'a>(
    node: &'a Arc<NodeContext>,
    user: &'a BareJid,
    change: LifeCycle,
    by: Option<&'a FullJid>,
) -> BoxFuture<'a, Result<Ended, StorageError>> {
    Box::pin(async move {
        // Before the sessions end, because their clients reconnect with the same token.
        let mut recorded = Ok(());
        if matches!(change, LifeCycle::PasswordReset | LifeCycle::CredentialsRevoked) {
            recorded = revoked_tokens::record(node, user).await;
        }

        let change = AccountChange { user, change, by };
        let ended = end_sessions(node, change).await;
        run_hooks(node, change).await?;
        recorded?;
        Ok(ended)
    })
}

/// Calls the hooks of all modules, and runs their follow-ups.
pub(super) async fn run_hooks(
    node: &Arc<NodeContext>,
    change: AccountChange<'_>,
) -> Result<(), StorageError> {
    for follow_up in notify_modules(node, change).await? {
        follow_up.await;
    }
    Ok(())
}

/// Calls the hooks of all modules, in the order of the modules. The caller runs the follow-ups.
///
/// # Errors
/// The first error of a module.
pub async fn notify_modules(
    node: &Arc<NodeContext>,
    change: AccountChange<'_>,
) -> Result<Vec<FollowUp>, StorageError> {
    let mut follow_ups = Vec::new();
    for hook in hooks(node) {
        follow_ups.extend(hook(node, change).await?);
    }
    Ok(follow_ups)
}

fn hooks(node: &NodeContext) -> Vec<LifeCycleHook> {
    node.modules.modules().flat_map(|module| module.life_cycle_hooks()).flatten().copied().collect()
}

async fn end_sessions(node: &NodeContext, AccountChange { user, change, by }: AccountChange<'_>) -> Ended {
    match change {
        LifeCycle::Disabled | LifeCycle::Erased => {
            devices::update_routes(node).await;
            end_account(node, user, SessionEnding::Disabled, None).await
        }
        LifeCycle::PasswordChanged | LifeCycle::CredentialsRevoked => {
            devices::end_sessions(node, user, None, by).await
        }
        LifeCycle::DeviceRevoked(device) => devices::end_sessions(node, user, Some(device), None).await,
        // Also clients without a token: someone who knew the old password may be logged in.
        LifeCycle::PasswordReset => {
            let of_devices = devices::end_sessions(node, user, None, None).await;
            let others =
                end_account(node, user, SessionEnding::Administrator, Some("the password was changed")).await;
            Ended { sessions: of_devices.sessions + others.sessions, ..others }
        }
        // The removal ends them by an effect, which has to follow its response to the account's owner.
        LifeCycle::Deleted => Ended::default(),
        // Each node ends its own sessions when it stops serving the domain.
        LifeCycle::DomainRemoved => Ended::default(),
        LifeCycle::Enabled => Ended::default(),
    }
}
