//! Requests about shared roster groups. Each is answered in seconds.

use serde::{Deserialize, Serialize};

/// A request about groups. It names them by their [keys](althing_storage::GroupName::key), so a node that does not support a domain's
/// groups rejects the name instead of changing a server-wide group.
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
        /// The groups, sorted by key.
        groups: Vec<GroupSummary>,
        /// Whether more may follow.
        more: bool,
    },
    /// All members of a group.
    Members {
        /// The members.
        members: Vec<ListedMember>,
    },
}

/// A group in a list.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummary {
    /// The name that users see.
    pub name: String,
    /// The domain that it belongs to. Absent for a server-wide group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The number of members.
    pub members: u32,
}

/// A member of a group.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// `user@domain`.
    pub jid: String,
    /// `member`, or `joining` or `leaving` until all rosters are updated.
    pub state: String,
}
