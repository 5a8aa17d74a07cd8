//! The notification setting of a bookmark (XEP-0492), as the API writes it.

use althing_modules::pubsub::notify_setting::Setting;

use crate::operations::prelude::*;

/// Which messages of a room alert a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Notify {
    /// Every message.
    Always,
    /// Mentions and replies.
    OnMention,
    /// None.
    Never,
}

impl Notify {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        Setting::from(self).name()
    }
}

impl From<Notify> for Setting {
    fn from(notify: Notify) -> Self {
        match notify {
            Notify::Always => Setting::Always,
            Notify::OnMention => Setting::OnMention,
            Notify::Never => Setting::Never,
        }
    }
}

impl From<Setting> for Notify {
    fn from(setting: Setting) -> Self {
        match setting {
            Setting::Always => Notify::Always,
            Setting::OnMention => Notify::OnMention,
            Setting::Never => Notify::Never,
        }
    }
}
