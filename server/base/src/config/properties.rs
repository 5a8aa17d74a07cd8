//! PURE. The properties that a key declares after the arrow on its line in `section!`: `=> Machine, Restart`.

use std::path::Path;

use super::extensions::properties_of;

/// Whether a key's value travels in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyClass {
    /// A restriction or policy, which a recovery keeps. Only these values are written to a backup, so a table of this class must not
    /// contain a secret; it names a file instead.
    Kept,
    /// A property of the machine or its network. For example, a recovered server must not write to the original's `backup.destination`.
    Machine,
    /// A key that contains a secret or is useless without one. A server that lacks it permits less, not more. The secret itself has the
    /// type [`Hidden`](super::Hidden), which keeps it out of logs and the console too.
    Secret,
}

/// When a running node applies a key's new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TakesEffect {
    /// When it reloads its configuration.
    Reload,
    /// At its next start. A reload keeps the old value and reports the key.
    Restart,
}

impl TakesEffect {
    pub(super) fn needs_restart(self) -> bool {
        self == TakesEffect::Restart
    }
}

/// The properties of one key.
#[derive(Debug)]
pub(super) struct Properties {
    /// The key's name inside its section.
    pub(super) name: &'static str,
    pub(super) class: KeyClass,
    pub(super) effect: TakesEffect,
}

/// A struct whose fields are keys. `section!` implements it.
pub(super) trait Keys {
    /// The properties of each field.
    const PROPERTIES: &'static [Properties];

    /// The names of the keys that have another value in `other`. Secrets are compared too.
    fn unequal_keys(&self, other: &Self) -> Vec<&'static str>;

    /// Copies the values of the keys that need a restart into `wanted`.
    fn keep_fixed(&self, wanted: &mut Self);

    /// Makes relative paths count from `base`.
    fn resolve_paths(&mut self, base: &Path);
}

/// The added keys of a section that has none.
impl Keys for () {
    const PROPERTIES: &'static [Properties] = &[];

    fn unequal_keys(&self, (): &()) -> Vec<&'static str> {
        Vec::new()
    }

    fn keep_fixed(&self, (): &mut ()) {}

    fn resolve_paths(&mut self, _base: &Path) {}
}

fn find(section: &str, key: &str) -> Option<&'static Properties> {
    properties_of(section)?.into_iter().flatten().find(|properties| properties.name == key)
}

/// The class of a key. `None` if there is no such key.
pub fn key_class(section: &str, key: &str) -> Option<KeyClass> {
    find(section, key).map(|properties| properties.class)
}

/// Whether a key is read at the start of the node only. For an unknown key, whether its whole section is.
pub fn needs_restart(section: &str, key: &str) -> bool {
    if let Some(properties) = find(section, key) {
        return properties.effect.needs_restart();
    }
    let Some(groups) = properties_of(section) else { return false };
    groups.into_iter().flatten().all(|properties| properties.effect.needs_restart())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::section::Kind;
    use crate::config::{Config, SECTIONS};

    /// Whether a log or the console would show the value of a key that takes a string or a list of strings.
    fn is_shown(section: &str, key: &str, kind: Kind) -> bool {
        let mut values = serde_json::to_value(Config::default()).unwrap();
        values[section][key] = if kind == Kind::Texts { vec!["hush"].into() } else { "hush".into() };
        let config: Config = serde_json::from_value(values).unwrap();
        format!("{config:?} {}", serde_json::to_string(&config).unwrap()).contains("hush")
    }

    #[test]
    fn exactly_the_secret_strings_are_hidden_from_logs() {
        for section in SECTIONS {
            for key in section.keys.iter().filter(|key| matches!(key.kind, Kind::Text | Kind::Texts)) {
                let name = format!("{}.{}", section.name, key.name);
                // This identifier is public, and only useless without its secret.
                let is_secret = key_class(section.name, key.name) == Some(KeyClass::Secret)
                    && name != "upload.bucket_key_id";
                assert_eq!(
                    is_shown(section.name, key.name, key.kind),
                    !is_secret,
                    "{name} needs both the class `Secret` and the type `Hidden`, or neither"
                );
            }
        }
    }
}
