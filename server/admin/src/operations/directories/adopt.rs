//! Gives an account to the entry that has its name now.

use althing_engine::auth::sources::{StepResult, source_of};
use althing_engine::auth::{holds, life_cycle, sign_on};
use althing_storage::{GetEntryLink, LifeCycle, LinkAccount};

use crate::operations::prelude::*;

/// Reassign an account to its new directory entry
///
/// A new entry that reuses a name cannot log in, because it may belong to another person. This request gives it the account and all
/// its data. To give it an empty account, delete the user instead.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptAccount {
    /// The address: `name@domain`.
    pub user: String,
}

impl Operation for AdoptAccount {
    type Output = Changed;

    const SPEC: Spec = Spec::put("adopt_account", "/v1/users/{user}/directory-entry", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let node = call.node;
        let source = source_of(node, &user).filter(|source| source.is_directory());
        let source =
            source.ok_or_else(|| Error::conflict(format!("{user} does not come from sources.ldap")))?;
        let entry = source.find_entry(node, &user).await.map_err(|step| match step.result {
            StepResult::Unavailable => Error::unavailable("the directory is not responding: see the log"),
            _ => Error::not_found(format!("the directory has no active entry for {user}, or several")),
        })?;

        let link = node.storage.ask(GetEntryLink { user: user.clone() }).await?;
        if link.as_ref().is_some_and(|link| link.excludes(&entry)) {
            if sign_on::state_of(node, &user).await?.is_some() {
                call.caller.need(Scope::All)?;
            }
            // The password is now that of another entry, whose holder may be another person.
            life_cycle::apply(node, &user, LifeCycle::PasswordReset).await?;
        }

        let changed = !link.is_some_and(|link| link.is_current(&entry));
        if changed {
            holds::link_entry(
                node,
                LinkAccount { user: user.clone(), entry, replaces: true, now: node.now() },
            )
            .await?;
            tracing::info!(jid = %user, "account linked to its directory entry by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
