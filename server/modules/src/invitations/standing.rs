//! A removal outranks an older invitation, and so does the revocation of the API key that created it.
//!
//! Whoever was removed can register another name, so an invitation loses the group or room for everybody.

use std::sync::Arc;

use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{GetGroupMembers, GetInvitationStanding, Invitation, InvitationStanding, StorageError};

use crate::groups::{self, GroupError};

/// Why an invitee has not become a member of a group.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinGroupError {
    #[error("the group has removed a member, or was deleted, since the invitation was created")]
    Outranked,
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Whether all nodes record removals, and know what an invitation is bound to.
pub fn is_supported(node: &NodeContext) -> bool {
    node.storage.engine.supports(ProtocolFeature::BoundInvitations)
}

/// Reads what has become of an invitation since its creation.
///
/// # Errors
/// The store does not respond.
pub async fn read(node: &NodeContext, invitation: &Invitation) -> Result<InvitationStanding, StorageError> {
    if is_supported(node) {
        return node.storage.ask(GetInvitationStanding { hash: invitation.hash }).await;
    }

    let mut standing = InvitationStanding::default();
    for key in &invitation.groups {
        if node.storage.ask(GetGroupMembers { name: key.clone() }).await?.is_some() {
            standing.groups.push(key.clone());
        }
    }
    Ok(standing)
}

/// Whether `user` is in the shared group with the key `group`.
pub(super) async fn is_in_group(
    node: &NodeContext,
    group: &str,
    user: &BareJid,
) -> Result<bool, StorageError> {
    let members = node.storage.ask(GetGroupMembers { name: group.to_owned() }).await?;
    Ok(members.unwrap_or_default().iter().any(|member| member.user == *user))
}

/// Makes `user` a member of one of the invitation's groups.
pub(super) async fn join_group(
    node: &Arc<NodeContext>,
    invitation: &Invitation,
    group: &str,
    user: &BareJid,
) -> Result<(), JoinGroupError> {
    // In this order, a member who keeps accepting the invitation cannot undo a concurrent removal.
    if is_in_group(node, group, user).await? {
        return Ok(());
    }
    if !read(node, invitation).await?.groups.iter().any(|admitted| admitted == group) {
        return Err(JoinGroupError::Outranked);
    }

    groups::add_member(node, group, user, false).await?;
    Ok(())
}
