//! Checks credentials again after their authentication.
//!
//! A revocation asks the nodes to end its sessions. A node can miss this request, and the revoking node can fail before it sends it.
//! So each node also compares its sessions with the store, at a low and constant rate.
//!
//! A running session ends at the periodic check if its password and its generation are both outdated. A password change that
//! keeps sessions therefore keeps the generation. For a directory's password, a row holds the time of its last change and the
//! first generation after it.
//!
//! A session that began with a password, or with a device token obtained for one, has a stamp in its `AccessGrant`. For a
//! directory's or web service's password, the stamp is only a marker. Once `passwords_until` is reached, these sessions end.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tracing::info;

use althing_cluster::boxed;
use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{
    Access, GetAccess, GetApiKey, GetDirectoryPasswords, GetTokenDevice, IsStreamClosed, StorageError,
    StreamKey, TokenBasis,
};

use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::core::jobs::{Job, Next, Scope};
use crate::session::handle::{ClientConnection, EndReason, SessionHandle};
use crate::session::{ending, sign_on};

/// The delay between two passes over all sessions.
const PASS_INTERVAL: Duration = Duration::from_mins(1);
/// The number of sessions in one request to the store, and the delay after it.
const BATCH_SESSIONS: usize = 50;
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// The time for a revocation in progress to end its sessions itself. It names the reason, and an owner who deletes the account gets
/// the response first (XEP-0077 §3.2).
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Whether the credential of `connection` was revoked since its authentication. A new session checks this too, but by then it has
/// already replaced another one.
pub(crate) fn is_revoked<'a>(
    node: &'a NodeContext,
    user: &'a BareJid,
    connection: Option<ClientConnection>,
) -> BoxFuture<'a, Result<bool, StorageError>> {
    is_revoked_or_closed(node, user, connection, None)
}

/// As [`is_revoked`]. The same request checks whether the record of `stream` was closed.
pub(super) fn is_revoked_or_closed<'a>(
    node: &'a NodeContext,
    user: &'a BareJid,
    connection: Option<ClientConnection>,
    stream: Option<StreamKey>,
) -> BoxFuture<'a, Result<bool, StorageError>> {
    Box::pin(async move {
        let stream = stream.map(|key| IsStreamClosed { key });
        let Some(ClientConnection { grant: Some(grant), device, rights, .. }) = connection else {
            let Some(stream) = stream else { return Ok(false) };
            return node.storage.ask(stream).await;
        };
        let device = Vec::from_iter(device.map(|device| GetTokenDevice { user: user.clone(), device }));
        let key = Vec::from_iter(rights.key.map(|id| GetApiKey { id }));
        let access = GetAccess { user: user.clone() };
        let stream = Vec::from_iter(stream);
        let ((access, closed), (device, key)) = node.storage.ask(((access, stream), (device, key))).await?;
        Ok(access.is_none_or(|access| access.check(&grant).is_err())
            || closed.contains(&true)
            || device.into_iter().flatten().any(|status| status.device.is_none())
            || key.iter().any(Option::is_none))
    })
}

/// Whether `auth.blocked_accounts` ends the sessions of `user`. It refuses logins, and a bot's session has none.
pub(crate) fn is_blocked(node: &NodeContext, user: &BareJid) -> bool {
    node.config().blocks_account(user) && !allows(node, user, Ability::RunByPlugin)
}

/// The stream error for the sessions of an account in `auth.blocked_accounts`.
pub(crate) fn blocked() -> StreamError {
    StreamError::new(StreamCondition::NotAuthorized, "the account is blocked")
}

/// Ends this node's sessions of the accounts in `auth.blocked_accounts`, after that list has changed.
pub async fn end_blocked_sessions(node: &NodeContext) {
    let sessions =
        node.sessions.filter_map(|session| is_blocked(node, &session.jid.to_bare()).then_some(session));
    for session in sessions.await {
        info!(jid = %session.jid, "ending a session of an account in auth.blocked_accounts");
        boxed::spawn(async move { session.end(EndReason::Error(blocked())).await });
    }
}

/// A new generation alone ends only the sessions of login tokens, because others survive the revocation of all devices.
fn may_continue(session: &SessionHandle, access: &Access) -> bool {
    let grant = match session.client().and_then(|connection| connection.grant) {
        Some(grant) if session.rights.is_of_token() || grant.identity.id != access.identity.id => grant,
        _ => access.grant(),
    };
    access.check(&grant).is_ok()
}

/// Whether the session's password was replaced by a change that ends sessions.
async fn has_revoked_password(
    node: &NodeContext,
    session: &SessionHandle,
    access: &Access,
) -> Result<bool, StorageError> {
    let Some(grant) = session.client().and_then(|connection| connection.grant) else { return Ok(false) };
    // A change that keeps sessions also keeps the generation, but only once all nodes are upgraded.
    if grant.identity == access.identity || !node.storage.engine.supports(Feature::PasswordChanges) {
        return Ok(false);
    }

    match grant.stamp.map(TokenBasis::of) {
        Some(TokenBasis::Password(stamp)) => {
            let keys = &access.account.credentials;
            Ok(!keys.has_stamp(stamp) && !session.has_set_password(keys))
        }
        Some(TokenBasis::Directory(_)) => {
            let known =
                node.storage.ask(GetDirectoryPasswords { users: vec![session.jid.to_bare()] }).await?;
            Ok(known.iter().flatten().any(|password| grant.identity.generation < password.first_generation))
        }
        Some(TokenBasis::DevicePassword(_) | TokenBasis::Ticket(_)) | None => Ok(false),
    }
}

/// Whether the session has logged in with its account's or its source's password, or with a device token that stands in for one.
fn has_used_password(session: &SessionHandle) -> bool {
    let has_stamp = session.client().and_then(|connection| connection.grant?.stamp).is_some();
    has_stamp && !session.rights.is_of_token()
}

/// Why single sign-on ends a session: its old password has expired, its device password is revoked, or the account is suspended.
async fn sign_on_refusal(
    node: &NodeContext,
    session: &SessionHandle,
) -> Result<Option<StreamError>, StorageError> {
    let user = session.jid.to_bare();
    let is_revoked = match session.device.filter(|device| device.is_password()) {
        Some(device) => node
            .storage
            .ask(GetTokenDevice { user: user.clone(), device })
            .await?
            .is_none_or(|status| status.device.is_none()),
        None => sign_on::refuses_passwords(node, &user) && has_used_password(session),
    };
    if is_revoked { Ok(Some(ending::revoked())) } else { sign_on::suspension(node, &user).await }
}

async fn check_sessions(node: &NodeContext) -> Result<(), StorageError> {
    let indexes = Vec::from_iter(node.sessions.all().iter().map(|session| session.index));
    for batch in indexes.chunks(BATCH_SESSIONS) {
        let sessions = Vec::from_iter(batch.iter().filter_map(|index| node.sessions.get(*index)));
        let queries =
            Vec::from_iter(sessions.iter().map(|session| GetAccess { user: session.jid.to_bare() }));
        let accounts = node.storage.ask(queries).await?;

        for (session, access) in sessions.into_iter().zip(accounts) {
            let error = match access.filter(|access| may_continue(&session, access)) {
                None => Some(StreamCondition::NotAuthorized.into()),
                Some(access) if has_revoked_password(node, &session, &access).await? => {
                    Some(ending::revoked())
                }
                Some(_) if is_blocked(node, &session.jid.to_bare()) => Some(blocked()),
                Some(_) => sign_on_refusal(node, &session).await?,
            };
            if let Some(error) = error {
                info!(jid = %session.jid, "ending a session whose access was revoked");
                let reason = EndReason::Error(error);
                boxed::spawn(async move {
                    sleep(GRACE_PERIOD).await;
                    session.end(reason).await;
                });
            }
        }

        sleep(BATCH_DELAY).await;
    }
    Ok(())
}

/// Periodically ends this node's sessions of disabled, blocked, suspended and deleted accounts, and of revoked passwords and
/// login tokens. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || Ok(check_sessions(&node).await.map(|()| Next::Interval)?);
    Job::cleanup("session_access", PASS_INTERVAL, Scope::EveryNode).run(&node, round).await;
}
