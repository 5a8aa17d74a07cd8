//! Requests about shared roster groups. Each changes one member at most, so that it is answered in seconds.

use std::sync::Arc;

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use tracing::info;

use althing_engine::core::context::NodeContext;
use althing_modules::groups::{GroupError, MemberChanged, change_member, check_name, has_group};
use althing_proto::jid::BareJid;
use althing_storage::{CreateGroup, DeleteGroup, GetGroupMembers, Group, GroupMember, ListGroups};

use super::backend::account_address;

/// A request about groups.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupRequest {
    /// Creates a group: [`GroupAnswer::Done`], with `changed: false` if it exists.
    Create {
        /// The name.
        group: String,
    },
    /// Deletes a group: [`GroupAnswer::Done`], with `changed: false` if it still has members.
    Delete {
        /// The name.
        group: String,
    },
    /// Adds or removes a member: [`GroupAnswer::Member`].
    SetMember {
        /// The name of the group.
        group: String,
        /// `user@domain`.
        jid: String,
        /// Whether the user is to be a member.
        is_member: bool,
    },
    /// Returns a page of the groups: [`GroupAnswer::Groups`].
    List {
        /// The last group of the previous page.
        after: Option<String>,
    },
    /// Returns the members of a group: [`GroupAnswer::Members`].
    Show {
        /// The name.
        group: String,
    },
}

/// The answer to a [`GroupRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum GroupAnswer {
    /// The group was created or deleted, or not.
    Done {
        /// Whether anything changed.
        changed: bool,
    },
    /// The rosters are updated.
    Member {
        /// `false` if the user was a member already, or was none.
        changed: bool,
        /// Number of members that are not contacts of the user, because one of the two rosters is full.
        skipped: u32,
    },
    /// Some groups.
    Groups {
        /// The groups, sorted by name.
        groups: Vec<Group>,
        /// Whether more may follow.
        more: bool,
    },
    /// All members of a group.
    Members {
        /// The members.
        members: Vec<ListedMember>,
    },
}

/// A member of a group.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// `user@domain`.
    pub jid: String,
    /// `member`, or `joining` or `leaving` until all rosters are updated.
    pub state: String,
}

impl From<GroupMember> for ListedMember {
    fn from(member: GroupMember) -> Self {
        let state = match (member.is_leaving, member.is_complete) {
            (true, _) => "leaving",
            (false, false) => "joining",
            (false, true) => "member",
        };
        ListedMember { jid: member.user.to_string(), state: state.to_owned() }
    }
}

/// Answers a request.
pub(super) async fn answer(node: &Arc<NodeContext>, request: GroupRequest) -> anyhow::Result<GroupAnswer> {
    Ok(match request {
        GroupRequest::Create { group } => {
            check_name(&group)?;
            let changed = node.storage.run(CreateGroup { name: group.clone() }).await?;
            if changed {
                info!(roster_group = group, "group created by an operator");
            }
            GroupAnswer::Done { changed }
        }
        GroupRequest::Delete { group } => {
            ensure!(has_group(node, &group).await?, GroupError::NoGroup(group));
            let changed = node.storage.run(DeleteGroup { name: group.clone() }).await?;
            if changed {
                info!(roster_group = group, "group deleted by an operator");
            }
            GroupAnswer::Done { changed }
        }
        GroupRequest::SetMember { group, jid, is_member } => {
            set_member(node, &group, &jid, is_member).await?
        }
        GroupRequest::List { after } => {
            let page = node.storage.ask(ListGroups { after, limit: u64::MAX }).await?;
            GroupAnswer::Groups { groups: page.rows, more: page.more }
        }
        GroupRequest::Show { group } => {
            check_name(&group)?;
            let members = node.storage.ask(GetGroupMembers { name: group.clone() }).await?;
            let members = members.ok_or(GroupError::NoGroup(group))?;
            GroupAnswer::Members { members: members.into_iter().map(ListedMember::from).collect() }
        }
    })
}

async fn set_member(
    node: &Arc<NodeContext>,
    roster_group: &str,
    jid: &str,
    is_member: bool,
) -> anyhow::Result<GroupAnswer> {
    // A member whose domain is not served any more can still be removed.
    let user = match is_member {
        true => account_address(jid, &node.config().xmpp.domains)?,
        false => address_of_user(jid)?,
    };
    let MemberChanged { is_changed, skipped } = change_member(node, roster_group, &user, is_member).await?;
    match (is_changed, is_member) {
        (true, true) => info!(jid = %user, roster_group, "member added to a group by an operator"),
        (true, false) => info!(jid = %user, roster_group, "member removed from a group by an operator"),
        (false, _) => {}
    }
    Ok(GroupAnswer::Member { changed: is_changed, skipped })
}

/// Parses the address of an account on any domain.
fn address_of_user(jid: &str) -> anyhow::Result<BareJid> {
    let domain = althing_proto::jid::parse(jid).map(|parsed| parsed.domain().as_str().to_owned());
    account_address(jid, &Vec::from_iter(domain.ok()))
}
