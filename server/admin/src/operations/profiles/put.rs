//! Changes the profile of a user.

use althing_modules::pubsub::profile::PublishedProfile;
use althing_modules::vcard;
use althing_proto::roster::MAX_TEXT_BYTES;
use althing_proto::xml::Element;
use althing_services::vcard_fields as fields;

use crate::operations::prelude::*;
use crate::operations::values::check_text;

/// Update a user's profile
///
/// A field that is missing or null stays as it is, and an empty one is removed. The rest of the vCard is preserved. From then on,
/// only contacts and users of the same domain can read more than the names and the photo. Contacts are notified of a new nickname
/// (XEP-0172).
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutProfile {
    /// The address of the account.
    pub user: String,
    /// The name to display.
    pub full_name: Option<String>,
    /// The given name.
    pub given_name: Option<String>,
    /// The family name.
    pub family_name: Option<String>,
    /// The nickname, which clients show if their user has given the contact no name.
    pub nickname: Option<String>,
    /// The first email address.
    pub email: Option<String>,
    /// The first telephone number.
    pub phone: Option<String>,
    /// The name of the user's organization.
    pub organization: Option<String>,
    /// The job title.
    pub title: Option<String>,
    /// The address of a web page.
    pub url: Option<String>,
    /// Free text about the user.
    pub description: Option<String>,
}

impl Operation for PutProfile {
    type Output = Changed;

    const SPEC: Spec = Spec::put("put_profile", "/v1/users/{user}/profile", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "full_name": "Ann Example", "nickname": "Ann"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let texts = [
            (fields::FULL_NAME, &self.full_name),
            (fields::GIVEN_NAME, &self.given_name),
            (fields::FAMILY_NAME, &self.family_name),
            (fields::NICKNAME, &self.nickname),
            (fields::EMAIL, &self.email),
            (fields::PHONE, &self.phone),
            (fields::ORGANIZATION, &self.organization),
            (fields::TITLE, &self.title),
            (fields::URL, &self.url),
            (fields::DESCRIPTION, &self.description),
        ];
        let texts: Vec<_> =
            texts.into_iter().filter_map(|(field, text)| Some((field, text.as_deref()?))).collect();
        texts.iter().try_for_each(|(_, text)| check_text(text))?;
        if self.nickname.as_ref().is_some_and(|nickname| nickname.len() > MAX_TEXT_BYTES) {
            return Err(Error::invalid(format!("a nickname may have at most {MAX_TEXT_BYTES} bytes")));
        }
        call.need_existing(&user).await?;
        // A request without fields writes nothing, so it must not make the profile private.
        if texts.is_empty() {
            return Ok(Changed { changed: false });
        }

        let write = |vcard: &mut Element| {
            for (field, text) in &texts {
                field.write(vcard, text);
            }
        };
        let mut changed = vcard::manage(call.node, &user, write).await?;
        if let Some(nickname) = &self.nickname {
            changed |= PublishedProfile::of(call.node, &user).set_nickname(nickname).await?;
        }
        if changed {
            tracing::info!(jid = %user, "profile changed by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
