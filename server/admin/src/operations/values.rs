//! Values that the inputs and outputs of several operations have.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use althing_services::values::{Limit, Password, Time, payload_of};

use super::Error;

/// Maximum length of the name of a key or a webhook.
pub(super) const MAX_NAME_BYTES: usize = 64;

/// Checks the name of a key or a webhook, which is a part of paths and of the log.
pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_word = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_word || name.len() > MAX_NAME_BYTES {
        return Err(Error::invalid(format!(
            "a name may have up to {MAX_NAME_BYTES} letters, digits, '-', '_' and '.', and must begin with a \
             letter or digit"
        )));
    }
    Ok(())
}

/// Refuses a text that clients could not get as it is (XML 1.0 §2.2).
pub(crate) fn check_text(text: &str) -> Result<(), Error> {
    let is_forbidden = |c: &char| *c < ' ' && !"\t\n\r".contains(*c) || matches!(c, '\u{fffe}' | '\u{ffff}');
    match text.chars().find(is_forbidden) {
        Some(c) => Err(Error::invalid(format!("XML cannot carry the character U+{:04X}", u32::from(c)))),
        None => Ok(()),
    }
}

/// A page of results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    /// The items. A page may be short or empty even if more follow.
    pub items: Vec<T>,
    /// The value of `after` for the next page. Null on the last page.
    pub next: Option<String>,
}

/// The result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// False if nothing needed to change.
    pub changed: bool,
}

/// The progress of a long-running operation. Repeat the request to poll it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// The step that the operation is waiting for. Null when it is complete.
    pub waiting_for: Option<String>,
}
