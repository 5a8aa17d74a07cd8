//! Accounts: credentials, and whether a user may log in.

mod access;
mod deletion;
mod passwords;

use althing_proto::sasl::Credentials;

use super::events::{self, Fact};
use crate::LifeCycle;
use crate::concern::prelude::*;
pub(crate) use crate::keyspace::ACCOUNTS;
use crate::keyspace::{Keyspace, RowContent};

pub use access::{Access, AccessGrant, AccountId, Denial, GetAccess, GetAccountIds, Identity};
pub(crate) use access::{IDENTITIES, create_identity, identity_of, update_generation};
#[cfg(test)]
pub(crate) use deletion::DELETIONS_PER_BATCH;
pub use deletion::{BeginDeletion, ContinueDeletion, DeleteAccount, ListDeletions};
pub(crate) use deletion::{end_relation, finish_deletion};
pub use passwords::{ReplacePassword, RotatePassword};

/// `s` user: the time since which the account is disabled.
pub(crate) const DISABLED: Keyspace = Keyspace::of_users(b's', RowContent::Data);
/// `x` user: a mark that rows of a deleted account have to be deleted.
pub(crate) const DELETIONS: Keyspace = Keyspace::of_users_with_more(b'x', RowContent::Data);
/// `X` user: a mark that the account is being deleted in steps.
pub(crate) const BEING_DELETED: Keyspace = Keyspace::of_users(b'X', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[ACCOUNTS, DISABLED, DELETIONS, BEING_DELETED, IDENTITIES];

/// Maximum number of users on a page.
const USERS_PER_PAGE: usize = 10_000;

/// The account of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Keys derived from the password. The password itself is not stored.
    pub credentials: Credentials,
    /// The time of creation.
    pub created: Timestamp,
}

/// An account, and whether it is disabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountStatus {
    /// The account.
    pub account: Account,
    /// The time since which the account is disabled; `None` if it is not.
    pub disabled: Option<Timestamp>,
}

/// Creates an account. Returns `false` if the user already has one, which stays unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateAccount {
    /// The user.
    pub user: BareJid,
    /// The account.
    pub account: Account,
}

impl Apply for CreateAccount {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let vacant = !rows.has_account(&self.user)?;
        if vacant {
            rows.put(ACCOUNTS.of(&self.user), &self.account)?;
            let created = self.account.created;
            create_identity(rows, &self.user, AccountId(created.as_millis()), created)?;
            events::record(rows, || Fact::AccountCreated(self.user))?;
        }
        Ok(vacant)
    }
}

/// Replaces the credentials of an account. Returns `false` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCredentials {
    /// The user.
    pub user: BareJid,
    /// The new credentials.
    pub credentials: Credentials,
}

impl Apply for SetCredentials {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        rows.note_change(&self.user, LifeCycle::PasswordChanged);
        self.replace_keys(rows)
    }
}

impl SetCredentials {
    /// Writes the keys. The caller notes the change of the life cycle, if it is one.
    pub(crate) fn replace_keys(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = ACCOUNTS.of(&self.user);
        let Some(account) = rows.read::<Account>(&key)? else { return Ok(false) };
        super::imports::index_keys(rows, &self.user, &self.credentials)?;
        rows.put(key, &Account { credentials: self.credentials, ..account })?;
        events::record(rows, || Fact::PasswordChanged(self.user))?;
        Ok(true)
    }
}

/// Disables an account or enables it again. All data of the user stays. Returns `false` if there is no such account. One
/// that is being deleted cannot be enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDisabled {
    /// The user.
    pub user: BareJid,
    /// The time since which it is disabled; `None` enables the account.
    pub since: Option<Timestamp>,
}

impl Apply for SetDisabled {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if !rows.has_account(&self.user)? {
            return Ok(false);
        }
        let key = DISABLED.of(&self.user);
        let was_disabled = rows.get(&key)?.is_some();
        match &self.since {
            Some(since) => rows.put(key, since)?,
            None if rows.get(&BEING_DELETED.of(&self.user))?.is_some() => return Ok(false),
            None => drop(rows.take(key)?),
        }
        if was_disabled != self.since.is_some() {
            rows.note_change(&self.user, if was_disabled { LifeCycle::Enabled } else { LifeCycle::Disabled });
            let fact = if was_disabled { Fact::AccountEnabled } else { Fact::AccountDisabled };
            events::record(rows, || fact(self.user))?;
        }
        Ok(true)
    }
}

/// The account of a user, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAccount {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetAccount {
    type Answer = Option<Account>;

    fn read(&self, rows: &Rows) -> Result<Option<Account>, Fault> {
        rows.read(&ACCOUNTS.of(&self.user))
    }
}

/// The account of a user, and whether it is disabled, as of the same moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAccountStatus {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetAccountStatus {
    type Answer = Option<AccountStatus>;

    fn read(&self, rows: &Rows) -> Result<Option<AccountStatus>, Fault> {
        rows.between_batches(|rows| {
            let disabled = rows.read(&DISABLED.of(&self.user))?;
            Ok(rows.read(&ACCOUNTS.of(&self.user))?.map(|account| AccountStatus { account, disabled }))
        })
    }
}

/// The users of a domain, sorted by local part (bytewise).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAccounts {
    /// The domain.
    pub domain: String,
    /// The last user of the previous page; `None` for the first page.
    pub after: Option<BareJid>,
    /// Maximum number of users.
    pub limit: u64,
}

impl ListAccounts {
    /// Up to `limit` users after `after`, which is the last user of the previous page.
    pub fn of(domain: &str, after: Option<&BareJid>, limit: usize) -> Self {
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        ListAccounts { domain: domain.to_owned(), after: after.cloned(), limit }
    }

    fn read_from(&self, rows: &Rows, kind: &Keyspace) -> Result<Page<BareJid>, Fault> {
        let after = self.after.as_ref().map(|user| kind.of(user));
        Page::read(self.limit, USERS_PER_PAGE, |limit| {
            rows.scan(&kind.of_domain(&self.domain), after.as_deref(), limit, |key, _| kind.user(&key))
        })
    }
}

impl Lookup for ListAccounts {
    type Answer = Page<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Page<BareJid>, Fault> {
        self.read_from(rows, &ACCOUNTS)
    }
}

impl Paginate for ListAccounts {
    type Row = BareJid;

    fn after(self, last: Option<&BareJid>, limit: u64) -> Self {
        ListAccounts { after: last.cloned().or(self.after), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// The disabled users of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDisabled {
    /// The range of users.
    pub list: ListAccounts,
}

impl Lookup for ListDisabled {
    type Answer = Page<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Page<BareJid>, Fault> {
        self.list.read_from(rows, &DISABLED)
    }
}

impl Paginate for ListDisabled {
    type Row = BareJid;

    fn after(self, last: Option<&BareJid>, limit: u64) -> Self {
        ListDisabled { list: self.list.after(last, limit) }
    }

    fn limit(&self) -> u64 {
        self.list.limit
    }
}
