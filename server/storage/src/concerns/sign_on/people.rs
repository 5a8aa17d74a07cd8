//! Changes to bindings that no login makes: provisioning, reassignment and imports.

use althing_proto::sasl::Credentials;

use super::{
    BINDINGS, Binding, GRANTS, MAX_SIGN_ON_BYTES, Person, TOKEN_HOLDERS, end_binding, read_binding,
    write_binding,
};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::accounts::{Account, CreateAccount, DISABLED, ListAccounts, SetCredentials};
use crate::keyspace::{ACCOUNTS, Keyspace, RowContent};
use crate::outcomes::Imported;
use crate::{LifeCycle, MAX_PAGE};

/// `0xc8` user: the [`Provisioning`].
pub(super) const PROVISIONING: Keyspace = Keyspace::of_users(0xc8, RowContent::Data);

/// How many people [`HaveIdsAgreed`] compares. A provider sends the same kind of id for everyone, so a sample is enough.
const COMPARED_PEOPLE: usize = 1_000;

/// These share the index of people. A real issuer is a URL, so no login can match them.
impl Person {
    /// The person of an open binding.
    pub fn placeholder(user: &BareJid) -> Self {
        Person { issuer: String::new(), id: user.to_string() }
    }

    /// The index entry for [`Provisioning::user_name`], which is case-insensitive (RFC 7643 §4.1.1).
    pub fn with_user_name(name: &str) -> Self {
        Person { issuer: "userName".to_owned(), id: name.to_lowercase() }
    }

    /// The index entry for [`Provisioning::external_id`].
    pub fn with_external_id(id: &str) -> Self {
        Person { issuer: "externalId".to_owned(), id: id.to_owned() }
    }
}

/// How provisioning knows the person of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provisioning {
    /// SCIM's `userName`.
    pub user_name: Option<String>,
    /// SCIM's `externalId`.
    pub external_id: Option<String>,
    /// Whether provisioning has deleted the person. That hides the account from it for as long as the account is disabled.
    pub is_removed: bool,
    /// The person, if their first login had another name and so created a second account.
    pub logged_in_as: Option<Person>,
}

impl Provisioning {
    /// The entries by which [`FindPerson`](super::FindPerson) finds the account.
    pub fn aliases(&self) -> impl Iterator<Item = Person> {
        let name = self.user_name.as_deref().map(Person::with_user_name);
        name.into_iter().chain(self.external_id.as_deref().map(Person::with_external_id))
    }

    /// Whether provisioning has a name or an id for the account.
    pub fn is_known(&self) -> bool {
        self.user_name.is_some() || self.external_id.is_some()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.aliases().chain(self.logged_in_as.clone()).try_for_each(|person| person.check())
    }
}

/// Deletes the [`Provisioning`] of `user` with its index entries.
pub(super) fn end_provisioning(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<(), Fault> {
    for alias in rows.read::<Provisioning>(&PROVISIONING.of(user))?.unwrap_or_default().aliases() {
        rows.remove(alias.key(user.domain().as_str()));
    }
    rows.remove(PROVISIONING.of(user));
    Ok(())
}

fn has_other_account(rows: &Tx<'_, '_>, person: &Person, user: &BareJid) -> Result<bool, Fault> {
    Ok(rows.read::<BareJid>(&person.key(user.domain().as_str()))?.is_some_and(|own| own != *user))
}

fn replace_binding(rows: &mut Tx<'_, '_>, user: &BareJid, binding: Binding) -> Result<(), Fault> {
    end_binding(rows, user, &BINDINGS.of(user))?;
    rows.remove(GRANTS.of(user));
    rows.put(binding.person.key(user.domain().as_str()), user)?;
    write_binding(rows, user, binding)
}

/// Replaces the [`Provisioning`] of an account. Returns `false` if another account has its name or id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetProvisioning {
    /// The account.
    pub user: BareJid,
    /// The new value.
    pub provisioning: Box<Provisioning>,
}

impl Apply for SetProvisioning {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        self.provisioning.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SetProvisioning { user, provisioning } = self;
        rows.need_account(&user)?;
        for alias in provisioning.aliases() {
            if has_other_account(rows, &alias, &user)? {
                return Ok(false);
            }
        }
        end_provisioning(rows, &user)?;
        for alias in provisioning.aliases() {
            rows.put(alias.key(user.domain().as_str()), &user)?;
        }
        rows.put(PROVISIONING.of(&user), &provisioning)?;
        Ok(true)
    }
}

/// Frees an account for the next person with its name, and revokes the credentials of the last one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseAccount {
    /// The account.
    pub user: BareJid,
    /// Whether it gets an open [`Binding`] in place of its password. A missing account is then created.
    pub opens_binding: bool,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for ReleaseAccount {
    type Outcome = ();

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        self.release(rows, false)
    }
}

/// As [`ReleaseAccount`], for the same person at another issuer. The open binding still names the former person, and provisioning
/// keeps its ids and its hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveToNewIssuer(pub ReleaseAccount);

impl Apply for MoveToNewIssuer {
    type Outcome = ();

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        self.0.release(rows, true)
    }
}

impl ReleaseAccount {
    fn release(self, rows: &mut Tx<'_, '_>, is_same_person: bool) -> Result<(), Refusal> {
        let ReleaseAccount { user, opens_binding, now } = self;
        if opens_binding {
            let credentials = Credentials::default();
            if rows.read::<Account>(&ACCOUNTS.of(&user))?.is_some_and(|it| !it.credentials.is_empty()) {
                SetCredentials { user: user.clone(), credentials }.replace_keys(rows)?;
            } else {
                CreateAccount { user: user.clone(), account: Account { credentials, created: now } }
                    .apply(rows)?;
            }
            let first = Binding { revision: now.as_millis(), ..Binding::default() };
            let before = read_binding(&*rows, &user)?.unwrap_or(first);
            // The time tells a login that an operator has opened the binding, so it may claim a reserved name.
            let mut binding = Binding { is_open: true, last_login: Some(now), ..before };
            if !is_same_person {
                binding.person = Person::placeholder(&user);
                binding.deactivated = None;
                end_provisioning(rows, &user)?;
            }
            replace_binding(rows, &user, binding)?;
        }
        rows.remove(TOKEN_HOLDERS.of(&user));
        rows.note_change(&user, LifeCycle::PasswordReset);
        Ok(())
    }
}

/// Everything that ties an account to a person, without credentials or roles. Exports contain it as JSON, so field names never
/// change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bindings {
    /// The binding at the OpenID Connect provider.
    pub oidc: Option<Binding>,
    /// The person whose tokens of `sources.jwt` the account accepts.
    pub jwt: Option<Person>,
    /// How provisioning knows the person.
    pub provisioning: Option<Provisioning>,
}

impl Bindings {
    /// Whether an imported account with these bindings has the same person as the account `here`. `None` if they cannot tell.
    pub fn has_same_person(&self, here: &Bindings) -> Option<bool> {
        let own = self.oidc.as_ref().filter(|it| !it.is_open);
        // An open binding with a time of login comes from a reassignment, which an import must not undo.
        let other = here.oidc.as_ref().filter(|it| !it.is_open || it.last_login.is_some());
        let by_oidc = own.zip(other).map(|(own, other)| own.person == other.person);
        let by_jwt = self.jwt.as_ref().zip(here.jwt.as_ref()).map(|(own, other)| own == other);
        by_oidc.into_iter().chain(by_jwt).min()
    }

    /// Whether provisioning has the id with which the person has logged in.
    pub fn have_same_id(&self) -> bool {
        let external_id = self.provisioning.as_ref().and_then(|it| it.external_id.as_ref());
        self.oidc.as_ref().is_some_and(|binding| external_id == Some(&binding.person.id))
    }

    /// Checks the sizes.
    pub fn check(&self) -> Result<(), StorageError> {
        within("value", self.oidc.as_ref().map_or(0, |it| it.name.len()), MAX_SIGN_ON_BYTES)?;
        self.oidc.iter().map(|it| &it.person).chain(&self.jwt).try_for_each(Person::check)?;
        self.provisioning.iter().try_for_each(Provisioning::check)
    }

    fn read(rows: &impl ReadRows, user: &BareJid) -> Result<Self, Fault> {
        Ok(Bindings {
            oidc: read_binding(rows, user)?,
            jwt: rows.read(&TOKEN_HOLDERS.of(user))?,
            provisioning: rows.read(&PROVISIONING.of(user))?,
        })
    }
}

/// The [`Bindings`] of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBindings {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetBindings {
    type Answer = Box<Bindings>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|rows| Bindings::read(rows, &self.user).map(Box::new))
    }
}

/// Binds an imported account. The one result is a conflict if the account has another person, or the person another account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportBindings {
    /// The account.
    pub user: BareJid,
    /// Its bindings in the export.
    pub bindings: Box<Bindings>,
}

impl Apply for ImportBindings {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        self.bindings.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        let ImportBindings { user, bindings } = self;
        let here = Bindings::read(&*rows, &user)?;
        if !rows.has_account(&user)?
            || bindings.has_same_person(&here) == Some(false)
            || bindings.oidc.as_ref().map_or(Ok(false), |it| has_other_account(rows, &it.person, &user))?
        {
            return Ok(vec![Imported::Conflict]);
        }
        if here.provisioning.is_none()
            && let Some(provisioning) = bindings.provisioning.map(Box::new)
            && !(SetProvisioning { user: user.clone(), provisioning }).apply(rows)?
        {
            return Ok(vec![Imported::Conflict]);
        }

        let has_logged_in = rows.get(&GRANTS.of(&user))?.is_some();
        let disabled = rows.read(&DISABLED.of(&user))?;
        match (bindings.oidc, here.oidc) {
            (Some(binding), None) => replace_binding(rows, &user, binding)?,
            // Until a login here, the source is more current. It lifts no restriction that is in force.
            (Some(binding), Some(here)) if !has_logged_in && (here.is_open || !binding.is_open) => {
                let suspension = binding.suspension.or(here.suspension);
                let deactivated = binding.deactivated.or(here.deactivated.filter(|it| Some(*it) == disabled));
                replace_binding(
                    rows,
                    &user,
                    Binding { revision: here.revision, suspension, deactivated, ..binding },
                )?;
            }
            _ => {}
        }

        if let Some(person) = bindings.jwt {
            rows.put(TOKEN_HOLDERS.of(&user), &person)?;
        }
        Ok(vec![Imported::Added])
    }
}

/// The bound accounts of a domain, each with whether it is [hidden](Provisioning::is_removed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListBoundAccounts {
    /// The domain and the page.
    pub list: ListAccounts,
}

impl Lookup for ListBoundAccounts {
    type Answer = Page<(BareJid, bool)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = BINDINGS.of_domain(&self.list.domain);
        let after = self.list.after.as_ref().map(|user| BINDINGS.of(user));
        Page::read(self.list.limit, MAX_PAGE, |limit| {
            let mut page = rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((BINDINGS.user(&key)?, decode::<Binding>(&key, &value)?.deactivated.is_some()))
            })?;
            for (user, is_hidden) in page.iter_mut().filter(|(_, is_deactivated)| *is_deactivated) {
                let provisioning = rows.read::<Provisioning>(&PROVISIONING.of(user))?;
                *is_hidden =
                    rows.get(&DISABLED.of(user))?.is_some() && provisioning.is_some_and(|it| it.is_removed);
            }
            Ok(page)
        })
    }
}

impl Paginate for ListBoundAccounts {
    type Row = (BareJid, bool);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListBoundAccounts { list: self.list.after(last.map(|(user, _)| user), limit) }
    }

    fn limit(&self) -> u64 {
        self.list.limit
    }
}

/// The accounts of a domain that provisioning knows, bound or not, each with [`Provisioning::is_removed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListProvisioned {
    /// The domain and the page.
    pub list: ListAccounts,
}

impl Lookup for ListProvisioned {
    type Answer = Page<(BareJid, bool)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = PROVISIONING.of_domain(&self.list.domain);
        let after = self.list.after.as_ref().map(|user| PROVISIONING.of(user));
        Page::read(self.list.limit, MAX_PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((PROVISIONING.user(&key)?, decode::<Provisioning>(&key, &value)?.is_removed))
            })
        })
    }
}

impl Paginate for ListProvisioned {
    type Row = (BareJid, bool);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListProvisioned { list: self.list.after(last.map(|(user, _)| user), limit) }
    }

    fn limit(&self) -> u64 {
        self.list.limit
    }
}

/// Whether someone in a domain has logged in at `issuer` with the id that provisioning has for their account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaveIdsAgreed {
    /// The domain.
    pub domain: String,
    /// The issuer's identifier.
    pub issuer: String,
}

impl Lookup for HaveIdsAgreed {
    type Answer = bool;

    fn check(&self) -> Result<(), StorageError> {
        Person { issuer: self.issuer.clone(), id: String::new() }.check()
    }

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        let prefix = Person { issuer: self.issuer.clone(), id: String::new() }.key(&self.domain);
        let people = rows.scan(&prefix, None, COMPARED_PEOPLE, |key, value| {
            let id = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()).into_owned();
            Ok((Person::with_external_id(&id), decode::<BareJid>(&key, &value)?))
        })?;
        for (alias, user) in people {
            if rows.read(&alias.key(&self.domain))? == Some(user) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
