//! PURE: delays acknowledgements that would only repeat the previous count (XEP-0198 §4).
//!
//! Some clients, such as Monal, send a new `<r/>` after each `<a/>` that leaves a stanza unacknowledged. Immediate responses would
//! turn that into a busy loop. The response cannot be omitted, because clients also use `<r/>` to check their connection.

use std::time::Duration;

use tokio::time::Instant;

use althing_proto::stream::management::Count;

/// While stanzas are unhandled, the same count is sent at most once in this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The acknowledgements of one connection. Requests that are waiting share one response.
#[derive(Debug, Default)]
pub(crate) struct AckPacer {
    last_count: Count,
    /// When `last_count` may be repeated. `None` before the first acknowledgement.
    repeat_at: Option<Instant>,
    has_waiting_request: bool,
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
        self.has_waiting_request =
            is_incomplete && count == self.last_count && self.repeat_at.is_some_and(|at| now < at);
        if !self.has_waiting_request {
            self.record_sent(count, now);
        }
        !self.has_waiting_request
    }

    /// Returns the count to send without a new request: the `progress` if there is any, or else a repetition that is due.
    pub(crate) fn take_due(&mut self, progress: Option<Count>, now: Instant) -> Option<Count> {
        let count = progress.or(self.deadline().is_some_and(|at| at <= now).then_some(self.last_count))?;
        self.record_sent(count, now);
        Some(count)
    }

    /// When a waiting request gets its response at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.repeat_at.filter(|_| self.has_waiting_request)
    }

    fn record_sent(&mut self, count: Count, now: Instant) {
        self.last_count = count;
        self.repeat_at = Some(now + REPEAT_INTERVAL);
        self.has_waiting_request = false;
    }
}
