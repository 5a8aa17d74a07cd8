//! The plug-ins that come with the server. Installing one copies its source, so an upgrade does not change it.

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
    "scim",
    "slack-webhook",
    "welcome"
);
