//! The plug-ins that come with the server. Installing one copies its source, so an upgrade does not change it.

use althing_engine::core::context::NodeContext;

use crate::registry;
pub use crate::registry::TEAM_MODE;

macro_rules! bundled {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../bundled/", $name, ".js")))),*]
    };
}

/// Their names and sources.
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

/// The bundled plug-in that the installed plug-in `name` probably comes from. The origin is not stored, and the source may be of an
/// earlier release, so this compares the descriptions in the manifests, and then the names.
pub fn origin_of(node: &NodeContext, name: &str) -> Option<&'static str> {
    let installed = registry::installed(node);
    let plugin = installed.0.iter().find(|plugin| plugin.head.name == name)?;
    let line = format!("\n  description: {:?},", plugin.description.summary()?);
    let described = ALL.iter().find(|(_, source)| source.contains(&line));
    described.or_else(|| ALL.iter().find(|(own, _)| *own == name)).map(|(own, _)| *own)
}
