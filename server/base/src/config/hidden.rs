//! A text of the configuration that nobody may see: secrets and passwords.

use std::fmt;
use std::path::Path;

use super::read_secret;
use super::section::{Described, Kind};
use anyhow::Context as _;
use serde::{Deserialize, Serialize, Serializer};

/// A secret in a configuration: it is read, and shown nowhere.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Hidden(String);

impl Hidden {
    /// The secret itself: for what it is needed for, never for a log.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// The secret as it stands in the configuration, or what is in `file`, without the spaces around it. `None` where
    /// neither is given.
    ///
    /// # Errors
    /// The file cannot be read, or is empty.
    pub fn read(given: Option<&Hidden>, file: Option<&Path>) -> anyhow::Result<Option<Hidden>> {
        match (given, file) {
            (Some(secret), _) => Ok(Some(secret.clone())),
            (None, Some(file)) => {
                let secret =
                    read_secret(file).with_context(|| format!("{} cannot be read", file.display()))?;
                if secret.contains(['\r', '\n']) {
                    tracing::warn!(
                        path = %file.display(),
                        "secret file has several lines, and all are part of the secret: remove any comments"
                    );
                }
                Ok(Some(Hidden(secret)))
            }
            (None, None) => Ok(None),
        }
    }
}

impl Described for Hidden {
    const KIND: Kind = Kind::Text;
}

impl From<String> for Hidden {
    fn from(secret: String) -> Self {
        Hidden(secret)
    }
}

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(..)")
    }
}

impl Serialize for Hidden {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("(not shown)")
    }
}
