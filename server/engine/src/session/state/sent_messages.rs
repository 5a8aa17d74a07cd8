//! PURE: the last messages with an origin-id (XEP-0359) that a session's client has sent.
//!
//! The store discards a message whose origin-id and content it already has, because clients resend on a new stream what was not
//! acknowledged. Within one session, nothing is lost and resent in this way: a sensor that sends "open, closed, open" means all three.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::management::Count;
use althing_proto::time::Timestamp;

use crate::session::stream::acknowledgements::MAX_UNHANDLED_STANZAS;

/// The number of messages that are remembered. It covers all that a client can resend when it resumes the stream.
const MAX_REMEMBERED: usize = MAX_UNHANDLED_STANZAS;

/// A message can wait for admission outside its session, so it shares the session's list.
pub(crate) type SharedSentMessages = Arc<Mutex<SentMessages>>;

/// Whether the client has sent the same message before in this session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occurrence {
    /// It has not, so it may be resending the message of an earlier session.
    First,
    /// It has, as another stanza of the stream.
    Repeated,
    /// The session has forgotten its first messages. Any resends were among those, so this one must not be discarded.
    Unknown { first_attempt: Timestamp },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Attempt {
    /// The number of the stanza, on a stream with XEP-0198.
    number: Option<Count>,
    stamp: Timestamp,
}

/// The messages, oldest first. The list moves with its session, so its fields never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentMessages {
    /// The beginnings of their ids, in a separate list for a fast search. A collision only exempts a message from deduplication.
    hashes: VecDeque<u32>,
    attempts: VecDeque<Attempt>,
    has_forgotten: bool,
}

impl SentMessages {
    /// Adds the stanza `number` of the stream, whose content has this `id`.
    pub(crate) fn record(&mut self, id: StanzaId, number: Option<Count>, now: Timestamp) -> Occurrence {
        let [a, b, c, d, ..] = *id.as_bytes();
        let hash = u32::from_be_bytes([a, b, c, d]);
        let first_attempt = match self.find(hash) {
            // XEP-0198 §5: after a resumption, the client resends unhandled stanzas under the same numbers.
            Some(earlier) if number.is_some() && earlier.number == number => earlier.stamp,
            Some(_) => return Occurrence::Repeated,
            None => {
                self.push(hash, Attempt { number, stamp: now });
                now
            }
        };
        if self.has_forgotten { Occurrence::Unknown { first_attempt } } else { Occurrence::First }
    }

    fn find(&self, hash: u32) -> Option<Attempt> {
        // Nearly all messages are new, and `contains` is vectorized.
        if !self.hashes.contains(&hash) {
            return None;
        }
        self.attempts.get(self.hashes.iter().position(|known| *known == hash)?).copied()
    }

    fn push(&mut self, hash: u32, attempt: Attempt) {
        if self.hashes.len() >= MAX_REMEMBERED {
            self.hashes.pop_front();
            self.attempts.pop_front();
            self.has_forgotten = true;
        }
        self.hashes.push_back(hash);
        self.attempts.push_back(attempt);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(sent: &mut SentMessages, text: &str, number: Option<u32>, millis: u64) -> Occurrence {
        let id = StanzaId::derived(b"test", &[text.as_bytes()]);
        sent.record(id, number.map(Count), Timestamp::from_millis(millis))
    }

    #[test]
    fn only_the_same_stanza_of_a_resumed_stream_is_no_repetition() {
        let mut sent = SentMessages::default();
        for (text, number, expected) in [
            ("open", Some(1), Occurrence::First),
            ("open", Some(1), Occurrence::First),
            ("open", Some(2), Occurrence::Repeated),
            ("uncounted", None, Occurrence::First),
            ("uncounted", None, Occurrence::Repeated),
        ] {
            assert_eq!(record(&mut sent, text, number, 0), expected, "{text} {number:?}");
        }
    }

    #[test]
    fn a_forgotten_message_is_not_taken_for_a_resend() {
        let mut sent = SentMessages::default();
        for number in 0..=MAX_REMEMBERED {
            record(&mut sent, &number.to_string(), None, 0);
        }
        let expected = Occurrence::Unknown { first_attempt: Timestamp::from_millis(5) };
        assert_eq!(record(&mut sent, "0", Some(9), 5), expected);
        assert_eq!(record(&mut sent, "0", Some(9), 6), expected, "resent after a resumption");
        assert_eq!(sent.hashes.len(), MAX_REMEMBERED);
    }
}
