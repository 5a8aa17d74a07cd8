//! PURE: the stored messages of which a client gets carbon copies (XEP-0280).
//!
//! If the session that a message was for ends without acknowledging it, the message goes to the other sessions of the account. A
//! session that has sent the copy does not send the message too.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use althing_proto::stanza_id::StanzaId;

/// Maximum number of copies that are remembered.
pub const MAX_COPIES: usize = 1_024;

/// How long a copy is remembered at least. A session without a connection usually ends after a few minutes.
const MIN_AGE: Duration = Duration::from_hours(1);

/// How far a copy has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyState {
    /// It is queued, or not acknowledged yet.
    Sent,
    /// The client has it.
    Received,
}

#[derive(Debug)]
struct CarbonCopy {
    id: StanzaId,
    state: CopyState,
    sent: Instant,
}

/// The latest copies of one session.
#[derive(Debug, Default)]
pub(super) struct CarbonCopies {
    /// The oldest first.
    copies: VecDeque<CarbonCopy>,
}

impl CarbonCopies {
    /// Records that the copy of the message `id` is sent.
    pub(super) fn add(&mut self, id: StanzaId, now: Instant) {
        while self.copies.len() >= MAX_COPIES
            || self.copies.front().is_some_and(|copy| now > copy.sent + MIN_AGE)
        {
            self.copies.pop_front();
        }
        self.copies.push_back(CarbonCopy { id, state: CopyState::Sent, sent: now });
    }

    /// Records that the client has received the copy.
    pub(super) fn mark_received(&mut self, id: StanzaId) {
        if let Some(copy) = self.copies.iter_mut().rfind(|copy| copy.id == id) {
            copy.state = CopyState::Received;
        }
    }

    /// The state of the copy of a message. `None` if there is none, or if it is forgotten.
    pub(super) fn state(&self, id: StanzaId) -> Option<CopyState> {
        self.copies.iter().rfind(|copy| copy.id == id).map(|copy| copy.state)
    }

    /// The messages whose copies the client has received, the oldest first.
    pub(super) fn received(&self) -> impl Iterator<Item = StanzaId> {
        self.copies.iter().filter(|copy| copy.state == CopyState::Received).map(|copy| copy.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> StanzaId {
        StanzaId::from_bytes((number as u128).to_be_bytes())
    }

    #[test]
    fn copies_are_forgotten_by_number_and_by_age() {
        let mut copies = CarbonCopies::default();
        let now = Instant::now();
        (0..=MAX_COPIES).for_each(|number| copies.add(id(number), now));
        copies.mark_received(id(2));
        let states = [0, 1, 2].map(|number| copies.state(id(number)));
        assert_eq!(states, [None, Some(CopyState::Sent), Some(CopyState::Received)]);
        assert!(copies.received().eq([id(2)]));
        copies.add(id(0), now + 2 * MIN_AGE);
        assert_eq!((copies.state(id(0)), copies.state(id(MAX_COPIES))), (Some(CopyState::Sent), None));
    }
}
