//! Provisioning: an identity provider creates, renames and deactivates the people of a domain.
//!
//! `users:write` is enough to create and deactivate ordinary people. Whatever opens a room or an existing account, and any change of
//! a privileged account, also needs the scope `users:provision`.

mod accounts;
mod change;
mod groups;

use super::prelude::*;
use super::values::check_text;
use accounts::{Account, People};
use change::Origin;

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListPeople>(),
    Entry::of::<CreatePerson>(),
    Entry::of::<ChangePerson>(),
    Entry::of::<groups::ChangePeopleGroups>(),
];

/// Maximum size of a user name or an external id.
const MAX_ALIAS_BYTES: usize = 512;

/// List the people of a single sign-on domain
///
/// The list has the bound and the provisioned accounts. A search by `id` or `user_name` also finds the others, so that they can be
/// provisioned.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ListPeople {
    /// The domain.
    domain: String,
    /// Only the person with this id.
    id: Option<String>,
    /// Otherwise, only the person with this name at the provider.
    user_name: Option<String>,
    /// Otherwise, only the person with this id at the provider.
    external_id: Option<String>,
    /// The number of people to skip.
    #[serde(default)]
    offset: usize,
    /// Maximum number of people.
    #[serde(default)]
    limit: Limit,
}

/// Provision a person
///
/// A person who has an account keeps it. Otherwise, an account is created for their first login. Reserved names and the accounts
/// of other people are conflicts. The scope `users:provision` is needed as for changing a person.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CreatePerson {
    /// The domain.
    domain: String,
    /// The name at the provider, as in the login's user claim.
    user_name: String,
    /// The id at the provider.
    external_id: Option<String>,
    /// False disables the account.
    active: Option<bool>,
    /// The name for the profile.
    name: Option<String>,
}

/// Change or deactivate a person
///
/// Omitted fields keep their values, and the account keeps its address. A failed request changes nothing, except that a
/// deactivation always takes effect. The scope `users:provision` is also needed for `groups`, a renaming, a reactivation, a new
/// `external_id`, and privileged accounts.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ChangePerson {
    /// The domain.
    domain: String,
    /// The person's id.
    id: String,
    /// The name at the provider.
    user_name: Option<String>,
    /// The id at the provider; empty for none.
    external_id: Option<String>,
    /// False disables the account. True undoes only that; a linked account stays suspended until its person logs in.
    active: Option<bool>,
    /// Disables the account, and hides it from these operations. Its data is kept.
    #[serde(default)]
    removed: bool,
    /// The name for the profile.
    name: Option<String>,
    /// All of the person's groups at the provider, for roster groups and rooms. They grant no roles.
    groups: Option<Vec<String>>,
}

/// A person of a single sign-on domain.
#[derive(Debug, Serialize, JsonSchema)]
struct ProvisionedPerson {
    /// The id, which a later account with the same address does not reuse.
    id: String,
    /// The account's address.
    user: String,
    /// The name at the provider, if it was provisioned.
    user_name: Option<String>,
    /// The id at the provider, if it was provisioned.
    external_id: Option<String>,
    /// False if the person is deactivated and the account is disabled.
    active: bool,
}

/// A page of people.
#[derive(Debug, Serialize, JsonSchema)]
struct ProvisionedPeople {
    /// The people, sorted by address.
    items: Vec<ProvisionedPerson>,
    /// Their number on all pages.
    total: usize,
}

fn check_aliases(user_name: Option<&str>, external_id: Option<&str>) -> Result<(), Error> {
    if user_name == Some("") || user_name.into_iter().chain(external_id).any(|it| it.len() > MAX_ALIAS_BYTES)
    {
        return Err(Error::invalid(format!(
            "a user name or external id must have 1 to {MAX_ALIAS_BYTES} bytes"
        )));
    }
    Ok(())
}

impl Operation for ListPeople {
    type Output = ProvisionedPeople;

    const SPEC: Spec = Spec::get("list_people", "/v1/domains/{domain}/people", Scope::UsersRead)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.org", "user_name": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ProvisionedPeople, Error> {
        let people = People::of(call, &self.domain)?;
        let found = match (&self.id, &self.user_name, &self.external_id) {
            (Some(id), ..) => people.find_by_id(id).await?,
            (_, Some(name), _) => people.find_by_name(name).await?,
            (.., Some(id)) => people.find_by_external_id(Some(id)).await?,
            (None, None, None) => {
                let all = people.list().await?;
                let page = all.iter().skip(self.offset).take(self.limit.0).cloned().collect();
                let items = people.load_all(page).await?.into_iter().map(Account::describe).collect();
                return Ok(ProvisionedPeople { items, total: all.len() });
            }
        };
        let found = found.filter(Account::is_visible).map(Account::describe);
        Ok(ProvisionedPeople {
            total: found.iter().len(),
            items: found.into_iter().skip(self.offset).collect(),
        })
    }
}

impl Operation for CreatePerson {
    type Output = ProvisionedPerson;

    const SPEC: Spec = Spec::post("create_person", "/v1/domains/{domain}/people", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"domain": "example.org", "user_name": "ann@example.org", "external_id": "4711"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ProvisionedPerson, Error> {
        let CreatePerson { domain, user_name, external_id, active, name } = self;
        let people = People::of(call, &domain)?;
        check_aliases(Some(&user_name), external_id.as_deref())?;
        name.as_deref().map_or(Ok(()), check_text)?;

        let by_id = people.find_by_external_id(external_id.as_deref()).await?;
        let is_identified = by_id.is_some();
        let (account, origin) = match by_id.or(people.find_by_name(&user_name).await?) {
            Some(account) => (account, Origin::Existing),
            None => Box::pin(people.provide(&user_name)).await?,
        };

        if account.is_deactivated() && !is_identified {
            return Err(account.leaver_error());
        }
        if account.provisioning.user_name.is_some() && !account.is_deactivated() {
            return Err(Error::conflict(format!("{} is already provisioned", account.user)));
        }
        if !is_identified && people.is_ambiguous(&account) {
            return Err(Error::conflict(format!(
                "{} may belong to a namesake in another mail domain: map externalId to the id in `sub`",
                account.user
            )));
        }

        let change = ChangePerson {
            user_name: Some(user_name),
            external_id,
            active: active.or(Some(true)),
            name,
            ..ChangePerson::default()
        };
        Box::pin(people.change(account, origin, change)).await
    }
}

impl Operation for ChangePerson {
    type Output = ProvisionedPerson;

    const SPEC: Spec = Spec::put("change_person", "/v1/domains/{domain}/people/{id}", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.org", "id": "616e6e-1798761600000", "active": false}"#);

    async fn run(self, call: &Call<'_>) -> Result<ProvisionedPerson, Error> {
        let people = People::of(call, &self.domain)?;
        let account = people.find_by_id(&self.id).await?.filter(Account::is_visible);
        let account = account.ok_or_else(|| Error::not_found("no person has this id"))?;
        Box::pin(people.change(account, Origin::Existing, self)).await
    }
}
