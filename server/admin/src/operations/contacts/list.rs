//! Lists the contacts of a user.

use althing_proto::roster::RosterItem;
use althing_storage::ListRosterItems;

use super::{ContactSubscription, parse_contact};
use crate::operations::prelude::*;

/// A contact of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Contact {
    /// Its address.
    pub contact: String,
    /// The user's name for it. Null if there is none.
    pub name: Option<String>,
    /// The groups in which the user's clients show it.
    pub groups: Vec<String>,
    /// The presence subscription.
    pub subscription: ContactSubscription,
    /// Whether the user's subscription request to the contact is pending.
    pub pending_out: bool,
    /// Whether the contact's subscription request to the user is pending.
    pub pending_in: bool,
}

impl From<RosterItem> for Contact {
    fn from(item: RosterItem) -> Self {
        Contact {
            contact: item.jid.to_string(),
            name: item.name,
            groups: item.groups,
            subscription: item.subscription.into(),
            pending_out: item.ask,
            pending_in: item.pending_in.is_some(),
        }
    }
}

/// List a user's contacts
///
/// Results are sorted by domain and name, and include contacts from shared groups.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListContacts {
    /// The address of the account.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListContacts {
    type Output = Page<Contact>;

    const SPEC: Spec = Spec::get("list_contacts", "/v1/users/{user}/contacts", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Contact>, Error> {
        let user = call.account(&self.user)?;
        let after = self.after.as_deref().map(parse_contact).transpose()?;
        call.need_existing(&user).await?;
        let limit = u16::try_from(self.limit.0 + 1).unwrap_or(u16::MAX);
        let mut items = call.node.storage.ask(ListRosterItems { owner: user, after, limit }).await?;
        let next = self.limit.truncate(&mut items).map(|item| item.jid.to_string());
        Ok(Page { items: items.into_iter().filter(|item| item.listed).map(Contact::from).collect(), next })
    }
}
