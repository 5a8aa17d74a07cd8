//! Gives an account to the next person who logs in with its name.

use althing_engine::auth::life_cycle;
use althing_engine::auth::policy::{Ability, allows};
use althing_proto::jid::BareJid;
use althing_services::memberships;
use althing_storage::{
    GetAccount, GetBindings, GetEntryLink, GetGroupReports, GroupNews, LifeCycle, MoveToNewIssuer,
    ReleaseAccount, ReportGroups, SuspensionReason,
};

use crate::operations::prelude::*;
use crate::operations::users::permit;

/// Reassign an account to the next person with its name
///
/// The next login by single sign-on or JWT gets the account and all its data. Its current credentials are revoked, and its
/// sessions end. With single sign-on, a missing account is created, even for an administrator's name. A disabled account stays
/// disabled.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetBinding {
    /// The address: `name@domain`.
    pub user: String,
    /// Only if the account is bound at an issuer that is no longer configured. An account that was refused, or whose login is overdue,
    /// is then a conflict, unless SCIM has its person's id. SCIM keeps its ids and its hold, so a renamed person gets the same account.
    #[serde(default)]
    pub former_issuer: bool,
}

/// The result of a reassignment.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BindingReset {
    /// False if nothing needed to change.
    pub changed: bool,
    /// Whether the account comes from an LDAP directory, whose entry `adopt_account` reassigns.
    pub has_directory: bool,
}

impl Operation for ResetBinding {
    type Output = BindingReset;

    const SPEC: Spec = Spec::delete("reset_binding", "/v1/users/{user}/binding", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<BindingReset, Error> {
        let user = call.account(&self.user)?;
        let node = call.node;
        let config = call.node.config();
        let has_directory = allows(node, &user, Ability::DirectorySync);
        let oidc = if allows(node, &user, Ability::SingleSignOn) { config.oidc_of(&user) } else { None };
        let jwt = config.sources.jwt.iter().find(|source| source.domain == user.domain().as_str());
        if oidc.is_none() && jwt.is_none() {
            if has_directory || (self.former_issuer && config.oidc(user.domain().as_str()).is_some()) {
                return Ok(BindingReset { changed: false, has_directory });
            }
            return Err(Error::conflict(format!(
                "{user} does not come from sources.ldap, sources.oidc or sources.jwt"
            )));
        }

        let queries = (GetAccount { user: user.clone() }, GetBindings { user: user.clone() });
        let ((account, bindings), link) =
            node.storage.ask((queries, GetEntryLink { user: user.clone() })).await?;
        // The provider may have people whom the directory has never listed.
        let has_directory = has_directory && (oidc.is_none() || link.is_some());
        let is_identified = bindings.have_same_id();

        let opens_binding = oidc.is_some_and(|source| match &bindings.oidc {
            Some(binding) if self.former_issuer => !binding.is_open && binding.person.issuer != source.issuer,
            Some(binding) => {
                !binding.is_open
                    || binding.last_login.is_none()
                    || binding.deactivated.is_some()
                    || bindings.provisioning.is_some()
            }
            None => !self.former_issuer,
        });
        let suspension = bindings.oidc.and_then(|binding| binding.suspension);
        if opens_binding
            && self.former_issuer
            && !is_identified
            && suspension.is_some_and(|it| it.reason != SuspensionReason::Unconfirmed)
        {
            return Err(Error::conflict(format!(
                "{user} is suspended, and may have left: adopt the account by name, or disable it"
            )));
        }

        let holder = bindings.jwt.zip(jwt);
        let changed = opens_binding
            || holder.is_some_and(|(holder, source)| !self.former_issuer || holder.issuer != source.issuer);
        if changed {
            let _permit = if account.is_none() { Box::pin(permit(call, &user)).await? } else { None };
            if opens_binding && !self.former_issuer && account.is_some() {
                Box::pin(forget_provisioned_groups(call, &user)).await?;
            }
            let release = ReleaseAccount { user: user.clone(), opens_binding, now: node.now() };
            if self.former_issuer && opens_binding {
                node.storage.run(MoveToNewIssuer(release)).await?;
            } else {
                node.storage.run(release).await?;
            }
            tracing::info!(jid = %user, "account binding reset by {}", call.caller.role);
            life_cycle::announce(node, &user, LifeCycle::PasswordReset, None).await?;
        } else {
            call.need_existing(&user).await?;
        }

        Ok(BindingReset { changed, has_directory })
    }
}

/// The next holder must not inherit the private rooms that SCIM has given to the last one. Their first login replaces the claims.
async fn forget_provisioned_groups(call: &Call<'_>, user: &BareJid) -> Result<(), Error> {
    let storage = &call.node.storage;
    if storage.ask(GetGroupReports { user: user.clone() }).await?.provisioned.groups().next().is_some() {
        let news = Box::new(GroupNews::Provisioned(Default::default()));
        storage.run(ReportGroups { user: user.clone(), news }).await?;
        memberships::update_user(call.node, user).await?;
    }
    Ok(())
}
