//! Creates or changes an account.

use tracing::info;

use althing_engine::auth::policy::{self, Ability};
use althing_engine::auth::sources::source_of;
use althing_engine::auth::{self, CreateError, KeptSessions, PasswordChange, holds};
use althing_modules::{AccountLimitError, AccountPermit, permit_account};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::sasl::{Credentials, Secret};
use althing_storage::{Account, CreateAccount, Hold, ListDeletions};
use althing_upload::CHECK_USER_PREFIX;

use super::holds::enable;
use super::{ClearedHolds, no_account};
use crate::operations::prelude::*;
use crate::operations::sessions::ReachedSessions;
use crate::operations::values::Password;

/// Create or change a user
///
/// Omitted fields keep their values. Repeating a request changes nothing. A user from an external account source has no
/// password here, and must be known to the directory or web service.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutUser {
    /// The address: `name@domain`.
    pub user: String,
    /// The password. A user who is created without one can log in only with a login token. A different password ends the user's
    /// tokens, sessions and push registrations. The same password ends nothing.
    pub password: Option<Password>,
    /// Whether the sessions of the old password continue with their push registrations, for a back end that sets a fresh password at
    /// each sign-in. Tokens and their sessions still end.
    #[serde(default)]
    pub keep_sessions: bool,
    /// Whether the account is disabled, which blocks logins. Disabling sets the operator's hold, ends all sessions, and
    /// keeps all data. Enabling clears that hold, and with the scope `users:provision` also the directory's and SCIM's. It is a
    /// conflict if one of these remains; the other changes are made even then.
    pub disabled: Option<bool>,
    /// With `create`, a user who exists stays unchanged, and `created` is false. With `change`, a missing user is an error.
    pub only: Option<UserAction>,
    /// The session that makes the request. It survives a new password of its own account.
    #[serde(skip)]
    pub own_session: Option<FullJid>,
    /// Whether a console session acts as an administrator of the domain, who may clear the holds of sources. Only that role
    /// has the resulting [permission](Operation::permission).
    #[serde(skip)]
    pub is_administrator: bool,
}

/// Restricts a request to creating or to changing a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserAction {
    /// Creates a user.
    Create,
    /// Changes a user who exists.
    Change,
}

/// The result of creating or changing a user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct UserChange {
    /// Whether this request created the user.
    pub created: bool,
    /// False if nothing needed to change.
    pub changed: bool,
    /// The sessions that a new password has ended. Omitted unless the request has changed the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<ReachedSessions>,
    #[allow(missing_docs, reason = "the schema shows the flattened fields, which have their own comments")]
    #[serde(flatten)]
    pub holds: ClearedHolds,
}

impl Operation for PutUser {
    type Output = UserChange;

    const SPEC: Spec = Spec::put("put_user", "/v1/users/{user}", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "password": "a long secret"}"#);

    fn permission(&self) -> &'static str {
        if self.is_administrator {
            return "clear_holds";
        }
        match (&self.password, self.disabled, &self.only) {
            (None, Some(true), Some(UserAction::Change)) => "disable_user",
            _ => Self::SPEC.name,
        }
    }

    async fn run(self, call: &Call<'_>) -> Result<UserChange, Error> {
        // The record of a failed call says what was attempted.
        call.set_changes(&[
            ("password", self.password.is_some()),
            ("disabled", self.disabled == Some(true)),
            ("enabled", self.disabled == Some(false)),
        ]);
        let user = call.account_to_change(&self.user).await?;
        let password = self.password.map(|Password(secret)| secret);
        if password.is_some() {
            call.need_person(&user)?;
        }
        let has_source = policy::allows(call.node, &user, Ability::SourceLogin);
        if password.is_some() && (has_source || auth::sign_on::refuses_passwords(call.node, &user)) {
            return Err(CreateError::HasSource.into());
        }

        call.provide(&user).await?;
        let standing = holds::read_one(call.node, &user).await?;
        let has_lookups = source_of(call.node, &user).map(|source| source.has_lookups());
        // An issuer of tokens cannot tell who exists, but it must be possible to keep a user out before the first login.
        let is_kept_out = has_lookups == Some(false) && self.disabled == Some(true);
        let is_new = standing.is_none() && (self.only != Some(UserAction::Change) || is_kept_out);
        if is_new && has_lookups == Some(true) {
            return Err(CreateError::HasSource.into());
        }
        if standing.is_none() && !is_new {
            return Err(no_account(&user));
        }

        let created = is_new && create(call, &user, password.clone()).await?;
        let mut output =
            UserChange { created, changed: created, ended: None, holds: ClearedHolds::default() };
        if !created && self.only == Some(UserAction::Create) {
            call.set_changes(&[]);
            return Ok(output);
        }

        let held = standing.map(|standing| standing.holds).unwrap_or_default();
        if held.is_disabling() && is_being_deleted(call, &user).await? {
            return Err(Error::conflict(format!("{user} is being deleted: wait until this is done")));
        }
        if !created && let Some(password) = password {
            let kept = match &self.own_session {
                Some(own) if own.to_bare() == user => KeptSessions::Own(own),
                _ if self.keep_sessions => KeptSessions::OfPasswords,
                _ => KeptSessions::None,
            };
            output.ended = set_password(call, &user, password, kept).await?;
            output.changed |= output.ended.is_some();
        }

        match self.disabled {
            // Also if it is disabled: the first request may have failed before the sessions ended.
            Some(true) => {
                let ended = holds::set(call.node, &user, Hold::Operator).await?;
                let sessions = ended.ok_or_else(|| no_account(&user))?.sessions;
                info!(jid = %user, sessions, "account disabled by {}", call.caller.role);
                output.changed |= !held.has(Hold::Operator);
            }
            Some(false) => {
                output.holds = enable(call, &user, held, self.is_administrator).await?;
                output.changed |= !output.holds.cleared_holds.is_empty();
            }
            None => {}
        }

        call.set_changes(&[
            ("created", created),
            ("password", output.ended.is_some()),
            ("disabled", self.disabled == Some(true) && !held.has(Hold::Operator)),
            ("enabled", !output.holds.cleared_holds.is_empty()),
        ]);
        Ok(output)
    }
}

/// Returns `false` if another request was faster.
async fn create(call: &Call<'_>, user: &BareJid, password: Option<Secret>) -> Result<bool, Error> {
    if !policy::allows(call.node, user, Ability::CreateByName) {
        return Err(Error::invalid(format!("the name of {user} is reserved for anonymous logins")));
    }
    let credentials = match password {
        Some(password) => auth::derive(call.node, password).await?,
        None => Credentials::default(),
    };
    let _permit = Box::pin(permit(call, user)).await?;
    let account = Account { credentials, created: call.node.now() };
    let is_created = call.node.storage.run(CreateAccount { user: user.clone(), account }).await?;
    if is_created {
        info!(jid = %user, "account created by {}", call.caller.role);
    }
    Ok(is_created)
}

/// Checks the domain's limit of accounts. The operator's health checks are exempt, because their accounts are temporary.
pub(in crate::operations) async fn permit(
    call: &Call<'_>,
    user: &BareJid,
) -> Result<Option<AccountPermit>, Error> {
    if user.as_str().starts_with(CHECK_USER_PREFIX) && call.caller.need(Scope::All).is_ok() {
        return Ok(None);
    }
    match permit_account(call.node, user).await {
        Ok(permit) => Ok(Some(permit)),
        Err(AccountLimitError::Storage(error)) => Err(error.into()),
        Err(error @ AccountLimitError::Reached(_)) => {
            let fix =
                format!("delete one, or run `althing domain settings {} max_accounts=N`", user.domain());
            Err(Error::new(ErrorKind::Full, format!("{error}: {fix}")))
        }
    }
}

async fn is_being_deleted(call: &Call<'_>, user: &BareJid) -> Result<bool, Error> {
    Ok(call.node.storage.ask(ListDeletions).await?.contains(user))
}

/// Returns the sessions that have ended, or `None` if the account has this password already.
async fn set_password(
    call: &Call<'_>,
    user: &BareJid,
    password: Secret,
    kept: KeptSessions<'_>,
) -> Result<Option<ReachedSessions>, Error> {
    match auth::set_password(call.node, user, password, kept).await? {
        PasswordChange::NoAccount => Err(no_account(user)),
        PasswordChange::Unchanged => Ok(None),
        PasswordChange::Changed(ended) => {
            info!(jid = %user, sessions = ended.sessions, "password changed by {}", call.caller.role);
            Ok(Some(ReachedSessions { sessions: ended.sessions as u64, unanswered: ended.unanswered }))
        }
    }
}

impl From<CreateError> for Error {
    fn from(error: CreateError) -> Self {
        match error {
            CreateError::Exists | CreateError::HasSource => Error::conflict(error),
            CreateError::Password(_) => Error::invalid(error),
            CreateError::Storage(error) => error.into(),
            CreateError::Unavailable => Error::unavailable(error),
        }
    }
}
