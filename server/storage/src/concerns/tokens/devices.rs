//! The devices that have tokens, and the changes that keep their records and their tokens together.
//!
//! A record has the stamp of the password with which the device got its first token. Its tokens are only valid while the account
//! has this password. So whatever replaces the credentials revokes all tokens, also one that is being issued at that moment.
//! Other credentials have a [`TokenBasis`] in place of the stamp. A device password counts as a device of its own, without tokens.

use althing_proto::sasl::{DeviceId, PasswordStamp, UserAgent};

use super::{DropTokens, IssueToken, MAX_TOKEN_DEVICES, Token, Tokens, UseToken, device_key};
use crate::LifeCycle;
use crate::concern::prelude::*;
use crate::concerns::accounts::{ACCOUNTS, Account, DISABLED, identity_of};
use crate::concerns::sign_on::{DevicePassword, TokenBasis, device_password_key, read_device_passwords};
use crate::keyspace::{Keyspace, RowContent};

/// `/` user device: a [`DeviceRecord`]. Backups leave it out, like the tokens.
pub(super) const DEVICES: Keyspace =
    Keyspace::of_users(b'/', RowContent::AccessUntil(super::ends_device_tokens)).with_private_keys();

/// The record of a device that has got a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    /// The device's own description.
    pub agent: UserAgent,
    /// The password that the device has shown.
    pub stamp: PasswordStamp,
    /// When the device got its first token.
    pub first_login: Timestamp,
    /// The last login that was recorded.
    pub last_login: Timestamp,
}

/// A device that is not revoked. Its tokens may have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDevice {
    /// Its record.
    pub record: DeviceRecord,
    /// Its tokens.
    pub tokens: Tokens,
}

fn record_key(user: &BareJid, device: DeviceId) -> Vec<u8> {
    [DEVICES.of(user), device.0.to_vec()].concat()
}

/// Whether the credential with this stamp still exists. The node that checks a login also asks the directory.
fn has_credential(
    rows: &impl ReadRows,
    user: &BareJid,
    account: &Account,
    stamp: PasswordStamp,
) -> Result<bool, Fault> {
    Ok(match TokenBasis::of(stamp) {
        TokenBasis::Password(stamp) => account.credentials.has_stamp(stamp),
        TokenBasis::DevicePassword(device) => rows.get(&device_password_key(user, device))?.is_some(),
        TokenBasis::Ticket(_) | TokenBasis::Directory(_) => true,
    })
}

/// Adds the tokens to a record. Returns `None` if the password has changed.
fn with_tokens(
    rows: &impl ReadRows,
    user: &BareJid,
    account: &Account,
    record: DeviceRecord,
) -> Result<Option<TokenDevice>, Fault> {
    if !has_credential(rows, user, account, record.stamp)? {
        return Ok(None);
    }
    let tokens = rows.read(&device_key(user, &record.agent.id.to_string()))?.unwrap_or_default();
    Ok(Some(TokenDevice { record, tokens }))
}

fn read_device(
    rows: &impl ReadRows,
    user: &BareJid,
    account: &Account,
    device: DeviceId,
) -> Result<Option<TokenDevice>, Fault> {
    if device.is_password()
        && let Some(password) = rows.read::<DevicePassword>(&device_password_key(user, device))?
    {
        return Ok(Some(password.into()));
    }
    let Some(record) = rows.read(&record_key(user, device))? else { return Ok(None) };
    with_tokens(rows, user, account, record)
}

fn read_records(rows: &impl ReadRows, user: &BareJid) -> Result<Vec<DeviceRecord>, Fault> {
    rows.rows(&DEVICES.of(user))?.iter().map(|(key, value)| decode(key, value)).collect()
}

fn remove_device(rows: &mut Tx<'_, '_>, user: &BareJid, device: DeviceId) {
    rows.remove(record_key(user, device));
    rows.remove(device_key(user, &device.to_string()));
}

/// Gives a token to a device that has logged in with the password. Returns `false` if the account no longer has this password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantToken {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub agent: UserAgent,
    /// The password that the device has shown.
    pub stamp: PasswordStamp,
    /// The token.
    pub token: Token,
    /// The current time.
    pub now: Timestamp,
}

impl GrantToken {
    /// Deletes the devices without a valid token, and makes space for this one. Devices that never used their token go first: a
    /// program that has a new id at each start must not displace the user's phone.
    fn evict_devices(&self, rows: &mut Tx<'_, '_>, account: &Account) -> Result<(), Fault> {
        let mut others = Vec::new();
        for record in read_records(&*rows, &self.user)? {
            let id = record.agent.id;
            let tokens = with_tokens(&*rows, &self.user, account, record)?.map(|device| device.tokens);
            match tokens.filter(|tokens| tokens.expires().is_some_and(|expires| expires > self.now)) {
                None => remove_device(rows, &self.user, id),
                Some(_) if id == self.agent.id => {}
                Some(tokens) => others.push((tokens.current.is_some(), tokens.expires(), id)),
            }
        }
        others.sort_unstable();
        let too_many = (others.len() + 1).saturating_sub(MAX_TOKEN_DEVICES);
        for (_, _, id) in others.into_iter().take(too_many) {
            remove_device(rows, &self.user, id);
        }
        Ok(())
    }
}

impl Apply for GrantToken {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&self.user))? else { return Ok(false) };
        let is_valid = match TokenBasis::of(self.stamp) {
            TokenBasis::Ticket(generation) => identity_of(&*rows, &self.user)?.generation == generation,
            _ => has_credential(&*rows, &self.user, &account, self.stamp)?,
        };
        if !is_valid {
            return Ok(false);
        }

        self.evict_devices(rows, &account)?;
        let GrantToken { user, agent, stamp, token, now } = self;
        let key = record_key(&user, agent.id);
        let device = agent.id.to_string();
        let before = rows.read::<DeviceRecord>(&key)?;

        // The tokens of one credential must not live on under another. Two stamps of a password can be the same password.
        let is_password = |stamp| matches!(TokenBasis::of(stamp), TokenBasis::Password(_));
        if before
            .as_ref()
            .is_some_and(|it| it.stamp != stamp && !(is_password(it.stamp) && is_password(stamp)))
        {
            rows.remove(device_key(&user, &device));
        }

        let first_login = before.map_or(now, |before| before.first_login);
        rows.put(key, &DeviceRecord { agent, stamp, first_login, last_login: now })?;
        IssueToken { user, device, token, now }.apply(rows)?;
        Ok(true)
    }
}

/// A device has logged in with a token. Returns `false`, as [`UseToken`] does, and also if the device is revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTokenLogin {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub agent: UserAgent,
    /// The secret of the token.
    pub secret: [u8; 32],
    /// A number that has to be higher than at the last login with this token, and than 0.
    pub count: Option<u32>,
    /// Whether the device gives up all its tokens.
    pub invalidate: bool,
    /// A new token for the device.
    pub next: Option<Token>,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for RecordTokenLogin {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let RecordTokenLogin { user, agent, secret, count, invalidate, next, now } = self;
        let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&user))? else { return Ok(false) };
        let Some(before) = read_device(&*rows, &user, &account, agent.id)? else { return Ok(false) };
        let device = agent.id.to_string();
        let key = device_key(&user, &device);
        let used = UseToken { user: user.clone(), device, secret, count, now, invalidate };
        if !used.apply(rows)? {
            return Ok(false);
        }
        if invalidate {
            rows.remove(key.clone());
        }
        if next.is_some() {
            let tokens: Tokens = rows.read(&key)?.unwrap_or_default();
            rows.put(key, &Tokens { new: next, ..tokens })?;
        }
        let key = record_key(&user, agent.id);
        rows.put(key, &DeviceRecord { agent, last_login: now, ..before.record })?;
        Ok(true)
    }
}

/// Deletes the record and the tokens of one device or of all. Returns the number of devices that had a valid token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeDevices {
    /// The user, who must have an account.
    pub user: BareJid,
    /// The device; `None` for all.
    pub device: Option<DeviceId>,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for RevokeDevices {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let RevokeDevices { user, device, now } = self;
        rows.need_account(&user)?;
        let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&user))? else { return Ok(0) };
        let mut revoked = 0;
        for DevicePassword { agent, .. } in read_device_passwords(&*rows, &user)? {
            if device.is_none_or(|device| device == agent.id) {
                rows.remove(device_password_key(&user, agent.id));
                revoked += 1;
            }
        }
        for record in read_records(&*rows, &user)? {
            let id = record.agent.id;
            if device.is_none_or(|device| device == id) {
                let expires =
                    with_tokens(&*rows, &user, &account, record)?.and_then(|it| it.tokens.expires());
                revoked += u32::from(expires.is_some_and(|expires| expires > now));
                rows.remove(record_key(&user, id));
            }
        }
        rows.note_change(&user, device.map_or(LifeCycle::CredentialsRevoked, LifeCycle::DeviceRevoked));
        DropTokens { user, device: device.map(|device| device.to_string()) }.apply(rows)?;
        Ok(revoked)
    }
}

/// A device and the state of its account, as of the same moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceStatus {
    /// Whether the account is disabled.
    pub is_disabled: bool,
    /// The device, unless it is unknown or revoked.
    pub device: Option<TokenDevice>,
}

/// All that a login with a token needs; `None` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTokenDevice {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub device: DeviceId,
}

impl Lookup for GetTokenDevice {
    type Answer = Option<Box<DeviceStatus>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|rows| {
            if let Some(remote) = rows.remote() {
                // Fetched in the same round trip as the account.
                remote.get(&record_key(&self.user, self.device))?;
                remote.get(&device_key(&self.user, &self.device.to_string()))?;
            }
            let is_disabled = rows.contains_key(DISABLED.of(&self.user))?;
            let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&self.user))? else { return Ok(None) };
            let device = read_device(rows, &self.user, &account, self.device)?;
            Ok(Some(Box::new(DeviceStatus { is_disabled, device })))
        })
    }
}

/// The devices of an account that are not revoked; `None` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTokenDevices {
    /// The user.
    pub user: BareJid,
}

impl Lookup for ListTokenDevices {
    type Answer = Option<Vec<TokenDevice>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|rows| {
            let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&self.user))? else { return Ok(None) };
            let mut devices =
                Vec::from_iter(read_device_passwords(rows, &self.user)?.into_iter().map(TokenDevice::from));
            for record in read_records(rows, &self.user)? {
                devices.extend(with_tokens(rows, &self.user, &account, record)?);
            }
            Ok(Some(devices))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Query, SetCredentials, Storage};

    fn juliet() -> BareJid {
        BareJid::new("juliet@example.com").unwrap()
    }

    fn agent(number: u8) -> UserAgent {
        UserAgent { id: DeviceId([number; 8]), software: "s".to_owned(), device: "d".to_owned() }
    }

    fn token(seed: u8) -> Token {
        let expires = Timestamp::from_millis(100 + u64::from(seed));
        Token { secret: [seed; 32], mechanism: "M".to_owned(), expires, count: 0 }
    }

    const NOW: Timestamp = Timestamp::from_millis(5);

    async fn grant(storage: &Storage, device: u8, seed: u8, password: u8) -> bool {
        let agent = agent(device);
        let stamp = account(password).credentials.stamp().unwrap();
        storage.run(GrantToken { user: juliet(), agent, stamp, token: token(seed), now: NOW }).await.unwrap()
    }

    fn login(device: u8, seed: u8) -> RecordTokenLogin {
        let user = juliet();
        let agent = agent(device);
        let secret = [seed; 32];
        RecordTokenLogin { user, agent, secret, count: None, invalidate: false, next: None, now: NOW }
    }

    async fn listed(storage: &Storage) -> Vec<u8> {
        let devices = storage.ask(ListTokenDevices { user: juliet() }).await.unwrap().unwrap();
        devices.iter().map(|device| device.record.agent.id.0[0]).collect()
    }

    on_every_backend!(
        no_token_survives_a_new_password,
        a_revoked_device_gets_no_new_token,
        unused_tokens_displace_no_device_in_use,
    );

    async fn no_token_survives_a_new_password(storage: Storage) {
        with_users(&storage).await;
        assert!(grant(&storage, 1, 1, 0).await);
        assert_eq!(storage.run(login(1, 1)).await, Ok(true));
        storage.run(SetCredentials { user: juliet(), credentials: account(7).credentials }).await.unwrap();
        assert!(!grant(&storage, 2, 2, 0).await, "the old password was checked before the change");
        assert!(listed(&storage).await.is_empty());
        assert_eq!(storage.run(login(1, 1)).await, Ok(false));
        assert!(grant(&storage, 1, 3, 7).await);
        assert_eq!(storage.run(login(1, 1)).await, Ok(false), "a new token does not revive the old one");
        assert_eq!(storage.run(login(1, 3)).await, Ok(true));
    }

    async fn a_revoked_device_gets_no_new_token(storage: Storage) {
        with_users(&storage).await;
        assert!(grant(&storage, 1, 1, 0).await && grant(&storage, 2, 2, 0).await);
        let revoke = |device| RevokeDevices { user: juliet(), device, now: NOW };
        assert_eq!(storage.run(revoke(Some(agent(1).id))).await, Ok(1));
        assert_eq!(storage.run(RecordTokenLogin { next: Some(token(3)), ..login(1, 1) }).await, Ok(false));
        assert_eq!(listed(&storage).await, [2]);
        assert_eq!(storage.run(revoke(None)).await, Ok(1));
        assert_eq!(storage.run(revoke(None)).await, Ok(0));
    }

    async fn unused_tokens_displace_no_device_in_use(storage: Storage) {
        with_users(&storage).await;
        assert!(grant(&storage, 0, 0, 0).await);
        assert_eq!(storage.run(login(0, 0)).await, Ok(true));
        let most = u8::try_from(MAX_TOKEN_DEVICES).unwrap();
        for number in 1..=most {
            assert!(grant(&storage, number, number, 0).await);
        }
        assert_eq!(listed(&storage).await, Vec::from_iter([0].into_iter().chain(2..=most)));
    }

    #[test]
    fn golden_bytes() {
        let user = || BareJid::new("j@d").unwrap();
        let device = agent(1).id;
        let hex = |text: &str| -> &'static str {
            let text = text.replace("TOKEN", "SECRET014d6600").replace("SECRET", &"02".repeat(32));
            let text = text.replace("AGENT", "DEVICE01730164").replace("DEVICE", &"01".repeat(8));
            text.replace("STAMP", &"03".repeat(16)).replace("USER", "036a4064").leak()
        };
        let stamp = PasswordStamp([3; 16]);
        let grant = GrantToken { user: user(), agent: agent(1), stamp, token: token(2), now: NOW };
        let used = RecordTokenLogin { user: user(), count: Some(7), next: Some(token(2)), ..login(1, 2) };
        let revoke = RevokeDevices { user: user(), device: Some(device), now: NOW };
        let commands = [
            (hex("0168USERAGENTSTAMPTOKEN05"), Command::GrantToken(grant)),
            (hex("0169USERAGENTSECRET01070001TOKEN05"), Command::RecordTokenLogin(used)),
            (hex("016aUSER01DEVICE05"), Command::RevokeDevices(revoke)),
        ];
        assert_golden!(Command, commands);
        let queries = [
            (hex("0168USERDEVICE"), Query::GetTokenDevice(GetTokenDevice { user: user(), device })),
            (hex("0169USER"), Query::ListTokenDevices(ListTokenDevices { user: user() })),
        ];
        assert_golden!(Query, queries);
        let record = DeviceRecord { agent: agent(1), stamp, first_login: NOW, last_login: NOW };
        let device = TokenDevice { record, tokens: Tokens { new: Some(token(2)), current: None } };
        let standing = Box::new(DeviceStatus { is_disabled: false, device: Some(device.clone()) });
        let answers = [
            (hex("0168010001AGENTSTAMP050501TOKEN00"), Answer::GetTokenDevice(Some(standing))),
            (hex("01690101AGENTSTAMP050501TOKEN00"), Answer::ListTokenDevices(Some(vec![device]))),
        ];
        assert_golden!(Answer, answers);
    }
}
