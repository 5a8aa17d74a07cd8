//! Requests about shared roster groups. Each is answered in seconds.

use serde::{Deserialize, Serialize};

use althing_storage::Group;

use crate::operations::groups::{
    AddGroupMember, CreateGroup, DeleteGroup, GetGroup, ListGroups, RemoveGroupMember,
};
use crate::operations::values::Limit;
use crate::operations::{Caller, Error, Operations};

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

/// Answers a request.
pub(super) async fn answer(operations: &Operations, request: GroupRequest) -> Result<GroupAnswer, Error> {
    let caller = &Caller::operator();
    Ok(match request {
        GroupRequest::Create { group } => {
            GroupAnswer::Done { changed: operations.run(caller, CreateGroup { group }).await?.changed }
        }
        GroupRequest::Delete { group } => {
            let progress = operations.run(caller, DeleteGroup { group }).await?;
            GroupAnswer::Done { changed: progress.waiting_for.is_none() }
        }
        GroupRequest::SetMember { group, jid, is_member: true } => {
            let added = operations.run(caller, AddGroupMember { group, user: jid }).await?;
            GroupAnswer::Member { changed: added.changed, skipped: added.skipped }
        }
        GroupRequest::SetMember { group, jid, is_member: false } => {
            let removed = operations.run(caller, RemoveGroupMember { group, user: jid }).await?;
            GroupAnswer::Member { changed: removed.changed, skipped: 0 }
        }
        GroupRequest::List { after } => {
            let page = operations.run(caller, ListGroups { after, limit: Limit(Limit::MAX) }).await?;
            let groups = page.items.into_iter().map(|item| Group { name: item.group, members: item.members });
            GroupAnswer::Groups { groups: groups.collect(), more: page.next.is_some() }
        }
        GroupRequest::Show { group } => {
            let members = operations.run(caller, GetGroup { group }).await?.members.into_iter();
            let members = members.map(|member| ListedMember { jid: member.user, state: member.state });
            GroupAnswer::Members { members: members.collect() }
        }
    })
}
