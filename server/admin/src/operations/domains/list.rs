//! Lists the domains.

use std::collections::BTreeSet;

use super::{Domain, Known};
use crate::operations::prelude::*;

/// List the domains
///
/// Returns configured domains, added domains, and removed domains whose data is kept, sorted by name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDomains {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListDomains {
    type Output = Page<Domain>;

    const SPEC: Spec = Spec::get("list_domains", "/v1/domains", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Page<Domain>, Error> {
        let known = Known::read(call.node).await?;
        let stored = known.stored.iter().map(|stored| &stored.name);
        let mut names: BTreeSet<&String> = known.config.configured_domains().iter().chain(stored).collect();
        names.retain(|name| self.after.as_ref().is_none_or(|after| *name > after));

        let items: Vec<_> =
            names.iter().take(self.limit.0).map(|name| known.describe(call.node, name)).collect();
        let has_more = names.len() > items.len();
        let next = if has_more { items.last().map(|last| last.domain.clone()) } else { None };
        Ok(Page { items, next })
    }
}
