//! Describes an account.

use althing_base::rules::own_xml;
use althing_engine::auth::holds;
use althing_proto::ns;
use althing_storage::{GetImportState, GetLogout, ImportState, SummarizeAccounts};

use super::holds::describe;
use super::{BoundPerson, Identity, LinkState, UserBinding, UserHold, no_account};
use crate::operations::groups::names_of;
use crate::operations::prelude::*;

/// Get a user
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUser {
    /// The address: `name@domain`.
    pub user: String,
}

/// A user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The address.
    pub user: String,
    /// Whether the account is disabled, which blocks logins.
    pub disabled: bool,
    /// When the user was created.
    pub created: Time,
    /// The last login. This can lag by a second or two.
    pub last_login: Option<Time>,
    /// When the user last went offline. While `sessions` is not 0, the user is connected again.
    pub last_seen: Option<Time>,
    /// The user's status text on going offline.
    pub last_status: Option<String>,
    /// The number of sessions on all nodes.
    pub sessions: usize,
    /// The number of contacts.
    pub contacts: u32,
    /// The names of the user's shared groups.
    pub groups: Vec<String>,
    /// The binding for single sign-on.
    pub sign_on: Option<UserBinding>,
    /// The person whose tokens `sources.jwt` accepts for this account.
    pub token_holder: Option<BoundPerson>,
    /// Whether the account was imported, or restored with `althing restore --user`. If its source had no date, `created` is
    /// the time of the import.
    #[serde(default)]
    pub imported: bool,
    /// The holds that block the account. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<UserHold>,
    /// Omitted if the account cannot use single sign-on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkState>,
    /// The person's id at the provider, as SCIM has sent it. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
}

impl User {
    /// The link, SCIM's id and the bindings, as labels and texts.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        self.identity().facts()
    }

    /// Whether SCIM has the id with which the account's person has logged in.
    pub fn is_identified(&self) -> bool {
        self.identity().is_identified()
    }

    fn identity(&self) -> Identity<'_> {
        Identity {
            link: self.link,
            external_id: self.external_id.as_deref(),
            sign_on: self.sign_on.as_ref(),
            token_holder: self.token_holder.as_ref(),
        }
    }
}

impl Operation for GetUser {
    type Output = User;

    const SPEC: Spec =
        Spec::get("get_user", "/v1/users/{user}", Scope::UsersRead).example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<User, Error> {
        let user = call.account(&self.user)?;
        call.provide(&user).await?;

        let storage = &call.node.storage;
        let summary = storage.ask(SummarizeAccounts { users: vec![user.clone()] }).await?.pop().flatten();
        let summary = summary.ok_or_else(|| no_account(&user))?;
        let logout = storage.ask(GetLogout { user: user.clone() }).await?;
        let origin = storage.ask(GetImportState { owner: user.clone(), is_room: false }).await?;
        let standing = holds::read_one(call.node, &user).await?.ok_or_else(|| no_account(&user))?;

        let presence = logout.as_ref().filter(|logout| !logout.presence.is_empty());
        let presence = presence.and_then(|logout| own_xml::read_stanza(&logout.presence));
        Ok(User {
            user: user.to_string(),
            disabled: summary.is_disabled,
            created: Time(summary.created),
            last_login: summary.last_login.map(Time),
            last_seen: logout.map(|logout| Time(logout.at)),
            last_status: presence.and_then(|it| Some(it.element().get_child("status", ns::CLIENT)?.text())),
            sessions: call.node.routes.locate_account(&user).len(),
            contacts: summary.contacts,
            groups: names_of(&summary.groups),
            imported: origin == ImportState::Imported,
            holds: describe(&standing),
            link: LinkState::of(call.node, &user, &standing),
            sign_on: standing.bindings.oidc.map(Into::into),
            token_holder: standing.bindings.jwt.map(Into::into),
            external_id: standing.bindings.provisioning.and_then(|it| it.external_id),
        })
    }
}
