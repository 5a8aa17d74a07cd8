//! Removes the avatar of a user.

use althing_modules::pubsub::profile::PublishedProfile;

use crate::operations::prelude::*;

/// Remove a user's avatar
///
/// The published picture and the photo of the vCard are removed. Contacts are notified.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveAvatar {
    /// The address of the account.
    pub user: String,
}

impl Operation for RemoveAvatar {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("remove_avatar", "/v1/users/{user}/avatar", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        call.need_existing(&user).await?;
        if !PublishedProfile::of(call.node, &user).set_avatar(None).await? {
            return Err(Error::not_found(format!("{user} has no avatar")));
        }
        tracing::info!(jid = %user, "avatar removed by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
