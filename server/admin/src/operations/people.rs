//! Provisioning: an identity provider creates, renames and deactivates the people of a domain.
//!
//! These operations reach administrators without the scope `all`. That is safe because none of them decides who can log in to an
//! account: only a login closes a binding, and a reactivated account stays suspended until its own person logs in.

use althing_base::config::OidcSource;
use althing_engine::auth::sources::oidc::account_named;
use althing_engine::auth::{life_cycle, sign_on};
use althing_proto::jid::BareJid;
use althing_services::sign_on::{is_claimable, set_groups, set_name};
use althing_storage::{
    Access, BindAccount, Binding, Bindings, FindPerson, GetAccess, GetBindings, LifeCycle, ListAccounts,
    ListBoundAccounts, Person, Provisioning, SetPersonActive, SetProvisioning, Suspension, SuspensionReason,
};

use super::prelude::*;
use super::users::{need_bindings, permit};
use super::values::check_text;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<ListPeople>(), Entry::of::<CreatePerson>(), Entry::of::<ChangePerson>()];

/// Maximum size of a user name or an external id.
const MAX_ALIAS_BYTES: usize = 512;

/// List the people of a single sign-on domain
///
/// The list has the bound accounts. A search by `id` or `user_name` also finds unlinked ones, so that an attempt to deactivate
/// them fails visibly.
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
/// A person who has logged in before keeps their account. Otherwise, an account is created for their first login. Reserved names,
/// unlinked accounts and the accounts of other people are conflicts.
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
/// Omitted fields keep their values, and the account keeps its address. This also applies to administrators, apart from `name`.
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
    /// False disables the account. True undoes only that; the account stays suspended until its person logs in.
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

/// An account as provisioning sees it.
struct Account {
    user: BareJid,
    access: Box<Access>,
    binding: Option<Binding>,
    provisioning: Provisioning,
}

impl Account {
    /// The local part in hexadecimal, and the account's id. The plug-in `scim` relies on this prefix.
    fn id(&self) -> String {
        let name = self.user.node().map_or("", |node| node.as_str());
        format!(
            "{}-{}",
            Vec::from_iter(name.bytes().map(|byte| format!("{byte:02x}"))).concat(),
            self.access.identity.id.0
        )
    }

    fn is_deactivated(&self) -> bool {
        self.access.disabled.is_some() && self.binding.as_ref().is_some_and(|it| it.deactivated.is_some())
    }

    fn is_visible(&self) -> bool {
        !(self.provisioning.is_removed && self.is_deactivated())
    }

    fn is_provisioned(&self) -> bool {
        self.provisioning.aliases().next().is_some()
    }

    fn describe(self) -> ProvisionedPerson {
        let (id, active) = (self.id(), !self.is_deactivated());
        let Provisioning { user_name, external_id, .. } = self.provisioning;
        ProvisionedPerson { id, user: self.user.to_string(), user_name, external_id, active }
    }

    fn leaver_error(&self) -> Error {
        let user = &self.user;
        Error::conflict(format!(
            "{user} belongs to someone who has left: delete the account, or run `althing user enable {user}` if it is the same person"
        ))
    }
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

/// The people of one domain.
struct People<'a> {
    call: &'a Call<'a>,
    source: OidcSource,
}

impl<'a> People<'a> {
    fn of(call: &'a Call<'a>, domain: &str) -> Result<Self, Error> {
        let source = call.node.config().oidc(call.domain(domain)?.as_str()).cloned();
        let source =
            source.ok_or_else(|| Error::conflict(format!("{domain} has no provider in sources.oidc")))?;
        need_bindings(call)?;
        Ok(People { call, source })
    }

    async fn load_all(&self, users: Vec<BareJid>) -> Result<Vec<Account>, Error> {
        let node = self.call.node;
        let accesses = Vec::from_iter(users.iter().cloned().map(|user| GetAccess { user }));
        let bindings = Vec::from_iter(users.iter().cloned().map(|user| GetBindings { user }));
        let (accesses, bindings) = (node.storage.ask(accesses).await?, node.storage.ask(bindings).await?);
        let accounts =
            users.into_iter().zip(accesses).zip(bindings).filter_map(|((user, access), bindings)| {
                let Bindings { oidc, provisioning, .. } = *bindings;
                let binding = oidc.filter(|_| sign_on::applies_to(node, &user));
                Some(Account {
                    user,
                    access: access?,
                    binding,
                    provisioning: provisioning.unwrap_or_default(),
                })
            });
        Ok(accounts.collect())
    }

    async fn load(&self, user: Option<BareJid>) -> Result<Option<Account>, Error> {
        let Some(user) = user else { return Ok(None) };
        Ok(Box::pin(self.load_all(vec![user])).await?.pop())
    }

    async fn find(&self, person: Option<Person>) -> Result<Option<Account>, Error> {
        let Some(person) = person else { return Ok(None) };
        self.load(
            self.call.node.storage.ask(FindPerson { domain: self.source.domain.clone(), person }).await?,
        )
        .await
    }

    fn person(&self, id: &str) -> Person {
        Person { issuer: self.source.issuer.clone(), id: id.to_owned() }
    }

    async fn find_by_id(&self, id: &str) -> Result<Option<Account>, Error> {
        let bytes = (0..id.len()).step_by(2).map_while(|at| u8::from_str_radix(id.get(at..at + 2)?, 16).ok());
        let address = format!("{}@{}", String::from_utf8_lossy(&Vec::from_iter(bytes)), self.source.domain);
        let user = BareJid::new(&address).ok().filter(|user| user.domain().as_str() == self.source.domain);
        Ok(self.load(user).await?.filter(|account| account.id() == id))
    }

    /// An address counts only until its account is provisioned with a name, which may be a new one.
    async fn find_by_name(&self, name: &str) -> Result<Option<Account>, Error> {
        match self.find(Some(Person::with_user_name(name))).await? {
            None => Ok(self
                .load(account_named(&self.source, name))
                .await?
                .filter(|it| it.provisioning.user_name.is_none())),
            found => Ok(found),
        }
    }

    async fn find_by_external_id(&self, id: Option<&str>) -> Result<Option<Account>, Error> {
        match self.find(id.map(Person::with_external_id)).await? {
            None => Ok(self
                .find(id.map(|id| self.person(id)))
                .await?
                .filter(|it| it.provisioning.external_id.is_none())),
            found => Ok(found),
        }
    }

    /// The account with this name, which is created if necessary.
    async fn provide(&self, name: &str) -> Result<Account, Error> {
        let (call, domain) = (self.call, &self.source.domain);
        let user = account_named(&self.source, name).ok_or_else(|| {
            Error::invalid(format!(
                "the user name is not an account of {domain}: check the provider's mapping, and name_pattern"
            ))
        })?;
        call.name_target(&user);
        call.provide(&user).await?;
        if let Some(account) = self.load(Some(user.clone())).await? {
            return Ok(account);
        }
        if !is_claimable(call.node, &user) {
            return Err(Error::conflict(format!(
                "{user} is reserved: run `althing directory adopt {user}` if it is meant for this person"
            )));
        }
        let _permit = Box::pin(permit(call, &user)).await?;
        let (person, now) = (Person::placeholder(&user), call.node.now());
        call.node
            .storage
            .run(BindAccount { user: user.clone(), person, existing: None, is_open: true, now })
            .await?;
        tracing::info!(jid = %user, "account provisioned by {}", call.caller.role);
        self.reload(user).await
    }

    async fn reload(&self, user: BareJid) -> Result<Account, Error> {
        self.load(Some(user)).await?.ok_or_else(|| Error::not_found("the account has just been deleted"))
    }

    /// A person whose first login has another name gets a second account. Deactivation must not miss it.
    async fn find_second_account(
        &self,
        old: &Provisioning,
        new: &Provisioning,
    ) -> Result<Option<Account>, Error> {
        let mut found = vec![self.find(old.logged_in_as.clone()).await?];
        found.push(self.find(new.external_id.as_deref().map(|id| self.person(id))).await?);
        for name in [&old.user_name, &new.user_name] {
            found.push(self.load(name.as_deref().and_then(|name| account_named(&self.source, name))).await?);
        }
        Ok(found
            .into_iter()
            .flatten()
            .find(|it| !it.is_provisioned() && it.binding.as_ref().is_some_and(|it| !it.is_open)))
    }

    async fn set_active(&self, account: &Account, is_active: bool) -> Result<(), Error> {
        let (node, user, now) = (self.call.node, &account.user, self.call.node.now());
        if is_active && account.binding.as_ref().is_none_or(|binding| binding.deactivated.is_none()) {
            return Ok(());
        }
        if !is_active || account.is_deactivated() {
            // A provider or help desk may enable the account for a successor. That must not revive the leaver's devices.
            sign_on::update(node, user, &mut |state| {
                state
                    .binding
                    .suspension
                    .get_or_insert(Suspension { since: now, reason: SuspensionReason::LoginDue });
                true
            })
            .await?;
        }
        let is_changed = node.storage.run(SetPersonActive { user: user.clone(), is_active, now }).await?;
        let role = &self.call.caller.role;
        // A deactivation is always announced: an earlier request may have failed before the sessions ended.
        if !is_active {
            tracing::info!(jid = %user, "account deactivated by {role}");
            if life_cycle::announce(node, user, LifeCycle::Disabled, None).await?.unanswered > 0 {
                return Err(Error::unavailable(format!(
                    "{user} is disabled, but a node with its sessions did not respond: retry"
                )));
            }
        } else if is_changed {
            tracing::info!(jid = %user, "account reactivated by {role}");
            life_cycle::announce(node, user, LifeCycle::Enabled, None).await?;
        }
        Ok(())
    }

    async fn change(&self, account: Account, change: ChangePerson) -> Result<ProvisionedPerson, Error> {
        let (call, user, old) = (self.call, &account.user, &account.provisioning);
        call.name_target(user);
        let Some(binding) = &account.binding else {
            return Err(Error::conflict(format!(
                "{user} is not linked to the provider, so nothing was changed: its user must log in with single sign-on. To end its access, run `althing user disable {user}`"
            )));
        };
        check_aliases(change.user_name.as_deref(), change.external_id.as_deref())?;
        let mut new = Provisioning {
            user_name: change.user_name.or_else(|| old.user_name.clone()).filter(|_| !change.removed),
            external_id: change.external_id.or_else(|| old.external_id.clone()).filter(|id| !id.is_empty()),
            is_removed: change.removed,
            logged_in_as: None,
        };
        let second = match binding.is_open || binding.suspension.is_some() || old.logged_in_as.is_some() {
            true => Box::pin(self.find_second_account(old, &new)).await?.filter(|it| it.user != *user),
            false => None,
        };
        if let Some(second) = &second {
            call.name_target(&second.user);
            new.logged_in_as = second.binding.as_ref().map(|binding| binding.person.clone());
        }
        let accounts = Vec::from_iter([&account].into_iter().chain(&second));
        // This comes first, so that no conflict below keeps a leaver in.
        if change.removed || change.active == Some(false) {
            for account in &accounts {
                self.set_active(account, false).await?;
            }
        }
        if account.is_deactivated() && old.external_id.is_some() && new.external_id != old.external_id {
            return Err(account.leaver_error());
        }
        if new != *old
            && !call
                .node
                .storage
                .run(SetProvisioning { user: user.clone(), provisioning: Box::new(new) })
                .await?
        {
            return Err(Error::conflict("another person has this user name or external id"));
        }
        for account in &accounts {
            if change.active == Some(true) && !change.removed {
                self.set_active(account, true).await?;
            }
            if let Some(groups) = &change.groups {
                Box::pin(set_groups(call.node, &account.user, groups)).await?;
            }
        }
        // An administrator's profile follows at the next login.
        if let Some(name) = &change.name
            && call.account_to_change(user.as_str()).await.is_ok()
        {
            check_text(name)?;
            Box::pin(set_name(call.node, user, name)).await?;
        }
        Ok(self.reload(user.clone()).await?.describe())
    }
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
                let list = ListAccounts::of(&people.source.domain, None, usize::MAX);
                let mut all = call.node.storage.list(ListBoundAccounts { list }).await?;
                all.retain(|(_, is_hidden)| !is_hidden);
                let page =
                    all.iter().skip(self.offset).take(self.limit.0).map(|(user, _)| user.clone()).collect();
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
        let account = match by_id.or(people.find_by_name(&user_name).await?) {
            Some(account) => account,
            None => Box::pin(people.provide(&user_name)).await?,
        };
        if account.is_deactivated() && !is_identified {
            return Err(account.leaver_error());
        }
        if account.provisioning.user_name.is_some() && !account.is_deactivated() {
            return Err(Error::conflict(format!("{} is already provisioned", account.user)));
        }
        let (user_name, active) = (Some(user_name), active.or(Some(true)));
        let change = ChangePerson { user_name, external_id, active, name, ..ChangePerson::default() };
        Box::pin(people.change(account, change)).await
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
        Box::pin(people.change(account, self)).await
    }
}
