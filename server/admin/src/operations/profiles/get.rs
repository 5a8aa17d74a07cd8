//! Reads the profile of a user.

use althing_modules::pubsub::profile::PublishedProfile;
use althing_modules::vcard;
use althing_services::vcard_fields::{self as fields, Field};

use crate::operations::prelude::*;

/// The profile of a user. Fields without a value are null.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Profile {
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

/// Get a user's profile
///
/// The fields come from the vCard. A nickname published with XEP-0172 takes precedence over the vCard's.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetProfile {
    /// The address of the account.
    pub user: String,
}

impl Operation for GetProfile {
    type Output = Profile;

    const SPEC: Spec = Spec::get("get_profile", "/v1/users/{user}/profile", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Profile, Error> {
        let user = call.account(&self.user)?;
        call.need_existing(&user).await?;
        let vcard = vcard::load(&call.node.storage, &user).await?;
        let published = PublishedProfile::of(call.node, &user).nickname().await?;
        let read = |field: Field| field.read(vcard.as_ref()?);
        Ok(Profile {
            full_name: read(fields::FULL_NAME),
            given_name: read(fields::GIVEN_NAME),
            family_name: read(fields::FAMILY_NAME),
            nickname: if published.is_empty() { read(fields::NICKNAME) } else { Some(published) },
            email: read(fields::EMAIL),
            phone: read(fields::PHONE),
            organization: read(fields::ORGANIZATION),
            title: read(fields::TITLE),
            url: read(fields::URL),
            description: read(fields::DESCRIPTION),
        })
    }
}
