//! Section `[restore]`: a server that replaces a lost one.
//!
//! Other programs build [`Config`] as a literal, so it cannot gain a field. The section is kept inside its opaque field `added`.

use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

use super::section::section;
use super::{AddedDomains, Config};

section! {
    /// A new server that is started in order to restore a backup into it.
    Restore = "restore" {
        /// Whether to close all connections until `althing restore` has finished, so that reconnecting clients are not told that
        /// their passwords are wrong. It can stay set afterwards.
        wait: bool = false;
    }
}

impl Config {
    /// Section `[restore]`.
    #[doc(hidden)]
    #[must_use]
    pub fn restore(&self) -> &Restore {
        &self.added.restore
    }
}

pub(super) fn serialize<S: Serializer>(added: &AddedDomains, serializer: S) -> Result<S::Ok, S::Error> {
    added.restore.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<AddedDomains, D::Error> {
    Restore::deserialize(deserializer).map(AddedDomains::empty)
}
