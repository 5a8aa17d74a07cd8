//! Private data: rows that modules store for a user, with the module's namespace and a key.
//!
//! The store does not limit the number of rows. A module that writes rows on behalf of clients has to do so, with
//! [`PutPrivateWithQuota`] or before it writes.

use super::rooms::push_index::update_push_indexes;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Key, Keyspace, RowContent};

/// `p` user length(namespace, u16) namespace key: the value as given.
const PRIVATE: Keyspace = Keyspace::of_users(b'p', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[PRIVATE];

/// The namespace of the private rows that are push registrations.
pub const PUSH_REGISTRATIONS: &str = "urn:xmpp:push:0";

/// Maximum size of a value, in bytes. With larger values a single client could fill the disk.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Maximum size of a key and of a namespace, in bytes.
pub const MAX_KEY_BYTES: usize = 4 * 1024;

/// Maximum number of rows on a page. Even with the largest keys and values, a page is much smaller than a frame between
/// nodes.
const ROWS_PER_PAGE: usize = 64;

/// The prefix of all rows of `user` in `namespace`. It contains the length of the namespace, so no namespace is a
/// prefix of another. [`MAX_KEY_BYTES`] ensures that the length fits into a u16.
pub(crate) fn namespace_key(user: &BareJid, namespace: &str) -> Key {
    let length = u16::try_from(namespace.len()).unwrap_or(u16::MAX);
    PRIVATE.key(user).with_bytes(&length.to_be_bytes()).with_bytes(namespace.as_bytes())
}

/// The key of a row.
pub(crate) fn row_key(user: &BareJid, namespace: &str, key: &str) -> Vec<u8> {
    namespace_key(user, namespace).with_bytes(key.as_bytes()).to_vec()
}

/// The capacity of one namespace of a user. A smaller limit removes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowQuota {
    /// Maximum number of rows.
    pub rows: u32,
    /// Maximum size of their keys and values together, in bytes.
    pub bytes: u64,
}

impl RowQuota {
    /// Checks whether a row of `size` bytes can be written. `old` is the size of the row that it replaces, if there is
    /// one; the namespace has `rows` rows of `bytes` bytes. A row that does not grow is always accepted.
    fn admits(self, (rows, bytes): (u64, u64), old: Option<usize>, size: usize) -> Result<(), StorageError> {
        let number = |size: usize| u64::try_from(size).unwrap_or(u64::MAX);
        if old.is_none() && rows >= u64::from(self.rows) {
            return Err(StorageError::Full { what: "rows", limit: u64::from(self.rows) });
        }
        let before = number(old.unwrap_or(0));
        let after = number(size);
        if after > before && bytes.saturating_sub(before).saturating_add(after) > self.bytes {
            return Err(StorageError::Full { what: "bytes", limit: self.bytes });
        }
        Ok(())
    }
}

/// Writes a row, or replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPrivate {
    /// The owner.
    pub user: BareJid,
    /// The module's namespace; at most [`MAX_KEY_BYTES`].
    pub namespace: String,
    /// The row's key; at most [`MAX_KEY_BYTES`].
    pub key: String,
    /// The row's value; at most [`MAX_VALUE_BYTES`].
    pub value: Vec<u8>,
}

impl Apply for PutPrivate {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        within("namespace", self.namespace.len(), MAX_KEY_BYTES)?;
        within("key", self.key.len(), MAX_KEY_BYTES)?;
        within("value", self.value.len(), MAX_VALUE_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.need_account(&self.user)?;
        if self.namespace == PUSH_REGISTRATIONS {
            update_push_indexes(rows, &self.user, true)?;
        }
        rows.put_bytes(row_key(&self.user, &self.namespace, &self.key), self.value);
        Ok(())
    }
}

/// Writes a row if the namespace stays within its capacity, else fails with [`StorageError::Full`]. The capacity is
/// checked in the same change, so two concurrent writers cannot exceed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPrivateWithQuota {
    /// The row.
    pub row: PutPrivate,
    /// The limits that are configured on the node that sends the command. They are part of the command, so all replicas
    /// come to the same result.
    pub bound: RowQuota,
}

impl Apply for PutPrivateWithQuota {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        self.row.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let PutPrivate { user, namespace, key, value } = &self.row;
        rows.need_account(user)?;
        let old = rows.get(&row_key(user, namespace, key))?.map(|value| key.len() + value.len());
        let filled = rows.fill(&namespace_key(user, namespace))?;
        self.bound.admits(filled, old, key.len() + value.len())?;
        self.row.apply(rows)
    }
}

/// Deletes a row. Returns `false` if there is no such row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletePrivate {
    /// The owner.
    pub user: BareJid,
    /// The module's namespace.
    pub namespace: String,
    /// The row's key.
    pub key: String,
}

impl Apply for DeletePrivate {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let existed = rows.take(row_key(&self.user, &self.namespace, &self.key))?;
        if self.namespace == PUSH_REGISTRATIONS {
            update_push_indexes(rows, &self.user, false)?;
        }
        Ok(existed)
    }
}

/// The value of a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPrivate {
    /// The owner.
    pub user: BareJid,
    /// The module's namespace.
    pub namespace: String,
    /// The row's key.
    pub key: String,
}

impl Lookup for GetPrivate {
    type Answer = Option<Vec<u8>>;

    fn read(&self, rows: &Rows) -> Result<Option<Vec<u8>>, Fault> {
        let value = rows.get(&row_key(&self.user, &self.namespace, &self.key))?;
        Ok(value.map(|value| value.to_vec()))
    }
}

/// The rows of one namespace, sorted by key (bytewise).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPrivate {
    /// The owner.
    pub user: BareJid,
    /// The module's namespace.
    pub namespace: String,
    /// The last key of the previous page; `None` for the first page.
    pub after: Option<String>,
    /// Maximum number of rows.
    pub limit: u64,
}

impl ListPrivate {
    /// The first rows of the namespace, up to `limit`.
    pub fn of(user: &BareJid, namespace: &str, limit: usize) -> Self {
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        ListPrivate { user: user.clone(), namespace: namespace.to_owned(), after: None, limit }
    }
}

impl Lookup for ListPrivate {
    type Answer = Page<(String, Vec<u8>)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = namespace_key(&self.user, &self.namespace);
        let after = self.after.as_deref().map(|after| row_key(&self.user, &self.namespace, after));
        let row = |name: &[u8], value: &[u8]| (String::from_utf8_lossy(name).into_owned(), value.to_vec());
        Page::read(self.limit, ROWS_PER_PAGE, |limit| {
            // The recipient's registrations are read for each message.
            if self.namespace == PUSH_REGISTRATIONS && after.is_none() {
                let mut found = Vec::new();
                rows.visit_list(&prefix, limit, &mut |name, value| found.push(row(name, value)))?;
                return Ok(found);
            }
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok(row(key.get(prefix.len()..).unwrap_or_default(), &value))
            })
        })
    }
}

impl Paginate for ListPrivate {
    type Row = (String, Vec<u8>);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListPrivate { after: last.map(|(key, _)| key.clone()).or(self.after), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}
