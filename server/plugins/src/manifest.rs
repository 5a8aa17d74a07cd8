//! PURE: the manifest of a plug-in, and the description that is stored with its source. A fuzz target includes this file.

use std::collections::BTreeMap;

use hyper::Uri;
use serde::{Deserialize, Serialize};

use althing_base::config::origin::origin_of;
use althing_modules::reserved::addresses_in;
use althing_proto::jid::BareJid;
use althing_storage::EventKinds;

use crate::api::{Catalog, unknown};
use crate::handler::Handler;

/// The version of the interface. It changes only if a plug-in would break.
const API_VERSION: u32 = 1;

/// The export `manifest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    api: u32,
    description: Option<String>,
    #[serde(default)]
    pub(crate) scopes: Vec<String>,
    /// The origins that `fetch` may reach.
    #[serde(default)]
    http: Vec<String>,
    #[serde(default)]
    pub(crate) outage: Outage,
    /// `None` accepts any setting.
    settings: Option<BTreeMap<String, Setting>>,
}

/// The policy for a stanza or an action whose hook has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outage {
    /// It continues unchecked.
    Pass,
    /// It is refused with a temporary error.
    #[default]
    Refuse,
}

/// A setting that the manifest declares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Setting {
    description: Option<String>,
    /// Without one, the operator must set it.
    default: Option<String>,
    #[serde(default)]
    secret: bool,
    /// Whether it is a URL whose origin `fetch` may reach.
    #[serde(default)]
    http: bool,
}

/// A mistake in a manifest.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ManifestError {
    /// The text in the source that is wrong.
    near: String,
    message: String,
}

impl ManifestError {
    /// The error with its place in `source`.
    pub(crate) fn locate(&self, file: &str, source: &str) -> String {
        let start = source.lines().position(|line| line.contains("const manifest")).unwrap_or(0);
        let offset = source.lines().skip(start).position(|line| line.contains(&self.near)).unwrap_or(0);
        format!("manifest: {} (at {file}:{})", self.message, start + offset + 1)
    }
}

impl Manifest {
    pub(crate) fn parse(json: &str, catalog: &Catalog) -> Result<Self, ManifestError> {
        let wrong = |near: &str, message: String| ManifestError { near: near.to_owned(), message };
        let value: serde_json::Value =
            serde_json::from_str(json).map_err(|error| wrong("", error.to_string()))?;
        let manifest: Manifest = serde_path_to_error::deserialize(value).map_err(|error| {
            let path = error.path().to_string();
            wrong(
                path.rsplit('.').next().and_then(|last| last.split('[').next()).unwrap_or_default(),
                error.to_string(),
            )
        })?;

        if manifest.api != API_VERSION {
            return Err(wrong("api", format!("this server supports only api: {API_VERSION}")));
        }
        if let Some(scope) = manifest.scopes.iter().find(|scope| !catalog.scopes.contains(&scope.as_str())) {
            return Err(wrong(scope, unknown("scope", scope, catalog.scopes.iter().copied())));
        }

        let is_origin = |text: &str| {
            text.parse::<Uri>()
                .is_ok_and(|url| origin_of(&url).is_some() && url.path() == "/" && url.query().is_none())
        };
        match manifest.http.iter().find(|text| !is_origin(text)) {
            Some(text) => {
                Err(wrong(text, format!("{text:?} is not an origin such as \"https://app.example.org\"")))
            }
            None => Ok(manifest),
        }
    }

    /// The values of `plugin.settings`: the given ones that the manifest accepts, and the defaults.
    pub(crate) fn resolve(
        &self,
        given: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, String> {
        let Some(declared) = &self.settings else { return Ok(given.clone()) };
        let resolve = |(name, setting): (&String, &Setting)| {
            let Some(value) = given.get(name).or(setting.default.as_ref()) else {
                let about =
                    setting.description.as_ref().map(|about| format!(" ({about})")).unwrap_or_default();
                let option = if setting.secret { "--secret" } else { "--set" };
                return Err(format!("the setting {name}{about} is required: add {option} {name}=VALUE"));
            };
            if setting.http && !value.is_empty() && parse_origin(value).is_none() {
                return Err(format!("the setting {name} must be a URL such as https://app.example.org/hook"));
            }
            Ok((name.clone(), value.clone()))
        };
        declared.iter().map(resolve).collect()
    }

    /// The origins that `fetch` may reach with these settings.
    pub(crate) fn origins(&self, given: &BTreeMap<String, String>) -> Vec<String> {
        let declared = self.settings.iter().flatten().filter(|(_, setting)| setting.http);
        let urls = declared.filter_map(|(name, setting)| given.get(name).or(setting.default.as_ref()));
        self.http.iter().chain(urls).filter_map(|url| parse_origin(url)).collect()
    }

    /// The accounts and rooms that these settings name, or the defaults of the others.
    pub(crate) fn addresses(&self, given: &BTreeMap<String, String>) -> Vec<BareJid> {
        let unset = self.settings.iter().flatten().filter(|(name, _)| !given.contains_key(*name));
        let defaults = unset.filter_map(|(_, setting)| setting.default.as_ref());
        given.values().chain(defaults).flat_map(|value| addresses_in(value)).collect()
    }
}

fn parse_origin(url: &str) -> Option<String> {
    origin_of(&url.parse().ok()?)
}

/// The declarations and handlers of a plug-in's version. It is stored as JSON, so fields are never renamed or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub(crate) manifest: Manifest,
    /// In the order of their registration.
    pub(crate) handlers: Vec<Handler>,
    /// The scopes that were split from one in the manifest before this source was installed, and that it does not ask for. The
    /// plug-in keeps those that were split later. This is not a part of [`Manifest`], where earlier releases reject unknown fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld_scopes: Vec<String>,
}

impl Description {
    /// The plug-in's own description.
    pub fn summary(&self) -> Option<&str> {
        self.manifest.description.as_deref()
    }

    /// The scopes of its API key.
    pub fn scopes(&self) -> &[String] {
        &self.manifest.scopes
    }

    /// The origins in its manifest.
    pub fn origins(&self) -> &[String] {
        &self.manifest.http
    }

    /// The policy for a hook that fails.
    pub fn outage(&self) -> Outage {
        self.manifest.outage
    }

    /// Whether stanzas or actions are refused while the plug-in cannot run.
    pub fn refuses_in_outage(&self) -> bool {
        self.outage() == Outage::Refuse && self.handlers.iter().any(Handler::is_hook)
    }

    /// Its handlers for an operator, such as `before message`.
    pub fn labels(&self) -> Vec<String> {
        self.handlers.iter().map(Handler::to_string).collect()
    }

    /// The event types that it handles.
    pub fn event_kinds(&self) -> EventKinds {
        self.handlers.iter().map(Handler::event_kinds).fold(EventKinds::default(), EventKinds::with)
    }

    /// Whether the manifest declares this setting as secret.
    pub fn is_secret(&self, name: &str) -> bool {
        self.manifest.settings.as_ref().and_then(|declared| declared.get(name)).is_some_and(|it| it.secret)
    }

    /// Checks that the manifest accepts a setting.
    ///
    /// # Errors
    /// The text for the operator.
    pub fn check_setting(&self, name: &str) -> Result<(), String> {
        match &self.manifest.settings {
            Some(declared) if !declared.contains_key(name) => {
                Err(unknown("setting", name, declared.keys().map(String::as_str)))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn origins_are_compared_without_case_or_default_ports() {
        for (url, origin) in [
            ("https://App.example:443/a?b", Some("https://app.example")),
            ("http://[::1]:8080", Some("http://[::1]:8080")),
            ("https://app.example@evil.example", None),
            ("https://user@app.example:443", None),
            ("https://app.example:99999", None),
            ("https://*.example", None),
            ("http://[::1]app.example:8080", None),
            ("https://app.example:443@app.example", None),
            ("ftp://app.example", None),
            ("app.example", None),
        ] {
            assert_eq!(parse_origin(url).as_deref(), origin, "{url}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(69), ..ProptestConfig::default() })]
        #[test]
        fn no_suffix_turns_another_host_into_an_allowed_origin(rest in "[a-z0-9.:@/?#%\\\\]{0,12}") {
            let url = format!("https://app.example{rest}");
            if parse_origin(&url).as_deref() == Some("https://app.example") {
                let url: Uri = url.parse().unwrap();
                prop_assert_eq!((url.host(), url.port_u16().unwrap_or(443)), (Some("app.example"), 443));
            }
        }
    }
}
