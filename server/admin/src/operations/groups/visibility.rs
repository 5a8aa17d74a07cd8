//! Reads and changes whether non-members see a group.

use althing_modules::groups::{GroupError, is_visible, set_visible};
use althing_storage::{MAX_GROUP_MEMBERS, MAX_VISIBLE_GROUPS};

use super::{find, need_members, read_members};
use crate::operations::prelude::*;

/// Get the visibility of a shared group
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGroupVisibility {
    /// The name of the group.
    pub group: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

/// The visibility of a shared group.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct GroupVisibility {
    /// Whether non-members see the group.
    pub visible: bool,
}

impl Operation for GetGroupVisibility {
    type Output = GroupVisibility;

    const SPEC: Spec = Spec::get("get_group_visibility", "/v1/groups/{group}/visibility", Scope::UsersRead)
        .example(r#"{"group": "Sales"}"#);

    async fn run(self, call: &Call<'_>) -> Result<GroupVisibility, Error> {
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        read_members(call, &key).await?;
        Ok(GroupVisibility { visible: is_visible(call.node, &key).await? })
    }
}

/// Set the visibility of a shared group
///
/// Each member of a visible group appears, with presence, in the contact lists of all registered users of the member's domain.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetGroupVisibility {
    /// The name of the group.
    pub group: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
    /// Whether non-members see the group.
    pub visible: bool,
}

impl Operation for SetGroupVisibility {
    type Output = Changed;

    const SPEC: Spec = Spec::put("set_group_visibility", "/v1/groups/{group}/visibility", Scope::UsersWrite)
        .example(r#"{"group": "Sales", "visible": true}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        call.name_target(&self.group);
        call.name_change(if self.visible { "visible" } else { "hidden" });
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        need_members(call, &key).await?;
        match set_visible(call.node, &key, self.visible).await {
            Err(GroupError::Full(_)) => Err(Error::new(
                ErrorKind::Full,
                format!(
                    "at most {MAX_VISIBLE_GROUPS} groups with {MAX_GROUP_MEMBERS} members in total can be visible: hide another one"
                ),
            )),
            changed => Ok(Changed { changed: changed? }),
        }
    }
}
