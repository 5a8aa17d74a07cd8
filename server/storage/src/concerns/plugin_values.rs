//! The values that plug-ins store, for themselves or for one user.

use bytes::Bytes;

use super::private::MAX_VALUE_BYTES;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, number_in};

/// `0xb3` id: the size of the plug-in's own values. `0xb3` id key: such a value.
const SHARED: Keyspace = Keyspace::of_nobody(0xb3, RowContent::Data);
/// `0xb4` user id key: a value of a user.
const OF_USERS: Keyspace = Keyspace::of_users(0xb4, RowContent::Data);
/// `0xb5` id: a removed plug-in whose values are still to be deleted.
const REMOVED: Keyspace = Keyspace::of_nobody(0xb5, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[SHARED, OF_USERS, REMOVED];

/// Maximum size of a key, in bytes.
const MAX_KEY_BYTES: usize = 2 << 10;
/// Each value counts this many bytes more, so that the quota also limits the number of rows.
const ROW_BYTES: u64 = 128;
const ROWS_PER_PAGE: usize = 64;

/// The owner of values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueOwner {
    /// The id of the plug-in.
    pub plugin: u64,
    /// The user with whose account the values are deleted. `None` for the plug-in itself.
    pub user: Option<BareJid>,
}

impl ValueOwner {
    fn row_key(&self, key: &str) -> Vec<u8> {
        let kind = self.user.as_ref().map_or_else(|| vec![SHARED.kind()], |user| OF_USERS.of(user));
        [&kind, self.plugin.to_be_bytes().as_slice(), key.as_bytes()].concat()
    }
}

fn removed_key(plugin: u64) -> Vec<u8> {
    [&[REMOVED.kind()], plugin.to_be_bytes().as_slice()].concat()
}

pub(super) fn mark_removed(rows: &mut Tx<'_, '_>, plugin: u64) {
    rows.put_bytes(removed_key(plugin), [1]);
}

/// Writes or deletes a value. Returns `false`, and changes nothing, if it is not the expected one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapPluginValue {
    /// Its owner.
    pub owner: ValueOwner,
    /// Its key, which is not empty.
    pub key: String,
    /// The value that the caller has read, or its absence. `None` replaces any value.
    pub expected: Option<Option<Bytes>>,
    /// The new value. `None` deletes it.
    pub value: Option<Bytes>,
    /// Maximum size of the owner's values, in bytes. A value that does not grow is always accepted.
    pub quota: u64,
}

impl Apply for SwapPluginValue {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.key.len(), MAX_KEY_BYTES)?;
        let mut values = self.expected.iter().chain([&self.value]).flatten();
        values.try_for_each(|value| within("value", value.len(), MAX_VALUE_BYTES))
    }

    fn needed_space(&self) -> SpaceLevel {
        if self.value.is_some() { SpaceLevel::Enough } else { SpaceLevel::Nothing }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SwapPluginValue { owner, key, expected, value, quota } = self;
        let prefix = owner.row_key("");
        let row = owner.row_key(&key);
        let old = rows.get(&row)?;
        if expected.is_some_and(|expected| expected != old) {
            return Ok(false);
        }

        let used = match &owner.user {
            Some(user) if value.is_some() => {
                rows.need_account(user)?;
                let (count, bytes) = rows.fill(&prefix)?;
                count * ROW_BYTES + bytes
            }
            Some(_) => 0,
            None => rows.read(&prefix)?.unwrap_or(0),
        };
        let size =
            |value: &Option<Bytes>| value.as_ref().map_or(0, |it| ROW_BYTES + (key.len() + it.len()) as u64);
        let total = used.saturating_sub(size(&old)) + size(&value);
        if size(&value) > size(&old) && total > quota {
            return Err(StorageError::Full { what: "bytes", limit: quota }.into());
        }

        if owner.user.is_none() && total != used {
            rows.put(prefix, &total)?;
        }
        match value {
            Some(value) => rows.put_bytes(row, value),
            None => rows.remove(row),
        }
        Ok(true)
    }
}

/// One value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPluginValue {
    /// Its owner.
    pub owner: ValueOwner,
    /// Its key.
    pub key: String,
}

impl Lookup for GetPluginValue {
    type Answer = Option<Bytes>;

    fn read(&self, rows: &Rows) -> Result<Option<Bytes>, Fault> {
        rows.get(&self.owner.row_key(&self.key))
    }
}

/// A page of values with their keys, sorted bytewise by key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPluginValues {
    /// Their owner.
    pub owner: ValueOwner,
    /// The beginning of their keys, which is not empty.
    pub prefix: String,
    /// The last key of the previous page.
    pub after: Option<String>,
}

impl Lookup for ListPluginValues {
    type Answer = Page<(String, Bytes)>;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.prefix.len(), MAX_KEY_BYTES)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let start = self.owner.row_key("").len();
        let prefix = self.owner.row_key(&self.prefix);
        let after = self.after.as_deref().map(|after| self.owner.row_key(after));
        Page::read(u64::MAX, ROWS_PER_PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((String::from_utf8_lossy(key.get(start..).unwrap_or_default()).into_owned(), value))
            })
        })
    }
}

/// The ids of removed plug-ins that may still have values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRemovedPlugins;

impl Lookup for ListRemovedPlugins {
    type Answer = Vec<u64>;

    fn read(&self, rows: &Rows) -> Result<Vec<u64>, Fault> {
        rows.scan(&[REMOVED.kind()], None, ROWS_PER_PAGE, |key, _| number_in(&key))
    }
}

/// One step of the search for a removed plug-in's values. Returns the keys of their rows, and `after` for the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindOrphanedValues {
    /// The id of the plug-in.
    pub plugin: u64,
    /// Where the previous step has ended. Empty for the first.
    pub after: Bytes,
}

impl Lookup for FindOrphanedValues {
    type Answer = (Vec<Bytes>, Option<Bytes>);

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let id = self.plugin.to_be_bytes();
        let is_of_users = OF_USERS.has(&self.after);
        let prefix =
            if is_of_users { vec![OF_USERS.kind()] } else { [&[SHARED.kind()], id.as_slice()].concat() };
        let mut keys = rows.scan(&prefix, Some(&self.after), ROWS_PER_PAGE, |key, _| Ok(key))?;
        let next_kind = (!is_of_users).then(|| Bytes::from(vec![OF_USERS.kind()]));
        let next = keys.get(ROWS_PER_PAGE - 1).cloned().or(next_kind);
        // A user ends with the second NUL.
        keys.retain(|key| {
            !is_of_users || key.splitn(3, |byte| *byte == 0).nth(2).is_some_and(|rest| rest.starts_with(&id))
        });
        Ok((keys, next))
    }
}

/// Deletes the rows that [`FindOrphanedValues`] has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteOrphanedValues {
    /// Their keys.
    pub keys: Vec<Bytes>,
    /// The id of the plug-in, if these are its last rows.
    pub finished: Option<u64>,
}

impl Apply for DeleteOrphanedValues {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let values = self.keys.iter().filter(|key| SHARED.has(key) || OF_USERS.has(key));
        for key in values.map(|key| key.to_vec()).chain(self.finished.map(removed_key)) {
            rows.remove(key);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(values_obey_the_quota_and_the_expected_value);

    fn put(key: &str, value: Option<&'static str>) -> SwapPluginValue {
        let owner = ValueOwner { plugin: 7, user: None };
        SwapPluginValue {
            owner,
            key: key.to_owned(),
            expected: None,
            value: value.map(Bytes::from),
            quota: 200,
        }
    }

    async fn values_obey_the_quota_and_the_expected_value(storage: Storage) {
        let create = || SwapPluginValue { expected: Some(None), ..put("a", Some("1")) };
        assert_eq!(storage.run(create()).await, Ok(true));
        assert_eq!(storage.run(create()).await, Ok(false));
        assert_eq!(
            storage.run(put("b", Some("2"))).await,
            Err(StorageError::Full { what: "bytes", limit: 200 })
        );
        assert_eq!(storage.run(put("a", None)).await, Ok(true));
        assert_eq!(storage.run(put("b", Some("2"))).await, Ok(true));
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 2] = [
            ("038e0700016100010131c8", put("a", Some("1")).into()),
            ("038f000107", DeleteOrphanedValues { keys: Vec::new(), finished: Some(7) }.into()),
        ];
        assert_golden!(Command, commands);
    }
}
