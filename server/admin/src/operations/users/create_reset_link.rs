//! Creates a link that resets a password.

use std::time::Duration;

use althing_engine::auth::CreateError;
use althing_engine::auth::policy::{Ability, allows};
use althing_modules::invitations::{InvitationError, create_reset_link};
use althing_storage::GetAccountStatus;

use super::no_account;
use crate::operations::prelude::*;

/// The time for which a link is valid by default, in seconds.
const DEFAULT_VALID_S: u64 = 24 * 60 * 60;

/// The longest time for which a link can be valid, in seconds.
const MAX_VALID_S: u64 = 7 * DEFAULT_VALID_S;

/// Create a password reset link
///
/// The single-use link sets a new password, which invalidates the user's tokens and ends all sessions. Until then, the old
/// password works. The link is returned only in this response. A newer link, another password change or revoking the API key
/// invalidates it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateResetLink {
    /// The address: `name@domain`.
    pub user: String,
    /// Lifetime in seconds, up to 7 days. The default is one day.
    pub valid_s: Option<u64>,
}

/// A link that resets a password, in at least one of two forms. Both are secret.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResetLink {
    /// The address of the account.
    pub user: String,
    /// The URL of its web page. Null if browsers cannot reach the server.
    pub url: Option<String>,
    /// Its `xmpp:` URI, which clients open. Null without `invitations.enabled`.
    pub uri: Option<String>,
    /// When it expires.
    #[schemars(with = "Time")]
    pub expires: String,
}

impl Operation for CreateResetLink {
    type Output = ResetLink;

    const SPEC: Spec = Spec::post("create_reset_link", "/v1/users/{user}/reset-link", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org", "valid_s": 3600}"#);

    async fn run(self, call: &Call<'_>) -> Result<ResetLink, Error> {
        let node = call.node;
        let user = call.account_to_change(&self.user).await?;
        let valid_s = self.valid_s.unwrap_or(DEFAULT_VALID_S);
        if !(1..=MAX_VALID_S).contains(&valid_s) {
            return Err(Error::invalid("a link can be valid for 1s to 7d"));
        }

        call.need_person(&user)?;
        if !allows(node, &user, Ability::OwnPassword) {
            return Err(CreateError::HasSource.into());
        }
        let status = node.storage.ask(GetAccountStatus { user: user.clone() }).await?;
        if status.ok_or_else(|| no_account(&user))?.disabled.is_some() {
            return Err(Error::conflict(format!("the account {user} is disabled")));
        }

        let is_for_clients = node.config().settings_of(user.domain().as_str()).invitations;
        if !is_for_clients && node.config().invitation_url(user.domain().as_str()).is_none() {
            return Err(Error::conflict(
                "nobody could open the link: set invitations.url or listen.web_tls for browsers, or \
                 invitations.enabled for clients",
            ));
        }

        let expires = node.now().after(Duration::from_secs(valid_s));
        let links = create_reset_link(node, &user, expires, call.caller.key(), call.caller.account())
            .await
            .map_err(|error| match error {
            InvitationError::Storage(error) => error.into(),
            error => Error::unavailable(error),
        })?;

        tracing::info!(jid = %user, "reset link created by {}", call.caller.role);
        Ok(ResetLink {
            user: user.into_inner(),
            url: links.page,
            uri: is_for_clients.then_some(links.uri),
            expires: expires.to_xep0082(),
        })
    }
}
