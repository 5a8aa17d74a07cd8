//! Shared roster groups: changes their members, and notifies the sessions whose rosters change. Groups have no protocol of
//! their own, because clients see ordinary roster items (RFC 6121 §2).

use std::sync::Arc;

use futures_util::future::join_all;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::UserEvent;
use althing_engine::routing;
use althing_engine::routing::nodes::account_events;
use althing_proto::jid::BareJid;
use althing_storage::{
    ChangeGroupMember, CreateGroup, GetGroupMembers, GroupMemberOutcome, GroupRostersUpdated,
    MAX_GROUP_MEMBERS, MAX_GROUP_NAME_BYTES, MAX_GROUPS_OF_USER, Query, StorageError, SummarizeAccounts,
    UpdateGroupRosters, current_cause, with_cause,
};

use super::event;
use crate::pubsub::last_items_for;

/// Why a group was not changed. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The name cannot be used.
    #[error(
        "the name of a group has 1 to {MAX_GROUP_NAME_BYTES} bytes, no control characters, and no space at its ends"
    )]
    InvalidName,
    /// There is no group with this name.
    #[error(
        "there is no group \"{0}\"; `althing group list` shows the groups, and `althing group create` makes one"
    )]
    NoGroup(String),
    /// The user has no account.
    #[error("{0} has no account; `althing user add` creates one")]
    NoAccount(BareJid),
    /// The group with this name is full.
    #[error("the group \"{0}\" has {MAX_GROUP_MEMBERS} members, which is the limit")]
    Full(String),
    /// The user is in too many groups.
    #[error("a user can be in at most {MAX_GROUPS_OF_USER} groups")]
    TooMany,
    /// The store has failed. The change can be repeated.
    #[error(transparent)]
    Storage(StorageError),
}

impl From<StorageError> for GroupError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::UnknownUser { user } => GroupError::NoAccount(user),
            other => GroupError::Storage(other),
        }
    }
}

/// The result of [`change_member`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberChanged {
    /// `false` if the user was a member already, or was none.
    pub is_changed: bool,
    /// Number of members that are not contacts of the user, because one of the two rosters is full.
    pub skipped: u32,
}

/// Checks the name of a group, which clients get as XML.
pub fn check_name(group: &str) -> Result<(), GroupError> {
    let is_valid = (1..=MAX_GROUP_NAME_BYTES).contains(&group.len())
        && group.trim() == group
        && !group.chars().any(|c| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'));
    if is_valid { Ok(()) } else { Err(GroupError::InvalidName) }
}

/// Whether the group exists.
pub async fn has_group(node: &NodeContext, group: &str) -> Result<bool, GroupError> {
    check_name(group)?;
    Ok(node.storage.ask(GetGroupMembers { name: group.to_owned() }).await?.is_some())
}

/// Adds a user to a group, as [`change_member`] does. With `create`, a missing group is created. Returns `false` if the user
/// was a member already.
pub(crate) async fn add_member(
    node: &Arc<NodeContext>,
    group: &str,
    user: &BareJid,
    create: bool,
) -> Result<bool, GroupError> {
    if create && !has_group(node, group).await? {
        node.storage.run(CreateGroup { name: group.to_owned() }).await?;
    }
    Ok(change_member(node, group, user, true).await?.is_changed)
}

/// Adds or removes a member, updates the rosters, and notifies the sessions on all nodes. The change continues if the caller
/// stops waiting for it. After an error, a repetition completes it.
pub async fn change_member(
    node: &Arc<NodeContext>,
    group: &str,
    user: &BareJid,
    is_member: bool,
) -> Result<MemberChanged, GroupError> {
    check_name(group)?;
    let change = ChangeGroupMember { name: group.to_owned(), user: user.clone(), is_member };
    let changed = tokio::spawn(with_cause(current_cause(), perform(Arc::clone(node), change))).await;
    changed.unwrap_or(Err(GroupError::Storage(StorageError::Closed)))
}

async fn perform(node: Arc<NodeContext>, change: ChangeGroupMember) -> Result<MemberChanged, GroupError> {
    let (name, user) = (change.name.clone(), change.user.clone());
    let is_changed = match node.storage.run(change).await? {
        GroupMemberOutcome::Changed => true,
        GroupMemberOutcome::Unchanged => false,
        GroupMemberOutcome::NoGroup => return Err(GroupError::NoGroup(name)),
        GroupMemberOutcome::GroupFull => return Err(GroupError::Full(name)),
        GroupMemberOutcome::TooManyGroups => return Err(GroupError::TooMany),
    };
    let (step, mut skipped) = (UpdateGroupRosters { name, user, limits: node.roster_limits() }, 0);
    loop {
        let updated = node.storage.run(step.clone()).await?;
        Box::pin(notify(&node, &step.user, &updated)).await;
        skipped += updated.skipped;
        if !updated.more {
            break;
        }
    }
    if skipped > 0 {
        let (jid, roster_group) = (step.user.as_str(), step.name.as_str());
        tracing::warn!(jid, roster_group, "members of a group are missing in a roster: limits.roster_items");
    }
    Ok(MemberChanged { is_changed, skipped })
}

/// Notifies the sessions of the changes of one step. Each session sends the roster push, and its presence to the contact.
/// Waiting for them keeps a large group from filling their mailboxes.
async fn notify(node: &Arc<NodeContext>, user: &BareJid, updated: &GroupRostersUpdated) {
    if let Some(((contact, last), earlier)) = updated.own.split_last() {
        for (contact, changed) in earlier {
            account_events::notify(node, user, &event(contact, changed));
        }
        account_events::notify_and_wait(node, user, &event(contact, last)).await;
    }
    let mut waiting = Vec::new();
    for (member, changed) in &updated.others {
        let event = event(user, changed);
        waiting.push(async move { account_events::notify_and_wait(node, member, &event).await });
    }
    join_all(waiting).await;
    for (member, changed) in &updated.others {
        let presence = changed.outcome.presence;
        if presence.owner_gained && is_online(node, member) {
            // The presence of the user has arrived before the push, and clients may ignore that of strangers.
            account_events::notify(node, user, &UserEvent::Probe { from: member.clone().into() });
            routing::drive(node, last_items_for(node, user, member).await).await;
        }
        if presence.contact_gained && is_online(node, user) {
            routing::drive(node, last_items_for(node, member, user).await).await;
        }
    }
}

fn is_online(node: &NodeContext, user: &BareJid) -> bool {
    !node.routes.locate_account(user).is_empty()
}

/// Removes a user whose account is about to be deleted from all groups. The store would do so too, but notifies nobody.
pub(crate) async fn leave_all(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), GroupError> {
    let question = SummarizeAccounts { users: vec![user.clone()] };
    if !node.storage.engine.has_version(Query::from(question.clone()).since()) {
        return Ok(());
    }
    let summary = node.storage.ask(question).await?.pop().flatten();
    for group in summary.map(|summary| summary.groups).unwrap_or_default() {
        change_member(node, &group, user, false).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_text_that_a_roster_can_have() {
        for name in ["Team", "R&D <Z\u{fc}rich>", &"x".repeat(MAX_GROUP_NAME_BYTES)] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", " a", "a ", "a\0b", "a\nb", "\u{ffff}", &"x".repeat(MAX_GROUP_NAME_BYTES + 1)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }
}
