//! Adds or changes a contact.

use althing_modules::roster::contacts;
use althing_proto::roster::Subscription;
use althing_storage::ContactFields;

use super::{ContactSubscription, is_local, parse_contact, sides};
use crate::operations::prelude::*;
use crate::operations::values::check_text;

/// Add or change a contact
///
/// If the contact is a local user, both rosters are updated in the same commit. Neither has to approve.
///
/// A remote contact must consent: the call can only end subscriptions and approve a pending request, and is
/// refused with `conflict` if it asks for more.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutContact {
    /// The address of the account.
    pub user: String,
    /// The address of the contact.
    pub contact: String,
    /// The user's name for the contact. An empty string removes it. Unchanged if omitted.
    pub name: Option<String>,
    /// All groups in which the user's clients show the contact. Unchanged if omitted.
    pub groups: Option<Vec<String>>,
    /// The presence subscription. If omitted, it becomes `both` for a local contact and is unchanged for others.
    pub subscription: Option<ContactSubscription>,
    /// Changes only the user's roster, storing the subscription as given. The caller must keep the other side consistent.
    #[serde(default)]
    pub one_sided: bool,
}

impl Operation for PutContact {
    type Output = Changed;

    const SPEC: Spec = Spec::put("put_contact", "/v1/users/{user}/contacts/{contact}", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "contact": "ben@example.org", "name": "Ben", "groups": ["Friends"]}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        call.name_target(&self.contact);
        let PutContact { name, groups, subscription, .. } = self;
        let contact = parse_contact(&self.contact)?;
        let sides = sides(call, &contact, self.one_sided)?;
        groups.iter().flatten().chain(&name).try_for_each(|text| check_text(text))?;
        call.provide(&user).await?;
        call.provide(&contact).await?;
        let usual = is_local(call, &contact).then_some(Subscription::Both);
        let fields = ContactFields { name, groups, subscription: subscription.map(Into::into).or(usual) };
        let changed = contacts::put(call.node, &user, &contact, fields, sides).await?;
        if changed {
            tracing::info!(jid = %user, to = %contact, "contact set by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
