//! Lists the bans.

use super::ListedBan;
use crate::operations::prelude::*;

/// List IP bans
///
/// Expired bans are omitted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBans {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListBans {
    type Output = Page<ListedBan>;

    const SPEC: Spec = Spec::get("list_bans", "/v1/bans", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedBan>, Error> {
        let mut bans = call.node.storage.ask(althing_storage::ListBans).await?;
        let now = call.node.now();
        bans.retain(|ban| ban.is_active(now) && self.after.as_ref().is_none_or(|after| ban.network > *after));
        bans.sort_by(|one, other| one.network.cmp(&other.network));
        let next = self.limit.truncate(&mut bans).map(|ban| ban.network.clone());
        Ok(Page { items: bans.into_iter().map(ListedBan::from).collect(), next })
    }
}
