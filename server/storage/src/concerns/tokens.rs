//! Tokens with which the devices of an account log in again (XEP-0484).
//!
//! A device has at most two: the one that it uses, and a newer one that it may not have received yet (§5,
//! "Implementation notes").
//!
//! Tokens are not hashed, because XEP-0484 needs the original.

mod devices;

use crate::LifeCycle;
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};

pub use devices::{
    DeviceRecord, DeviceStatus, GetTokenDevice, GrantToken, ListTokenDevices, RecordTokenLogin,
    RevokeDevices, TokenDevice,
};

/// `o` user device: the [`Tokens`] of a device. Backups leave them out: whoever reads one could log in, and a restore would undo
/// revocations.
const TOKENS: Keyspace =
    Keyspace::of_users(b'o', RowContent::AccessUntil(ends_device_tokens)).with_private_keys();
pub(crate) const ROWS: &[Keyspace] = &[TOKENS, devices::DEVICES];

pub(super) fn ends_device_tokens(change: LifeCycle) -> bool {
    match change {
        LifeCycle::PasswordChanged
        | LifeCycle::PasswordReset
        | LifeCycle::CredentialsRevoked
        | LifeCycle::Deleted
        | LifeCycle::Erased => true,
        // The tokens stand in for the password, which also works again afterwards.
        LifeCycle::Disabled | LifeCycle::Enabled | LifeCycle::DomainRemoved => false,
        // `RevokeDevices` deletes the rows of that device.
        LifeCycle::DeviceRevoked(_) => false,
    }
}

/// Maximum size of a device's name, in bytes.
pub(crate) const MAX_DEVICE_BYTES: usize = 256;
/// Maximum number of devices of an account that have tokens. A new device replaces the one whose token expires first.
pub(crate) const MAX_TOKEN_DEVICES: usize = 50;

/// A token. `Debug` does not show its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The secret that the device has to prove knowledge of.
    pub secret: [u8; 32],
    /// The only SASL mechanism with which it can be used.
    pub mechanism: String,
    /// The time at which it expires.
    pub expires: Timestamp,
    /// The highest count that the device has sent with it.
    pub count: u32,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token")
            .field("mechanism", &self.mechanism)
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}

/// The tokens of a device.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tokens {
    /// The token that the device got last and has not used yet.
    pub new: Option<Token>,
    /// The token that the device uses.
    pub current: Option<Token>,
}

impl Tokens {
    /// The time at which the last of them expires.
    fn expires(&self) -> Option<Timestamp> {
        [&self.new, &self.current].into_iter().flatten().map(|token| token.expires).max()
    }
}

fn device_key(user: &BareJid, device: &str) -> Vec<u8> {
    [TOKENS.of(user), device.as_bytes().to_vec()].concat()
}

/// Gives a device a new token. The current token stays valid until the device uses the new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    /// The user.
    pub user: BareJid,
    /// The device, by the id of its user agent (XEP-0388 §2.4.1); at most [`MAX_DEVICE_BYTES`].
    pub device: String,
    /// The token.
    pub token: Token,
    /// The current time. Tokens that have expired by now are deleted.
    pub now: Timestamp,
}

impl Apply for IssueToken {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        for (what, size) in [("name", self.device.len()), ("note", self.token.mechanism.len())] {
            if size > MAX_DEVICE_BYTES {
                return Err(StorageError::TooLarge { what, size, limit: MAX_DEVICE_BYTES });
            }
        }
        Ok(())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.need_account(&self.user)?;
        let key = device_key(&self.user, &self.device);
        let mut others = Vec::new();
        for (other, value) in rows.rows(&TOKENS.of(&self.user))? {
            match decode::<Tokens>(&other, &value)?.expires() {
                Some(expires) if expires > self.now && other != key => others.push((expires, other)),
                _ if other != key => rows.remove(other),
                _ => {}
            }
        }
        others.sort_unstable();
        let too_many = (others.len() + 1).saturating_sub(MAX_TOKEN_DEVICES);
        others.into_iter().take(too_many).for_each(|(_, other)| rows.remove(other));
        let before: Tokens = rows.read(&key)?.unwrap_or_default();
        Ok(rows.put(key, &Tokens { new: Some(self.token), ..before })?)
    }
}

/// A device has proved knowledge of a token. Returns `false` if the token is no longer valid, or if the count was used
/// before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseToken {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub device: String,
    /// The secret of the token.
    pub secret: [u8; 32],
    /// The count that the device sent, if any. It must send one with early data of TLS (0-RTT).
    pub count: Option<u32>,
    /// The current time.
    pub now: Timestamp,
    /// Whether the device asks to invalidate the token.
    pub invalidate: bool,
}

impl Apply for UseToken {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = device_key(&self.user, &self.device);
        let Some(mut tokens) = rows.read::<Tokens>(&key)? else { return Ok(false) };
        let is_it = |token: &Token| token.secret == self.secret;
        if tokens.new.as_ref().is_some_and(is_it) {
            tokens.current = tokens.new.take();
        }
        let Some(token) = tokens.current.as_mut().filter(|token| is_it(token)) else { return Ok(false) };
        if token.expires <= self.now || self.count.is_some_and(|count| count <= token.count) {
            return Ok(false);
        }
        token.count = self.count.unwrap_or(token.count);
        if self.invalidate {
            tokens.current = None;
        }
        if tokens == Tokens::default() {
            rows.remove(key)
        } else {
            rows.put(key, &tokens)?
        }
        Ok(true)
    }
}

/// Deletes the tokens of one device or of all devices, for example after a change of the password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropTokens {
    /// The user.
    pub user: BareJid,
    /// The device; `None` for all.
    pub device: Option<String>,
}

impl Apply for DropTokens {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let keys = match &self.device {
            Some(device) => vec![device_key(&self.user, device)],
            None => rows.keys(&TOKENS.of(&self.user), usize::MAX)?,
        };
        keys.into_iter().for_each(|key| rows.remove(key));
        Ok(())
    }
}

/// The tokens of a device, including expired ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTokens {
    /// The user.
    pub user: BareJid,
    /// The device.
    pub device: String,
}

impl Lookup for GetTokens {
    type Answer = Tokens;

    fn read(&self, rows: &Rows) -> Result<Tokens, Fault> {
        Ok(rows.read(&device_key(&self.user, &self.device))?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, DeleteAccount, Query, Storage};

    fn juliet() -> BareJid {
        BareJid::new("juliet@example.com").unwrap()
    }

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn token(seed: u8, expires: u64) -> Token {
        Token { secret: [seed; 32], mechanism: "HT-SHA-256-NONE".to_owned(), expires: at(expires), count: 0 }
    }

    async fn issue(storage: &Storage, device: &str, token: Token, now: u64) {
        let device = device.to_owned();
        storage.run(IssueToken { user: juliet(), device, token, now: at(now) }).await.unwrap();
    }

    async fn uses(storage: &Storage, device: &str, seed: u8, count: Option<u32>, now: u64) -> bool {
        let device = device.to_owned();
        let secret = [seed; 32];
        let used = UseToken { user: juliet(), device, secret, count, now: at(now), invalidate: false };
        storage.run(used).await.unwrap()
    }

    async fn has(storage: &Storage, device: &str) -> bool {
        let tokens = storage.ask(GetTokens { user: juliet(), device: device.to_owned() }).await.unwrap();
        tokens != Tokens::default()
    }

    on_every_backend!(
        a_token_is_good_until_a_newer_one_was_used,
        no_count_is_used_twice,
        the_devices_with_tokens_are_bounded,
        tokens_go_when_they_are_dropped_and_with_the_account,
    );

    /// XEP-0484 §3.4.
    async fn a_token_is_good_until_a_newer_one_was_used(storage: Storage) {
        with_users(&storage).await;
        issue(&storage, "phone", token(1, 100), 0).await;
        assert!(uses(&storage, "phone", 1, None, 1).await);
        issue(&storage, "phone", token(2, 200), 2).await;
        assert!(uses(&storage, "phone", 1, None, 3).await, "the new one may have been lost on the way");
        assert!(uses(&storage, "phone", 2, None, 4).await);
        assert!(!uses(&storage, "phone", 1, None, 5).await);
        assert!(!uses(&storage, "tablet", 2, None, 5).await, "it is another device's");
        assert!(!uses(&storage, "phone", 2, None, 200).await, "it has expired");
    }

    /// XEP-0484 §3.3: an attacker may replay early data of TLS.
    async fn no_count_is_used_twice(storage: Storage) {
        with_users(&storage).await;
        issue(&storage, "phone", token(1, 100), 0).await;
        for (count, is_good) in [(2, true), (2, false), (1, false), (3, true)] {
            assert_eq!(uses(&storage, "phone", 1, Some(count), 1).await, is_good, "{count}");
        }
    }

    async fn the_devices_with_tokens_are_bounded(storage: Storage) {
        with_users(&storage).await;
        for number in 0..=MAX_TOKEN_DEVICES as u64 {
            issue(&storage, &format!("d{number}"), token(1, 1_000 - number), 0).await;
        }
        let last = format!("d{MAX_TOKEN_DEVICES}");
        assert!(has(&storage, "d0").await && has(&storage, &last).await);
        assert!(!has(&storage, &format!("d{}", MAX_TOKEN_DEVICES - 1)).await, "it would have expired first");
        issue(&storage, "new", token(1, 2_000), 1_500).await;
        assert!(!has(&storage, "d0").await, "it has expired");
        let device = "d".repeat(MAX_DEVICE_BYTES + 1);
        let refused = IssueToken { user: juliet(), device, token: token(1, 1), now: at(0) };
        assert!(matches!(storage.run(refused).await, Err(StorageError::TooLarge { .. })));
    }

    async fn tokens_go_when_they_are_dropped_and_with_the_account(storage: Storage) {
        with_users(&storage).await;
        for device in ["a", "b", "c"] {
            issue(&storage, device, token(1, 100), 0).await;
        }
        let invalid = UseToken {
            user: juliet(),
            device: "a".to_owned(),
            secret: [1; 32],
            count: None,
            now: at(1),
            invalidate: true,
        };
        assert_eq!(storage.run(invalid.clone()).await, Ok(true));
        assert_eq!(storage.run(invalid).await, Ok(false));
        storage.run(DropTokens { user: juliet(), device: Some("b".to_owned()) }).await.unwrap();
        assert!(!has(&storage, "a").await && !has(&storage, "b").await && has(&storage, "c").await);
        storage.run(DropTokens { user: juliet(), device: None }).await.unwrap();
        assert!(!has(&storage, "c").await);
        issue(&storage, "c", token(1, 100), 0).await;
        storage.run(DeleteAccount { user: juliet() }).await.unwrap();
        assert!(!has(&storage, "c").await);
    }

    #[test]
    fn golden_bytes() {
        let user = || BareJid::new("j@d").unwrap();
        let device = || "p".to_owned();
        let token = || Token { secret: [2; 32], mechanism: "M".to_owned(), expires: at(300), count: 1 };
        let hex = |text: &str| -> &'static str { text.replace("SECRET", &"02".repeat(32)).leak() };
        let issue = IssueToken { user: user(), device: device(), token: token(), now: at(5) };
        let now = at(5);
        let secret = [2; 32];
        let used = UseToken { user: user(), device: device(), secret, count: Some(7), now, invalidate: true };
        let commands = [
            (hex("008c036a40640170SECRET014dfb2c010105"), Command::IssueToken(issue)),
            (hex("008d036a40640170SECRET01070501"), Command::UseToken(used)),
            (
                hex("008e036a4064010170"),
                Command::DropTokens(DropTokens { user: user(), device: Some(device()) }),
            ),
        ];
        assert_golden!(Command, commands);
        let asked = GetTokens { user: user(), device: device() };
        assert_golden!(Query, [(hex("008c036a40640170"), Query::GetTokens(asked))]);
        let tokens = Tokens { new: None, current: Some(token()) };
        assert_golden!(Answer, [(hex("008c0001SECRET014dfb2c0101"), Answer::GetTokens(tokens))]);
    }
}
