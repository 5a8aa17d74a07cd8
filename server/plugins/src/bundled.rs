//! The plug-ins that come with the server. Installing one copies its source, so an upgrade does not change it.

use althing_engine::core::context::NodeContext;
use althing_modules::mode::TeamDomains;

use crate::handler::Handler;
use crate::registry::{self, PluginSet};

macro_rules! bundled {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../bundled/", $name, ".js")))),*]
    };
}

/// Their names and sources.
#[doc(hidden)]
pub const ALL: &[(&str, &str)] = bundled!(
    "apns",
    "approval",
    "assistant",
    "default-rooms",
    "fcm",
    "github",
    "quarantine",
    "restapi",
    "scim",
    "slack-webhook",
    "team-mode",
    "welcome"
);

/// The name of the plug-in that puts its domains into team mode.
#[doc(hidden)]
pub const TEAM_MODE: &str = "team-mode";

/// The domains for which [`TEAM_MODE`] is enabled.
pub(crate) fn team_domains(plugins: &PluginSet) -> TeamDomains {
    // An operator's own plug-in may have had this name before the bundled one existed.
    let hooks_omemo = |handler: &Handler| matches!(handler, Handler::Stanza(interest) if interest.namespace.as_deref() == Some("urn:xmpp:omemo:2"));
    let found = plugins
        .enabled()
        .find(|plugin| plugin.head.name == TEAM_MODE && plugin.description.handlers.iter().any(hooks_omemo));
    match found {
        None => TeamDomains::None,
        Some(plugin) if plugin.domains.is_empty() => TeamDomains::All,
        Some(plugin) => TeamDomains::Only(plugin.domains.clone()),
    }
}

/// The bundled plug-in that the installed plug-in `name` probably comes from. The origin is not stored, and the source may be of an
/// earlier release, so this compares the descriptions in the manifests, and then the names.
#[must_use]
#[doc(hidden)]
pub fn origin_of(node: &NodeContext, name: &str) -> Option<&'static str> {
    let installed = registry::installed(node);
    let plugin = installed.0.iter().find(|plugin| plugin.head.name == name)?;
    let line = format!("\n  description: {:?},", plugin.description.summary()?);
    let described = ALL.iter().find(|(_, source)| source.contains(&line));
    described.or_else(|| ALL.iter().find(|(own, _)| *own == name)).map(|(own, _)| *own)
}
