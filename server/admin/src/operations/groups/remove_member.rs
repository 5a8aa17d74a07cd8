//! Removes a member from a group.

use althing_modules::groups::change_member;

use super::find;
use crate::operations::prelude::*;
use crate::operations::{parse_account, parse_address};

/// Remove a member from a shared group
///
/// Contacts that users added themselves are kept. Invitations that were created before the removal no longer admit to the group.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveGroupMember {
    /// The name of the group.
    pub group: String,
    /// The address of the account.
    pub user: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

impl Operation for RemoveGroupMember {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_group_member", "/v1/groups/{group}/members/{user}", Scope::UsersWrite)
            .example(r#"{"group": "Sales", "user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        call.name_target(&self.group);
        call.name_target(&self.user);
        // A member whose domain is not served any more can still be removed.
        let domain = parse_address(&self.user)?.domain().as_str().to_owned();
        let user = parse_account(&self.user, &[domain])?;
        let roster_group = self.group.as_str();
        call.need_account(&user)?;
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        let changed = change_member(call.node, &key, &user, false).await?.is_changed;
        if changed {
            tracing::info!(jid = %user, roster_group, "member removed from a group by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
