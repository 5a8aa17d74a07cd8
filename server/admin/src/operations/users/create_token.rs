//! Issues a login token.

use std::time::Duration;

use althing_engine::auth::login_tokens;
use althing_engine::core::rights::{Access, Rights};
use althing_storage::GetAccess;

use super::no_account;
use crate::operations::prelude::*;

const DEFAULT_LIFETIME_S: u64 = 300;
const MAX_LIFETIME_S: u64 = 86_400;

/// Create a login token
///
/// The user's app sends it as the password of SASL PLAIN, to any node, as often as it needs to. SCRAM cannot use it. It becomes
/// invalid when the password changes, all devices are revoked, or the user is disabled or deleted. Sessions outlast its
/// expiry. Revoking the API key invalidates the token and ends its sessions.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateLoginToken {
    /// The address: `name@domain`.
    pub user: String,
    /// Lifetime in seconds. The default is 300.
    #[schemars(range(min = 1, max = MAX_LIFETIME_S))]
    pub lifetime_s: Option<u64>,
    /// The permissions of its sessions. The default is `full`.
    pub access: Option<TokenAccess>,
}

/// A login token's permissions. `full` allows everything except managing credentials and deleting the account. `chat` allows only
/// messages, history, uploads and joining existing rooms.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum TokenAccess {
    Full,
    Chat,
}

/// A login token.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LoginToken {
    /// The token, which the app sends in place of a password.
    pub token: String,
    /// When it expires.
    pub expires: Time,
}

impl Operation for CreateLoginToken {
    type Output = LoginToken;

    const SPEC: Spec = Spec::post("create_login_token", "/v1/users/{user}/tokens", Scope::UsersLogin)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org", "lifetime_s": 60}"#);

    async fn run(self, call: &Call<'_>) -> Result<LoginToken, Error> {
        let user = call.account_to_change(&self.user).await?;
        let lifetime_s = self.lifetime_s.unwrap_or(DEFAULT_LIFETIME_S);
        if !(1..=MAX_LIFETIME_S).contains(&lifetime_s) {
            return Err(Error::invalid(format!("lifetime_s must be from 1 to {MAX_LIFETIME_S}")));
        }
        let config = call.node.config();
        let has_plain = config.auth.mechanisms.iter().any(|name| name == "PLAIN");
        if !has_plain && !config.sources.has(user.domain().as_str()) {
            return Err(Error::conflict("no client could use the token: add PLAIN to auth.mechanisms"));
        }
        drop(config);

        let access = match self.access {
            None | Some(TokenAccess::Full) => Access::Token,
            Some(TokenAccess::Chat) => Access::Chat,
        };
        let rights = Rights { access, key: call.caller.key() };

        call.need_person(&user)?;
        call.provide(&user).await?;
        let standing = call.node.storage.ask(GetAccess { user: user.clone() }).await?;
        let standing = standing.ok_or_else(|| no_account(&user))?;
        if standing.disabled.is_some() {
            return Err(Error::conflict(format!("{user} is disabled")));
        }

        let expires = call.node.now().after(Duration::from_secs(lifetime_s));
        let token =
            login_tokens::issue(call.node, &user, &standing.account, standing.identity, expires, rights);
        let token =
            token.ok_or_else(|| Error::unavailable("this node has not loaded the token signing key yet"))?;

        tracing::info!(jid = %user, "login token issued by {}", call.caller.role);
        Ok(LoginToken { token: token.expose().to_owned(), expires: Time(expires) })
    }
}
