//! PURE: the order of conversations, and the cursor of their pages.

use std::fmt;
use std::str::FromStr;

use althing_proto::time::Timestamp;

/// The place of a conversation in the list. The greatest is the first. Its text is the cursor of pages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub(super) time: Timestamp,
    pub(super) with: String,
}

/// The error for a text that is not a [`Position`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid conversation cursor")]
pub struct NoPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.time.as_millis(), self.with)
    }
}

impl FromStr for Position {
    type Err = NoPosition;

    fn from_str(text: &str) -> Result<Self, NoPosition> {
        let (millis, with) = text.split_once('-').ok_or(NoPosition)?;
        let time = Timestamp::from_millis(millis.parse().map_err(|_| NoPosition)?);
        Ok(Position { time, with: with.to_owned() })
    }
}
