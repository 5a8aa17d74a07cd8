//! PURE: counts which stanzas on a stream to another server are confirmed, and decides when to ask for a confirmation.
//!
//! A request is `<r/>` (XEP-0198 §4) or, for a server without it, a ping (XEP-0199 §4.3). A server processes the stanzas of a stream
//! in order (RFC 6120 §10.1), so any answer to a ping confirms the stanzas before it.

use std::collections::VecDeque;

use crate::stream::management::{Count, TooHigh};

/// Number of bytes after which a request is sent although another one is unanswered. So a server that reads slowly still shows
/// progress.
pub const REQUEST_INTERVAL_BYTES: usize = 32 * 1024;

/// Maximum number of unanswered requests. At this number, further stanzas wait.
const MAX_REQUESTS: usize = 64;

/// How the other server confirms stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// With `<a/>` on the same stream.
    Acknowledgements,
    /// With the answer to a ping, on a stream of its own.
    Pings,
}

/// The counters of one stream. Pings are not counted.
#[derive(Debug)]
pub struct Confirmations {
    method: Method,
    sent: u64,
    confirmed: u64,
    /// The number of the last stanza that needs a confirmation.
    needed: u64,
    /// For each unanswered request, the number of the stanzas before it.
    requests: VecDeque<u64>,
    bytes_since_request: usize,
}

impl Confirmations {
    /// The counters of a new stream.
    pub fn new(method: Method) -> Self {
        let requests = VecDeque::new();
        Confirmations { method, sent: 0, confirmed: 0, needed: 0, requests, bytes_since_request: 0 }
    }

    /// Counts a serialized stanza that is sent.
    pub fn count(&mut self, stanza: &[u8]) {
        self.sent += 1;
        self.bytes_since_request += stanza.len();
        // If answers caused pings, two servers that both confirm in this way would never stop.
        if self.method == Method::Acknowledgements || !is_iq_answer(stanza) {
            self.needed = self.sent;
        }
        self.confirm(0);
    }

    /// If a request is due, records it and returns the number of the stanzas that its answer confirms.
    pub fn begin_request(&mut self) -> Option<u64> {
        let is_due = match self.requests.back() {
            None => self.is_waiting(),
            Some(last) => self.needed > *last && self.bytes_since_request >= REQUEST_INTERVAL_BYTES,
        };
        is_due.then(|| {
            self.requests.push_back(self.sent);
            self.bytes_since_request = 0;
            self.sent
        })
    }

    /// Records that the other server has the first `count` stanzas.
    pub fn confirm(&mut self, count: u64) {
        self.confirmed = self.confirmed.max(count.min(self.sent));
        if !self.is_waiting() {
            self.confirmed = self.sent;
        }
        self.requests.retain(|request| *request > self.confirmed);
    }

    /// Records an `<a/>`. A count below an earlier one is ignored.
    ///
    /// # Errors
    /// The count is above the number of the stanzas that were sent (XEP-0198 §4).
    pub fn acknowledge(&mut self, handled: Count) -> Result<(), TooHigh> {
        // The counts of XEP-0198 are the lower 32 bits.
        let count = self.confirmed + u64::from(handled.since(Count(self.confirmed as u32)).unwrap_or(0));
        if count > self.sent {
            return Err(TooHigh { handled, sent: Count(self.sent as u32) });
        }
        self.confirm(count);
        Ok(())
    }

    /// The number of confirmed stanzas.
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Whether a stanza waits for its confirmation.
    pub fn is_waiting(&self) -> bool {
        self.confirmed < self.needed
    }

    /// Whether further stanzas must wait for a confirmation.
    pub fn is_full(&self) -> bool {
        self.requests.len() >= MAX_REQUESTS
    }
}

/// Whether a stanza that this server has serialized is an IQ of type `result` or `error`. Attribute values contain no quotes.
fn is_iq_answer(stanza: &[u8]) -> bool {
    let Some(rest) = stanza.strip_prefix(b"<iq ") else { return false };
    let mut parts = rest.split(|byte| *byte == b'\'');
    while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
        if name.trim_ascii() == b"type=" {
            return value == b"result" || value == b"error";
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &[u8] = b"<message to='a@b' type='error'/>";
    const RESULT: &[u8] = b"<iq to='b' id='1' type='result'/>";

    #[test]
    fn an_answer_confirms_only_what_was_sent_before_its_request() {
        let mut counters = Confirmations::new(Method::Pings);
        assert_eq!(counters.begin_request(), None);
        counters.count(MESSAGE);
        assert_eq!(counters.begin_request(), Some(1));
        counters.count(MESSAGE);
        assert_eq!(counters.begin_request(), None, "one request is unanswered");
        counters.confirm(1);
        assert_eq!((counters.confirmed(), counters.begin_request()), (1, Some(2)));
        counters.confirm(2);
        assert!(!counters.is_waiting());
    }

    #[test]
    fn answers_cause_no_pings_and_confirm_nothing_before_them() {
        let mut counters = Confirmations::new(Method::Pings);
        counters.count(RESULT);
        assert_eq!((counters.confirmed(), counters.begin_request()), (1, None));
        counters.count(b"<iq id=' type=' type='get'><x type='result'/></iq>");
        assert_eq!(counters.begin_request(), Some(2));
        counters.count(RESULT);
        assert_eq!(counters.confirmed(), 1);
        counters.confirm(2);
        assert_eq!((counters.confirmed(), counters.begin_request()), (3, None));
    }

    #[test]
    fn unanswered_requests_are_bounded() {
        let mut counters = Confirmations::new(Method::Acknowledgements);
        for _ in 0..MAX_REQUESTS {
            assert!(!counters.is_full());
            counters.count(&[b' '; REQUEST_INTERVAL_BYTES]);
            assert!(counters.begin_request().is_some());
        }
        assert!(counters.is_full());
        counters.acknowledge(Count(1)).unwrap();
        assert!(!counters.is_full());
    }

    #[test]
    fn acknowledgements_wrap_and_cannot_exceed_what_was_sent() {
        let start = u64::from(u32::MAX);
        let mut counters =
            Confirmations { sent: start, confirmed: start, ..Confirmations::new(Method::Acknowledgements) };
        counters.count(MESSAGE);
        counters.count(RESULT);
        counters.acknowledge(Count(0)).unwrap();
        counters.acknowledge(Count(u32::MAX)).unwrap();
        assert_eq!(counters.confirmed(), start + 1);
        assert!(counters.acknowledge(Count(2)).is_err());
    }
}
