//! Lists the groups.

use althing_modules::groups::check_key;
use althing_storage::GroupName;

use super::permitted_domain;
use crate::operations::prelude::*;

/// List the shared groups
///
/// Results are sorted by domain and name, with server-wide groups last.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGroups {
    /// Lists only the groups that belong to this domain. Without it, the key must be valid for all domains.
    pub domain: Option<String>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A shared group in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedGroup {
    /// Its name.
    pub group: String,
    /// The domain that it belongs to. Absent for a server-wide group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The number of its members.
    pub members: u32,
}

impl Operation for ListGroups {
    type Output = Page<ListedGroup>;

    const SPEC: Spec = Spec::get("list_groups", "/v1/groups", Scope::UsersRead);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedGroup>, Error> {
        let domain = permitted_domain(call, self.domain.as_deref())?;
        self.after.as_deref().map(check_key).transpose()?;
        let prefix = GroupName { domain: domain.as_deref(), name: "" }.key();
        let after = self.after.max(domain.is_some().then(|| prefix.clone()));
        let limit = self.limit.0;

        let mut rows =
            call.node.storage.list(althing_storage::ListGroups { after, limit: limit as u64 + 1 }).await?;
        rows.retain(|row| row.name.starts_with(&prefix));
        let has_more = rows.len() > limit;
        rows.truncate(limit);

        let last = if has_more { rows.last() } else { None };
        let items = rows.iter().map(|row| {
            let GroupName { domain, name } = GroupName::from_key(&row.name);
            ListedGroup { group: name.to_owned(), domain: domain.map(str::to_owned), members: row.members }
        });
        Ok(Page { items: items.collect(), next: last.map(|last| last.name.clone()) })
    }
}
