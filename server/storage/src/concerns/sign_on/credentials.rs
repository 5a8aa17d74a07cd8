//! The credentials that follow from a login at the provider: a ticket for the web chat, and a password for each native app.

use althing_proto::sasl::{Credentials, DeviceId, PasswordStamp, UserAgent};

use crate::concern::prelude::*;
use crate::concerns::accounts::{Identity, identity_of};
use crate::concerns::tokens::{DeviceRecord, TokenDevice, Tokens, ends_device_tokens};
use crate::keyspace::{Keyspace, RowContent};

/// `0xc4` user device: a [`DevicePassword`].
pub(super) const DEVICE_PASSWORDS: Keyspace =
    Keyspace::of_users(0xc4, RowContent::AccessUntil(ends_device_tokens));
/// `0xc5` user hash: when the ticket expires.
pub(super) const TICKETS: Keyspace =
    Keyspace::of_users(0xc5, RowContent::AccessUntil(|_| true)).with_private_keys();

/// Maximum number of device passwords of an account. A SCRAM proof is tried against each.
pub const MAX_DEVICE_PASSWORDS: usize = 20;
/// Maximum number of unused tickets of an account. Another one replaces the oldest.
const MAX_TICKETS: usize = 10;

/// The credential for which a device has got its tokens. It is stored in place of the stamp of a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenBasis {
    /// The account's own password.
    Password(PasswordStamp),
    /// A device password.
    DevicePassword(DeviceId),
    /// A ticket, with the account's credential generation.
    Ticket(u64),
    /// The password in a directory, with a digest of its version.
    Directory([u8; 8]),
}

impl TokenBasis {
    /// A real stamp is a hash, so it does not begin with one of these markers.
    pub fn stamp(self) -> PasswordStamp {
        let (marker, value) = match self {
            TokenBasis::Password(stamp) => return stamp,
            TokenBasis::DevicePassword(device) => (b"\0device\0", device.0),
            TokenBasis::Ticket(generation) => (b"\0ticket\0", generation.to_be_bytes()),
            TokenBasis::Directory(version) => (b"\0source\0", version),
        };
        PasswordStamp([*marker, value].as_flattened().try_into().unwrap_or_default())
    }

    /// The reverse of [`stamp`](Self::stamp).
    pub fn of(stamp: PasswordStamp) -> Self {
        match stamp.0.split_last_chunk() {
            Some((b"\0device\0", id)) => TokenBasis::DevicePassword(DeviceId(*id)),
            Some((b"\0ticket\0", generation)) => TokenBasis::Ticket(u64::from_be_bytes(*generation)),
            Some((b"\0source\0", version)) => TokenBasis::Directory(*version),
            _ => TokenBasis::Password(stamp),
        }
    }

    /// The id of the device password. Sessions and push registrations carry it, so that one revocation ends them all.
    pub fn device(self) -> Option<DeviceId> {
        if let TokenBasis::DevicePassword(device) = self { Some(device) } else { None }
    }
}

/// A random password for one app.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevicePassword {
    /// Its id, and the name that the user has chosen.
    pub agent: UserAgent,
    /// The keys that are derived from it.
    pub credentials: Credentials,
    /// When it was created.
    pub created: Timestamp,
}

impl From<DevicePassword> for TokenDevice {
    fn from(DevicePassword { agent, created, .. }: DevicePassword) -> Self {
        let stamp = TokenBasis::DevicePassword(agent.id).stamp();
        let record = DeviceRecord { agent, stamp, first_login: created, last_login: created };
        TokenDevice { record, tokens: Tokens::default() }
    }
}

pub(crate) fn device_password_key(user: &BareJid, device: DeviceId) -> Vec<u8> {
    [DEVICE_PASSWORDS.of(user), device.0.to_vec()].concat()
}

pub(crate) fn read_device_passwords(
    rows: &impl ReadRows,
    user: &BareJid,
) -> Result<Vec<DevicePassword>, Fault> {
    rows.rows(&DEVICE_PASSWORDS.of(user))?.iter().map(|(key, value)| decode(key, value)).collect()
}

/// Whether the account is bound, and nothing has revoked its credentials since a login that saw `identity`.
fn is_current(rows: &impl ReadRows, user: &BareJid, identity: Identity) -> Result<bool, Fault> {
    Ok(identity_of(rows, user)? == identity && super::read_binding(rows, user)?.is_some())
}

/// Adds a device password. Returns `false` if there are too many, or if the login with `identity` has been revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDevicePassword {
    /// The account.
    pub user: BareJid,
    /// The identity of the account at the login.
    pub identity: Identity,
    /// The new password.
    pub password: Box<DevicePassword>,
}

impl Apply for AddDevicePassword {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let count = read_device_passwords(&*rows, &self.user)?.len();
        let is_added = is_current(&*rows, &self.user, self.identity)? && count < MAX_DEVICE_PASSWORDS;
        if is_added {
            rows.put(device_password_key(&self.user, self.password.agent.id), &self.password)?;
        }
        Ok(is_added)
    }
}

/// The device passwords of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDevicePasswords {
    /// The account.
    pub user: BareJid,
}

impl Lookup for ListDevicePasswords {
    type Answer = Vec<DevicePassword>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|rows| read_device_passwords(rows, &self.user))
    }
}

/// Stores the hash of a ticket. Returns `false` if the login with `identity` has been revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddLoginTicket {
    /// The account.
    pub user: BareJid,
    /// The identity of the account at the login.
    pub identity: Identity,
    /// The hash of the ticket.
    pub hash: [u8; 32],
    /// When the ticket expires.
    pub expires: Timestamp,
}

impl Apply for AddLoginTicket {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut others = Vec::new();
        for (key, value) in rows.rows(&TICKETS.of(&self.user))? {
            others.push((decode::<Timestamp>(&key, &value)?, key));
        }
        if !is_current(&*rows, &self.user, self.identity)? {
            return Ok(false);
        }
        others.sort();
        for (_, key) in others.into_iter().rev().skip(MAX_TICKETS - 1) {
            rows.remove(key);
        }
        rows.put([&TICKETS.of(&self.user), self.hash.as_slice()].concat(), &self.expires)?;
        Ok(true)
    }
}

/// Uses up a ticket. Returns whether it was valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseLoginTicket {
    /// The account.
    pub user: BareJid,
    /// The hash of the ticket.
    pub hash: [u8; 32],
    /// The current time.
    pub now: Timestamp,
}

impl Apply for UseLoginTicket {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = [&TICKETS.of(&self.user), self.hash.as_slice()].concat();
        let Some(expires) = rows.read::<Timestamp>(&key)? else { return Ok(false) };
        rows.remove(key);
        Ok(expires > self.now)
    }
}
