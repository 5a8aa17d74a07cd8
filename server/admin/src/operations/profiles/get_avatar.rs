//! Reads the avatar of a user.

use althing_modules::pubsub::profile::PublishedProfile;

use crate::operations::prelude::*;

/// The avatar of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Avatar {
    /// The media type declared by the publisher. The server does not verify it.
    pub media_type: String,
    /// The picture in Base64.
    pub data: String,
    /// The SHA-1 hash of the picture in hexadecimal, by which clients know it.
    pub hash: String,
}

/// Get a user's avatar
///
/// Returns the published avatar (XEP-0084), falling back to the vCard photo.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetAvatar {
    /// The address of the account.
    pub user: String,
}

impl Operation for GetAvatar {
    type Output = Avatar;

    const SPEC: Spec = Spec::get("get_avatar", "/v1/users/{user}/avatar", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Avatar, Error> {
        let user = call.account(&self.user)?;
        call.need_existing(&user).await?;
        let photo = PublishedProfile::of(call.node, &user).avatar().await?;
        let photo = photo.ok_or_else(|| Error::not_found(format!("{user} has no avatar")))?;
        Ok(Avatar { media_type: photo.kind().to_owned(), data: photo.to_base64(), hash: photo.hash() })
    }
}
