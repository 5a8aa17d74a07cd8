//! Plug-ins: their source, settings and secrets. The current version and the one before it are kept.

use std::collections::BTreeMap;
use std::fmt;

use super::api_keys::{ApiKey, api_key_row};
use super::plugin_values::mark_removed;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `0xb0` name: the [`PluginHead`].
const HEADS: Keyspace = Keyspace::of_nobody(0xb0, RowContent::Data);
/// `0xb1` id number: a [`PluginVersion`].
const VERSIONS: Keyspace = Keyspace::of_nobody(0xb1, RowContent::Data);
/// `0xb2` id number: its [`PluginSecrets`]. Without them, a server that is restored for a trial calls nobody.
const SECRETS: Keyspace = Keyspace::of_nobody(0xb2, RowContent::Data).with_private_keys();
pub(crate) const ROWS: &[Keyspace] = &[HEADS, VERSIONS, SECRETS];

/// Maximum number of plug-ins.
pub const MAX_PLUGINS: usize = 64;
/// Maximum size of a version with its settings and secrets, in bytes.
const MAX_VERSION_BYTES: usize = 1280 << 10;

fn head_key(name: &str) -> Vec<u8> {
    [&[HEADS.kind()], name.as_bytes()].concat()
}

fn version_key(kind: &Keyspace, id: u64, number: u64) -> Vec<u8> {
    [&[kind.kind()], id.to_be_bytes().as_slice(), &number.to_be_bytes()].concat()
}

/// The part of a plug-in that nodes poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginHead {
    /// A random number, which also identifies its API key and its values. Unlike the name, it is never reused.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// A random number that each change replaces.
    pub revision: u64,
    /// Whether the operator wants it to run.
    pub is_enabled: bool,
    /// The number of the current version.
    pub version: u64,
    /// The version that a rollback returns to.
    pub previous: Option<u64>,
}

impl PluginHead {
    fn versions(&self) -> impl Iterator<Item = u64> {
        [self.version].into_iter().chain(self.previous)
    }

    fn remove_version(&self, rows: &mut Tx<'_, '_>, number: u64) {
        rows.remove(version_key(&VERSIONS, self.id, number));
        rows.remove(version_key(&SECRETS, self.id, number));
    }
}

/// The source of a plug-in with its configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginVersion {
    /// The JavaScript module.
    pub source: String,
    /// Its manifest and handlers as JSON, so that a node that cannot run it still knows what it hooks.
    pub description: String,
    /// The settings that are not secret.
    pub settings: BTreeMap<String, String>,
    /// The names of the secret settings.
    pub secret_names: Vec<String>,
    /// The domains that it is limited to; empty for all.
    pub domains: Vec<String>,
    /// When it was installed.
    pub installed: Timestamp,
}

/// The secret settings of a version.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginSecrets(pub BTreeMap<String, String>);

impl fmt::Debug for PluginSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PluginSecrets")
    }
}

/// Adds or changes a plug-in. Returns `false` if it has another revision than expected. A repetition returns `true` again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapPlugin {
    /// The revision that the caller has read. `None` for a new plug-in.
    pub expected: Option<u64>,
    /// The new head. Versions that it does not name are deleted.
    pub head: PluginHead,
    /// The content of its current version, if that is new.
    pub added: Option<Box<(PluginVersion, PluginSecrets)>>,
    /// Its API key. `None` revokes it.
    pub key: Option<Box<ApiKey>>,
}

impl Apply for SwapPlugin {
    type Outcome = bool;
    /// An operator must be able to disable a plug-in that fills the disk.
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let Some((version, secrets)) = self.added.as_deref() else { return Ok(()) };
        let settings = version.settings.iter().chain(&secrets.0).flat_map(|(name, value)| [name, value]);
        let texts = settings.chain(&version.domains).chain([&version.source, &version.description]);
        within("value", texts.map(String::len).sum(), MAX_VERSION_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SwapPlugin { expected, head, added, key } = self;
        let found = rows.read::<PluginHead>(&head_key(&head.name))?;
        if found.as_ref().map(|found| found.revision) != expected {
            return Ok(found == Some(head));
        }
        if found.is_none() && rows.keys(&[HEADS.kind()], MAX_PLUGINS)?.len() >= MAX_PLUGINS {
            return Err(StorageError::Full { what: "rows", limit: MAX_PLUGINS as u64 }.into());
        }
        for number in found.iter().flat_map(PluginHead::versions) {
            if head.versions().all(|kept| kept != number) {
                head.remove_version(rows, number);
            }
        }
        if let Some((version, secrets)) = added.as_deref() {
            rows.put(version_key(&VERSIONS, head.id, head.version), version)?;
            rows.put(version_key(&SECRETS, head.id, head.version), secrets)?;
        }
        match key {
            Some(key) => rows.put(api_key_row(head.id), &key)?,
            None => rows.remove(api_key_row(head.id)),
        }
        rows.put(head_key(&head.name), &head)?;
        Ok(true)
    }
}

/// Removes a plug-in and its API key, and schedules the deletion of its values. Returns `false` if none has this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePlugin {
    /// Its name.
    pub name: String,
}

impl Apply for RemovePlugin {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let Some(head) = rows.read::<PluginHead>(&head_key(&self.name))? else { return Ok(false) };
        for number in head.versions() {
            head.remove_version(rows, number);
        }
        rows.remove(api_key_row(head.id));
        rows.remove(head_key(&head.name));
        mark_removed(rows, head.id);
        Ok(true)
    }
}

/// All plug-ins, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPlugins;

impl Lookup for ListPlugins {
    type Answer = Vec<PluginHead>;

    fn read(&self, rows: &Rows) -> Result<Vec<PluginHead>, Fault> {
        rows.scan(&[HEADS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}

/// A version with its secrets. One that comes from a backup has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPluginVersion {
    /// The id of the plug-in.
    pub id: u64,
    /// The number of the version.
    pub number: u64,
}

impl Lookup for GetPluginVersion {
    type Answer = Option<Box<(PluginVersion, PluginSecrets)>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let version = rows.read::<PluginVersion>(&version_key(&VERSIONS, self.id, self.number))?;
        let secrets = rows.read::<PluginSecrets>(&version_key(&SECRETS, self.id, self.number))?;
        Ok(version.map(|version| Box::new((version, secrets.unwrap_or_default()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(two_versions_are_kept_and_a_stale_change_is_refused);

    fn swap(version: u64, revision: u64) -> SwapPlugin {
        let previous = Some(version - 1).filter(|previous| *previous > 0);
        let content = PluginVersion {
            source: "s".to_owned(),
            description: "d".to_owned(),
            settings: BTreeMap::new(),
            secret_names: Vec::new(),
            domains: Vec::new(),
            installed: Timestamp::from_millis(9),
        };
        SwapPlugin {
            expected: previous,
            head: PluginHead { id: 7, name: "a".to_owned(), revision, is_enabled: true, version, previous },
            added: Some(Box::new((content, PluginSecrets::default()))),
            key: None,
        }
    }

    async fn two_versions_are_kept_and_a_stale_change_is_refused(storage: Storage) {
        for (change, is_made) in [
            (swap(1, 1), true),
            (swap(2, 2), true),
            (swap(2, 2), true),
            (swap(2, 8), false),
            (swap(3, 3), true),
        ] {
            assert_eq!(storage.run(change).await, Ok(is_made));
        }
        for (number, is_kept) in [(1, false), (2, true), (3, true)] {
            assert_eq!(storage.ask(GetPluginVersion { id: 7, number }).await.unwrap().is_some(), is_kept);
        }
        assert_eq!(storage.run(RemovePlugin { name: "a".to_owned() }).await, Ok(true));
        assert_eq!(storage.ask(ListPlugins).await, Ok(Vec::new()));
        assert_eq!(storage.ask(GetPluginVersion { id: 7, number: 3 }).await, Ok(None));
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 2] = [
            ("038400070161010101000101730164000000090000", swap(1, 1).into()),
            ("03850161", RemovePlugin { name: "a".to_owned() }.into()),
        ];
        assert_golden!(Command, commands);
    }
}
