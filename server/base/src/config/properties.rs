//! PURE. The properties that a key declares after the arrow on its line in `section!`: `=> Machine, Restart`.

use super::{find_key, find_section};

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

/// The class of a key. `None` if there is no such key.
pub fn key_class(section: &str, key: &str) -> Option<KeyClass> {
    find_key(section, key).map(|key| key.class)
}

/// Whether a key is read at the start of the node only. For an unknown key, whether its whole section is.
pub fn needs_restart(section: &str, key: &str) -> bool {
    match find_key(section, key) {
        Some(key) => key.effect.needs_restart(),
        None => {
            find_section(section).is_some_and(|info| info.keys.iter().all(|key| key.effect.needs_restart()))
        }
    }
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
