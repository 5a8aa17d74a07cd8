//! The modes of the domains, and the OMEMO keys that a switch to team mode removes.

use althing_modules::mode::{Mode, Modes};
use althing_modules::pubsub::omemo_keys::OmemoKeys;

use crate::operations::prelude::*;
use crate::operations::users::ListAddresses;

/// Get the mode of each domain
///
/// A domain is in team mode while the bundled plug-in `team-mode` is enabled for it, and otherwise in private mode.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetModes {}

/// The domains of each mode.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct DomainModes {
    /// The domains whose users can encrypt with OMEMO.
    pub private: Vec<String>,
    /// The domains that refuse OMEMO.
    pub team: Vec<String>,
}

impl Operation for GetModes {
    type Output = DomainModes;

    const SPEC: Spec = Spec::get("get_modes", "/v1/modes", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<DomainModes, Error> {
        let is_team = |domain: &String| Modes::of(call.node).get(domain) == Mode::Team;
        let (team, private) = call.domains(None)?.into_iter().partition(is_team);
        Ok(DomainModes { private, team })
    }
}

/// List the users who have published OMEMO keys
///
/// Disabled users are included. Each page examines `limit` accounts.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListOmemoUsers {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A user who has published OMEMO keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct OmemoUser {
    /// The address.
    pub user: String,
}

impl Operation for ListOmemoUsers {
    type Output = Page<OmemoUser>;

    const SPEC: Spec = Spec::get("list_omemo_users", "/v1/omemo-users", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<Page<OmemoUser>, Error> {
        let users = ListAddresses { after: self.after, limit: self.limit, ..ListAddresses::default() };
        let page = Box::pin(users.run(call)).await?;
        let mut items = Vec::new();
        for address in page.items {
            let user = call.account(&address)?;
            if Box::pin(OmemoKeys::of(call.node, &user).exist()).await? {
                items.push(OmemoUser { user: address });
            }
        }
        Ok(Page { items, next: page.next })
    }
}

/// Remove a user's OMEMO keys
///
/// The device lists are emptied and the bundles are deleted. Contacts are notified. In private mode, the user's apps can
/// publish their keys again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveOmemoKeys {
    /// The address of the account.
    pub user: String,
}

impl Operation for RemoveOmemoKeys {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("remove_omemo_keys", "/v1/omemo-users/{user}", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let changed = Box::pin(OmemoKeys::of(call.node, &user).remove()).await?;
        if changed {
            tracing::info!(jid = %user, "published OMEMO keys removed by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
