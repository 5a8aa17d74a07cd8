//! The identity of an account, and the check that every credential has to pass.
//!
//! An account has an immutable id and a credential generation, which each revocation raises. Streams, console sessions and login
//! tokens record both. Accounts and credentials from before 0.5.0 have id and generation 0. Device tokens have no generation,
//! because they survive disabling; other revocations delete them.

use althing_proto::sasl::PasswordStamp;

use super::{ACCOUNTS, Account, DISABLED};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
use crate::{LifeCycle, MAX_PAGE, TokenBasis};

/// `'` user: the [`Identity`]. An account of an earlier release has no row until its first revocation.
pub(crate) const IDENTITIES: Keyspace = Keyspace::of_users(b'\'', RowContent::Data);

/// Distinguishes the successive holders of one address, and never changes. It is 0 for accounts that were created before 0.5.0 or
/// imported from another server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AccountId(pub u64);

impl AccountId {
    /// Whether the account is newer than a row of this time, for rows that cannot record an id. An id is the time of creation.
    pub fn is_newer_than(self, time: Timestamp) -> bool {
        self.0 > time.as_millis()
    }
}

/// The holder of an address, and the generation of its credentials. Credentials of earlier releases have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The account.
    pub id: AccountId,
    /// Each revocation raises it.
    pub generation: u64,
}

/// The state of an account that a credential records when it is issued. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessGrant {
    /// The account and the generation.
    pub identity: Identity,
    /// The password, if the server has its keys. It detects a change while a cluster is too old to have generations.
    pub stamp: Option<PasswordStamp>,
}

impl AccessGrant {
    /// The grant without the stamp of a source's password, which matches none of the account's keys.
    pub fn without_source_stamp(self) -> Self {
        let stamp = self.stamp.filter(|stamp| matches!(TokenBasis::of(*stamp), TokenBasis::Password(_)));
        AccessGrant { stamp, ..self }
    }
}

/// Why a credential is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// It was revoked, or belongs to an earlier holder of the address.
    Revoked,
    /// Its account is disabled.
    Disabled,
}

/// The rows that decide about access to an account, as of the same moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The account.
    pub account: Account,
    /// The time since which the account is disabled; `None` if it is not.
    pub disabled: Option<Timestamp>,
    /// Its id and current generation.
    pub identity: Identity,
}

impl Access {
    /// The grant for a credential that is issued now.
    pub fn grant(&self) -> AccessGrant {
        AccessGrant { identity: self.identity, stamp: self.account.credentials.stamp() }
    }

    /// Checks that a credential with this grant may act as the account.
    ///
    /// # Errors
    /// [`Denial`]. Only a credential of this account and its current password learns that the account is disabled.
    pub fn check(&self, grant: &AccessGrant) -> Result<(), Denial> {
        let own_password = grant.without_source_stamp().stamp;
        let has_password = own_password.is_none_or(|stamp| self.account.credentials.has_stamp(stamp));
        if grant.identity.id != self.identity.id || !has_password {
            return Err(Denial::Revoked);
        }
        if self.disabled.is_some() {
            return Err(Denial::Disabled);
        }
        if grant.identity.generation == self.identity.generation { Ok(()) } else { Err(Denial::Revoked) }
    }
}

/// The identity of `user`.
pub(crate) fn identity_of(rows: &impl ReadRows, user: &BareJid) -> Result<Identity, Fault> {
    Ok(rows.read(&IDENTITIES.of(user))?.unwrap_or_default())
}

/// Gives a new account its identity. The generation starts at the time, so an account that is deleted and then imported with the
/// same id does not accept its earlier credentials.
pub(crate) fn create_identity(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    id: AccountId,
    now: Timestamp,
) -> Result<(), Fault> {
    if !rows.has_life_cycle {
        return Ok(());
    }
    rows.put(IDENTITIES.of(user), &Identity { id, generation: now.as_millis() })
}

/// Raises the generation if `change` revokes the credentials of the account.
pub(crate) fn update_generation(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    change: LifeCycle,
) -> Result<(), Fault> {
    let key = IDENTITIES.of(user);
    let Identity { id, generation } = rows.read::<Identity>(&key)?.unwrap_or_default();
    let revokes = match change {
        LifeCycle::Disabled
        | LifeCycle::PasswordChanged
        | LifeCycle::PasswordReset
        | LifeCycle::CredentialsRevoked
        | LifeCycle::Deleted
        | LifeCycle::Erased
        | LifeCycle::DomainRemoved => true,
        // An earlier release has disabled the account without raising the generation.
        LifeCycle::Enabled => generation == 0,
        LifeCycle::DeviceRevoked(_) => false,
    };
    if revokes { rows.put(key, &Identity { id, generation: generation.wrapping_add(1) }) } else { Ok(()) }
}

/// The [`Access`] of a user; `None` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAccess {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetAccess {
    type Answer = Option<Box<Access>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|_| {
            let disabled = rows.read(&DISABLED.key(&self.user))?;
            let identity = rows.read::<Identity>(&IDENTITIES.key(&self.user))?.unwrap_or_default();
            let account = rows.read::<Account>(&ACCOUNTS.key(&self.user))?;
            Ok(account.map(|account| Box::new(Access { account, disabled, identity })))
        })
    }
}

/// The ids of accounts, in the same order; 0 for a missing account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAccountIds {
    /// At most [`MAX_PAGE`] users.
    pub users: Vec<BareJid>,
}

impl Lookup for GetAccountIds {
    type Answer = Vec<AccountId>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of accounts", self.users.len(), MAX_PAGE)
    }

    fn read(&self, rows: &Rows) -> Result<Vec<AccountId>, Fault> {
        let mut ids = Vec::with_capacity(self.users.len());
        for user in &self.users {
            ids.push(rows.read::<Identity>(&IDENTITIES.of(user))?.unwrap_or_default().id);
        }
        Ok(ids)
    }
}
