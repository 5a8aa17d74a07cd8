//! Deletes a group.

use std::time::{Duration, Instant};

use althing_modules::groups::delete_group_until;

use super::{find, need_members};
use crate::operations::prelude::*;

/// After this time, a request removes no further member.
const WORK_PER_REQUEST: Duration = Duration::from_secs(2);

/// Delete a shared group
///
/// The members lose the contacts that only this group has given them. A large group can need several requests: repeat the
/// request until it is done.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteGroup {
    /// The name of the group.
    pub group: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

impl Operation for DeleteGroup {
    type Output = Progress;

    const SPEC: Spec = Spec::delete("delete_group", "/v1/groups/{group}", Scope::UsersWrite)
        .long_running()
        .example(r#"{"group": "Sales"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Progress, Error> {
        call.name_target(&self.group);
        let began = Instant::now();
        let roster_group = self.group.as_str();
        let role = &call.caller.role;
        let key = find(call, &self.group, self.domain.as_deref()).await?;
        need_members(call, &key).await?;
        if !delete_group_until(call.node, &key, Some(began + WORK_PER_REQUEST)).await? {
            return Ok(Progress { waiting_for: Some("the removal of members".to_owned()) });
        }
        tracing::info!(roster_group, "group deleted by {role}");
        Ok(Progress { waiting_for: None })
    }

    fn is_pending(progress: &Progress) -> bool {
        progress.waiting_for.is_some()
    }
}
