//! Describes a group.

use althing_storage::{GroupMember, GroupName};

use super::{find, read_members};
use crate::operations::prelude::*;

/// Get a shared group with its members
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGroup {
    /// The name of the group.
    pub group: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

/// A shared group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// Its name.
    pub group: String,
    /// The domain that it belongs to. Absent for a server-wide group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// All its members, sorted by domain and name.
    pub members: Vec<ListedGroupMember>,
}

/// A member of a shared group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GroupMember")]
pub struct ListedGroupMember {
    /// The address of the account.
    pub user: String,
    /// `member`, or `joining` or `leaving` until all contact lists are updated.
    #[schemars(extend("enum" = ["member", "joining", "leaving"]))]
    pub state: String,
}

impl From<GroupMember> for ListedGroupMember {
    fn from(member: GroupMember) -> Self {
        let state = match (member.is_leaving, member.is_complete) {
            (true, _) => "leaving",
            (false, false) => "joining",
            (false, true) => "member",
        };
        ListedGroupMember { user: member.user.into_inner(), state: state.to_owned() }
    }
}

impl Operation for GetGroup {
    type Output = Group;

    const SPEC: Spec =
        Spec::get("get_group", "/v1/groups/{group}", Scope::UsersRead).example(r#"{"group": "Sales"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Group, Error> {
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        let members = read_members(call, &key).await?;
        let domain = GroupName::from_key(&key).domain.map(str::to_owned);
        Ok(Group {
            group: self.group,
            domain,
            members: members.into_iter().map(ListedGroupMember::from).collect(),
        })
    }
}
