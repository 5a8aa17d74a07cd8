//! Links an existing account to the person whom provisioning has matched with it.

use althing_engine::auth::holds::{self, Standing};
use althing_engine::auth::policy::{Ability, allows};
use althing_services::memberships;
use althing_services::sign_on::{have_ids_agreed, is_claimable};
use althing_storage::{BindAccount, BindOutcome, Person, StorageError};

use crate::operations::prelude::*;

/// Link an account to its provisioned person
///
/// The person whose id SCIM has sent as `externalId` gets the account and all its data, without entering its old password. The
/// account keeps its sessions, and its password until `passwords_until`. Administrators and reserved names are conflicts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkByExternalId {
    /// The address: `name@domain`.
    pub user: String,
    /// Leaves an account that SCIM has not matched as it is. Otherwise, that is a conflict.
    #[serde(default)]
    pub if_matched: bool,
}

impl Operation for LinkByExternalId {
    type Output = Changed;

    const SPEC: Spec = Spec::put("link_account", "/v1/users/{user}/binding", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let node = call.node;
        let user = call.account(&self.user)?;
        let domain = user.domain().as_str();
        let source = node.config().oidc(domain).cloned();
        let source =
            source.ok_or_else(|| Error::conflict(format!("{domain} has no provider in sources.oidc")))?;

        let state = holds::read_one(node, &user).await?;
        let Standing { access, holds, bindings } =
            state.ok_or_else(|| StorageError::UnknownUser { user: user.clone() })?;
        let provisioning =
            if allows(node, &user, Ability::SingleSignOn) { bindings.provisioning } else { None };
        let id = provisioning.and_then(|it| it.external_id);
        if bindings.oidc.is_some() || (id.is_none() && self.if_matched) {
            return Ok(Changed { changed: false });
        }

        let id = id.ok_or_else(|| {
            Error::conflict("SCIM has sent no externalId for this account: assign its person at the provider")
        })?;
        if holds.is_disabling() {
            return Err(Error::conflict(format!(
                "the account is disabled: `althing user show {user}` says why"
            )));
        }
        if !is_claimable(node, &user) {
            return Err(Error::conflict(format!(
                "the account is privileged or reserved: its user must log in with the old password, or run `althing directory adopt {user}`"
            )));
        }
        if !have_ids_agreed(node, &source).await? {
            return Err(Error::conflict(
                "no login has had the id that SCIM sends yet: map externalId to the id in `sub`, and let one provisioned person log in",
            ));
        }

        let person = Person { issuer: source.issuer, id };
        let existing = Some(access.identity);
        let change = BindAccount { user: user.clone(), person, existing, is_open: false, now: node.now() };
        match node.storage.run(change).await? {
            BindOutcome::Bound(own) if own == user => {}
            BindOutcome::Bound(own) => {
                return Err(Error::conflict(format!("this person already has the account {own}")));
            }
            BindOutcome::Unlinked | BindOutcome::Taken => {
                return Err(Error::conflict("the account has just changed: try again"));
            }
        }

        tracing::info!(jid = %user, "account bound to its provisioned person by {}", call.caller.role);
        memberships::update_user(node, &user).await?;
        Ok(Changed { changed: true })
    }
}
