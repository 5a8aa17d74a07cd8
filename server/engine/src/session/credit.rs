//! PURE: the credit that lets a client's requests proceed as fast as it reads the responses.
//!
//! A response from a room, a component or a remote server cannot be slowed down, so its request waits instead. Each request reserves
//! the expected size of its response. The reservation expires, because a silent responder must not block the client.
//!
//! While a request waits for credit, the server reads up to 256 KiB ahead for acknowledgements and IQ responses. A response can
//! overtake waiting queries (`get`) to its recipient, but nothing else to it. Over BOSH, a longer pipeline proceeds without
//! credit. If a message or a ping is waiting and a responder has been silent for 1 s, eight times as many requests can be in
//! progress.
//!
//! Only a client's own stanzas trigger backpressure: pausing its session for other reasons would delay everyone who sends to it.

use std::collections::VecDeque;
use std::time::Duration;

use minidom::Element;
use tokio::time::Instant;

use althing_proto::ns;

use super::pressure::BURST_FACTOR;

/// Requests wait while more than one of this many parts of the credit is in unread responses.
const UNREAD_PARTS: usize = 4;

/// A responder counts as silent after this time.
const SILENCE: Duration = Duration::from_secs(1);

/// An overdraft raises the credit by this factor. If the responses arrive after all, they fill half of the burst buffer.
const OVERDRAFT_FACTOR: usize = BURST_FACTOR / 2;

/// The response to a request without a reservation is expected for this long.
const UNTRACKED_RESPONSE_TIME: Duration = Duration::from_mins(1);

/// The kinds of requests, by the size of their responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// A change, a ping or a query for features.
    Small,
    /// Any other query, such as for an avatar.
    Data,
    /// An archive query. Its results precede the response (XEP-0313 §4).
    Page,
    /// A room join. The occupants precede the client's own presence (XEP-0045 §7.2.2).
    Join,
}

impl RequestKind {
    /// `None` if the element is not a request.
    pub(super) fn of(element: &Element) -> Option<Self> {
        let has = |namespace| element.children().any(|child| child.has_ns(namespace));
        match (element.name(), element.attr("type")) {
            ("iq", Some("set")) if element.has_child("query", ns::ANY_MAM) => Some(RequestKind::Page),
            ("iq", Some("get")) if !has(ns::PING) && !has(ns::DISCO_INFO) => Some(RequestKind::Data),
            ("iq", Some("get" | "set")) => Some(RequestKind::Small),
            ("presence", None) if has(ns::MUC) => Some(RequestKind::Join),
            _ => None,
        }
    }

    fn expected_bytes(self) -> usize {
        match self {
            RequestKind::Small => 1 << 10,
            RequestKind::Data => 16 << 10,
            RequestKind::Page => 128 << 10,
            RequestKind::Join => 192 << 10,
        }
    }

    /// How long the reservation lasts without a response. Few requests of the large kinds use up the credit, so they expire sooner.
    fn lifetime(self) -> Duration {
        Duration::from_secs(if self == RequestKind::Data { 5 } else { 2 })
    }
}

/// A request without a response.
#[derive(Debug)]
struct Reservation {
    key: u64,
    kind: RequestKind,
    bytes: usize,
    expiry: Instant,
}

/// A response in the outbox.
#[derive(Debug)]
struct Unread {
    /// The response has left when the outbox has drained this many bytes in total.
    position: u64,
    bytes: usize,
}

/// The credit in use by one session. Needs no heap memory while no request is in progress.
#[derive(Debug, Default)]
pub(super) struct Credit {
    reserved: VecDeque<Reservation>,
    reserved_bytes: usize,
    unread: VecDeque<Unread>,
    unread_bytes: usize,
    /// A decaying maximum of the response sizes of [`RequestKind::Data`].
    recent_data_bytes: usize,
    /// Until this time, responses can arrive for requests that have no reservation.
    untracked_until: Option<Instant>,
}

impl Credit {
    fn cost(&self, kind: RequestKind) -> usize {
        kind.expected_bytes().max(if kind == RequestKind::Data { self.recent_data_bytes } else { 0 })
    }

    /// Reserves credit for a request, out of `limit` bytes. `key` identifies its response. Returns `false` if the request has to wait.
    pub(super) fn reserve(&mut self, key: u64, kind: RequestKind, limit: usize, now: Instant) -> bool {
        self.unread_bytes <= limit / UNREAD_PARTS && self.add_reservation(key, kind, limit, now)
    }

    /// As [`reserve`](Self::reserve), but exceeds `limit` if the request is waiting for a silent responder and not for the client.
    pub(super) fn overdraw(&mut self, key: u64, kind: RequestKind, limit: usize, now: Instant) -> bool {
        self.unread_bytes <= limit / UNREAD_PARTS
            && self
                .reserved
                .front()
                .is_some_and(|oldest| oldest.expiry + SILENCE <= now + oldest.kind.lifetime())
            && self.add_reservation(key, kind, limit.saturating_mul(OVERDRAFT_FACTOR), now)
    }

    fn add_reservation(&mut self, key: u64, kind: RequestKind, limit: usize, now: Instant) -> bool {
        let bytes = self.cost(kind);
        if self.reserved_bytes + bytes > limit {
            // Otherwise, one large response would leave credit for only a few requests for as long as no other arrives.
            if self.reserved.iter().any(|request| request.kind == RequestKind::Data && request.expiry <= now)
            {
                self.recent_data_bytes = 0;
            }
            if self.reserved.iter().any(|request| request.expiry <= now) {
                self.note_untracked(now);
            }
            self.reserved.retain(|request| request.expiry > now);
            self.reserved_bytes = self.reserved.iter().map(|request| request.bytes).sum();
        }
        if !self.reserved.is_empty() && self.reserved_bytes + bytes > limit {
            return false;
        }
        self.reserved_bytes += bytes;
        self.reserved.push_back(Reservation { key, kind, bytes, expiry: now + kind.lifetime() });
        true
    }

    /// Whether a response is expected.
    pub(super) fn is_reserved(&self, now: Instant) -> bool {
        self.reserved.iter().any(|request| request.expiry > now)
    }

    /// Records that a request has no reservation, or has lost it.
    pub(super) fn note_untracked(&mut self, now: Instant) {
        self.untracked_until = Some(now + UNTRACKED_RESPONSE_TIME);
    }

    /// Whether the client may be waiting for the response with this key.
    pub(super) fn expects_response(&self, key: u64, now: Instant) -> bool {
        self.untracked_until > Some(now) || self.reserved.iter().any(|request| request.key == key)
    }

    /// Whether the client may be waiting for archive results.
    pub(super) fn expects_page(&self, now: Instant) -> bool {
        self.untracked_until > Some(now)
            || self.reserved.iter().any(|request| request.kind == RequestKind::Page)
    }

    /// Records a response, whose reservation may have expired. If the client is behind, `position` is its end in the outbox.
    pub(super) fn settle(&mut self, key: u64, mut bytes: usize, position: Option<u64>) {
        let index = self.reserved.iter().position(|request| request.key == key);
        if let Some(request) = index.and_then(|index| self.reserved.remove(index)) {
            self.reserved_bytes -= request.bytes;
            self.reserved.shrink_to(self.reserved.len() * 4);
            match request.kind {
                RequestKind::Small => {}
                RequestKind::Data => self.recent_data_bytes = bytes.max(self.recent_data_bytes / 8 * 7),
                RequestKind::Page | RequestKind::Join => bytes = request.bytes,
            }
        }
        if let Some(position) = position {
            self.unread_bytes += bytes;
            self.unread.push_back(Unread { position, bytes });
        }
    }

    /// Returns the credit of the responses up to this position of the outbox.
    pub(super) fn release_up_to(&mut self, position: u64) {
        while let Some(response) = self.unread.pop_front_if(|response| response.position <= position) {
            self.unread_bytes -= response.bytes;
        }
        self.unread.shrink_to(self.unread.len() * 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(credit: &mut Credit, kind: RequestKind, now: Instant) -> usize {
        (0..10_000).take_while(|key| credit.reserve(*key, kind, 1 << 20, now)).count()
    }

    #[test]
    fn credit_returns_when_responses_are_read_and_adapts_to_their_size() {
        let mut credit = Credit::default();
        let now = Instant::now();
        assert_eq!(fill(&mut credit, RequestKind::Data, now), 64);
        for key in 0..64 {
            credit.settle(key, 100_000, Some(key));
        }
        assert_eq!(fill(&mut credit, RequestKind::Small, now + Duration::from_secs(3_600)), 0);
        credit.release_up_to(61);
        assert_eq!(fill(&mut credit, RequestKind::Data, now), 10);
    }

    #[test]
    fn credit_expires_without_a_response() {
        let mut credit = Credit::default();
        let now = Instant::now();
        assert_eq!(fill(&mut credit, RequestKind::Join, now), 5);
        assert_eq!(fill(&mut credit, RequestKind::Join, now + RequestKind::Join.lifetime()), 5);
        assert!(Credit::default().reserve(0, RequestKind::Join, 1, now), "one request always fits");
    }
}
