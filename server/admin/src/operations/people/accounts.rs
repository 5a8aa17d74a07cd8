//! Finds accounts by the ids and names that provisioning uses.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;

use althing_base::config::OidcSource;
use althing_engine::auth::holds::{self, Standing};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sources::oidc::account_named;
use althing_proto::jid::BareJid;
use althing_services::sign_on::have_ids_agreed;
use althing_storage::{
    Access, Binding, Bindings, FindPerson, GetEntryLink, Hold, Holds, ListAccounts, ListBoundAccounts,
    ListProvisioned, Person, Provisioning,
};

use super::ProvisionedPerson;
use crate::operations::prelude::*;

/// An account as provisioning sees it.
pub(super) struct Account {
    pub(super) user: BareJid,
    pub(super) access: Box<Access>,
    pub(super) holds: Holds,
    pub(super) binding: Option<Binding>,
    pub(super) provisioning: Provisioning,
    /// Whether `sources.jwt` has bound it to someone.
    pub(super) has_token_holder: bool,
}

impl Account {
    /// The local part in hexadecimal, and the account's id. The plug-in `scim` relies on this prefix.
    pub(super) fn id(&self) -> String {
        let name = self.user.node().map_or("", |node| node.as_str());
        format!("{}-{}", HEXLOWER.encode(name.as_bytes()), self.access.identity.id.0)
    }

    pub(super) fn is_deactivated(&self) -> bool {
        self.holds.has(Hold::Scim)
    }

    pub(super) fn is_visible(&self) -> bool {
        !(self.provisioning.is_removed && self.is_deactivated())
    }

    /// The person who has logged in to it.
    pub(super) fn person(&self) -> Option<&Person> {
        self.binding.as_ref().filter(|binding| !binding.is_open).map(|binding| &binding.person)
    }

    pub(super) fn describe(self) -> ProvisionedPerson {
        let id = self.id();
        let active = !self.is_deactivated();
        let Provisioning { user_name, external_id, .. } = self.provisioning;
        ProvisionedPerson { id, user: self.user.to_string(), user_name, external_id, active }
    }

    pub(super) fn leaver_error(&self) -> Error {
        let user = &self.user;
        Error::conflict(format!(
            "{user} belongs to someone who has left: delete the account, or run `althing user enable {user}` if it is the same person"
        ))
    }
}

/// The people of one domain.
pub(super) struct People<'a> {
    pub(super) call: &'a Call<'a>,
    pub(super) source: OidcSource,
}

impl<'a> People<'a> {
    pub(super) fn of(call: &'a Call<'a>, domain: &str) -> Result<Self, Error> {
        let source = call.node.config().oidc(call.domain(domain)?.as_str()).cloned();
        let source =
            source.ok_or_else(|| Error::conflict(format!("{domain} has no provider in sources.oidc")))?;
        Ok(People { call, source })
    }

    /// The visible accounts that are bound or provisioned, sorted by address.
    pub(super) async fn list(&self) -> Result<Vec<BareJid>, Error> {
        let storage = &self.call.node.storage;
        let list = ListAccounts::of(&self.source.domain, None, usize::MAX);
        let bound = storage.list(ListBoundAccounts { list: list.clone() }).await?;
        let mut is_hidden = BTreeMap::from_iter(bound);

        let mut unlinked = storage.list(ListProvisioned { list }).await?;
        unlinked.retain(|(user, _)| !is_hidden.contains_key(user));
        let removed = Vec::from_iter(
            unlinked.iter().filter(|(_, is_removed)| *is_removed).map(|(user, _)| user.clone()),
        );
        is_hidden.extend(unlinked);
        for account in self.load_all(removed).await? {
            is_hidden.insert(account.user.clone(), !account.is_visible());
        }

        Ok(is_hidden.into_iter().filter(|(_, is_hidden)| !is_hidden).map(|(user, _)| user).collect())
    }

    pub(super) async fn load_all(&self, users: Vec<BareJid>) -> Result<Vec<Account>, Error> {
        let node = self.call.node;
        let states = holds::read(node, &users).await?;
        let accounts = users.into_iter().zip(states).filter_map(|(user, state)| {
            let Standing { access, holds, bindings } = state?;
            let Bindings { oidc, jwt, provisioning } = *bindings;
            let binding = if allows(node, &user, Ability::SingleSignOn) { oidc } else { None };
            let provisioning = provisioning.unwrap_or_default();
            Some(Account { user, access, holds, binding, provisioning, has_token_holder: jwt.is_some() })
        });
        Ok(accounts.collect())
    }

    pub(super) async fn reload(&self, user: BareJid) -> Result<Account, Error> {
        self.load(Some(user)).await?.ok_or_else(|| Error::not_found("the account has just been deleted"))
    }

    pub(super) async fn load(&self, user: Option<BareJid>) -> Result<Option<Account>, Error> {
        let Some(user) = user else { return Ok(None) };
        Ok(Box::pin(self.load_all(vec![user])).await?.pop())
    }

    pub(super) async fn find(&self, person: Option<Person>) -> Result<Option<Account>, Error> {
        let Some(person) = person else { return Ok(None) };
        self.load(
            self.call.node.storage.ask(FindPerson { domain: self.source.domain.clone(), person }).await?,
        )
        .await
    }

    pub(super) fn person(&self, id: &str) -> Person {
        Person { issuer: self.source.issuer.clone(), id: id.to_owned() }
    }

    /// The account that an id names, if it still has this id.
    pub(super) fn address_in(&self, id: &str) -> Option<BareJid> {
        let name = HEXLOWER.decode(id.split('-').next()?.as_bytes()).ok()?;
        let address = format!("{}@{}", String::from_utf8_lossy(&name), self.source.domain);
        BareJid::new(&address).ok().filter(|user| user.domain().as_str() == self.source.domain)
    }

    pub(super) async fn find_by_id(&self, id: &str) -> Result<Option<Account>, Error> {
        Ok(self.load(self.address_in(id)).await?.filter(|account| account.id() == id))
    }

    /// An address counts only until its account is provisioned with a name, which may be a new one.
    pub(super) async fn find_by_name(&self, name: &str) -> Result<Option<Account>, Error> {
        match self.find(Some(Person::with_user_name(name))).await? {
            None => Ok(self
                .load(account_named(&self.source, name))
                .await?
                .filter(|it| it.provisioning.user_name.is_none() && !self.is_ambiguous(it))),
            found => Ok(found),
        }
    }

    pub(super) async fn find_by_external_id(&self, id: Option<&str>) -> Result<Option<Account>, Error> {
        match self.find(id.map(Person::with_external_id)).await? {
            None => Ok(self
                .find(id.map(|id| self.person(id)))
                .await?
                .filter(|it| it.provisioning.external_id.is_none())),
            found => Ok(found),
        }
    }

    /// A person whose first login has another name gets a second account. Deactivation must not miss it.
    pub(super) async fn find_second_account(
        &self,
        old: &Provisioning,
        new: &Provisioning,
    ) -> Result<Option<Account>, Error> {
        let mut found = vec![self.find(old.logged_in_as.clone()).await?];
        found.push(self.find(new.external_id.as_deref().map(|id| self.person(id))).await?);
        for name in [&old.user_name, &new.user_name] {
            let named = self.load(name.as_deref().and_then(|name| account_named(&self.source, name))).await?;
            found.push(named.filter(|it| !self.is_ambiguous(it)));
        }
        let mut candidates = found.into_iter().flatten();
        let Some(second) = candidates.find(|it| !it.provisioning.is_known() && it.person().is_some()) else {
            return Ok(None);
        };
        let is_namesake = self.has_other_id(&second, new.external_id.as_ref()).await?;
        Ok((!is_namesake).then_some(second))
    }

    /// The unlinked account that a directory has, or would create, under the name of a renamed person. Its password is theirs too.
    pub(super) async fn find_directory_account(
        &self,
        account: &Account,
        name: Option<&String>,
    ) -> Result<Option<Account>, Error> {
        let named = name.and_then(|name| account_named(&self.source, name));
        let is_other =
            |named: &BareJid| *named != account.user && allows(self.call.node, named, Ability::DirectorySync);
        let Some(named) = named.filter(is_other) else { return Ok(None) };
        let Some(entry) = self.entry_of(&account.user).await? else { return Ok(None) };
        self.call.provide(&named).await?;
        let is_same_entry = self.entry_of(&named).await? == Some(entry);
        Ok(self.load(Some(named)).await?.filter(|it| is_same_entry && it.binding.is_none()))
    }

    async fn entry_of(&self, user: &BareJid) -> Result<Option<Vec<u8>>, Error> {
        let link = self.call.node.storage.ask(GetEntryLink { user: user.clone() }).await?;
        Ok(link.map(|link| link.entry).filter(|entry| !entry.is_empty()))
    }

    /// Whether a name alone cannot identify the account's person, because namesakes in other mail domains lead to it too.
    pub(super) fn is_ambiguous(&self, account: &Account) -> bool {
        !self.source.mail_domains.is_empty() && account.person().is_some()
    }

    /// Whether `id` proves that provisioning means someone other than the person who has logged in to the account.
    pub(super) async fn has_other_id(&self, account: &Account, id: Option<&String>) -> Result<bool, Error> {
        let person = account.person().filter(|person| person.issuer == self.source.issuer);
        let differs = person.zip(id).is_some_and(|(person, id)| person.id != *id);
        Ok(differs && have_ids_agreed(self.call.node, &self.source).await?)
    }
}
