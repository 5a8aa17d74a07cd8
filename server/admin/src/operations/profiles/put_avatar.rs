//! Sets the avatar of a user.

use althing_modules::pubsub::profile::PublishedProfile;
use althing_proto::vcard::Photo;

use crate::operations::prelude::*;

/// RFC 6838 §4.2.
const MAX_SUBTYPE_BYTES: usize = 127;

/// Set a user's avatar
///
/// It is published (XEP-0084) and becomes the vCard photo, which anyone can read. Contacts are notified. The picture is stored as
/// it is; in Base64, it must fit into `limits.vcard_bytes` together with the profile.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutAvatar {
    /// The address of the account.
    pub user: String,
    /// The media type, such as `image/png` or `image/jpeg`.
    pub media_type: String,
    /// The picture in Base64, with padding.
    pub data: String,
}

impl Operation for PutAvatar {
    type Output = Changed;

    const SPEC: Spec = Spec::put("put_avatar", "/v1/users/{user}/avatar", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "media_type": "image/gif", "data": "R0lGODlhAQABAAAAACwAAAAAAQABAAACAkQBADs="}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let media_type = self.media_type.to_ascii_lowercase();
        let is_subtype = |text: &str| {
            (1..=MAX_SUBTYPE_BYTES).contains(&text.len())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        };
        if !media_type.strip_prefix("image/").is_some_and(is_subtype) {
            return Err(Error::invalid("media_type is not an image type, such as image/png"));
        }
        let photo = Photo::from_base64(&media_type, &self.data);
        let photo = photo.ok_or_else(|| Error::invalid("data is empty, or not in Base64"))?;
        call.provide(&user).await?;
        let changed = PublishedProfile::of(call.node, &user).set_avatar(Some(&photo)).await?;
        if changed {
            tracing::info!(jid = %user, "avatar set by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
