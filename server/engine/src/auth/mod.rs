//! Accounts and credentials: creating, changing and checking them. Password hashing does not run on the threads of the sessions.

pub mod anonymous;
pub mod devices;
pub mod key_sessions;
pub mod login_tokens;
pub mod slowdown;
pub mod sources;
pub mod tokens;

use std::sync::Arc;

use althing_proto::jid::{BareJid, FullJid};
use althing_proto::sasl::{Credentials, Hash, PasswordError, PasswordStamp, Secret, decoy};
use althing_proto::stream::{AccountRestriction, CredentialsReply, PasswordVerdict};
use althing_storage::{
    Account, AccountStatus, CompleteKeys, CreateAccount, GetAccount, GetAccountStatus, SetCredentials,
    SetDisabled, StorageError,
};

use crate::core::context::NodeContext;
use crate::core::rights::Rights;
use crate::session::ending;
use crate::session::ending::Ending;

/// Why an account could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The name is taken.
    #[error("the account exists already")]
    Exists,
    /// The password cannot be prepared (RFC 4013), or is empty.
    #[error("the password cannot be used: {0}")]
    Password(#[from] PasswordError),
    /// The domain has a source of accounts.
    #[error("{}", sources::MANAGED_ELSEWHERE)]
    HasSource,
    /// The store did not answer.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The system has no random bytes, or the server is stopping.
    #[error("the server cannot make credentials now")]
    Unavailable,
}

/// Creates an account.
///
/// # Errors
/// [`CreateError`].
pub async fn create_account(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
) -> Result<(), CreateError> {
    if sources::source_of(node, user).is_some() {
        return Err(CreateError::HasSource);
    }
    if node.storage.ask(GetAccount { user: user.clone() }).await?.is_some() {
        // Checked before the expensive part: a stranger must not make the server derive keys for a name that is taken.
        return Err(CreateError::Exists);
    }
    let credentials = derive(node, password).await?;
    let account = Account { credentials, created: node.now() };
    if node.storage.run(CreateAccount { user: user.clone(), account }).await? {
        Ok(())
    } else {
        Err(CreateError::Exists)
    }
}

/// Sets a new password for `user`, for all mechanisms. Returns `false` if there is no such account.
///
/// This revokes the tokens of all devices and ends their sessions, except the session `by` that makes the change.
///
/// # Errors
/// [`CreateError`], except [`CreateError::Exists`].
pub async fn set_password(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
    by: Option<&FullJid>,
) -> Result<bool, CreateError> {
    if sources::source_of(node, user).is_some() {
        return Err(CreateError::HasSource);
    }
    let credentials = derive(node, password).await?;
    let is_set = node.storage.run(SetCredentials { user: user.clone(), credentials }).await?;
    if is_set {
        Box::pin(devices::end_sessions(node, user, None, by)).await;
    }
    Ok(is_set)
}

/// Ends all sessions of `user` after a link has reset the password, also those of clients without a token: whoever knew the old
/// password may be logged in. Returns the number of sessions that have ended.
pub async fn end_sessions_after_reset(node: &NodeContext, user: &BareJid) -> usize {
    let of_devices = Box::pin(devices::end_sessions(node, user, None, None)).await;
    let others =
        ending::end_account(node, user, Ending::Administrator, Some("the password was changed")).await;
    if others.unanswered > 0 {
        tracing::warn!(jid = %user, sessions = others.unanswered, "sessions with the old password are not known to have ended");
    }
    of_devices.sessions + others.sessions
}

/// Disables the account of `user`: its sessions end on all nodes, and nobody can log in until it is enabled again. Returns the
/// number of sessions that have ended, or `None` if there is no such account.
///
/// The account is disabled before the sessions end. So a session that begins in between is refused when it binds its resource.
///
/// # Errors
/// The error of the store. The call can be repeated.
pub async fn disable_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<Option<usize>, StorageError> {
    if !node.storage.run(SetDisabled { user: user.clone(), since: Some(node.now()) }).await? {
        return Ok(None);
    }
    Ok(Some(ending::end_account(node, user, Ending::Disabled, None).await.sessions))
}

/// Enables a disabled account again. Returns `false` if there is no such account.
///
/// # Errors
/// The error of the store.
pub async fn enable_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<bool, StorageError> {
    node.storage.run(SetDisabled { user: user.clone(), since: None }).await
}

/// Why the user cannot log in even with the right password. Only a client that has shown this password gets the reason.
fn login_bar(standing: &AccountStatus) -> Option<AccountRestriction> {
    standing.disabled.map(|_since| AccountRestriction::Disabled)
}

/// Derives keys on the blocking pool, because PBKDF2 takes milliseconds. As many derivations run at the same time as there are
/// cores.
pub async fn derive(node: &Arc<NodeContext>, password: Secret) -> Result<Credentials, CreateError> {
    let salt = node.random::<16>().ok_or(CreateError::Unavailable)?;
    let iterations = node.config().auth.scram_iterations;
    let derived = on_blocking_pool(node, move || Credentials::derive(password.expose(), iterations, salt));
    Ok(derived.await.ok_or(CreateError::Unavailable)??)
}

/// Returns the credentials for a SCRAM login.
pub async fn fetch_credentials(node: &Arc<NodeContext>, user: &BareJid) -> CredentialsReply {
    // A stream that was opened before the domain got its source still offers SCRAM.
    if sources::source_of(node, user).is_some() {
        return CredentialsReply::Unknown;
    }
    match node.storage.ask(GetAccountStatus { user: user.clone() }).await {
        Ok(Some(standing)) => {
            let bar = login_bar(&standing);
            CredentialsReply::Found { credentials: Box::new(standing.account.credentials), bar }
        }
        Ok(None) => CredentialsReply::Unknown,
        Err(error) => {
            tracing::warn!(%error, "storage could not answer: a login fails");
            CredentialsReply::Unavailable
        }
    }
}

/// The result of a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PasswordCheck {
    /// The result for the client.
    pub verdict: PasswordVerdict,
    /// Whether the account exists. For the log only.
    pub is_known: bool,
    /// The stamp of the keys that the password was checked against, if the server has keys.
    pub stamp: Option<PasswordStamp>,
    /// The rights that the login gives, if it succeeds.
    pub rights: Rights,
}

/// Checks what a client has sent by PLAIN or OAUTHBEARER: one of the [`login_tokens`], or else a password.
pub async fn check_login(node: &Arc<NodeContext>, user: &BareJid, secret: Secret) -> PasswordCheck {
    match Box::pin(login_tokens::check(node, user, &secret)).await {
        Some(check) => check,
        None => check_password(node, user, secret).await,
    }
}

/// Checks the password of a PLAIN login. The check takes as long for an unknown user as for a known one.
pub async fn check_password(node: &Arc<NodeContext>, user: &BareJid, password: Secret) -> PasswordCheck {
    let rights = Rights::default();
    if let Some(source) = sources::source_of(node, user) {
        let (verdict, is_known) = Box::pin(source.log_in(node, user, &password)).await;
        return PasswordCheck { verdict, is_known, stamp: None, rights };
    }
    let standing = match node.storage.ask(GetAccountStatus { user: user.clone() }).await {
        Ok(standing) => standing,
        Err(error) => {
            tracing::warn!(%error, "storage could not answer: a login fails");
            return PasswordCheck {
                verdict: PasswordVerdict::Unavailable,
                is_known: false,
                stamp: None,
                rights,
            };
        }
    };
    let (secret, iterations) = (node.decoy_secret, node.config().auth.scram_iterations);
    let name = user.as_str().to_owned();
    let (bar, is_known) = (standing.as_ref().and_then(login_bar), standing.is_some());
    let stored = standing.map(|standing| standing.account.credentials).filter(|keys| !keys.is_empty());
    let stamp = stored.as_ref().and_then(Credentials::stamp);
    let is_incomplete = |keys: &&Credentials| !Hash::ALL.into_iter().all(|hash| keys.has(hash));
    let incomplete =
        stored.as_ref().filter(is_incomplete).map(|keys| (Box::new(keys.clone()), password.clone()));
    let checked = on_blocking_pool(node, move || {
        let credentials = stored.unwrap_or_else(|| decoy(&secret, &name, iterations));
        // `&` instead of `&&`: the password is also checked for unknown users.
        credentials.verify_password(password.expose()) & is_known
    });
    let verdict = match checked.await {
        Some(true) => bar.map_or(PasswordVerdict::Right, PasswordVerdict::Barred),
        Some(false) => PasswordVerdict::Wrong,
        None => PasswordVerdict::Unavailable,
    };
    if let Some((keys, password)) = incomplete.filter(|_| verdict == PasswordVerdict::Right)
        && let Err(error) = Box::pin(complete_keys(node, user, keys, password)).await
    {
        tracing::warn!(jid = %user, %error, "an imported account does not get its missing keys yet");
    }
    PasswordCheck { verdict, is_known, stamp, rights }
}

/// Gives an imported account the keys for all mechanisms. Those that it has stay, since clients may have stored keys for their salt.
async fn complete_keys(
    node: &Arc<NodeContext>,
    user: &BareJid,
    before: Box<Credentials>,
    password: Secret,
) -> Result<(), CreateError> {
    let mut after = Box::new(derive(node, password).await?);
    for hash in Hash::ALL.into_iter().filter(|hash| before.has(*hash)) {
        after.keys_mut(hash).clone_from(before.keys(hash));
    }
    node.storage.run(CompleteKeys { user: user.clone(), before, after }).await?;
    Ok(())
}

/// Runs expensive work on the blocking pool. Returns `None` if the node is stopping.
async fn on_blocking_pool<T: Send + 'static>(
    node: &Arc<NodeContext>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let _permit = node.hashing.acquire().await.ok()?;
    tokio::task::spawn_blocking(work).await.ok()
}
