//! Earlier names of public items.

use bytes::Bytes;

use super::error::StreamError;
use super::management::Count;
use super::server::incoming::IncomingMachine;
use super::{AccountRestriction, Framing};

/// The earlier name of [`AccountRestriction`].
#[deprecated(since = "0.4.0", note = "renamed to `AccountRestriction`")]
pub type Bar = AccountRestriction;

impl Framing {
    /// The earlier name of [`closing_bytes`](Self::closing_bytes).
    #[deprecated(since = "0.4.0", note = "renamed to `closing_bytes`")]
    pub fn last_words(self, error: Option<&StreamError>) -> Vec<u8> {
        self.closing_bytes(error)
    }
}

impl IncomingMachine {
    /// The earlier name of [`closing_bytes`](Self::closing_bytes).
    #[deprecated(since = "0.4.0", note = "renamed to `closing_bytes`")]
    #[must_use]
    pub fn last_words(&mut self, handled: Count) -> Bytes {
        self.closing_bytes(handled)
    }
}
