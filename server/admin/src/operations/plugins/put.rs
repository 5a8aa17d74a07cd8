//! Installs or updates a plug-in.

use std::collections::BTreeMap;

use althing_plugins::api::unknown;
use althing_plugins::{Candidate, bundled, inspect};
use althing_storage::{MAX_PLUGINS, PluginHead, PluginSecrets, PluginVersion};

use super::{Content, PluginStatus, all, commit, list, random, subscribe};
use crate::operations::prelude::*;
use crate::operations::scopes;
use crate::operations::values::check_name;

/// Install or update a plug-in
///
/// Returns when all live nodes run it. A plug-in with a mistake is refused, and its old version keeps running. An update keeps
/// whatever the request omits, and a request that changes nothing adds no version. The plug-in's event types are enabled
/// automatically.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutPlugin {
    /// Its name: up to 64 letters, digits, `-`, `_` and `.`, beginning with a letter or digit.
    pub name: String,
    /// The JavaScript module, of up to 1 MiB.
    pub source: Option<String>,
    /// The name of a bundled plug-in, instead of `source`.
    pub bundled: Option<String>,
    /// The settings to change. Null removes a setting.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
    /// Secret settings. They are never shown again, and backups omit them.
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    /// Whether to remove the settings and secrets that this request omits.
    #[serde(default)]
    pub reset_settings: bool,
    /// The domains that the plug-in is limited to. An empty list means all.
    pub domains: Option<Vec<String>>,
    /// Existing accounts to hand to the plug-in's bots. They lose their password, sessions and undelivered messages, and the plug-in
    /// can read their archives.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopt: Vec<String>,
}

impl Operation for PutPlugin {
    type Output = PluginStatus;

    const SPEC: Spec = Spec::put("put_plugin", "/v1/plugins/{name}", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"name": "welcome", "bundled": "welcome", "settings": {"text": "Welcome!"}}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginStatus, Error> {
        check_name(&self.name)?;
        call.name_target(&self.name);
        call.set_changes(&[
            ("code", self.source.is_some() || self.bundled.is_some()),
            ("settings", !self.settings.is_empty() || self.reset_settings),
            ("secrets", !self.secrets.is_empty()),
            ("domains", self.domains.is_some()),
        ]);

        let heads = all(call).await?;
        let Some(before) = heads.iter().find(|head| head.name == self.name) else {
            if heads.len() >= MAX_PLUGINS {
                return Err(Error::new(
                    ErrorKind::Full,
                    format!("a server can have at most {MAX_PLUGINS} plug-ins"),
                ));
            }

            let content = self.content(call, None).await?;
            let id = u64::from_be_bytes(random(call)?);
            subscribe(call, id, None, &content).await?;
            let head = PluginHead {
                id,
                name: self.name.clone(),
                revision: 0,
                is_enabled: true,
                version: 1,
                previous: None,
            };
            let status = commit(call, None, head, &content).await?;
            tracing::info!(plugin = self.name, "plug-in installed by {}", call.caller.role);
            return Ok(status);
        };

        let current = Content::read(call, before, before.version).await?;
        let content = self.content(call, Some(&current)).await?;
        subscribe(call, before.id, Some(&current), &content).await?;
        let installed = current.version.installed;
        if (PluginVersion { installed, ..content.version.clone() }) == current.version
            && content.secrets == current.secrets
        {
            Box::pin(content.check_bots(call, before, Some(&current)).await?.apply()).await?;
            return list::status(call, before.clone()).await;
        }

        let version = before.version.max(before.previous.unwrap_or(0)) + 1;
        let head = PluginHead { version, previous: Some(before.version), ..before.clone() };
        let status = commit(call, Some(before), head, &content).await?;
        tracing::info!(plugin = self.name, "plug-in updated by {}", call.caller.role);
        Ok(status)
    }
}

impl PutPlugin {
    fn source<'a>(&'a self, current: Option<&'a Content>) -> Result<&'a str, Error> {
        match (&self.source, &self.bundled, current) {
            (Some(_), Some(_), _) => Err(Error::invalid("give either source or bundled")),
            (Some(source), None, _) => Ok(althing_proto::text::strip_mark(source)),
            (None, Some(name), _) => {
                let found = bundled::ALL.iter().find(|(own, _)| own == name).map(|(_, source)| *source);
                found.ok_or_else(|| {
                    Error::not_found(unknown(
                        "bundled plug-in",
                        name,
                        bundled::ALL.iter().map(|(own, _)| *own),
                    ))
                })
            }
            (None, None, Some(current)) => Ok(&current.version.source),
            (None, None, None) => {
                Err(Error::not_found(format!("no plug-in is named {}: add it first", self.name)))
            }
        }
    }

    /// The version that this request makes of `current`.
    async fn content(&self, call: &Call<'_>, current: Option<&Content>) -> Result<Content, Error> {
        let source = self.source(current)?;
        let kept = if self.reset_settings { None } else { current };
        let (mut settings, mut secrets) =
            kept.map(|it| (it.version.settings.clone(), it.secrets.0.clone())).unwrap_or_default();
        for (name, value) in &self.settings {
            // A setting that was secret stays so.
            let was_secret = current.is_some_and(|current| current.version.secret_names.contains(name));
            let values = if was_secret { &mut secrets } else { &mut settings };
            match value {
                Some(value) => values.insert(name.clone(), value.clone()),
                None => values.remove(name),
            };
        }
        secrets.extend(self.secrets.clone());
        settings.retain(|name, _| !secrets.contains_key(name));

        let mut missing = kept.map(Content::missing_secrets).unwrap_or_default();
        missing.retain(|name| !secrets.contains_key(name) && !self.settings.contains_key(name));
        if !missing.is_empty() {
            let options = String::from_iter(missing.iter().map(|name| format!(" --secret {name}=VALUE")));
            return Err(Error::invalid(format!("backups omit secret settings: add{options}")));
        }

        let domains = match &self.domains {
            Some(domains) => domains
                .iter()
                .map(|domain| Ok(call.domain(domain)?.as_str().to_owned()))
                .collect::<Result<_, Error>>()?,
            None => current.map(|current| current.version.domains.clone()).unwrap_or_default(),
        };
        let candidate =
            Candidate { name: &self.name, source, settings: &settings, secrets: &secrets, domains: &domains };
        let mut description = Box::pin(inspect(call.node, candidate)).await.map_err(Error::invalid)?;
        let scopes = scopes::known(description.scopes());
        scopes::check_bases(&scopes)?;
        description.withheld_scopes = match current {
            // Its author may not have known the split scopes. The bundled plug-ins are written for this release.
            Some(current) if current.version.source == source && self.bundled.is_none() => {
                current.description.withheld_scopes.clone()
            }
            _ => scopes::omitted(&scopes).map(|scope| scope.name().to_owned()).collect(),
        };

        let mut given = self
            .settings
            .iter()
            .filter(|(_, value)| value.is_some())
            .map(|(name, _)| name)
            .chain(self.secrets.keys());
        given.try_for_each(|name| description.check_setting(name)).map_err(Error::invalid)?;
        secrets.extend(
            settings
                .iter()
                .filter(|(name, _)| description.is_secret(name))
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        // A new version may have dropped some settings.
        secrets.retain(|name, _| description.check_setting(name).is_ok());
        settings.retain(|name, _| description.check_setting(name).is_ok() && !secrets.contains_key(name));

        let version = PluginVersion {
            source: source.to_owned(),
            description: serde_json::to_string(&description)
                .map_err(|error| Error::new(ErrorKind::Internal, error))?,
            settings,
            secret_names: secrets.keys().cloned().collect(),
            domains,
            installed: call.node.now(),
        };
        let adopted = self.adopt.iter().map(|user| call.account(user)).collect::<Result<_, Error>>()?;
        Ok(Content { version, secrets: PluginSecrets(secrets), description, adopted })
    }
}
