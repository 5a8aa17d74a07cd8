//! The former names of methods.

use bytes::Bytes;

use althing_proto::stanza::Stanza;
use althing_proto::stream::error::StreamError;

use crate::session::outbox::Outbox;
use crate::session::state::SessionState;
use crate::session::stream::acknowledgements::ReceivedStanzas;

impl Outbox {
    /// The former name of [`Outbox::closing_bytes`].
    #[deprecated(since = "0.4.0", note = "renamed to `Outbox::closing_bytes`")]
    pub fn last_words(&self, error: Option<&StreamError>) -> Bytes {
        self.closing_bytes(error)
    }
}

impl SessionState {
    /// The former name of [`SessionState::roster_sent`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionState::roster_sent`")]
    pub fn roster_told(&mut self, version: u64) -> Option<u64> {
        self.roster_sent(version)
    }

    /// The former name of [`SessionState::final_presence`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionState::final_presence`")]
    pub fn last_word(&self) -> Stanza {
        self.final_presence()
    }
}

impl ReceivedStanzas {
    /// The former name of [`ReceivedStanzas::has_capacity`].
    #[deprecated(since = "0.4.0", note = "renamed to `ReceivedStanzas::has_capacity`")]
    pub fn has_room(&self) -> bool {
        self.has_capacity()
    }
}
