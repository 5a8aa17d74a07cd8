//! Lists the addresses that a user blocks.

use althing_storage::{LoadPrivacy, WhichList};

use crate::operations::prelude::*;

/// An entry of a block list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedAddress {
    /// A user, a single resource, or a whole domain.
    pub address: String,
}

/// List a user's blocked addresses
///
/// Results are sorted lexicographically.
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
        let lists = call.node.storage.ask(LoadPrivacy { owner: user, which: WhichList::Default }).await?;
        let list = lists.list.unwrap_or_default();
        let is_later = |address: &&str| self.after.as_deref().is_none_or(|after| *address > after);
        let mut blocked: Vec<_> = list.blocked().map(|jid| jid.as_str()).filter(is_later).collect();
        blocked.sort_unstable();
        blocked.dedup();
        let next = self.limit.truncate(&mut blocked).map(|last| (*last).to_owned());
        let items = blocked.into_iter().map(|address| BlockedAddress { address: address.to_owned() });
        Ok(Page { items: items.collect(), next })
    }
}
