//! Reads and changes the settings in which a domain differs from the rest of the server.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use althing_base::config::{Config, EffectiveSettings, OwnSettings, SettingError};
use althing_engine::core::context::NodeContext;
use althing_services::domains;
use althing_storage::ChangeDomainSettings;

use crate::operations::prelude::*;

/// Get the settings of a domain
///
/// Returns each setting in which a domain can differ from the rest of the server, with the value that applies.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetDomainSettings {
    /// A configured or added domain.
    pub domain: String,
}

/// Change the settings of a domain
///
/// All nodes apply the change without a restart. Omitted settings keep their values. A key that is limited to domains cannot do this.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutDomainSettings {
    /// A configured or added domain.
    pub domain: String,
    /// Whether anyone can register an account; replaces `registration.enabled`.
    pub registration: Option<bool>,
    /// Whether invitations can be created and used; replaces `invitations.enabled`.
    pub invitations: Option<bool>,
    /// Who can create rooms, `users` or `admins`; replaces `rooms.creators`.
    pub room_creators: Option<String>,
    /// Maximum size of a file that its users upload, in bytes; replaces `upload.max_file_bytes`.
    pub upload_max_file_bytes: Option<u64>,
    /// Upload quota of each user in bytes, 0 for no limit; replaces `upload.max_bytes_per_user`.
    pub upload_max_bytes_per_user: Option<u64>,
    /// Whether its users and rooms have message archives; replaces `archive.enabled`.
    pub archive: Option<bool>,
    /// Maximum number of accounts, 0 for no limit.
    pub max_accounts: Option<u64>,
    /// Whether it communicates with remote servers. This also requires `federation.enabled`.
    pub federation: Option<bool>,
    /// The names of the settings that revert to the server's value.
    #[serde(default)]
    pub reset: Vec<String>,
}

/// The settings of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainSettings {
    /// The domain.
    pub domain: String,
    /// All its settings.
    pub settings: Vec<DomainSetting>,
}

/// One setting of a domain. Its values are text, as on the command line, such as `true` or `50`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainSetting {
    /// Its name.
    pub name: String,
    /// The value that applies.
    pub value: String,
    /// The value that is set for the domain. Null if it has none.
    pub own_value: Option<String>,
    /// The value for domains without one of their own.
    pub server_value: String,
}

/// The result of changing the settings of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainSettingsChange {
    /// False if nothing needed to change.
    pub changed: bool,
    /// All settings as they are now.
    pub settings: Vec<DomainSetting>,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

impl Operation for GetDomainSettings {
    type Output = DomainSettings;

    const SPEC: Spec = Spec::get("get_domain_settings", "/v1/domains/{domain}/settings", Scope::ServerRead)
        .example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<DomainSettings, Error> {
        let domain = call.domain(&self.domain)?.as_str().to_owned();
        Ok(DomainSettings { settings: read(call.node, &domain).await?, domain })
    }
}

impl Operation for PutDomainSettings {
    type Output = DomainSettingsChange;

    const SPEC: Spec = Spec::put("put_domain_settings", "/v1/domains/{domain}/settings", Scope::All).example(
        r#"{"domain": "example.org", "registration": false, "max_accounts": 50, "reset": ["archive"]}"#,
    );

    async fn run(self, call: &Call<'_>) -> Result<DomainSettingsChange, Error> {
        let node = call.node;
        let domain = call.domain(&self.domain)?.as_str().to_owned();
        let values = self.into_values()?;
        for (name, value) in &values {
            call.name_change(format_args!("{name}={}", value.as_deref().unwrap_or("default")));
        }
        let changed = node.storage.run(ChangeDomainSettings { domain: domain.clone(), values }).await?;
        if changed {
            tracing::info!(domain, "domain settings changed by {}", call.caller.role);
        }
        let unanswered = domains::reload_everywhere(node).await;
        Ok(DomainSettingsChange { changed, settings: read(node, &domain).await?, unanswered })
    }
}

impl PutDomainSettings {
    /// The request for values that are given as text.
    ///
    /// # Errors
    /// A name or a value is not valid.
    pub fn from_text(domain: &str, values: &OwnSettings, reset: Vec<String>) -> Result<Self, Error> {
        let mut fields = Map::new();
        for (name, text) in values {
            EffectiveSettings::check(name, text).map_err(Error::invalid)?;
            let typed =
                text.parse::<bool>().map(Value::from).or_else(|_| text.parse::<u64>().map(Value::from));
            fields.insert(name.clone(), typed.unwrap_or_else(|_| Value::from(text.as_str())));
        }
        fields.insert("domain".to_owned(), Value::from(domain));
        fields.insert("reset".to_owned(), Value::from(reset));
        serde_json::from_value(Value::Object(fields)).map_err(Error::invalid)
    }

    /// The checked values as they are stored. `None` resets a setting.
    fn into_values(self) -> Result<BTreeMap<String, Option<String>>, Error> {
        let fields = serde_json::to_value(&self).map_err(Error::invalid)?;
        let mut values = BTreeMap::new();
        for name in EffectiveSettings::NAMES {
            let text = match &fields[name] {
                Value::Null => continue,
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            EffectiveSettings::check(name, &text).map_err(Error::invalid)?;
            values.insert(name.to_owned(), Some(text));
        }
        for name in self.reset {
            if !EffectiveSettings::NAMES.contains(&name.as_str()) {
                return Err(Error::invalid(SettingError::Unknown(name)));
            }
            if values.insert(name.clone(), None).flatten().is_some() {
                return Err(Error::invalid(format!("give {name} a value or reset it, not both")));
            }
        }
        Ok(values)
    }
}

/// Reads the store, because this node may not have applied the latest change yet.
async fn read(node: &NodeContext, domain: &str) -> Result<Vec<DomainSetting>, Error> {
    let stored = domains::read_settings(&node.storage).await?;
    let config = Config::clone(&node.config()).with_stored_settings(stored);
    let own = config.stored_settings().get(domain);
    let values = config.settings_of(domain).texts().into_iter().zip(config.server_settings().texts());
    let settings = EffectiveSettings::NAMES.into_iter().zip(values).map(|(name, (value, server_value))| {
        let own_value = own.and_then(|own| own.get(name)).cloned();
        DomainSetting { name: name.to_owned(), value, own_value, server_value }
    });
    Ok(settings.collect())
}
