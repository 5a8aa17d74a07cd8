//! Kinds of rows. All rows are in one sorted map, so one atomic batch can change rows of several kinds. The first byte
//! of a key is the kind.
//!
//! In a key, a user is `domain NUL local-part NUL`. An address contains no NUL, so no user is a prefix of another, the
//! users of a domain are adjacent, and all rows of one kind of a user are one range.

use std::ops::Deref;

use althing_proto::jid::{BareJid, DomainPart, Jid};
use smallvec::SmallVec;

use crate::account_change::LifeCycle;
use crate::embedded::fault::Fault;

/// Converts a row of a backup for the server that restores it. The parameters are key, value and the number of the
/// restore. `None`: the row is left out.
pub(crate) type Restored = fn(&[u8], &[u8], u64) -> Result<Option<Vec<u8>>, Fault>;

/// Which rows a change locks together in PostgreSQL, where several nodes write at once. Any scope gives correct results. A change
/// that reads a range beyond one scope locks the whole store, and changes that share a scope wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockScope {
    /// All rows of the kind.
    Kind,
    /// The rows of any kind whose keys go on with the same bytes up to the NUL with this number. 2 is an address.
    Fields(usize),
    /// The rows of any kind whose keys go on with the same bytes.
    Key,
    /// As `Key`, after one byte for a hash bucket. If a user follows, this is the lock of that account.
    Bucketed,
    /// Rows that all changes read, and that are written only while the whole store is locked.
    Store,
    /// No lock: a row is added once, and deleted once under the lock of another row (`postgres/events.rs`).
    Queue,
}

/// Whether a kind of rows is plain data or grants access. This decides how it responds to the [`LifeCycle`] of an account.
#[derive(Clone, Copy)]
pub(crate) enum RowContent {
    /// The rows grant no access to an account. Only deletion and erasure affect them.
    Data,
    /// The rows grant access, and each use checks the current state of the account.
    CheckedAccess,
    /// The rows of a user grant access, and are deleted by each change for which the function returns `true`. That takes one
    /// batch, so a user must have few of them.
    AccessUntil(fn(LifeCycle) -> bool),
}

/// The key of a row, or a prefix of keys. A stored message needs about twenty of them, so usual ones are not on the heap.
#[derive(Clone, Default)]
pub(crate) struct Key(SmallVec<u8, 96>);

impl Key {
    /// Appends bytes.
    pub(crate) fn with_bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice_copy(bytes);
        self
    }

    /// Appends a number. Such keys are sorted by number.
    pub(crate) fn with_number(self, number: u64) -> Self {
        self.with_bytes(&number.to_be_bytes())
    }

    /// Appends a user, without the resource.
    pub(crate) fn with_user(mut self, user: &Jid) -> Self {
        self.0.extend_from_slice_copy(user.domain().stored().as_bytes());
        self.0.push(0);
        if let Some(node) = user.node() {
            self.0.extend_from_slice_copy(node.stored().as_bytes());
        }
        self.0.push(0);
        self
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Key {
    fn from(key: Vec<u8>) -> Self {
        Key(SmallVec::from_vec(key))
    }
}

/// A kind of rows.
///
/// Each concern declares its kinds. The declaration decides whether the rows are deleted with the account, and how they
/// are restored from a backup.
pub(crate) struct Keyspace {
    kind: u8,
    /// See [`RowContent`].
    pub(crate) content: RowContent,
    /// Whether a user follows the kind in each key.
    pub(crate) of_users: bool,
    /// Whether the deletion of an account deletes these rows without further steps.
    pub(crate) goes_with_account: bool,
    /// See [`Restored`].
    pub(crate) restored: Restored,
    /// Whether no restore takes any of these rows, so that continuous backups need not store them.
    pub(crate) is_left_out: bool,
    /// Whether the rows refer to sessions, and `restored` removes these references.
    pub(crate) has_sessions: bool,
    /// Whether the rows have private keys of the server or login tokens, which no backup may contain.
    pub(crate) has_private_keys: bool,
    /// See [`LockScope`]. It must not change once the kind is released.
    pub(crate) scope: LockScope,
    /// Whether PostgreSQL has the rows in the table for those that are written once. This must not change either.
    pub(crate) is_cold: bool,
}

impl Keyspace {
    /// Rows of users that are deleted with the account. A backup restores them unchanged.
    pub(crate) const fn of_users(kind: u8, content: RowContent) -> Self {
        Keyspace {
            kind,
            content,
            of_users: true,
            goes_with_account: true,
            restored: as_it_is,
            is_left_out: false,
            has_sessions: false,
            has_private_keys: false,
            scope: LockScope::Fields(2),
            is_cold: false,
        }
    }

    /// Rows of users that the concern itself deletes with the account, together with the rows that refer to them.
    pub(crate) const fn of_users_with_more(kind: u8, content: RowContent) -> Self {
        Keyspace { goes_with_account: false, ..Keyspace::of_users(kind, content) }
    }

    /// Rows that belong to no user.
    pub(crate) const fn of_nobody(kind: u8, content: RowContent) -> Self {
        Keyspace { scope: LockScope::Kind, ..Keyspace::of_addresses(kind, content) }
    }

    /// Rows that belong to no user, and whose keys begin with an address or with two domains.
    pub(crate) const fn of_addresses(kind: u8, content: RowContent) -> Self {
        Keyspace { of_users: false, goes_with_account: false, ..Keyspace::of_users(kind, content) }
    }

    /// Rows that belong to no user, and that changes find by their whole keys.
    pub(crate) const fn of_ids(kind: u8, content: RowContent) -> Self {
        Keyspace::of_nobody(kind, content).locked_by(LockScope::Key)
    }

    /// Sets which rows a change locks together.
    pub(crate) const fn locked_by(self, scope: LockScope) -> Self {
        Keyspace { scope, ..self }
    }

    /// Marks rows that are many, and are written once.
    pub(crate) const fn cold(self) -> Self {
        Keyspace { is_cold: true, ..self }
    }

    /// Sets how a backup restores these rows.
    pub(crate) const fn restored(self, restored: Restored) -> Self {
        Keyspace { restored, ..self }
    }

    /// Marks rows that a restore leaves out, because they describe the server that wrote them.
    pub(crate) const fn left_out(self) -> Self {
        Keyspace { restored: left_out, is_left_out: true, ..self }
    }

    /// Marks rows that contain bind indexes. When a single server becomes a cluster, they are converted as in a restore.
    pub(crate) const fn with_sessions(self) -> Self {
        Keyspace { has_sessions: true, ..self }
    }

    /// Marks rows that backups leave out, because they have private keys of the server or login tokens.
    pub(crate) const fn with_private_keys(self) -> Self {
        Keyspace { has_private_keys: true, ..self }
    }

    /// The first byte of the keys.
    pub(crate) const fn kind(&self) -> u8 {
        self.kind
    }

    /// Whether `key` belongs to a row of this kind.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.kind)
    }

    /// The common prefix of all keys of this kind.
    pub(crate) fn prefix(&self) -> Key {
        Key::default().with_bytes(&[self.kind])
    }

    /// The common prefix of all keys of `user`. If a user has only one row of this kind, it is the key of that row.
    pub(crate) fn key(&self, user: &Jid) -> Key {
        self.prefix().with_user(user)
    }

    /// As [`key`](Self::key), on the heap.
    pub(crate) fn of(&self, user: &BareJid) -> Vec<u8> {
        // With capacity for what most callers append: numbers, or another user.
        let mut key = Vec::with_capacity(user.as_str().len() + 48);
        key.extend_from_slice(&self.key(user));
        key
    }

    /// The key of the row of `user` with this number. Such rows are sorted by number.
    pub(crate) fn numbered(&self, user: &BareJid, number: u64) -> Key {
        self.key(user).with_number(number)
    }

    /// The common prefix of all keys of users of `domain`.
    pub(crate) fn of_domain(&self, domain: &str) -> Vec<u8> {
        let stored = DomainPart::new(domain).map(|domain| domain.stored().into_owned());
        [&[self.kind], stored.as_deref().unwrap_or(domain).as_bytes(), &[0]].concat()
    }

    /// The user in a key that consists of the kind and the user only.
    pub(crate) fn user(&self, key: &[u8]) -> Result<BareJid, Fault> {
        let user = if self.has(key) { user(key) } else { None };
        user.ok_or_else(|| Fault::Row(format!("the row {:?} names nobody", String::from_utf8_lossy(key))))
    }
}

/// `a` user: the [`Account`](crate::Account). All other rows of a user depend on it.
pub(crate) const ACCOUNTS: Keyspace = Keyspace::of_users_with_more(b'a', RowContent::CheckedAccess);

/// The number at the end of a key.
pub(crate) fn number_in(key: &[u8]) -> Result<u64, Fault> {
    let number = key.last_chunk().copied().map(u64::from_be_bytes);
    number.ok_or_else(|| Fault::Row(format!("the row {:?} has no number", String::from_utf8_lossy(key))))
}

/// FNV-1a, with its upper half folded into the lower. It selects locks and buckets, so it is part of the storage format.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, step);
    hash ^ (hash >> 32)
}

/// Appends `user` to a key.
pub(crate) fn push_user(key: &mut Vec<u8>, user: &BareJid) {
    key.extend_from_slice(&Key::default().with_user(user));
}

/// The kind and the user with which a key begins; `None` if it has no user.
pub(crate) fn user_prefix(key: &[u8]) -> Option<&[u8]> {
    let (end, _) = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == 0).nth(1)?;
    Some(&key[..=end])
}

/// The user in a key of any kind that consists of the kind and the user only; `None` for other keys.
pub(crate) fn user(key: &[u8]) -> Option<BareJid> {
    let text = std::str::from_utf8(key.get(1..)?).ok()?;
    let (domain, rest) = text.split_once('\0')?;
    let node = rest.strip_suffix('\0')?;
    let jid = if node.is_empty() { domain.to_owned() } else { format!("{node}@{domain}") };
    Jid::from_stored(&jid).ok()?.try_into().ok()
}

/// Restores the row unchanged.
fn as_it_is(_: &[u8], value: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    Ok(Some(value.to_vec()))
}

/// See [`Keyspace::left_out`].
fn left_out(_: &[u8], _: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: Keyspace = Keyspace::of_users(b'z', RowContent::Data);

    fn jid(text: &str) -> BareJid {
        BareJid::new(text).unwrap()
    }

    #[test]
    fn users_come_back_from_keys() {
        for text in ["juliet@example.com", "example.com", "j@b\u{fc}cher.example", "\u{d7b}@\u{d7b}.example"]
        {
            assert_eq!(ROWS.user(&ROWS.of(&jid(text))).unwrap(), jid(text));
        }
        assert_eq!(user(b"z"), None);
        assert_eq!(user(b"zexample.com\0juliet"), None);
        assert!(ROWS.user(&Keyspace::of_users(b'y', RowContent::Data).of(&jid("a@b"))).is_err());
    }

    #[test]
    fn no_user_is_the_prefix_of_another() {
        let users = ["example.com", "a@example.com", "aa@example.com", "a@example.community", "a@example"];
        for one in users {
            for other in users {
                let prefixed = ROWS.of(&jid(other)).starts_with(&ROWS.of(&jid(one)));
                assert_eq!(prefixed, one == other, "{one} {other}");
            }
        }
    }
}
