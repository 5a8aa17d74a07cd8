//! Links with which a user sets a new password. As for an invitation, the store has only the hash of the token.
//!
//! An account has at most one link, so old ones need no sweep. The link has the stamp of the password that it replaces, so any
//! other change of the password makes it void. Backups leave the links out: a restore would make used ones valid again.

use althing_proto::sasl::{Credentials, PasswordStamp};

use super::accounts::{ACCOUNTS, Account, DISABLED, SetCredentials};
use super::api_keys::is_key_revoked;
use super::invitations::InvitationHash;
use crate::LifeCycle;
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::InvitationRefusal;

/// `?` hash: the [`ResetLink`]. `?` hash `k`: the id of the API key that created it, if any. `?` hash `a`: its [`Creator`], if any.
const LINKS: Keyspace = Keyspace::of_ids(b'?', RowContent::CheckedAccess).with_private_keys();
/// `;` user: the hash of the user's link.
const BY_USER: Keyspace = Keyspace::of_users(b';', RowContent::AccessUntil(ends_link)).with_private_keys();
pub(crate) const ROWS: &[Keyspace] = &[LINKS, BY_USER];

fn ends_link(change: LifeCycle) -> bool {
    match change {
        LifeCycle::Disabled
        | LifeCycle::CredentialsRevoked
        | LifeCycle::Deleted
        | LifeCycle::Erased
        | LifeCycle::DomainRemoved => true,
        // The stamp voids an open link, and a used one stays to tell its visitor so.
        LifeCycle::PasswordChanged | LifeCycle::PasswordReset => false,
        LifeCycle::Enabled | LifeCycle::DeviceRevoked(_) => false,
    }
}

/// A link that resets a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetLink {
    /// The account.
    pub user: BareJid,
    /// The time at which it expires.
    pub expires: Timestamp,
    /// The stamp of the password that it replaces; `None` if the account had none.
    stamp: Option<PasswordStamp>,
    is_used: bool,
}

impl ResetLink {
    /// Checks that the link can still be used at `now`.
    ///
    /// # Errors
    /// It was used, or has expired.
    pub fn check_open(&self, now: Timestamp) -> Result<(), InvitationRefusal> {
        match self.is_used {
            true => Err(InvitationRefusal::Used),
            false if self.expires <= now => Err(InvitationRefusal::Expired),
            false => Ok(()),
        }
    }
}

fn link_key(hash: &InvitationHash) -> Vec<u8> {
    [&[LINKS.kind()][..], hash].concat()
}

fn issuer_key(hash: &InvitationHash) -> Vec<u8> {
    [&link_key(hash)[..], b"k"].concat()
}

fn creator_key(hash: &InvitationHash) -> Vec<u8> {
    [&link_key(hash)[..], b"a"].concat()
}

/// The administrator who created a link, as the account was at that time.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Creator {
    user: BareJid,
    created: Timestamp,
    stamp: Option<PasswordStamp>,
}

impl Creator {
    /// The present state of `user`. Returns `None` if the account is missing or disabled.
    fn read(
        user: &BareJid,
        get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
    ) -> Result<Option<Creator>, Fault> {
        let account = enabled_account(user, get)?;
        Ok(account.map(|account| Creator {
            user: user.clone(),
            created: account.created,
            stamp: account.credentials.stamp(),
        }))
    }

    /// Whether this is still an enabled account with the same password.
    fn has_access(&self, get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>) -> Result<bool, Fault> {
        let account = enabled_account(&self.user, get)?;
        Ok(account
            .is_some_and(|account| account.created == self.created && has_password(&account, self.stamp)))
    }
}

fn enabled_account(
    user: &BareJid,
    get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
) -> Result<Option<Account>, Fault> {
    let key = ACCOUNTS.of(user);
    match (get(&key)?, get(&DISABLED.of(user))?) {
        (Some(account), None) => decode(&key, &account).map(Some),
        _ => Ok(None),
    }
}

fn has_password(account: &Account, stamp: Option<PasswordStamp>) -> bool {
    stamp.map_or(account.credentials.is_empty(), |stamp| account.credentials.has_stamp(stamp))
}

/// The link with this hash, unless its creator has lost access, or its account is disabled or has got a password by other means.
fn find(
    hash: &InvitationHash,
    get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
) -> Result<Option<ResetLink>, Fault> {
    let key = link_key(hash);
    let Some(value) = get(&key)? else { return Ok(None) };
    let link: ResetLink = decode(&key, &value)?;

    let key = issuer_key(hash);
    if let Some(id) = get(&key)?
        && is_key_revoked(decode(&key, &id)?, &get)?
    {
        return Ok(None);
    }
    let key = creator_key(hash);
    if let Some(creator) = get(&key)?
        && !link.is_used
        && !decode::<Creator>(&key, &creator)?.has_access(&get)?
    {
        return Ok(None);
    }

    let Some(account) = enabled_account(&link.user, &get)? else { return Ok(None) };
    Ok((link.is_used || has_password(&account, link.stamp)).then_some(link))
}

/// Deletes the link that a row of a user refers to. Returns whether the row is of this kind.
pub(crate) fn end_reset_link(rows: &mut Tx<'_, '_>, key: &[u8]) -> Result<bool, Fault> {
    if !BY_USER.has(key) {
        return Ok(false);
    }
    if let Some(hash) = rows.read::<InvitationHash>(key)? {
        rows.remove(link_key(&hash));
        for key in [issuer_key(&hash), creator_key(&hash)] {
            if rows.get(&key)?.is_some() {
                rows.remove(key);
            }
        }
    }
    Ok(true)
}

/// Stores a link in place of the user's older one. Returns `false` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutResetLink {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The account.
    pub user: BareJid,
    /// The time at which it expires.
    pub expires: Timestamp,
}

impl Apply for PutResetLink {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let PutResetLink { hash, user, expires } = self;
        let Some(account) = rows.read::<Account>(&ACCOUNTS.of(&user))? else { return Ok(false) };
        let key = BY_USER.of(&user);
        end_reset_link(rows, &key)?;
        rows.put(key, &hash)?;
        let link = ResetLink { user, expires, stamp: account.credentials.stamp(), is_used: false };
        rows.put(link_key(&hash), &link)?;
        Ok(true)
    }
}

/// As [`PutResetLink`], for a link that is valid only until an API key is revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutKeyResetLink {
    /// The link.
    pub link: PutResetLink,
    /// The id of the API key.
    pub key: u64,
}

impl Apply for PutKeyResetLink {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let issuer = issuer_key(&self.link.hash);
        let is_stored = self.link.apply(rows)?;
        if is_stored {
            rows.put(issuer, &self.key)?;
        }
        Ok(is_stored)
    }
}

/// As [`PutResetLink`], for a link that is valid only while an administrator's account is enabled and keeps its password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutAdminResetLink {
    /// The link.
    pub link: PutResetLink,
    /// The administrator.
    pub creator: BareJid,
}

impl Apply for PutAdminResetLink {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let Some(creator) = Creator::read(&self.creator, |key| rows.get(key))? else { return Ok(false) };
        let key = creator_key(&self.link.hash);

        let is_stored = self.link.apply(rows)?;
        if is_stored {
            rows.put(key, &creator)?;
        }
        Ok(is_stored)
    }
}

/// Uses a link to replace the credentials of its account. Returns `false` and changes nothing if the link is not open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseResetLink {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The time at which the client has presented the token. A later expiry does not count (XEP-0445 §4).
    pub presented: Timestamp,
    /// The new credentials.
    pub credentials: Credentials,
}

impl Apply for UseResetLink {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let UseResetLink { hash, presented, credentials } = self;
        let found = find(&hash, |key| rows.get(key))?;
        let Some(link) = found.filter(|link| link.check_open(presented).is_ok()) else { return Ok(false) };
        let user = link.user.clone();
        rows.put(link_key(&hash), &ResetLink { is_used: true, ..link })?;
        rows.note_change(&user, LifeCycle::PasswordReset);
        SetCredentials { user, credentials }.replace_keys(rows)
    }
}

/// A link, even if it was used or has expired. `None` if it is void, or its account is disabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetResetLink {
    /// The hash of the token.
    pub hash: InvitationHash,
}

impl Lookup for GetResetLink {
    type Answer = Option<ResetLink>;

    fn read(&self, rows: &Rows) -> Result<Option<ResetLink>, Fault> {
        find(&self.hash, |key| rows.get(key))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::sasl::ScramKeys;

    use super::*;
    use crate::conformance::{account, jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, CreateAccount, DeleteAccount, GetAccount, Query, SetDisabled, Storage};

    fn juliet() -> BareJid {
        jid("juliet@example.com")
    }

    /// Gives Juliet a link that is valid until 100.
    async fn put(storage: &Storage, seed: u8) -> bool {
        let expires = Timestamp::from_millis(100);
        storage.run(PutResetLink { hash: [seed; 32], user: juliet(), expires }).await.unwrap()
    }

    async fn reset(storage: &Storage, seed: u8, presented: u64) -> bool {
        let presented = Timestamp::from_millis(presented);
        let credentials = account(seed + 50).credentials;
        storage.run(UseResetLink { hash: [seed; 32], presented, credentials }).await.unwrap()
    }

    on_every_backend!(
        the_newest_link_sets_one_password,
        a_link_ends_with_the_password_and_with_the_account,
        a_link_ends_with_its_creators_access
    );

    async fn the_newest_link_sets_one_password(storage: Storage) {
        with_users(&storage).await;
        assert!(put(&storage, 1).await && put(&storage, 2).await);
        assert!(!reset(&storage, 1, 1).await, "it was replaced");
        assert!(!reset(&storage, 2, 100).await, "it has expired");
        assert!(reset(&storage, 2, 99).await);
        let stored = storage.ask(GetAccount { user: juliet() }).await.unwrap().unwrap();
        assert_eq!(stored.credentials, account(52).credentials);
        assert!(!reset(&storage, 2, 99).await);
        let link = storage.ask(GetResetLink { hash: [2; 32] }).await.unwrap().unwrap();
        assert_eq!(link.check_open(Timestamp::from_millis(1)), Err(InvitationRefusal::Used));
    }

    async fn a_link_ends_with_the_password_and_with_the_account(storage: Storage) {
        let without_password = Account { credentials: Credentials::default(), ..account(1) };
        let create = CreateAccount { user: juliet(), account: without_password };
        assert!(!put(&storage, 1).await);
        storage.run(create.clone()).await.unwrap();
        put(&storage, 1).await;
        storage.run(DeleteAccount { user: juliet() }).await.unwrap();
        storage.run(create).await.unwrap();
        assert!(!reset(&storage, 1, 1).await, "the name has a new owner");
        for seed in [2, 3] {
            put(&storage, seed).await;
            let credentials = account(seed).credentials;
            storage.run(SetCredentials { user: juliet(), credentials }).await.unwrap();
            assert!(!reset(&storage, seed, 1).await);
        }
        put(&storage, 4).await;
        for since in [Some(Timestamp::from_millis(1)), None] {
            storage.run(SetDisabled { user: juliet(), since }).await.unwrap();
            assert!(!reset(&storage, 4, 1).await);
        }
    }

    async fn a_link_ends_with_its_creators_access(storage: Storage) {
        with_users(&storage).await;
        let admin: BareJid = jid("admin@example.com");
        let put_as_new_admin = async || {
            storage.run(DeleteAccount { user: admin.clone() }).await.unwrap();
            storage.run(CreateAccount { user: admin.clone(), account: account(8) }).await.unwrap();
            let link = PutResetLink { hash: [1; 32], user: juliet(), expires: Timestamp::from_millis(100) };
            assert!(storage.run(PutAdminResetLink { link, creator: admin.clone() }).await.unwrap());
            assert!(storage.ask(GetResetLink { hash: [1; 32] }).await.unwrap().is_some());
        };

        put_as_new_admin().await;
        storage
            .run(SetCredentials { user: admin.clone(), credentials: account(9).credentials })
            .await
            .unwrap();
        assert!(!reset(&storage, 1, 1).await, "the creator has another password");

        put_as_new_admin().await;
        storage
            .run(SetDisabled { user: admin.clone(), since: Some(Timestamp::from_millis(1)) })
            .await
            .unwrap();
        assert!(!reset(&storage, 1, 1).await, "the creator is disabled");

        put_as_new_admin().await;
        storage.run(DeleteAccount { user: admin.clone() }).await.unwrap();
        assert!(!reset(&storage, 1, 1).await, "the creator is deleted");
    }

    #[test]
    fn golden_bytes() {
        let hex = |text: &str| -> &'static str {
            let text = text.replace("KEYS", "fb0010010101020103").replace("STAMP", &"03".repeat(16));
            text.replace("HASH", &"01".repeat(32)).replace(' ', "").leak()
        };
        let hash = [1; 32];
        let time = Timestamp::from_millis(4);
        let keys = || ScramKeys { iterations: 4096, salt: vec![1], stored_key: vec![2], server_key: vec![3] };
        let credentials = Credentials { sha1: keys(), sha256: keys(), sha512: keys() };
        let link = PutResetLink { hash, user: jid("j@d"), expires: time };
        let commands: [(&str, Command); 4] = [
            (
                hex("061d HASH 036a4064 04 036a4064"),
                PutAdminResetLink { link: link.clone(), creator: jid("j@d") }.into(),
            ),
            (hex("020a HASH 036a4064 04 05"), PutKeyResetLink { link, key: 5 }.into()),
            (hex("0208 HASH 036a4064 04"), PutResetLink { hash, user: jid("j@d"), expires: time }.into()),
            (hex("0209 HASH 04 KEYS KEYS KEYS"), UseResetLink { hash, presented: time, credentials }.into()),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Query, [(hex("0208 HASH"), Query::from(GetResetLink { hash }))]);
        let stamp = Some(PasswordStamp([3; 16]));
        let link = ResetLink { user: jid("j@d"), expires: time, stamp, is_used: true };
        assert_golden!(Answer, [(hex("0208 01 036a4064 04 01STAMP 01"), Answer::GetResetLink(Some(link)))]);
    }
}
