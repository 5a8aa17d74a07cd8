//! Accounts and credentials: creating, changing and checking them. Password hashing does not run on the threads of the sessions.

pub mod anonymous;
pub mod deleted_names;
pub mod devices;
pub mod holds;
pub mod life_cycle;
pub mod login_tokens;
pub mod policy;
pub mod sign_on;
pub mod slowdown;
pub mod sources;
pub mod tokens;

use std::sync::Arc;

use ring::hmac;

use althing_cluster::boxed;
use althing_cluster::feature::Feature;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::sasl::{Credentials, DeviceId, Hash, PasswordError, PasswordStamp, Secret, decoy};
use althing_proto::stream::{AccountRestriction, CredentialsReply, PasswordVerdict};
use althing_storage::{
    Access, AccessGrant, Account, CompleteKeys, CreateAccount, Denial, GetAccess, GetAccount, Hold,
    LifeCycle, ListDevicePasswords, ReplacePassword, RotatePassword, SetCredentials, StorageError,
    TokenBasis,
};

use crate::core::context::NodeContext;
use crate::core::module::AccountChange;
use crate::core::rights::Rights;
use crate::session::ending::Ended;
use crate::session::handle::SessionHandle;
use policy::{Ability, allows};
use sign_on::{device_passwords, tickets};

/// The number of its own password changes that a session remembers.
const MAX_OWN_PASSWORDS: usize = 16;

/// Why an account could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The name is taken.
    #[error("the account already exists")]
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
    #[error("the server cannot generate credentials now")]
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
    if allows(node, user, Ability::SourceLogin) || sign_on::refuses_passwords(node, user) {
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

/// The sessions that continue after a password change.
#[derive(Debug, Clone, Copy)]
pub enum KeptSessions<'a> {
    /// No session, because the old password may have leaked.
    None,
    /// The user's own session that makes the change.
    Own(&'a FullJid),
    /// Those that have logged in with a password and have no token, for a back end that sets a fresh password at each sign-in.
    OfPasswords,
}

/// The result of [`set_password`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordChange {
    /// There is no such account.
    NoAccount,
    /// The account has this password already, so nothing has ended.
    Unchanged,
    /// The account has the new password.
    Changed(Ended),
}

/// Sets a new password for `user`, for all mechanisms. This revokes all device and login tokens, and ends all sessions and their push
/// registrations, except the `kept` ones.
///
/// # Errors
/// [`CreateError`], except [`CreateError::Exists`].
pub async fn set_password(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
    kept: KeptSessions<'_>,
) -> Result<PasswordChange, CreateError> {
    if allows(node, user, Ability::SourceLogin) || sign_on::forbids_new_password(node, user).await? {
        return Err(CreateError::HasSource);
    }
    // Until the commit, someone with the old password can take over the resource, so the bind identifies the session.
    let own_bind = match kept {
        KeptSessions::Own(jid) => node.routes.locate(jid).map(|route| route.index),
        KeptSessions::None | KeptSessions::OfPasswords => None,
    };

    match boxed::future(check_stored_password(node, user, password.clone())).await.verdict {
        PasswordVerdict::Right | PasswordVerdict::Barred(_) => return Ok(PasswordChange::Unchanged),
        PasswordVerdict::Unavailable => return Err(CreateError::Unavailable),
        PasswordVerdict::Wrong => {}
    }

    let credentials = derive(node, password).await?;
    if let Some(session) = own_bind.and_then(|index| node.sessions.get(index)) {
        let mut stamps = session.own_passwords.lock();
        *stamps =
            credentials.stamp().into_iter().chain(stamps.iter().copied()).take(MAX_OWN_PASSWORDS).collect();
    }
    if !boxed::future(store_password(node, user.clone(), credentials, kept)).await? {
        return Ok(PasswordChange::NoAccount);
    }

    let ended = match kept {
        KeptSessions::None => life_cycle::announce(node, user, LifeCycle::PasswordReset, None).await?,
        KeptSessions::Own(jid) => {
            let recorded = boxed::future(sources::revoked_tokens::record(node, user)).await;
            let sessions = devices::end_other_sessions(node, user, own_bind).await;
            let change = AccountChange { user, change: LifeCycle::PasswordChanged, by: Some(jid) };
            life_cycle::run_hooks(node, change).await?;
            recorded?;
            Ended { sessions, ..Ended::default() }
        }
        KeptSessions::OfPasswords => {
            life_cycle::announce(node, user, LifeCycle::PasswordChanged, None).await?
        }
    };
    Ok(PasswordChange::Changed(ended))
}

/// Returns `false` if there is no such account.
async fn store_password(
    node: &NodeContext,
    user: BareJid,
    credentials: Credentials,
    kept: KeptSessions<'_>,
) -> Result<bool, StorageError> {
    let storage = &node.storage;
    let is_upgraded = storage.engine.supports(Feature::PasswordChanges);
    match kept {
        KeptSessions::None if is_upgraded => storage.run(ReplacePassword { user, credentials }).await,
        KeptSessions::OfPasswords if is_upgraded => storage.run(RotatePassword { user, credentials }).await,
        // The push module removes the registrations afterwards.
        _ => storage.run(SetCredentials { user, credentials }).await,
    }
}

/// Whether someone else has changed the password since `session` logged in. Such a session must not take the account back.
///
/// # Errors
/// The error of the store.
pub async fn has_old_password(node: &NodeContext, session: &SessionHandle) -> Result<bool, StorageError> {
    let Some(grant) = session.client().and_then(|connection| connection.grant) else { return Ok(false) };
    let Some(access) = node.storage.ask(GetAccess { user: session.jid.to_bare() }).await? else {
        return Ok(false);
    };
    let keys = &access.account.credentials;
    let is_unchanged = match grant.stamp.map(TokenBasis::of) {
        Some(TokenBasis::Password(stamp)) => keys.has_stamp(stamp),
        // The session is from the time when the domain had a source.
        _ => grant.identity == access.identity,
    };
    Ok(!is_unchanged && !session.has_set_password(keys))
}

/// Ends all sessions of `user` after a link has reset the password. Returns the number of sessions that have ended. Failures are
/// only logged, because the link is used up and the reset cannot be retried.
pub async fn end_sessions_after_reset(node: &Arc<NodeContext>, user: &BareJid) -> usize {
    let ended = life_cycle::announce(node, user, LifeCycle::PasswordReset, None).await;
    let ended = ended
        .inspect_err(|error| {
            tracing::warn!(
                jid = %user, %error,
                "a module failed to process a password reset: its cleanup may be incomplete"
            )
        })
        .unwrap_or_default();
    if ended.unanswered > 0 {
        tracing::warn!(
            jid = %user, sessions = ended.unanswered,
            "sessions with the old password are not known to have ended: they may still be active"
        );
    }
    ended.sessions
}

/// Disables the account of `user`: its sessions end on all nodes, and nobody can log in until it is enabled again. Returns the
/// number of sessions that have ended, or `None` if there is no such account.
///
/// # Errors
/// The error of the store. The call can be repeated.
pub async fn disable_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<Option<usize>, StorageError> {
    Ok(holds::set(node, user, Hold::Operator).await?.map(|ended| ended.sessions))
}

/// Enables a disabled account again, whoever has disabled it. Returns `false` if there is no such account.
///
/// # Errors
/// The error of the store.
pub async fn enable_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<bool, StorageError> {
    Ok(holds::clear(node, user, &Hold::DISABLING).await?.is_some())
}

/// Why a genuine credential with this grant cannot log in. Only a client that has shown the credential gets the reason.
fn login_bar(access: &Access, grant: &AccessGrant) -> Option<AccountRestriction> {
    access.check(grant).err().map(|denial| match denial {
        Denial::Disabled => AccountRestriction::Disabled,
        Denial::Revoked => AccountRestriction::Expired,
    })
}

/// The grant for a login that a source has accepted, with the `basis` of its password or, for a JWT, without one. The account's
/// old keys play no part in it, and `passwords_until` ends exactly the sessions whose grant has a stamp.
///
/// This also holds during a rolling upgrade, because a session's grant stays on the node that has authenticated its connection.
fn source_grant(grant: AccessGrant, basis: Option<TokenBasis>) -> AccessGrant {
    AccessGrant { stamp: basis.map(TokenBasis::stamp), ..grant }
}

/// Derives keys on the blocking pool, because PBKDF2 takes milliseconds. As many derivations run at the same time as there are
/// cores.
pub async fn derive(node: &Arc<NodeContext>, password: Secret) -> Result<Credentials, CreateError> {
    derive_with_salt(node, password, node.random().ok_or(CreateError::Unavailable)?).await
}

/// As [`derive`]. The salt must be unpredictable, and never have been stored for the account.
pub async fn derive_with_salt(
    node: &Arc<NodeContext>,
    password: Secret,
    salt: [u8; 16],
) -> Result<Credentials, CreateError> {
    let iterations = node.config().auth.scram_iterations;
    let derived = on_blocking_pool(node, move || Credentials::derive(password.expose(), iterations, salt));
    Ok(derived.await.ok_or(CreateError::Unavailable)??)
}

/// Returns the credentials for a SCRAM login, and the grant that the stream gets if the login succeeds.
pub async fn fetch_credentials(
    node: &Arc<NodeContext>,
    user: &BareJid,
) -> (CredentialsReply, Option<AccessGrant>) {
    // A stream that was opened before the domain got its source still offers SCRAM.
    if allows(node, user, Ability::SourceLogin) {
        return (CredentialsReply::Unknown, None);
    }
    match node.storage.ask(GetAccess { user: user.clone() }).await {
        Ok(Some(access)) => {
            let grant = access.grant();
            let bar = login_bar(&access, &grant);
            (CredentialsReply::Found { credentials: Box::new(access.account.credentials), bar }, Some(grant))
        }
        Ok(None) => (CredentialsReply::Unknown, None),
        Err(error) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            (CredentialsReply::Unavailable, None)
        }
    }
}

/// Adds single sign-on to the `reply` of [`fetch_credentials`]. Returns the keys of the account's device passwords.
pub async fn fetch_device_passwords(
    node: &NodeContext,
    user: &BareJid,
    reply: &mut CredentialsReply,
) -> Vec<(DeviceId, Credentials)> {
    let CredentialsReply::Found { credentials, .. } = reply else { return Vec::new() };
    if sign_on::refuses_passwords(node, user) {
        **credentials = Credentials::default();
    }
    if !sign_on::applies_to(node, user) {
        return Vec::new();
    }

    match Box::pin(node.storage.ask(ListDevicePasswords { user: user.clone() })).await {
        Ok(passwords) => {
            // The reply supplies the salt.
            if credentials.is_empty()
                && let Some(first) = passwords.first()
            {
                **credentials = first.credentials.clone();
            }
            passwords.into_iter().map(|password| (password.agent.id, password.credentials)).collect()
        }
        Err(error) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            *reply = CredentialsReply::Unavailable;
            Vec::new()
        }
    }
}

/// A key that all nodes share, and that differs for each `purpose`. Returns `None` until the node has read the shared secret.
pub fn signing_key(node: &NodeContext, purpose: &str) -> Option<hmac::Key> {
    let shared = hmac::Key::new(hmac::HMAC_SHA256, node.stream_secret.get()?);
    Some(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&shared, purpose.as_bytes()).as_ref()))
}

/// The result of a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PasswordCheck {
    /// The result for the client.
    pub verdict: PasswordVerdict,
    /// Whether the account exists. For the log only.
    pub is_known: bool,
    /// Identifies the credential, if the device may get a token for it.
    pub stamp: Option<PasswordStamp>,
    /// The rights that the login gives, if it succeeds.
    pub rights: Rights,
    /// The state of the account at the check. A successful login always has one.
    pub grant: Option<AccessGrant>,
}

impl PasswordCheck {
    /// A result without a stamp or a grant.
    fn new(verdict: PasswordVerdict, is_known: bool) -> Self {
        PasswordCheck { verdict, is_known, stamp: None, rights: Rights::default(), grant: None }
    }
}

/// Checks what a client has sent by PLAIN or OAUTHBEARER: one of the [`login_tokens`], a credential of single sign-on, or else a password.
pub async fn check_login(node: &Arc<NodeContext>, user: &BareJid, secret: Secret) -> PasswordCheck {
    let is_ticket = tickets::has_form(&secret);
    if (is_ticket || device_passwords::has_form(&secret)) && sign_on::applies_to(node, user) {
        let check = match is_ticket {
            true => boxed::future(tickets::check(node, user, secret)),
            false => boxed::future(device_passwords::check(node, user, secret)),
        };
        return check.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            PasswordCheck::new(PasswordVerdict::Unavailable, false)
        });
    }
    match boxed::future(login_tokens::check(node, user, &secret)).await {
        Some(check) => check,
        None => check_password(node, user, secret).await,
    }
}

/// Checks the password of a PLAIN login. The check takes as long for an unknown user as for a known one.
pub async fn check_password(node: &Arc<NodeContext>, user: &BareJid, password: Secret) -> PasswordCheck {
    let source = sources::source_for_login(node, user, &password);
    let has_ended = sign_on::refuses_passwords(node, user)
        && !source.as_ref().is_some_and(|source| source.takes_as_token(&password));
    if has_ended
        || (device_passwords::has_form(&password) && allows(node, user, Ability::ProviderCredentials))
    {
        let is_known = matches!(node.storage.ask(GetAccount { user: user.clone() }).await, Ok(Some(_)));
        return PasswordCheck::new(PasswordVerdict::Wrong, is_known);
    }
    if let Some(source) = source {
        return boxed::future(source.log_in(node, user, &password)).await;
    }
    check_stored_password(node, user, password).await
}

/// Checks a password against the account's own keys.
async fn check_stored_password(node: &Arc<NodeContext>, user: &BareJid, password: Secret) -> PasswordCheck {
    let access = match node.storage.ask(GetAccess { user: user.clone() }).await {
        Ok(access) => access,
        Err(error) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            return PasswordCheck::new(PasswordVerdict::Unavailable, false);
        }
    };

    let secret = node.decoy_secret;
    let iterations = node.config().auth.scram_iterations;
    let name = user.as_str().to_owned();
    let grant = access.as_deref().map(Access::grant);
    let is_known = access.is_some();
    let restriction = access.as_deref().zip(grant).and_then(|(access, grant)| login_bar(access, &grant));
    let stored = access.map(|access| access.account.credentials).filter(|keys| !keys.is_empty());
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
        Some(true) => restriction.map_or(PasswordVerdict::Right, PasswordVerdict::Barred),
        Some(false) => PasswordVerdict::Wrong,
        None => PasswordVerdict::Unavailable,
    };

    if verdict == PasswordVerdict::Right
        && let Some((keys, password)) = incomplete
        && let Err(error) = boxed::future(complete_keys(node, user, keys, password)).await
    {
        tracing::warn!(
            jid = %user, %error,
            "cannot add an imported account's missing SCRAM keys; retrying at its next PLAIN login"
        );
    }
    PasswordCheck { stamp, grant, ..PasswordCheck::new(verdict, is_known) }
}

/// Gives an imported account the keys for all mechanisms. Those that it has stay, since clients may have stored keys for their salt.
async fn complete_keys(
    node: &Arc<NodeContext>,
    user: &BareJid,
    before: Box<Credentials>,
    password: Secret,
) -> Result<(), CreateError> {
    // New salts would differ from those of the account's device passwords.
    if sign_on::state_of(node, user).await?.is_some() {
        return Ok(());
    }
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
