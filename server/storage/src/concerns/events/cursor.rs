//! PURE: a place in the event log, and its text in the API.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The place after the event with a number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCursor {
    /// See [`EventLog::epoch`](crate::EventLog::epoch).
    pub epoch: u64,
    /// The number; 0 before the first event.
    pub number: u64,
}

impl fmt::Display for EventCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.epoch, self.number)
    }
}

/// A text is not an [`EventCursor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not an event log cursor")]
pub struct InvalidCursor;

impl FromStr for EventCursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let (epoch, number) = text.split_once('-').ok_or(InvalidCursor)?;
        let epoch = u64::from_str_radix(epoch, 16).map_err(|_| InvalidCursor)?;
        Ok(EventCursor { epoch, number: number.parse().map_err(|_| InvalidCursor)? })
    }
}
