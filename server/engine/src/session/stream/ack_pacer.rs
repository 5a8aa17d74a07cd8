//! PURE: delays acknowledgements that would only repeat the previous count (XEP-0198 §4).
//!
//! Some clients, such as Monal, send a new `<r/>` after each `<a/>` that leaves a stanza unacknowledged. Immediate responses would
//! turn that into a busy loop. The response cannot be omitted, because clients also use `<r/>` to check their connection.

use std::iter::{RepeatN, repeat_n};
use std::time::Duration;

use tokio::time::Instant;

use althing_proto::stream::management::Count;

/// While stanzas are unhandled, a response with the same count waits this long after the previous one.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Each waiting request gets a response of its own, up to this number.
const MAX_WAITING_REQUESTS: usize = 256;

/// The acknowledgements of one connection.
#[derive(Debug, Default)]
pub(crate) struct AckPacer {
    last_count: Count,
    /// When `last_count` may be repeated. `None` before the first acknowledgement.
    repeat_at: Option<Instant>,
    waiting_requests: usize,
    /// Requests whose wait has ended, and that have no response yet.
    due_requests: usize,
    /// Whether the latest request has overtaken stanzas that the session has not counted yet.
    is_request_early: bool,
}

impl AckPacer {
    /// Records whether a new request has overtaken stanzas.
    pub(crate) fn set_early(&mut self, is_early: bool) {
        self.is_request_early = is_early;
    }

    /// Returns whether to respond to a request with `count` now. `received` is the number of the last counted stanza.
    pub(crate) fn admit(&mut self, count: Count, received: Count, now: Instant) -> bool {
        let is_incomplete = self.is_request_early || count != received;
        let must_wait =
            is_incomplete && count == self.last_count && self.repeat_at.is_some_and(|at| now < at);
        if must_wait {
            self.waiting_requests = (self.waiting_requests + 1).min(MAX_WAITING_REQUESTS);
        } else {
            self.record_sent(count, now);
        }
        !must_wait
    }

    /// Returns the counts to send without a new request: the responses that are due, and at least one if there is `progress`.
    pub(crate) fn take_due(&mut self, progress: Option<Count>, now: Instant) -> RepeatN<Count> {
        if progress.is_some() || self.deadline().is_some_and(|at| at <= now) {
            self.record_sent(progress.unwrap_or(self.last_count), now);
        }
        repeat_n(self.last_count, std::mem::take(&mut self.due_requests).max(progress.is_some().into()))
    }

    /// When a waiting request gets its response at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.repeat_at.filter(|_| self.waiting_requests > 0)
    }

    fn record_sent(&mut self, count: Count, now: Instant) {
        self.last_count = count;
        self.repeat_at = Some(now + REPEAT_INTERVAL);
        self.due_requests += std::mem::take(&mut self.waiting_requests);
    }
}
