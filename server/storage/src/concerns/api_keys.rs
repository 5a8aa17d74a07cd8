//! The keys of the HTTP API. Nodes read a key for each request, so its removal takes effect everywhere at once.

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `@` id: the [`ApiKey`].
const KEYS: Keyspace = Keyspace::of_nobody(b'@', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[KEYS];

/// Maximum number of keys.
pub const MAX_API_KEYS: usize = 1_000;
/// Maximum size of the name, the scopes and the domains of a key, in bytes.
const MAX_KEY_BYTES: usize = 1_000;

/// The hash of a retired key. No secret has it.
const NO_HASH: [u8; 32] = [0; 32];

pub(super) fn api_key_row(id: u64) -> Vec<u8> {
    [&[KEYS.kind()], id.to_be_bytes().as_slice()].concat()
}

/// Whether the key with this id was removed or retired, which voids the links that it has created.
pub(super) fn is_key_revoked(
    id: u64,
    get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
) -> Result<bool, Fault> {
    let row = api_key_row(id);
    let key = get(&row)?.map(|value| decode::<ApiKey>(&row, &value)).transpose()?;
    Ok(key.is_none_or(|key| key.is_retired()))
}

/// A key of the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// A random number that is a part of the key's text.
    pub id: u64,
    /// The name, which no other key has.
    pub name: String,
    /// The SHA-256 of the key.
    pub hash: [u8; 32],
    /// The names of its scopes.
    pub scopes: Vec<String>,
    /// Its domains; empty for all.
    pub domains: Vec<String>,
    /// When it was created.
    pub created: Timestamp,
    /// When it expires.
    pub expires: Option<Timestamp>,
    /// The last time that [`NoteApiKeyUse`] has recorded.
    pub last_used: Option<Timestamp>,
}

impl ApiKey {
    /// Whether the key was revoked by [`RetireApiKey`].
    pub fn is_retired(&self) -> bool {
        self.hash == NO_HASH
    }
}

/// Stores a key. Returns `false` if another one has its name or id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateApiKey {
    /// The key.
    pub key: ApiKey,
}

impl Apply for CreateApiKey {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let texts = self.key.scopes.iter().chain(&self.key.domains).chain([&self.key.name]);
        within("key with its scopes and domains", texts.map(String::len).sum(), MAX_KEY_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut others = 0;
        for (key, value) in rows.rows(&[KEYS.kind()])? {
            let other: ApiKey = decode(&key, &value)?;
            if other.id == self.key.id || other.name == self.key.name {
                // The change may be a repetition.
                return Ok(other.hash == self.key.hash);
            }
            others += 1;
        }
        if others >= MAX_API_KEYS {
            return Err(StorageError::Full { what: "API keys", limit: MAX_API_KEYS as u64 }.into());
        }
        rows.put(api_key_row(self.key.id), &self.key)?;
        Ok(true)
    }
}

/// Removes a key. Returns `false` if none has this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveApiKey {
    /// The name of the key.
    pub name: String,
}

impl Apply for RemoveApiKey {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        for (key, value) in rows.rows(&[KEYS.kind()])? {
            if decode::<ApiKey>(&key, &value)?.name == self.name {
                rows.remove(key);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Revokes a key except for the sessions of its login tokens, which last until it is removed. Returns `false` if no key has this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireApiKey {
    /// The name of the key.
    pub name: String,
    /// The current time.
    pub at: Timestamp,
}

impl Apply for RetireApiKey {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        for (row, value) in rows.rows(&[KEYS.kind()])? {
            let key: ApiKey = decode(&row, &value)?;
            if key.name == self.name {
                let expires = Some(key.expires.map_or(self.at, |expires| expires.min(self.at)));
                rows.put(api_key_row(key.id), &ApiKey { hash: NO_HASH, expires, ..key })?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Records that a key was used, if it still exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteApiKeyUse {
    /// The id of the key.
    pub id: u64,
    /// The time.
    pub at: Timestamp,
}

impl Apply for NoteApiKeyUse {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let Some(mut key) = rows.read::<ApiKey>(&api_key_row(self.id))? else { return Ok(()) };
        key.last_used = key.last_used.max(Some(self.at));
        Ok(rows.put(api_key_row(self.id), &key)?)
    }
}

/// The key with this id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetApiKey {
    /// The id.
    pub id: u64,
}

impl Lookup for GetApiKey {
    type Answer = Option<ApiKey>;

    fn read(&self, rows: &Rows) -> Result<Option<ApiKey>, Fault> {
        rows.read(&api_key_row(self.id))
    }
}

/// All keys, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListApiKeys;

impl Lookup for ListApiKeys {
    type Answer = Vec<ApiKey>;

    fn read(&self, rows: &Rows) -> Result<Vec<ApiKey>, Fault> {
        rows.scan(&[KEYS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(keys_have_unique_names_and_a_late_use_does_not_bring_one_back);

    fn key(id: u8, name: &str) -> ApiKey {
        ApiKey {
            id: id.into(),
            name: name.to_owned(),
            hash: [id; 32],
            scopes: vec!["all".to_owned()],
            domains: Vec::new(),
            created: Timestamp::from_millis(1),
            expires: None,
            last_used: None,
        }
    }

    async fn keys_have_unique_names_and_a_late_use_does_not_bring_one_back(storage: Storage) {
        for (key, is_created) in [(key(1, "a"), true), (key(1, "a"), true), (key(2, "a"), false)] {
            assert_eq!(storage.run(CreateApiKey { key }).await, Ok(is_created));
        }
        let used = |at| NoteApiKeyUse { id: 1, at: Timestamp::from_millis(at) };
        for at in [7, 5] {
            storage.run(used(at)).await.unwrap();
        }
        let expected = ApiKey { last_used: Some(Timestamp::from_millis(7)), ..key(1, "a") };
        assert_eq!(storage.ask(GetApiKey { id: 1 }).await, Ok(Some(expected)));
        for existed in [true, false] {
            assert_eq!(storage.run(RemoveApiKey { name: "a".to_owned() }).await, Ok(existed));
        }
        storage.run(used(9)).await.unwrap();
        assert_eq!(storage.ask(ListApiKeys).await, Ok(Vec::new()));
    }

    #[test]
    fn golden_bytes() {
        let created = format!("01a4010161{}0103616c6c00010000", "01".repeat(32));
        let commands: [(&str, Command); 4] = [
            (&created, CreateApiKey { key: key(1, "a") }.into()),
            ("01a50161", RemoveApiKey { name: "a".to_owned() }.into()),
            ("01a7016102", RetireApiKey { name: "a".to_owned(), at: Timestamp::from_millis(2) }.into()),
            ("01a60102", NoteApiKeyUse { id: 1, at: Timestamp::from_millis(2) }.into()),
        ];
        assert_golden!(Command, commands);
    }
}
