//! Describes an account.

use althing_base::rules::own_xml;
use althing_proto::ns;
use althing_storage::{GetLogout, SummarizeAccounts};

use super::no_account;
use crate::operations::groups::names_of;
use crate::operations::prelude::*;

/// Get a user
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUser {
    /// The address: `name@domain`.
    pub user: String,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
}

impl Operation for GetUser {
    type Output = User;

    const SPEC: Spec =
        Spec::get("get_user", "/v1/users/{user}", Scope::UsersRead).example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<User, Error> {
        let (user, storage) = (call.account(&self.user)?, &call.node.storage);
        call.provide(&user).await?;
        let summary = storage.ask(SummarizeAccounts { users: vec![user.clone()] }).await?.pop().flatten();
        let summary = summary.ok_or_else(|| no_account(&user))?;
        let logout = storage.ask(GetLogout { user: user.clone() }).await?;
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
        })
    }
}
