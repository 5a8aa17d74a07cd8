//! Creates a group.

use schemars::JsonSchema;
use serde::Deserialize;

use althing_modules::groups::check_name;

use super::need_all_domains;
use crate::operations::values::Changed;
use crate::operations::{Call, Error, Operation, Scope, Spec};

/// Create a shared group
///
/// The members of a group have each other as contacts, and see each other's presence. Groups belong to no domain, so
/// their operations need a key for all domains of the server.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateGroup {
    /// The name that users see in their contact lists: up to 128 bytes, without control characters or leading or trailing spaces.
    pub group: String,
}

impl Operation for CreateGroup {
    type Output = Changed;

    const SPEC: Spec =
        Spec::put("create_group", "/v1/groups/{group}", Scope::UsersWrite).example(r#"{"group": "Sales"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        call.name_target(&self.group);
        need_all_domains(call)?;
        check_name(&self.group)?;
        let changed =
            call.node.storage.run(althing_storage::CreateGroup { name: self.group.clone() }).await?;
        if changed {
            tracing::info!(roster_group = self.group, "group created by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
