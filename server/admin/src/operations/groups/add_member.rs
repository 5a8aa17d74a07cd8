//! Adds a member to a group.

use althing_modules::groups::{MemberChanged, change_member};

use super::{find, need_members};
use crate::operations::prelude::*;

/// Add a member to a shared group
///
/// The user and the other members become contacts. A group has up to 10,000 members, and a user up to 32 groups. If a member
/// is in `xmpp.admins`, this needs the scope `all`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddGroupMember {
    /// The name of the group.
    pub group: String,
    /// The address of the account.
    pub user: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

/// The result of adding a member to a shared group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedGroupMember {
    /// False if the user was already a member.
    pub changed: bool,
    /// The number of members who have not become contacts of the user, because one of the two contact lists is full.
    /// It is 0 unless an earlier release has stored the group's members in the user's contact list.
    pub skipped: u32,
}

impl Operation for AddGroupMember {
    type Output = AddedGroupMember;

    const SPEC: Spec = Spec::put("add_group_member", "/v1/groups/{group}/members/{user}", Scope::UsersWrite)
        .errors(&[ErrorKind::Full])
        .example(r#"{"group": "Sales", "user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<AddedGroupMember, Error> {
        call.name_target(&self.group);
        let user = call.account_to_change(&self.user).await?;
        let roster_group = self.group.as_str();
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        if call.caller.need(Scope::All).is_err() {
            need_members(call, &key).await?;
        }
        call.provide(&user).await?;
        let MemberChanged { is_changed, skipped } = change_member(call.node, &key, &user, true).await?;
        if is_changed {
            tracing::info!(jid = %user, roster_group, "member added to a group by {}", call.caller.role);
        }
        Ok(AddedGroupMember { changed: is_changed, skipped })
    }
}
