//! Lists the addresses that a user blocks.

use althing_cluster::feature::Feature;
use althing_storage::{ListBlocked, LoadPrivacy, WhichList};

use crate::operations::prelude::*;

/// An entry of a block list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedAddress {
    /// A user, a single resource, or a whole domain.
    pub address: String,
}

/// List a user's blocked addresses
///
/// Results are sorted lexicographically. An address with unusual characters, such as emoji, is sorted by its ASCII form.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBlocks {
    /// The address of the account.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListBlocks {
    type Output = Page<BlockedAddress>;

    const SPEC: Spec = Spec::get("list_blocks", "/v1/users/{user}/blocks", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<BlockedAddress>, Error> {
        let user = call.account(&self.user)?;
        call.need_existing(&user).await?;

        // The additional address tells whether another page follows.
        let limit = u32::try_from(self.limit.0 + 1).unwrap_or(u32::MAX);
        let query = ListBlocked { owner: user.clone(), after: self.after.unwrap_or_default(), limit };
        let storage = &call.node.storage;
        let mut blocked = if storage.engine.supports(Feature::BlockPages) {
            storage.ask(query).await?
        } else {
            let lists = storage.ask(LoadPrivacy { owner: user, which: WhichList::Default }).await?;
            query.page_of(&lists.list.unwrap_or_default())
        };

        let next = self.limit.truncate(&mut blocked).map(|last| last.stored().into_owned());
        let items = blocked.into_iter().map(|address| BlockedAddress { address: address.into_inner() });
        Ok(Page { items: items.collect(), next })
    }
}
