//! Links that reset a password. For a client, such a link is an invitation for a name (XEP-0445), and the registration sets the
//! password of the account that has this name. Prosody and Snikket do the same.

use std::net::IpAddr;
use std::sync::Arc;

use althing_cluster::boxed;
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::auth;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::time::Timestamp;
use althing_storage::{
    GetResetLink, InvitationHash, InvitationRefusal, PutAdminResetLink, PutKeyResetLink, PutResetLink,
    ResetLink, StorageError, UseResetLink,
};

use super::registration::derive_keys;
use super::{InvitationError, Links, Preauth, Token};

/// Creates a link for `user`, which replaces the older one. It is valid only until the API key `key` is revoked, or the account
/// of `administrator` is disabled or gets another password.
///
/// # Errors
/// There is no such account, or the store does not answer.
pub async fn create_reset_link(
    node: &NodeContext,
    user: &BareJid,
    expires: Timestamp,
    key: Option<u64>,
    administrator: Option<BareJid>,
) -> Result<Links, InvitationError> {
    let token = Token::new(node.random().ok_or(InvitationError::Unavailable)?);
    let link = PutResetLink { hash: token.hash(), user: user.clone(), expires };

    let is_stored = match (key, administrator) {
        (Some(key), _) => node.storage.run(PutKeyResetLink { link, key }).await?,
        (_, Some(creator))
            if node.serves(creator.domain().as_str())
                && node.storage.engine.supports(ProtocolFeature::BoundInvitations) =>
        {
            node.storage.run(PutAdminResetLink { link, creator }).await?
        }
        _ => node.storage.run(link).await?,
    };
    if !is_stored {
        return Err(StorageError::UnknownUser { user: user.clone() }.into());
    }
    Ok(Links::of_reset(&node.config(), user, &token))
}

/// Returns a link that is open at `now`.
pub(super) async fn find_open(
    node: &NodeContext,
    hash: InvitationHash,
    now: Timestamp,
) -> Result<ResetLink, InvitationError> {
    let has_own_password = |link: &ResetLink| {
        node.serves(link.user.domain().as_str()) && allows(node, &link.user, Ability::OwnPassword)
    };
    let found = node.storage.ask(GetResetLink { hash }).await?;
    let link = found.filter(has_own_password).ok_or(InvitationRefusal::Unknown)?;
    link.check_open(now)?;
    Ok(link)
}

/// Sets the password of `user`, and uses the link if this succeeds.
pub(super) async fn set_password(
    node: &Arc<NodeContext>,
    Preauth { hash, presented, salt, .. }: Preauth,
    user: &BareJid,
    password: Secret,
    peer: IpAddr,
) -> Result<(), InvitationError> {
    if find_open(node, hash, presented).await?.user != *user {
        return Err(InvitationRefusal::OtherName.into());
    }
    let change = UseResetLink { hash, presented, credentials: derive_keys(node, password, salt).await? };
    let node = Arc::clone(node);
    let user = user.clone();
    // The task continues if a browser closes its connection.
    let task = boxed::spawn(async move { commit(&node, change, &user, peer).await });
    task.await.unwrap_or(Err(InvitationError::Unavailable))
}

async fn commit(
    node: &Arc<NodeContext>,
    change: UseResetLink,
    user: &BareJid,
    peer: IpAddr,
) -> Result<(), InvitationError> {
    let hash = change.hash;
    let presented = change.presented;
    if !node.storage.run(change).await? {
        // Another request was faster. The link says what has happened.
        find_open(node, hash, presented).await?;
        return Err(InvitationRefusal::Unknown.into());
    }
    let sessions = auth::end_sessions_after_reset(node, user).await;
    tracing::info!(jid = %user, %peer, sessions, "password reset by a link");
    Ok(())
}
