//! Single sign-on: the person to whom an account belongs, and what the provider has last said about them.

mod credentials;
mod people;
mod provisioned;
#[cfg(test)]
mod tests;

use althing_proto::sasl::Credentials;

use super::accounts::{Account, CreateAccount, DISABLED, Identity, ListAccounts, SetDisabled, identity_of};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
use crate::reply::{Outcome, Reply};

pub use credentials::*;
pub use people::*;
pub use provisioned::*;

/// `0xc0` user: the [`Binding`].
const BINDINGS: Keyspace = Keyspace::of_users(0xc0, RowContent::Data);
/// `0xc1` domain NUL issuer NUL id: the user who has this binding.
const PEOPLE: Keyspace = Keyspace::of_ids(0xc1, RowContent::Data);
/// `0xc2` user: the [`ProviderGrant`]. Backups leave it out, because a trial restore would rotate production's refresh tokens.
const GRANTS: Keyspace = Keyspace::of_users(0xc2, RowContent::CheckedAccess).with_private_keys();
/// `0xc3` user: the [`Person`] whose tokens `sources.jwt` accepts. There is no index, so two accounts are never merged.
const TOKEN_HOLDERS: Keyspace = Keyspace::of_users(0xc3, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] =
    &[BINDINGS, PEOPLE, GRANTS, TOKEN_HOLDERS, DEVICE_PASSWORDS, TICKETS, PROVISIONING];

/// Maximum size of an issuer and an id together. OpenID Connect Core §2 limits an id to 255 characters.
const MAX_PERSON_BYTES: usize = 1 << 10;
/// Maximum size of a name, a refresh token and groups together.
const MAX_SIGN_ON_BYTES: usize = 32 << 10;
const SIGN_ONS_PER_PAGE: usize = 200;

/// The only stable identifier of a person (OpenID Connect Core §5.7).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The issuer's identifier.
    pub issuer: String,
    /// The person's id at that issuer.
    pub id: String,
}

impl Person {
    fn key(&self, domain: &str) -> Vec<u8> {
        [&PEOPLE.of_domain(domain), self.issuer.as_bytes(), &[0], self.id.as_bytes()].concat()
    }

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.issuer.len() + self.id.len(), MAX_PERSON_BYTES)
    }
}

/// The relation of an account to its person.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// Changes with each write. It starts at the time, so that a new holder of the address does not repeat it.
    pub revision: u64,
    /// The person.
    pub person: Person,
    /// Whether the next person with the account's name gets it: before the first login of a provisioned account, and after
    /// `directory adopt`.
    pub is_open: bool,
    /// The last login at the provider.
    pub last_login: Option<Timestamp>,
    /// `None` unless the account is suspended.
    pub suspension: Option<Suspension>,
    /// When provisioning deactivated the person. The account's time of disabling equals it unless an operator has disabled it.
    pub deactivated: Option<Timestamp>,
    /// The name that was last copied into the profile.
    pub name: String,
}

/// An account has no sessions and no alerts until its next login at the provider. It keeps its messages and devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// When it began.
    pub since: Timestamp,
    /// Why the account is suspended.
    pub reason: SuspensionReason,
}

/// Why an account is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuspensionReason {
    /// The provider has refused the refresh token.
    Refused,
    /// The provider has not confirmed the person for too long.
    Unconfirmed,
    /// The periodic login is overdue.
    LoginDue,
}

/// The provider's grant. `Debug` does not show the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderGrant {
    /// The token for the next refresh request.
    pub refresh_token: Option<String>,
    /// The last login or refresh request.
    pub attempted: Timestamp,
    /// The first failure since the provider last confirmed the person.
    pub unconfirmed_since: Option<Timestamp>,
    /// When the user was last asked to log in again.
    pub reminded: Option<Timestamp>,
    /// The person's groups, as far as the configuration uses them. Console roles follow from these.
    pub groups: Vec<String>,
}

impl ProviderGrant {
    /// Whether it was made up after a restore or an import, and the person has not logged in since.
    pub fn is_placeholder(&self) -> bool {
        self.attempted.as_millis() == 0
    }
}

impl std::fmt::Debug for ProviderGrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProviderGrant").field("attempted", &self.attempted).finish_non_exhaustive()
    }
}

/// The state of a bound account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignOn {
    /// The relation to its person.
    pub binding: Binding,
    /// `None` before the first login, and after a restore or an import.
    pub grant: Option<ProviderGrant>,
}

pub(super) fn read_binding(rows: &impl ReadRows, user: &BareJid) -> Result<Option<Binding>, Fault> {
    rows.read(&BINDINGS.of(user))
}

pub(super) fn write_binding(rows: &mut Tx<'_, '_>, user: &BareJid, binding: Binding) -> Result<(), Fault> {
    rows.put(BINDINGS.of(user), &Binding { revision: binding.revision.wrapping_add(1), ..binding })
}

/// Removes the index entries of a row that is being deleted. Returns whether `key` is a binding.
pub(crate) fn end_binding(rows: &mut Tx<'_, '_>, user: &BareJid, key: &[u8]) -> Result<bool, Fault> {
    if BINDINGS.has(key)
        && let Some(binding) = read_binding(&*rows, user)?
    {
        rows.remove(binding.person.key(user.domain().as_str()));
    }
    if PROVISIONING.has(key) {
        end_provisioning(rows, user)?;
    }
    Ok(BINDINGS.has(key))
}

/// Binds an account to a person. A missing account is created, without a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindAccount {
    /// The account.
    pub user: BareJid,
    /// The person.
    pub person: Person,
    /// The existing, unbound account that the person may take.
    pub existing: Option<Identity>,
    /// See [`Binding::is_open`].
    pub is_open: bool,
    /// The current time.
    pub now: Timestamp,
}

/// The result of [`BindAccount`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindOutcome {
    /// The person's account. It has another name if the person already had one.
    Bound(BareJid),
    /// An unbound account has the name.
    Unlinked,
    /// The account belongs to another person.
    Taken,
}

impl Outcome for BindOutcome {
    fn into_reply(self) -> Reply {
        Reply::pack(&self)
    }

    fn of_reply(reply: Reply) -> Result<Self, StorageError> {
        reply.unpack()
    }
}

impl Apply for BindAccount {
    type Outcome = BindOutcome;

    fn check(&self) -> Result<(), StorageError> {
        self.person.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<BindOutcome, Refusal> {
        let BindAccount { user, person, existing, is_open, now } = self;
        let index = person.key(user.domain().as_str());
        if let Some(own) = rows.read(&index)? {
            return Ok(BindOutcome::Bound(own));
        }
        let before = match read_binding(&*rows, &user)? {
            Some(binding) if !binding.is_open || binding.deactivated.is_some() => {
                return Ok(BindOutcome::Taken);
            }
            Some(binding) => binding,
            None if rows.has_account(&user)? && existing != Some(identity_of(&*rows, &user)?) => {
                return Ok(BindOutcome::Unlinked);
            }
            None => Binding { revision: now.as_millis(), ..Binding::default() },
        };
        let account = Account { credentials: Credentials::default(), created: now };
        CreateAccount { user: user.clone(), account }.apply(rows)?;
        end_binding(rows, &user, &BINDINGS.of(&user))?;
        rows.remove(GRANTS.of(&user));
        rows.put(index, &user)?;
        write_binding(rows, &user, Binding { person, is_open, ..before })?;
        Ok(BindOutcome::Bound(user))
    }
}

/// Replaces the state of a bound account, apart from its person. Returns `false` if its revision has changed since it was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapSignOn {
    /// The account.
    pub user: BareJid,
    /// The new state, with the revision that was read.
    pub state: Box<SignOn>,
}

impl Apply for SwapSignOn {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let texts = self.state.grant.iter().flat_map(|grant| grant.groups.iter().chain(&grant.refresh_token));
        within("value", texts.chain([&self.state.binding.name]).map(String::len).sum(), MAX_SIGN_ON_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SignOn { binding, grant } = *self.state;
        let stored = read_binding(&*rows, &self.user)?;
        if !stored
            .is_some_and(|stored| stored.revision == binding.revision && stored.person == binding.person)
        {
            return Ok(false);
        }
        write_binding(rows, &self.user, binding)?;
        match grant {
            Some(grant) => rows.put(GRANTS.of(&self.user), &grant)?,
            None => rows.remove(GRANTS.of(&self.user)),
        }
        Ok(true)
    }
}

/// Records whether provisioning has a bound account's person as active. It disables the account, and enables only what it has
/// disabled. Returns whether it has done either.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPersonActive {
    /// The account.
    pub user: BareJid,
    /// Whether the person is active.
    pub is_active: bool,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for SetPersonActive {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SetPersonActive { user, is_active, now } = self;
        let disabled = rows.read::<Timestamp>(&DISABLED.of(&user))?;
        let Some(binding) = read_binding(&*rows, &user)? else { return Ok(false) };
        let (deactivated, changes_account) = match (is_active, disabled) {
            (true, _) => (None, disabled.is_some() && disabled == binding.deactivated),
            (false, None) => (Some(now), true),
            (false, Some(_)) => (binding.deactivated.or(Some(now)), false),
        };
        write_binding(rows, &user, Binding { deactivated, ..binding })?;
        Ok(changes_account && SetDisabled { user, since: deactivated }.apply(rows)?)
    }
}

/// Binds an account to the person in a token of `sources.jwt`; `None` removes that binding. Returns `false` if the account
/// belongs to another person, or if there was nothing to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTokenHolder {
    /// The account.
    pub user: BareJid,
    /// The person in the token.
    pub person: Option<Person>,
}

impl Apply for SetTokenHolder {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        self.person.as_ref().map_or(Ok(()), Person::check)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        rows.need_account(&self.user)?;
        let key = TOKEN_HOLDERS.of(&self.user);
        match (rows.read::<Person>(&key)?, self.person) {
            (None, Some(person)) => rows.put(key, &person)?,
            (Some(_), None) => rows.remove(key),
            (holder, person) => return Ok(holder.is_some() && holder == person),
        }
        Ok(true)
    }
}

/// The person whose tokens an account accepts, if it is bound to one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTokenHolder {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetTokenHolder {
    type Answer = Option<Person>;

    fn read(&self, rows: &Rows) -> Result<Option<Person>, Fault> {
        rows.read(&TOKEN_HOLDERS.of(&self.user))
    }
}

/// The state of an account, if it is bound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSignOn {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetSignOn {
    type Answer = Option<Box<SignOn>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|rows| {
            let grant = rows.read(&GRANTS.of(&self.user))?;
            Ok(read_binding(rows, &self.user)?.map(|binding| Box::new(SignOn { binding, grant })))
        })
    }
}

/// The account that a person has in a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPerson {
    /// The domain.
    pub domain: String,
    /// The person.
    pub person: Person,
}

impl Lookup for FindPerson {
    type Answer = Option<BareJid>;

    fn check(&self) -> Result<(), StorageError> {
        self.person.check()
    }

    fn read(&self, rows: &Rows) -> Result<Option<BareJid>, Fault> {
        rows.read(&self.person.key(&self.domain))
    }
}

/// The bound accounts of a domain. To keep pages small, refresh tokens are emptied and groups are left out, so a change must start
/// from [`GetSignOn`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSignOns {
    /// The domain and the page.
    pub list: ListAccounts,
}

impl Lookup for ListSignOns {
    type Answer = Page<(BareJid, SignOn)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = BINDINGS.of_domain(&self.list.domain);
        let after = self.list.after.as_ref().map(|user| BINDINGS.of(user));
        Page::read(self.list.limit, SIGN_ONS_PER_PAGE, |limit| {
            let bindings: Vec<(BareJid, Binding)> =
                rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                    Ok((BINDINGS.user(&key)?, decode(&key, &value)?))
                })?;
            let mut page = Vec::with_capacity(bindings.len());
            for (user, binding) in bindings {
                let grant = rows.read::<ProviderGrant>(&GRANTS.of(&user))?.map(|grant| ProviderGrant {
                    refresh_token: grant.refresh_token.map(|_| String::new()),
                    groups: Vec::new(),
                    ..grant
                });
                page.push((user, SignOn { binding, grant }));
            }
            Ok(page)
        })
    }
}

impl Paginate for ListSignOns {
    type Row = (BareJid, SignOn);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListSignOns { list: self.list.after(last.map(|(user, _)| user), limit) }
    }

    fn limit(&self) -> u64 {
        self.list.limit
    }
}
