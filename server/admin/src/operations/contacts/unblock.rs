//! Unblocks an address for a user.

use althing_proto::privacy::PrivacyChange;

use super::change_blocks;
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Unblock an address for a user
///
/// Contacts see each other's presence again.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnblockAddress {
    /// The address of the account.
    pub user: String,
    /// An address of the block list.
    pub address: String,
}

impl Operation for UnblockAddress {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("unblock_address", "/v1/users/{user}/blocks/{address}", Scope::UsersWrite)
            .example(r#"{"user": "ann@example.org", "address": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        call.name_target(&self.address);
        let address = parse_address(&self.address)?;
        if !change_blocks(call, &user, PrivacyChange::Unblock(vec![address.clone()])).await? {
            return Err(Error::not_found(format!("the block list of {user} does not contain {address}")));
        }
        tracing::info!(jid = %user, to = %address, "address unblocked by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
