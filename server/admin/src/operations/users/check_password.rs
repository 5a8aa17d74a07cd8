//! Checks a password.

use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::slowdown::Attempt;
use althing_engine::auth::{check_password, sign_on};
use althing_proto::stream::PasswordVerdict;

use crate::operations::prelude::*;
use crate::operations::values::Password;

/// Check a password
///
/// Failed checks count towards the user's login rate limit. Beyond it, the error is `too-many-requests`, even for the
/// correct password. A login token is not a password.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckPassword {
    /// The address: `name@domain`.
    pub user: String,
    /// The password.
    pub password: Password,
}

/// The result of a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckedPassword {
    /// Whether the user can log in with it. False also if the user does not exist, or is disabled.
    pub valid: bool,
}

impl Operation for CheckPassword {
    type Output = CheckedPassword;

    const SPEC: Spec = Spec::post("check_password", "/v1/users/{user}/password-checks", Scope::UsersLogin)
        .example(r#"{"user": "ann@example.org", "password": "a long secret"}"#);

    const IS_AUDITED: bool = false;

    async fn run(self, call: &Call<'_>) -> Result<CheckedPassword, Error> {
        let user = call.account_to_change(&self.user).await?;
        let throttled =
            || Error::new(ErrorKind::TooManyRequests, format!("too many failed logins for {user}"));
        let attempt = Attempt::of_application(call.node, &user);
        if !attempt.admit().await {
            return Err(throttled());
        }
        let verdict = check_password(call.node, &user, self.password.0).await.verdict;
        if !attempt.release(verdict == PasswordVerdict::Wrong).await {
            return Err(throttled());
        }
        match verdict {
            PasswordVerdict::Unavailable => Err(Error::unavailable("the password cannot be checked now")),
            PasswordVerdict::Right if allows(call.node, &user, Ability::LogIn) => {
                Ok(CheckedPassword { valid: sign_on::suspension(call.node, &user).await?.is_none() })
            }
            _ => Ok(CheckedPassword { valid: false }),
        }
    }
}
