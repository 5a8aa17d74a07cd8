//! Removes a contact.

use althing_modules::roster::contacts;

use super::{parse_contact, sides};
use crate::operations::prelude::*;

/// Remove a contact
///
/// If the contact is a local user, both rosters are updated. A contact on another server is told that the
/// subscriptions have ended.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveContact {
    /// The address of the account.
    pub user: String,
    /// The address of the contact.
    pub contact: String,
    /// Changes only the user's roster. The caller must keep the other side consistent.
    #[serde(default)]
    pub one_sided: bool,
}

impl Operation for RemoveContact {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_contact", "/v1/users/{user}/contacts/{contact}", Scope::UsersWrite)
            .example(r#"{"user": "ann@example.org", "contact": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        call.name_target(&self.contact);
        let contact = parse_contact(&self.contact)?;
        contacts::remove(call.node, &user, &contact, sides(call, &contact, self.one_sided)?).await?;
        tracing::info!(jid = %user, to = %contact, "contact removed by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
