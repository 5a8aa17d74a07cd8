//! Single sign-on as streams see it: which credentials an account accepts, and whether it is suspended.
//!
//! Nothing here calls the provider, so chats and phones keep working while it is down. Other domains pay one look at the
//! configuration.

pub mod device_passwords;
pub mod tickets;

use std::sync::Arc;

use althing_cluster::task::SessionEnding;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Credentials;
use althing_proto::stream::PasswordVerdict;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{
    Access, AccessGrant, GetAccount, LifeCycle, SetCredentials, SignOn, StorageError, SwapSignOn, TokenBasis,
};

use super::policy::{Ability, allows};
use super::{PasswordCheck, devices, life_cycle, login_bar};
use crate::core::context::NodeContext;
use crate::session::ending::{self, Ended};
use crate::session::sign_on::suspension_text;
pub use crate::session::sign_on::{applies_to, login_advice, refuses_passwords, state_of, suspension};

/// How often a change is tried while others keep changing the same account.
const MAX_SWAPS: usize = 8;

/// Whether `user` must not get a new password, which would bypass the provider.
pub async fn forbids_new_password(node: &NodeContext, user: &BareJid) -> Result<bool, StorageError> {
    Ok(refuses_passwords(node, user) || state_of(node, user).await?.is_some())
}

/// Removes the password that a bound account has from before single sign-on, because it cannot be replaced. Like a password reset,
/// this ends all sessions and credentials, and changes the account's identity.
pub async fn remove_password(node: &Arc<NodeContext>, user: &BareJid) -> Result<Ended, StorageError> {
    if allows(node, user, Ability::SourceLogin)
        || state_of(node, user).await?.is_none()
        || node
            .storage
            .ask(GetAccount { user: user.clone() })
            .await?
            .is_none_or(|it| it.credentials.is_empty())
    {
        return Ok(Ended::default());
    }
    node.storage.run(SetCredentials { user: user.clone(), credentials: Credentials::default() }).await?;
    life_cycle::announce(node, user, LifeCycle::PasswordReset, None).await
}

/// Changes the state of a bound account atomically. `change` may run several times, and returns `false` to leave the state as it is.
/// Returns whether the change was stored.
pub async fn update(
    node: &NodeContext,
    user: &BareJid,
    change: &mut (dyn FnMut(&mut SignOn) -> bool + Send),
) -> Result<bool, StorageError> {
    for _ in 0..MAX_SWAPS {
        let Some(mut state) = state_of(node, user).await? else { return Ok(false) };
        if !change(&mut state) {
            return Ok(false);
        }
        if node.storage.run(SwapSignOn { user: user.clone(), state }).await? {
            return Ok(true);
        }
    }
    Err(StorageError::Unknown)
}

/// Why a client that has shown a valid credential cannot log in now.
pub async fn login_refusal(node: &NodeContext, user: &BareJid) -> Option<StreamError> {
    suspension(node, user).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "storage request failed: the client cannot log in");
        Some(StreamCondition::InternalServerError.into())
    })
}

/// Ends the sessions of an account on all nodes, after its suspension has been stored.
pub async fn end_suspended_sessions(node: &NodeContext, user: &BareJid) -> Ended {
    devices::update_routes(node).await;
    ending::end_account(node, user, SessionEnding::Administrator, Some(&suspension_text(node, user))).await
}

/// The result for a ticket or a device password. `basis` is `None` if it is wrong.
fn checked(access: Option<&Access>, basis: Option<TokenBasis>) -> PasswordCheck {
    let Some((access, basis)) = access.zip(basis) else {
        return PasswordCheck::new(PasswordVerdict::Wrong, access.is_some());
    };
    let grant = AccessGrant { identity: access.identity, stamp: None };
    let verdict = login_bar(access, &grant).map_or(PasswordVerdict::Right, PasswordVerdict::Barred);
    PasswordCheck { stamp: Some(basis.stamp()), grant: Some(grant), ..PasswordCheck::new(verdict, true) }
}
