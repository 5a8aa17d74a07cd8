//! Forgets that an account was deleted.

use althing_cluster::feature::Feature;
use althing_engine::auth::deleted_names;

use crate::operations::prelude::*;

/// Release the name of a deleted user
///
/// The server forgets the deletion. Anyone who may register can then choose the name, and gets the messages that are still sent to it.
/// Unexpired tokens of an issuer from before the deletion are accepted again. `put_user` can assign the name without this.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseName {
    /// The address: `name@domain`.
    pub user: String,
}

/// The result of releasing a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NameRelease {
    /// False if no deletion was recorded for the name.
    pub changed: bool,
}

impl Operation for ReleaseName {
    type Output = NameRelease;

    const SPEC: Spec = Spec::delete("release_name", "/v1/users/{user}/deletion", Scope::UsersWrite)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<NameRelease, Error> {
        let user = call.account_to_change(&self.user).await?;
        if !call.node.storage.engine.supports(Feature::DeletedNames) {
            return Err(Error::unavailable("names can be released once all nodes run this release"));
        }

        let changed = deleted_names::release(call.node, &user).await?;
        if changed {
            tracing::info!(jid = %user, "name released by {}", call.caller.role);
        }
        Ok(NameRelease { changed })
    }
}
