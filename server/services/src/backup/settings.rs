//! PURE: the settings that travel in a backup, so that a recovery keeps every restriction (promise 30).
//!
//! Each key declares its [`KeyClass`]. Only the values of kept keys are ever written to a backup, without the secret parts of their URLs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use althing_base::config::{Config, DomainService, Host, KeyClass, key_class};

/// The flag of each service that a component can replace.
const SERVICES: [(DomainService, &str); 4] = [
    (DomainService::Rooms, "rooms.service"),
    (DomainService::Pubsub, "pubsub.service"),
    (DomainService::Upload, "upload.enabled"),
    (DomainService::Proxy, "proxy65.enabled"),
];

/// Replaces the part of a URL that may be a secret. The result is invalid, so no server starts with it.
pub const WITHHELD: &str = "/ (the rest of this URL is not in the backup)";

/// The default of each key that has one.
static DEFAULTS: LazyLock<BTreeMap<String, Value>> =
    LazyLock::new(|| values_of(&Config::default()).unwrap_or_default());

/// A default that a later release has changed. A backup omits the keys that were not set, so it must be read with the defaults of its time.
struct FormerDefault {
    key: &'static str,
    value: Value,
    /// The first edition of the defaults that has another value.
    changed_in: u32,
}

/// The edition of this release's defaults. Raise it with each release that adds to [`FORMER_DEFAULTS`]; 0.9.0 and earlier have edition 0.
const DEFAULTS_EDITION: u32 = 1;

/// Each change of a kept key's default, oldest first.
static FORMER_DEFAULTS: LazyLock<Vec<FormerDefault>> = LazyLock::new(|| {
    let until_0_10 = [
        ("commands.confirm", json!(false)),
        ("compatibility.api_room_defaults", json!(false)),
        ("federation.dialback", json!(true)),
        ("invitations.by_users", json!(true)),
        ("limits.account_bytes_per_second", json!(0)),
        ("limits.account_stanzas_per_second", json!(0)),
        ("offline.expiry_days", json!(30)),
        ("rooms.default_persistent", json!(false)),
        ("rooms.signal_members", json!(200_000)),
        ("sources.revocation_codes", json!([])),
        ("upload.expiry_days", json!(30)),
    ];
    until_0_10.into_iter().map(|(key, value)| FormerDefault { key, value, changed_in: 1 }).collect()
});

/// The part of a configuration that a backup records. Keys are written as `section.key`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The kept keys that were set.
    pub values: BTreeMap<String, Value>,
    /// The edition of the defaults that the other kept keys had.
    pub defaults_edition: u32,
    /// The names of the other keys that differ from their defaults.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub omitted: BTreeSet<String>,
    /// The flags of the services that a component has replaced. Without that component, they would come into effect.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<String>,
}

/// A key with different values in a backup and on the server that restores it.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The key.
    pub key: &'a str,
    /// Its value in the backup.
    pub recorded: &'a Value,
    /// Its value on the server. `None` if its release does not have the key.
    pub current: Option<&'a Value>,
}

impl Settings {
    /// The settings of `config`, without those from the store, which are among the rows. `None` if a path is not UTF-8.
    pub fn of(config: &Config) -> Option<Self> {
        let config = config.without_added();
        let mut settings = Settings { defaults_edition: DEFAULTS_EDITION, ..Settings::default() };

        for (key, mut value) in values_of(&config)? {
            let is_default = DEFAULTS.get(&key) == Some(&value);
            if !is_kept(&key) {
                if !is_default {
                    settings.omitted.insert(key);
                }
            } else if !is_default || config.explicit_keys.contains(&key) {
                withhold_urls(&mut value);
                settings.values.insert(key, value);
            }
        }

        for (service, flag) in SERVICES {
            let mut addresses =
                config.xmpp.domains.iter().map(|domain| config.service_address(service, domain));
            if addresses.any(|address| config.components.external.iter().any(|it| it.domain == address)) {
                settings.replaced.insert(flag.to_owned());
            }
        }
        Some(settings)
    }

    /// The recorded value of a kept key, or else the default that it had then. Null if it had neither.
    pub fn value(&self, key: &str) -> Option<&Value> {
        static NOT_SET: Value = Value::Null;

        let recorded = self.values.get(key).or_else(|| self.former_defaults().remove(key));
        recorded.or_else(|| DEFAULTS.get(key)).or_else(|| is_kept(key).then_some(&NOT_SET))
    }

    /// The keys that were left to defaults which have changed since, with their values at the time.
    pub fn former_defaults(&self) -> BTreeMap<&'static str, &'static Value> {
        let mut values = BTreeMap::new();
        for FormerDefault { key, value, changed_in } in FORMER_DEFAULTS.iter() {
            if self.defaults_edition < *changed_in && !self.values.contains_key(*key) {
                values.entry(*key).or_insert(value);
            }
        }
        values
    }

    /// The keys that have another value in `current`, sorted.
    pub fn differences<'a>(&'a self, current: &'a Settings) -> Vec<Difference<'a>> {
        let mut keys = BTreeSet::new();
        for settings in [self, current] {
            keys.extend(settings.values.keys().map(String::as_str));
            keys.extend(settings.former_defaults().into_keys().map(|key| -> &'a str { key }));
        }

        let compare =
            |key: &'a str| Some(Difference { key, recorded: self.value(key)?, current: current.value(key) });
        keys.into_iter().filter_map(compare).filter(|it| it.current != Some(it.recorded)).collect()
    }
}

/// Whether a recovery keeps the key `section.key`.
pub fn is_kept(key: &str) -> bool {
    key.split_once('.').is_some_and(|(section, name)| key_class(section, name) == Some(KeyClass::Kept))
}

/// All keys that are set, with their values.
fn values_of(config: &Config) -> Option<BTreeMap<String, Value>> {
    let mut sections = serde_json::to_value(config).ok()?;
    remove_nulls(&mut sections);
    let mut values = BTreeMap::new();
    for (section, keys) in sections.as_object_mut()? {
        for (name, value) in keys.as_object_mut()? {
            values.insert(format!("{section}.{name}"), value.take());
        }
    }
    Some(values)
}

/// TOML has no null.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Cuts the URLs in a list of tables after their host if they may contain a token. A valid configuration has no password before the host.
fn withhold_urls(tables: &mut Value) {
    let tables = tables.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut);
    for (name, value) in tables.flatten() {
        let Value::String(url) = value else { continue };
        let host_start = url.find("://").map_or(0, |at| at + "://".len());
        let Some(host_length) = url[host_start..].find(['/', '?', '#']) else { continue };
        let (origin, rest) = url.split_at(host_start + host_length);
        let may_be_secret = match name.as_str() {
            // Providers publish these paths.
            "keys_url" | "discovery_url" => rest.contains(['?', '#']),
            name => (name == "url" || name.ends_with("_url")) && rest != "/",
        };
        if may_be_secret {
            *url = format!("{origin}{WITHHELD}");
        }
    }
}

/// The entries of `xmpp.hosts` that `config` needs, as TOML. Without them, a restore would end an isolation, make rooms or pubsub nodes
/// unreachable, or delete archived messages early.
pub fn missing_hosts(recorded: &[Host], config: &Config) -> Vec<String> {
    let config = config.without_added();
    let mut entries = Vec::new();
    for host in recorded {
        let domain = host.domain.as_str();
        let mut keys = Vec::new();
        if host.isolated == Some(true) && !config.is_isolated(domain) {
            keys.push("isolated = true".to_owned());
        }
        let services =
            [("rooms", DomainService::Rooms, &host.rooms), ("pubsub", DomainService::Pubsub, &host.pubsub)];
        for (key, service, address) in services {
            if let Some(address) = address
                && *address != config.service_address(service, domain)
            {
                keys.push(format!("{key} = \"{address}\""));
            }
        }
        let limit = config.retention_days(domain);
        if let Some(days) = host.retention_days
            && limit != 0
            && (days == 0 || days > limit)
        {
            keys.push(format!("retention_days = {days}"));
        }

        if !keys.is_empty() {
            entries.push(format!("{{ domain = \"{domain}\", {} }}", keys.join(", ")));
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use althing_base::config::{External, SECTIONS};

    use super::*;

    /// Promise 30.
    #[test]
    fn each_key_is_kept_or_belongs_to_the_machine_or_is_a_secret() {
        for section in SECTIONS {
            for key in section.keys {
                let name = format!("{}.{}", section.name, key.name);
                assert!(key_class(section.name, key.name).is_some(), "{name} has no class");
                assert!(
                    !is_kept(&name) || Settings::default().value(&name).is_some(),
                    "{name} cannot be compared"
                );
            }
        }
    }

    #[test]
    fn no_secret_is_recorded() {
        let mut config = Config::default();
        let secret = Some("hush".to_owned().into());
        config.components.external =
            vec![External { domain: "conference.localhost".to_owned(), secret, ..External::default() }];
        config.upload.bucket_key_id = Some("hush".to_owned());
        config.sources.http =
            serde_json::from_value(json!([{"domain": "a", "url": "https://a.test:8443/hush"}])).unwrap();
        let issuer = json!({
            "domain": "a", "issuer": "https://a.test/realm", "audience": "chat",
            "keys_url": "https://a.test?key=hush", "discovery_url": "https://a.test/openid",
        });
        config.sources.jwt = serde_json::from_value(json!([issuer])).unwrap();
        let rule = json!({"name": "scan", "action": "ask", "url": "https://a.test/scan?token=hush"});
        config.filters.rules = serde_json::from_value(json!([rule])).unwrap();

        let settings = Settings::of(&config).unwrap();
        let text = serde_json::to_string(&settings).unwrap();
        assert!(!text.contains("hush") && !text.contains("null"), "{text}");
        assert_eq!(settings.values["sources.http"][0]["url"], format!("https://a.test:8443{WITHHELD}"));
        assert_eq!(settings.values["sources.jwt"][0]["discovery_url"], "https://a.test/openid");
        assert_eq!(Vec::from_iter(settings.omitted), ["components.external", "upload.bucket_key_id"]);
        assert_eq!(Vec::from_iter(settings.replaced), ["rooms.service"]);
    }

    #[test]
    fn a_default_on_either_side_is_compared_too() {
        let mut old = Config::default();
        old.registration.removal = false;
        old.node.name = "old".to_owned();
        let mut new = Config::default();
        new.search.enabled = true;
        let [old, new] = [old, new].map(|config| Settings::of(&config).unwrap());
        let [off, on] = [false, true].map(Value::Bool);
        let loosened = |key: &'static str| Difference { key, recorded: &off, current: Some(&on) };
        assert_eq!(old.differences(&new), [loosened("registration.removal"), loosened("search.enabled")]);
        assert!(old.differences(&old).is_empty());
    }

    #[test]
    fn a_key_that_is_set_to_its_default_is_recorded() {
        let mut config = Config::default();
        config.explicit_keys.insert("search.enabled".to_owned());

        let settings = Settings::of(&config).unwrap();

        assert_eq!(json!(settings.values), json!({"search.enabled": false}));
        assert!(settings.former_defaults().is_empty());
    }

    #[test]
    fn an_older_backup_has_the_defaults_of_its_release() {
        let older: Settings = serde_json::from_value(json!({"values": {"commands.confirm": true}})).unwrap();
        let current = Settings::of(&Config::default()).unwrap();

        assert_eq!(older.value("invitations.by_users"), Some(&json!(true)));
        let changed: Vec<&str> =
            older.differences(&current).iter().map(|difference| difference.key).collect();
        assert!(changed.contains(&"invitations.by_users") && !changed.contains(&"commands.confirm"));
        assert_eq!(changed, Vec::from_iter(older.former_defaults().into_keys()));
    }

    #[test]
    fn only_settings_whose_loss_does_harm_are_missing() {
        let mut config = Config::default();
        config.xmpp.domains = vec!["a.test".to_owned()];
        let plain = Host { domain: "a.test".to_owned(), ..Host::default() };
        let harmless = Host { isolated: Some(false), retention_days: Some(1), ..plain.clone() };
        assert!(missing_hosts(&[harmless], &config).is_empty());
        let rooms = Some("groups.test".to_owned());
        let recorded = vec![Host { isolated: Some(true), rooms, retention_days: Some(0), ..plain }];
        assert_eq!(
            missing_hosts(&recorded, &config),
            [r#"{ domain = "a.test", isolated = true, rooms = "groups.test", retention_days = 0 }"#]
        );
        config.xmpp.hosts.clone_from(&recorded);
        assert!(missing_hosts(&recorded, &config).is_empty());
    }
}
