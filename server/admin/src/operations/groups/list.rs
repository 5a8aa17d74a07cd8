//! Lists the groups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_modules::groups::check_name;

use super::need_all_domains;
use crate::operations::values::{Limit, Page};
use crate::operations::{Call, Error, Operation, Scope, Spec};

/// List the shared groups
///
/// Results are sorted by name.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGroups {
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
    /// The number of its members.
    pub members: u32,
}

impl Operation for ListGroups {
    type Output = Page<ListedGroup>;

    const SPEC: Spec = Spec::get("list_groups", "/v1/groups", Scope::UsersRead);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedGroup>, Error> {
        need_all_domains(call)?;
        self.after.as_deref().map(check_name).transpose()?;
        let list = althing_storage::ListGroups { after: self.after, limit: self.limit.0 as u64 };
        let page = call.node.storage.ask(list).await?;
        let next = page.rows.last().filter(|_| page.more).map(|last| last.name.clone());
        let items = page.rows.into_iter().map(|row| ListedGroup { group: row.name, members: row.members });
        Ok(Page { items: items.collect(), next })
    }
}
