//! Blocks an address for a user.

use althing_proto::privacy::PrivacyChange;

use super::change_blocks;
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Block an address for a user
///
/// All stanzas between them are blocked, and each sees the other as offline. They stay contacts.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlockAddress {
    /// The address of the account.
    pub user: String,
    /// A user, a single resource, or a whole domain.
    pub address: String,
}

impl Operation for BlockAddress {
    type Output = Changed;

    const SPEC: Spec = Spec::put("block_address", "/v1/users/{user}/blocks/{address}", Scope::UsersWrite)
        .errors(&[ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "address": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        call.name_target(&self.address);
        let address = parse_address(&self.address)?;
        call.provide(&user).await?;
        let changed = change_blocks(call, &user, PrivacyChange::Block(vec![address.clone()])).await?;
        if changed {
            tracing::info!(jid = %user, to = %address, "address blocked by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
