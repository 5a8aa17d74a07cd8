//! Creates a group.

use althing_modules::groups::create_group;

use super::{exact_key, find};
use crate::operations::prelude::*;

/// Create a shared group
///
/// The members of a group have each other as contacts, and see each other's presence. A group with a `domain` accepts only
/// users of that domain, and each domain has its own group names. A server-wide group needs a key for all domains.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateGroup {
    /// The name that users see in their contact lists: up to 128 bytes, without control characters or leading or trailing spaces.
    pub group: String,
    /// The domain that the group belongs to. Omit it for a server-wide group.
    pub domain: Option<String>,
}

impl Operation for CreateGroup {
    type Output = Changed;

    const SPEC: Spec =
        Spec::put("create_group", "/v1/groups/{group}", Scope::UsersWrite).example(r#"{"group": "Sales"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        call.name_target(&self.group);
        if let Some(domain) = &self.domain {
            call.domain(domain)?;
        }
        // With a single domain, a server-wide group would only hide the directory's group of the same name.
        let has_one_domain = call.node.config().xmpp.domains.len() == 1;
        let key = match has_one_domain {
            true => find(call, &self.group, self.domain.as_deref()).await?,
            false => exact_key(call, &self.group, self.domain.as_deref())?,
        };
        let changed = create_group(call.node, &key).await?;
        if changed {
            tracing::info!(roster_group = self.group, "group created by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
